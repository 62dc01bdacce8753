"""Moves of volumes in a simulated swarm: the real planner, broker and agents, with disks in memory.

The service `db` mounts `data` and `logs`, and `backup` mounts `logs`. Each running task keeps
changing its volumes, and `Broken` is raised as soon as one has anything but the latest data.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any

import msgspec

from swarmd import api
from swarmd.base.aio import Tasks, cancel_and_wait, until_true
from swarmd.base.errors import FailedPrecondition
from swarmd.base.labels import REPORT_LABEL
from swarmd.cluster.controllers.volumes.transfers import AskNodes, TransferPlanner
from swarmd.cluster.model.copies import Report
from swarmd.cluster.model.transfers import TRANSFERS, Phase, Transfer
from swarmd.cluster.model.volumes import LOCAL_VOLUMES_LABEL
from swarmd.cluster.planning import Effect
from swarmd.cluster.scheduler.mounts import mounted_volumes
from swarmd.cluster.store import Transaction, edit
from swarmd.manager.agentbroker import AgentBroker, VolumeControl
from swarmd.manager.leader.reconciler import EffectHandler, Reconciler
from swarmd.transport.rpc.inprocess import InProcess
from swarmd.transport.rpc.peer import Peer
from swarmd.worker.agent.notices import follow_notices
from swarmd.worker.agent.requests import Requests
from swarmd.worker.agent.tasks import AssignedTasks
from swarmd.worker.agent.worker import Worker
from swarmd.worker.engine.base import Publish
from swarmd.worker.executor import NoExecutor
from swarmd.worker.volumes.copyrecords import CopyRecords, Saved
from tests.harness.services import simswarm
from tests.harness.services.layouts import a_node, a_service
from tests.harness.services.serviceinvariants import Broken
from tests.harness.virtual import run_virtual

VOLUMES = ("data", "logs")
STEP_SECONDS = 0.2
_Action = api.VolumeOperation.Action
_WRITES = (_Action.RECEIVE, _Action.IMPORT)


class Disk(NoExecutor):
    """The volumes of one node. It calls the shipped `CopyRecords` as `VolumeData` does."""

    def __init__(self, swarm: simswarm.SimSwarm) -> None:
        self._swarm = swarm
        self.saved = Saved()
        self.records = CopyRecords(self.saved, self._save, swarm.clock, swarm.entropy)
        self.volumes: dict[str, bytes] = {}
        self.unfinished: set[str] = set()
        self.free_bytes = 1 << 40
        self.is_full = self.hangs = False

    def delete(self, *names: str) -> None:
        """Remove volumes, if they exist."""
        for name in names:
            self.volumes.pop(name, None)
            self.unfinished.discard(name)

    def restart(self) -> None:
        """Lose all that is not on disk, and remove the unfinished volumes."""
        self.records = CopyRecords(self.saved, self._save, self._swarm.clock, self._swarm.entropy)
        self.delete(*self.unfinished)

    async def admit(self, task: api.Task) -> None:
        """Do what the executor does before a task starts. Raises `SwarmError` if it must not."""
        names = mounted_volumes(task)
        if self.unfinished.intersection(names):
            raise FailedPrecondition("the volume is an unfinished copy")
        await self.records.prepare(task, {name: name in self.volumes for name in names})
        await self.records.admit(task, dict.fromkeys(names, True))

    async def _save(self, saved: Saved) -> None:
        self.saved = saved

    async def operate_on_volume(
        self, operation: api.VolumeOperation, data: AsyncIterator[bytes], publish: Publish
    ) -> None:
        """Carry out an operation, a byte at a time."""
        name, action = operation.volume, operation.action
        await asyncio.sleep(10**6 if self.hangs else STEP_SECONDS)
        is_unfinished = name in self.unfinished and action in (_Action.DISCARD, *_WRITES)
        is_spare = self.records.is_spare(name)
        if action == _Action.REMOVE or is_unfinished or (action == _Action.RECEIVE and is_spare):
            self.delete(name)
            self.records.on_change()
        if action == _Action.HAND_OVER:
            await self.records.hand_over(operation)
            await asyncio.sleep(STEP_SECONDS)
        if action == _Action.SEND:
            if name not in self.volumes:
                raise FailedPrecondition(f"there is no volume {name}")
            self.records.begin_sending(operation)
        if action in (_Action.LIST, _Action.INSPECT, _Action.SEND):
            sizes = {n: len(v) for n, v in self.volumes.items() if n not in self.unfinished}
            await publish(
                api.VolumeOutput(
                    info=api.VolumeFacts(sizes=sizes, free_bytes=self.free_bytes, is_spare=is_spare)
                )
            )
        for index in range(len(self.volumes[name])) if action == _Action.SEND else ():
            await asyncio.sleep(STEP_SECONDS / 4)
            await publish(api.VolumeOutput(data=self.volumes[name][index : index + 1]))
        if action in _WRITES:
            await self._write(name, data)
        if action == _Action.KEEP and (self.is_full or name not in self.unfinished):
            raise FailedPrecondition("the copy was lost, or the disk is full")
        if action == _Action.KEEP:
            await self.records.complete(operation)
            self.unfinished.remove(name)

    async def _write(self, name: str, data: AsyncIterator[bytes]) -> None:
        if name in self.volumes:
            raise FailedPrecondition(f"there is a volume {name} already")
        self.volumes[name] = b""
        self.unfinished.add(name)
        async for piece in data:
            if self.is_full:
                raise FailedPrecondition("no space left on device")
            self.volumes[name] += piece


class TransferSwarm:
    """The nodes n0 to n2, and a leader that can be replaced."""

    def __init__(self, swarm: simswarm.SimSwarm) -> None:
        self.swarm = swarm
        self.disks = {f"n{number}": Disk(swarm) for number in range(3)}
        self.latest: dict[str, bytes] = {}
        self.broker = AgentBroker(swarm.store)
        self.control = VolumeControl(self.broker, swarm.committer, swarm.entropy)
        self._agents: dict[str, asyncio.Task[None]] = {}
        self._leader = swarm.tasks.spawn(self._lead(), "transfers")
        swarm.tasks.spawn(self._write(), "writers")

    def client(self, node_id: str = "manager") -> InProcess:
        """Return the connection of a worker, or of a manager, to the leader."""
        role = "swarm-worker" if node_id in self.disks else "swarm-manager"
        return InProcess([self.broker, self.control], Peer(node_id, "org", (role,)), None)

    async def create(self, name: str, *volumes: str, constraint: str = "") -> None:
        """Create a service with one replica, and wait until its task has had time to run."""
        spec = a_service(name, 1).spec
        spec.task.restart.condition = api.RestartPolicy.RestartCondition.ON_FAILURE
        spec.task.placement.constraints.extend([constraint] if constraint else [])
        for volume in volumes:
            spec.task.container.mounts.add(type="VOLUME", source=volume, target=f"/{volume}")
        await self.swarm.control.create_service(api.CreateServiceRequest(spec=spec), None)
        await asyncio.sleep(3)

    def running(self) -> list[str]:
        """Return the node of each running task."""
        tasks = self.swarm.store.view().all(api.Task)
        return [task.node_id for task in tasks if task.status.state == api.TaskState.RUNNING]

    async def move(self, target: str, volume: str = "data") -> str:
        """Begin a move, and return its id."""
        request = api.MoveVolumeRequest(volume=volume, target_id=target)
        return str((await self.client().unary("VolumeControl/MoveVolume", request)).transfer_id)

    async def reaches(self, id: str, *phases: Phase) -> Transfer:
        """Wait until a transfer is in one of `phases`, or has ended."""

        def found() -> Transfer | None:
            transfer = TRANSFERS.get(self.swarm.store.view(), id)
            return (
                transfer if transfer and (transfer.has_ended or transfer.phase in phases) else None
            )

        async with asyncio.timeout(3600):
            return await until_true(found, self.swarm.store.subscribe)

    async def reconnect(self, node_id: str) -> None:
        """End all streams of a node, if it has any, and let it listen again."""
        if agent := self._agents.get(node_id):
            await cancel_and_wait(agent)
        self._agents[node_id] = self.swarm.tasks.spawn(self._serve(node_id), node_id)

    async def crash(self, node_id: str, seconds: float) -> None:
        """Kill swarmd on a node, and start it again after `seconds`. With 0 it is never down."""
        await cancel_and_wait(self._agents[node_id])
        if seconds:
            await self.swarm.lose(self.swarm.workers[node_id])
            await asyncio.sleep(seconds)
            await self.swarm.connect(self.swarm.workers[node_id])
        self.disks[node_id].restart()
        await self.reconnect(node_id)

    async def change_leader(self) -> None:
        """Kill the leader, and let another one take over."""
        await cancel_and_wait(self._leader)
        await self.swarm.kill_leader()
        await asyncio.sleep(2)
        self._leader = self.swarm.tasks.spawn(self._lead(), "transfers")
        await self.swarm.take_over()

    async def _lead(self) -> None:
        swarm = self.swarm
        effects: dict[type[Effect], EffectHandler] = {AskNodes: self.control.run_phases}
        parts = swarm.store, swarm.committer, swarm.clock, swarm.entropy
        async with Tasks() as tasks:
            tasks.spawn(self.broker.run(ready := asyncio.Event()), "broker")
            await ready.wait()
            await Reconciler([TransferPlanner()], *parts, effects).run(asyncio.Event())

    async def _serve(self, node_id: str) -> None:
        swarm, disk = self.swarm, self.disks[node_id]
        worker = Worker(AssignedTasks(), disk, swarm.clock, swarm.entropy, lambda: None)
        async with Tasks() as tasks:
            changed = asyncio.Event()
            disk.records.on_change = changed.set
            tasks.spawn(Requests(worker, tasks).listen(self.client(node_id)), "requests")
            tasks.spawn(follow_notices(disk.records, self.client(node_id)), "notices")
            while True:
                changed.clear()
                await self.describe(node_id)
                await changed.wait()
                await asyncio.sleep(self.swarm.entropy.uniform(0, 4 * STEP_SECONDS))

    async def describe(self, node_id: str) -> None:
        """Store the present report of a node."""
        disk = self.disks[node_id]
        await disk.records.reconcile(disk.volumes)
        report = msgspec.json.encode(Report(disk.saved.copies)).decode()
        labels = {LOCAL_VOLUMES_LABEL: ",".join(disk.volumes), REPORT_LABEL: report}

        def change(tx: Transaction) -> None:
            if stored := tx.get(api.Node, node_id):
                node = edit(stored)
                node.description.engine.labels.update(labels)
                if node != stored:
                    tx.update(node)

        await self.swarm.committer.update(change)

    async def _write(self) -> None:
        while True:
            await asyncio.sleep(STEP_SECONDS / 2)
            for task in self.swarm.store.view().all(api.Task):
                if task.node_id and self.swarm.workers[task.node_id].runs(task.id):
                    disk = self.disks[task.node_id]
                    await disk.admit(task)
                    for name in mounted_volumes(task):
                        old = disk.volumes.get(name)
                        if old != self.latest.get(name) or name in disk.unfinished:
                            raise Broken(f"a task on {task.node_id} has {old!r} in {name}")
                        new = (int.from_bytes(old or b"") + 1).to_bytes(8)
                        disk.volumes[name] = self.latest[name] = new


def play(script: Callable[[TransferSwarm], Awaitable[Any]], seed: int = 1) -> None:
    """Run `script` with a swarm in which both services run on n0."""

    async def run() -> None:
        behaviour = simswarm.Behaviour([{"stop": 1.0}])
        async with simswarm.running(behaviour, seed, committer=simswarm.MergingCommitter) as swarm:
            world = TransferSwarm(swarm)
            for id in world.disks:
                node = a_node(id)
                node.description.engine.labels["swarmd.version"] = "1"
                node.description.engine.engine_version = "26.1.5"
                await swarm.add_node(node, id)
                await world.reconnect(id)
                if id == "n0":
                    await world.create("db", *VOLUMES)
                    await world.create("backup", "logs", constraint="node.hostname!=n2")
            await script(world)

    run_virtual(run())
