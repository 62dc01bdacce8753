"""`RawNode`, the interface of this package: messages and ticks go in, `Ready` values come out."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec import Struct

from swarmd.api import raftpb
from swarmd.base.errors import InvalidArgument, InvariantViolation
from swarmd.cluster.raft import candidate, confchange, follower, leader
from swarmd.cluster.raft.core import Raft, Trace
from swarmd.cluster.raft.messages import (
    CONF_CHANGE,
    NORMAL,
    encode_conf_change,
    new_entry,
    new_hard_state,
    sender,
)
from swarmd.cluster.raft.progress import Progress
from swarmd.cluster.raft.step import step
from swarmd.cluster.raft.storage import MemoryStorage
from swarmd.cluster.raft.types import (
    NONE,
    Config,
    PeerStatus,
    ProposalDropped,
    ReadState,
    Ready,
    Role,
    Status,
    Timing,
)

# Kinds a member may send to another. Proposals are made by the leader only and never forwarded
# (SwarmKit managers drop them too); the rest are internal to etcd's own library.
_FROM_PEERS = frozenset(
    (
        raftpb.MsgApp,
        raftpb.MsgAppResp,
        raftpb.MsgVote,
        raftpb.MsgVoteResp,
        raftpb.MsgSnap,
        raftpb.MsgHeartbeat,
        raftpb.MsgHeartbeatResp,
        raftpb.MsgTransferLeader,
        raftpb.MsgTimeoutNow,
        raftpb.MsgReadIndex,
        raftpb.MsgReadIndexResp,
        raftpb.MsgPreVote,
        raftpb.MsgPreVoteResp,
    )
)
# Responses count only from members. Others come from removed members and are out of date.
_RESPONSES = frozenset(
    (
        raftpb.MsgAppResp,
        raftpb.MsgVoteResp,
        raftpb.MsgHeartbeatResp,
        raftpb.MsgPreVoteResp,
    )
)
_EARLY = (raftpb.MsgApp, raftpb.MsgHeartbeat)


class _Pending(Struct, frozen=True):
    """What the next `advance` acknowledges, recorded when its `Ready` was returned."""

    term: int
    last_index: int
    last_term: int
    has_entries: bool
    snapshot_index: int
    applied: int
    own_vote: tuple[int, bool] | None
    own_append: tuple[int, int] | None


class RawNode:
    """One member of a Raft group; single-threaded, deterministic, does no I/O.

    The driver's duties for every `Ready`, in this order:

    1. Persist `snapshot`, then `entries`, then `hard_state`, with fsync if `must_sync`; repeat
       the writes on the `MemoryStorage` (`apply_snapshot`, `append`, `set_hard_state`).
    2. Send `messages` after step 1; only the first `early` ones may be sent before. Report
       failures with `report_unreachable`, and the outcome of every MsgSnap with
       `report_snapshot`.
    3. Restore `snapshot` into the state machine, then apply `committed` in order; for each
       configuration change call `apply_conf_change`, also while replaying after a restart.
    4. Call `advance()`.

    `step`, `tick` and proposals may come between `ready()` and `advance()`; what they cause
    goes into the next `Ready`.
    """

    def __init__(self, config: Config, storage: MemoryStorage, trace: Trace | None = None) -> None:
        """Start a member with the log in `storage`, which is empty for a new member.

        Raises `InvariantViolation` if what was persisted contradicts itself.
        """
        self._raft = Raft(config, storage, trace)
        self._pending: _Pending | None = None
        self._hard = self._current_hard_state()
        self._soft = self._raft.soft_state()

    @property
    def id(self) -> int:
        """This member's id."""
        return self._raft.id

    @property
    def leading(self) -> bool:
        """Whether this member leads, as far as it knows."""
        return self._raft.role is Role.LEADER

    @property
    def waited_ticks(self) -> int:
        """For a follower, the ticks since the last message of its leader."""
        return self._raft.election_elapsed

    def bootstrap(self, peers: Sequence[tuple[int, bytes]]) -> None:
        """Start a new group that consists of `peers` (id, context). The storage must be empty.

        As SwarmKit does: one AddNode entry per peer at term 1, committed from the start; the next
        `Ready` hands them out for persisting and applying. Raises `InvalidArgument` if the storage
        is not empty or `peers` is.
        """
        raft = self._raft
        if raft.log.last_index() != 0 or raft.term != 0:
            raise InvalidArgument("raft: cannot found a group on a log that is not empty")
        if not peers:
            raise InvalidArgument("raft: a group needs at least one member")
        raft.become_follower(1, NONE)
        entries = []
        for position, (id, context) in enumerate(peers):
            change = raftpb.ConfChange(type=raftpb.ConfChangeAddNode, node_id=id, context=context)
            entries.append(new_entry(CONF_CHANGE, 1, position + 1, encode_conf_change(change)))
            raft.set_membership(confchange.change(raft.membership, change))
        raft.log.append(entries)
        raft.log.commit_to(len(entries))

    # -- input -----------------------------------------------------------------------------

    def tick(self) -> None:
        """Count one tick, the unit of all timeouts. The driver calls it at equal intervals."""
        raft = self._raft
        if raft.role is Role.LEADER:
            leader.tick(raft)
        else:
            candidate.tick(raft)

    def set_timers(self, timing: Timing) -> None:
        """Change the timers from now on; raises `InvalidArgument` for impossible ones."""
        self._raft.set_timers(timing)

    def campaign(self) -> None:
        """Start an election now, or once committed configuration changes are applied.

        Does nothing on a leader and on a member that is no voter.
        """
        candidate.hup(self._raft)

    def propose(self, data: bytes) -> None:
        """Append `data` to the log.

        Raises `ProposalDropped` if this member does not lead or is about to stop leading.
        """
        self._need_leader()
        leader.propose(self._raft, NORMAL, data)

    def propose_conf_change(self, change: raftpb.ConfChange) -> None:
        """Propose adding, removing or updating one member.

        Raises `ProposalDropped` as `propose` does, its subclass `ConfChangeInFlight` while an
        earlier change may be unapplied, `InvalidArgument` if no voter would be left.
        """
        self._need_leader()
        raft = self._raft
        leader.guard_conf_change(raft)
        confchange.change(raft.membership, change)
        leader.propose(raft, CONF_CHANGE, encode_conf_change(change))
        raft.pending_conf_index = raft.log.last_index()

    def apply_conf_change(self, change: raftpb.ConfChange) -> raftpb.ConfState:
        """Switch to the configuration that a committed `change` leads to, and return it.

        Call it for every change in `Ready.committed`; with `node_id` 0 it changes nothing. Raises
        `InvariantViolation` if the change is not valid for the current configuration.
        """
        raft = self._raft
        try:
            membership = confchange.change(raft.membership, change)
        except InvalidArgument as error:
            raise InvariantViolation(error.message) from error
        raft.set_membership(membership)
        if raft.role is Role.LEADER:
            leader.on_members_changed(raft)
        elif change.type == raftpb.ConfChangeRemoveNode and change.node_id == raft.leader:
            # Its lease ends with its membership, so that `campaign` can succeed at once.
            raft.leader = NONE
        return membership.conf_state()

    def step(self, message: raftpb.Message) -> None:
        """Process a message that another member sent to this one.

        Local-only message types, messages without a term, and responses from non-members are
        ignored. The message must not be changed afterwards: its entries are kept.
        """
        kind, raft = message.type, self._raft
        if kind not in _FROM_PEERS:
            return
        if message.term == 0 and kind != raftpb.MsgReadIndex:
            return
        if kind in _RESPONSES and sender(message) not in raft.progress:
            return
        step(raft, message)

    def report_unreachable(self, id: int) -> None:
        """Report that a message to the member `id` was lost."""
        if self._raft.role is Role.LEADER:
            leader.report_unreachable(self._raft, id)

    def report_snapshot(self, id: int, ok: bool) -> None:
        """Report whether the snapshot that was sent to the member `id` has arrived."""
        if self._raft.role is Role.LEADER:
            leader.report_snapshot(self._raft, id, ok)

    def transfer_leadership(self, to: int) -> None:
        """Hand leadership to the member `to`, or ask the leader to do so.

        This may fail without an error. `Ready.soft_state` tells who leads.
        """
        if self._raft.role is Role.LEADER:
            leader.transfer(self._raft, to)
        elif self._raft.role is Role.FOLLOWER:
            follower.forward_transfer(self._raft, to)

    def read_index(self, context: bytes) -> None:
        """Ask the leader to confirm a read. The response is a `ReadState` with the same `context`.

        Request and response may get lost, so callers need a timeout.
        """
        if self._raft.role is Role.LEADER:
            leader.read_index(self._raft, self._raft.id, context)
        elif self._raft.role is Role.FOLLOWER:
            follower.forward_read(self._raft, context)

    # -- output ----------------------------------------------------------------------------

    def take_heartbeats(self) -> tuple[raftpb.Message, ...]:
        """Return the waiting heartbeats, to be sent at once, before the writes of the next `Ready`.

        They promise nothing that is not on disk: a leader's term was made durable by its
        election, and they name a commit index only up to what the member acknowledged.
        """
        raft = self._raft
        if raft.role is not Role.LEADER or self._hard[0] != raft.term:
            return ()
        found = tuple(m for m in raft.outbox if m.type == raftpb.MsgHeartbeat)
        if found:
            raft.outbox = [m for m in raft.outbox if m.type != raftpb.MsgHeartbeat]
        return found

    def take_read_states(self) -> tuple[ReadState, ...]:
        """Return the reads confirmed so far, before the writes of the next `Ready`.

        Only for a leader that applies each write before it answers the client. Such a leader may
        answer a confirmed read at once, without waiting for the read's index to be applied.
        """
        raft = self._raft
        found, raft.read_states = tuple(raft.read_states), []
        return found

    def has_ready(self) -> bool:
        """Whether the driver has anything to do: then it should call `ready()`."""
        raft, log = self._raft, self._raft.log
        return bool(
            raft.outbox
            or raft.own_append is not None
            or raft.own_vote is not None
            or raft.read_states
            or log.unstable.has_next_entries()
            or log.has_next_committed()
            or log.unstable.next_snapshot() is not None
            or self._hard != self._current_hard_state()
            or self._soft != raft.soft_state()
        )

    def ready(self) -> Ready:
        """Return what the driver must do now. It must call `advance` before the next `ready()`.

        Raises `InvariantViolation` if it has not.
        """
        if self._pending is not None:
            raise InvariantViolation("raft: two Ready values taken without advance")
        raft, log = self._raft, self._raft.log
        entries = log.unstable.next_entries()
        committed = log.next_committed()
        snapshot = log.unstable.next_snapshot()
        hard, soft = self._current_hard_state(), raft.soft_state()
        settles = self._settles_members(committed)
        ready = Ready(
            soft_state=soft if soft != self._soft else None,
            hard_state=new_hard_state(*hard) if settles or hard != self._hard else None,
            entries=entries,
            snapshot=snapshot,
            committed=committed,
            messages=tuple(raft.outbox),
            read_states=tuple(raft.read_states),
            must_sync=bool(
                entries or settles or snapshot is not None or hard[:2] != self._hard[:2]
            ),
            early=0 if settles else self._count_early(hard),
        )
        self._accept(ready)
        self._hard, self._soft = hard, soft
        return ready

    def _settles_members(self, committed: tuple[raftpb.Entry, ...]) -> bool:
        """Whether this `Ready` applies a configuration change, or tells others of its commit.

        Then the commit index must be on disk before anything is sent. A member that the change
        removes may stop for good once it knows of it. If this member then forgot the commit in a
        restart, it could wait for that member's vote for ever (etcd does not sync here and can get
        stuck).
        """
        raft = self._raft
        if raft.role is Role.LEADER:
            before, now = self._hard[2], raft.log.committed
            if before < raft.pending_conf_index <= now:
                return True
        return any(entry.Type != NORMAL for entry in committed)

    def _count_early(self, hard: tuple[int, int, int]) -> int:
        """How many messages at the head of the outbox may leave before anything is written.

        `hard` is the state to be written: term, vote, commit index. A leader writes at the same
        time as its followers (thesis 10.2.1). Its appends and heartbeats carry a term that has been
        durable since its election, and its own copy of an entry counts only after `advance`. All
        other messages promise something that has to be durable first.
        """
        raft = self._raft
        if raft.role is not Role.LEADER or hard[:2] != self._hard[:2]:
            return 0
        count = 0
        for message in raft.outbox:
            if message.type not in _EARLY or message.term != raft.term:
                break
            count += 1
        return count

    def _accept(self, ready: Ready) -> None:
        """Remember what `advance` will acknowledge, and begin to collect the next `Ready`."""
        raft, log = self._raft, self._raft.log
        self._pending = _Pending(
            term=raft.term,
            last_index=log.last_index(),
            last_term=log.last_term(),
            has_entries=bool(log.unstable.entries),
            snapshot_index=ready.snapshot.metadata.index if ready.snapshot is not None else 0,
            applied=ready.committed[-1].Index if ready.committed else 0,
            own_vote=raft.own_vote,
            own_append=raft.own_append,
        )
        raft.outbox = []
        raft.read_states = []
        raft.own_vote = None
        raft.own_append = None
        log.unstable.accept()
        if ready.committed:
            log.applying = ready.committed[-1].Index

    def advance(self) -> None:
        """Acknowledge the `Ready` taken last: persisted, sent and applied.

        Only now do this member's own vote and its own copy of new entries count. The entries of a
        sole voter are therefore committed in the next `Ready`, with `must_sync` False. Raises
        `InvariantViolation` if no `Ready` was taken.
        """
        pending = self._pending
        if pending is None:
            raise InvariantViolation("raft: advance without a Ready")
        self._pending = None
        raft, log = self._raft, self._raft.log
        if pending.own_vote is not None:
            candidate.count_own_vote(raft, *pending.own_vote)
        if pending.own_append is not None:
            term, index = pending.own_append
            if raft.role is Role.LEADER and raft.term == term:
                leader.acknowledge_own(raft, index)
        # In a newer term the tail may have been replaced and even grown back to the same last
        # entry; a later Ready, due to the new term, acknowledges whatever is there by then.
        if pending.has_entries and pending.term == raft.term:
            log.unstable.stable_to(pending.last_index, pending.last_term)
        if pending.snapshot_index:
            log.unstable.stable_snapshot_to(pending.snapshot_index)
            log.applied_to(max(pending.snapshot_index, log.applied))
        if pending.applied:
            log.applied_to(max(pending.applied, log.applied))
        candidate.resume(raft)

    def status(self) -> Status:
        """A copy of the present state; progress is filled in on the leader only."""
        raft = self._raft
        leads = raft.role is Role.LEADER
        return Status(
            id=raft.id,
            role=raft.role,
            term=raft.term,
            vote=raft.vote,
            leader=raft.leader,
            commit=raft.log.committed,
            applied=raft.log.applied,
            first_index=raft.log.first_index(),
            last_index=raft.log.last_index(),
            election_ticks=raft.timing.election_ticks,
            heartbeat_ticks=raft.timing.heartbeat_ticks,
            transferee=raft.transferee,
            pending_conf_index=raft.pending_conf_index,
            voters=raft.membership.voters,
            learners=raft.membership.learners,
            progress={id: _peer_status(p) for id, p in raft.progress.items()} if leads else {},
        )

    @property
    def voters(self) -> Sequence[int]:
        """The voters of the configuration as applied by now."""
        return self._raft.membership.voters

    def conf_state(self) -> raftpb.ConfState:
        """The configuration as applied by now, for snapshots taken at the applied index."""
        return self._raft.membership.conf_state()

    def _current_hard_state(self) -> tuple[int, int, int]:
        raft = self._raft
        return raft.term, raft.vote, raft.log.committed

    def _need_leader(self) -> None:
        if self._raft.role is not Role.LEADER:
            raise ProposalDropped("raft: proposals are taken by the leader only")


def _peer_status(progress: Progress) -> PeerStatus:
    return PeerStatus(
        match=progress.match,
        next=progress.next,
        state=progress.state.value,
        recent_active=progress.recent_active,
        paused=progress.is_paused(),
        inflight=len(progress.inflights),
        pending_snapshot=progress.pending_snapshot,
        learner=progress.is_learner,
    )
