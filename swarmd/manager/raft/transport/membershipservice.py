"""The service RaftMembership: managers join and leave the Raft group.

Only the leader responds; other managers forward the calls to it. Without a leader, any manager
answers a node that is already a member: perhaps there is no leader just because that node's vote is
missing.

See docs/reference/protocol.md#members.
"""

from __future__ import annotations

import ipaddress
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress

from swarmd import api
from swarmd.base.errors import (
    LOST_LEADERSHIP,
    FailedPrecondition,
    InvalidArgument,
    PermissionDenied,
    SwarmError,
)
from swarmd.manager.raft.node import MemberChanges, RaftNode
from swarmd.manager.raft.transport.raft import NOT_YET_MEMBER
from swarmd.manager.raft.transport.transport import Peers
from swarmd.transport.rpc import address
from swarmd.transport.rpc.peer import Peer

log = logging.getLogger(__name__)

DIAL_BACK_SECONDS = 5.0
CANNOT_DIAL_BACK = (
    "could not connect to prospective new cluster member using its advertised address"
)
# The prefix of the error for a joining node that does not know all members. A node id and an
# address follow it.
UNKNOWN_MANAGER = "the joining node does not know this manager yet: "

CheckAddress = Callable[[str, float, str], Awaitable[None]]
MayJoin = Callable[[str], bool]


class RaftMembershipService:
    """Lets managers join and leave the Raft group."""

    SERVICE = "docker.swarmkit.v1.RaftMembership"

    def __init__(
        self,
        node: RaftNode,
        changes: MemberChanges,
        check: CheckAddress,
        peers: Peers,
        may_join: MayJoin,
        *,
        on_moved: Callable[[str, str], None] | None = None,
        check_docker_engine: Callable[[], None] = lambda: None,
    ) -> None:
        """`check(addr, seconds, node_id)` asks the manager at `addr` whether it serves Raft.

        `may_join(node_id)` tells whether the node is a manager according to the store, and is not
        to be demoted. `on_moved(node_id, addr)` is called when a node names its address while this
        one is still joining. `check_docker_engine()` raises if no Docker Engine may join now.
        """
        self._node = node
        self._changes = changes
        self._check = check
        self._peers = peers
        self._may_join = may_join
        self._on_moved = on_moved
        self._check_docker_engine = check_docker_engine

    async def join(self, request: api.JoinRequest, peer: Peer) -> api.JoinResponse:
        """Make the calling manager a member, once it can be reached at its address.

        A repeated call does no harm: a member keeps its id, and gets the new address. If there is
        no leader, that address is used immediately, and the member list follows later.

        The caller itself must respond at the address. SwarmKit managers accept a response from any
        manager: if a new manager names the address of another one, they add a voter that can never
        be reached.

        Raises SwarmKit's errors, and `PermissionDenied` for a node that is not a manager by its
        stored role: a demoted node keeps its old certificate for a while. Raises
        `FailedPrecondition` for a new member that names the managers it knows, if one is missing.
        """
        if self._on_moved and self._node.id not in self._node.membership and not peer.forwarded_by:
            # The caller may be the manager that this node is trying to ask. A forwarded call does
            # not count: a former manager could name any node as its origin.
            with suppress(SwarmError):
                self._on_moved(peer.node_id, completed(request.addr, peer.remote_addr))
        if not self._node.id:
            raise FailedPrecondition(NOT_YET_MEMBER)
        known = self._node.membership.of_node(peer.node_id)
        leads = self._node.is_leader()
        # Only the leader can tell whether the node that forwarded a call is still a manager.
        if not leads and (known is None or peer.forwarded_by or self._node.leader() is not None):
            raise FailedPrecondition(LOST_LEADERSHIP)
        if known is None:
            self._admit(peer)
        addr = completed(request.addr, peer.remote_addr)
        await self._dial_back(addr, peer.node_id)
        if known is not None:
            # Before the change is committed, because the commit may need the vote of this member.
            self._peers.found_at(known, addr)
        if known is None or leads:
            # The node may be demoted, and its member removed, while this call waits.
            raft_id = await self._changes.add(peer.node_id, addr, lambda: self._admit_now(peer))
        else:
            raft_id = known.raft_id
        log.info("manager %s at %s is raft member %x", peer.node_id, addr, raft_id)
        members = [self._with_current_address(member) for member in self._node.membership.all()]
        return api.JoinResponse(raft_id=raft_id, members=members)

    def _admit(self, peer: Peer) -> None:
        if not self._may_join(peer.node_id):
            raise PermissionDenied(f"node {peer.node_id} is not a manager: promote it first")

    def _admit_now(self, peer: Peer) -> None:
        """Check a new member just before it is proposed, while the member list cannot change.

        If this manager dies before it responds, the node must be able to ask each of the others.
        """
        self._admit(peer)
        if peer.known_managers is None:  # swarmd always names them
            self._check_docker_engine()
            return
        for member in self._node.membership.all():
            if member.addr and member.node_id not in peer.known_managers:
                addr = self._peers.address(member)
                raise FailedPrecondition(f"{UNKNOWN_MANAGER}{member.node_id} at {addr}")

    async def _dial_back(self, addr: str, node_id: str) -> None:
        try:
            await self._check(addr, DIAL_BACK_SECONDS, node_id)
        except SwarmError as error:
            raise SwarmError(f"{CANNOT_DIAL_BACK}: {error.status_text}") from error

    def _with_current_address(self, member: api.RaftMember) -> api.RaftMember:
        addr = self._peers.address(member)
        return api.RaftMember(raft_id=member.raft_id, node_id=member.node_id, addr=addr)

    async def leave(self, request: api.LeaveRequest, peer: Peer) -> api.LeaveResponse:
        """Remove a member, if the others keep a quorum.

        Raises `SwarmError` otherwise, or if this is not the leader: code Unknown, as in SwarmKit
        managers.
        """
        if not self._node.id:
            raise SwarmError(NOT_YET_MEMBER)
        if not self._node.is_leader():
            raise SwarmError(LOST_LEADERSHIP)
        try:
            await self._changes.remove(request.node.raft_id)
        except SwarmError as error:
            raise SwarmError(error.message) from error
        return api.LeaveResponse()


def completed(addr: str, remote_addr: str) -> str:
    """Return the address of a joining manager; "0.0.0.0" is replaced by the IP it calls from.

    Raises `InvalidArgument`.
    """
    try:
        host, port = address.split(addr)
    except SwarmError:
        raise InvalidArgument(f"invalid address {addr} in raft join request") from None
    try:
        unspecified = ipaddress.ip_address(host).is_unspecified
    except ValueError:
        return addr
    if not unspecified:
        return addr
    try:
        seen, _ = address.split(remote_addr)
    except SwarmError:
        return addr
    return address.join(seen, port)
