"""Remembers which members answer the leader, and decides when a removed member may stop.

Pure; time is counted in ticks of the Raft core.
"""

from __future__ import annotations

from collections.abc import Collection

from swarmd.api import raftpb
from swarmd.cluster.model.quorum import majority
from swarmd.manager.raft.node.timers import PARTS, STOCK_ELECTION

_RESPONSE_TYPES = (raftpb.MsgAppResp, raftpb.MsgHeartbeatResp)
# Maximum time that a removed member keeps running, in core ticks (60 s). Members that have not
# heard of the removal by then need a forced new cluster if they cannot elect a leader without its
# vote.
LEAVING_TICKS_MAX = 60 * PARTS


class PeerActivity:
    """Which members have answered this leader since it was elected.

    A successful send proves less than a response, because a frozen host still accepts messages for
    a while.
    """

    def __init__(self) -> None:
        self._now = 0
        self._heard: dict[int, int] = {}  # raft id -> tick of its last response

    def tick(self) -> None:
        """Count one tick of the Raft core's clock."""
        self._now += 1

    def begin(self) -> None:
        """Forget all earlier responses, because this member has just become leader."""
        self._heard = {}

    def observe(self, message: raftpb.Message, term: int) -> bool:
        """Note that a message answers this leader, whose term is `term`. Ignores other messages.

        Returns True if its sender was not `recent` before.
        """
        if message.type not in _RESPONSE_TYPES or message.term != term:
            return False
        sender: int = getattr(message, "from")
        is_new = not self.recent(sender)
        self._heard[sender] = self._now
        return is_new

    def recent(self, raft_id: int) -> bool:
        """True if the member has responded recently: within SwarmKit's election timeout."""
        heard = self._heard.get(raft_id)
        return heard is not None and self._now - heard < STOCK_ELECTION


class RemovalGrace:
    """Decides how long a removed member keeps running.

    Until most of the others know of its removal they may need its vote, and it may be the only
    member that knows. A removed leader keeps leading and tells them. A removed follower answers
    requests for votes; it is stopped earlier when its node gets a role or is removed.
    """

    def __init__(self) -> None:
        self._ticks: int | None = None
        self._reported_by: set[int] = set()
        self.over = False
        """True once the member may stop."""

    @property
    def begun(self) -> bool:
        """True once this member knows of its removal, from its log or from another member."""
        return self._ticks is not None or self.over

    def removed(self) -> None:
        """Note that this member was removed."""
        if self._ticks is None:
            self._ticks = LEAVING_TICKS_MAX

    def observe(self, peer: int, others: Collection[int]) -> None:
        """Note that `peer` knows of this member's removal. `others`: all other members."""
        self.removed()
        self._reported_by.add(peer)
        self.over |= len(self._reported_by & set(others)) >= majority(len(others))

    def tick(self) -> None:
        """Count one tick of the Raft core's clock."""
        if self._ticks is not None:
            self._ticks -= 1
            self.over |= self._ticks <= 0
