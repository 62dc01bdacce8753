"""Random swarms in virtual time: services, failures, updates, drains, changes of leader.

`run(seed)` raises when a guarantee is violated, or when a service does not match its spec within a
time limit after the faults have ended.
"""

from __future__ import annotations

import asyncio
import math
import random
from collections import Counter
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from swarmd import api
from swarmd.base.errors import SwarmError
from swarmd.cluster.controllers.moves import drain
from swarmd.cluster.model import constraints, moves
from swarmd.cluster.model.moves import REBALANCES
from swarmd.cluster.orchestrator import updatestatus
from swarmd.cluster.orchestrator.tasks import is_job, is_lost
from swarmd.cluster.store import edit
from tests.harness.services import simswarm
from tests.harness.services.moves import start_drain, start_rebalance
from tests.harness.services.serviceinvariants import Broken, Invariants, excess_history
from tests.harness.services.simswarm import SimSwarm
from tests.harness.virtual import run_virtual

_State = api.TaskState
_Availability = api.NodeSpec.Availability
_HOST = api.PortConfig.PublishMode.HOST
NETWORKS = {"back": "10.80.0.0/13", "front": "10.88.0.0/13"}


@dataclass(frozen=True, slots=True)
class Size:
    """The size of a simulated swarm, and the number of faults.

    `replicas`: maximum of a service. `global_share`: share of the services with a task on each
    node, `job_share`: of jobs. `at_once`: number of nodes that one fault affects. Twice as many are
    certain to work at the end. `cpus`: processors of a node, which has as many GiB of memory.

    `bad`: share of tasks that fail or end by themselves. `strict`: whether the store looks
    for objects that were edited in place, which takes long in large swarms. `moves`: whether
    operators also drain nodes step by step, and rebalance services. `volumes`: whether services
    have local volumes, some of them shared.
    """

    nodes: int = 6
    services: int = 5
    replicas: int = 12
    steps: int = 40
    at_once: int = 1
    cpus: int = 8
    global_share: float = 0.2
    job_share: float = 0.15
    parallelism: int = 3
    bad: float = 0.4
    converge_seconds: float = 90.0
    strict: bool = True
    moves: bool = False
    volumes: bool = False

    @property
    def sure(self) -> int:
        """The number of nodes that are certain to work at the end."""
        return 2 * self.at_once


DEFAULT = Size()
MOVES = Size(nodes=5, services=3, replicas=8, steps=24, bad=0.2, converge_seconds=240, moves=True)
VOLUMES = Size(
    nodes=4, services=5, replicas=3, steps=30, converge_seconds=240, moves=True, volumes=True
)
# Sizes with about 2,000 and about 20,000 tasks.
MIDDLE = Size(
    nodes=100,
    services=40,
    replicas=100,
    at_once=10,
    parallelism=10,
    bad=0.02,
    converge_seconds=300.0,
    strict=False,
)
LARGE = Size(
    nodes=500,
    services=200,
    replicas=200,
    steps=60,
    at_once=50,
    cpus=40,  # the tasks reserve about 2,500 GiB, and must fit on the 100 nodes that are left
    global_share=0.01,
    job_share=0.01,
    parallelism=20,
    bad=0.02,
    converge_seconds=300.0,
    strict=False,
)


def run(seed: int, size: Size = DEFAULT) -> int:
    """Simulate the swarm and the faults that `seed` determines, until the swarm has settled.

    Returns the number of its log entries.
    """
    try:
        return run_virtual(_run(seed, size))
    except BaseExceptionGroup as group:
        raise group.exceptions[0] from group


async def _run(seed: int, size: Size) -> int:
    rng = random.Random(seed)
    behaviour = _RandomBehaviour(rng, size.bad)
    # Each node needs an address in it, and so does each task of a service that publishes a port.
    ingress = "10.64.0.0/13" if size.nodes > DEFAULT.nodes else ""
    async with simswarm.running(
        behaviour, seed, strict=size.strict, ingress=ingress, committer=simswarm.MergingCommitter
    ) as swarm:
        watch = Invariants(swarm, volumes=size.volumes)
        await swarm.set_history_limit(rng.choice((2, 5)))
        world = _World(swarm, behaviour, rng, size)
        await world.begin()
        for _ in range(size.steps):
            await world.disturb()
            await asyncio.sleep(rng.choice((0.0, 0.02, 0.3, 1.0, 4.0)))
            watch.check()
        await world.calm()
        await _converge(swarm, world, size.converge_seconds)
        watch.check()
        return swarm.committer.index


