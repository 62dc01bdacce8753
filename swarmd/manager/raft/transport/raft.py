"""The service Raft: receives messages from other members, and resolves member addresses.

A successful response means "received", not "accepted": errors of Raft are not returned to the
sender. The only exception: a member that was removed gets an error, on which its manager stops.

See docs/reference/protocol.md#raft-messages.
"""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from collections.abc import AsyncIterable, Callable
from contextlib import aclosing

from google.protobuf.message import DecodeError

from swarmd import api
from swarmd.api import raftpb
from swarmd.base.aio import until
from swarmd.base.errors import (
    FailedPrecondition,
    InvalidArgument,
    NotFound,
    PermissionDenied,
    ResourceExhausted,
    SwarmError,
)
from swarmd.base.limits import MIB
from swarmd.base.parsing import parse
from swarmd.manager.raft.node import NotMember, RaftNode
from swarmd.manager.raft.transport.transport import Peers
from swarmd.transport.rpc.peer import Peer
from swarmd.transport.rpc.streams import as_generator

log = logging.getLogger(__name__)

NOT_YET_MEMBER = "raft: node is not yet part of a raft cluster"
OPENING_SECONDS = 1.0  # well under the 2 s that senders give a message
# Maximum bytes of unfinished snapshots in memory, of all senders together. It is the size of the
# largest protobuf message. The stream that exceeds it is refused.
STREAMS_BYTES_MAX = 2048 * MIB
# The same for senders that are not in the member list, such as a leader that joined recently.
UNLISTED_BYTES_MAX = 512 * MIB
# Maximum messages of one node that wait until their sender is reached. Further ones are ignored.
SEARCHES_PER_NODE_MAX = 8
_ASKS_VOTE = (raftpb.MsgVote, raftpb.MsgPreVote)


