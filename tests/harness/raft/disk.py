"""A simulated disk: writes are safe only after a sync, and a crash loses a part of the others."""

from __future__ import annotations

import random
from dataclasses import dataclass

from swarmd.api import raftpb
from swarmd.cluster.raft import MemoryStorage, Ready


@dataclass(frozen=True, slots=True)
class Compaction:
    """A snapshot that the member takes itself, and the last entry removed from its log."""

    index: int
    conf_state: raftpb.ConfState
    data: bytes
    drop_to: int


Write = raftpb.Snapshot | raftpb.Entry | raftpb.HardState | Compaction


def replay(write: Write, storage: MemoryStorage) -> None:
    """Apply one write to `storage`, which is what the Raft core reads from the disk."""
    if isinstance(write, raftpb.Entry):
        storage.append([write])
    elif isinstance(write, raftpb.HardState):
        storage.set_hard_state(write)
    elif isinstance(write, raftpb.Snapshot):
        storage.apply_snapshot(write)
    else:
        storage.create_snapshot(write.index, write.conf_state, write.data)
        if write.drop_to >= storage.first_index():
            storage.compact(write.drop_to)


class Disk:
    """All writes of one simulated member, in order.

    Each entry of the Raft log is a write of its own, so a crash can lose a part of a `Ready`.
    """

    def __init__(self) -> None:
        self._writes: list[Write] = []
        self._synced = 0

    def start(self, ready: Ready) -> list[Write]:
        """Write what a `Ready` asks to store, in the documented order, but do not sync it yet."""
        writes: list[Write] = [*ready.entries]
        if ready.snapshot is not None:
            writes.insert(0, ready.snapshot)
        if ready.hard_state is not None:
            writes.append(ready.hard_state)
        self._writes.extend(writes)
        return writes

    def compact(self, storage: MemoryStorage, write: Compaction) -> None:
        """Take a snapshot and sync it. This also syncs the log before it."""
        replay(write, storage)
        self._writes.append(write)
        self.sync()

    def sync(self) -> None:
        """Make all writes so far safe against a crash."""
        self._synced = len(self._writes)

    def crash(self, rng: random.Random) -> int:
        """Lose some of the last unsynced writes, at random. Returns how many were lost."""
        kept = rng.randint(self._synced, len(self._writes))
        lost = len(self._writes) - kept
        del self._writes[kept:]
        return lost

    def load(self) -> MemoryStorage:
        """Return the storage that a restarted member finds."""
        storage = MemoryStorage()
        for write in self._writes:
            replay(write, storage)
        self.sync()
        return storage
