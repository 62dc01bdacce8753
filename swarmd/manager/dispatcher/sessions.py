"""The registered nodes, their sessions and deadlines. Pure: time and randomness are arguments.

This follows the node store of SwarmKit managers (manager/dispatcher/nodes.go, period.go): heartbeat
periods with jitter; expiry after three periods (six while a node is unknown after a change of
leader); a rate limit on registrations; session ids that end with the leadership; and 24 hours after
which the tasks of a node that stays down are given up. Nothing here is stored; a new leader starts
with an empty table.
"""

from __future__ import annotations

from collections.abc import Iterable

from msgspec import Struct

from swarmd.base.entropy import Entropy, new_id
from swarmd.base.errors import InvalidArgument, NotFound, Unavailable
from swarmd.manager.dispatcher.timers import Timers

NODE_NOT_REGISTERED = "node not registered"
SESSION_INVALID = "session invalid"

HEARTBEAT_SECONDS_DEFAULT = 5.0
HEARTBEAT_JITTER_SECONDS = 0.5
# The limit for all nodes together, since a heartbeat costs up to 2 ms. In a very large swarm, the
# heartbeat period grows to stay within it.
HEARTBEATS_PER_SECOND_MAX = 200
GRACE_PERIODS = 3
GRACE_PERIODS_UNKNOWN = 6
# Minimum seconds that a new node has for its first session; then it is down. The time that a join
# takes does not depend on the heartbeat period, which the node does not know yet.
JOIN_SECONDS_MIN = 30.0
# Seconds that a node has to reconnect after its connection was closed. A Docker Engine node makes
# five attempts in this time.
RETURN_SECONDS = 4.0
# Seconds that a node has to return after swarmd announced a stop: one minute, plus start-up time.
RESTART_SECONDS = 90.0
RATE_LIMIT_SECONDS = 8.0
REGISTRATIONS_MAX = 3
ORPHAN_SECONDS = 24 * 3600.0


class Record(Struct):
    """What is known about a node's registration. `session_id` is empty until it opens a session."""

    session_id: str
    registered: float  # monotonic seconds of the last admitted registration
    attempts: int = 0
    disconnect: bool = False  # the node is to be disconnected
    postponed: bool = False  # by `NodeTable.excuse`, since the last heartbeat
    expires_not_before: float = float("-inf")  # monotonic seconds; set by `expect_restart`


