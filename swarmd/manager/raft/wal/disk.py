"""A Raft member's directory: encrypted log and snapshots.

Swarmd and Docker Engines can read each other's files, with the data encryption key. All calls
block; use them from one thread, except `write_snapshot`, which may run beside the others.

See docs/reference/protocol.md#log-on-disk.
"""

from __future__ import annotations

import contextlib
import os
import shutil
from collections.abc import Callable, Sequence
from pathlib import Path

from google.protobuf.message import DecodeError
from msgspec import Struct, field

from swarmd import api
from swarmd.api import raftpb
from swarmd.cluster.ca.envelope import Decryptor, Encryptor
from swarmd.manager.raft.wal.errors import DiskDamaged, DiskFailed
from swarmd.manager.raft.wal.files import Files
from swarmd.manager.raft.wal.frames import SnapshotMark
from swarmd.manager.raft.wal.segments import Damage
from swarmd.manager.raft.wal.snapshots import SnapshotFiles, SnapshotName
from swarmd.manager.raft.wal.wal import SEGMENT_BYTES, LogContent, Wal

WAL_DIR = "wal-v3-encrypted"
SNAPSHOT_DIR = "snap-v3-encrypted"
# Holds the old log while `rewrite` writes the new one.
ASIDE_DIR = WAL_DIR + ".before"
# Directory names of older engines, newest first. Records in them are not encrypted.
LEGACY_DIRS = (("wal-v3", "snap-v3"), ("wal", "snap"))


class LoadedState(Struct, frozen=True):
    """A member's raft state, decrypted, and the disk to continue with."""

    disk: RaftDisk
    member: api.RaftMember
    hard_state: raftpb.HardState
    entries: tuple[raftpb.Entry, ...]  # consecutive, after the snapshot
    snapshot: raftpb.Snapshot | None
    damage: tuple[Damage, ...] = ()


class _Rotation(Struct):
    """A change of the encryption key that is finished by a snapshot at `index` or above."""

    index: int
    done: Callable[[], object]


class _Choice(Struct):
    """The state to start from: the newest snapshot that is valid and known to the log."""

    content: LogContent
    snapshot: raftpb.Snapshot | None = None
    damage: list[Damage] = field(default_factory=list)
    broken: list[SnapshotName] = field(default_factory=list)


