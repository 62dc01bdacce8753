"""Connections to other managers: order, fallback, deadlines, reports, reconnects, wrong peers."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterable, Awaitable, Callable, Coroutine
from dataclasses import dataclass, field
from typing import Any, cast

import pytest

from swarmd import api
from swarmd.api import raftpb
from swarmd.base.entropy import SeededEntropy
from swarmd.base.errors import (
    DeadlineExceeded,
    InvalidArgument,
    NotFound,
    SwarmError,
    Unimplemented,
)
from swarmd.manager.raft.node import NotMember
from swarmd.manager.raft.node.members import Members, raft_member
from swarmd.manager.raft.transport import REMOVED, Peers, requests_for
from swarmd.manager.raft.transport.peer import (
    COMMIT_NOTICE_SECONDS,
    QUEUE_MESSAGES_MAX,
    PeerCallbacks,
    PeerConnection,
)
from swarmd.transport.rpc.peer import ClosedLocally, Disconnected
from tests.harness.virtual import run_virtual

SERVING = api.HealthCheckResponse.ServingStatus.SERVING


def message(
    kind: raftpb.MessageType = raftpb.MsgHeartbeat,
    to: int = 2,
    *,
    commit: int = 0,
    data: bytes = b"",
) -> raftpb.Message:
    made = raftpb.Message(type=kind, to=to, term=3, commit=commit, index=7)
    setattr(made, "from", 1)
    if data:
        made.snapshot.data = data
        made.snapshot.metadata.index = 9
    return made


def append(previous: int, *indexes: int, commit: int = 0, data: bytes = b"") -> raftpb.Message:
    """Return an append with the entries `indexes` of term 3 after entry `previous`."""
    made = raftpb.Message(type=raftpb.MsgApp, to=2, term=3, index=previous, logTerm=3)
    made.commit = commit
    setattr(made, "from", 1)
    for index in indexes:
        made.entries.add(Type=raftpb.EntryNormal, Term=3, Index=index, Data=data)
    return made


@dataclass
class Far:
    """Another manager. `take` decides what happens to a message that arrives."""

    up: bool = True
    health: api.HealthCheckResponse.ServingStatus = SERVING
    got: list[tuple[str, raftpb.Message]] = field(default_factory=list)
    dials: list[float] = field(default_factory=list)
    checks: int = 0
    addresses: dict[int, str] = field(default_factory=dict)
    take: Callable[[str, raftpb.Message], Awaitable[None]] | None = None
    open: int = 0

    async def dial(self, addr: str) -> FarClient:
        self.dials.append(asyncio.get_running_loop().time())
        if not self.up:
            raise Disconnected(f"nobody listens on {addr}")
        self.open += 1
        return FarClient(self, addr)

    async def arrive(self, way: str, got: raftpb.Message) -> None:
        if not self.up:
            raise Disconnected("transport is closing")
        if self.take is not None:
            await self.take(way, got)
        self.got.append((way, got))

    def commits(self) -> list[int]:
        return [got.commit for _, got in self.got]


class FarClient:
    """A connection to the other manager."""

    def __init__(self, far: Far, addr: str) -> None:
        self.far, self.addr, self.closed = far, addr, False

    async def unary(
        self, method: str, request: Any, *, timeout: float | None = None, **_: Any
    ) -> Any:
        try:
            async with asyncio.timeout(timeout):
                return await self._unary(method, request)
        except TimeoutError as error:
            raise DeadlineExceeded("context deadline exceeded") from error

    async def _unary(self, method: str, request: Any) -> Any:
        if not self.far.up:
            raise Disconnected("transport is closing")
        if method == "Health/Check":
            assert request.service == "Raft"
            self.far.checks += 1
            return api.HealthCheckResponse(status=self.far.health)
        if method == "Raft/ResolveAddress":
            if request.raft_id not in self.far.addresses:
                raise NotFound(f"member {request.raft_id:x} not found")
            return api.ResolveAddressResponse(addr=self.far.addresses[request.raft_id])
        assert method == "Raft/ProcessRaftMessage"
        await self.far.arrive("unary", request.message)
        return api.ProcessRaftMessageResponse()

    def server_stream(self, *_: Any, **__: Any) -> Any:
        raise AssertionError("Raft has no such method")

    async def client_stream(self, method: str, requests: AsyncIterable[Any], **_: Any) -> Any:
        assert method == "Raft/StreamRaftMessage"
        async for request in requests:
            await self.far.arrive("stream", request.message)
        return api.StreamRaftMessageResponse()

    async def close(self) -> None:
        if not self.closed:
            self.closed = True
            self.far.open -= 1


@dataclass
class Told:
    """Records what the connections report."""

    unreachable: list[int] = field(default_factory=list)
    snapshots: list[tuple[int, bool]] = field(default_factory=list)
    removed: int = 0

    def reports(self) -> PeerCallbacks:
        def removed(peer: int) -> None:
            self.removed += 1

        return PeerCallbacks(
            self.unreachable.append, lambda id, ok: self.snapshots.append((id, ok)), removed
        )


def with_connection(
    far: Far, told: Told, work: Callable[[PeerConnection], Coroutine[Any, Any, None]]
) -> None:
    """Run `work` with a connection to `far`, in virtual time."""

    async def main() -> None:
        connection = PeerConnection(2, "10.0.0.2:2377", far.dial, told.reports(), SeededEntropy(1))
        async with asyncio.TaskGroup() as group:
            running = group.create_task(connection.run())
            await work(connection)
            running.cancel()
        assert far.open == 0, "a connection was left open"
        assert not connection.active

    run_virtual(main())


# Cutting


@pytest.mark.parametrize("size", [0, 1, 900, 1000, 1001, 5000, 10_007])
def test_snapshots_are_cut_to_fit_and_add_up(size: int) -> None:
    data = bytes(n % 251 for n in range(size))
    whole = message(raftpb.MsgSnap, data=data)
    pieces = list(requests_for(whole, 1000))
    assert b"".join(piece.message.snapshot.data for piece in pieces) == data
    assert all(piece.ByteSize() <= 1000 for piece in pieces)
    assert (len(pieces) == 1) == (api.StreamRaftMessageRequest(message=whole).ByteSize() <= 1000)
    for piece in pieces:
        piece.message.snapshot.data = data
        if data:
            assert piece.message == whole


def test_only_snapshots_are_cut() -> None:
    big = message(raftpb.MsgApp)
    big.entries.add(Type=raftpb.EntryNormal, Term=1, Index=1, Data=b"x" * 5000)
    assert [piece.message for piece in requests_for(big, 1000)] == [big]


# One connection


def test_messages_arrive_one_by_one_in_order() -> None:
    far, told = Far(), Told()
    busy = 0

    async def slow(way: str, got: raftpb.Message) -> None:
        nonlocal busy
        busy += 1
        assert busy == 1
        await asyncio.sleep(0.5)
        busy -= 1

    far.take = slow

    async def work(connection: PeerConnection) -> None:
        for commit in range(5):
            assert connection.put(message(commit=commit))
        await asyncio.sleep(10)
        assert connection.active and far.checks == 1 and len(far.dials) == 1

    with_connection(far, told, work)
    assert far.commits() == [0, 1, 2, 3, 4]
    assert told == Told()


def test_only_snapshots_are_streamed() -> None:
    far, told = Far(), Told()
    kinds = [raftpb.MsgHeartbeat, raftpb.MsgApp, raftpb.MsgSnap, raftpb.MsgAppResp]

    async def work(connection: PeerConnection) -> None:
        for kind in kinds:
            connection.put(message(kind))
            await asyncio.sleep(1)

    with_connection(far, told, work)
    assert [way for way, _ in far.got] == ["unary", "unary", "stream", "unary"]
    assert [got.type for _, got in far.got] == kinds


def test_a_commit_index_waits_a_moment_for_entries_to_go_with() -> None:
    far, told = Far(), Told()

    async def work(connection: PeerConnection) -> None:
        await asyncio.sleep(0.1)
        connection.put(append(7, commit=7))
        await asyncio.sleep(COMMIT_NOTICE_SECONDS / 2)
        assert far.got == []
        connection.put(append(7, 8, 9, commit=7))
        await asyncio.sleep(0.001)
        assert [len(got.entries) for _, got in far.got] == [2]
        connection.put(append(9, commit=9))
        await asyncio.sleep(COMMIT_NOTICE_SECONDS * 2)
        assert far.commits() == [7, 9], "nothing came: it went alone"

    with_connection(far, told, work)
    assert told == Told()


def test_old_managers_get_unary_calls_and_are_asked_again_after_a_redial() -> None:
    far, told = Far(), Told()
    ways: list[str] = []

    async def old(way: str, got: raftpb.Message) -> None:
        ways.append(way)
        if way == "stream" and len(far.dials) == 1:
            raise Unimplemented("unknown method StreamRaftMessage")

    far.take = old

    async def work(connection: PeerConnection) -> None:
        for commit in range(2):
            connection.put(message(raftpb.MsgSnap, commit=commit))
            await asyncio.sleep(1)
        await connection.refresh()
        connection.put(message(raftpb.MsgSnap, commit=2))
        await asyncio.sleep(1)

    with_connection(far, told, work)
    assert ways == ["stream", "unary", "unary", "stream"]
    assert far.commits() == [0, 1, 2]
    assert told.snapshots == [(2, True)] * 3 and told.unreachable == []


def test_a_message_without_response_is_lost_after_two_seconds() -> None:
    far, told = Far(), Told()

    async def hang(way: str, got: raftpb.Message) -> None:
        if got.commit == 1:
            await asyncio.Event().wait()

    far.take = hang

    async def work(connection: PeerConnection) -> None:
        await asyncio.sleep(0.1)
        assert connection.active
        for commit in (1, 2):
            connection.put(message(commit=commit))
        await asyncio.sleep(1.9)
        assert told.unreachable == [] and connection.active
        await asyncio.sleep(0.2)
        assert told.unreachable == [2, 2], "what waited behind it is as stale"
        assert not connection.active
        connection.put(message(commit=3))
        await asyncio.sleep(2)
        assert connection.active and far.commits() == [3]

    with_connection(far, told, work)


def test_a_big_snapshot_may_take_long_while_pieces_get_through(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    far, told = Far(), Told()
    monkeypatch.setattr(
        "swarmd.manager.raft.transport.peer.requests_for", lambda whole: requests_for(whole, 1000)
    )

    async def slow(way: str, got: raftpb.Message) -> None:
        if got.type == raftpb.MsgSnap:
            await asyncio.sleep(1.5)

    far.take = slow

    async def work(connection: PeerConnection) -> None:
        connection.put(message(raftpb.MsgSnap, data=b"s" * 9000))
        for commit in range(1, 11):
            await asyncio.sleep(1)
            connection.put(message(commit=commit))
            await asyncio.sleep(0.1)
            assert far.commits()[-1] == commit, "a heartbeat waited for the snapshot"
        await asyncio.sleep(20)

    with_connection(far, told, work)
    assert told == Told(snapshots=[(2, True)])
    assert sum(len(got.snapshot.data) for _, got in far.got) == 9000


def test_a_snapshot_that_stalls_is_reported_and_leaves_the_connection_alone() -> None:
    far, told = Far(), Told()

    async def stall(way: str, got: raftpb.Message) -> None:
        if got.type == raftpb.MsgSnap:
            await asyncio.Event().wait()

    far.take = stall

    async def work(connection: PeerConnection) -> None:
        connection.put(message(raftpb.MsgSnap, data=b"s"))
        await asyncio.sleep(2.1)
        assert told == Told(unreachable=[2], snapshots=[(2, False)])
        connection.put(message(commit=1))
        await asyncio.sleep(0.1)
        assert len(far.dials) == 1 and connection.active

    with_connection(far, told, work)


def test_a_full_queue_takes_no_more() -> None:
    far, told = Far(), Told()

    async def hang(way: str, got: raftpb.Message) -> None:
        await asyncio.Event().wait()

    far.take = hang

    async def work(connection: PeerConnection) -> None:
        connection.put(message())
        await asyncio.sleep(0.1)  # this message is being sent now
        assert all(connection.put(message(commit=n)) for n in range(QUEUE_MESSAGES_MAX))
        assert not connection.put(message())
        await asyncio.sleep(0.1)

    with_connection(far, told, work)
    assert len(told.unreachable) == QUEUE_MESSAGES_MAX, "what was never sent is reported"


@pytest.mark.parametrize(
    ("error", "removed"),
    [
        (NotFound(REMOVED), 1),
        (NotFound("member 2 not found"), 0),
        (SwarmError(REMOVED), 0),
        (InvalidArgument("no"), 0),
    ],
)
def test_only_the_exact_words_mean_removal(error: SwarmError, removed: int) -> None:
    far, told = Far(), Told()

    async def refuse(way: str, got: raftpb.Message) -> None:
        raise error

    far.take = refuse

    async def work(connection: PeerConnection) -> None:
        connection.put(message())
        await asyncio.sleep(1)

    with_connection(far, told, work)
    assert told.removed == removed
    assert told.unreachable == [2]


def test_the_words_of_removal_are_those_of_our_own_error() -> None:
    assert NotMember().message == REMOVED


def test_a_dead_peer_is_dialled_in_bounded_steps_and_found_again() -> None:
    far, told = Far(up=False), Told()

    async def work(connection: PeerConnection) -> None:
        for commit in range(60):
            connection.put(message(commit=commit))
            await asyncio.sleep(1)
        assert 30 <= len(far.dials) <= 62
        assert far.dials[-1] > 55, "it gave up"
        assert not connection.active and len(told.unreachable) >= 55
        far.up = True
        connection.put(message(commit=99))
        await asyncio.sleep(1.5)
        assert connection.active and far.commits()[-1] == 99

    with_connection(far, told, work)


def test_an_unreachable_peer_nobody_writes_to_is_looked_for() -> None:
    far, told = Far(up=False), Told()

    async def work(connection: PeerConnection) -> None:
        await asyncio.sleep(12)
        assert not connection.active
        far.up = True
        await asyncio.sleep(6)
        assert connection.active

    with_connection(far, told, work)
    assert told == Told()


def test_a_peer_that_does_not_serve_is_not_active() -> None:
    far, told = Far(health=api.HealthCheckResponse.ServingStatus.NOT_SERVING), Told()

    async def work(connection: PeerConnection) -> None:
        await asyncio.sleep(1)
        assert not connection.active and far.checks == 1
        with pytest.raises(SwarmError, match="NOT_SERVING"):
            await connection.check()

    with_connection(far, told, work)


def test_a_peer_with_a_status_nobody_knows_is_not_active_and_ends_nothing() -> None:
    """gRPC's health protocol also has 3, SERVICE_UNKNOWN. It once ended all connections."""
    far, told = Far(health=cast("Any", 3)), Told()

    async def work(connection: PeerConnection) -> None:
        await asyncio.sleep(1)
        assert not connection.active and far.checks == 1
        with pytest.raises(SwarmError, match="status 3"):
            await connection.check()

    with_connection(far, told, work)


