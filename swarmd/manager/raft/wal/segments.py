"""Reads segments of the write-ahead log, and distinguishes an interrupted write from damage.

After a crash, the last write may be incomplete: some of its sectors read as zero, or the file ends.
It was never acknowledged, so the log ends before it. Any other record that does not verify was
complete once and may have been acknowledged. Then loading fails and names the place. `_Scan._torn`
makes the decision, and assumes damage if in doubt.
"""

from __future__ import annotations

import itertools
import os
import re
from pathlib import Path

from msgspec import Struct

from swarmd.api import raftpb
from swarmd.manager.raft.wal.errors import DiskDamaged
from swarmd.manager.raft.wal.files import last_data
from swarmd.manager.raft.wal.frames import (
    HEADER_BYTES,
    RECORD_BYTES_MAX,
    SECTOR_BYTES,
    LogRecord,
    Malformed,
    RecordType,
    extend_crc,
    parse_length,
    parse_record,
    read_varint,
)

_NAME = re.compile(r"^([0-9a-f]{16})-([0-9a-f]{16})\.wal$")
# A header with its four high length bytes, then the first two field tags of a record.
_FRAME = re.compile(rb"[^\0][\s\S]{3}\0\0\0[\0\x81-\x87]\x08[\x01-\x05]\x10")


# Every segment begins with these records, so that it can be read alone. The checksum does not cover
# the type of a record. This fixed order, and strict decoding of the contents, make up for that.
_HEAD = (RecordType.CRC, RecordType.METADATA)


class Damage(Struct, frozen=True):
    """Damage that was found and repaired while loading. It must be reported."""

    path: str
    offset: int | None
    what: str

    def __str__(self) -> str:
        where = self.path if self.offset is None else f"{self.path} at offset {self.offset}"
        return f"{where}: {self.what}"


class SegmentName(Struct, frozen=True):
    """One segment file: its number, and the lowest index that its entries can have."""

    path: Path
    sequence: int
    index: int


class Segment(Struct, frozen=True):
    """The content of a segment: its records, where they end, and the checksum at that point."""

    records: tuple[LogRecord, ...]
    end: int
    crc: int
    torn: Damage | None = None


def list_segments(directory: Path) -> list[SegmentName]:
    """Return the segments in `directory`, oldest first. Raises `DiskDamaged` if one is missing."""
    found = []
    for name in sorted(os.listdir(directory)):
        match = _NAME.match(name)
        if match:
            found.append(SegmentName(directory / name, int(match[1], 16), int(match[2], 16)))
        elif name.endswith(".wal"):
            raise DiskDamaged(str(directory / name), None, "not the name of a log segment")
    for before, after in itertools.pairwise(found):
        if after.sequence != before.sequence + 1 or after.index < before.index:
            raise DiskDamaged(
                str(after.path),
                None,
                f"segments are not consecutive: {before.path.name} comes before it",
            )
    return found


def read_segment(
    fd: int, name: SegmentName, crc: int | None, *, tail: bool, allocated: int = 0
) -> Segment:
    """Read a segment. `crc` is the checksum of all records before it; None if that is not known.

    `allocated` is the size in bytes that segments are created with. Only in the last segment
    (`tail`), the last write may be incomplete. Raises `DiskDamaged`.
    """
    return _Scan(fd, name, tail, allocated).run(crc)


def repaired_by_stock(segment: Path) -> bool:
    """True if a Docker Engine has cut an interrupted write off `segment`. It then keeps a copy.

    Such a segment has no reserved space any more, so the file grows with every write.
    """
    return segment.with_name(segment.name + ".broken").exists()