class _RandomBehaviour(simswarm.Behaviour):
    """Random behaviour of tasks: they start slowly, fail, or take long to stop."""

    def __init__(self, rng: random.Random, bad: float) -> None:
        super().__init__()
        self._rng = rng
        self._bad = bad
        self.calm = False

    def of(self, task: api.Task, node: str) -> dict[str, Any]:
        """Choose the behaviour of a task. After the faults have ended all tasks work."""
        if self.calm:
            return {}
        mood = self._rng.random()
        rule: dict[str, Any] = {"start": self._rng.uniform(0, 2)}
        if mood < self._bad / 4:
            rule["fail"] = "cannot start"
        elif mood < self._bad / 2:
            rule["reject"] = "no such image"
        elif mood < self._bad:
            rule |= {"run": self._rng.uniform(0, 8), "exit": self._rng.choice((0, 1))}
        return rule | {"stop": self._rng.choice((0.0, 0.1, 5.0))}


class _World:
    """Causes random actions of operators, and failures of nodes and managers."""

    def __init__(
        self, swarm: SimSwarm, behaviour: _RandomBehaviour, rng: random.Random, size: Size
    ) -> None:
        self._swarm = swarm
        self._behaviour = behaviour
        self._rng = rng
        self._size = size
        self._control: Any = swarm.control
        self._elections = 0
        self._calm_since = 0.0
        self._resumed: dict[str, float] = {}

    async def begin(self) -> None:
        for number in range(self._size.nodes):
            node = api.Node(id=f"n{number}", role=api.NodeRole.WORKER)
            node.description.hostname = node.id
            node.description.resources.nano_cpus = self._size.cpus * 10**9
            node.description.resources.memory_bytes = self._size.cpus << 30
            node.description.engine.plugins.add(type="Network", name="overlay")
            node.spec.annotations.labels["zone"] = str(number % 2)
            await self._swarm.add_node(node, node.id)
        for name, subnet in NETWORKS.items():
            spec = api.NetworkSpec(annotations=api.Annotations(name=name))
            spec.ipam.configs.add(subnet=subnet)
            await self._control.create_network(api.CreateNetworkRequest(spec=spec), None)
        for number in range(self._size.services):
            await self._create(f"s{number}")

    async def _create(self, name: str) -> None:
        spec = api.ServiceSpec(annotations=api.Annotations(name=name))
        spec.task.container.image = "app:1"
        spec.task.restart.condition = api.RestartPolicy.RestartCondition.ANY
        spec.task.restart.delay.nanos = 500_000_000
        spec.task.resources.reservations.nano_cpus = self._rng.choice((0, 10**7, 10**8))
        spec.task.resources.reservations.memory_bytes = self._rng.choice((0, 256 << 20))
        self._choose_networks(spec)
        if self._rng.random() < 0.2:
            spec.task.restart.max_attempts = self._rng.choice((1, 1000))
        if self._size.moves and self._rng.random() < 0.3:
            spec.annotations.labels["swarmd.rebalance"] = "5s"
        if self._rng.random() < self._size.job_share:
            self._make_job(spec)
        else:
            self._make_service(spec)
        if self._size.volumes:
            self._add_volume(spec)
        with suppress(SwarmError):  # the name is taken
            await self._control.create_service(api.CreateServiceRequest(spec=spec), None)

    def _add_volume(self, spec: api.ServiceSpec) -> None:
        """Give a service a volume of its own, one for each slot, or one that others have, too."""
        if spec.WhichOneof("mode") in ("global", "global_job"):
            return
        name = spec.annotations.name
        per_slot = (f"{name}-{{{{.Task.Slot}}}}",) if spec.HasField("replicated") else ()
        source = self._rng.choice((name, "shared", "shared", *per_slot))
        spec.task.container.mounts.add(type="VOLUME", source=source, target="/data")
        # With these, a service would get its own copy, or two slots could wait for the same node.
        spec.task.ClearField("placement")
        if source in per_slot:
            spec.ClearField("endpoint")
        if spec.HasField("replicated"):
            self._choose_replicas(spec)
        else:
            spec.replicated_job.max_concurrent = 1

    def _make_job(self, spec: api.ServiceSpec) -> None:
        spec.task.restart.condition = api.RestartPolicy.RestartCondition.ON_FAILURE
        if self._rng.random() < 0.5:
            spec.global_job.SetInParent()
        else:
            spec.replicated_job.max_concurrent = 2
            spec.replicated_job.total_completions = self._rng.randint(1, 4)

    def _make_service(self, spec: api.ServiceSpec) -> None:
        spec.update.parallelism = self._rng.randint(0, self._size.parallelism)
        spec.update.delay.seconds = self._rng.randint(0, 1)
        spec.update.monitor.seconds = self._rng.randint(0, 2)
        actions, orders = api.UpdateConfig.FailureAction, api.UpdateConfig.UpdateOrder
        spec.update.failure_action = self._rng.choice(
            (actions.PAUSE, actions.CONTINUE, actions.ROLLBACK)
        )
        spec.update.order = self._rng.choice((orders.STOP_FIRST, orders.START_FIRST))
        spec.rollback.CopyFrom(spec.update)
        spec.rollback.failure_action = actions.PAUSE
        if self._rng.random() < 0.5:
            spec.endpoint.ports.add(target_port=80, protocol=0)
        everywhere = self._rng.random() < self._size.global_share
        if self._rng.random() < (0.6 if everywhere else 0.2):
            port = 9000 + int(spec.annotations.name.removeprefix("s"))
            spec.endpoint.ports.add(target_port=99, published_port=port, publish_mode=_HOST)
        elif self._rng.random() < 0.3:
            spec.task.placement.constraints.append(f"node.labels.zone!={self._rng.choice('01')}")
        elif not everywhere:
            loose = self._size.replicas // self._size.sure + 1
            spec.task.placement.max_replicas = self._rng.choice((0, 1, loose, loose))
        if everywhere:
            getattr(spec, "global").SetInParent()
        else:
            self._choose_replicas(spec)

    def _choose_replicas(self, spec: api.ServiceSpec) -> None:
        """Choose a number of replicas that fits the nodes that work at the end."""
        has_port = any(port.publish_mode == _HOST for port in spec.endpoint.ports)
        per_node = 1 if has_port else spec.task.placement.max_replicas or self._size.replicas
        most = min(self._size.replicas, per_node * self._size.sure)
        if any("{{" not in mount.source for mount in spec.task.container.mounts):
            spec.replicated.replicas = self._rng.choice((0, 1, 1, 1))
            return
        spec.replicated.replicas = self._rng.randint(0, most)

    async def disturb(self) -> None:
        """Cause one random action or failure."""
        acts = (
            *(self._scale, self._update, self._update, self._node, self._node, self._power),
            *(self._power, self._lead, self._remove, self._rollback),
            *(self._describe, self._describe, self._networks, self._ports),
        )
        more = (self._drain, self._rebalance, self._activate) * 3 if self._size.moves else ()
        await self._rng.choice((*acts, *more))()

    async def _drain(self) -> None:
        for id in self._some_nodes():
            await start_drain(self._swarm, id, self._rng.choice((3.0, 30.0, math.inf, math.inf)))

    async def _activate(self) -> None:
        await self._set_availability(self._some_nodes(), _Availability.ACTIVE)

    async def _rebalance(self) -> None:
        await start_rebalance(self._swarm)

    def _some_service(self) -> api.Service | None:
        services = self._swarm.store.view().all(api.Service)
        return self._rng.choice(services) if services else None

    async def _scale(self) -> None:
        service = self._some_service()
        if service is not None and service.spec.HasField("replicated"):
            spec = edit(service).spec
            self._choose_replicas(spec)
            await self._change(service, spec)
        elif service is not None and service.spec.HasField("replicated_job"):
            spec = edit(service).spec
            spec.replicated_job.total_completions = self._rng.randint(1, 4)
            await self._change(service, spec)

    async def _update(self) -> None:
        service = self._some_service()
        if service is not None:
            spec = edit(service).spec
            spec.task.container.image = f"app:{self._rng.randint(1, 9)}"
            await self._change(service, spec)

    def _choose_networks(self, spec: api.ServiceSpec) -> None:
        del spec.task.networks[:]
        for network in self._swarm.store.view().all(api.Network):
            if network.spec.annotations.name in NETWORKS and self._rng.random() < 0.3:
                spec.task.networks.add(target=network.id)

    async def _networks(self) -> None:
        service = self._some_service()
        if service is not None:
            spec = edit(service).spec
            self._choose_networks(spec)
            await self._change(service, spec)

    async def _ports(self) -> None:
        """Change the published ports of a service, and the ports of its tasks behind them."""
        service = self._some_service()
        if service is not None:
            spec = edit(service).spec
            own = 7000 + int(spec.annotations.name.removeprefix("s"))
            for port in spec.endpoint.ports:
                if port.publish_mode != _HOST:
                    port.target_port = self._rng.randint(80, 85)
                    port.published_port = self._rng.choice((0, own))
            await self._change(service, spec)

    async def _describe(self) -> None:
        """Change the descriptions of some nodes while their tasks start and end."""
        text = str(self._rng.random())

        def change(tx: Any) -> None:
            for id in ids:
                draft = edit(tx.get(api.Node, id))
                draft.description.engine.labels["text"] = text
                tx.update(draft)

        ids = self._some_nodes()
        self._swarm.tasks.spawn(self._swarm.committer.update(change), "describe")

    async def _change(
        self, service: api.Service, spec: api.ServiceSpec, *, back: bool = False
    ) -> None:
        request = api.UpdateServiceRequest(service_id=service.id, spec=spec)
        if back:
            request.rollback = api.UpdateServiceRequest.Rollback.PREVIOUS
        request.service_version.index = service.meta.version.index
        try:
            await self._control.update_service(request, None)
        except SwarmError:
            pass  # another writer changed it in between, or there is no previous spec

    async def _rollback(self) -> None:
        service = self._some_service()
        if service is not None:
            await self._change(service, service.spec, back=True)

    async def _remove(self) -> None:
        service = self._some_service()
        if service is not None and self._rng.random() < 0.5:
            await self._control.remove_service(
                api.RemoveServiceRequest(service_id=service.id), None
            )
            await self._create(service.spec.annotations.name)

    def _some_nodes(self) -> list[str]:
        """Return the ids of the nodes that one fault affects. They have consecutive numbers."""
        first = self._rng.randrange(self._size.nodes)
        count = self._size.at_once
        return [f"n{(first + number) % self._size.nodes}" for number in range(count)]

    async def _node(self) -> None:
        names = (_Availability.ACTIVE, _Availability.PAUSE, _Availability.DRAIN)
        await self._set_availability(self._some_nodes(), self._rng.choice(names))

    async def _set_availability(
        self, ids: Iterable[str], availability: api.NodeSpec.Availability
    ) -> None:
        def change(tx: Any) -> None:
            for id in ids:
                draft = edit(tx.get(api.Node, id))
                draft.spec.availability = availability
                tx.update(draft)

        await self._swarm.committer.update(change)

    async def _power(self) -> None:
        workers = [self._swarm.workers[id] for id in self._some_nodes()]
        self._swarm.tasks.spawn(self._swarm.lose(*(w for w in workers if w.connected)), "lose")
        await self._swarm.connect(*(w for w in workers if not w.connected))

    async def _lead(self) -> None:
        """Change the leader. Every second time, the swarm has no leader for some seconds."""
        self._elections += 1
        if self._elections % 2:
            await self._swarm.change_leader()
        else:
            await self._swarm.kill_leader()
            await asyncio.sleep(self._elections)
            await self._swarm.take_over()

    async def calm(self) -> None:
        """End the faults. The first `Size.sure` nodes work again; others may stay down."""
        self._behaviour.calm = True
        self._calm_since = self._swarm.clock.monotonic()
        ids = [f"n{number}" for number in range(self._size.sure)]
        if self._size.volumes:  # Tasks wait for the nodes that have their data.
            ids = list(self._swarm.workers)
        await self._set_availability(ids, _Availability.ACTIVE)
        workers = [self._swarm.workers[id] for id in ids]
        await self._swarm.connect(*(worker for worker in workers if not worker.connected))

    async def resume(self) -> None:
        """Continue updates that were paused, and slots that were given up, during the faults."""
        view = self._swarm.store.view()
        for service in view.all(api.Service):
            state = service.update_status.state
            # These may keep an old task, or none, where the new spec has failed.
            lenient = service.spec.task.restart.max_attempts == 1 or (
                service.spec.update.failure_action == api.UpdateConfig.FailureAction.CONTINUE
            )
            at_rest = state not in updatestatus.UNDER_WAY and not is_job(service)
            if state in updatestatus.PAUSED or (lenient and at_rest and self._is_due(service)):
                self._resumed[service.id] = self._swarm.clock.monotonic()
                spec = edit(service).spec
                spec.task.force_update += 1
                await self._change(service, spec)

    def _is_due(self, service: api.Service) -> bool:
        """True once, when no task that began during the faults can fail any more."""
        now = self._swarm.clock.monotonic()
        return now > self._calm_since + 20 > self._resumed.get(service.id, 0.0)


