"""The write-ahead log: segments in SwarmKit's format, appended and synced.

Entries are already encrypted; this module handles order, checksums and durability. Only one thread
at a time may use a `Wal`. After the first failed write or sync it accepts nothing more.

See docs/reference/protocol.md#log-on-disk.
"""

from __future__ import annotations

import contextlib
import logging
import os
import shutil
from collections.abc import Iterator, Sequence
from pathlib import Path

from google.protobuf.message import DecodeError
from msgspec import Struct, field

from swarmd.api import raftpb
from swarmd.manager.raft.wal.errors import DiskDamaged, DiskFailed
from swarmd.manager.raft.wal.files import Files
from swarmd.manager.raft.wal.frames import (
    LogRecord,
    Malformed,
    RecordType,
    SnapshotMark,
    extend_crc,
    frame,
)
from swarmd.manager.raft.wal.segments import (
    Damage,
    Segment,
    SegmentName,
    list_segments,
    read_segment,
    repaired_by_stock,
)

log = logging.getLogger(__name__)

SEGMENT_BYTES = 64_000_000


class LogContent(Struct):
    """The content of the log after one snapshot."""

    start: SnapshotMark
    metadata: bytes = b""
    hard_state: raftpb.HardState = field(default_factory=raftpb.HardState)
    entries: list[raftpb.Entry] = field(default_factory=list)  # consecutive, from start.index + 1
    marked: bool = False  # the log has a record of this snapshot

    @property
    def last_index(self) -> int:
        """Index of the last entry, or of the snapshot when there is none."""
        return self.start.index + len(self.entries)


