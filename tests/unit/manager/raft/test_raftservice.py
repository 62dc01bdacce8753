"""The services Raft and RaftMembership: accepted, ignored and refused calls, with their texts."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from typing import Any

import pytest

from swarmd import api
from swarmd.api import raftpb
from swarmd.base.entropy import SeededEntropy
from swarmd.base.errors import Code, DeadlineExceeded, PermissionDenied, SwarmError
from swarmd.manager.raft.node import MemberChanges, NotMember
from swarmd.manager.raft.node.errors import NodeStopped, QuorumAtRisk
from swarmd.manager.raft.node.members import Members, raft_member
from swarmd.manager.raft.transport import RaftMembershipService, RaftService, requests_for
from swarmd.manager.raft.transport.membershipservice import completed
from swarmd.transport.rpc.peer import Peer
from tests.harness.virtual import run_virtual

pytestmark = pytest.mark.virtual_time

PEER = Peer(node_id="joiner", roles=("swarm-manager",), remote_addr="10.0.0.9:40000")
SENDER = Peer(node_id="node2", roles=("swarm-manager",), remote_addr="10.0.0.2:40000")


class OwnNode:
    """Member 1 in a group of 1 and 2. Member 3 was removed."""

    def __init__(self) -> None:
        self.id = 1
        self.membership = Members()
        self.leads = True
        self.led = False
        self.stepped: list[raftpb.Message] = []
        self.error: SwarmError | None = None
        for raft_id in (1, 2, 3):
            addr = f"10.0.0.{raft_id}:2377"
            self.membership.add(raft_member(raft_id, f"node{raft_id}", addr))
        self.membership.remove(3)

    def is_leader(self) -> bool:
        return self.leads

    def leader(self) -> object | None:
        return self if self.leads or self.led else None

    def step(self, message: raftpb.Message) -> None:
        if self.error is not None:
            raise self.error
        self.stepped.append(message)


class Checks:
    """Health checks with a fixed result."""

    def __init__(self) -> None:
        self.asked: list[int] = []
        self.healthy = True

    def received_from(self, member: api.RaftMember, remote_addr: str) -> None:
        """Do nothing: no member has moved."""

    async def health_check(self, raft_id: int) -> None:
        self.asked.append(raft_id)
        if not self.healthy:
            raise DeadlineExceeded("no response")


class Reservations:
    """The service with the objects it uses."""

    def __init__(self) -> None:
        self.node, self.checks, self.opened = OwnNode(), Checks(), asyncio.Event()
        self.opened.set()
        self.former: set[str] = set()
        self.service = RaftService(
            self.node, self.checks, self.opened, lambda id: id not in self.former
        )

    async def take(self, message: raftpb.Message, way: str = "unary", peer: Peer = SENDER) -> None:
        if way == "unary":
            request = api.ProcessRaftMessageRequest(message=message)
            await self.service.process_raft_message(request, peer)
        else:
            await self.service.stream_raft_message(stream(requests_for(message)), peer)


async def stream(requests: Any) -> AsyncIterator[Any]:
    for request in requests:
        yield request


def message(
    kind: raftpb.MessageType = raftpb.MsgApp, *, sender: int = 2, to: int = 1
) -> raftpb.Message:
    made = raftpb.Message(type=kind, to=to, term=5, index=4)
    setattr(made, "from", sender)
    return made


WAYS = pytest.mark.parametrize("way", ["unary", "stream"])


@WAYS
def test_a_former_manager_speaks_only_for_itself(way: str) -> None:
    async def test() -> None:
        reservations, peer = Reservations(), Peer(node_id="node2")
        reservations.former.add("node2")
        with pytest.raises(PermissionDenied, match="node node2 is not a manager any more"):
            await reservations.take(message(sender=77), way, peer)
        with pytest.raises(NotMember):  # this error ends the manager of the removed member
            await reservations.take(message(sender=3), way, peer)
        await reservations.take(message(sender=2), way, peer)  # still a member, so its votes count
        assert len(reservations.node.stepped) == 1

    run_virtual(test())


@WAYS
@pytest.mark.parametrize("kind", [raftpb.MsgSnap, raftpb.MsgHeartbeat, raftpb.MsgVote])
async def test_no_node_speaks_for_another_member_even_without_a_leader(
    way: str, kind: raftpb.MessageType
) -> None:
    reservations = Reservations()
    reservations.node.leads = False
    with pytest.raises(PermissionDenied, match="node joiner is not raft member 2"):
        await reservations.take(message(kind), way, PEER)
    assert reservations.node.stepped == []


@WAYS
async def test_without_a_leader_a_node_that_no_member_knows_sends_in_vain(way: str) -> None:
    """A demoted manager may invent a raft id. A newly promoted leader is known to other members."""
    reservations = Reservations()
    reservations.node.leads = False
    reservations.former.add("joiner")
    reservations.checks.healthy = False
    request = api.ProcessRaftMessageRequest(message=message(raftpb.MsgSnap, sender=77))
    await reservations.take(request.message, way, PEER)
    assert reservations.node.stepped == []
    reservations.checks.healthy = True
    await reservations.take(request.message, way, PEER)
    assert reservations.node.stepped == [request.message]


@WAYS
@pytest.mark.parametrize(
    ("kind", "sender", "to", "taken"),
    [
        (raftpb.MsgApp, 2, 1, True),
        (raftpb.MsgHeartbeat, 2, 1, True),
        (raftpb.MsgApp, 77, 1, True),  # only candidates are checked
        (raftpb.MsgApp, 2, 9, False),
        (raftpb.MsgApp, 2, 0, False),
        (raftpb.MsgProp, 2, 1, False),
        (raftpb.MsgVote, 2, 1, True),
        (raftpb.MsgPreVote, 2, 1, True),
        (raftpb.MsgVote, 77, 1, True),  # maybe a new member that this one does not know yet
        (raftpb.MsgPreVote, 77, 1, True),
        (raftpb.MsgTimeoutNow, 2, 1, True),
    ],
)
async def test_what_is_taken(
    way: str, kind: raftpb.MessageType, sender: int, to: int, taken: bool
) -> None:
    reservations = Reservations()
    sent = message(kind, sender=sender, to=to)
    await reservations.take(sent, way)
    assert reservations.node.stepped == ([sent] if taken else [])
    votes = (raftpb.MsgVote, raftpb.MsgPreVote)
    assert reservations.checks.asked == ([sender] if kind in votes else [])


@WAYS
@pytest.mark.parametrize("kind", [raftpb.MsgVote, raftpb.MsgPreVote])
async def test_a_candidate_that_cannot_be_reached_gets_no_vote(
    way: str, kind: raftpb.MessageType
) -> None:
    reservations = Reservations()
    reservations.checks.healthy = False
    await reservations.take(message(kind), way)
    assert reservations.node.stepped == []
    await reservations.take(message(raftpb.MsgApp), way)
    assert len(reservations.node.stepped) == 1, "others need no check"


@WAYS
@pytest.mark.parametrize("kind", [raftpb.MsgApp, raftpb.MsgProp, raftpb.MsgVote])
async def test_a_removed_sender_is_told_so(way: str, kind: raftpb.MessageType) -> None:
    reservations = Reservations()
    with pytest.raises(SwarmError) as caught:
        await reservations.take(message(kind, sender=3, to=9), way)
    assert caught.value.code is Code.NOT_FOUND
    assert caught.value.message == "raft: member was removed from the cluster"
    assert reservations.node.stepped == []


@WAYS
async def test_what_raft_thinks_of_a_message_is_not_the_senders_business(way: str) -> None:
    reservations = Reservations()
    reservations.node.error = NodeStopped("no disk")
    await reservations.take(message(), way)


async def test_empty_requests_are_fine() -> None:
    reservations = Reservations()
    await reservations.service.process_raft_message(api.ProcessRaftMessageRequest(), PEER)
    await reservations.service.stream_raft_message(stream([]), PEER)
    await reservations.service.stream_raft_message(stream([api.StreamRaftMessageRequest()]), PEER)
    assert reservations.node.stepped == []


def test_the_first_words_of_a_leader_wait_for_the_log_to_open() -> None:
    async def main() -> None:
        reservations = Reservations()
        reservations.opened.clear()
        reservations.node.id = 0
        async with asyncio.TaskGroup() as group:
            taking = group.create_task(reservations.take(message()))
            await asyncio.sleep(0.5)
            assert not taking.done()
            reservations.node.id = 1
            reservations.opened.set()
        assert len(reservations.node.stepped) == 1
        reservations.opened.clear()
        reservations.node.id = 0
        begun = asyncio.get_running_loop().time()
        await reservations.take(message())
        assert asyncio.get_running_loop().time() - begun < 2, "the sender gave up"
        assert len(reservations.node.stepped) == 1

    run_virtual(main())


# Snapshots in pieces


def state(size: int) -> bytes:
    """Return a valid encoded snapshot, with a secret of `size` bytes."""
    secret = api.Secret(spec=api.SecretSpec(data=(bytes(range(251)) * (size // 251 + 1))[:size]))
    return api.Snapshot(store=api.StoreSnapshot(secrets=[secret])).SerializeToString()


def snapshot(data: bytes) -> raftpb.Message:
    made = message(raftpb.MsgSnap)
    made.snapshot.data = data
    made.snapshot.metadata.index = 12
    made.snapshot.metadata.term = 2
    return made


@pytest.mark.parametrize("size", [0, 10, 999, 1000, 4500])
async def test_a_snapshot_in_pieces_is_one_message(size: int) -> None:
    reservations = Reservations()
    whole = snapshot(state(size) if size else b"")
    pieces = list(requests_for(whole, 500))
    await reservations.service.stream_raft_message(stream(pieces), SENDER)
    assert reservations.node.stepped == [whole]


@pytest.mark.parametrize(
    ("change", "text"),
    [
        (
            lambda piece: setattr(piece.message, "index", 5),
            "Raft message chunk with index 5 is different from the previously received raft "
            "message index 4",
        ),
        (
            lambda piece: setattr(piece.message, "type", raftpb.MsgApp),
            "Raft message chunk is not of type 7",
        ),
    ],
)
async def test_pieces_that_do_not_belong_together(change: Callable[[Any], None], text: str) -> None:
    reservations = Reservations()
    pieces = list(requests_for(snapshot(b"s" * 900), 500))
    change(pieces[1])
    with pytest.raises(SwarmError) as caught:
        await reservations.service.stream_raft_message(stream(pieces), SENDER)
    assert (caught.value.code, caught.value.message) == (Code.INVALID_ARGUMENT, text)
    assert reservations.node.stepped == []


async def test_two_ordinary_messages_in_one_stream() -> None:
    reservations = Reservations()
    twice = [*requests_for(message()), *requests_for(message())]
    with pytest.raises(SwarmError, match="Raft message chunk is not of type 7"):
        await reservations.service.stream_raft_message(stream(twice), SENDER)
    assert reservations.node.stepped == []


# Addresses


async def test_addresses_of_members() -> None:
    reservations = Reservations()
    response = await reservations.service.resolve_address(
        api.ResolveAddressRequest(raft_id=2), PEER
    )
    assert response.addr == "10.0.0.2:2377"
    for raft_id, text in ((3, "member 3 not found"), (0xABC, "member abc not found")):
        with pytest.raises(SwarmError) as caught:
            await reservations.service.resolve_address(
                api.ResolveAddressRequest(raft_id=raft_id), PEER
            )
        assert (caught.value.code, caught.value.message) == (Code.NOT_FOUND, text)
    reservations.node.id = 0
    with pytest.raises(SwarmError) as caught:
        await reservations.service.resolve_address(api.ResolveAddressRequest(raft_id=2), PEER)
    assert caught.value.code is Code.FAILED_PRECONDITION
    assert caught.value.message == "raft: node is not yet part of a raft cluster"


# Joining and leaving


@pytest.mark.parametrize(
    ("addr", "seen", "result"),
    [
        ("10.0.0.5:2377", "10.0.0.9:40000", "10.0.0.5:2377"),
        ("0.0.0.0:2377", "10.0.0.9:40000", "10.0.0.9:2377"),
        ("[::]:4242", "10.0.0.9:40000", "10.0.0.9:4242"),
        ("0.0.0.0:2377", "[fd00::7]:40000", "[fd00::7]:2377"),
        ("0.0.0.0:2377", "", "0.0.0.0:2377"),
        ("manager.example:2377", "10.0.0.9:40000", "manager.example:2377"),
        (":2377", "10.0.0.9:40000", ":2377"),
    ],
)
def test_completed_addresses(addr: str, seen: str, result: str) -> None:
    assert completed(addr, seen) == result


@pytest.mark.parametrize("addr", ["", "10.0.0.5", "fd00::7:x", "10.0.0.5:http"])
def test_addresses_nobody_could_dial(addr: str) -> None:
    with pytest.raises(SwarmError) as caught:
        completed(addr, "10.0.0.9:40000")
    assert caught.value.code is Code.INVALID_ARGUMENT
    assert caught.value.message == f"invalid address {addr} in raft join request"


class Changes:
    """Records changes of members."""

    def __init__(self, node: OwnNode) -> None:
        self.node = node
        self.added: list[tuple[str, str]] = []
        self.removed: list[int] = []
        self.error: SwarmError | None = None

    async def add(self, node_id: str, addr: str, admit: object) -> int:
        self.added.append((node_id, addr))
        self.node.membership.add(raft_member(99, node_id, addr))
        return 99

    async def remove(self, raft_id: int) -> None:
        if self.error is not None:
            raise self.error
        self.removed.append(raft_id)


class JoinRig:
    """The membership service with the objects it uses."""

    def __init__(self) -> None:
        self.node = OwnNode()
        self.changes = Changes(self.node)
        self.checked: list[tuple[str, float, str]] = []
        self.error: SwarmError | None = None
        self.found: dict[int, str] = {}
        self.managers = {"joiner"}
        self.moved: dict[str, str] = {}
        self.service = RaftMembershipService(
            self.node,
            self.changes,
            self.check,
            self,
            self.managers.__contains__,
            on_moved=self.moved.__setitem__,
        )

    def address(self, member: api.RaftMember) -> str:
        return self.found.get(member.raft_id, member.addr)

    def found_at(self, member: api.RaftMember, addr: str) -> None:
        self.found[member.raft_id] = addr

    async def check(self, addr: str, seconds: float, node_id: str) -> None:
        self.checked.append((addr, seconds, node_id))
        if self.error is not None:
            raise self.error


async def test_a_manager_joins_at_the_address_it_calls_from() -> None:
    rig = JoinRig()
    response = await rig.service.join(api.JoinRequest(addr="0.0.0.0:2377"), PEER)
    assert rig.checked == [("10.0.0.9:2377", 5.0, "joiner")], "nobody else may answer there"
    assert rig.changes.added == [("joiner", "10.0.0.9:2377")]
    assert response.raft_id == 99
    assert {m.raft_id: m.addr for m in response.members} == {
        1: "10.0.0.1:2377",
        2: "10.0.0.2:2377",
        99: "10.0.0.9:2377",
    }
    assert not any(m.HasField("status") for m in response.members)
    assert not response.removed_members


@pytest.mark.parametrize("addr", ["10.0.0.7:2377", "10.0.0.2:2377"])
async def test_a_member_that_moves_must_respond_there_itself(addr: str) -> None:
    rig = JoinRig()
    member = Peer(node_id="node2", roles=("swarm-manager",), remote_addr="10.0.0.2:40000")
    await rig.service.join(api.JoinRequest(addr=addr), member)
    assert rig.checked == [(addr, 5.0, "node2")]
    assert rig.changes.added == [("node2", addr)]


@pytest.mark.parametrize("addr", ["10.0.0.2:2377", "10.0.0.7:2377"])
async def test_without_a_leader_a_member_still_learns_who_it_is(addr: str) -> None:
    """It died while joining, or returned with another address.

    Without its vote there is no leader.
    """
    rig = JoinRig()
    rig.node.leads = False
    member = Peer(node_id="node2", roles=("swarm-manager",), remote_addr="10.0.0.2:40000")
    response = await rig.service.join(api.JoinRequest(addr=addr), member)
    assert rig.checked == [(addr, 5.0, "node2")] and rig.changes.added == []
    assert rig.found == {2: addr}, "votes are asked for and checked there now"
    assert response.raft_id == 2
    assert {m.raft_id: m.addr for m in response.members} == {1: "10.0.0.1:2377", 2: addr}


async def test_without_a_leader_a_forwarded_call_moves_no_member() -> None:
    """A demoted manager could name a relay of its own as the member's address."""
    rig = JoinRig()
    rig.node.leads = False
    claimed = Peer(node_id="node2", roles=("swarm-manager",), forwarded_by="former")
    with pytest.raises(SwarmError, match="lost leader status"):
        await rig.service.join(api.JoinRequest(addr="10.0.0.7:2377"), claimed)
    assert rig.checked == [] and rig.found == {}


