"""Writes to disk what the Raft core hands out, in the required order.

See `cluster.raft.RawNode`.
"""

from __future__ import annotations

from functools import partial

from swarmd.api import raftpb
from swarmd.base import metrics
from swarmd.base.aio import SerialExecutor
from swarmd.base.clock import Clock
from swarmd.cluster.raft import Ready
from swarmd.manager.raft.node.bootstrap import OpenedState
from swarmd.manager.raft.node.snapshotting import Snapshotter

_sync_seconds = metrics.histogram("raft_sync_seconds", "Time to write log entries to disk")


class LogWriter:
    """Writes one member's log; all writes run in the log's thread.

    A changed commit index alone is not written immediately, but with the next entries. Losing it
    costs nothing: after a restart, a member learns it again from its leader, or commits again as a
    sole voter.
    """

    def __init__(self, opened: OpenedState, executor: SerialExecutor, clock: Clock) -> None:
        self._disk = opened.disk
        self._storage = opened.storage
        self._executor = executor
        self._clock = clock
        self._unsaved: raftpb.HardState | None = None
        self._noting = False

    async def save(self, ready: Ready, snapshotter: Snapshotter) -> None:
        """Write the snapshot, entries and hard state in `ready`; return once they are durable.

        Raises `DiskFailed`.
        """
        if ready.hard_state is not None:
            self._unsaved = ready.hard_state
        if ready.snapshot is not None:
            await self._executor.run(partial(self._disk.adopt_snapshot, ready.snapshot))
            self._storage.apply_snapshot(ready.snapshot)
            snapshotter.adopted(ready.snapshot)
        if ready.must_sync:
            state, self._unsaved = self._unsaved, None
            begun = self._clock.monotonic()
            await self._executor.run(partial(self._disk.save, state, ready.entries))
            _sync_seconds.observe(self._clock.monotonic() - begun)
        self._storage.append(ready.entries)
        snapshotter.note_appended(ready.entries)
        if ready.hard_state is not None:
            self._storage.set_hard_state(ready.hard_state)

    @property
    def owes_commit(self) -> bool:
        """True while the newest commit index is not on disk, and is not being written either."""
        return self._unsaved is not None and not self._noting

    async def note_commit(self) -> None:
        """Write the new commit index now, although there are no new entries to write with it.

        `--force-new-cluster` drops the entries above the commit index on disk. So the index on disk
        must not be far behind.
        """
        state, self._noting = self._unsaved, True
        await self._executor.run(partial(self._disk.save, state, (), sync=False))
        self._noting = False
        if self._unsaved is state:  # it may have changed meanwhile
            self._unsaved = None

    def close(self) -> None:
        """Write the last commit index, if the disk still works, and close the log.

        Call it in the log's thread.
        """
        if self._unsaved is not None and self._disk.failure is None:
            self._disk.save(self._unsaved, ())
        self._disk.close()
