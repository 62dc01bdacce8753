"""Election and heartbeat timeouts: those of stock managers, or shorter where that is safe. Pure.

Stock managers send a heartbeat every second, and wait at least ten seconds without one before an
election. (A second is one tick of the cluster's settings and ten ticks of the Raft core.) Only the
leader decides whether its group is faster. Swarmd members put a mark on their answers to it. While
the other members with a mark are a majority of the group by themselves, the leader marks its
heartbeats "fast". A follower uses the shorter timeout only while the heartbeats of its current
leader have that mark. A stock leader sends no marks and gets none, so under it all timing is stock.

The marks travel in the field `rejectHint` of MsgHeartbeat and MsgHeartbeatResp, which stock
managers do not read in these messages. docs/decisions/0007-fast-failover.md shows why this disturbs
no healthy leader.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Collection

from swarmd.api import raftpb
from swarmd.cluster.model.quorum import majority
from swarmd.cluster.raft import NONE, RawNode, Role, Timing

PARTS = 10  # ticks of the core per tick of the settings
STOCK_ELECTION, STOCK_HEARTBEAT = 10 * PARTS, PARTS
FAST_ELECTION, FAST_HEARTBEAT = PARTS, PARTS // 5
STOCK = Timing(STOCK_ELECTION, STOCK_HEARTBEAT)
# A leader must hear from its quorum within the stock timeout (10 s) in fast groups, too: a short
# pause of the followers is no reason to resign.
QUICK_LEADER = Timing(STOCK_ELECTION, FAST_HEARTBEAT)
# Followers start an election 1.1 to 1.4 s after the last heartbeat. Earlier, the other members
# would still trust the leader and refuse their votes. If two candidates split the votes, each tries
# again after 0.3 to 0.6 s.
FAST_FOLLOWER = Timing(FAST_ELECTION, FAST_HEARTBEAT, (PARTS + 1, PARTS + 4), (3, 6))
# How long a new leader of a fast group, or one whose group has grown, sends fast heartbeats to find
# out which members have marks, in core ticks (3 s). The additional heartbeats do stock followers no
# harm.
EAGER_TICKS = 3 * PARTS
# Maximum time without any leader, in core ticks (60 s). After that a member returns to stock
# timing, because the group may have changed.
LEADERLESS_TICKS_MAX = 60 * PARTS
# Maximum delay of a heartbeat, in core ticks (2 s). After that a follower counts the leader as
# unreachable, although with stock timing it does not start an election yet.
LATE_TICKS_MAX = 2 * PARTS
# Number of intervals between heartbeats that a follower remembers. It expects the next heartbeat
# after the longest of them, because a stock leader may be configured to send fewer heartbeats.
INTERVALS_KEPT = 3

# The marks. Any other value means nothing, such as the 0 that stock managers send.
HELLO = 0x73776D31  # "I know these marks"
FAST = 0x73776D32  # leader to follower: "use the shorter timeout"


class RaftTimers:
    """Chooses a member's timeouts: shorter ones than stock if enough members support them."""

    def __init__(self, allowed: bool) -> None:
        """`allowed`: support shorter timeouts than stock, and tell the other members so."""
        self._allowed = allowed
        self._known: set[int] = set()  # as leader: members whose last answer had the mark
        self._voters: frozenset[int] | None = None  # as leader: the voters at the last look
        self.told = False
        """As follower: the last heartbeat of the current leader was marked "fast"."""
        # True from the start until there is a first leader; then the shorter timeout applies. When
        # a whole group starts, there is no leader to wait for. When there is one, its members
        # refuse the pre-vote.
        self._started = allowed
        self._greeted = False  # the leader's last heartbeat had any mark
        self._eager = 0
        self._leaderless = 0
        self._since_heartbeat: int | None = None  # None until this leader's first heartbeat
        self._intervals: deque[int] = deque(maxlen=INTERVALS_KEPT)
        self._leader = NONE
        self._role = Role.FOLLOWER
        self.fast = False
        """As leader: heartbeats are marked "fast" now."""

    def now(self) -> Timing:
        """Return the timeouts that the Raft core should use in its current role."""
        if self._role is Role.LEADER:
            return QUICK_LEADER if self.fast or self._eager > 0 else STOCK
        return FAST_FOLLOWER if self.told or self._started else STOCK

    def misses_leader(self, raw: RawNode | None) -> bool:
        """True if the follower `raw` has not heard from its leader for too long.

        That is 3 s at least. False until `INTERVALS_KEPT` intervals of this leader are measured.
        """
        if raw is None or len(self._intervals) < INTERVALS_KEPT:
            return False
        return raw.waited_ticks > max(STOCK_HEARTBEAT, *self._intervals) + LATE_TICKS_MAX

    def tick(self) -> None:
        """Count one tick of the Raft core's clock."""
        self._eager = max(0, self._eager - 1)
        if self._since_heartbeat is not None:
            self._since_heartbeat += 1
        self._leaderless = self._leaderless + 1 if self._leader == NONE else 0
        if self._leaderless > LEADERLESS_TICKS_MAX:
            self.told = self._started = False

    def on_state(self, role: Role, leader: int, own_id: int) -> None:
        """Note a change of role or leader."""
        if role is Role.LEADER and self._role is not Role.LEADER:
            self._known.clear()
            self._voters = None
            self._eager = EAGER_TICKS if self.told else 0
            self.told = False
        if role is not Role.LEADER:
            self.fast = False
            if leader not in (NONE, self._leader, own_id):
                self.told = False  # until the new leader marks a heartbeat, too
        if leader != self._leader:
            self._since_heartbeat = None
            self._intervals.clear()
        self._role, self._leader = role, leader
        self._started = self._started and leader == NONE

    def on_members(self, voters: Collection[int], own_id: int) -> None:
        """As leader, decide whether enough voters support shorter timeouts."""
        grown = self._voters is not None and not self._voters.issuperset(voters)
        if grown and self._allowed and self._role is Role.LEADER:
            self._eager = EAGER_TICKS
        self._voters = frozenset(voters)
        self._known.intersection_update(voters)
        answering = len(self._known - {own_id})
        self.fast = self._role is Role.LEADER and answering >= majority(len(voters))

    def hear(self, message: raftpb.Message, term: int) -> None:
        """Note what the sender of a message tells about shorter timeouts.

        A follower tells that it supports them, the leader whether to use them. `term` is this
        member's own. Also measures the interval between the leader's heartbeats.
        """
        is_heartbeat = message.type == raftpb.MsgHeartbeat and message.term >= term
        if is_heartbeat:
            if self._since_heartbeat:  # heartbeats that arrive together count as one
                self._intervals.append(self._since_heartbeat)
            self._since_heartbeat = 0
        if not self._allowed:
            return
        if is_heartbeat:
            self.told = message.rejectHint == FAST
            self._greeted = message.rejectHint in (FAST, HELLO)
        elif message.type == raftpb.MsgHeartbeatResp and message.term == term:
            sender: int = getattr(message, "from")
            if message.rejectHint == HELLO:
                self._known.add(sender)
            else:
                self._known.discard(sender)

    def mark(self, message: raftpb.Message) -> None:
        """Write into a heartbeat, or the answer to one, that this member supports shorter timeouts.

        The heartbeats of a leader also tell whether to use them.
        """
        if not self._allowed:
            return
        if message.type == raftpb.MsgHeartbeat:
            message.rejectHint = FAST if self.fast else HELLO
        elif message.type == raftpb.MsgHeartbeatResp and self._greeted:
            message.rejectHint = HELLO