async def test_a_member_that_moves_is_dialled_there_before_the_change_is_committed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    rig = JoinRig()

    async def add(node_id: str, addr: str, admit: object) -> int:
        assert rig.found == {2: addr}
        return 2

    monkeypatch.setattr(rig.changes, "add", add)
    member = Peer(node_id="node2", roles=("swarm-manager",), remote_addr="10.0.0.2:40000")
    await rig.service.join(api.JoinRequest(addr="10.0.0.7:2377"), member)


@pytest.mark.parametrize("own_id", [0, 7], ids=["no log", "empty log"])
@pytest.mark.parametrize("forwarder", ["", "former"])
async def test_a_joining_node_takes_an_address_only_from_its_owner(
    own_id: int, forwarder: str
) -> None:
    rig = JoinRig()
    rig.node.id, rig.node.leads, rig.node.membership = own_id, False, Members()
    peer = Peer(node_id="node2", forwarded_by=forwarder)
    with pytest.raises(SwarmError):
        await rig.service.join(api.JoinRequest(addr="10.0.0.7:2377"), peer)
    assert rig.moved == ({} if forwarder else {"node2": "10.0.0.7:2377"})


async def test_a_node_whose_role_is_not_manager_does_not_join() -> None:
    """A demoted node keeps its manager certificate for a while."""
    rig = JoinRig()
    rig.managers.clear()
    with pytest.raises(SwarmError, match="node joiner is not a manager") as caught:
        await rig.service.join(api.JoinRequest(addr="10.0.0.5:2377"), PEER)
    assert caught.value.code is Code.PERMISSION_DENIED
    assert rig.checked == [] and rig.changes.added == []


