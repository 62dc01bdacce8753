"""`Peers`: sends the messages of the Raft member, with one connection to each other member."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial

from msgspec import Struct

from swarmd import api
from swarmd.api import raftpb
from swarmd.base.aio import Tasks
from swarmd.base.entropy import Entropy
from swarmd.base.errors import DeadlineExceeded, SwarmError, Unavailable
from swarmd.manager.raft.node import RaftNode
from swarmd.manager.raft.transport.health import check_health
from swarmd.manager.raft.transport.peer import (
    IDLE_SECONDS,
    SEND_SECONDS,
    PeerCallbacks,
    PeerConnection,
)
from swarmd.transport.rpc.address import join, split
from swarmd.transport.rpc.peer import RpcClient

log = logging.getLogger(__name__)

DialNode = Callable[[str, str], Awaitable[RpcClient]]

UNKNOWN_PEERS_MAX = 16  # maximum number of unlisted members that are looked up at the same time


class _MovedPeer(Struct):
    """A member that responded at another address than the member list says."""

    listed: str
    now: str  # where it is dialled next
    other: str  # where it is dialled after a failure, since it may have returned there


class Peers:
    """Implements `node.transport.Transport` over the network. `run` it beside the Raft member."""

    def __init__(self, dial: DialNode, entropy: Entropy, removed: Callable[[int], None]) -> None:
        """`dial(addr, node_id)` connects as this manager; with a node id, only to that node.

        `removed` is called with the raft id of a peer that says that this member was removed.
        """
        self._dial = dial
        self._entropy = entropy
        self._reports = PeerCallbacks(self._report_unreachable, self._report_snapshot, removed)
        self._connections: dict[int, PeerConnection] = {}
        self._unknown_peers: set[int] = set()
        self._searching: set[int] = set()
        self._found: dict[int, _MovedPeer] = {}
        self._node: RaftNode | None = None
        self._tasks: Tasks | None = None

    async def run(self, ready: asyncio.Event, node: RaftNode) -> None:
        """Send messages of `node` until cancelled; connections follow its member list."""
        self._node = node
        unsubscribe = node.subscribe(self.follow)
        try:
            async with Tasks() as self._tasks:
                self.follow()
                ready.set()
                await asyncio.Event().wait()
        finally:
            unsubscribe()
            self._tasks = None
            self._connections.clear()

    def follow(self) -> None:
        """Connect to new members, disconnect from removed ones, and reconnect to moved ones."""
        node, tasks = self._node, self._tasks
        if node is None or tasks is None or not node.id:
            return
        wanted = {m.raft_id: m for m in node.membership.all() if m.raft_id != node.id}
        for raft_id, connection in list(self._connections.items()):
            if raft_id not in wanted or wanted[raft_id].addr != connection.addr:
                del self._connections[raft_id]
                connection.retire()
        for raft_id, member in wanted.items():
            if raft_id not in self._connections:
                self._connections[raft_id] = connection = self._new_connection(
                    raft_id, member.addr, member.node_id
                )
                tasks.spawn(connection.run(), f"raft-peer-{raft_id:x}")

    def address(self, member: api.RaftMember) -> str:
        """Return where a member is dialled: its listed address, unless it was found elsewhere."""
        found = self._found.get(member.raft_id)
        return found.now if found is not None and found.listed == member.addr else member.addr

    def found_at(self, member: api.RaftMember, addr: str) -> None:
        """Dial a member at `addr` from now on, until the member list changes its address.

        Call this only for a member that has responded there with its own certificate. Changing the
        member list requires a leader, and electing one may require this member's vote.
        """
        if self.address(member) != addr:
            log.info("raft peer %x is at %s now, not at %s", member.raft_id, addr, member.addr)
            self._found[member.raft_id] = _MovedPeer(member.addr, addr, member.addr)
            if (connection := self._connections.pop(member.raft_id, None)) is not None:
                connection.retire()
            self.follow()

    def received_from(self, member: api.RaftMember, remote_addr: str) -> None:
        """Look for an unreachable member at the IP address from which its message came.

        It may have moved while this manager was away. The entry with its new address then arrives
        only after this manager has answered it, or voted for it.
        """
        if self.active(member.raft_id) or member.raft_id in self._searching or self._tasks is None:
            return
        self._searching.add(member.raft_id)
        self._tasks.spawn(
            self._search_address(member, remote_addr), f"raft-seek-{member.raft_id:x}"
        )

    async def _search_address(self, member: api.RaftMember, remote_addr: str) -> None:
        await asyncio.sleep(IDLE_SECONDS)  # the connection tries the known address first
        with suppress(SwarmError):
            addr = join(split(remote_addr)[0], split(member.addr)[1])
            if not self.active(member.raft_id) and addr != self.address(member):
                await (await self._dial(addr, member.node_id)).close()
                self.found_at(member, addr)
        self._searching.discard(member.raft_id)

    def _new_connection(self, raft_id: int, addr: str, node_id: str) -> PeerConnection:
        """Create the connection to a member. Only the node `node_id` may respond at its address.

        A host that was set up again may still have the address of the member that it was before.
        Without this check it would count as that member, and as reachable.
        """
        dial = partial(self._dial_member, raft_id, node_id)
        return PeerConnection(raft_id, addr, dial, self._reports, self._entropy)

    async def _dial_member(self, raft_id: int, node_id: str, addr: str) -> RpcClient:
        found = self._found.get(raft_id)
        if found is None or found.listed != addr:
            return await self._dial(addr, node_id)
        try:
            return await self._dial(found.now, node_id)
        # Includes cancellation: the caller's timeout is shorter than the dial's.
        except BaseException:
            found.now, found.other = found.other, found.now
            raise

    # Used by the Raft member

    def send(self, messages: Sequence[raftpb.Message]) -> None:
        """Queue messages and return immediately. Losses are reported to the node, never raised."""
        for message in messages:
            connection = self._connections.get(message.to)
            if connection is None:
                self.follow()
                connection = self._connections.get(message.to)
            if connection is None:
                self._send_to_unknown_peer(message)
            elif not connection.put(message):
                self._lost(message)

    def active(self, raft_id: int) -> bool:
        """True if the last attempt to reach this member succeeded."""
        connection = self._connections.get(raft_id)
        return connection is not None and connection.active

    async def health_check(self, raft_id: int) -> None:
        """Ask a member, within 2 s, whether it serves. Raises `SwarmError`.

        If it is missing in the member list, another manager is asked for its address: the change
        that adds it may be on its way.
        """
        connection = self._connections.get(raft_id)
        if connection is not None:
            await connection.check()
            return
        try:
            async with asyncio.timeout(SEND_SECONDS):
                addr, node_id = await self._resolve(raft_id)
                client = await self._dial(addr, node_id)
                try:
                    await check_health(client, SEND_SECONDS)
                finally:
                    await client.close()
        except TimeoutError:
            raise DeadlineExceeded(f"member {raft_id:x} did not answer in time") from None

    async def probe(self) -> None:
        """Ask every member, within 2 s, whether it serves, so that `active` is up to date.

        A member that died before there was a leader may not have been noticed, because nothing is
        sent to it between elections.
        """
        async with Tasks() as tasks:
            looks = [
                tasks.spawn(connection.probe(), "raft-probe")
                for connection in self._connections.values()
            ]
            if looks:
                await asyncio.wait(looks)

    async def refresh(self) -> None:
        """Replace all connections, because our certificate or roots have changed."""
        for connection in list(self._connections.values()):
            await connection.refresh()

    # Members that are not in the member list (yet)

    def _send_to_unknown_peer(self, message: raftpb.Message) -> None:
        raft_id, node, tasks = message.to, self._node, self._tasks
        if (
            node is None
            or tasks is None
            or node.membership.is_removed(raft_id)
            or raft_id in self._unknown_peers
            or len(self._unknown_peers) >= UNKNOWN_PEERS_MAX
        ):
            self._lost(message)
            return
        self._unknown_peers.add(raft_id)
        tasks.spawn(self._find_unknown_peer(message), f"raft-unknown-peer-{raft_id:x}")

    async def _find_unknown_peer(self, message: raftpb.Message) -> None:
        """Send a message to a member that our list lacks, at the address that others know."""
        raft_id = message.to
        try:
            async with asyncio.timeout(3 * SEND_SECONDS):
                connection = self._new_connection(raft_id, *await self._resolve(raft_id))
                connection.put(message)
                connection.retire()
                await connection.run()
        except (SwarmError, TimeoutError) as error:
            log.debug("raft message to unknown member %x is lost: %s", raft_id, error)
            self._lost(message)
        finally:
            self._unknown_peers.discard(raft_id)

    async def _resolve(self, raft_id: int) -> tuple[str, str]:
        """Find a member that is missing in our member list: in the log, or by asking a manager.

        Returns its address and, if known, its node id.
        """
        expected = self._node.membership.expected(raft_id) if self._node is not None else None
        if expected is not None:
            return expected.addr, expected.node_id
        connection = next(
            (connection for connection in self._connections.values() if connection.active), None
        )
        if connection is None:
            raise Unavailable("no manager can be reached")
        client = await self._dial(connection.addr, "")
        try:
            request = api.ResolveAddressRequest(raft_id=raft_id)
            response = await client.unary("Raft/ResolveAddress", request, timeout=SEND_SECONDS)
        finally:
            await client.close()
        return str(response.addr), ""

    # Reports

    def _lost(self, message: raftpb.Message) -> None:
        self._report_unreachable(message.to)
        if message.type == raftpb.MsgSnap:
            self._report_snapshot(message.to, False)

    def _report_unreachable(self, raft_id: int) -> None:
        if self._node is not None:
            with suppress(SwarmError):  # a stopped node does not need the report
                self._node.report_unreachable(raft_id)

    def _report_snapshot(self, raft_id: int, ok: bool) -> None:
        if self._node is not None:
            with suppress(SwarmError):
                self._node.report_snapshot(raft_id, ok)