class RaftService:
    """Receives Raft messages for one member."""

    SERVICE = "docker.swarmkit.v1.Raft"

    def __init__(
        self,
        node: RaftNode,
        peers: Peers,
        opened: asyncio.Event,
        is_manager: Callable[[str], bool] = lambda node_id: True,
    ) -> None:
        """`opened` is set once `node` accepts messages.

        `is_manager` returns False for a node that is no manager by its stored role.
        """
        self._node = node
        self._peers = peers
        self._opened = opened
        self._is_manager = is_manager
        self._held = Counter[bool]()  # bytes of streams, by whether the sender is a listed member
        self._searches = Counter[str]()  # by node id

    async def process_raft_message(
        self, request: api.ProcessRaftMessageRequest, peer: Peer
    ) -> api.ProcessRaftMessageResponse:
        """Receive one Raft message from another member."""
        if request.HasField("message") and await self._accepts(request.message, peer):
            await self._take_when_open(request.message)
        return api.ProcessRaftMessageResponse()

    async def stream_raft_message(
        self, requests: AsyncIterable[api.StreamRaftMessageRequest], peer: Peer
    ) -> api.StreamRaftMessageResponse:
        """Receive one Raft message, which may be a snapshot in several pieces.

        The sender is checked before a second piece is read. Raises `InvalidArgument` if the pieces
        do not match or are no whole snapshot, `ResourceExhausted` if streams hold too much.
        """
        async with aclosing(as_generator(requests)) as received:
            async for request in received:
                if request.HasField("message"):
                    if await self._accepts(request.message, peer):
                        await self._assemble(request.message, received, peer)
                        await self._take_when_open(request.message)
                    break
        return api.StreamRaftMessageResponse()

    async def _assemble(
        self, first: raftpb.Message, rest: AsyncIterable[api.StreamRaftMessageRequest], peer: Peer
    ) -> None:
        """Append the data of all further pieces to the snapshot in `first`."""
        is_listed = self._node.membership.get(getattr(first, "from")) is not None
        more, held = bytearray(), first.ByteSize()
        try:
            self._hold(held, is_listed)
            async for request in rest:
                _check_piece(request.message, first)
                self._needs_search(first, peer)  # raises if the sender has lost its rights
                data = request.message.snapshot.data
                held += len(data)
                self._hold(len(data), is_listed)
                more += data
        finally:
            self._held[is_listed] -= held
        self._needs_search(first, peer)
        if more:
            first.snapshot.data += more

    def _hold(self, size: int, is_listed: bool) -> None:
        """Count bytes that a stream keeps. Raises `ResourceExhausted` after counting too many."""
        self._held[is_listed] += size
        is_full = not is_listed and self._held[False] > UNLISTED_BYTES_MAX
        if is_full or self._held.total() > STREAMS_BYTES_MAX:
            raise ResourceExhausted("raft: too many bytes of unfinished snapshots")

    async def resolve_address(
        self, request: api.ResolveAddressRequest, peer: Peer
    ) -> api.ResolveAddressResponse:
        """Return the address of the member with the requested raft id.

        Raises `NotFound`, `FailedPrecondition` while this node is not a member itself, and
        `PermissionDenied` for a former manager.
        """
        if not self._node.id:
            raise FailedPrecondition(NOT_YET_MEMBER)
        if self.is_former_manager(peer.node_id):
            raise PermissionDenied(f"node {peer.node_id} is not a manager any more")
        members = self._node.membership
        member = members.get(request.raft_id) or members.expected(request.raft_id)
        if member is None:
            raise NotFound(f"member {request.raft_id:x} not found")
        return api.ResolveAddressResponse(addr=member.addr)

    def is_former_manager(self, node_id: str) -> bool:
        """True if a node is neither a manager by its stored role nor a member.

        False while no leader is known. This manager may then lack the entries that promoted the
        node, and may need that node to get them.
        """
        if self._is_manager(node_id) or self._node.membership.of_node(node_id) is not None:
            return False
        return self._node.leader() is not None

    async def _accepts(self, message: raftpb.Message, peer: Peer) -> bool:
        """Check the sender. False if its message is to be ignored; raises as `_needs_search`."""
        if not self._needs_search(message, peer):
            return True
        if self._searches[peer.node_id] >= SEARCHES_PER_NODE_MAX:
            return False
        self._searches[peer.node_id] += 1
        try:
            return await self._is_found(message)
        finally:
            self._searches -= Counter([peer.node_id])  # also deletes an entry of zero

    async def _take_when_open(self, message: raftpb.Message) -> None:
        # The leader's first messages may arrive before its response to Join. If they were lost, it
        # would repeat them only after a heartbeat.
        if not self._opened.is_set():
            await until(self._opened, OPENING_SECONDS)
        self._take(message)

    def _needs_search(self, message: raftpb.Message, peer: Peer) -> bool:
        """True if a message may only be used after its sender was reached at its address.

        Raises `NotMember` for a removed member, and `PermissionDenied` for a node that sends in the
        name of another member or is not a manager any more.
        """
        raft_id: int = getattr(message, "from")
        if self._node.membership.is_removed(raft_id):
            raise NotMember
        member = self._node.membership.get(raft_id)
        if member is not None and member.node_id != peer.node_id:
            raise PermissionDenied(f"node {peer.node_id} is not raft member {raft_id:x}")
        if member is not None:
            self._peers.received_from(member, peer.remote_addr)
        elif not self._is_manager(peer.node_id):
            if self._node.leader() is not None:
                raise PermissionDenied(f"node {peer.node_id} is not a manager any more")
            # It may be the new leader, promoted by an entry that has not arrived here. Then other
            # members know it.
            return True
        return message.type in _ASKS_VOTE

    def _take(self, message: raftpb.Message) -> None:
        sender: int = getattr(message, "from")
        if message.type == raftpb.MsgProp:
            return  # proposals are not forwarded in a swarm
        if not self._node.id or message.to != self._node.id:
            log.debug("raft message for %x from %x ignored", message.to, sender)
            return
        if message.type == raftpb.MsgSnap:
            _check_snapshot(message.snapshot)
        try:
            self._node.step(message)
        except NotMember:
            raise
        except SwarmError as error:
            log.debug("raft message from %x was refused: %s", sender, error)

    async def _is_found(self, message: raftpb.Message) -> bool:
        """Whether the sender of a message can be reached. If not, it must not become leader.

        If it is missing in the member list, other members are asked for its address. The leader may
        have died before it told this member that the sender was added, and perhaps only the sender
        can be elected now.
        """
        sender: int = getattr(message, "from")
        try:
            await self._peers.health_check(sender)
        except SwarmError as error:
            log.info("raft message of %x ignored, it cannot be reached: %s", sender, error)
            return False
        return True


def _check_snapshot(snapshot: raftpb.Snapshot) -> None:
    """Raise `InvalidArgument` if a snapshot is cut off. Raft would save it before it reads it."""
    try:
        parse(api.Snapshot, snapshot.data)
    except DecodeError as error:
        raise InvalidArgument("raft: the snapshot is incomplete or damaged") from error


def _check_piece(piece: raftpb.Message, first: raftpb.Message) -> None:
    """Raise `InvalidArgument` unless `piece` continues the snapshot that begins with `first`."""
    if piece.index != first.index:
        raise InvalidArgument(
            f"Raft message chunk with index {piece.index} is different from the "
            f"previously received raft message index {first.index}"
        )
    if {piece.type, first.type} != {raftpb.MsgSnap}:
        raise InvalidArgument(f"Raft message chunk is not of type {raftpb.MsgSnap}")
