"""Raft between managers over a real port: large snapshots in pieces, a stock manager, a removal."""

from __future__ import annotations

import asyncio
from typing import Any

from swarmd import api
from swarmd.api import raftpb
from swarmd.base.entropy import SeededEntropy
from swarmd.base.errors import Unimplemented
from swarmd.manager.raft.node.members import Members, raft_member
from swarmd.manager.raft.transport import RaftService
from swarmd.manager.raft.transport.peer import PeerCallbacks, PeerConnection
from swarmd.transport.rpc.client import dial
from tests.unit.manager.raft.test_raftservice import state
from tests.wire.rpc_kit import Root, dummy_services, serving


class Receiver:
    """Member 2, which stores the messages it gets."""

    def __init__(self) -> None:
        self.id = 2
        self.membership = Members()
        self.membership.add(raft_member(1, "m1", "127.0.0.1:1"))
        self.got: asyncio.Queue[raftpb.Message] = asyncio.Queue()

    def step(self, message: raftpb.Message) -> None:
        self.got.put_nowait(message)

    def received_from(self, member: api.RaftMember, remote_addr: str) -> None:
        """Do nothing: no member has moved."""

    async def health_check(self, raft_id: int) -> None:
        """Report every member as healthy."""

    def service(self) -> RaftService:
        opened = asyncio.Event()
        opened.set()
        return RaftService(self, self, opened)


async def healthy(request: Any, peer: Any) -> api.HealthCheckResponse:
    return api.HealthCheckResponse(status=api.HealthCheckResponse.ServingStatus.SERVING)


def services(receiver: Receiver, **overrides: Any) -> list[object]:
    """Return all services, with the real one for Raft."""
    raft = receiver.service()
    handlers = {
        "Health/Check": healthy,
        "Raft/StreamRaftMessage": raft.stream_raft_message,
        "Raft/ProcessRaftMessage": raft.process_raft_message,
    }
    return dummy_services([], handlers | overrides)


class Ends:
    """Records what is reported to the sending side."""

    def __init__(self) -> None:
        self.lost: list[int] = []
        self.snapshots: asyncio.Queue[bool] = asyncio.Queue()
        self.removed = asyncio.Event()

    def reports(self) -> PeerCallbacks:
        return PeerCallbacks(
            self.lost.append,
            lambda _, ok: self.snapshots.put_nowait(ok),
            lambda _: self.removed.set(),
        )


def message(kind: raftpb.MessageType, data: bytes = b"") -> raftpb.Message:
    made = raftpb.Message(type=kind, to=2, term=4, index=0, commit=3)
    setattr(made, "from", 1)
    if data:
        made.snapshot.data = data
        made.snapshot.metadata.index = 70
    return made


async def with_line(receiver: Receiver, work: Any, **overrides: Any) -> Ends:
    root, ends = Root(), Ends()
    manager = root.issue("m1", "swarm-manager")
    async with serving(services(receiver, **overrides), manager) as server:
        addr = f"127.0.0.1:{server.port}"
        connection = PeerConnection(
            2, addr, lambda to: dial(to, manager), ends.reports(), SeededEntropy(1)
        )
        async with asyncio.TaskGroup() as group, asyncio.timeout(30):
            running = group.create_task(connection.run())
            await work(connection, ends)
            running.cancel()
    return ends


async def test_a_snapshot_of_many_megabytes_arrives_whole() -> None:
    receiver = Receiver()
    sent = message(raftpb.MsgSnap, state(11 << 20))

    async def work(connection: PeerConnection, ends: Ends) -> None:
        connection.put(message(raftpb.MsgHeartbeat))
        connection.put(sent)
        connection.put(message(raftpb.MsgHeartbeat))
        assert await ends.snapshots.get() is True
        kinds = [await receiver.got.get() for _ in range(3)]
        assert sorted(got.type for got in kinds) == [raftpb.MsgSnap, *[raftpb.MsgHeartbeat] * 2]
        assert next(got for got in kinds if got.type == raftpb.MsgSnap) == sent

    assert (await with_line(receiver, work)).lost == []


async def test_a_manager_without_streams_gets_single_calls() -> None:
    receiver = Receiver()

    async def unknown(requests: Any, peer: Any) -> None:
        raise Unimplemented("unknown method StreamRaftMessage")

    async def work(connection: PeerConnection, ends: Ends) -> None:
        for _ in range(3):
            connection.put(message(raftpb.MsgSnap, state(5)))
        for _ in range(3):
            await receiver.got.get()
            assert await ends.snapshots.get() is True

    ends = await with_line(receiver, work, **{"Raft/StreamRaftMessage": unknown})
    assert ends.lost == []


async def test_a_removed_sender_learns_of_it_over_the_wire() -> None:
    receiver = Receiver()
    receiver.membership.remove(1)

    async def work(connection: PeerConnection, ends: Ends) -> None:
        connection.put(message(raftpb.MsgHeartbeat))
        await ends.removed.wait()

    assert (await with_line(receiver, work)).lost == [2]
    assert receiver.got.empty()