class _Scan:
    def __init__(self, fd: int, name: SegmentName, tail: bool, allocated: int) -> None:
        self._path = name.path
        self._index = name.index
        self._tail = tail
        self._size = os.fstat(fd).st_size
        self._allocated = allocated
        self._end = last_data(fd, 0, self._size)  # everything from here on is zero
        self._data = self._read(fd)

    def _read(self, fd: int) -> bytes:
        parts = []
        offset = 0
        while offset < self._end:
            block = os.pread(fd, min(1 << 24, self._end - offset), offset)
            if not block:
                raise DiskDamaged(str(self._path), offset, "file shrank while reading")
            parts.append(block)
            offset += len(block)
        return b"".join(parts)

    def _take(self, start: int, stop: int) -> bytes:
        """Return the bytes `start`..`stop`. After the end of the data they are zero."""
        return self._data[start:stop].ljust(stop - start, b"\0")

    def run(self, crc: int | None) -> Segment:
        records: list[LogRecord] = []
        offset = 0
        torn: Damage | None = None
        while offset < self._end:
            try:
                record, crc, after = self._next(offset, crc)
            except Malformed as error:
                torn = self._torn(offset, crc, str(error), records)
                break
            if len(records) < len(_HEAD) and record.kind is not _HEAD[len(records)]:
                raise DiskDamaged(str(self._path), offset, "not the head of a segment")
            records.append(record)
            offset = after
        return Segment(tuple(records), offset, self._known(crc), torn)

    def _known(self, crc: int | None) -> int:
        if crc is None:
            raise DiskDamaged(str(self._path), 0, "segment does not begin with a checksum record")
        return crc

    def _next(self, offset: int, crc: int | None) -> tuple[LogRecord, int, int]:
        """Return the record at `offset`, the checksum after it, and the offset after its frame.

        `crc`: the checksum of all records before it. Raises `Malformed`.
        """
        if offset + HEADER_BYTES > self._size:
            raise Malformed("frame header is cut off")
        header = self._take(offset, offset + HEADER_BYTES)
        if not any(header):
            raise Malformed("data after the end mark")
        length, padding = parse_length(header)
        start = offset + HEADER_BYTES
        stop = start + length
        if length > RECORD_BYTES_MAX or stop + padding > self._size:
            raise Malformed("record does not fit in the file")
        if padding != -length % 8 or header[7] not in (0, 0x80 | padding) or not length:
            raise Malformed("frame header is not valid")
        kind, stored, data = parse_record(self._take(start, stop))
        if kind is RecordType.CRC:
            if crc is not None and stored != crc:
                raise Malformed("checksum handed on does not match the records before it")
            return LogRecord(offset, kind, data), stored, stop + padding
        if crc is None:
            raise DiskDamaged(
                str(self._path), offset, "segment does not begin with a checksum record"
            )
        if extend_crc(crc, data) != stored:
            raise Malformed("checksum does not match")
        return LogRecord(offset, kind, data), stored, stop + padding

    def _torn(self, offset: int, crc: int | None, what: str, before: list[LogRecord]) -> Damage:
        """Return a report if the write at `offset` was interrupted; else raise `DiskDamaged`.

        `what`: what is wrong with the record there. `before`: the valid records before it.
        """
        if self._tail and self._is_cut_off(offset):
            raise DiskDamaged(
                str(self._path),
                offset,
                f"{what}: the file was cut off after it was written; it has {self._size} bytes "
                f"and was made with {self._allocated}",
            )
        following = self._following(offset)
        stop = following[0].offset if following else None
        if not self._tail or not self._is_torn(offset, crc, stop):
            raise DiskDamaged(str(self._path), offset, what)
        if self._was_durable(before, following):
            raise DiskDamaged(
                str(self._path), offset, f"{what}, and records behind it were written later"
            )
        return Damage(
            str(self._path),
            offset,
            f"{what}: a write was cut short; {self._end - offset} bytes that were never "
            "acknowledged were removed",
        )

    def _is_cut_off(self, offset: int) -> bool:
        """True if the record at `offset` is incomplete because the file became shorter.

        A segment gets its full size before anything is written to it. So an interrupted write does
        not leave a shorter file.
        """
        if self._size >= self._allocated:
            return False
        start = offset + HEADER_BYTES
        length, padding = parse_length(self._take(offset, start))
        return start + length + padding > self._size and not repaired_by_stock(self._path)

    def _following(self, offset: int) -> list[LogRecord]:
        """Return everything that looks like a whole record after the broken one at `offset`.

        Its form is sufficient proof: in encrypted data, the fixed bytes of a header and a record
        occur by chance once in 2**50 places.
        """
        found = []
        at = offset + HEADER_BYTES
        while match := _FRAME.search(self._data, at):
            at = match.start() + 1
            if match.start() % HEADER_BYTES:
                continue
            length, padding = parse_length(match[0][:HEADER_BYTES])
            start = match.start() + HEADER_BYTES
            if start + length > self._size or padding != -length % 8:
                continue
            try:
                kind, _, data = parse_record(self._take(start, start + length))
            except Malformed:
                continue
            found.append(LogRecord(match.start(), kind, data))
            at = start + length + padding
        return found

    def _was_durable(self, before: list[LogRecord], following: list[LogRecord]) -> bool:
        """True if later records prove that the broken one was synced, so it was damaged after that.

        The sectors of one write reach the disk in any order, so its end may be there without its
        start. But a write begins only after the previous one was synced. So if a later write
        contains a commit index that covers the broken entry, that entry was on disk. A commit index
        directly after the entry may belong to the same write and proves nothing.
        """
        entries = [record for record in before if record.kind is RecordType.ENTRY]
        lost = raftpb.Entry.FromString(entries[-1].data).Index + 1 if entries else self._index
        later = False
        for record in following:
            if record.kind in (RecordType.METADATA, RecordType.CRC, RecordType.SNAPSHOT):
                return True  # written and synced on their own
            if record.kind is RecordType.STATE:
                if later and raftpb.HardState.FromString(record.data).commit >= lost:
                    return True
            else:
                later = True
        return False

    def _is_torn(self, offset: int, crc: int | None, following: int | None) -> bool:
        """True if the record at `offset` was never complete; False if it was changed later.

        `following`: offset of the next whole record, if there is one.
        """
        start = offset + HEADER_BYTES
        length, padding = parse_length(self._take(offset, start))
        stop = start + length
        if stop <= self._size < stop + padding:
            return True  # the file ends in the padding
        if self._whole_behind_bad_header(start, crc):
            return False
        if following is not None:
            return self._has_empty_sector(offset, following)
        if self._end <= start or not any(self._take(offset, start)):
            return True  # at most a header, or a sector that was never written
        if length > RECORD_BYTES_MAX or stop + padding > self._size:
            # This is an interrupted write if the file ends where its data ends, or if the record's
            # own fields confirm the length: when a process is killed, whole pages of the write may
            # be left in a file that was not extended yet. If only the header had been changed,
            # nothing else would confirm its length.
            return self._size - self._end < SECTOR_BYTES or self._confirms_length(start, length)
        boundary = (stop - 1) // SECTOR_BYTES * SECTOR_BYTES
        missing = stop - self._end
        if missing >= HEADER_BYTES or (missing > 0 and self._end <= boundary and boundary > start):
            return True
        return self._has_empty_sector(start, stop)

    def _confirms_length(self, start: int, length: int) -> bool:
        """True if the fields of the record at `start` confirm the length in its header."""
        fields = self._fields(start)
        return fields is not None and fields[1] + fields[0][0x1A] == start + length

    def _fields(self, start: int) -> tuple[dict[int, int], int] | None:
        """Read the fields of a record before its data: type, checksum and data size, by field tag.

        Also returns the offset of the data. None if this is not a record with data.
        """
        try:
            at = start
            fields: dict[int, int] = {}
            for tag in (0x08, 0x10, 0x1A):
                found, at = read_varint(self._data, at)
                if found != tag:
                    return None
                fields[tag], at = read_varint(self._data, at)
        except Malformed:
            return None
        return fields, at

    def _whole_behind_bad_header(self, start: int, crc: int | None) -> bool:
        """True if the record at `start` is valid, so that only the header before it was changed.

        `crc`: the checksum of all records before it; None if not known.
        """
        found = self._fields(start)
        if found is None:
            return False
        fields, at = found
        stop = at + fields[0x1A]
        if crc is None or stop > self._size or fields[0x1A] > RECORD_BYTES_MAX:
            return False
        return extend_crc(crc, self._take(at, stop)) == fields[0x10]

    def _has_empty_sector(self, start: int, stop: int) -> bool:
        at = start
        while at < stop:
            edge = min((at // SECTOR_BYTES + 1) * SECTOR_BYTES, stop)
            if edge - at >= HEADER_BYTES and not any(self._take(at, edge)):
                return True
            at = edge
        return False
