"""Moves and imports of volumes, with a fault in each phase, in virtual time."""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator
from unittest.mock import AsyncMock

import pytest

from swarmd import api
from swarmd.base.aio import first_of
from swarmd.base.errors import FailedPrecondition, NotFound, PermissionDenied, SwarmError
from swarmd.cluster.controllers.volumes import transfers
from swarmd.cluster.model.transfers import TRANSFERS, TRANSITIONS, Phase
from swarmd.cluster.scheduler.bindings import Bindings
from swarmd.manager.agentbroker.operations import IDLE_TIMEOUT_SECONDS
from swarmd.manager.agentbroker.transfers import SIZES_TIMEOUT_SECONDS
from tests.harness.services.serviceinvariants import Broken
from tests.harness.services.simtransfers import VOLUMES, Disk, TransferSwarm, play

FAULTS = ("leader", "source", "target", "full disk", "connection")


async def remove(world: TransferSwarm, volume: str, node_id: str) -> None:
    request = api.VolumeCopyRequest(volume=volume, node_id=node_id)
    await world.client().unary("VolumeControl/RemoveVolumeCopy", request)


def check_fault(fault: str, phase: Phase, seed: int) -> None:
    """Check that the data is whole at one node after a fault, and that the move can be repeated."""
    choices = random.Random(f"{fault} {phase} {seed}")

    async def script(world: TransferSwarm) -> None:
        target = world.disks["n1"]
        target.is_full = phase is Phase.DISCARDING
        id = await world.move("n1")
        assert (await world.reaches(id, phase)).phase is phase
        await asyncio.sleep(choices.uniform(0, 0.4))
        if fault == "leader":
            await world.change_leader()
        elif fault == "connection":
            await world.reconnect(choices.choice(["n0", "n1"]))
        elif fault == "full disk":
            target.is_full = True
        else:
            await world.crash("n0" if fault == "source" else "n1", choices.choice([0, 5, 40]))
        has_moved = (await world.reaches(id)).phase is Phase.DONE
        target.is_full = False
        await asyncio.sleep(15)
        # A source that was lost just after its hand-over reports that when it is back.
        has_moved |= bool(world.disks["n0"].saved.copies["data"].moved_to)
        assert world.running() == ["n1" if has_moved else "n0"] * 2
        assert has_moved or fault not in ("leader", "connection") or phase is Phase.DISCARDING
        if not has_moved:
            assert (await world.reaches(await world.move("n1"))).error == ""
            await asyncio.sleep(5)
        assert world.running() == ["n1", "n1"]
        assert target.volumes == world.latest and world.disks["n0"].volumes.keys() == set(VOLUMES)

    play(script, seed)


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("phase", TRANSITIONS)
def test_move_survives_a_fault(fault: str, phase: Phase) -> None:
    check_fault(fault, phase, 1)


@pytest.mark.parametrize("phase", [Phase.PRECOPYING, Phase.COPYING, Phase.BINDING])
def test_move_fails_when_its_silent_target_is_down(phase: Phase) -> None:
    """After a power cut, the streams to a node look open."""

    async def script(world: TransferSwarm) -> None:
        await world.reaches(id := await world.move("n1"), phase)
        world.disks["n1"].hangs = True
        await asyncio.sleep(10)
        with pytest.raises(FailedPrecondition, match=r"to node n1: .* the node is down or removed"):
            await world.move("n2")
        assert world.running() == ["n0", "n0"] * (phase is Phase.PRECOPYING)
        await world.swarm.lose(world.swarm.workers["n1"])
        async with asyncio.timeout(5):
            assert (await world.reaches(id)).error == "node n1 is down"
        await asyncio.sleep(10)
        assert world.running() == ["n0", "n0"]

    play(script)


def test_a_move_that_does_not_wait_for_the_tasks_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(transfers, "_users", lambda *_: [])
    monkeypatch.setattr(Disk, "admit", AsyncMock())  # The source would notice it, too.
    with pytest.raises(ExceptionGroup) as raised:

        async def script(world: TransferSwarm) -> None:
            await world.reaches(await world.move("n1"))
            await world.create("reader", "data")

        play(script)
    assert isinstance(first_of(raised.value), Broken)


def test_refusals_leave_the_tasks_running() -> None:
    async def script(world: TransferSwarm) -> None:
        before = world.swarm.store.view().all(api.Task)
        with pytest.raises(FailedPrecondition, match="backup cannot run on node n2"):
            await world.move("n2")
        with pytest.raises(FailedPrecondition, match="is on node n0 already"):
            await world.move("n0")
        with pytest.raises(FailedPrecondition, match=r"in use on node n0 by db\.1"):
            await remove(world, "data", "n0")
        world.disks["n1"].free_bytes = 1000
        assert "too little space" in (await world.reaches(await world.move("n1"))).error
        world.disks["n1"].free_bytes, world.disks["n1"].volumes["logs"] = -1, b"other"
        error = (await world.reaches(await world.move(""))).error
        assert "data that no other copy has" in error and "volume rm" not in error
        assert world.swarm.store.view().all(api.Task) == before
        assert world.disks["n1"].volumes == {"logs": b"other"}
        await asyncio.sleep(transfers.KEEP_SECONDS + 1)
        assert TRANSFERS.all(world.swarm.store.view()) == []

    play(script)


