"""Finds the leader and keeps a connection to it, over which this manager forwards calls.

While the leader cannot be reached, it keeps a connection to a relay: another manager that does
reach the leader (decision 0075).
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
from swarmd.rpc.peer import RpcClient

log = logging.getLogger(__name__)

# Retry interval in seconds while the leader is known but unreachable. A change of leader wakes us
# immediately.
LOOK_SECONDS = 0.25
WAIT_SECONDS = 10.0
# Maximum seconds for calls in progress at a leader that was replaced. Then they fail and are
# repeated on the new one.
LEAVE_SECONDS = 0.5
# The name in the Health service of a manager that forwards control calls. A stock follower does not
# know it, and would answer reads from its own store.
RELAY = "swarmd.relay"
RELAY_LOOK_SECONDS = 1.0  # interval for seeking a relay, and for checking the one in use
RELAY_RESPONSE_SECONDS = 5.0  # a relay that takes longer for a check is given up
MANAGER_STOPPED = "the manager on this node has stopped"


class RaftLeadership:
    """Implements `rpc.Leadership` with one connection to the leader, made when first needed."""

    def __init__(self, raft: RaftNode, dial: Dial) -> None:
        self._raft = raft
        self._dial = dial
        self._client: RpcClient | None = None
        self._addr = ""
        self._left: list[RpcClient] = []  # to earlier leaders, with calls in progress
        self._relay: RpcClient | None = None
        self._closed = False
        # Held during one connection attempt, which has a time limit and needs no other lock.
        self._dialling = asyncio.Lock()

    def is_leader(self) -> bool:
        """True when this manager leads, so that it answers calls instead of forwarding them."""
        return self._raft.is_leader()

    def is_certain(self) -> bool:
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
        `Unavailable` when the connection is still not up after `WAIT_SECONDS` or a relay was found
        instead, `SwarmError` when this member leads now.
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
                if loop.time() >= end or self.relay() is not None:
                    raise error
                await until(changed, LOOK_SECONDS)

    def relay(self) -> RpcClient | None:
        """Return the connection to a manager that reaches the leader, while this one does not."""
        return self._relay if self._relay is not None and self._is_cut_off() else None

    def _is_cut_off(self) -> bool:
        leader = self._raft.leader()
        return leader is None or not leader.reachable

    async def keep_relay(self) -> None:
        """Seek a relay whenever the leader cannot be reached, until cancelled.

        Calls never wait for this search, so it delays neither a failover nor the no-leader error.
        """
        while True:
            await asyncio.sleep(RELAY_LOOK_SECONDS)
            # The last leader may still count as reachable, and dialling it would take seconds.
            for member in sorted(self._raft.members(), key=lambda one: one.addr == self._addr):
                if self._is_cut_off() and member.reachable and member.raft_id != self._raft.id:
                    try:
                        await self._relay_through(member.addr)
                    except SwarmError as error:
                        log.debug("the manager at %s is no relay: %s", member.addr, error)

    async def _relay_through(self, addr: str) -> None:
        """Use the manager at `addr` as the relay until the leader can be reached again.

        Raises `SwarmError` as soon as it fails a check. Calls in progress there fail then, too.
        """
        client = await self._dial(addr)
        try:
            while self._is_cut_off():
                await self._check_relay(client)
                if not self._is_cut_off():
                    break
                if self._relay is None:
                    log.warning("the leader cannot be reached: commands go through %s", addr)
                self._relay = client
                # End the calls from before the cut, so that nodes move their sessions before the
                # leader misses their heartbeats.
                self._leave()
                await self._close_left()
                await asyncio.sleep(RELAY_LOOK_SECONDS)
        except BaseException:
            self._relay = None
            await client.close()
            raise
        self._relay = None
        await client.retire()

    async def _check_relay(self, client: RpcClient) -> None:
        """Raise `SwarmError` unless the manager forwards control calls to the leader of our group.

        A former member may lead a forced new cluster, with the same certificates but other data.
        """
        question = api.HealthCheckRequest(service=RELAY)
        await client.unary("Health/Check", question, timeout=RELAY_RESPONSE_SECONDS)
        own = next((m.node_id for m in self._raft.members() if m.raft_id == self._raft.id), "")
        read = api.GetNodeRequest(node_id=own)
        response = await client.unary("Control/GetNode", read, timeout=RELAY_RESPONSE_SECONDS)
        if response.node.manager_status.raft_id != self._raft.id:
            raise Unavailable("its leader does not list this manager as a member")

    async def wait_for_change(self, seconds: float) -> None:
        """Wait until the leader changes, but at most for `seconds`."""
        with changes(self._raft.subscribe) as changed:
            await until(changed, seconds)

    async def leader_without(self, service: str) -> str:
        """Return the leader's node id if its Health service does not know `service`; else "".

        Stock managers do not know the names that only swarmd has. Raises `SwarmError` when the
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
                    if self._raft.leader() != leader or self.relay() is not None:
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
                if self._left:
                    await asyncio.sleep(LEAVE_SECONDS)
                    await self._close_left()

    def _leave(self) -> None:
        """Make the next call open a new connection. `run` closes the current one later."""
        if self._client is not None:
            self._left.append(self._client)
            self._client = None

    async def _close_left(self) -> None:
        while self._left:
            await self._left.pop().close()

    async def close(self) -> None:
        """Close the connection, and those to earlier leaders. Calls that wait for a leader fail.

        Called when this manager ends: nothing counts the ticks without a leader any more, so these
        calls would wait until their own time limits.
        """
        self._closed = True
        self._leave()
        await self._close_left()