async def _converge(swarm: SimSwarm, world: _World, seconds: float) -> None:
    loop = asyncio.get_running_loop()
    end = loop.time() + seconds
    while wrong := _unsettled(swarm) + _unfinished_moves(swarm):
        if loop.time() > end:
            raise Broken(f"not settled {seconds} s after the faults: {wrong}")
        await world.resume()
        await asyncio.sleep(0.5)


def _unsettled(swarm: SimSwarm) -> list[str]:
    """Return the services whose running tasks do not match the spec."""
    view = swarm.store.view()
    left = [
        task.id for task in view.all(api.Task) if view.get(api.Service, task.service_id) is None
    ]
    gone = [id for id in left if _can_end(swarm, id)]
    wrong = [f"tasks of removed services: {gone}"] if gone else []
    for service in view.all(api.Service):
        tasks = view.by(api.Task, "service", service.id)
        if excess := excess_history(view, service):
            wrong.append(f"{service.spec.annotations.name}: {excess}")
        if service.update_status.state in updatestatus.UNDER_WAY:
            wrong.append(f"{service.spec.annotations.name}: {service.update_status.message}")
        if is_job(service):
            continue
        wanted = [task for task in tasks if task.desired_state == _State.RUNNING]
        running = [task for task in wanted if task.status.state == _State.RUNNING]
        count = service.spec.replicated.replicas
        if not service.spec.HasField("replicated"):
            parsed = constraints.parse(service.spec.task.placement.constraints)
            fitting = [
                node for node in view.all(api.Node) if constraints.node_matches(parsed, node)
            ]
            paused = {n.id for n in fitting if n.spec.availability == _Availability.PAUSE}
            wanted = [task for task in wanted if task.node_id not in paused]
            running = [task for task in running if task.node_id not in paused]
            count = sum(_is_active(node) for node in fitting)
        if lost := [t.id for t in wanted if t.node_id and is_lost(view.get(api.Node, t.node_id))]:
            wrong.append(f"{service.spec.annotations.name}: {lost} are left on lost nodes")
        images = {task.spec.container.image for task in running}
        fresh = images <= {service.spec.task.container.image}
        if not len(wanted) == len(running) == count or not fresh:
            states = Counter(_State.Name(task.status.state) for task in wanted)
            why = {task.status.err for task in wanted if task.status.err}
            name = service.spec.annotations.name
            wrong.append(f"{name}: {dict(states)} of {count}, {images} {why}")
        if not _is_published(service):
            wrong.append(f"{service.spec.annotations.name}: its ports are not those of its spec")
    return wrong