def test_a_retired_connection_sends_what_it_has_and_ends() -> None:
    far, told = Far(), Told()

    async def main() -> None:
        connection = PeerConnection(2, "a:1", far.dial, told.reports(), SeededEntropy(1))
        connection.put(message(commit=1))
        connection.put(message(commit=2))
        connection.retire()
        assert not connection.put(message(commit=3))
        async with asyncio.timeout(5):
            await connection.run()
        assert far.commits() == [1, 2] and far.open == 0

    run_virtual(main())


def test_a_retired_connection_to_a_dead_peer_ends_too() -> None:
    far, told = Far(up=False), Told()

    async def main() -> None:
        connection = PeerConnection(2, "a:1", far.dial, told.reports(), SeededEntropy(1))
        connection.put(message(commit=1))
        connection.put(message(commit=2))
        connection.retire()
        async with asyncio.timeout(5):
            await connection.run()
        assert told.unreachable == [2, 2]

    run_virtual(main())


# All of them


class OwnNode:
    """The raft member that uses the transport."""

    def __init__(self) -> None:
        self.id = 1
        self.membership = Members()
        self.told = Told()
        self.callbacks: list[Callable[[], None]] = []

    def subscribe(self, callback: Callable[[], None]) -> Callable[[], None]:
        self.callbacks.append(callback)
        return lambda: self.callbacks.remove(callback)

    def set(self, raft_id: int, addr: str) -> None:
        self.membership.add(raft_member(raft_id, f"node{raft_id}", addr))
        self.changed()

    def drop(self, raft_id: int) -> None:
        self.membership.remove(raft_id)
        self.changed()

    def changed(self) -> None:
        for callback in self.callbacks:
            callback()

    def report_unreachable(self, raft_id: int) -> None:
        self.told.unreachable.append(raft_id)
        raise SwarmError("raft: failed to process the request: node is stopped")

    def report_snapshot(self, raft_id: int, ok: bool) -> None:
        self.told.snapshots.append((raft_id, ok))


