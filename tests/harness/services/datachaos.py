"""Drawn sequences of operators' events around a database, with a state that goes back in time.

The control loops, the broker and the nodes' records are the shipped code. The disks are simulated,
and stay as they are when the replicated state goes back. The promise that is checked is in
docs/reference/guarantees.md.

    python -m tests.harness.services.datachaos FIRST_SEED COUNT
    python -m tests.harness.services.datachaos SEED 1 move:1 restore:0    # replays these events
"""

from __future__ import annotations

import asyncio
import itertools
import random
import re
import sys
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any

from swarmd import api
from swarmd.base.aio import cancel_and_wait
from swarmd.base.entropy import new_id
from swarmd.base.errors import SwarmError
from swarmd.base.labels import VOLUME_BINDING_LABEL
from swarmd.cluster.controllers.volumes import choice, volumes
from swarmd.cluster.model.transfers import Phase
from swarmd.cluster.planning import make
from swarmd.cluster.scheduler.bindingchanges import store_binding
from swarmd.cluster.store import Transaction, edit
from tests.harness.services import simswarm
from tests.harness.services.layouts import a_node
from tests.harness.services.serviceinvariants import Broken
from tests.harness.services.simtransfers import TransferSwarm
from tests.harness.virtual import run_virtual

VOLUME = "data"
EVENTS_PER_SEQUENCE = 8
_State = api.TaskState
_PHASES = [phase for phase in Phase if phase not in (Phase.DISCARDING, Phase.FAILED)]


class _Worker(simswarm.SimWorker):
    """A node whose tasks read and write its disk."""

    def __init__(self, world: DataSwarm, node_id: str) -> None:
        super().__init__(world.swarm, node_id, node_id)
        self._world = world

    async def go_on(self) -> None:
        for id in list(self._lives):
            task = self._swarm.store.view().get(api.Task, id)
            if task is None or task.node_id != self.node_id:
                self.forget(api.Task(id=id))
        await super().go_on()

    def cut_power(self) -> None:
        self.vanish()
        for id in list(self._lives):
            self.forget(api.Task(id=id))
        self._unheard.clear()

    async def _climb(self, task: api.Task, rule: Mapping[str, Any]) -> bool:
        if task.status.state == _State.RUNNING:
            rule, task = {"fail": "container destroyed"}, api.Task(id=task.id)
        elif self._desired[task.id] <= _State.RUNNING:
            await self._tell(task.id, _State.READY, "prepared")
            await self._until(task.id, _State.RUNNING, None)
            if self._desired[task.id] == _State.RUNNING:
                try:
                    await self._world.start(task)
                except SwarmError as error:
                    rule = {"reject": error.message}
        return await super()._climb(task, rule)