class Wal:
    """An open, locked log. Created by `create`, or by `open` followed by `read` and `attach`."""

    def __init__(self, directory: Path, files: Files, segment_bytes: int) -> None:
        self._directory = directory
        self._files = files
        self._segment_bytes = segment_bytes
        self._segments: list[SegmentName] = []
        self._read: dict[int, Segment] = {}
        self._fd = -1
        self._offset = 0
        self._crc = 0
        self._metadata = b""
        self._state = raftpb.HardState()
        self._failed: DiskFailed | None = None
        self.last_index = 0

    # Create and open

    @staticmethod
    def reserve(directory: Path, files: Files, segment_bytes: int = SEGMENT_BYTES) -> None:
        """Reserve the disk space that `create` needs for a log in `directory`. Raises `OSError`."""
        files.make_dir(directory.parent)
        path = _reserved(directory)
        fd = files.open(path, create=True)
        try:
            files.allocate(fd, segment_bytes)
            files.sync(fd)
        except OSError:
            files.remove(path)
            raise
        finally:
            os.close(fd)
        files.sync_dir(directory.parent)

    @classmethod
    def create(
        cls,
        directory: Path,
        metadata: bytes,
        *,
        hard_state: raftpb.HardState | None = None,
        entries: Sequence[raftpb.Entry] = (),
        start: SnapshotMark | None = None,
        files: Files | None = None,
        segment_bytes: int = SEGMENT_BYTES,
    ) -> Wal:
        """Create a log. It appears on disk complete, with its first records, or not at all.

        `start`: the snapshot that precedes `entries`, if they do not begin with the first one.
        """
        wal = cls(directory, files or Files(), segment_bytes)
        wal._metadata = metadata
        temporary = directory.with_name(directory.name + ".tmp")
        with wal.latched("create", temporary):
            shutil.rmtree(temporary, ignore_errors=True)
            wal._files.make_dir(temporary)
            name = SegmentName(temporary / _name(0, 0), 0, 0)
            if _reserved(directory).exists():
                wal._files.rename(_reserved(directory), name.path)
            head = [(RecordType.SNAPSHOT, SnapshotMark(0, 0).encode())]
            if start is not None and start.index:
                head.append((RecordType.SNAPSHOT, start.encode()))
                wal.last_index = start.index
            wal._begin_segment(name, head)
            wal._segments = [SegmentName(directory / name.path.name, 0, 0)]
            wal._put(wal._encode(hard_state, entries))
            wal._files.sync(wal._fd)
            wal._files.sync_dir(temporary)
            wal._files.rename(temporary, directory)
            wal._files.sync_dir(directory.parent)
        return wal

    @classmethod
    def open(
        cls, directory: Path, *, files: Files | None = None, segment_bytes: int = SEGMENT_BYTES
    ) -> Wal:
        """Lock the log in `directory`. Raises `DiskDamaged`, or `DiskFailed` when it is in use."""
        wal = cls(directory, files or Files(), segment_bytes)
        wal._segments = list_segments(directory)
        if not wal._segments:
            raise DiskDamaged(str(directory), None, "no log segment in it")
        tail = wal._segments[-1].path
        with wal.latched("open", tail):
            wal._fd = wal._files.open(tail)
            if not wal._files.lock(wal._fd):
                raise BlockingIOError(11, "in use by another process")
        return wal

    def read(self, start: SnapshotMark) -> LogContent:
        """Read the records after the snapshot `start`.

        Raises `DiskDamaged` if that is not possible.
        """
        content = LogContent(start)
        first = max((i for i, s in enumerate(self._segments) if s.index <= start.index), default=-1)
        if first < 0:
            raise DiskDamaged(
                str(self._directory),
                None,
                f"no segment reaches back to index {start.index}; "
                f"the first one is {self._segments[0].path.name}",
            )
        crc: int | None = None
        for name in self._segments[first:]:
            segment = self._segment(name, crc)
            crc = segment.crc
            for record in segment.records:
                try:
                    _take(content, record)
                except (Malformed, DecodeError, ValueError) as error:
                    raise DiskDamaged(str(name.path), record.offset, str(error)) from error
        return content

    def _segment(self, name: SegmentName, crc: int | None) -> Segment:
        tail = name is self._segments[-1]
        known = self._read.get(name.sequence)
        if known is None:
            fd = self._fd if tail else self._files.open(name.path)
            try:
                known = read_segment(fd, name, crc, tail=tail, allocated=self._segment_bytes)
            finally:
                if not tail:
                    os.close(fd)
            if len(known.records) < 2:
                raise DiskDamaged(str(name.path), 0, "segment has no head")
            self._read[name.sequence] = known
        return known

    @property
    def torn(self) -> Damage | None:
        """The interrupted write that `read` has found at the end, if any; None after `attach`."""
        tail = self._read.get(self._segments[-1].sequence)
        return tail.torn if tail is not None else None

    def attach(self, content: LogContent) -> list[Damage]:
        """Prepare the log for appending, after `read` has returned `content`.

        Removes an interrupted write at the end, and returns a report about it. Raises `DiskDamaged`
        if the last segment ends with its head.
        """
        tail = self._segments[-1]
        segment = self._read[tail.sequence]
        self._offset, self._crc = segment.end, segment.crc
        self._metadata = content.metadata
        self._state = content.hard_state
        self.last_index = content.last_index
        self._read = {}
        with self.latched("repair", tail.path):
            size = os.fstat(self._fd).st_size
            if size == segment.end < self._segment_bytes and not repaired_by_stock(tail.path):
                if len(segment.records) == 2:
                    raise DiskDamaged(str(tail.path), size, "segment ends with its head")
                log.warning(
                    "%s ends with its last record, at byte %d, and was made with %d bytes: a crash "
                    "while files were changed leaves it like this, but so does damage",
                    *(tail.path, size, self._segment_bytes),
                )
            if segment.torn is not None:
                self._files.truncate(self._fd, segment.end)
            if segment.torn is not None or size < self._segment_bytes:
                self._files.allocate(self._fd, max(self._segment_bytes, segment.end))
                self._files.sync(self._fd)
            for leftover in sorted(self._directory.glob("*.tmp")):
                self._files.remove(leftover)
        return [segment.torn] if segment.torn is not None else []

    # Writing

    @property
    def failure(self) -> DiskFailed | None:
        """The error after which the log accepts nothing more; None while it works."""
        return self._failed

    @property
    def tail_path(self) -> Path:
        """Path of the segment to which the log is being appended."""
        return self._segments[-1].path

    def save(
        self,
        hard_state: raftpb.HardState | None,
        entries: Sequence[raftpb.Entry],
        *,
        sync: bool = True,
    ) -> None:
        """Append encrypted entries, then the hard state; with `sync`, return when they are durable.

        Raises `DiskFailed`, and from then on every call does.
        """
        with self.latched("write to", self._segments[-1].path):
            self._put(self._encode(hard_state, entries))
            if self._offset >= self._segment_bytes:
                self._cut(self.last_index + 1)
            elif sync:
                self._files.sync(self._fd)

    def mark_snapshot(self, mark: SnapshotMark, conf_state: raftpb.ConfState) -> None:
        """Note durably that a snapshot exists, or will be written next. Raises `DiskFailed`."""
        with self.latched("write to", self._segments[-1].path):
            self._put(self._frame(RecordType.SNAPSHOT, mark.encode(conf_state)))
            self.last_index = max(self.last_index, mark.index)
            self._files.sync(self._fd)

    def cut(self) -> None:
        """Begin a new segment now. A snapshot at the last index then replaces all older segments.

        The name of the new segment contains the last index, not the next one. For a snapshot at
        that index, a reader then begins with this segment.
        """
        with self.latched("write to", self._segments[-1].path):
            self._cut(self.last_index)

    def release(self, index: int) -> None:
        """Delete the segments that are not needed to read the log from snapshot `index` on."""
        needed = max((i for i, s in enumerate(self._segments) if s.index <= index), default=0)
        if needed == 0:
            return
        with self.latched("delete from", self._directory):
            for name in self._segments[:needed]:
                self._files.remove(name.path)
            self._segments = self._segments[needed:]
            self._files.sync_dir(self._directory)

    def close(self) -> None:
        """Close the file and release its lock. Data that was not synced may be lost."""
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1

    # Internal

    @contextlib.contextmanager
    def latched(self, action: str, path: Path) -> Iterator[None]:
        """Turn an OSError of the block into `DiskFailed`. Later uses of the log raise it, too."""
        if self._failed is not None:
            raise self._failed
        try:
            yield
        except OSError as error:
            self._failed = DiskFailed(action, str(path), error)
            self.close()
            raise self._failed from error

    def _frame(self, kind: RecordType, data: bytes) -> bytes:
        self._crc = extend_crc(self._crc, data)
        return frame(kind, self._crc, data)

    def _encode(
        self, hard_state: raftpb.HardState | None, entries: Sequence[raftpb.Entry]
    ) -> bytes:
        frames = []
        for entry in entries:
            frames.append(self._frame(RecordType.ENTRY, entry.SerializeToString()))
            self.last_index = entry.Index
        if hard_state is not None and _is_set(hard_state):
            self._state = hard_state
            frames.append(self._frame(RecordType.STATE, _state_bytes(hard_state)))
        return b"".join(frames)

    def _put(self, data: bytes) -> None:
        self._files.write(self._fd, data, self._offset)
        self._offset += len(data)

    def _begin_segment(
        self, name: SegmentName, records: Sequence[tuple[RecordType, bytes]]
    ) -> None:
        """Create a segment file with its first records, to be appended to.

        The caller must sync it, and give it its final name.
        """
        # The reserved file is all zero. Opening it with `create` would release its space.
        reserved = name.sequence == 0 and name.path.exists()
        self._fd = self._files.open(name.path, create=not reserved)
        if not self._files.lock(self._fd):
            raise BlockingIOError(11, "in use by another process")
        self._files.allocate(self._fd, self._segment_bytes)
        self._offset = 0
        self._put(frame(RecordType.CRC, self._crc, None))
        self._put(self._frame(RecordType.METADATA, self._metadata))
        for kind, data in records:
            self._put(self._frame(kind, data))

    def _cut(self, index: int) -> None:
        old = self._fd
        self._files.truncate(old, self._offset)
        self._files.sync(old)
        last = self._segments[-1]
        final = self._directory / _name(last.sequence + 1, index)
        name = SegmentName(final, last.sequence + 1, index)
        temporary = final.with_name(final.name + ".tmp")
        # Written even if it is empty. A crash in the next cut would otherwise leave a segment that
        # ends with its head, which `attach` takes for damage.
        state = [(RecordType.STATE, _state_bytes(self._state))]
        try:
            self._begin_segment(SegmentName(temporary, name.sequence, index), state)
        finally:
            if self._fd != old:
                os.close(old)
        self._files.sync(self._fd)
        self._files.rename(temporary, final)
        self._files.sync_dir(self._directory)
        self._segments.append(name)


