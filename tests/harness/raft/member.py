"""The members of a simulated Raft group, and the random settings of a run."""

from __future__ import annotations

import json
import random
from dataclasses import dataclass
from enum import Enum

from swarmd.cluster.raft import MemoryStorage, RawNode, Ready, Role, Timing
from swarmd.manager.raft.node.activity import RemovalGrace
from swarmd.manager.raft.node.timers import PARTS, STOCK_ELECTION, STOCK_HEARTBEAT, RaftTimers
from tests.harness.raft.checks import Seen, core_of
from tests.harness.raft.disk import Disk

STOCK_TICKS = STOCK_ELECTION // PARTS  # election timeout of a stock member, in ticks of one second


class Kind(Enum):
    """How a simulated member uses the Raft core: like swarmd, like a stock manager, or otherwise.

    A BARE member can have any timing, with or without pre-votes.
    """

    BARE = "bare"  # the core with any timing, with or without pre-vote
    SWARMD = "swarmd"  # as swarmd's driver runs it: pre-vote, marks, ten ticks a second
    STOCK = "stock"  # as in stock managers: no pre-vote, no marks, one tick a second

    @property
    def other(self) -> Kind:
        """The kind that a restart can give a member: SWARMD and STOCK change places, BARE stays."""
        return {Kind.SWARMD: Kind.STOCK, Kind.STOCK: Kind.SWARMD}.get(self, self)


@dataclass(frozen=True, slots=True)
class Conditions:
    """The settings of a simulated run: group size, delays, losses, and how often faults happen.

    They are chosen once per seed. Times are in simulated seconds.
    """

    duration: float
    members: int
    check_quorum: bool
    election_ticks: int
    loss: float
    double: float
    delay: float
    disk_delay: float
    fault_every: float
    propose_every: float
    read_every: float
    snapshot_every: int
    size_per_message: int
    inflight: int
    paced: bool
    """Whether the members are SWARMD and STOCK, with ticks of a second. Otherwise they are BARE."""
    stock_share: float
    """The share of STOCK members in a paced world."""
    skew: float
    """Largest error of a member's clock in a paced world. 0.02 means 2 % too fast or too slow."""

    @staticmethod
    def draw(rng: random.Random) -> Conditions:
        """Return random settings, from almost no faults to very many."""
        paced = rng.random() < 0.25
        election_ticks = STOCK_TICKS if paced else rng.choice((3, 4, 6, 10))
        length = rng.uniform(5, 12) if paced else rng.uniform(12, 26)
        size, window = rng.choice(((1, 1), (1, 16), (60, 4), (60, 256), (65535, 256)))
        return Conditions(
            duration=election_ticks * length,
            members=rng.choice((1, 2, 3, 3, 3, 4, 5, 5)),
            check_quorum=paced or rng.random() < 0.8,
            election_ticks=election_ticks,
            loss=rng.choice((0.0, 0.01, 0.05, 0.2)),
            double=rng.choice((0.0, 0.02, 0.15)),
            delay=election_ticks * rng.choice((0.002, 0.01, 0.05, 0.2, 0.6)),
            disk_delay=election_ticks * rng.choice((0.0, 0.0, 0.03, 0.2, 0.6)),
            fault_every=election_ticks * rng.choice((0.2, 0.4, 0.8)),
            propose_every=rng.choice((0.5, 2.0, 6.0)),
            read_every=rng.choice((0.7, 5.0)),
            snapshot_every=rng.choice((5, 20, 1000)),
            size_per_message=size,
            inflight=window,
            paced=paced,
            stock_share=rng.choice((0.0, 0.3, 0.7)),
            skew=rng.choice((0.02, 0.3)),
        )


class Member:
    """One simulated manager: a disk that survives crashes, and the Raft core while it runs."""

    def __init__(self, id: int, rng: random.Random, conditions: Conditions) -> None:
        self.id = id
        self.kind = Kind.BARE
        self.disk = Disk()
        self.storage = MemoryStorage()
        self.node: RawNode | None = None
        self.timers: RaftTimers | None = None  # only for SWARMD, as in the driver
        self.seen = Seen()
        self.life = 0
        self.founders: list[int] = []
        self.frozen_until = 0.0
        self.stuck_until = 0.0  # until then the disk finishes no write
        self.stuck_ticks = 0
        self.skew = rng.uniform(0.75, 1.35)
        self._bare_ticks = conditions.election_ticks + rng.choice((0, 0, 0, 2))
        # Members without pre-vote behave like stock managers.
        self._bare_pre_vote = rng.random() < 0.6
        self.leaving = RemovalGrace()  # as in the driver
        self.removal: tuple[int, tuple[int, ...]] = (0, ())
        """The index of the entry that removed it, and the voters after it, known to it or not."""
        self.pending: Ready | None = None
        self.applied = 0
        self.digest = 0
        self.removed: list[int] = []
        self.snapshot_index = 0
        self.asked_over = 0  # the term in which a leader asked it to take over
        if conditions.paced:
            self.kind = Kind.STOCK if rng.random() < conditions.stock_share else Kind.SWARMD
            self.skew = rng.uniform(1 - conditions.skew, 1 + conditions.skew)

    @property
    def tick_seconds(self) -> float:
        """The real duration of this member's ticks."""
        return self.skew / PARTS if self.kind is Kind.SWARMD else self.skew

    @property
    def pre_vote(self) -> bool:
        """Whether this member asks for pre-votes before an election."""
        return self._bare_pre_vote if self.kind is Kind.BARE else self.kind is Kind.SWARMD

    @property
    def first_timers(self) -> tuple[int, int]:
        """The election timeout and heartbeat interval with which this member starts, in ticks.

        Later ones are never longer.
        """
        if self.kind is Kind.SWARMD:
            return STOCK_ELECTION, STOCK_HEARTBEAT
        return (STOCK_TICKS if self.kind is Kind.STOCK else self._bare_ticks), 1

    @property
    def election_seconds(self) -> float:
        """This member's shortest wait for a leader after its start, in seconds."""
        return self.first_timers[0] * self.tick_seconds

    def ask_first(self) -> None:
        """Let this `Kind.BARE` member use pre-votes from its next start on."""
        self._bare_pre_vote = True

    def retime(self, ticks: int) -> None:
        """Change the election timeout of this `Kind.BARE` member, now and after restarts."""
        self._bare_ticks = ticks
        if self.node is not None:
            self.node.set_timers(Timing(ticks, 1))

    def tune(self) -> None:
        """Set this member's timeouts so that they fit the other members, as swarmd does."""
        if self.timers is None or self.node is None:
            return
        if self.leads():
            self.timers.on_members(self.node.conf_state().voters)
        self.node.set_timers(self.timers.now())

    def leads(self) -> bool:
        """Whether this member runs and believes that it is the leader."""
        return self.node is not None and core_of(self.node).role is Role.LEADER

    def learners(self) -> tuple[int, ...]:
        """Return the members without a vote, as far as this member knows."""
        return core_of(self.node).membership.learners if self.node is not None else ()

    def encode(self) -> bytes:
        """Return the state machine as snapshot data."""
        return json.dumps([self.applied, self.digest, self.removed]).encode()

    def decode(self, data: bytes) -> None:
        """Replace the state machine with snapshot data."""
        self.applied, self.digest, self.removed = json.loads(data) if data else (0, 0, [])
