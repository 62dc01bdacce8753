"""Finds the leader and keeps a connection to it, over which this manager forwards calls.

A manager that loses the leader ends the sessions that it forwards (decision 0075).
"""

from __future__ import annotations

import asyncio
import logging

from swarmd import api
from swarmd.base.aio import changes, until
from swarmd.base.errors import NO_LEADER, NotFound, NotLeader, SwarmError, Unavailable
from swarmd.manager.interfaces import Dial
from swarmd.manager.raft.node import Confirmation, NodeStopped, RaftNode
from swarmd.manager.raft.node.timers import LEADER_WAIT_TICKS_MAX
from swarmd.transport.rpc.peer import RpcClient

log = logging.getLogger(__name__)

# Retry interval in seconds while the leader is known but unreachable. A change of leader wakes us
# immediately.
RECHECK_SECONDS = 0.25
WAIT_SECONDS = 10.0
# Maximum seconds for calls in progress at a leader that was replaced. Then they fail and are
# repeated on the new one.
LEAVE_SECONDS = 0.5
LINK_CHECK_SECONDS = 1.0  # interval for checking that the leader is reachable
MANAGER_STOPPED = "the manager on this node has stopped"


class RaftLeadership:
    """Implements `rpc.Leadership` with one connection to the leader, made when first needed."""

    def __init__(self, raft: RaftNode, dial: Dial) -> None:
        self._raft = raft
        self._dial = dial
        self._client: RpcClient | None = None
        self._addr = ""
        self._former_clients: list[RpcClient] = []  # to earlier leaders, with calls in progress
        self._is_lost = False  # the leader at `_addr` was unreachable at the last check
        self._closed = False
        # Held during one connection attempt, which has a time limit and needs no other lock.
        self._dialling = asyncio.Lock()

    def is_leader(self) -> bool:
        """True when this manager leads, so that it answers calls instead of forwarding them."""
        return self._raft.is_leader()

    def is_sole_leader(self) -> bool:
        """True when this manager is the only one and leads: nobody has to confirm that."""
        return self._raft.alone

    async def confirm(self) -> None:
        """Return once a quorum has confirmed that this manager leads. Raises `NotLeader`."""
        response: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        try:
            self._raft.confirm(Confirmation.awaited(response))
        except NodeStopped as error:
            raise NotLeader from error
        await response

    async def leader_client(self) -> RpcClient:
        """Return the connection to the leader; wait while it is being made. Do not close it.

        Raises `NotLeader` with the no-leader text when there has been no leader for too long,
        `Unavailable` when the connection is still not up after `WAIT_SECONDS`, `SwarmError` when
        this member leads now.
        """
        leader = self._raft.leader()
        if self._client is not None and leader is not None and leader.addr == self._addr:
            return self._client
        loop = asyncio.get_running_loop()
        end = loop.time() + WAIT_SECONDS
        with changes(self._raft.subscribe) as changed:
            while True:
                changed.clear()
                client, error = await self._try()
                if client is not None:
                    return client
                if loop.time() >= end:
                    raise error
                await until(changed, RECHECK_SECONDS)

    def lost_leader(self) -> str:
        """Return the last leader's address while neither it nor a new one is reachable; else ""."""
        return self._addr if self._is_lost and not self._reaches_leader() else ""

    def _reaches_leader(self) -> bool:
        leader = self._raft.leader()
        return leader is not None and leader.reachable

    async def check_link(self) -> None:
        """Close the connection to a leader that has become unreachable, until cancelled.

        That ends the sessions that this manager forwards. If only this link is cut, their agents
        reach the leader through another manager before it misses their heartbeats.
        """
        while True:
            await asyncio.sleep(LINK_CHECK_SECONDS)
            was_lost, self._is_lost = self._is_lost, not self._reaches_leader()
            if self._is_lost and not was_lost and self._client is not None:
                log.warning(
                    "the leader at %s cannot be reached; unless a new one is elected, check the "
                    "network between the two, and run commands on another manager meanwhile",
                    self._addr,
                )
                self._leave()
                await self._close_former_clients()

    async def wait_for_change(self, seconds: float) -> None:
        """Wait until the leader changes, but at most for `seconds`."""
        with changes(self._raft.subscribe) as changed:
            await until(changed, seconds)

    async def leader_without(self, service: str) -> str:
        """Return the leader's node id if its Health service does not know `service`; else "".

        SwarmKit managers do not know the names that only swarmd has. Raises `SwarmError` when the
        leader cannot be asked.
        """
        leader = self._raft.leader()
        if leader is None or self._raft.is_leader():
            return ""
        client = await self.leader_client()
        try:
            request = api.HealthCheckRequest(service=service)
            await client.unary("Health/Check", request, timeout=WAIT_SECONDS)
        except NotFound:
            return leader.node_id
        return ""

    async def _try(self) -> tuple[RpcClient | None, Unavailable]:
        """Return the connection to the leader, or None and the reason why there is none yet."""
        if self._closed:
            raise NotLeader(MANAGER_STOPPED)
        if self._raft.is_leader():
            raise SwarmError("this manager leads")
        leader = self._raft.leader()
        if leader is None:
            # A node that is still joining has no raft id, and counts no ticks.
            if not self._raft.id or self._raft.leaderless_ticks() > LEADER_WAIT_TICKS_MAX:
                raise NotLeader(NO_LEADER)
            return None, Unavailable("the leader is being elected")
        if leader.raft_id == self._raft.id:
            return None, Unavailable("this manager is taking over")
        try:
            async with self._dialling:
                if self._client is None or self._addr != leader.addr:
                    # Each call before this one may have held the lock until its time limit.
                    if self._raft.leader() != leader:
                        return None, Unavailable("the leader cannot be reached")
                    self._leave()
                    self._client = await self._dial(leader.addr)
                    self._addr = leader.addr
                return self._client, Unavailable()
        except Unavailable as error:
            return None, error

    async def refresh(self) -> None:
        """Use a new connection for the next call, because our certificate or roots have changed.

        Calls in progress continue on the old one: an operator's request must not fail because a
        certificate was renewed.
        """
        client, self._client = self._client, None
        if client is not None:
            await client.retire()

    async def run(self) -> None:
        """Close the connections to earlier leaders, until cancelled.

        Calls in progress at a leader that was cut off would wait until their deadline. They get
        half a second, because a leader that has only handed over still responds. Then they fail as
        on a broken connection, and the leader proxy repeats them on the new leader.
        """
        with changes(self._raft.subscribe) as changed:
            while True:
                await changed.wait()
                changed.clear()
                leader = self._raft.leader()
                if leader is not None and leader.addr != self._addr:
                    self._leave()
                if self._former_clients:
                    await asyncio.sleep(LEAVE_SECONDS)
                    await self._close_former_clients()

    def _leave(self) -> None:
        """Make the next call open a new connection. `run` closes the current one later."""
        if self._client is not None:
            self._former_clients.append(self._client)
            self._client = None

    async def _close_former_clients(self) -> None:
        while self._former_clients:
            await self._former_clients.pop().close()

    async def close(self) -> None:
        """Close the connection, and those to earlier leaders. Calls that wait for a leader fail.

        Called when this manager ends: nothing counts the ticks without a leader any more, so these
        calls would wait until their own time limits.
        """
        self._closed = True
        self._leave()
        await self._close_former_clients()
