"""The service Raft: receives messages from other members, and tells the addresses of members.

A successful answer means "received", not "accepted": errors of Raft are not returned to the sender.
The only exception: a member that was removed gets an error, on which its manager stops.

See docs/reference/protocol.md#raft-messages.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterable, Callable
from contextlib import aclosing

from swarmd import api
from swarmd.api import raftpb
from swarmd.base.aio import until
from swarmd.base.errors import (
    FailedPrecondition,
    InvalidArgument,
    NotFound,
    PermissionDenied,
    SwarmError,
)
from swarmd.manager.raftnet.transport import Peers
from swarmd.manager.raftnode import NotMember, RaftNode
from swarmd.rpc.peer import Peer
from swarmd.rpc.streams import as_generator

log = logging.getLogger(__name__)

NOT_YET_MEMBER = "raft: node is not yet part of a raft cluster"
OPENING_SECONDS = 1.0  # well under the 2 s that senders give a message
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

    async def process_raft_message(
        self, request: api.ProcessRaftMessageRequest, peer: Peer
    ) -> api.ProcessRaftMessageResponse:
        """Receive one Raft message from another member."""
        if request.HasField("message"):
            await self._receive(request.message, peer)
        return api.ProcessRaftMessageResponse()

    def process_raft_message_at_once(
        self, request: api.ProcessRaftMessageRequest, peer: Peer
    ) -> api.ProcessRaftMessageResponse | None:
        """Receive one Raft message if that needs no waiting; else do nothing and return None."""
        if request.HasField("message"):
            if not self._opened.is_set() or self._needs_search(request.message, peer):
                return None
            self._take(request.message)
        return api.ProcessRaftMessageResponse()

    async def stream_raft_message(
        self, requests: AsyncIterable[api.StreamRaftMessageRequest], peer: Peer
    ) -> api.StreamRaftMessageResponse:
        """Receive one Raft message, which may be a snapshot in several pieces.

        Raises `InvalidArgument` if the pieces do not match.
        """
        message = await assemble(requests)
        if message is not None:
            await self._receive(message, peer)
        return api.StreamRaftMessageResponse()

    async def resolve_address(
        self, request: api.ResolveAddressRequest, peer: object
    ) -> api.ResolveAddressResponse:
        """Return the address of the member with the requested raft id.

        Raises `NotFound`, and `FailedPrecondition` while this node is not a member itself.
        """
        if not self._node.id:
            raise FailedPrecondition(NOT_YET_MEMBER)
        members = self._node.membership
        member = members.get(request.raft_id) or members.expected(request.raft_id)
        if member is None:
            raise NotFound(f"member {request.raft_id:x} not found")
        return api.ResolveAddressResponse(addr=member.addr)

    async def _receive(self, message: raftpb.Message, peer: Peer) -> None:
        if self._needs_search(message, peer) and not await self._is_found(message):
            return
        # The leader's first messages may arrive before its answer to Join. If they were lost, it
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
            self._peers.heard_from(member, peer.remote_addr)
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


async def assemble(
    requests: AsyncIterable[api.StreamRaftMessageRequest],
) -> raftpb.Message | None:
    """Return the message that a stream carries in one or several pieces; None without any.

    Raises `InvalidArgument` if the pieces do not match.
    """
    message: raftpb.Message | None = None
    pieces: list[bytes] = []
    async with aclosing(as_generator(requests)) as received:
        async for request in received:
            piece = request.message
            if message is None:
                if not request.HasField("message"):
                    continue
                message = piece
                pieces.append(piece.snapshot.data)
                continue
            if piece.index != message.index:
                raise InvalidArgument(
                    f"Raft message chunk with index {piece.index} is different from the "
                    f"previously received raft message index {message.index}"
                )
            if {piece.type, message.type} != {raftpb.MsgSnap}:
                raise InvalidArgument(f"Raft message chunk is not of type {raftpb.MsgSnap}")
            pieces.append(piece.snapshot.data)
    if message is not None and len(pieces) > 1:
        message.snapshot.data = b"".join(pieces)
    return message
