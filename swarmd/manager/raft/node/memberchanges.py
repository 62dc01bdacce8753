"""Adds and removes members, and hands leadership over.

All checks are made here, before the proposal: a committed change cannot be refused any more. See
docs/reference/protocol.md#members.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from msgspec.structs import replace

from swarmd import api
from swarmd.api import raftpb
from swarmd.base.aio import until_true
from swarmd.base.entropy import Entropy
from swarmd.base.errors import DeadlineExceeded, NotLeader
from swarmd.cluster.model.quorum import Member, can_remove
from swarmd.manager.raft.node.bootstrap import new_raft_id
from swarmd.manager.raft.node.driver import RaftNode
from swarmd.manager.raft.node.errors import ChangeRefused, QuorumAtRisk
from swarmd.manager.raft.node.members import raft_member
from swarmd.manager.raft.node.proposals import Proposal
from swarmd.manager.raft.node.readindex import Confirmation

# Timeout of a leadership transfer in seconds, as in SwarmKit: 5 s and two election timeouts.
# After it, `transfer` raises `DeadlineExceeded`.
TRANSFER_SECONDS = 25.0


class MemberChanges:
    """Adds, moves and removes members on the leader, one change at a time."""

    def __init__(self, node: RaftNode, entropy: Entropy) -> None:
        self._node = node
        self._entropy = entropy
        # Held until the change is applied: the core would drop a second one before that.
        self._lock = asyncio.Lock()

    async def add(self, node_id: str, addr: str, admit: Callable[[], None]) -> int:
        """Make a node a member, or change its address; return its raft id.

        A node that is already a member keeps its id. Another member may still be listed at the same
        address. That does not matter: it has left the address, since the caller has just reached
        this node there. `admit` is called just before a new member is proposed, and may refuse it
        with an error. Raises `NotLeader`.
        """
        async with self._lock:
            known = self._node.membership.of_node(node_id)
            if known is None:
                admit()
                raft_id, kind = self._free_id(), raftpb.ConfChangeAddNode
            elif known.addr == addr:
                return known.raft_id
            else:
                raft_id, kind = known.raft_id, raftpb.ConfChangeUpdateNode
            context = raft_member(raft_id, node_id, addr).SerializeToString()
            await self._propose(raftpb.ConfChange(type=kind, node_id=raft_id, context=context))
            return raft_id

    async def remove(self, raft_id: int) -> None:
        """Remove a member for good; return once most of the others know of it.

        Raises `QuorumAtRisk`, `ChangeRefused`, `NotLeader`. Until the others know of the removal,
        they could need the removed member's vote. The leader does not remove itself, because it
        cannot know whether the others reach each other. It hands leadership over, and the next
        leader removes it.
        """
        async with self._lock:
            member = self._node.membership.get(raft_id)
            if member is None:
                raise ChangeRefused("raft: node doesn't exist")
            if raft_id == self._node.id or not can_remove(
                await self._left_without(raft_id), member.node_id
            ):
                raise QuorumAtRisk
            change = raftpb.ConfChange(type=raftpb.ConfChangeRemoveNode, node_id=raft_id)
            await self._propose(change)
            # The heartbeats of this round carry the commit index, and a quorum of the remaining
            # members has to answer them.
            await self._confirm()

    async def _left_without(self, raft_id: int) -> list[Member]:
        """Return all members but `raft_id`.

        Those that do not answer a request now are marked as unreachable. Without this request, a
        host that froze or lost its network would count as reachable for some more seconds.
        """
        members = [member for member in self._node.members() if member.raft_id != raft_id]
        serve = await asyncio.gather(*(self._node.serves(member.raft_id) for member in members))
        return [
            replace(member, reachable=member.reachable and serves)
            for member, serves in zip(members, serve, strict=True)
        ]

    async def transfer(self, to: int | None = None) -> Member:
        """Hand leadership to `to`, or to any suitable member; return the new leader.

        Raises `NotLeader` if this member does not lead, `DeadlineExceeded` if no other member took
        over.
        """
        if not self._node.is_leader():
            raise NotLeader
        heirs = [m.raft_id for m in self._node.members() if self._can_take_over(m)]
        target = to if to is not None else next(iter(heirs), None)
        if target is None:
            raise DeadlineExceeded("raft: no other member can take over leadership")
        self._node.transfer_leadership(target)
        try:
            async with asyncio.timeout(TRANSFER_SECONDS):
                return await until_true(self._other_leader, self._node.subscribe)
        except TimeoutError:
            raise DeadlineExceeded("raft: leadership was not taken over in time") from None

    def _other_leader(self) -> Member | None:
        leader = self._node.leader()
        return leader if leader is not None and leader.raft_id != self._node.id else None

    def _can_take_over(self, member: Member) -> bool:
        """Whether another member can take over: it is reachable, and not about to be demoted."""
        if not member.reachable or member.raft_id == self._node.id:
            return False
        node = self._node.store.view().get(api.Node, member.node_id)
        return node is None or {node.role, node.spec.desired_role} == {api.NodeRole.MANAGER}

    def _free_id(self) -> int:
        members = self._node.membership
        while True:
            raft_id = new_raft_id(self._entropy)
            if raft_id not in members and not members.is_removed(raft_id):
                return raft_id

    async def _propose(self, change: raftpb.ConfChange) -> None:
        done: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._node.submit_change(change, Proposal.awaited(lambda index: None, done))
        await done

    async def _confirm(self) -> None:
        done: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._node.confirm(Confirmation.awaited(done))
        await done
