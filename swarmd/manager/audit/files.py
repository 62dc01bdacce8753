"""The files of the audit log. Its calls block, so they run in a thread of their own.

    000000000001.log   lines made by `cluster.audit.chain`; the name is the number of the first line
    head               the first and the last line, and the last Raft entry that caused a line

The head is written after the lines. At the next start, lines that it does not name yet are removed;
they are written again when the Raft log is replayed.
"""

from __future__ import annotations

import json
import os
import re
from collections.abc import Sequence
from pathlib import Path

from swarmd.cluster.audit import START, Entry, StoredLog, Tail, decode, encode

# Maximum size of a file and maximum number of files. When all are full, the oldest is deleted.
SEGMENT_BYTES_MAX = 1 << 20
SEGMENTS_MAX = 8
_SEGMENT = re.compile(r"\d+\.log")
_HEAD_BYTES = 256  # written in place, so its length never changes


class AuditFiles:
    """The files of one manager's audit log. Call `open` first."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._head_path = directory / "head"
        self.first = 1
        self.last = START
        self.applied = 0
        """Index of the last Raft entry that caused lines. All its lines are written."""

    def open(self) -> str:
        """Find the end of the log, and remove unfinished lines after it. Raises `OSError`.

        Returns a warning if lines may be missing and the checksums cannot show it; else "".
        """
        self._directory.mkdir(mode=0o700, exist_ok=True)
        if self._read_head():
            self._drop_unfinished()
            return ""
        segments = self._segments()
        if not segments:
            self._write_head(self.first, self.last, self.applied)
            return ""
        self.first = _first_line(segments[0])
        for line in segments[-1].read_bytes().splitlines():
            if found := decode(line):
                self.last = Tail(found["Number"], found["Hash"])
        return f"{self._head_path.name} was lost: entries after {self.last.number} may be missing"

    def _read_head(self) -> bool:
        try:
            found = json.loads(self._head_path.read_bytes())
            self.first, self.applied = int(found["First"]), int(found["Applied"])
            self.last = Tail(int(found["Last"]), str(found["Hash"]))
        except (FileNotFoundError, ValueError, TypeError, KeyError):
            return False
        return True

    def _drop_unfinished(self) -> None:
        segments = self._segments()
        while segments and _first_line(segments[-1]) > self.last.number:
            segments.pop().unlink()
        for segment in segments:
            if _first_line(segment) < self.first:
                segment.unlink()  # a crash came between the new head and this deletion
        if segments:
            data = segments[-1].read_bytes()
            end = _end_of(data, self.last.hash)
            if end < len(data):
                os.truncate(segments[-1], end)

    def _segments(self) -> list[Path]:
        names = sorted(filter(_SEGMENT.fullmatch, os.listdir(self._directory)))
        return [self._directory / name for name in names]

    def append(self, entries: Sequence[Entry], applied: int) -> None:
        """Write entries and flush them. Raises `OSError`; then the log is as before.

        `applied`: index of the last Raft entry that caused an audit entry.
        """
        first, last, lines = self.first, self.last, []
        for entry in entries:
            line, last = encode(last, entry)
            lines.append(line)
        segments = self._segments()
        if not segments or segments[-1].stat().st_size >= SEGMENT_BYTES_MAX:
            segments.append(self._directory / f"{self.last.number + 1:012}.log")
        if len(segments) > SEGMENTS_MAX:
            first = _first_line(segments[-SEGMENTS_MAX])
        size = segments[-1].stat().st_size if segments[-1].exists() else 0
        try:
            _write_end(segments[-1], b"".join(lines))
            self._write_head(first, last, applied)
        except OSError:
            os.truncate(segments[-1], size)
            raise
        self.first, self.last, self.applied = first, last, applied
        for old in segments[:-SEGMENTS_MAX]:
            old.unlink(missing_ok=True)

    def _write_head(self, first: int, last: Tail, applied: int) -> None:
        head = {"First": first, "Last": last.number, "Hash": last.hash, "Applied": applied}
        data = json.dumps(head).encode().ljust(_HEAD_BYTES - 1) + b"\n"
        file = os.open(self._head_path, os.O_WRONLY | os.O_CREAT, 0o600)
        try:
            os.pwrite(file, data, 0)
            os.fdatasync(file)
        finally:
            os.close(file)

    def read(self) -> StoredLog:
        """Return the whole audit log. Raises `OSError`."""
        data = b"".join(segment.read_bytes() for segment in self._segments())
        return StoredLog(self.first, self.last, data.splitlines())


def _first_line(segment: Path) -> int:
    return int(segment.stem)


def _end_of(data: bytes, digest: str) -> int:
    """Return the offset after the line with the hash `digest`.

    If there is no such line, the file was changed by hand. Then the result is the end of `data`, so
    that nothing is deleted and a check of the log finds the change.
    """
    at = data.find(digest.encode() + b" ")
    end = data.find(b"\n", at) + 1 if at >= 0 else 0
    return end or len(data)


def _write_end(path: Path, data: bytes) -> None:
    """Append `data`, beginning on a new line, and flush it."""
    file = os.open(path, os.O_RDWR | os.O_CREAT, 0o600)
    try:
        size = os.fstat(file).st_size
        if size and os.pread(file, 1, size - 1) != b"\n":
            data = b"\n" + data  # the file was cut by hand
        if (written := os.pwrite(file, data, size)) < len(data):
            raise OSError(f"{path}: only {written} of {len(data)} bytes were written")
        os.fsync(file)
    finally:
        os.close(file)