class DataSwarm(TransferSwarm):
    """Three hosts and the service `db`. Each event takes a number, from which it chooses."""

    def __init__(self, swarm: simswarm.SimSwarm) -> None:
        super().__init__(swarm)
        self.hosts = list(self.disks)
        """The present node id of each host."""
        self.snapshots: list[bytes] = []
        self._numbers = itertools.count(1)

    async def join(self, node_id: str) -> None:
        """Add the node of a host, whose name is the beginning of `node_id`."""
        node = a_node(node_id)
        node.description.hostname = node_id[:2]
        node.description.engine.labels["swarmd.version"] = "1"
        node.description.engine.engine_version = "26.1.5"
        node.status.state = api.NodeStatus.State.UNKNOWN
        await self.swarm.committer.update(lambda tx: tx.create(node))
        self.swarm.workers[node_id] = _Worker(self, node_id)
        await self._connect(node_id)

    async def start(self, task: api.Task) -> None:
        """Start a task, which checks its data and changes it. Raises `SwarmError` if refused."""
        disk = self.disks[task.node_id]
        await disk.admit(task)
        if (found := disk.volumes.get(VOLUME)) != self.latest.get(VOLUME):
            raise Broken(f"a task starts on {task.node_id} with {'old' if found else 'no'} data")
        disk.volumes[VOLUME] = self.latest[VOLUME] = next(self._numbers).to_bytes(8)

    async def snapshot(self, number: int = 0) -> None:
        """Keep the replicated state, as a backup does, or a manager that fails now."""
        self.snapshots.append(self.swarm.store.save().SerializeToString())

    async def move_to(self, number: int, at_phase: Callable[[], Awaitable[None]]) -> None:
        """Move the volume to another host, and call `at_phase` in one of the phases."""
        with suppress(SwarmError):
            id = await self.move(self.hosts[number % 3])
            await self.reaches(id, _PHASES[number // 3 % len(_PHASES)])
            await asyncio.sleep(number // 30 * 0.11)
            await at_phase()
            await self.reaches(id)

    async def go_back(self, number: int, *, lost: str = "") -> None:
        """Replace the replicated state by an earlier one. The node `lost` has no power then."""
        await self._stop_leader()
        if lost:
            await self._switch_off(lost)
        snapshot = api.StoreSnapshot.FromString(self.snapshots[-1 - number % len(self.snapshots)])
        self.swarm.store.restore(snapshot)
        for id in self.hosts:
            if self.swarm.store.view().get(api.Node, id) is None:
                await self._switch_off(id)
        await self._start_leader()

    async def restore(self, number: int) -> None:
        """Restore a backup. One host was a manager, and has to join again."""
        await self.go_back(number // 3, lost=self.hosts[number % 3])
        await asyncio.sleep(15)
        await self.rejoin(number)

    async def remove_old(self, number: int) -> None:
        """Remove the outdated copies, if `volume ls` shows a current one on a ready node."""
        copies = volumes.inventory(self.swarm.store.view()).get(VOLUME, [])
        if any((copy.state, copy.node_state) == ("current", "ready") for copy in copies):
            for copy in (copy for copy in copies if copy.state == "outdated"):
                request = api.VolumeCopyRequest(volume=VOLUME, node_id=copy.node_id)
                with suppress(SwarmError):
                    await self.client().unary("VolumeControl/RemoveVolumeCopy", request)

    async def choose(self, number: int) -> None:
        """Give up the host of the data for another copy or an empty one. It then returns."""
        await self.follow_advice()
        [old], new = self.running(), self.hosts[number % 3]
        if old != new:
            await self.power_off(self.hosts.index(old))
            await asyncio.sleep(1)
            data = self.disks[new].volumes.get(VOLUME)
            self.latest = {VOLUME: data} if data else {}
            await self._release(new, empty=data is None)
            await asyncio.sleep(15)
            await self.power_on()

    async def follow_advice(self, number: int = 0) -> None:
        """End all faults, and run the command that a waiting task names. The task must then run."""
        await self.power_on()
        await asyncio.sleep(30)
        view = self.swarm.store.view()
        for task, _ in volumes.waiting_tasks(view):
            if named := re.search(r"release data --node (n\w+)`", task.status.err):
                nodes = view.all(api.Node)
                [id] = [n.id for n in nodes if n.id == named[1]] or [
                    n.id for n in nodes if n.description.hostname == named[1]
                ]
                await self._release(id)
                await asyncio.sleep(15)
        if len(self.running()) != 1:
            errors = {task.status.err for task in self.swarm.store.view().all(api.Task)}
            raise Broken(f"the database runs on {self.running()}: {sorted(errors)}")

    def running(self) -> list[str]:
        """Leave out the tasks of former nodes, which never report their end."""
        return [id for id in super().running() if id in self.hosts]

    async def _release(self, node_id: str, *, empty: bool = False) -> None:
        def change(tx: Transaction) -> None:
            binding, _ = choice.release(tx, VOLUME, node_id, tx.now, empty=empty)
            make(store_binding(tx, binding, lambda: new_id(self.swarm.entropy)), tx)

        await self.swarm.committer.update(change)

    async def docker_leads(self, number: int) -> None:
        """Let a leader that knows no bindings replace the task while a node is drained."""

        def set_binding(tx: Transaction, value: str) -> None:
            cluster = edit(tx.all(api.Cluster)[0])
            cluster.spec.annotations.labels[VOLUME_BINDING_LABEL] = value
            tx.update(cluster)

        await self._stop_leader()
        await self.swarm.committer.update(lambda tx: set_binding(tx, "off"))
        await self.swarm.take_over()
        await self.drain(number)
        await self._stop_leader()
        await self.swarm.committer.update(lambda tx: set_binding(tx, "on"))
        await self._start_leader()

    async def drain(self, number: int) -> None:
        """Drain a node for some seconds."""

        def change(tx: Transaction, availability: api.NodeSpec.Availability) -> None:
            if stored := tx.get(api.Node, self.hosts[number % 3]):
                node = edit(stored)
                node.spec.availability = availability
                tx.update(node)

        await self.swarm.committer.update(lambda tx: change(tx, api.NodeSpec.Availability.DRAIN))
        await asyncio.sleep(12)
        await self.swarm.committer.update(lambda tx: change(tx, api.NodeSpec.Availability.ACTIVE))

    async def redeploy(self, number: int) -> None:
        """Remove the service, and create it again, perhaps under another name."""
        for service in self.swarm.store.view().all(api.Service):
            request = api.RemoveServiceRequest(service_id=service.id)
            await self.swarm.control.remove_service(request, None)
        await self.create(("db", "renamed")[number % 2], VOLUME)

    async def power_off(self, number: int) -> None:
        """Cut the power of a host."""
        await self._switch_off(id := self.hosts[number % 3])
        await self.swarm.lose(self.swarm.workers[id])

    async def power_on(self, number: int = 0) -> None:
        """Start all hosts. Those that the swarm does not know join again."""
        for index, id in enumerate(self.hosts):
            if self.swarm.store.view().get(api.Node, id) is None:
                await self.rejoin(index)
            elif not self.swarm.workers[id].connected:
                await self._connect(id)

    async def rejoin(self, number: int) -> None:
        """Let a host leave and join with a new id. Its old node is removed, or stays down."""
        await self.power_off(number)
        old = self.hosts[number % 3]
        new = self.hosts[number % 3] = f"{old[:2]}x{next(self._numbers)}"
        self.disks[new] = self.disks[old]
        if number // 3 % 2 and self.swarm.store.view().get(api.Node, old):
            await self.swarm.committer.update(lambda tx: tx.delete(api.Node, old))
        await self.join(new)

    async def _connect(self, node_id: str) -> None:
        await self.describe(node_id)
        await self.swarm.connect(self.swarm.workers[node_id])
        await self.reconnect(node_id)

    async def _switch_off(self, node_id: str) -> None:
        worker, disk = self.swarm.workers[node_id], self.disks[node_id]
        assert isinstance(worker, _Worker)
        worker.cut_power()
        await cancel_and_wait(self._agents[node_id])
        disk.restart()

    async def _stop_leader(self) -> None:
        await cancel_and_wait(self._leader)
        await self.swarm.kill_leader()
        await asyncio.sleep(1)

    async def _start_leader(self) -> None:
        self._leader = self.swarm.tasks.spawn(self._lead(), "transfers")
        connected = [id for id in self.hosts if self.swarm.workers[id].connected]
        for id in connected:
            self.swarm.workers[id].connected = False
        await self.swarm.take_over()
        for id in connected:  # One after the other, so that the leader has some old reports.
            await self._connect(id)
            await asyncio.sleep(0.5)

    async def _write(self) -> None:
        while True:
            await asyncio.sleep(0.5)
            held = [disk.volumes.get(VOLUME) for disk in self.disks.values()]
            if self.latest and self.latest[VOLUME] not in held:
                raise Broken("the newest copy was deleted")


EVENTS: dict[str, Callable[[DataSwarm, int], Awaitable[None]]] = {
    "snapshot": DataSwarm.snapshot,
    "move": lambda world, n: world.move_to(n, lambda: asyncio.sleep(0)),
    "snapshot-in-move": lambda world, n: world.move_to(n, world.snapshot),
    "election-in-move": lambda world, n: world.move_to(n, world.change_leader),
    "power-cut-in-move": lambda world, n: world.move_to(n, lambda: world.power_off(n // 7)),
    "disk-snapshot": DataSwarm.go_back,
    "forced-cluster": lambda world, n: world.go_back(n // 3, lost=world.hosts[n % 3]),
    "restore": DataSwarm.restore,
    "remove-old": DataSwarm.remove_old,
    "choose": DataSwarm.choose,
    "follow-advice": DataSwarm.follow_advice,
    "docker-leads": DataSwarm.docker_leads,
    "drain": DataSwarm.drain,
    "redeploy": DataSwarm.redeploy,
    "power-off": DataSwarm.power_off,
    "power-on": DataSwarm.power_on,
    "rejoin": DataSwarm.rejoin,
}


def draw(seed: int) -> list[str]:
    """Return the events of a seed, each as "NAME:NUMBER"."""
    rng = random.Random(seed)
    return [f"{rng.choice(list(EVENTS))}:{rng.randrange(120)}" for _ in range(EVENTS_PER_SEQUENCE)]


def run(seed: int, events: Sequence[str] = ()) -> None:
    """Play `events`, or those of the seed. Raises `Broken` with the seed and the events so far."""
    played: list[str] = []

    async def play() -> None:
        async with simswarm.running(None, seed, committer=simswarm.MergingCommitter) as swarm:
            world = DataSwarm(swarm)
            for id in world.hosts:
                await world.join(id)
            docker = a_node("docker")
            docker.role, docker.spec.availability = (
                api.NodeRole.MANAGER,
                api.NodeSpec.Availability.DRAIN,
            )
            await swarm.committer.update(lambda tx: tx.create(docker))
            await world.create("db", VOLUME)
            await world.snapshot()
            for event in events or draw(seed):
                played.append(event)
                name, _, number = event.partition(":")
                await EVENTS[name](world, int(number))
                await asyncio.sleep(15)
            await world.follow_advice()

    try:
        run_virtual(play())
    except Exception as error:
        cause = error
        while isinstance(cause, ExceptionGroup):
            cause = cause.exceptions[0]
        raise Broken(f"{cause!r}; seed {seed}, events {' '.join(played)}") from error


if __name__ == "__main__":
    first, count = map(int, sys.argv[1:3])
    failures = 0
    for number in range(first, first + count):
        try:
            run(number, sys.argv[3:])
        except Broken as failure:
            failures += 1
            print(failure)
    print(f"{failures} of {count} sequences failed")
    sys.exit(bool(failures))