class RaftDisk:
    """All files of one raft member. Created by `create` or `load`."""

    def __init__(self, wal: Wal, snapshots: SnapshotFiles, encryptor: Encryptor) -> None:
        self._wal = wal
        self._snapshots = snapshots
        self._encryptor = encryptor
        self._rotation: _Rotation | None = None
        self._snapshot_index = 0
        self._current_key_index = 0  # newest snapshot encrypted with the current key

    @staticmethod
    def exists(directory: Path) -> bool:
        """True if `directory` (`<state>/raft`) holds a log, under the current or an older name.

        Snapshots without a log count, too. They show that this member has lost its log: `load` must
        then refuse, so that no new cluster is started over them.
        """
        logs = (WAL_DIR, ASIDE_DIR, *(wal for wal, _ in LEGACY_DIRS))
        return any(any((directory / name).glob("*.wal")) for name in logs) or any(
            (directory / SNAPSHOT_DIR).glob("*.snap")
        )

    @staticmethod
    def reserve(
        directory: Path, files: Files | None = None, segment_bytes: int = SEGMENT_BYTES
    ) -> None:
        """Reserve the disk space for a log that will be created soon. Raises `OSError`."""
        files = files or Files()
        files.make_dir(directory / SNAPSHOT_DIR)
        Wal.reserve(directory / WAL_DIR, files, segment_bytes)

    @classmethod
    def create(
        cls,
        directory: Path,
        member: api.RaftMember,
        encryptor: Encryptor,
        *,
        hard_state: raftpb.HardState | None = None,
        entries: Sequence[raftpb.Entry] = (),
        snapshot: raftpb.Snapshot | None = None,
        files: Files | None = None,
        segment_bytes: int = SEGMENT_BYTES,
    ) -> RaftDisk:
        """Create the log of `member` atomically, together with its first records.

        `snapshot` (not encrypted): the state before `entries`; None if they begin with the first
        one.
        """
        files = files or Files()
        files.make_dir(directory / SNAPSHOT_DIR)
        snapshots = SnapshotFiles(directory / SNAPSHOT_DIR, files)
        start = None
        if snapshot is not None:
            snapshots.save(_sealed_snapshot(snapshot, encryptor))
            start = SnapshotMark(snapshot.metadata.index, snapshot.metadata.term)
        wal = Wal.create(
            directory / WAL_DIR,
            member.SerializeToString(),
            hard_state=hard_state,
            entries=[_sealed(entry, encryptor) for entry in entries],
            start=start,
            files=files,
            segment_bytes=segment_bytes,
        )
        files.sync_dir(directory.parent)
        disk = cls(wal, snapshots, encryptor)
        disk._snapshot_index = start.index if start is not None else 0
        return disk

    @classmethod
    def rewrite(
        cls,
        directory: Path,
        state: LoadedState,
        encryptor: Encryptor,
        *,
        files: Files,
        segment_bytes: int,
    ) -> RaftDisk:
        """Replace the log that `state` was loaded from by a new one with all of `state`.

        After a crash, `load` finds either the complete old log or the complete new one.
        """
        state.disk.close()
        files.rename(directory / WAL_DIR, directory / ASIDE_DIR)
        disk = cls.create(
            directory,
            state.member,
            encryptor,
            hard_state=state.hard_state,
            entries=state.entries,
            snapshot=state.snapshot,
            files=files,
            segment_bytes=segment_bytes,
        )
        _end_rewrite(directory, files)
        return disk

    @classmethod
    def load(
        cls,
        directory: Path,
        encryptor: Encryptor,
        decryptor: Decryptor,
        *,
        files: Files | None = None,
        segment_bytes: int = SEGMENT_BYTES,
    ) -> LoadedState:
        """Open the state in `directory`, and repair a write that was interrupted at the end.

        Raises `DiskDamaged` (file and offset) when acknowledged data cannot be read, `DiskFailed`
        when the log is in use, and the error of `decryptor` for a wrong key.
        """
        files = files or Files()
        _end_rewrite(directory, files)
        migrated = _migrate(directory, encryptor, files, segment_bytes)
        files.make_dir(directory / SNAPSHOT_DIR)
        wal = Wal.open(directory / WAL_DIR, files=files, segment_bytes=segment_bytes)
        try:
            snapshots = SnapshotFiles(directory / SNAPSHOT_DIR, files)
            choice = _choose(wal, snapshots)
            loaded = _open(cls(wal, snapshots, encryptor), choice, decryptor)
            torn = wal.attach(choice.content)
            for name in choice.broken:
                snapshots.set_aside(name)
            snapshots.remove_leftovers()
        except BaseException:
            wal.close()
            raise
        return LoadedState(
            loaded.disk,
            loaded.member,
            loaded.hard_state,
            loaded.entries,
            loaded.snapshot,
            (*migrated, *choice.damage, *torn),
        )

    # Writing

    @property
    def failure(self) -> DiskFailed | None:
        """The error after which the log accepts nothing more; None while it works."""
        return self._wal.failure

    def save(
        self,
        hard_state: raftpb.HardState | None,
        entries: Sequence[raftpb.Entry],
        *,
        sync: bool = True,
    ) -> None:
        """Append entries and, unless it is None, the hard state. Raises `DiskFailed`.

        With `sync`, returns when they are durable.
        """
        sealed = [_sealed(entry, self._encryptor) for entry in entries]
        self._wal.save(hard_state, sealed, sync=sync)

    def mark_snapshot(self, metadata: raftpb.SnapshotMetadata) -> None:
        """Note in the log that the snapshot `metadata` is being written. Raises `DiskFailed`."""
        mark = SnapshotMark(metadata.index, metadata.term)
        self._wal.mark_snapshot(mark, metadata.conf_state)

    def write_snapshot(self, snapshot: raftpb.Snapshot) -> None:
        """Write the file of a marked snapshot. Raises OSError; the older ones stay valid."""
        encryptor = self._encryptor
        self._snapshots.save(_sealed_snapshot(snapshot, encryptor))
        self._snapshot_index = max(self._snapshot_index, snapshot.metadata.index)
        if encryptor is self._encryptor:
            self._current_key_index = self._snapshot_index

    def adopt_snapshot(self, snapshot: raftpb.Snapshot) -> None:
        """Store a snapshot that the leader has sent; it replaces the log. Raises `DiskFailed`."""
        self.mark_snapshot(snapshot.metadata)
        with self._wal.latched("write snapshot for", self._wal.tail_path):
            self.write_snapshot(snapshot)

    def purge(self, keep_old: int) -> None:
        """Delete old snapshots, and the segments of the log that are no longer needed.

        Keeps the newest snapshot and `keep_old` older ones. But if the newest one completes a
        change of the encryption key (see `rotate`), everything under the old key is deleted.
        """
        rotation = self._rotation
        finished = rotation is not None and self._current_key_index >= rotation.index
        oldest = self._snapshots.purge(0 if finished else keep_old)
        self._wal.release(oldest)
        if finished and rotation is not None:
            self._rotation = None
            rotation.done()

    # Change of key

    @property
    def rotation_index(self) -> int | None:
        """The index that a snapshot must reach to complete a change of the encryption key.

        None if the key is not being changed.
        """
        return self._rotation.index if self._rotation is not None else None

    def rotate(self, encryptor: Encryptor, done: Callable[[], object]) -> int:
        """Encrypt all new data with a new key. Raises `DiskFailed`.

        Returns the index that a new snapshot must reach before the data under the old key can be
        deleted. The `purge` that deletes it calls `done`. Until then both keys are needed to load.
        """
        self._wal.cut()
        self._encryptor = encryptor
        self._current_key_index = 0
        # If there is already a snapshot at the last index, it has the old key: wait for the next
        # one.
        index = max(self._wal.last_index, self._snapshot_index + 1)
        self._rotation = _Rotation(index, done)
        return index

    def close(self) -> None:
        """Close the files and release the lock."""
        self._wal.close()


