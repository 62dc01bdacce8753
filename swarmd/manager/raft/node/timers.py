"""Election and heartbeat timeouts: those of SwarmKit managers, or shorter where that is safe. Pure.

SwarmKit managers send a heartbeat every second, and wait at least ten seconds without one before an
election. (A second is one tick of the cluster's settings and ten ticks of the Raft core.) Only the
leader decides whether its group is faster. Swarmd members put a mark on their responses to it; a
member that responds without one is a SwarmKit manager. While the other members without the SwarmKit
ones are a majority of the group, the leader marks its messages "fast". A follower uses the shorter
timeout only while the last message of a leader had that mark. A Docker Engine leader sends no marks
and gets none, so under it all timing is SwarmKit's.

The marks travel in the field `rejectHint`, which SwarmKit managers do not read in these messages.
docs/decisions/0007-fast-failover.md shows why this disturbs no healthy leader.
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
# A leader must hear from its quorum within SwarmKit's timeout (10 s) in fast groups, too: a short
# pause of the followers is no reason to resign.
QUICK_LEADER = Timing(STOCK_ELECTION, FAST_HEARTBEAT)
# Followers start an election 1.1 to 1.4 s after the last heartbeat. Earlier, the other members
# would still trust the leader and refuse their votes. If two candidates split the votes, each tries
# again after 0.3 to 0.6 s.
FAST_FOLLOWER = Timing(FAST_ELECTION, FAST_HEARTBEAT, (PARTS + 1, PARTS + 4), (3, 6))
# How long a leader sends fast heartbeats although its group does not use fast failover, in core
# ticks (3 s). It does so after fast failover ends, until all followers know that. It also does so
# after an election or a join, so that members catch up sooner.
EAGER_TICKS = 3 * PARTS
# Maximum time without any leader, in core ticks (60 s). After that a member returns to SwarmKit
# timing, because the group may have changed.
LEADERLESS_TICKS_MAX = 60 * PARTS
# Maximum delay of a heartbeat, in core ticks (2 s). After that a follower counts the leader as
# unreachable, although with SwarmKit timing it does not start an election yet.
LATE_TICKS_MAX = 2 * PARTS
# Number of intervals between heartbeats that a follower remembers. It expects the next heartbeat
# after the longest of them, because a Docker Engine leader may be configured to send fewer
# heartbeats.
INTERVALS_KEPT = 3

# The marks. Any other value means nothing, such as the 0 that SwarmKit managers send.
HELLO = 0x73776D31  # "I know these marks"
FAST = 0x73776D32  # leader to follower: "use the shorter timeout"
# The messages that make a member follow their sender.
_FROM_A_LEADER = frozenset((raftpb.MsgApp, raftpb.MsgHeartbeat, raftpb.MsgSnap))
# Maximum number of ticks that a call waits for a leader. Then it fails with the no-leader error.
LEADER_WAIT_TICKS_MAX = 10


class RaftTimers:
    """Chooses a member's timeouts: shorter ones than SwarmKit's if enough members support them."""

    def __init__(self, allowed: bool) -> None:
        """`allowed`: support shorter timeouts than SwarmKit's, and tell the other members so."""
        self._allowed = allowed
        self._stock: set[int] = set()  # as leader: members whose last response had no mark
        self._enough = False  # as leader: the others could replace it without a SwarmKit vote
        self._voters: Collection[int] = ()  # as leader: the voters at the last check
        self._eager = 0  # as leader: the remaining ticks of fast heartbeats
        # The last message of a leader was marked "fast". True at first: when a whole group starts,
        # there is no leader to wait for. When there is one, its members refuse the pre-vote.
        self._leader_allows_fast = allowed
        self._greeted = False  # the last message of a leader had any mark
        self._leaderless = 0
        self._since_heartbeat: int | None = None  # None until this leader's first heartbeat
        self._intervals: deque[int] = deque(maxlen=INTERVALS_KEPT)
        self._leader = NONE
        self._role = Role.FOLLOWER

    @property
    def fast(self) -> bool:
        """Whether this member uses the shorter timeout or, as leader, tells the others to."""
        return self._enough if self._role is Role.LEADER else self._leader_allows_fast

    def now(self) -> Timing:
        """Return the timeouts that the Raft core should use in its current role."""
        if self._role is Role.LEADER:
            return QUICK_LEADER if self._eager > 0 else STOCK
        return FAST_FOLLOWER if self._leader_allows_fast else STOCK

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
            self._leader_allows_fast = False

    def on_state(self, role: Role, leader: int) -> None:
        """Note a change of role or leader."""
        if leader != self._leader:
            self._stock.clear()
            self._voters = ()
            self._since_heartbeat = None
            self._intervals.clear()
        self._role, self._leader = role, leader

    def on_members(self, voters: Collection[int]) -> None:
        """As leader, decide whether enough voters support shorter timeouts.

        One that has not answered yet counts as if it did. Otherwise the group would be slow in the
        first moments of every leader. If it is a SwarmKit member that is cut off, the guess is
        wrong, and a pause of 2 s can depose the leader (decision 0007).
        """
        others = sum(id != self._leader and id not in self._stock for id in voters)
        self._enough = self._allowed and others >= majority(len(voters))
        if self._enough or (self._allowed and any(id not in self._voters for id in voters)):
            self._eager = EAGER_TICKS
        self._voters = voters

    def observe(self, message: raftpb.Message, term: int) -> None:
        """Note what the sender of a message tells about shorter timeouts.

        A follower tells that it supports them, the leader whether to use them. `term` is this
        member's own. Also measures the interval between the leader's heartbeats.
        """
        kind = message.type
        if kind in _FROM_A_LEADER and message.term >= term:
            self._leader_allows_fast = self._allowed and message.rejectHint == FAST
            self._greeted = message.rejectHint in (FAST, HELLO)
            if kind == raftpb.MsgHeartbeat:
                if self._since_heartbeat:  # heartbeats that arrive together count as one
                    self._intervals.append(self._since_heartbeat)
                self._since_heartbeat = 0
        elif kind == raftpb.MsgHeartbeatResp and message.term == term:
            sender: int = getattr(message, "from")
            if message.rejectHint == HELLO:
                self._stock.discard(sender)
            else:
                self._stock.add(sender)

    def mark(self, message: raftpb.Message) -> None:
        """Write into a message of a leader, or the response to a heartbeat, that this is swarmd.

        The messages of a leader also tell whether to use the shorter timeouts.
        """
        if not self._allowed:
            return
        kind = message.type
        if kind in _FROM_A_LEADER:
            message.rejectHint = FAST if self.fast else HELLO
        elif kind == raftpb.MsgHeartbeatResp and self._greeted:
            message.rejectHint = HELLO
