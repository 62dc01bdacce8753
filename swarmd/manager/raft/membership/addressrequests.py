"""Sends the requests by which this manager changes its own address in the Raft member list.

`ownaddress` decides when.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable

from swarmd import api
from swarmd.base.errors import Unavailable
from swarmd.manager.interfaces import Dial
from swarmd.manager.raft.membership.join import ask_to_join
from swarmd.manager.raft.node import MemberChanges, RaftNode
from swarmd.manager.raft.transport import Peers, RaftMembershipService
from swarmd.transport.rpc.peer import Peer

log = logging.getLogger(__name__)

# Maximum seconds to wait until another manager takes over leadership. Then the request is repeated.
HAND_OVER_SECONDS = 3.0


class AddressRequests:
    """Changes this manager's address in the member list, by a request to another manager.

    A sole manager changes it without a request.
    """

    def __init__(
        self,
        raft: RaftNode,
        membership: MemberChanges,
        joining: RaftMembershipService,
        peers: Peers,
        dial: Dial,
        own_peer: Callable[[str], Peer],
    ) -> None:
        """`own_peer(addr)` returns this manager's `Peer`, as if it called from `addr`."""
        self._raft = raft
        self._membership = membership
        self._joining = joining
        self._peers = peers
        self._dial = dial
        self._own_peer = own_peer

    async def ask(self, via: str, addr: str) -> None:
        """Ask the manager at `via` to change this manager's address to `addr`.

        Raises the error with which that manager responds. Without a leader, the response may
        contain new addresses of other members, which are then used immediately: perhaps only this
        manager and those members together can elect a leader.
        """
        response = await ask_to_join(self._dial, via, addr)
        for member in response.members:
            known = self._raft.membership.get(member.raft_id)
            if known is not None and member.addr != known.addr and member.raft_id != self._raft.id:
                self._peers.found_at(known, member.addr)

    async def ask_self(self, addr: str, *, unchecked: bool) -> None:
        """Change this manager's address to `addr`, as the leader.

        `unchecked`: do not test first whether this manager can be reached there.
        """
        peer = self._own_peer(addr)
        if unchecked:
            await self._membership.add(peer.node_id, addr, _refuse_new_member)
        else:
            await self._joining.join(api.JoinRequest(addr=addr), peer)

    async def transfer_leadership(self) -> None:
        """Hand leadership to another manager. Raises `SwarmError`; the caller may try again."""
        try:
            # A member that has not applied a change of members yet does not start an election.
            async with asyncio.timeout(HAND_OVER_SECONDS):
                successor = await self._membership.transfer()
        except TimeoutError:
            raise Unavailable("no other manager has taken over leadership yet") from None
        log.info("handed leadership over to manager %s", successor.node_id)


def _refuse_new_member() -> None:
    """Keep a change of address from adding this manager again after its removal."""
    raise Unavailable("this manager is not a member any more")
