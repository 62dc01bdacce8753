"""`RaftNode`: runs the Raft core. Persists, sends and applies what the core hands out.

One task runs the loop. Only the event loop's thread uses the core, and only one worker thread (a
`SerialExecutor`) writes the log. For each `Ready` the order is: persist (fsync) -> send -> apply ->
`advance`, so nothing is acknowledged before it is durable. The one exception: a leader's entries
are sent while the leader writes them itself.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Sequence
from functools import partial

from google.protobuf.message import DecodeError
from msgspec.structs import replace

from swarmd import api
from swarmd.api import raftpb
from swarmd.base import metrics
from swarmd.base.aio import SerialExecutor, Tasks, first_of
from swarmd.base.clock import Clock
from swarmd.base.entropy import Entropy
from swarmd.base.errors import NotLeader, SwarmError
from swarmd.base.listeners import Listeners
from swarmd.base.parsing import parse
from swarmd.cluster.ca.envelope import Encryptor
from swarmd.cluster.model.quorum import Member
from swarmd.cluster.raft import NONE, Config, ProposalDropped, RawNode, Ready, Role
from swarmd.cluster.store import Store, StoreError
from swarmd.manager.raft.node.activity import PeerActivity, RemovalGrace
from swarmd.manager.raft.node.bootstrap import (
    MemberFiles,
    OpenedState,
    decode_snapshot,
    open_member_files,
)
from swarmd.manager.raft.node.checkpoint import Checkpoint
from swarmd.manager.raft.node.errors import ChangeRefused, LogBehind, NodeStopped, NotMember
from swarmd.manager.raft.node.members import Members
from swarmd.manager.raft.node.persistence import LogWriter
from swarmd.manager.raft.node.proposals import (
    PendingProposals,
    Proposal,
    RequestIds,
    encode_request,
    request_number,
)
from swarmd.manager.raft.node.readindex import Confirmation, ReadIndexer
from swarmd.manager.raft.node.snapshotting import SnapshotSource, Snapshotter, current_config
from swarmd.manager.raft.node.timers import PARTS, STOCK_ELECTION, STOCK_HEARTBEAT, RaftTimers
from swarmd.manager.raft.node.transport import NoTransport, Transport
from swarmd.manager.raft.wal.segments import Damage

log = logging.getLogger(__name__)

TICK_SECONDS = 1.0
# Maximum duration of a write to disk, in core ticks (5 s). During a longer one a leader sends no
# heartbeats, so that another member is elected.
SLOW_DISK_TICKS = 5 * PARTS
# Maximum number of entries applied in a row. After that, other tasks of the loop get a turn.
APPLY_RUN_MAX = 500
# Loop iterations until a queued message is written to the socket: connection wakes, calls, writes.
SENDING_ITERATIONS = 3

_applied_entries = metrics.counter("raft_entries_applied", "Log entries applied to the store")
_dropped_entries = metrics.counter("raft_entries_dropped", "Log entries that the store refused")


class RaftNode:
    """One Raft member: the replicated log, and the store that follows it."""

    def __init__(
        self,
        member_files: MemberFiles,
        store: Store,
        clock: Clock,
        entropy: Entropy,
        *,
        transport: Transport | None = None,
        tick_seconds: float = TICK_SECONDS,
        fast_failover: bool = False,
    ) -> None:
        """`transport` None: there are no other members. `tick_seconds`: the length of one tick.

        `fast_failover`: replace a lost leader sooner when enough members support it, see `timers`.
        """
        self._member_files = member_files
        self.store = store
        self._clock = clock
        self._entropy = entropy
        self._transport = transport or NoTransport()
        self._tick_seconds = tick_seconds
        self._ids = RequestIds(clock)
        self._waiting = PendingProposals()
        self._read_indexer = ReadIndexer()
        self._wake = asyncio.Event()
        self._members = Members()
        self._listeners = Listeners[[]]()
        self._raw: RawNode | None = None
        self._term = 0
        self._commit = 0
        self._applied = self._applied_term = 0
        self._lead = NONE
        self._role = Role.FOLLOWER
        self._signalled = False
        self._removal_grace = RemovalGrace()
        self._activity = PeerActivity()
        self._behind: LogBehind | None = None
        self._may_campaign = False
        self._leaderless_ticks = 0
        self._timers = RaftTimers(fast_failover)
        self._persisting = False
        self._persisting_ticks = 0
        self._stopped: str | None = "not started"  # why the core cannot be used; None while it can

    # State

    @property
    def id(self) -> int:
        """This member's raft id; 0 until the state is open, and its own snapshot is loaded."""
        return self._raw.id if self._raw is not None else NONE

    def commit_index(self) -> int:
        """Index of the last entry known to be committed."""
        return self._commit

    def applied_index(self) -> int:
        """Index of the last entry applied to the store."""
        return self._applied

    def is_leader(self) -> bool:
        """True if this member leads and has applied an entry of its own term."""
        return self._signalled

    @property
    def alone(self) -> bool:
        """True if this member leads and is the only one, so that no other can have replaced it."""
        return self._signalled and len(self._members) == 1

    @property
    def leaving(self) -> bool:
        """True once this member knows that it was removed. It still votes for a while."""
        return self._removal_grace.begun

    @property
    def term(self) -> int:
        """The current Raft term of this member."""
        return self._term

    @property
    def fast(self) -> bool:
        """True while a lost leader is replaced faster than in SwarmKit: see `timers`."""
        return self._lead != NONE and self._timers.fast

    def leaderless_ticks(self) -> int:
        """Ticks of `tick_seconds` since a leader was known. Callers wait no longer than 10."""
        return self._leaderless_ticks

    def leader(self) -> Member | None:
        """Return the leader, or None if none is known."""
        member = self._members.get(self._lead)
        return None if member is None else self._seen(member)

    def members(self) -> list[Member]:
        """Return all members as this manager sees them, sorted by raft id."""
        return [self._seen(member) for member in self._members.all()]

    def _seen(self, member: api.RaftMember) -> Member:
        return Member(
            member.raft_id,
            member.node_id,
            member.addr,
            leader=member.raft_id == self._lead,
            reachable=member.raft_id == self.id or self._reaches(member.raft_id),
        )

    def _reaches(self, raft_id: int) -> bool:
        """Whether a member is reachable. Between leader and follower, that requires a response."""
        heard = self._role is not Role.LEADER or self._activity.recent(raft_id)
        silent = raft_id == self._lead and self._timers.misses_leader(self._raw)
        return heard and not silent and self._transport.active(raft_id)

    async def serves(self, raft_id: int) -> bool:
        """Ask a member now whether it serves Raft."""
        if raft_id == self.id:
            return True
        try:
            await self._transport.health_check(raft_id)
        except SwarmError:
            return False
        return True

    def log_end(self) -> int:
        """Index of the last entry in the log, committed or not. Raises `NodeStopped`."""
        self._core()
        return self._opened.storage.last_index()

    def checkpoint(self) -> Checkpoint:
        """Return the state as applied now, for a backup. Raises `NodeStopped`."""
        raw = self._core()
        term = self._opened.storage.term(self._applied) or self._term
        members, store = self._members.save(), self.store.save()
        return Checkpoint(raw.id, term, self._applied, raw.conf_state(), members, store)

    @property
    def membership(self) -> Members:
        """The member list itself; to be read only."""
        return self._members

    def subscribe(self, callback: Callable[[], None]) -> Callable[[], None]:
        """Call `callback` after changes of leadership or members; returns a function to end it."""
        return self._listeners.add(callback)

    # Proposals

    def submit(self, actions: Sequence[bytes], proposal: Proposal) -> None:
        """Propose actions from `encode_action` and return immediately. `proposal` gets the result.

        Its `on_commit` must make the change in the store. After `NotLeader` the entry may still be
        committed, and is then applied as on any follower. Raises `RequestTooLarge`, `NodeStopped`.
        """
        raw = self._leading()
        number = self._ids.next()
        data = encode_request(number, actions)
        self._append(partial(raw.propose, data))
        self._waiting.add(number, proposal)

    def submit_change(self, change: raftpb.ConfChange, proposal: Proposal) -> None:
        """Propose a configuration change, after setting its id. See `MemberChanges`."""
        raw = self._leading()
        change.id = self._ids.next()
        self._append(partial(raw.propose_conf_change, change))
        self._waiting.add(change.id, proposal)

    def confirm(self, who: Confirmation) -> None:
        """Ask a quorum whether this member leads, then call one of the callbacks in `who`.

        Raises `NotLeader`, `NodeStopped`.
        """
        raw = self._leading()
        self._read_indexer.ask(raw, who)
        self._send_heartbeats(raw)

    def _leading(self) -> RawNode:
        if self._stopped is not None:
            raise NodeStopped(self._stopped)
        if not self._signalled or self._raw is None:
            raise NotLeader
        return self._raw

    def _append(self, propose: Callable[[], None]) -> None:
        try:
            propose()
        except ProposalDropped as error:
            raise NotLeader from error
        self._wake.set()

    # Messages and reports from the transport

    def step(self, message: raftpb.Message) -> None:
        """Process a message from a peer. Raises `NotMember` for a removed sender, `NodeStopped`."""
        if self._members.is_removed(getattr(message, "from")):
            raise NotMember
        if message.to != self.id:
            return  # for another raft id that had our address before
        raw = self._core()
        if message.type == raftpb.MsgHeartbeat and message.commit > (end := self.log_end()):
            # A leader never tells a member a commit index above what that member has acknowledged.
            # So this log has lost entries.
            self._behind = LogBehind(end, message.commit)
            self._wake.set()
            return
        self._timers.observe(message, self._term)
        raw.step(message)
        if raw.leading and self._activity.observe(message, self._term):
            self._listeners.call()
        if self._read_indexer.observe(raw):
            self._send_heartbeats(raw)
        self._update_timeouts(raw)
        self._wake.set()

    def report_unreachable(self, raft_id: int) -> None:
        """Note that a message to this member was lost."""
        self._core().report_unreachable(raft_id)
        self._wake.set()

    def report_snapshot(self, raft_id: int, ok: bool) -> None:
        """Note whether a snapshot sent to this member arrived."""
        self._core().report_snapshot(raft_id, ok)
        self._wake.set()

    def report_removed(self, peer: int) -> None:
        """Note that `peer` answered that this member was removed; it may never see that entry.

        `run` ends with `NotMember` when `RemovalGrace` allows it.
        """
        self._removal_grace.observe(peer, self._members.known_ids() - {self.id})
        self._listeners.call()
        self._wake.set()

    def transfer_leadership(self, raft_id: int) -> None:
        """Ask the core to hand leadership to a member; `leader()` shows when that has happened."""
        self._core().transfer_leadership(raft_id)
        self._wake.set()

    def _core(self) -> RawNode:
        if self._stopped is not None or self._raw is None:
            raise NodeStopped(self._stopped or "")
        return self._raw

    # Start, run, stop

    def joined(self, response: api.JoinResponse) -> None:
        """Use the raft id, members and address in a leader's response to this node's Join request.

        Call it before `run`, unless an interrupted join left this member running with an empty log.
        """
        own = next((m.addr for m in response.members if m.raft_id == response.raft_id), "")
        former = self._member_files
        self._member_files = replace(former, joined=response, addr=own or former.addr)
        if self._raw is not None:
            for member in response.members:
                self._members.add(member)
            self._listeners.call()

    async def run(self, ready: asyncio.Event) -> None:
        """Open the state and run the member until cancelled; set `ready` once it is loaded.

        Raises `DiskFailed` when the log cannot be made durable, `DiskDamaged` and
        `FailedPrecondition` when it cannot be opened, `LogBehind` when it is an older copy,
        `NotMember` once this member is removed.
        """
        executor = SerialExecutor("raft-log")
        held: list[OpenedState] = []
        try:
            damage = await executor.run(partial(self._open, held))
            for item in damage:
                log.warning("raft state repaired: %s", item)
            try:
                self._saver = LogWriter(held[0], executor, self._clock)
                await self._run_on(held[0], executor, ready)
            finally:
                await executor.run(self._saver.close)
        finally:
            executor.close()
            for opened in held:  # release the lock on the files, also when cancelled
                opened.disk.close()

    def _open(self, held: list[OpenedState]) -> Sequence[Damage]:
        opened, damage = open_member_files(self._member_files, self._entropy)
        held.append(opened)
        return damage

    async def _run_on(
        self, opened: OpenedState, executor: SerialExecutor, ready: asyncio.Event
    ) -> None:
        self._start(opened)
        self._opened, self._executor = opened, executor
        self._snapshotter = Snapshotter(opened.disk, opened.storage, executor, opened.log_bytes)
        reason = ""
        try:
            async with Tasks() as self._tasks:
                self._tasks.spawn(self._ticks(), "raft-ticks")
                await self._loop(ready)
        except BaseExceptionGroup as group:
            error = first_of(group)
            reason = str(error)
            raise error from None
        finally:
            self._stop(reason)
            self._snapshotter.close()

    def _start(self, opened: OpenedState) -> None:
        storage = opened.storage
        index = storage.snapshot().metadata.index
        if opened.snapshot is not None:
            self.store.restore(opened.snapshot.store)
        self._members = opened.members
        self._may_campaign = opened.may_campaign
        self._term = storage.hard_state.term
        self._commit = max(storage.hard_state.commit, index)
        self._applied = index
        seed = int.from_bytes(self._entropy.token(8), "big")
        config = Config(
            id=opened.raft_id,
            election_ticks=STOCK_ELECTION,
            heartbeat_ticks=STOCK_HEARTBEAT,
            applied=index,
            seed=seed,
        )
        self._raw = RawNode(config, storage)
        self._stopped = None

    async def _ticks(self) -> None:
        parts = 0
        while True:
            await asyncio.sleep(self._tick_seconds / PARTS)
            parts += 1
            if parts % PARTS == 0 and self._lead == NONE:
                self._leaderless_ticks += 1
            raw = self._core()
            self._timers.tick()
            self._activity.tick()
            self._removal_grace.tick()
            self._update_timeouts(raw)
            raw.tick()
            self._read_indexer.tick()
            self._persisting_ticks += 1 if self._persisting else 0
            self._send_heartbeats(raw)
            self._wake.set()
            self._snapshotter.tick(self._applied)
            if parts % PARTS == 0 and self._saver.owes_commit:
                # A task of its own, so that heartbeats do not wait for the disk.
                self._tasks.spawn(self._saver.note_commit(), "raft-commit-index")

    def _send_heartbeats(self, raw: RawNode) -> None:
        """Send due heartbeats without waiting for the disk, unless it hangs (`SLOW_DISK_TICKS`)."""
        if self._persisting_ticks < SLOW_DISK_TICKS:
            self._send(raw.take_heartbeats())

    def _update_timeouts(self, raw: RawNode) -> None:
        """Set the core's timeouts: shorter ones if enough members support them (see `timers`)."""
        if self._role is Role.LEADER:
            self._timers.on_members(raw.voters)
        raw.set_timers(self._timers.now())

    async def _loop(self, ready: asyncio.Event) -> None:
        raw = self._core()
        while True:
            if self._removal_grace.over:
                raise NotMember
            if self._behind is not None:
                raise self._behind
            if raw.has_ready():
                await self._process(raw, raw.ready())
                continue
            if self._campaign_when_alone(raw):
                continue
            self._snapshot_when_due(raw)
            ready.set()
            self._wake.clear()
            await self._wake.wait()

    async def _process(self, raw: RawNode, ready: Ready) -> None:
        self._persisting = True
        self._send(ready.messages[: ready.early])
        await self._saver.save(ready, self._snapshotter)
        if ready.hard_state is not None:
            self._term, self._commit = ready.hard_state.term, ready.hard_state.commit
        self._persisting, self._persisting_ticks = False, 0
        self._send(ready.messages[ready.early :])
        self._note_state(ready)
        if ready.snapshot is not None:
            self._restore(ready.snapshot)
        self._members.expect(ready.entries)
        if ready.committed and len(ready.messages) > ready.early:
            # The leader waits for the acknowledgement of new entries: send it before applying old
            # ones.
            for _ in range(SENDING_ITERATIONS):
                await asyncio.sleep(0)
        for count, entry in enumerate(ready.committed):
            if count % APPLY_RUN_MAX == APPLY_RUN_MAX - 1:
                await asyncio.sleep(0)
            self._apply(raw, entry)
        raw.advance()
        self._read_indexer.observe(raw, ready.read_states)
        if ready.committed and raw.has_ready():  # otherwise `_loop` looks before it waits
            self._snapshot_when_due(raw)

    def _send(self, messages: Sequence[raftpb.Message]) -> None:
        if not messages:
            return
        for message in messages:
            if message.type == raftpb.MsgSnap:
                # The receiver needs the current configuration, not the one at the snapshot's index.
                conf_state = self._core().conf_state()
                message.snapshot.metadata.conf_state.CopyFrom(conf_state)
            self._timers.mark(message)
        self._transport.send(messages)

    def _note_state(self, ready: Ready) -> None:
        """Follow changes of leader and role; fail the waiting proposals when leadership is lost."""
        soft = ready.soft_state
        if soft is None:
            return
        self._lead = soft.leader
        if soft.leader != NONE:
            self._leaderless_ticks = 0
        lost = self._role is Role.LEADER and soft.role is not Role.LEADER
        if soft.role is Role.LEADER and self._role is not Role.LEADER:
            self._activity.begin()
        self._role = soft.role
        self._timers.on_state(soft.role, soft.leader)
        self._update_timeouts(self._core())
        if lost:
            log.warning("raft: %x lost leadership at term %d", self.id, self._term)
            self._resign()
        self._listeners.call()

    def _resign(self) -> None:
        self._signalled = False
        self._waiting.fail_all(NotLeader)
        self._read_indexer.end(NotLeader)

    def _apply(self, raw: RawNode, entry: raftpb.Entry) -> None:
        if entry.Type == raftpb.EntryConfChange:
            self._apply_change(raw, entry)
        elif entry.Type == raftpb.EntryNormal and entry.Data:
            self._apply_request(entry)
        self._applied = entry.Index
        is_first, self._applied_term = entry.Term > self._applied_term, entry.Term
        if self._removal_grace.begun and is_first and not self._members.is_removed(self.id):
            self._removal_grace = RemovalGrace()  # the report of this member's removal was wrong
            self._listeners.call()
        leads = self._role is Role.LEADER and not self._removal_grace.begun
        if leads and not self._signalled and entry.Term == self._term:
            log.info("raft: %x leads at term %d", self.id, self._term)
            self._signalled = True
            self._listeners.call()

    def _apply_request(self, entry: raftpb.Entry) -> None:
        _applied_entries.inc()
        proposal = self._waiting.take(request_number(entry.Data))
        if proposal is not None:
            proposal.on_commit(entry.Index)
            return
        try:
            self.store.apply(parse(api.InternalRaftRequest, entry.Data).action)
        except (StoreError, DecodeError) as error:
            # All members skip the entry in the same way, so their stores stay equal.
            _dropped_entries.inc()
            log.error("raft: entry %d was not applied: %s", entry.Index, error)

    def _apply_change(self, raw: RawNode, entry: raftpb.Entry) -> None:
        change = raftpb.ConfChange.FromString(entry.Data)
        if self._members.is_move(change):
            self._snapshotter.member_moved(entry.Index)
        error = self._members.apply(change)
        raw.apply_conf_change(change)
        gone = change.node_id if change.type == raftpb.ConfChangeRemoveNode else NONE
        if gone == self.id:
            self._removal_grace.removed()
        elif gone != NONE and gone == self._lead:
            raw.campaign()  # the leader was removed: elect another one
        proposal = self._waiting.take(change.id) if change.id else None
        if proposal is not None and error is None:
            proposal.on_commit(entry.Index)
        elif proposal is not None:
            proposal.on_fail(ChangeRefused(error or ""))
        if gone == self.id:
            self._resign()
        self._listeners.call()

    def _restore(self, snapshot: raftpb.Snapshot) -> None:
        state = decode_snapshot(snapshot.data, "snapshot from the leader")
        self.store.restore(state.store)
        self._members.restore(state.membership)
        if self._members.is_removed(self.id):
            self._removal_grace.removed()
        self._applied = snapshot.metadata.index
        self._listeners.call()

    def _campaign_when_alone(self, raw: RawNode) -> bool:
        """After a start, let a sole member elect itself at once. True if an election has begun."""
        if not self._may_campaign or not len(self._members):
            return False
        self._may_campaign = False
        if len(self._members) > 1 or self.id not in self._members:
            return False
        raw.campaign()
        return True

    def _snapshot_when_due(self, raw: RawNode) -> None:
        config = current_config(self.store)
        if not self._snapshotter.due(self._applied, config):
            return
        members, store = self._members.save(), self.store.save()
        source = SnapshotSource(
            self._applied, raw.conf_state(), members, store, config, self._snapshotter.log_bytes
        )
        self._tasks.spawn(self._snapshotter.take(source), "raft-snapshot")

    async def rotate(self, encryptor: Encryptor, done: Callable[[], None]) -> None:
        """Use a new key for the log; call `done` (on the loop) when no file needs the old one.

        Until then the key file must hold both keys.
        """
        self._core()
        # Called in the log's thread.
        finished = partial(asyncio.get_running_loop().call_soon_threadsafe, done)
        async with self._snapshotter.busy:
            rotate = partial(self._opened.disk.rotate, encryptor, finished)
            index = await self._executor.run(rotate)
            self._snapshotter.rotation_begun(index)
        self._snapshot_when_due(self._core())

    def _stop(self, reason: str) -> None:
        self._stopped = reason
        self._signalled = False
        self._lead, self._role = NONE, Role.FOLLOWER
        self._waiting.fail_all(lambda: NodeStopped(reason))
        self._read_indexer.end(lambda: NodeStopped(reason))
        self._listeners.call()
