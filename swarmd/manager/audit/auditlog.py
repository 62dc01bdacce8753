"""This manager's audit log: changes of the cluster, and joins that this manager refused.

See docs/decisions/0061-audit-log-per-manager.md.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import AbstractContextManager, nullcontext
from pathlib import Path
from typing import TypeVar

from msgspec import Struct
from msgspec.structs import replace

from swarmd import api
from swarmd.base.aio import SerialExecutor, until
from swarmd.base.clock import Clock, SystemClock
from swarmd.base.errors import Unavailable
from swarmd.cluster.audit import LOG_BEGIN, LOG_GAP, OK, SWARM_LOG, Entry, StoredLog
from swarmd.cluster.audit.changes import entries_of
from swarmd.cluster.store import Action, Batch, Event, Store
from swarmd.manager.audit.files import AuditFiles
from swarmd.manager.audit.ratelimit import EntryRate
from swarmd.transport.rpc.address import host_of
from swarmd.transport.rpc.peer import Peer

log = logging.getLogger(__name__)
T = TypeVar("T")
_Callers = dict[str, tuple[Peer, ...]]  # by the id of the object that they change

# Seconds after a write in which entries about joining nodes are only collected. A write takes two
# flushes, and many nodes may join at once. Any other entry cuts the pause to `GAP_SECONDS`.
PAUSE_SECONDS = 0.25
# Minimum seconds between two writes. Their flushes slow down those of the Raft log, and a script
# may make hundreds of changes a second.
GAP_SECONDS = 0.05
_OF_JOINS = ("node-join", "node-register", "node-rename")
# Seconds until entries that could not be written are tried again.
RETRY_SECONDS = 10.0
# The burst of joins with one token that are logged individually; after that, one per
# `JOIN_SECONDS`. The same limit applies to the registrations and to the renames of all nodes.
# Events above the limit are counted in the next entry, so that the holder of a token cannot
# displace other entries.
JOINS_BURST = 1000
JOIN_SECONDS = 60.0


class _CallerScope(Struct):
    """Lists `peer` among the `callers` of an object, within a `with` block.

    A generator would be shorter, but costs every change of a node several times as much.
    """

    callers: _Callers
    object_id: str
    peer: Peer

    def __enter__(self) -> None:
        self.callers[self.object_id] = (*self.callers.get(self.object_id, ()), self.peer)

    def __exit__(self, *raised: object) -> None:
        listed = self.callers.pop(self.object_id)
        if len(listed) > 1:
            at = listed.index(self.peer)
            self.callers[self.object_id] = listed[:at] + listed[at + 1 :]


class _StoreChange(Struct):
    """A change of the store, and what was known when it was made."""

    batch: Batch
    index: int  # of its Raft entry
    time: float
    callers: _Callers
    started: bool


class AuditLog:
    """Writes an audit entry for each important change of the store, and for each call of `note`."""

    def __init__(
        self,
        directory: Path | None,
        store: Store,
        applied: Callable[[], int] = lambda: 0,
        clock: Clock | None = None,
        started: Callable[[], bool] = lambda: True,
    ) -> None:
        """`directory`: where the log is; None for no log.

        `applied` returns the index of the last Raft entry that was applied to the store; while an
        entry is being applied, the index of the entry before it. `started` returns False while the
        member loads its own snapshot.
        """
        self._files = AuditFiles(directory) if directory is not None else None
        self._store = store
        self._applied = applied
        self._started = started
        self._clock = clock or SystemClock()
        self._executor: SerialExecutor | None = None  # while the log is open
        self._followed = 0  # index of the last Raft entry that caused entries here
        self._pending_changes: list[_StoreChange] = []  # changes whose entries are not made yet
        self._pending: list[Entry] = []
        self._written = 0  # number of the last line that is not pending any more
        self._more = asyncio.Event()
        self._urgent = asyncio.Event()
        self._asking: _Callers = {}
        self._joins = EntryRate(JOINS_BURST, JOIN_SECONDS)

    def note(
        self, action: str, detail: str, *, node: str = "", address: str = "", result: str = OK
    ) -> None:
        """Add an entry for an event that changes nothing in the store, such as a refused join."""
        self._make_entries()
        now = self._clock.now()
        self._add(Entry(now, action, node, detail, address=address, result=result))

    def _add(self, entry: Entry) -> None:
        if self._executor is not None:
            self._pending.append(entry)
            self._more.set()
            if entry.action not in _OF_JOINS:
                self._urgent.set()

    def asking(self, object_id: str, peer: object) -> AbstractContextManager[None]:
        """Name the caller `peer` in all entries about this object that a `with` block causes.

        If several callers change the object at the same time, all are named.
        """
        return (
            _CallerScope(self._asking, object_id, peer) if isinstance(peer, Peer) else nullcontext()
        )

    async def run(self, ready: asyncio.Event) -> None:
        """Write audit entries to disk until cancelled.

        Sets `ready` when the store may begin to change. If the files cannot be opened, the manager
        continues without an audit log.
        """
        files = self._files
        if files is None:
            ready.set()
            return
        executor = SerialExecutor("audit-log")
        try:
            failure = await executor.run(files.open)
        except OSError as error:
            log.error("no audit log is kept: %s", error)
            executor.close()
            ready.set()
            return
        self._executor, self._followed, self._written = executor, files.applied, files.last.number
        if failure:
            self.note("log-repair", failure)
        unsubscribe = self._store.subscribe(self._on_events)
        ready.set()
        try:
            while True:
                await self._more.wait()
                self._more.clear()
                self._urgent.clear()
                if await self._write(executor, files):
                    await asyncio.sleep(GAP_SECONDS)
                    await until(self._urgent, PAUSE_SECONDS - GAP_SECONDS)
                else:
                    await asyncio.sleep(RETRY_SECONDS)
                    self._more.set()
        finally:
            unsubscribe()
            self._make_entries()
            self._executor = None
            executor.close()  # a write that has begun is finished, another one is dropped
            self._forget_written(files)
            _write_now(files, self._pending, self._followed)

    async def _write(self, executor: SerialExecutor, files: AuditFiles) -> bool:
        """Write pending entries in `executor`. Returns False if the disk refuses them."""
        entries, before, followed = tuple(self._pending), self._written, self._followed

        def write() -> bool:
            # An earlier call that was still in the executor may have written the first of them.
            return _write_now(files, entries[files.last.number - before :], followed)

        done = await executor.run(write)
        self._forget_written(files)
        return done

    def _forget_written(self, files: AuditFiles) -> None:
        del self._pending[: files.last.number - self._written]
        self._written = files.last.number

    def _on_events(self, batch: Batch) -> None:
        """Keep a change for `_make_entries`, so that its callers get their responses first."""
        if not self._pending_changes:
            asyncio.get_running_loop().call_soon(self._make_entries)
        index, now = self._applied() + 1, self._clock.now()
        self._pending_changes.append(
            _StoreChange(batch, index, now, self._asking.copy(), self._started())
        )

    def _make_entries(self) -> None:
        changes, self._pending_changes = self._pending_changes, []
        for change in changes:
            if change.batch.restored:
                self._add_snapshot(change)
            elif (
                change.index > self._followed
            ):  # otherwise the Raft log is replayed after a restart
                self._add_changes(change)

    def _add_snapshot(self, change: _StoreChange) -> None:
        """Add entries for a restored snapshot.

        The individual changes that led to it are unknown.
        """
        is_first = any(map(_is_first_state, change.batch.events))
        is_new = is_first and self._is_new()  # this manager joined, or was upgraded
        if change.started and not is_new:
            detail = "caught up from a snapshot: changes since the entry before may be missing"
            self._add(Entry(change.time, LOG_GAP, detail=detail))
        if not is_first:
            self._add_changes(change)
        elif change.started or is_new:
            self._add(Entry(change.time, LOG_BEGIN, detail="the swarm existed before"))

    def _add_changes(self, change: _StoreChange) -> None:
        for event in change.batch.events:
            for entry in entries_of(event, change.time):
                self._followed = max(self._followed, change.index)
                entry = _with_callers(entry, change.callers.get(entry.node or event.object.id, ()))
                detail = self._limited(entry)
                if detail is not None:
                    self._add(entry if detail == entry.detail else replace(entry, detail=detail))

    def _limited(self, entry: Entry) -> str | None:
        """Return the text to log for the entry, or None to leave it out.

        Only joins, registrations and renames of nodes are left out: those above `JOINS_BURST`.
        """
        if entry.action not in _OF_JOINS:
            return entry.detail
        # The detail of a join names the token.
        kind = entry.detail if entry.action == "node-join" else entry.action
        return self._joins.take(kind, entry.detail, entry.time, entry.address)

    def _is_new(self) -> bool:
        return self._files is not None and not self._files.last.number and not self._pending

    async def read(self, reader: Callable[[StoredLog], T]) -> T:
        """Read the log in a thread, pass it to `reader`, and return the result of `reader`.

        Raises `Unavailable`.
        """
        return await self._with_files(lambda files: reader(files.read()))

    async def search(
        self, query: api.AuditQuery, node_id: str, changes: Collection[str]
    ) -> api.AuditExcerpt:
        """Return the entries for `query`, and those of `changes`. Raises `Unavailable`."""
        return await self._with_files(
            lambda files: files.search(SWARM_LOG, query, node_id, changes=changes)
        )

    async def _with_files(self, work: Callable[[AuditFiles], T]) -> T:
        executor, files = self._executor, self._files
        if executor is None or files is None:
            raise Unavailable("this manager keeps no audit log")
        self._make_entries()
        if self._pending:
            await self._write(executor, files)
        if self._executor is None:
            raise Unavailable("this manager has stopped")
        try:
            return await executor.run(lambda: work(files))
        except OSError as error:
            raise Unavailable(f"the audit log cannot be read: {error}") from error


def _with_callers(entry: Entry, callers: Sequence[Peer]) -> Entry:
    """Return the entry with the nodes that requested the change. Only the leader knows them."""
    if not callers:
        return entry
    by = _listed(_named(peer) for peer in callers)
    address = entry.address or _listed(host_of(peer.remote_addr) for peer in callers)
    return replace(entry, by=by, address=address)


def _named(peer: Peer) -> str:
    """Name a caller. The manager that forwarded its call is named too: it could claim any id."""
    if peer.node_id and peer.forwarded_by:
        return f"{peer.node_id} via {peer.forwarded_by}"
    return peer.node_id


def _listed(words: Iterable[str]) -> str:
    return ", ".join(dict.fromkeys(filter(None, words)))


def _write_now(files: AuditFiles, entries: Sequence[Entry], followed: int) -> bool:
    try:
        if entries:
            files.append(entries, followed)
    except OSError as error:
        log.error("%d entries of the audit log are not written yet: %s", len(entries), error)
        return False
    return True


def _is_first_state(event: Event) -> bool:
    return event.action is Action.CREATE and isinstance(event.object, api.Cluster)