class Net:
    """Managers by address."""

    def __init__(self, *addrs: str) -> None:
        self.far = {addr: Far() for addr in addrs}
        self.nodes: dict[str, str] = {}  # by address, for addresses that only one node may have

    async def dial(self, addr: str, node_id: str) -> FarClient:
        if addr not in self.far:
            raise Disconnected(f"nobody listens on {addr}")
        if node_id not in ("", self.nodes.get(addr, node_id)):
            raise Disconnected(f"{node_id} is not who answers at {addr}")
        return await self.far[addr].dial(addr)


def with_peers(
    net: Net, work: Callable[[Peers, OwnNode], Coroutine[Any, Any, None]]
) -> tuple[OwnNode, int]:
    node = OwnNode()
    removed = 0

    def on_removed(peer: int) -> None:
        nonlocal removed
        removed += 1

    async def main() -> None:
        peers = Peers(net.dial, SeededEntropy(1), on_removed)
        ready = asyncio.Event()
        async with asyncio.TaskGroup() as group:
            running = group.create_task(peers.run(ready, node))
            await ready.wait()
            await work(peers, node)
            running.cancel()
        assert not node.callbacks
        assert all(far.open == 0 for far in net.far.values())

    run_virtual(main())
    return node, removed


def test_connections_follow_the_member_list() -> None:
    net = Net("b:1", "b:2", "c:1")

    async def work(peers: Peers, node: OwnNode) -> None:
        node.set(1, "a:1")
        node.set(2, "b:1")
        node.set(3, "c:1")
        await asyncio.sleep(1)
        assert [peers.active(id) for id in (1, 2, 3)] == [False, True, True]
        node.set(2, "b:2")  # the member changed its address
        peers.send([message(to=2, commit=1), message(to=3, commit=2)])
        await asyncio.sleep(1)
        assert net.far["b:1"].commits() == [] and net.far["b:1"].open == 0
        assert net.far["b:2"].commits() == [1] and net.far["c:1"].commits() == [2]
        node.drop(3)
        await asyncio.sleep(1)
        assert net.far["c:1"].open == 0 and not peers.active(3)
        peers.send([message(to=3)])
        await asyncio.sleep(10)
        assert net.far["c:1"].commits() == [2], "a removed member is written to no more"

    node, removed = with_peers(net, work)
    assert node.told.unreachable == [3] and removed == 0


