"""Where the commands of a manager go while it cannot reach the leader, in virtual time."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest

from swarmd import api
from swarmd.base.aio import Tasks, until
from swarmd.base.errors import NO_LEADER, DeadlineExceeded, NotFound, NotLeader
from swarmd.cluster.model.quorum import Member
from swarmd.manager.leadership import LEADER_WAIT_TICKS_MAX, RELAY, RaftLeadership
from swarmd.rpc.inprocess import InProcess
from swarmd.rpc.peer import ClosedLocally, Disconnected, Peer
from tests.harness.virtual import run_virtual
from tests.unit.manager.raft.test_peers_leadership import Standing
from tests.wire.rpc_kit import dummy_services

ADDRESSES = ("own", "leader", "stock", "first", "second")
SETTLED_SECONDS = 30.0


class Five(Standing):
    """A member of a group of five, and its connections to the others."""

    def __init__(self) -> None:
        super().__init__()
        self.unreachable: set[str] = set()
        self.hanging: set[str] = set()  # control calls get no response there
        self.silent: set[str] = set()  # attempts to connect time out there
        self.forced: set[str] = set()  # these lead clusters of their own
        self.connections: list[Connection] = []
        self.leadership = RaftLeadership(self, self._dial)
        self._own = InProcess(dummy_services([]), Peer("n1", local=True), self.leadership)

    def members(self) -> list[Member]:
        return [
            Member(id, addr, addr, leader=id == self.lead, reachable=addr not in self.unreachable)
            for id, addr in enumerate(ADDRESSES, 1)
        ]

    async def _dial(self, addr: str) -> Any:
        if addr in self.silent:
            await asyncio.sleep(5)
            raise Disconnected()
        self.connections.append(Connection(self, addr))
        return self.connections[-1]

    def cut(self) -> None:
        self.lead, self.unreachable = 0, {"leader"}
        self.hanging.add("leader")

    def connected(self) -> list[str]:
        return [one.addr for one in self.connections if not one.closed.is_set()]

    async def answerer(self, seconds: float = 20) -> Any:
        """Run a command, and return the address that answered it."""
        return await self._own.unary("Control/ListNodes", api.ListNodesRequest(), timeout=seconds)


class Connection:
    """Answers control calls with its address."""

    def __init__(self, group: Five, addr: str) -> None:
        self.group, self.addr, self.closed = group, addr, asyncio.Event()

    async def unary(self, method: str, request: Any, *, timeout: float, metadata: Any = ()) -> Any:
        if method == "Health/Check":
            if (self.addr, request.service) == ("stock", RELAY):
                raise NotFound("unknown service")
            return api.HealthCheckResponse(status=api.HealthCheckResponse.SERVING)
        if self.addr in self.group.hanging:
            raise ClosedLocally() if await until(self.closed, timeout) else DeadlineExceeded()
        if method == "Control/GetNode":
            listed = request.node_id == "own" and self.addr not in self.group.forced
            status = api.ManagerStatus(raft_id=self.group.id) if listed else None
            return api.GetNodeResponse(node=api.Node(manager_status=status))
        return self.addr

    async def close(self) -> None:
        self.closed.set()

    retire = close


@asynccontextmanager
async def five() -> AsyncIterator[Five]:
    group = Five()
    async with Tasks() as tasks:
        tasks.spawn(group.leadership.keep_relay(), "relay")
        yield group
    await group.leadership.close()
    assert group.connected() == []


def test_a_relay_is_no_stock_manager_and_is_used_only_during_the_cut() -> None:
    async def main() -> None:
        async with five() as group:
            await asyncio.sleep(SETTLED_SECONDS)
            assert group.connections == []
            group.cut()
            assert await group.answerer(5) == "first"
            group.lead, group.unreachable, group.hanging = 2, set(), set()
            assert await group.answerer() == "leader"
            await asyncio.sleep(SETTLED_SECONDS)
            assert group.connected() == ["leader"]

    run_virtual(main())


def test_a_forced_new_cluster_is_no_relay() -> None:
    async def main() -> None:
        async with five() as group:
            group.forced = {"first"}
            group.cut()
            assert await group.answerer() == "second"

    run_virtual(main())


def test_a_leader_that_sends_but_cannot_be_reached_is_called_through_a_relay() -> None:
    async def main() -> None:
        async with five() as group:
            group.unreachable = {"leader"}
            await asyncio.sleep(SETTLED_SECONDS)
            assert await group.answerer() == "first"

    run_virtual(main())


def test_a_call_from_before_the_cut_goes_on_through_the_relay() -> None:
    async def main() -> None:
        async with five() as group:
            group.hanging = {"leader"}
            asyncio.get_running_loop().call_later(1.5, group.cut)
            assert await group.answerer() == "first"

    run_virtual(main())


def test_a_relay_that_loses_the_leader_is_replaced() -> None:
    async def main() -> None:
        async with five() as group:
            group.cut()
            assert await group.answerer() == "first"
            group.hanging.add("first")
            assert await group.answerer() == "second"

    run_virtual(main())


def test_the_search_delays_neither_the_no_leader_error_nor_a_new_leader() -> None:
    async def main() -> None:
        async with five() as group:
            group.cut()
            group.hanging |= {"first", "second"}
            group.ticks = LEADER_WAIT_TICKS_MAX + 1
            await asyncio.sleep(2)
            assert group.connected() == ["first"], "its check hangs"
            with pytest.raises(NotLeader, match=NO_LEADER):
                await group.answerer(0.01)
            group.lead = 3
            assert await group.answerer(0.01) == "stock"

    run_virtual(main())


@pytest.mark.parametrize(("lead", "answerer"), [(0, "first"), (2, "first"), (5, "second")])
def test_waiting_calls_do_not_dial_a_lost_leader_in_turn(lead: int, answerer: str) -> None:
    async def main() -> None:
        async with five() as group:
            group.silent = group.unreachable = {"leader"}
            asyncio.get_running_loop().call_later(0.5, setattr, group, "lead", lead)
            assert await asyncio.gather(*(group.answerer() for _ in range(6))) == [answerer] * 6

    run_virtual(main())