class NodeTable:
    """The registered nodes of one leadership, and the nodes that are down."""

    def __init__(self, entropy: Entropy) -> None:
        self._entropy = entropy
        self._records: dict[str, Record] = {}
        self._expiry = Timers()
        self._closed: dict[str, float] = {}  # nodes that hung up, and their expiry before that
        self._down = Timers()
        self.period = HEARTBEAT_SECONDS_DEFAULT

    def __len__(self) -> int:
        return len(self._records)

    def __contains__(self, node_id: str) -> bool:
        return node_id in self._records

    @property
    def is_crowded(self) -> bool:
        """Whether there are so many nodes that their heartbeat period must be longer than usual."""
        return len(self) > self.period * HEARTBEATS_PER_SECOND_MAX

    def choose_period(self) -> float:
        """Return the next heartbeat period in seconds, with jitter. It is always above zero.

        It is `period`, or longer if there are very many nodes.
        """
        period = max(self.period, len(self) / HEARTBEATS_PER_SECOND_MAX)
        jitter = min(HEARTBEAT_JITTER_SECONDS, period / 2)
        return period + self._entropy.uniform(-jitter, jitter)

    def expect(self, node_id: str, now: float, periods: int) -> None:
        """Give a node `periods` heartbeat periods to open a session. After that, it expires."""
        self._records[node_id] = Record(session_id="", registered=float("-inf"))
        self._expect_by(node_id, now + self.choose_period() * periods)

    def expect_new(self, node_id: str, now: float) -> None:
        """Give a node that is joining time to open its first session. After that, it expires."""
        self._records[node_id] = Record(session_id="", registered=float("-inf"))
        usual = self.choose_period() * GRACE_PERIODS_UNKNOWN
        self._expect_by(node_id, now + max(JOIN_SECONDS_MIN, usual))

    def _expect_by(self, node_id: str, at: float) -> None:
        self._closed.pop(node_id, None)
        self._expiry.arm(node_id, max(at, self._records[node_id].expires_not_before))

    def expect_restart(self, node_id: str, now: float) -> None:
        """Let a node of the table be silent for `RESTART_SECONDS`, unless it registers again."""
        self._records[node_id].expires_not_before = now + RESTART_SECONDS
        self._expect_by(node_id, self._expiry.at(node_id) or now)

    def admit(self, node_id: str, now: float) -> None:
        """Count one attempt of a node to register.

        Raises Unavailable after three attempts in a row, while the last admitted one is less than
        eight seconds old. The first session of a node is always admitted, and not counted.
        """
        record = self._records.get(node_id)
        if record is None:
            return
        if not record.session_id and record.registered == float("-inf"):
            record.registered = now
            return
        if now - record.registered > RATE_LIMIT_SECONDS:
            record.attempts = 0
        record.attempts += 1
        if record.attempts > REGISTRATIONS_MAX:
            raise Unavailable(f"node {node_id} exceeded rate limit count of registrations")
        record.registered = now

    def register(self, node_id: str, now: float) -> str:
        """Open a new session for the node, and return its id. An older session ends."""
        old = self._records.get(node_id)
        record = Record(
            session_id=new_id(self._entropy),
            registered=old.registered if old is not None else now,
            attempts=old.attempts if old is not None else 0,
        )
        self._records[node_id] = record
        self._down.disarm(node_id)
        self._expect_by(node_id, now + self.choose_period() * GRACE_PERIODS)
        return record.session_id

    def check(self, node_id: str, session_id: str) -> Record:
        """Return the node's record.

        Raises `NotFound` if the node is not in the table, and `InvalidArgument` if `session_id` is
        not its current session.
        """
        record = self._records.get(node_id)
        if record is None:
            raise NotFound(NODE_NOT_REGISTERED)
        if not session_id or record.session_id != session_id:
            raise InvalidArgument(SESSION_INVALID)
        return record

    def is_current(self, node_id: str, session_id: str) -> bool:
        """Whether this is the node's current session. Unlike `check`, it raises nothing."""
        record = self._records.get(node_id)
        return record is not None and bool(session_id) and record.session_id == session_id

    def heartbeat(self, node_id: str, session_id: str, now: float) -> float:
        """Postpone the node's expiry; return the seconds until its next heartbeat is due.

        Raises the same errors as `check`.
        """
        record = self._records.get(node_id)
        if record is None or not session_id or record.session_id != session_id:
            record = self.check(node_id, session_id)
        record.postponed = False
        period = self.choose_period()
        self._expect_by(node_id, now + period * GRACE_PERIODS)
        return period

    def extend(self, node_id: str, now: float) -> None:
        """Give a node the full time for its next heartbeat, because it is registering now."""
        if node_id in self._records:
            self._expect_by(node_id, now + self.choose_period() * GRACE_PERIODS)

    def excuse(self, expired: Iterable[str], now: float) -> None:
        """Take `expired` nodes back, and give all nodes the time that a new leader would."""
        for node_id in expired:
            self._down.disarm(node_id)
            self._records.setdefault(node_id, Record(session_id="", registered=float("-inf")))
        for node_id, record in self._records.items():
            if record.postponed:  # or else other nodes' excuses could keep a dead node ready
                continue
            record.postponed = True
            later = now + self.choose_period() * GRACE_PERIODS_UNKNOWN
            self._expect_by(node_id, max(later, self._expiry.at(node_id) or now))

    def hung_up(self, node_id: str, session_id: str, now: float) -> None:
        """Let a node whose connection was closed expire sooner: its process may have ended."""
        before = self._expiry.at(node_id)
        if self.is_current(node_id, session_id) and before is not None:
            self._closed[node_id] = before
            self._expiry.arm(node_id, min(before, now + RETURN_SECONDS))

    def disconnect(self, node_id: str) -> bool:
        """Note that a node must connect to another manager; False when it is not registered."""
        record = self._records.get(node_id)
        if record is None or not record.session_id:
            return False
        record.disconnect = True
        return True

    def remove(self, node_id: str) -> Record | None:
        """End the node's session; return its record, or None if there was none."""
        self._expiry.disarm(node_id)
        self._closed.pop(node_id, None)
        return self._records.pop(node_id, None)

    def expired(self, now: float) -> list[str]:
        """Return the nodes that sent no heartbeat in time, earliest first, each only once.

        They stay in the table until removed or extended. A node whose connection was closed has
        less time (see `hung_up`). But if that happened to most nodes, the network or this manager
        is at fault, and all have the full time: that many nodes need a long time to reconnect.
        """
        due = self._expiry.due(now)
        if 2 * len(self._closed) <= len(self._records):
            return due
        early = {id: at for id in due if (at := self._closed.get(id, now)) > now}
        for node_id, at in early.items():
            self._expiry.arm(node_id, at)
        return [node_id for node_id in due if node_id not in early]

    def add_down(self, node_id: str, now: float) -> None:
        """Start the 24 hours after which the tasks of a node that is down are given up."""
        self._down.arm(node_id, now + ORPHAN_SECONDS)

    def forget(self, node_id: str) -> Record | None:
        """Remove a deleted node, with its session and timers; return its record, or None."""
        self._down.disarm(node_id)
        return self.remove(node_id)

    def orphaned(self, now: float) -> list[str]:
        """Return the nodes that have been down for 24 hours, each only once."""
        return self._down.due(now)

    def next_deadline(self) -> float | None:
        """Return when to check the deadlines again (monotonic seconds); None if there are none."""
        times = [t for t in (self._expiry.next(), self._down.next()) if t is not None]
        return min(times, default=None)
