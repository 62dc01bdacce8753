"""Values that the consensus core takes or returns: `Config` and `Timing`, `Ready` and `Status`."""

from __future__ import annotations

import enum
from typing import NamedTuple

from msgspec import Struct, field

from swarmd.api import raftpb
from swarmd.base.errors import InvalidArgument, SwarmError

NONE = 0
"""The id that means "no member", as in Raft messages. Real ids start at 1."""


class ProposalDropped(SwarmError):
    """A Raft member refuses a proposal now. Nothing was appended, so it is safe to try again."""


class ConfChangeInFlight(ProposalDropped):
    """An earlier configuration change may still be unapplied; only one may be in flight."""


class Role(enum.IntEnum):
    """The role of a member, as in the Raft paper, section 5.1 (pre-candidate: thesis 9.6)."""

    FOLLOWER = 0
    CANDIDATE = 1
    LEADER = 2
    PRE_CANDIDATE = 3


class Postponed(enum.Enum):
    """Which election waits until a configuration change is applied: a usual one, or a takeover."""

    ELECTION = "election"
    TRANSFER = "transfer"
    """The leader asked this member to take over."""


class Config(Struct, frozen=True):
    """Settings of one member; times are in ticks, sizes in bytes of marshalled entries."""

    id: int
    election_ticks: int = 10
    heartbeat_ticks: int = 1
    check_quorum: bool = True
    pre_vote: bool = True
    size_per_message_max: int = 65535
    inflight_messages_max: int = 256
    applied: int = 0
    """Last index already applied (restart); entries after it are handed out again."""
    seed: int = 0
    """Source of the election jitter; the member id is mixed in."""
    committed_size_max: int = 4 << 20
    """Maximum bytes of the entries in one `Ready.committed`, unless a single one is larger."""
    pending_reads_max: int = 4096
    """Reads waiting for a quorum or for the leader's first commit; more are dropped."""

    def __post_init__(self) -> None:
        Timing(self.election_ticks, self.heartbeat_ticks).check()
        if self.id == NONE:
            raise InvalidArgument("raft: member id must not be zero")
        if self.inflight_messages_max < 1:
            raise InvalidArgument("raft: at least one message must be allowed in flight")


class Timing(NamedTuple):
    """How long members wait for each other, in ticks; pairs are the shortest and longest wait."""

    election_ticks: int
    """How long a follower trusts its leader without hearing from it, and a leader its quorum."""
    heartbeat_ticks: int
    stand_ticks: tuple[int, int] | None = None
    """Wait without a leader before a member starts an election.

    None: one to two election timeouts.
    """
    retry_ticks: tuple[int, int] | None = None
    """Wait before repeating a first election that had no result.

    None: the same as `stand_ticks`.
    """

    def check(self) -> None:
        """Raise `InvalidArgument` if the times are impossible.

        They must be 1 <= heartbeat < election timeout <= wait before an election.
        """
        if self.heartbeat_ticks < 1 or self.election_ticks <= self.heartbeat_ticks:
            raise InvalidArgument(
                f"raft: election ticks ({self.election_ticks}) must be greater than heartbeat "
                f"ticks ({self.heartbeat_ticks}), and these at least 1"
            )
        for least, wait in ((self.election_ticks, self.stand_ticks), (1, self.retry_ticks)):
            if wait is not None and not least <= wait[0] <= wait[1]:
                raise InvalidArgument(f"raft: no wait of {wait[0]} to {wait[1]} ticks is possible")


class SoftState(Struct, frozen=True):
    """What need not be on disk: the leader's id (0 = unknown) and this member's role."""

    leader: int
    role: Role


class ReadState(Struct, frozen=True):
    """A confirmed read. It may be answered once `index` is applied; `context` identifies it."""

    index: int
    context: bytes


class Ready(Struct, frozen=True):
    """What the driver must do before it calls `advance()`. See `RawNode` for the order."""

    soft_state: SoftState | None
    hard_state: raftpb.HardState | None
    entries: tuple[raftpb.Entry, ...]
    snapshot: raftpb.Snapshot | None
    committed: tuple[raftpb.Entry, ...]
    messages: tuple[raftpb.Message, ...]
    read_states: tuple[ReadState, ...]
    must_sync: bool
    """True if this must survive a power cut. False only for a commit index over plain entries."""
    early: int = 0
    """How many of `messages`, counted from the first, may be sent before the writes are done."""


class PeerStatus(Struct, frozen=True):
    """One peer as the leader sees it; `state` is probe, replicate or snapshot."""

    match: int
    next: int
    state: str
    recent_active: bool
    paused: bool
    inflight: int
    pending_snapshot: int
    learner: bool


class Status(Struct, frozen=True):
    """A copy of a member's state, for display and decisions.

    Only a leader knows the others' progress.
    """

    id: int
    role: Role
    term: int
    vote: int
    leader: int
    commit: int
    applied: int
    first_index: int
    last_index: int
    election_ticks: int
    heartbeat_ticks: int
    transferee: int
    pending_conf_index: int
    voters: tuple[int, ...]
    learners: tuple[int, ...]
    progress: dict[int, PeerStatus] = field(default_factory=dict)