def test_members_that_died_unnoticed_are_found_by_looking(caplog: pytest.LogCaptureFixture) -> None:
    """Without a leader no messages are sent to them for a while."""
    net = Net("b:1", "c:1")

    async def work(peers: Peers, node: OwnNode) -> None:
        node.set(2, "b:1")
        node.set(3, "c:1")
        await asyncio.sleep(1)
        net.far["b:1"].up = False
        assert peers.active(2), "the last exchange worked"
        for _ in range(2):
            await peers.probe()
            assert (peers.active(2), peers.active(3)) == (False, True)

    with_peers(net, work)
    assert [text for text in caplog.messages if "raft peer 2 at b:1 is unreachable" in text] == [
        "raft peer 2 at b:1 is unreachable: Disconnected('transport is closing')"
    ]


def test_the_last_words_to_a_removed_member_are_sent() -> None:
    net = Net("b:1")

    async def work(peers: Peers, node: OwnNode) -> None:
        node.set(2, "b:1")
        await asyncio.sleep(1)
        peers.send([message(to=2, commit=8)])
        node.drop(2)
        await asyncio.sleep(1)
        assert net.far["b:1"].commits() == [8]

    with_peers(net, work)


def test_a_member_nobody_told_us_of_is_looked_up_at_a_reachable_one() -> None:
    net = Net("b:1", "c:1")
    net.far["b:1"].addresses = {3: "c:1"}

    async def work(peers: Peers, node: OwnNode) -> None:
        peers.send([message(to=3, commit=1)])
        await asyncio.sleep(1)
        assert node.told.unreachable == [3], "there is nobody to ask yet"
        node.set(2, "b:1")
        await asyncio.sleep(1)
        peers.send([message(to=3, commit=2), message(to=4)])
        await asyncio.sleep(5)
        assert net.far["c:1"].commits() == [2] and net.far["c:1"].open == 0
        assert node.told.unreachable == [3, 4]
        peers.send([message(raftpb.MsgSnap, to=4, data=b"s")])
        await asyncio.sleep(5)
        assert node.told.snapshots == [(4, False)]

    with_peers(net, work)


