"""Changes the Raft group when a control loop, the role manager, has found a demoted node.

See docs/reference/protocol.md#demotion.
"""

from __future__ import annotations

import asyncio

from swarmd.base.errors import DeadlineExceeded
from swarmd.cluster.controllers.rolemanager import RemoveRaftMember, TransferLeadership
from swarmd.manager.raft.node import MemberChanges, RaftNode

# Maximum seconds for a removal, as in SwarmKit. The planner tries again every 5 s.
REMOVAL_SECONDS_MAX = 5.0


class RoleEffects:
    """Removes demoted members from Raft, and hands leadership over. Repeating it does no harm."""

    def __init__(self, raft: RaftNode, membership: MemberChanges) -> None:
        self._raft = raft
        self._membership = membership

    async def remove(self, effect: RemoveRaftMember) -> None:
        """Remove the node's member from Raft, if there is one. Raises `QuorumAtRisk`."""
        for member in self._raft.members():
            if member.node_id == effect.node_id:
                try:
                    async with asyncio.timeout(REMOVAL_SECONDS_MAX):
                        await self._membership.remove(member.raft_id)
                except TimeoutError:
                    raise DeadlineExceeded("removing a raft member took too long") from None

    async def transfer(self, effect: TransferLeadership) -> None:
        """Hand leadership to any other member."""
        await self._membership.transfer()