def _end_rewrite(directory: Path, files: Files) -> None:
    """After a crash during `rewrite`: delete the old log if the new one exists, else restore it."""
    aside = directory / ASIDE_DIR
    if not aside.exists():
        return
    if any((directory / WAL_DIR).glob("*.wal")):
        shutil.rmtree(aside)
    else:
        files.rename(aside, directory / WAL_DIR)
    files.sync_dir(directory)


def _sealed(entry: raftpb.Entry, encryptor: Encryptor) -> raftpb.Entry:
    """Return the entry as stored: only its data is encrypted, even when empty."""
    return raftpb.Entry(
        Type=entry.Type,
        Term=entry.Term,
        Index=entry.Index,
        Data=encryptor.encrypt(entry.Data),
    )


def _sealed_snapshot(snapshot: raftpb.Snapshot, encryptor: Encryptor) -> raftpb.Snapshot:
    return raftpb.Snapshot(data=encryptor.encrypt(snapshot.data), metadata=snapshot.metadata)


def _choose(wal: Wal, snapshots: SnapshotFiles) -> _Choice:
    """Choose the newest usable snapshot; note why newer ones cannot be used."""
    damage: list[Damage] = []
    broken: list[SnapshotName] = []
    for name in snapshots.names():
        try:
            snapshot = snapshots.load(name)
        except DiskDamaged as error:
            damage.append(Damage(error.path, error.offset, f"{error.what}; set aside"))
            broken.append(name)
            continue
        content = wal.read(name.mark)
        if content.marked:
            return _Choice(content, snapshot, damage, broken)
        damage.append(Damage(str(name.path), None, "the log does not know this snapshot; not used"))
    try:
        content = wal.read(SnapshotMark(0, 0))
    except DiskDamaged as error:
        if damage:  # the damaged snapshot is the cause of the missing start
            first = damage[0]
            raise DiskDamaged(
                first.path, first.offset, f"{first.what}, and no older state is left to start from"
            ) from error
        raise
    return _Choice(content, None, damage, broken)


def _open(disk: RaftDisk, choice: _Choice, decryptor: Decryptor) -> LoadedState:
    """Decrypt the chosen state and check that it is complete."""
    content = choice.content
    snapshot = None
    if choice.snapshot is not None:
        clear = decryptor.decrypt(choice.snapshot.data)
        snapshot = raftpb.Snapshot(data=clear, metadata=choice.snapshot.metadata)
        disk._snapshot_index = content.start.index
    state = content.hard_state
    if state.commit > content.last_index:
        raise DiskDamaged(
            str(disk._wal.tail_path),
            None,
            f"entries up to {state.commit} were committed, but the log ends at "
            f"{content.last_index}",
        )
    if state.commit < content.start.index:
        # The commit index is not written immediately. The snapshot proves that it was reached.
        state = raftpb.HardState(
            term=max(state.term, content.start.term), vote=state.vote, commit=content.start.index
        )
    entries = tuple(
        raftpb.Entry(
            Type=entry.Type, Term=entry.Term, Index=entry.Index, Data=decryptor.decrypt(entry.Data)
        )
        for entry in content.entries
    )
    try:
        member = api.RaftMember.FromString(content.metadata)
    except DecodeError as error:
        raise DiskDamaged(str(disk._wal.tail_path), None, f"member: {error}") from error
    return LoadedState(disk, member, state, entries, snapshot)


class _Unencrypted:
    """Leaves data as it is: logs of older engines (`LEGACY_DIRS`) are not encrypted."""

    def encrypt(self, data: bytes) -> bytes:
        return data

    def decrypt(self, data: bytes) -> bytes:
        return data


def _migrate(
    directory: Path, encryptor: Encryptor, files: Files, segment_bytes: int
) -> list[Damage]:
    """Copy a log from the directory of an older engine to the current one, and encrypt it.

    The old log is kept. Returns the damage that was found in it.
    """
    if any((directory / WAL_DIR).glob("*.wal")):
        return []
    for wal_name, snapshot_name in LEGACY_DIRS:
        if not any((directory / wal_name).glob("*.wal")):
            continue
        files.make_dir(directory / snapshot_name)
        # The oldest engines did not reserve space: there, a short file is no sign of damage.
        wal = Wal.open(directory / wal_name, files=files, segment_bytes=0)
        with contextlib.closing(wal):
            snapshots = SnapshotFiles(directory / snapshot_name, files)
            choice = _choose(wal, snapshots)
            old = _open(RaftDisk(wal, snapshots, _Unencrypted()), choice, _Unencrypted())
            torn = wal.torn
        shutil.rmtree(directory / SNAPSHOT_DIR, ignore_errors=True)
        RaftDisk.create(
            directory,
            old.member,
            encryptor,
            hard_state=old.hard_state,
            entries=old.entries,
            snapshot=old.snapshot,
            files=files,
            segment_bytes=segment_bytes,
        ).close()
        return choice.damage if torn is None else [*choice.damage, torn]
    raise DiskDamaged(os.fspath(directory), None, "holds no raft log")
