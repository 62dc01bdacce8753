"""Checks for the services of a simulated swarm after every change of its store.

The cost of each check depends on the size of the change, not on the size of the swarm.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable
from typing import TypeAlias

from swarmd import api
from swarmd.base.timestamps import seconds
from swarmd.cluster.model import constraints, moves
from swarmd.cluster.model.states import has_ended, is_wanted
from swarmd.cluster.orchestrator.tasks import is_down, is_global, is_job, is_lost
from swarmd.cluster.store import Batch, Event, View, slot_key
from tests.harness.services.simswarm import SimSwarm

# A plan that was made before a change of a service or node may be committed so long after it.
PLAN_SECONDS = 0.1
# Least time for which a start-first update runs a new task beside the old one.
PROBATION_SECONDS = 2.0

_State = api.TaskState

Claim: TypeAlias = tuple[str, str]  # a network and an address, or "port" and its number


class Broken(AssertionError):
    """A guarantee was violated."""


class Invariants:
    """Checks every change of the store.

    The first violation is stored for `check`. If it were raised immediately, a control loop would
    take it for an error of its own and continue.
    """

    def __init__(self, swarm: SimSwarm, *, volumes: bool = False) -> None:
        """`volumes` says that all mounts in the swarm are volumes that must be bound."""
        self._volumes_are_bound = volumes
        self._swarm = swarm
        self._store = swarm.store
        self._held: Counter[Claim] = Counter()
        self._used: Counter[str] = Counter()  # reserved CPU by node
        self._restarts: Counter[tuple[object, ...]] = Counter()
        self._started: dict[str, float] = {}
        self._broken: Broken | None = None
        self._in_turn: set[str] = set()  # ids of marked tasks that had to wait for their turn
        self._rebalanced: dict[str, set[int]] = {}  # by service, the slots of its last rebalance
        self.data: dict[str, str] = {}
        """By the name of a volume, the node on which a task has first started with it."""
        swarm.store.subscribe(self._watch)

    def check(self) -> None:
        """Raise the first violation, if there was one."""
        if self._broken is not None:
            raise self._broken

    def _watch(self, batch: Batch) -> None:
        try:
            self._look(batch)
        except Broken as broken:
            self._broken = self._broken or broken

    def _look(self, batch: Batch) -> None:
        view = self._store.view()
        claimed: set[Claim] = set()
        places: dict[tuple[str, int, str], api.Task] = {}
        assigned: list[api.Task] = []
        changed = {event.object.id for event in batch.events}
        for event in batch.events:
            claimed.update(self._recount(event))
            new, old = event.object, event.old
            self._check_moves(view, event)
            if isinstance(new, api.Task) and event.action.name != "DELETE":
                before = old if isinstance(old, api.Task) else api.Task()
                _check_order(before, new)
                if before.status.state < _State.RUNNING == new.status.state:
                    self._started[new.id] = self._swarm.clock.now()
                    self._check_volumes(new)
                if not before.id:
                    self._check_new(view, new, changed)
                elif is_wanted(before) and not is_wanted(new):
                    self._check_stop(view, new)
                places[new.service_id, new.slot, new.node_id] = new
                if before.status.state < _State.ASSIGNED == new.status.state:
                    assigned.append(new)
        twice = [claim for claim in claimed if self._held[claim] > 1]
        if twice:
            raise Broken(f"given twice: {twice}")
        for task in places.values():
            self._check_place(view, task)
        for task in assigned:
            self._check_node(view, task)
            if task.node_id not in changed and not _takes_tasks(view.get(api.Node, task.node_id)):
                raise Broken(f"task {task.id} was given to {task.node_id}, which takes none")

    def _check_volumes(self, task: api.Task) -> None:
        """No task starts with a volume on another node. This does not read the stored bindings."""
        for mount in task.spec.container.mounts if self._volumes_are_bound else ():
            name = mount.source.replace("{{.Task.Slot}}", str(task.slot))
            if (node := self.data.setdefault(name, task.node_id)) != task.node_id:
                raise Broken(f"task {task.id} started on {task.node_id}, but {name} is on {node}")

    def _recount(self, event: Event) -> Iterable[Claim]:
        """Update which addresses, ports and CPUs are in use, after a change of an object.

        Returns the addresses and published ports that the object uses now.
        """
        self._held.subtract(_claims(event.old))
        _count_cpus(self._used, event.old, -1)
        if event.action.name == "DELETE":
            return ()
        claims = _claims(event.object)
        self._held.update(claims)
        _count_cpus(self._used, event.object, +1)
        return claims

    def _check_place(self, view: View, task: api.Task) -> None:
        """Check that no two tasks run in one slot or on one node, unless that was asked for."""
        service = view.get(api.Service, task.service_id)
        if service is None or service.spec.update.order:
            return
        running = [one.id for one in _tasks_there(view, service, task) if self._really_runs(one)]
        if len(running) > 1:
            raise Broken(f"{running} run in one place of {service.spec.annotations.name}")

    def _check_new(self, view: View, task: api.Task, changed: set[str]) -> None:
        """Check that a new task is no surplus, and no restart beyond the allowed attempts."""
        service = view.get(api.Service, task.service_id)
        if service is None:
            return
        there = _tasks_there(view, service, task)
        wanted = [one.id for one in there if is_wanted(one) and not has_ended(one)]
        beside = service.spec.update.order or moves.origin_of(task)
        if not is_job(service) and len(wanted) > 1 + bool(beside):
            raise Broken(f"{wanted} are wanted in one place of {service.spec.annotations.name}")
        place = (service.id, task.slot, task.node_id)
        series = (task.spec_version, task.job_iteration)
        waits = task.desired_state == _State.READY and moves.origin_of(task) is None
        is_restart = waits and any(
            one.id in changed
            and not is_wanted(one)
            and (one.spec_version, one.job_iteration) == series
            for one in there
        )
        if is_restart and not is_job(service) and any(self._serves(view, o, task) for o in there):
            raise Broken(f"{place} was restarted beside a task that does its work")
        self._restarts[place] = self._restarts[place] + 1 if is_restart else 0
        if 0 < task.spec.restart.max_attempts < self._restarts[place]:
            raise Broken(f"{place} was restarted {self._restarts[place]} times")

    def _serves(self, view: View, task: api.Task, like: api.Task) -> bool:
        """Whether a task with the spec of `like` runs, and has done so on a sound node."""
        node = view.get(api.Node, task.node_id)
        sound = node is not None and not is_lost(node) and self._is_old(node)
        runs = is_wanted(task) and task.status.state == _State.RUNNING and self._is_old(task)
        return (
            sound and runs and task.spec == like.spec and task.endpoint.spec == like.endpoint.spec
        )

    def _check_moves(self, view: View, event: Event) -> None:
        new, old = event.object, event.old
        request = (
            moves.REBALANCES.value_of(new)
            if isinstance(new, api.Resource) and moves.REBALANCES.includes(new)
            else None
        )
        if request is not None and not request.tried:
            self._rebalanced[request.service_id] = set()
        if isinstance(new, api.Task) and isinstance(old, api.Task):
            mark = moves.mark_of(new)
            if mark is not None and mark != moves.mark_of(old):
                self._check_mark(view, new, mark)

    def _check_mark(self, view: View, task: api.Task, mark: moves.Mark) -> None:
        """Check that a service has no more moves than it may, and that none is made twice."""
        service, node = view.get(api.Service, task.service_id), view.get(api.Node, task.node_id)
        if mark.cause is moves.Cause.REBALANCE:
            slots = self._rebalanced.setdefault(task.service_id, set())
            if task.slot in slots:
                raise Broken(f"one rebalance has moved slot {task.slot} twice")
            slots.add(task.slot)
        if service is None or node is None or is_lost(node) or not self._is_old(node):
            return
        if mark.cause is moves.Cause.TIMEOUT:
            if (moves.drain_deadline(node) or math.inf) > self._swarm.clock.now():
                raise Broken(f"task {task.id} was evicted before the timeout")
        elif task.status.state == _State.RUNNING:
            self._in_turn.add(task.id)
            tasks = view.by(api.Task, "service", service.id)
            marked = (one for one in tasks if moves.mark_of(one) and not moves.is_evicted(one))
            slots = {one.slot for one in marked if one.id in self._in_turn}
            if 0 < service.spec.update.parallelism < len(slots):
                raise Broken(f"the slots {slots} of {service.spec.annotations.name} move at once")

    def _check_stop(self, view: View, task: api.Task) -> None:
        """Check that there is a reason to stop a running task."""
        service, node = view.get(api.Service, task.service_id), view.get(api.Node, task.node_id)
        if service is None or node is None or is_job(service) or is_down(node):
            return
        if task.status.state != _State.RUNNING or moves.is_evicted(task):
            return
        if is_lost(node) and (is_global(service) or not service.spec.update.order):
            return
        if task.desired_state == _State.REMOVE:
            kept = [one for one in view.by(api.Task, "service", service.id) if is_wanted(one)]
            running = {one.slot for one in kept if one.status.state == _State.RUNNING}
            idle = any(one.slot not in running and self._is_old(one) for one in kept)
            if len({one.slot for one in kept}) > service.spec.replicated.replicas:
                return
            if any(".Task.Slot" in mount.source for mount in task.spec.container.mounts):
                if any(one.slot > task.slot for one in kept):
                    raise Broken(f"task {task.id} has left a gap among slots with volumes")
            elif idle:
                raise Broken(f"task {task.id} was removed before those that do not run")
            return
        if self._is_old(service) and (is_lost(node) or self._is_old(node)):
            self._check_replaced(view, service, task)

    def _check_replaced(self, view: View, service: api.Service, task: api.Task) -> None:
        """Check that a running task has given way to another one in the right way."""
        now = self._swarm.clock.now()
        others = [one for one in _tasks_there(view, service, task) if is_wanted(one)]
        origins = {getattr(moves.origin_of(one), "task_id", ""): one for one in others}
        if task.id in origins and not service.spec.update.order:
            if origins[task.id].status.state != _State.READY:
                raise Broken(f"task {task.id} was stopped before its replacement was ready")
            return
        if any(one.id in self._started for one in others):
            since = min(self._started.get(one.id, now) for one in others)
            if since <= max(now - PROBATION_SECONDS + 0.01, self._started[task.id]):
                return
            if service.spec.update.order and any(
                seconds(task.meta.created_at) < seconds(one.meta.created_at) for one in others
            ):
                raise Broken(f"task {task.id} was given up for one that has just started")
        elif task.spec == service.spec.task and task.endpoint.spec == service.spec.endpoint:
            raise Broken(f"task {task.id} was stopped, although it is sound and up to date")
        elif service.spec.update.order and not any(one.status.err for one in others):
            raise Broken(f"task {task.id} was stopped first, although both had room")

    def _is_old(self, obj: api.Task | api.Node | api.Service) -> bool:
        return self._swarm.clock.now() - seconds(obj.meta.updated_at) > PLAN_SECONDS

    def _really_runs(self, task: api.Task) -> bool:
        """Whether a connected node really runs the task, whatever the store says."""
        worker = self._swarm.workers.get(task.node_id)
        return worker is not None and worker.connected and worker.runs(task.id)

    def _check_node(self, view: View, task: api.Task) -> None:
        """Check that the node of a newly assigned task has room for it and fits its constraints."""
        node = view.get(api.Node, task.node_id)
        if node is None:
            return
        if self._used[node.id] > node.description.resources.nano_cpus:
            raise Broken(f"node {node.id} gave more than it has")
        placement = task.spec.placement
        if not constraints.node_matches(constraints.parse(placement.constraints), node):
            raise Broken(f"task {task.id} does not fit node {node.id}")
        if placement.max_replicas:
            on_node = view.by(api.Task, "node", node.id)
            count = sum(_counts(other) for other in on_node if other.service_id == task.service_id)
            if count > placement.max_replicas:
                raise Broken(f"node {node.id} has {count} tasks of {task.service_id}")


def excess_history(view: View, service: api.Service) -> str:
    """Return which ended tasks a service at rest should not have any more; "" if none."""
    limit = view.all(api.Cluster)[0].spec.orchestration.task_history_retention_limit
    tasks = view.by(api.Task, "service", service.id)
    ended = Counter(
        task.node_id if is_global(service) else task.slot for task in tasks if has_ended(task)
    )
    if crowded := [place for place, count in ended.items() if count > limit]:
        return f"too many ended tasks in {crowded}"
    slots = service.spec.replicated.replicas + service.spec.replicated_job.total_completions
    if not is_global(service) and len(ended) > slots:
        return f"ended tasks in {len(ended)} slots of {slots}"
    return ""


def _tasks_there(view: View, service: api.Service, task: api.Task) -> list[api.Task]:
    if is_global(service):
        return [t for t in view.by(api.Task, "node", task.node_id) if t.service_id == service.id]
    return list(view.by(api.Task, "slot", slot_key(service.id, task.slot)))


def _check_order(old: api.Task, new: api.Task) -> None:
    if new.status.state < old.status.state or new.desired_state < old.desired_state:
        raise Broken(f"task {new.id} went back")
    if old.node_id and old.node_id != new.node_id:
        raise Broken(f"task {new.id} moved")


def _takes_tasks(node: api.Node | None) -> bool:
    """Whether a node may get new tasks."""
    active = api.NodeSpec.Availability.ACTIVE
    ready = api.NodeStatus.State.READY
    return node is not None and (node.spec.availability, node.status.state) == (active, ready)


def _counts(task: api.Task) -> bool:
    """Whether a task counts for the maximum of replicas per node."""
    return task.status.state <= _State.RUNNING and task.desired_state <= _State.COMPLETE


def _claims(obj: object) -> list[Claim]:
    """Return the addresses and published ports that an object uses."""
    match obj:
        case api.Task() if obj.status.state <= _State.RUNNING:
            claims = [(a.network.id, each) for a in obj.networks for each in a.addresses]
            if obj.status.state >= _State.ASSIGNED:
                ports = [port.published_port for port in obj.endpoint.ports if port.publish_mode]
                claims += [(f"port of {obj.node_id}", str(port)) for port in ports]
            return claims
        case api.Node():
            return [(a.network.id, each) for a in obj.attachments for each in a.addresses]
        case api.Service():
            vips = [(vip.network_id, vip.addr) for vip in obj.endpoint.virtual_ips if vip.addr]
            ports = [port.published_port for port in obj.endpoint.ports if not port.publish_mode]
            return vips + [("port", str(port)) for port in ports]
    return []


def _count_cpus(used: Counter[str], obj: object, by: int) -> None:
    if isinstance(obj, api.Task) and _State.ASSIGNED <= obj.status.state <= _State.RUNNING:
        used[obj.node_id] += by * obj.spec.resources.reservations.nano_cpus
