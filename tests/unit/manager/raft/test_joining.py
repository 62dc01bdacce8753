"""Joining a group of managers: the requests, their order, and the retries."""

from __future__ import annotations

import asyncio
from typing import Any, cast

import pytest

from swarmd import api
from swarmd.base.errors import (
    LOST_LEADERSHIP,
    NO_LEADER,
    DeadlineExceeded,
    FailedPrecondition,
    NotLeader,
    PermissionDenied,
    SwarmError,
    Unavailable,
)
from swarmd.manager.raft.membership.join import CannotJoin, ask_to_join, join_group
from swarmd.manager.raft.transport.membershipservice import CANNOT_DIAL_BACK, UNKNOWN_MANAGER
from swarmd.transport.rpc.peer import Disconnected, RpcClient
from tests.harness.virtual import run_virtual

pytestmark = pytest.mark.virtual_time

QUORUM = "raft: member cannot be removed, because removing it may result in loss of quorum"


class Group:
    """Managers that answer Join. They may know this node under a raft id."""

    def __init__(self, raft_id: int = 0) -> None:
        self.raft_id = raft_id
        self.calls: list[str] = []
        self.open = 0
        self.error: dict[str, SwarmError] = {}
        self.changes_of_leader: list[SwarmError] = []
        self.managers = ["10.0.0.1:2377"]
        self.dead: set[str] = set()
        self.asked: list[str] = []

    async def dial(self, via: str) -> RpcClient:
        self.asked.append(via)
        if via in self.dead:
            raise Disconnected("connection refused")
        self.open += 1
        return cast(RpcClient, self)

    async def unary(
        self, method: str, request: Any, *, timeout: float | None = None, metadata: Any = ()
    ) -> Any:
        assert timeout
        self.calls.append(method)
        if self.changes_of_leader:
            raise self.changes_of_leader.pop()
        if method in self.error:
            raise self.error[method]
        return getattr(self, method.partition("/")[2])(request)

    def Leave(self, request: api.LeaveRequest) -> api.LeaveResponse:
        assert request.node.raft_id == self.raft_id
        self.raft_id = 0
        return api.LeaveResponse()

    def Join(self, request: api.JoinRequest) -> api.JoinResponse:
        assert request.addr == "10.0.0.2:2377"
        self.raft_id = self.raft_id or 7
        return api.JoinResponse(raft_id=self.raft_id)

    async def close(self) -> None:
        self.open -= 1

    async def join(self, *lost: int) -> int:
        try:
            response = await join_group(self.dial, lambda: self.managers, "10.0.0.2:2377", lost)
            return response.raft_id
        finally:
            assert self.open == 0


JOIN, LEAVE = "RaftMembership/Join", "RaftMembership/Leave"


async def test_a_newcomer_just_joins() -> None:
    group = Group()
    assert await group.join() == 7
    assert group.calls == [JOIN]


async def test_a_member_with_a_log_keeps_its_id() -> None:
    group = Group(raft_id=5)
    assert await group.join() == 5
    await ask_to_join(group.dial, "10.0.0.1:2377", "10.0.0.2:2377")
    assert group.calls == [JOIN] * 2


async def test_a_member_that_lost_its_log_starts_over_under_another_id() -> None:
    group = Group(raft_id=5)
    assert await group.join(5) == 7
    assert group.calls == [JOIN, LEAVE, JOIN]


def test_no_former_raft_id_is_taken_from_an_old_member_list() -> None:
    """Without a leader a manager answers from its own list, which may be older than the removal."""
    group = Group(raft_id=5)
    group.error[LEAVE] = SwarmError(LOST_LEADERSHIP)
    with pytest.raises(CannotJoin, match="node lost leader status"):
        run_virtual(group.join(3, 5, 8))
    assert set(group.calls) == {JOIN, LEAVE}


async def test_a_lost_member_that_was_removed_meanwhile_is_a_newcomer() -> None:
    group = Group()
    assert await group.join(5) == 7
    assert group.calls == [JOIN]