def test_a_member_is_not_whoever_listens_at_its_address() -> None:
    """A host that lost its state and joined again is another member at the same address."""
    net = Net("b:1")
    net.nodes = {"b:1": "node3"}

    async def work(peers: Peers, node: OwnNode) -> None:
        node.set(2, "b:1")
        node.set(3, "b:1")
        await asyncio.sleep(1)
        assert [peers.active(id) for id in (2, 3)] == [False, True]
        peers.send([message(to=2, commit=1), message(to=3, commit=2)])
        await asyncio.sleep(5)
        assert net.far["b:1"].commits() == [2]

    node, _ = with_peers(net, work)
    assert node.told.unreachable == [2]


def test_health_checks_find_members_that_are_not_listed_yet() -> None:
    net = Net("b:1", "c:1")

    async def work(peers: Peers, node: OwnNode) -> None:
        node.set(2, "b:1")
        await peers.health_check(2)
        await asyncio.sleep(1)
        with pytest.raises(NotFound, match="member 3 not found"):
            await peers.health_check(3)
        net.far["b:1"].addresses = {3: "c:1"}
        await peers.health_check(3)
        assert net.far["c:1"].checks == 1 and net.far["c:1"].open == 0
        net.far["b:1"].up = False
        with pytest.raises(SwarmError):
            await peers.health_check(2)

    with_peers(net, work)