@pytest.mark.parametrize("fault", ["", "client", "leader", "target", "full disk"])
def test_import_binds_a_whole_volume_or_leaves_nothing(fault: str) -> None:
    async def script(world: TransferSwarm) -> None:
        async def inputs() -> AsyncIterator[api.VolumeInput]:
            yield api.VolumeInput(operation={"volume": "new", "node_id": "n2"})
            yield api.VolumeInput(data=b"\0\1")
            await world.create("app", "new")
            assert len(world.running()) == 2, "the task waits for the import"
            world.disks["n2"].is_full = fault == "full disk"
            if fault == "leader":
                world.swarm.tasks.spawn(world.change_leader(), "fault")
            if fault == "target":
                await world.crash("n2", 0)
            if fault != "client":
                yield api.VolumeInput(data=b"\2")
                yield api.VolumeInput(data=b"")

        if not fault:
            world.latest["new"] = b"\0\1\2"
            await world.client().client_stream("VolumeControl/ImportVolume", inputs())
            assert Bindings(world.swarm.store.view()).get("new").node_of("app") == "n2"
        else:
            with pytest.raises(SwarmError):
                await world.client().client_stream("VolumeControl/ImportVolume", inputs())
        await asyncio.sleep(30)
        assert len(world.running()) == 3 and not world.disks["n2"].unfinished

    play(script)


def test_move_outlasts_a_long_checksum_but_not_a_node_that_hangs() -> None:
    async def script(world: TransferSwarm) -> None:
        await world.reaches(id := await world.move("n1"), Phase.COPYING)
        world.disks["n1"].hangs = True
        await asyncio.sleep(2 * IDLE_TIMEOUT_SECONDS)
        assert (await world.reaches(id, Phase.COPYING)).interruptions == 0
        assert "60 minutes" in (await world.reaches(id, Phase.DISCARDING)).error
        await asyncio.sleep(10)
        assert world.running() == ["n0", "n0"]

    play(script)


def test_replacing_import_takes_the_place_of_a_lost_node() -> None:
    async def script(world: TransferSwarm) -> None:
        async def upload(*pieces: bytes, replaces: bool = True) -> None:
            async def inputs() -> AsyncIterator[api.VolumeInput]:
                operation = api.VolumeOperation(volume="own", node_id="n2", replaces=replaces)
                yield api.VolumeInput(operation=operation)
                for piece in pieces:
                    yield api.VolumeInput(data=piece)

            await world.client().client_stream("VolumeControl/ImportVolume", inputs())

        await world.create("app", "own")
        assert sorted(world.running()) == ["n0", "n0", "n1"]
        with pytest.raises(FailedPrecondition, match=r"in use by app\.1"):
            await upload(b"\7", b"")
        await world.swarm.lose(world.swarm.workers["n1"])
        with pytest.raises(FailedPrecondition, match="use --replace"):
            await upload(b"\7", b"", replaces=False)
        with pytest.raises(FailedPrecondition, match="client was lost"):
            await upload(b"\7")
        await asyncio.sleep(30)
        assert "n2" not in world.running()
        world.latest["own"] = b"\7"
        await upload(b"\7", b"")
        await asyncio.sleep(30)
        assert "n2" in world.running() and "own" in world.disks["n1"].volumes

    play(script)


def test_sizes_do_not_wait_for_a_node_that_hangs() -> None:
    async def script(world: TransferSwarm) -> None:
        world.disks["n1"].hangs = True
        await asyncio.sleep(1)  # All nodes listen.
        async with asyncio.timeout(SIZES_TIMEOUT_SECONDS + 0.1):
            request = api.GetVolumeSizesRequest()
            nodes = (await world.client().unary("VolumeControl/GetVolumeSizes", request)).nodes
        assert {id: dict(nodes[id].sizes) for id in nodes} == {
            "n0": {"data": 8, "logs": 8},
            "n2": {},
        }

    play(script)


def test_hostile_worker_cannot_take_part_in_the_move_of_others() -> None:
    async def script(world: TransferSwarm) -> None:
        hostile, id = world.client("n2"), await world.move("n1")
        await world.reaches(id, Phase.COPYING)
        await asyncio.sleep(0.3)
        operations = world.broker.state.operations.by_id
        assert len(operations) == 2
        for operation_id, operation in list(operations.items()):
            operation.unopened |= {"AcceptVolumeOperation", "PublishVolumeOutput"}  # It is first.

            async def outputs(name: str = operation_id) -> AsyncIterator[api.VolumeOutput]:
                yield api.VolumeOutput(operation_id=name)
                yield api.VolumeOutput(done=True)

            request = api.AcceptVolumeOperationRequest(operation_id=operation_id)
            with pytest.raises(NotFound):
                await anext(hostile.server_stream("AgentBroker/AcceptVolumeOperation", request))
            with pytest.raises(NotFound):
                await hostile.client_stream("AgentBroker/PublishVolumeOutput", outputs())
        with pytest.raises(PermissionDenied):
            move = api.MoveVolumeRequest(volume="data", target_id="n2")
            await hostile.unary("VolumeControl/MoveVolume", move)
        assert (await world.reaches(id)).phase is Phase.DONE and not world.disks["n2"].volumes

    play(script)