async def test_a_lost_member_the_others_cannot_spare_does_not_join() -> None:
    group = Group(raft_id=0xAB)
    group.error[LEAVE] = SwarmError(QUORUM)
    with pytest.raises(CannotJoin) as refused:
        await group.join(0xAB)
    assert "this manager's log is lost" in refused.value.message
    assert f"raft member ab, which it was: {QUORUM}" in refused.value.message
    assert group.calls == [JOIN, LEAVE]


@pytest.mark.parametrize(
    "error",
    [
        Unavailable("the leader has changed: transport is closing"),
        FailedPrecondition("raft: failed to process the request: node lost leader status"),
    ],
)
def test_a_change_of_leader_is_waited_for(error: SwarmError) -> None:
    async def main() -> list[str]:
        group = Group()
        group.changes_of_leader = [error] * 3
        assert await group.join() == 7
        return group.calls

    assert run_virtual(main()) == [JOIN] * 4


@pytest.mark.parametrize(("room", "seconds"), [(True, 0), (False, 0.5)])
def test_a_manager_that_the_leader_names_is_stored(room: bool, seconds: float) -> None:
    """The request is repeated at once, or after a pause if the list has not grown."""
    addresses: dict[str, str] = {}

    class Stored:
        async def stored_ids(self) -> set[str]:
            return set(addresses) if room else set()

        async def store(self, node_id: str, addr: str) -> None:
            addresses[node_id] = addr

    async def main() -> float:
        group, loop = Group(), asyncio.get_running_loop()
        group.changes_of_leader = [FailedPrecondition(f"{UNKNOWN_MANAGER}n3 at [::3]:2377")]
        begun = loop.time()
        await join_group(group.dial, lambda: group.managers, "10.0.0.2:2377", stored=Stored())
        assert group.calls == [JOIN] * 2
        return loop.time() - begun

    assert run_virtual(main()) == pytest.approx(seconds)
    assert addresses == {"n3": "[::3]:2377"}


def test_managers_that_were_never_reached_are_not_waited_for_long() -> None:
    async def main() -> tuple[float, list[str]]:
        group, loop = Group(), asyncio.get_running_loop()
        group.dead = set(group.managers)
        begun = loop.time()
        with pytest.raises(CannotJoin, match="code = Unavailable desc = connection refused"):
            await group.join()
        return loop.time() - begun, group.calls

    seconds, calls = run_virtual(main())
    assert seconds < 5 and not calls


@pytest.mark.parametrize(
    "response",
    [
        Disconnected("transport is closing"),
        DeadlineExceeded("context deadline exceeded"),
        NotLeader(),
        NotLeader(NO_LEADER),
    ],
)
def test_a_request_without_a_clear_response_is_repeated_until_there_is_one(
    response: SwarmError,
) -> None:
    """The leader may have died after the commit. Then the others wait for this node's vote."""

    async def main() -> None:
        group = Group()
        group.managers = ["10.0.0.1:2377", "10.0.0.3:2377"]
        group.error[JOIN] = response
        async with asyncio.timeout(3600), asyncio.TaskGroup() as tasks:
            joining = tasks.create_task(group.join())
            await asyncio.sleep(5)
            group.dead.add("10.0.0.1:2377")
            # A failed connection back to this node does not tell whether the node is a member.
            group.error[JOIN] = SwarmError(f"{CANNOT_DIAL_BACK}: x")
            await asyncio.sleep(600)
            assert not joining.done()
            del group.error[JOIN]
            assert await joining == 7
        assert group.asked[-1] == "10.0.0.3:2377"

    run_virtual(main())


def test_a_node_that_is_not_wanted_as_a_manager_does_not_ask_on() -> None:
    async def main() -> list[str]:
        group = Group()
        group.changes_of_leader = [PermissionDenied("promote it first"), NotLeader()]
        with pytest.raises(CannotJoin, match="promote it first"):
            await group.join()
        return group.calls

    assert run_virtual(main()) == [JOIN] * 2