def test_a_member_that_only_the_own_log_names_is_found_without_asking() -> None:
    """The leader died before it announced that the change was committed."""
    net = Net("c:1")
    net.nodes = {"c:1": "node3"}

    async def work(peers: Peers, node: OwnNode) -> None:
        member = raft_member(3, "node3", "c:1")
        change = raftpb.ConfChange(
            type=raftpb.ConfChangeAddNode, node_id=3, context=member.SerializeToString()
        )
        entry = raftpb.Entry(Type=raftpb.EntryConfChange, Data=change.SerializeToString())
        node.membership.expect([entry])
        await peers.health_check(3)
        peers.send([message(raftpb.MsgVoteResp, to=3)])
        await asyncio.sleep(1)
        assert len(net.far["c:1"].got) == 1

    with_peers(net, work)


def test_a_member_that_moved_is_dialled_where_it_was_found_and_where_it_was() -> None:
    net = Net("b:1", "b:2")
    old, new = net.far["b:1"], net.far["b:2"]
    old.up = False

    async def work(peers: Peers, node: OwnNode) -> None:
        node.set(2, "b:1")
        await asyncio.sleep(3)
        member = node.membership.all()[0]
        assert not peers.active(2)
        peers.found_at(member, "b:2")
        assert peers.address(member) == "b:2"
        peers.send([message(to=2, commit=1)])
        await asyncio.sleep(1)
        assert peers.active(2) and new.commits() == [1]
        # It returns to the address that is still in the member list.
        old.up, new.up = True, False
        for commit in (2, 3, 4):
            peers.send([message(to=2, commit=commit)])
            await asyncio.sleep(3)
        assert peers.active(2) and old.commits()[-1] == 4
        node.set(2, "b:2")
        assert peers.address(node.membership.all()[0]) == "b:2"

    with_peers(net, work)


