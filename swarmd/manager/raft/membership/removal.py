"""Decides whether this manager was removed from the Raft group, when other members say so.

SwarmKit managers stop at once when any manager says that they were removed. But a manager that was
started with `--force-new-cluster` says it to everybody, and the others may be a healthy majority.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable

from swarmd import api
from swarmd.base.errors import SwarmError
from swarmd.cluster.model.quorum import majority
from swarmd.manager.raft.node import RaftNode
from swarmd.manager.raft.node.timers import LEADER_WAIT_TICKS_MAX
from swarmd.transport.rpc.peer import RpcClient

log = logging.getLogger(__name__)

RECHECK_SECONDS = 5.0  # interval between checks of all members' roles
LEAVE_SECONDS = 25.0  # for the leader's response, as for a join


class OwnRemoval:
    """Decides whether to believe other members which say that this manager was removed.

    A report from the last leader is always believed. Without a leader, reports are believed if the
    remaining members are too few to elect one, or if there has been no leader for a long time. Once
    this manager knows of its removal, it believes any member.
    """

    def __init__(self, raft: RaftNode) -> None:
        self._raft = raft
        self._leader = 0  # raft id of the last known leader
        self._reported_by: set[int] = set()  # raft ids of the members that have said so

    def follow(self) -> Callable[[], None]:
        """Remember from now on who led last. Returns a function that ends this."""
        return self._raft.subscribe(self._note_leader)

    def _note_leader(self) -> None:
        if (leader := self._raft.leader()) is not None:
            self._leader = leader.raft_id

    def observe(self, raft_id: int) -> None:
        """Handle the report from the member `raft_id` that this manager was removed from the group.

        If the report can be believed, the member leaves; see
        docs/decisions/0036-after-a-removal.md.
        """
        is_new, raft = raft_id not in self._reported_by, self._raft
        self._reported_by.add(raft_id)
        if raft.leaving or raft_id == self._leader or self._cannot_elect_leader():
            for reporter in sorted(self._reported_by):
                raft.report_removed(reporter)
        elif is_new:
            log.warning(
                "raft member %x says that this manager was removed; its leader %x did not say so",
                raft_id,
                self._leader,
            )

    def _cannot_elect_leader(self) -> bool:
        """True if the members that reported no removal are too few, or elect no leader in time."""
        if self._raft.leader() is not None:
            return False
        members = self._raft.membership.known_ids()
        too_few = len(members - self._reported_by) < majority(len(members))
        return too_few or self._raft.leaderless_ticks() >= LEADER_WAIT_TICKS_MAX


async def remove_demoted(raft: RaftNode, leader: Callable[[], Awaitable[RpcClient]]) -> None:
    """Ask a Docker Engine leader to remove Raft members whose nodes are workers, until cancelled.

    A demotion first removes the member, and then changes the node's role. In between the node may
    ask to join again with its old certificate, for example after a restart. A Docker Engine leader
    accepts that and never removes the member again; swarmd leaders do.
    """
    while True:
        await asyncio.sleep(RECHECK_SECONDS)
        for member in raft.membership.all():
            node = raft.store.view().get(api.Node, member.node_id)
            if raft.is_leader() or node is None:
                continue
            if {node.role, node.spec.desired_role} != {api.NodeRole.WORKER}:
                continue
            log.warning("node %s is a worker now: asking for the removal of its manager", node.id)
            request = api.LeaveRequest(node=api.RaftMember(raft_id=member.raft_id))
            try:
                client = await leader()
                await client.unary("RaftMembership/Leave", request, timeout=LEAVE_SECONDS)
            except SwarmError as error:
                log.info("it was not removed: %s", error)