def _reserved(directory: Path) -> Path:
    """Return the path of the file that reserves space for a log's first segment."""
    return directory.with_name("reserved.wal")


def _name(sequence: int, index: int) -> str:
    return f"{sequence:016x}-{index:016x}.wal"


def _is_set(state: raftpb.HardState) -> bool:
    return bool(state.term or state.vote or state.commit)


def _state_bytes(state: raftpb.HardState) -> bytes:
    """Marshal a hard state with every field, even if zero, as Docker Engines do."""
    full = raftpb.HardState(term=state.term, vote=state.vote, commit=state.commit)
    return full.SerializeToString()


def _take(content: LogContent, record: LogRecord) -> None:
    """Add one record to `content`. Raises `Malformed`, `DecodeError`, `ValueError`."""
    if record.kind is RecordType.METADATA:
        if content.metadata and content.metadata != record.data:
            raise Malformed("two different members wrote this log")
        content.metadata = record.data
    elif record.kind is RecordType.STATE:
        content.hard_state = raftpb.HardState.FromString(record.data)
        if _state_bytes(content.hard_state) != record.data:
            raise Malformed("not a hard state")
    elif record.kind is RecordType.SNAPSHOT:
        mark = SnapshotMark.decode(record.data)
        if mark.index == content.start.index:
            if mark.term != content.start.term:
                raise Malformed(f"snapshot {mark.index} has term {mark.term} here")
            content.marked = True
    elif record.kind is RecordType.ENTRY:
        _take_entry(content, raftpb.Entry.FromString(record.data))


def _take_entry(content: LogContent, entry: raftpb.Entry) -> None:
    position = entry.Index - content.start.index - 1
    if position < 0:
        return
    if position > len(content.entries):
        raise Malformed(f"entry {entry.Index} follows entry {content.last_index}: some are missing")
    del content.entries[position:]  # a new leader has replaced the entries from here on
    content.entries.append(entry)
