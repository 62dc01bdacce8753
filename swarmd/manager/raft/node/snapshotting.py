"""Decides when to take a snapshot, and takes it while the log continues.

The state is read on the event loop at one applied index. Encoding, encrypting and writing run in a
thread of their own, so that appends to the log do not wait for them.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Coroutine, Sequence
from functools import partial

from msgspec import Struct

from swarmd import api
from swarmd.api import raftpb
from swarmd.base import metrics
from swarmd.base.aio import SerialExecutor
from swarmd.cluster.model.defaults import default_spec
from swarmd.cluster.raft import MemoryStorage
from swarmd.cluster.store import Store
from swarmd.manager.raft.node.bootstrap import encode_snapshot
from swarmd.manager.raft.node.timers import PARTS
from swarmd.manager.raft.wal.disk import RaftDisk

log = logging.getLogger(__name__)
_SECONDS = metrics.stock_histogram(
    "swarm_raft_snapshot_latency_seconds", "Time to make and write a snapshot of the store"
)

# Bytes of log entries after which a snapshot is taken, whatever the number of entries. (SwarmKit
# managers only count entries. Ours are large, because they hold the writes of many callers, and
# would fill disk and memory. A start applies them again: 5 MB take a quarter of a second.) A
# snapshot costs time in proportion to the state, so the log must also be this many times as large
# as the last snapshot.
LOG_BYTES_MAX = 4 << 20
LOG_SNAPSHOT_RATIO = 4
# Share of these bytes after which an idle member takes a snapshot, so that its next start is quick.
# It is idle when it has applied nothing for half a tick.
IDLE_SHARE = 1 / 8
IDLE_PARTS = PARTS // 2
# Maximum number of entries between two attempts when snapshots fail. Each attempt costs time in
# proportion to the state, and a line in the daemon's log.
GAP_ENTRIES_MAX = 1024


class SnapshotSource(Struct, frozen=True):
    """What a snapshot describes: the state after applying `index`."""

    index: int
    conf_state: raftpb.ConfState
    members: api.ClusterSnapshot
    store: api.StoreSnapshot
    config: api.RaftConfig
    log_bytes: int  # bytes of log entries that this makes superfluous


class Snapshotter:
    """Takes the snapshots of one member; at most one at a time."""

    def __init__(
        self, disk: RaftDisk, storage: MemoryStorage, executor: SerialExecutor, log_bytes: int
    ) -> None:
        self._disk = disk
        self._storage = storage
        self._executor = executor  # the log's own executor
        self._files_executor = SerialExecutor("raft-snapshot")
        self._rotation_index: int | None = None
        self._move_index = 0  # of the last entry that changed a member's address
        self.busy = asyncio.Lock()  # held while a snapshot is being taken
        self._asked = False  # one is being taken or about to be
        self._not_before = 0  # after a failure: index from which to try again
        self._gap = 0  # entries between the last two failed attempts
        self.log_bytes = log_bytes  # of entries since the last snapshot
        self._snapshot_bytes = len(storage.snapshot().data)
        self._seen = 0  # index of the last applied entry at the last tick
        self._quiet = 0  # core ticks since `_seen` changed

    def note_appended(self, entries: Sequence[raftpb.Entry]) -> None:
        """Add the size of new entries to the size of the log."""
        self.log_bytes += sum(len(entry.Data) for entry in entries)

    def tick(self, applied: int) -> None:
        """Detect whether the member is idle. Called once per core tick.

        `applied`: index of the last applied entry.
        """
        self._quiet = self._quiet + 1 if applied == self._seen else 0
        self._seen = applied

    def due(self, applied: int, config: api.RaftConfig) -> bool:
        """True if a snapshot should be taken now. `applied`: index of the last applied entry."""
        newest = self._storage.snapshot().metadata.index
        if self._asked or applied <= newest or applied < self._not_before:
            return False
        if self._rotation_index is not None and applied >= self._rotation_index:
            return True
        if newest < self._move_index:
            return True
        if config.snapshot_interval == 0:
            return False
        bytes_max = max(LOG_BYTES_MAX, LOG_SNAPSHOT_RATIO * self._snapshot_bytes)
        idle = self._quiet >= IDLE_PARTS and applied == self._seen
        if self.log_bytes > (bytes_max * IDLE_SHARE if idle else bytes_max):
            return True
        return applied - newest >= config.snapshot_interval

    def take(self, source: SnapshotSource) -> Coroutine[None, None, None]:
        """Return the coroutine that takes the snapshot. Until it has ended, `due` returns False."""
        self._asked = True
        return self._take(source)

    async def _take(self, source: SnapshotSource) -> None:
        try:
            async with self.busy:
                with _SECONDS.time():
                    await self._write(source)
        finally:
            self._asked = False

    async def _write(self, source: SnapshotSource) -> None:
        """Write the snapshot, then delete what it makes superfluous, in memory and on disk.

        If the snapshot cannot be written, that is logged and tried again after the next entry, then
        after 2, 4, 8 ... entries: nothing is lost, since older snapshots and the log still hold
        everything. Raises `DiskFailed` if the log itself cannot be written.
        """
        data = await self._files_executor.run(
            partial(encode_snapshot, source.members, source.store)
        )
        if source.index <= self._storage.snapshot().metadata.index:
            return  # a snapshot from the leader came meanwhile
        term = self._storage.term(source.index)
        metadata = raftpb.SnapshotMetadata(
            conf_state=source.conf_state, index=source.index, term=term
        )
        snapshot = raftpb.Snapshot(data=data, metadata=metadata)
        try:
            await self._executor.run(partial(self._disk.mark_snapshot, metadata))
            await self._files_executor.run(partial(self._disk.write_snapshot, snapshot))
        except OSError as error:
            self._gap = min(2 * self._gap, GAP_ENTRIES_MAX) or 1
            self._not_before = source.index + self._gap
            log.error("raft snapshot at index %d not written: %s", source.index, error)
            return
        self._gap = 0
        self._forget(source, data)
        self.log_bytes = max(0, self.log_bytes - source.log_bytes)
        self._snapshot_bytes = len(data)
        await self._executor.run(partial(self._disk.purge, source.config.keep_old_snapshots))
        self._rotation_index = self._disk.rotation_index

    def _forget(self, source: SnapshotSource, data: bytes) -> None:
        if source.index <= self._storage.snapshot().metadata.index:
            return
        self._storage.create_snapshot(source.index, source.conf_state, data)
        kept = source.index - source.config.log_entries_for_slow_followers
        if self._move_index <= source.index:
            kept = max(kept, self._move_index)
        if kept >= self._storage.first_index():
            self._storage.compact(kept)

    def adopted(self, snapshot: raftpb.Snapshot) -> None:
        """Note that a snapshot from the leader has replaced the log."""
        self.log_bytes = 0
        self._snapshot_bytes = len(snapshot.data)

    def member_moved(self, index: int) -> None:
        """Plan a snapshot that replaces the log up to entry `index`, which changes an address.

        A new SwarmKit manager that is sent the earlier entries applies the leader's old address,
        and sends its responses there. So it would never get the entry with the new one.
        """
        self._move_index = index

    def rotation_begun(self, index: int) -> None:
        """Plan a snapshot for when entry `index` is applied.

        After that snapshot, the files under the old encryption key can be deleted.
        """
        self._rotation_index = index

    def close(self) -> None:
        """End the worker thread."""
        self._files_executor.close()


def current_config(store: Store) -> api.RaftConfig:
    """Return the cluster's raft settings; the defaults while there is no cluster object."""
    cluster = store.view().cluster()
    return cluster.spec.raft if cluster is not None else _DEFAULTS


_DEFAULTS = default_spec().raft