def _unfinished_moves(swarm: SimSwarm) -> list[str]:
    """Return the drains and rebalances that should have ended, and the marks that are left.

    All services have room on the nodes that work at the end. Only jobs may block a drain: their
    tasks never complete then.
    """
    view = swarm.store.view()
    wrong = [f"{each}" for _, each in REBALANCES.all(view) if each.state == "running"]
    for progress in drain.drains(view, swarm.clock.now()):
        left = [each for each in progress.tasks if each.step is not drain.Step.LAST]
        jobs = [each for each in left if each.task.HasField("job_iteration")]
        named = all(each.step is drain.Step.BLOCKED and each.reason for each in jobs)
        if not jobs or jobs != left or not named or progress.timed_out:
            steps = [(each.task.id, each.step, each.reason) for each in left]
            wrong.append(f"the drain of {progress.node.id}: {steps}")
    tasks = (task for task in view.all(api.Task) if view.get(api.Service, task.service_id))
    marked = filter(moves.mark_of, tasks)
    return wrong + [f"task {task.id} is marked" for task in marked if not moves.is_evicted(task)]


def _is_published(service: api.Service) -> bool:
    """Whether the service has the ports that its spec asks for."""
    have = sorted((port.target_port, port.published_port) for port in service.endpoint.ports)
    wanted = sorted((port.target_port, port.published_port) for port in service.spec.endpoint.ports)
    return [target for target, _ in have] == [target for target, _ in wanted] and all(
        port in have for port in wanted if port[1]
    )


def _can_end(swarm: SimSwarm, id: str) -> bool:
    """Whether the end of a task can be reported: only its own node can, if it is connected."""
    task = swarm.store.view().get(api.Task, id)
    worker = swarm.workers.get(task.node_id) if task is not None else None
    return worker is None or worker.connected


def _is_active(node: api.Node) -> bool:
    ready = node.status.state == api.NodeStatus.State.READY
    return ready and node.spec.availability == _Availability.ACTIVE