@pytest.mark.parametrize(
    ("up", "dialled"), [({"c:1"}, "c:1"), ({"b:1", "c:1"}, "b:1"), (set(), "b:1")]
)
def test_an_unreachable_member_is_sought_where_it_calls_from(up: set[str], dialled: str) -> None:
    net = Net("b:1", "c:1")
    for addr, far in net.far.items():
        far.up = addr in up

    async def work(peers: Peers, node: OwnNode) -> None:
        node.set(2, "b:1")
        member = node.membership.all()[0]
        for _ in range(100):
            peers.received_from(member, "c:50123")
        await asyncio.sleep(10)
        assert (peers.address(member), peers.active(2)) == (dialled, bool(up))
        assert len(net.far["c:1"].dials) <= 2

    with_peers(net, work)


def test_a_message_or_a_new_member_during_the_shutdown_starts_nothing() -> None:
    net, node = Net("b:1", "c:1"), OwnNode()
    net.far["b:1"].up = False

    async def main() -> None:
        peers, ready = Peers(net.dial, SeededEntropy(1), lambda peer: None), asyncio.Event()
        running = asyncio.create_task(peers.run(ready, node))
        await ready.wait()
        node.set(2, "b:1")
        await asyncio.sleep(1)
        running.cancel()
        await asyncio.sleep(0)
        assert not running.done()  # it waits for its connection to end
        peers.received_from(node.membership.all()[0], "c:50123")
        node.set(3, "c:1")
        await asyncio.sleep(10)
        assert running.cancelled() and not net.far["c:1"].dials

    run_virtual(main())


def test_a_removed_manager_is_told_once_a_peer_says_so() -> None:
    net = Net("b:1")

    async def refuse(way: str, got: raftpb.Message) -> None:
        raise NotFound(REMOVED)

    net.far["b:1"].take = refuse

    async def work(peers: Peers, node: OwnNode) -> None:
        node.set(2, "b:1")
        peers.send([message(to=2)])
        await asyncio.sleep(1)

    _, removed = with_peers(net, work)
    assert removed == 1


def test_a_peer_is_not_called_unreachable_when_we_close_the_connection(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def closed(way: str, got: raftpb.Message) -> None:
        raise ClosedLocally("closing")

    far, told = Far(take=closed), Told()

    async def work(connection: PeerConnection) -> None:
        connection.put(message())
        await asyncio.sleep(1)
        assert "is unreachable" not in caplog.text
        assert told.unreachable == [2], "Raft learns that the message is lost"
        far.up = False
        connection.put(message())
        await asyncio.sleep(1)
        assert "is unreachable" in caplog.text and not connection.active

    with_connection(far, told, work)