async def test_a_member_that_is_removed_while_it_moves_does_not_join_again() -> None:
    rig = JoinRig()

    async def demote(addr: str, seconds: float, node_id: str) -> None:
        rig.node.membership.remove(2)

    changes = MemberChanges(rig.node, SeededEntropy(1))
    service = RaftMembershipService(rig.node, changes, demote, rig, rig.managers.__contains__)
    with pytest.raises(SwarmError, match="node node2 is not a manager"):
        await service.join(api.JoinRequest(addr="10.0.0.7:2377"), Peer(node_id="node2"))


async def test_who_cannot_be_called_back_does_not_join() -> None:
    rig = JoinRig()
    rig.error = DeadlineExceeded("context deadline exceeded")
    with pytest.raises(SwarmError) as caught:
        await rig.service.join(api.JoinRequest(addr="10.0.0.5:2377"), PEER)
    assert caught.value.code is Code.UNKNOWN
    assert caught.value.message == (
        "could not connect to prospective new cluster member using its advertised address: "
        "rpc error: code = DeadlineExceeded desc = context deadline exceeded"
    )
    assert rig.changes.added == []


@pytest.mark.parametrize(
    ("change", "text"),
    [
        (lambda node: setattr(node, "id", 0), "raft: node is not yet part of a raft cluster"),
        (
            lambda node: setattr(node, "leads", False),
            "raft: failed to process the request: node lost leader status",
        ),
    ],
)
async def test_only_a_leading_member_takes_others_in(
    change: Callable[[OwnNode], None], text: str
) -> None:
    rig = JoinRig()
    change(rig.node)
    with pytest.raises(SwarmError) as caught:
        await rig.service.join(api.JoinRequest(addr="nonsense"), PEER)
    assert (caught.value.code, caught.value.message) == (Code.FAILED_PRECONDITION, text)
    with pytest.raises(SwarmError) as caught:
        await rig.service.leave(api.LeaveRequest(node=api.RaftMember(raft_id=2)), PEER)
    assert (caught.value.code, caught.value.message) == (Code.UNKNOWN, text)
    assert rig.checked == []


async def test_a_wrong_address_is_refused_before_anybody_is_dialled() -> None:
    rig = JoinRig()
    with pytest.raises(SwarmError, match="invalid address nonsense in raft join request"):
        await rig.service.join(api.JoinRequest(addr="nonsense"), PEER)
    assert rig.checked == []


async def test_leaving_and_why_not() -> None:
    rig = JoinRig()
    request = api.LeaveRequest(node=api.RaftMember(raft_id=2))
    await rig.service.leave(request, PEER)
    assert rig.changes.removed == [2]
    rig.changes.error = QuorumAtRisk()
    with pytest.raises(SwarmError) as caught:
        await rig.service.leave(request, PEER)
    assert caught.value.code is Code.UNKNOWN
    assert caught.value.message == (
        "raft: member cannot be removed, because removing it may result in loss of quorum"
    )
