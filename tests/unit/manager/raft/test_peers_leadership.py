"""How a manager joins the others, and where it sends calls that only the leader can answer."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

import pytest

from swarmd import api
from swarmd.api import raftpb
from swarmd.base.errors import (
    NO_LEADER,
    NotFound,
    NotLeader,
    PermissionDenied,
    SwarmError,
    Unavailable,
)
from swarmd.cluster.model.quorum import Member
from swarmd.cluster.raft import Role
from swarmd.manager.leadership import LEADER_WAIT_TICKS_MAX, LEAVE_SECONDS, RaftLeadership
from swarmd.manager.raft.membership.join import JOIN_SECONDS, CannotJoin, join_group
from swarmd.manager.raft.node import Confirmation
from swarmd.manager.raft.transport.membershipservice import CANNOT_DIAL_BACK
from swarmd.transport.rpc.inprocess import InProcess
from swarmd.transport.rpc.peer import Disconnected, Peer
from tests.harness.raft.group import Group
from tests.harness.virtual import run_virtual
from tests.wire.rpc_kit import dummy_services

pytestmark = pytest.mark.virtual_time


class FakeClient:
    """A connection that answers one call."""

    def __init__(self, addr: str, response: Any = None) -> None:
        self.addr, self.response, self.closed, self.retired = addr, response, False, False
        self.asked: list[tuple[str, Any, float | None]] = []

    async def unary(
        self, method: str, request: Any, *, timeout: float | None = None, metadata: Any = ()
    ) -> Any:
        self.asked.append((method, request, timeout))
        if isinstance(self.response, SwarmError):
            raise self.response
        return self.response

    async def close(self) -> None:
        self.closed = True

    async def retire(self) -> None:
        self.retired = True


async def test_joining_is_one_call() -> None:
    line = FakeClient("10.0.0.1:2377", api.JoinResponse(raft_id=7))

    async def dial(addr: str) -> Any:
        assert addr == line.addr
        return line

    response = await join_group(dial, lambda: [line.addr], "0.0.0.0:2377")
    assert response.raft_id == 7 and line.closed
    assert line.asked == [
        ("RaftMembership/Join", api.JoinRequest(addr="0.0.0.0:2377"), JOIN_SECONDS)
    ]


@pytest.mark.parametrize(
    ("error", "text"),
    [
        (
            SwarmError(f"{CANNOT_DIAL_BACK}: x"),
            "manager stopped: can't initialize raft node: rpc error: code = Unknown desc = "
            "could not connect to prospective new cluster member using its advertised address: x",
        ),
        (
            PermissionDenied("promote it first"),
            "manager stopped: can't initialize raft node: rpc error: code = PermissionDenied "
            "desc = promote it first",
        ),
    ],
)
async def test_why_it_could_not_join_is_said_in_the_stock_words(
    error: SwarmError, text: str
) -> None:
    line = FakeClient("10.0.0.1:2377", error)

    async def dial(addr: str) -> Any:
        return line

    with pytest.raises(CannotJoin) as caught:
        await join_group(dial, lambda: [line.addr], "10.0.0.2:2377")
    assert caught.value.message == text
    assert line.closed


def test_a_manager_nobody_reaches_cannot_take_anybody_in() -> None:
    async def dial(addr: str) -> Any:
        raise Disconnected("nobody there")

    with pytest.raises(CannotJoin, match="code = Unavailable desc = nobody there"):
        run_virtual(join_group(dial, lambda: ["10.0.0.1:2377"], "10.0.0.2:2377"))


class Standing:
    """What Raft knows about the leader."""

    def __init__(self) -> None:
        self.id = 1
        self.lead = 2
        self.addr = "10.0.0.2:2377"
        self.ticks = 0
        self.leads = False
        self.alone = False
        self.callbacks: list[Callable[[], None]] = []
        self.doubts: list[Confirmation] = []

    def is_leader(self) -> bool:
        return self.leads

    def confirm(self, who: Confirmation) -> None:
        if not self.leads:
            raise NotLeader
        self.doubts.append(who)

    def subscribe(self, callback: Callable[[], None]) -> Callable[[], None]:
        self.callbacks.append(callback)
        return lambda: self.callbacks.remove(callback)

    def changed(self) -> None:
        for callback in list(self.callbacks):
            callback()

    def members(self) -> list[Member]:
        addrs = {1: "10.0.0.1:2377", 2: self.addr}
        return [
            Member(id, f"n{id}", addr, leader=id == self.lead, reachable=True)
            for id, addr in addrs.items()
        ]

    def leader(self) -> Member | None:
        return next((member for member in self.members() if member.leader), None)

    def leaderless_ticks(self) -> int:
        return self.ticks


async def test_the_connection_to_the_leader_is_kept_until_something_changes() -> None:
    raft, lines = Standing(), []

    async def dial(addr: str) -> Any:
        lines.append(FakeClient(addr))
        return lines[-1]

    leadership = RaftLeadership(raft, dial)
    first = await leadership.leader_client()
    assert await leadership.leader_client() is first
    await leadership.refresh()  # new certificates require a new connection
    second = await leadership.leader_client()
    assert second is not first and lines[0].retired
    assert not lines[0].closed, "a call under way there would have failed"
    raft.addr = "10.0.0.9:2377"
    third: Any = await leadership.leader_client()
    assert third.addr == "10.0.0.9:2377" and not lines[1].closed
    await leadership.close()
    assert [line.closed for line in lines] == [False, True, True]


@pytest.mark.parametrize(
    ("response", "leads", "without"),
    [
        (NotFound("unknown service"), False, "n2"),
        (api.HealthCheckResponse(), False, ""),
        (None, True, ""),
    ],
)
async def test_a_leader_is_asked_for_a_service_that_stock_managers_lack(
    response: Any, leads: bool, without: str
) -> None:
    raft, line = Standing(), FakeClient("10.0.0.2:2377", response)
    raft.leads = leads

    async def dial(_: str) -> Any:
        return line

    assert await RaftLeadership(raft, dial).leader_without("ours") == without
    assert [request.service for _, request, _ in line.asked] == ["ours"] * (not leads)


def test_calls_wait_for_a_leader_that_is_coming_up() -> None:
    raft, dialled = Standing(), []

    async def dial(addr: str) -> Any:
        dialled.append(addr)
        if len(dialled) < 3:
            raise Disconnected("not yet")
        return FakeClient(addr)

    async def main() -> None:
        loop = asyncio.get_running_loop()
        leadership = RaftLeadership(raft, dial)
        raft.lead = 0
        async with asyncio.TaskGroup() as group:
            waiting = group.create_task(leadership.leader_client())
            await asyncio.sleep(0.1)
            assert not dialled
            raft.lead = 2
            raft.changed()
        client: Any = waiting.result()
        assert client.addr == raft.addr and len(dialled) == 3
        assert loop.time() < 1, "each second counts"
        assert not raft.callbacks

    run_virtual(main())


def test_a_change_of_leader_is_not_waited_out() -> None:
    raft = Standing()

    async def dial(addr: str) -> Any:
        raise AssertionError(f"dialled {addr}")

    async def main() -> None:
        loop = asyncio.get_running_loop()
        leadership = RaftLeadership(raft, dial)
        await leadership.wait_for_change(0.5)
        assert loop.time() == pytest.approx(0.5)
        async with asyncio.TaskGroup() as group:
            group.create_task(leadership.wait_for_change(0.5))
            await asyncio.sleep(0.125)
            raft.changed()
        assert loop.time() == pytest.approx(0.625)
        assert not raft.callbacks

    run_virtual(main())


def test_no_leader_and_a_leader_that_is_not_ready() -> None:
    raft = Standing()

    async def dial(addr: str) -> Any:
        raise AssertionError(f"dialled {addr}")

    async def main() -> None:
        leadership = RaftLeadership(raft, dial)
        raft.lead = 1  # elected, but its log is not applied yet: it must not call itself
        with pytest.raises(Unavailable):
            await leadership.leader_client()
        raft.leads = True
        with pytest.raises(SwarmError, match="this manager leads"):
            await leadership.leader_client()
        raft.leads = False
        raft.lead = 0
        raft.ticks = LEADER_WAIT_TICKS_MAX
        with pytest.raises(Unavailable):
            await leadership.leader_client()
        raft.ticks += 1
        with pytest.raises(NotLeader) as caught:
            await leadership.leader_client()
        assert caught.value.message == NO_LEADER
        assert not raft.callbacks

    run_virtual(main())


def test_calls_that_wait_for_a_leader_fail_when_their_manager_ends() -> None:
    raft = Standing()
    raft.lead = 0

    async def dial(addr: str) -> Any:
        raise AssertionError(f"dialled {addr}")

    async def main() -> None:
        leadership = RaftLeadership(raft, dial)
        own = InProcess(dummy_services([]), Peer("n1", local=True), leadership)
        asking = own.unary("Control/ListNodes", api.ListNodesRequest())
        waiting = asyncio.get_running_loop().create_task(asking)
        await asyncio.sleep(5)
        await leadership.close()
        await asyncio.wait({waiting}, timeout=5)
        assert waiting.done(), "it would wait until its own time limit"
        with pytest.raises(NotLeader, match="the manager on this node has stopped"):
            waiting.result()

    run_virtual(main())


def test_heartbeats_may_overtake_what_waits_for_the_disk() -> None:
    group = Group(3)
    leader = group.elect(1)
    group.stabilize()
    leader.node.propose(b"x")
    waiting = leader.node.ready()  # is being written to disk
    leader.node.tick()
    ahead = leader.node.take_heartbeats()
    assert [(m.type, m.to, m.term) for m in ahead] == [
        (raftpb.MsgHeartbeat, 2, leader.raft.term),
        (raftpb.MsgHeartbeat, 3, leader.raft.term),
    ]
    assert leader.node.take_heartbeats() == ()
    assert waiting.entries and not any(m.type == raftpb.MsgHeartbeat for m in waiting.messages)
    follower = group[2]
    assert follower.node.status().role is Role.FOLLOWER
    for _ in range(30):
        follower.node.tick()
    assert follower.node.take_heartbeats() == (), "only leaders have any"


def test_a_leader_that_was_replaced_is_left_after_a_moment() -> None:
    raft, lines = Standing(), []

    async def dial(addr: str) -> Any:
        lines.append(FakeClient(addr))
        return lines[-1]

    async def main() -> None:
        leadership = RaftLeadership(raft, dial)
        running = asyncio.get_running_loop().create_task(leadership.run())
        await asyncio.sleep(0)
        await leadership.leader_client()
        raft.lead = 0
        raft.changed()
        await asyncio.sleep(5)
        assert not lines[0].closed, "it may still be the leader"
        raft.lead, raft.addr = 2, "10.0.0.9:2377"
        raft.changed()
        second: Any = await leadership.leader_client()
        assert second is not lines[0] and not lines[0].closed, "it may be about to answer"
        await asyncio.sleep(LEAVE_SECONDS + 0.1)
        assert lines[0].closed and not lines[1].closed
        running.cancel()
        await asyncio.wait({running})
        await leadership.close()
        assert lines[1].closed and not raft.callbacks

    run_virtual(main())


async def test_leadership_is_confirmed_by_raft() -> None:
    raft = Standing()

    async def dial(addr: str) -> Any:
        raise AssertionError(addr)

    leadership = RaftLeadership(raft, dial)
    with pytest.raises(NotLeader):
        await leadership.confirm()
    raft.leads = True
    for outcome in ("confirm", "fail", "gone"):
        asking = asyncio.get_running_loop().create_task(leadership.confirm())
        await asyncio.sleep(0)
        who = raft.doubts.pop()
        if outcome == "gone":
            asking.cancel()
            await asyncio.wait({asking})
            who.on_confirm()
            who.on_fail(NotLeader())
        elif outcome == "fail":
            who.on_fail(NotLeader())
            with pytest.raises(NotLeader):
                await asking
        else:
            who.on_confirm()
            await asking
