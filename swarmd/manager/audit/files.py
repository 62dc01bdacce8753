"""The files of the audit log. Its calls block, so they run in a thread of their own.

    000000000001.log   lines made by `cluster.audit.chain`; the name is the number of the first line
    head               the first and the last line, and the last Raft entry that caused a line

The head is written after the lines. At the next start, lines that it does not name yet are removed;
those for changes of the store are written again when the Raft log is replayed.
"""

from __future__ import annotations

import json
import os
import re
from bisect import bisect_right
from collections.abc import Collection, Iterator, Sequence
from pathlib import Path

from swarmd import api
from swarmd.cluster.audit import START, Entry, StoredLog, Tail, decode, encode
from swarmd.cluster.audit.chain import check
from swarmd.cluster.audit.search import search

# Maximum size of a file and maximum number of files. When all are full, the oldest is deleted.
SEGMENT_BYTES_MAX = 1 << 20
SEGMENTS_MAX = 8
_SEGMENT = re.compile(r"\d+\.log")
_HEAD_BYTES = 256  # written in place, so its length never changes


class AuditFiles:
    """The files of one audit log. Call `open` first."""

    def __init__(self, directory: Path, segments_max: int = SEGMENTS_MAX) -> None:
        self._directory = directory
        self._segments_max = segments_max
        self._head_path = directory / "head"
        self.first = 1
        self.last = START
        self.applied = 0
        """Index of the last Raft entry that caused lines. All its lines are written."""

    def open(self) -> str:
        """Find the end of the log, and remove unfinished lines after it. Raises `OSError`.

        Returns a warning if lines may be missing and the checksums cannot show it; else "".
        """
        self._directory.parent.mkdir(mode=0o700, exist_ok=True)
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
        first, (lines, last) = self.first, self._encode(entries)
        segments = self._segments()
        if not segments or segments[-1].stat().st_size >= SEGMENT_BYTES_MAX:
            segments.append(self._directory / f"{self.last.number + 1:012}.log")
        if len(segments) > self._segments_max:
            first = _first_line(segments[-self._segments_max])
        size = segments[-1].stat().st_size if segments[-1].exists() else 0
        try:
            _write_end(segments[-1], lines)
            self._write_head(first, last, applied)
        except OSError:
            os.truncate(segments[-1], size)
            raise
        self.first, self.last, self.applied = first, last, applied
        for old in segments[: -self._segments_max]:
            old.unlink(missing_ok=True)

    def _encode(self, entries: Sequence[Entry]) -> tuple[bytes, Tail]:
        last, lines = self.last, []
        for entry in entries:
            line, last = encode(last, entry)
            lines.append(line)
        return b"".join(lines), last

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

    def search(
        self,
        log: str,
        query: api.AuditQuery,
        node_id: str,
        pending: Sequence[Entry] = (),
        changes: Collection[str] = (),
    ) -> api.AuditExcerpt:
        """Return the entries for `query`, with one file in memory at a time. See `search.search`.

        `pending` are entries that are not written yet. `log` and `node_id` name this log in the
        query. A log that cannot be read has an `error`.
        """
        unwritten, last = self._encode(pending)
        after = query.after.get(f"{node_id}.{log}", 0)
        after = after if after <= last.number else 0  # else the log was deleted and begun again
        try:
            segments = self._segments()
            contents = self._contents(segments, unwritten, 0 if changes else after, query.forward)
            is_known = after == last.number and not changes
            excerpt = search(() if is_known else contents, log, query, after, changes)
            if query.verify:
                lines = (line for segment in segments for line in segment.read_bytes().splitlines())
                problems, gaps = check(self.first, self.last, lines)
                excerpt.problems.extend(problems)
                excerpt.gaps.extend(gaps)
        except OSError as error:
            text = f"cannot be read ({error.strerror or error})"
            return api.AuditExcerpt(log=log, position=after, error=text)
        if not (query.forward and excerpt.truncated):
            excerpt.position = last.number
        excerpt.first, excerpt.last, excerpt.hash = self.first, self.last.number, self.last.hash
        return excerpt

    def _contents(
        self, segments: Sequence[Path], unwritten: bytes, after: int, forward: bool
    ) -> Iterator[bytes]:
        """Yield the contents of the files that have entries after the number `after`."""
        start = max(0, bisect_right(segments, after + 1, key=_first_line) - 1)
        if forward:
            yield from map(Path.read_bytes, segments[start:])
        yield unwritten
        if not forward:
            yield from map(Path.read_bytes, reversed(segments[start:]))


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
        written = 0
        while written < len(data):  # after a short write, the next one raises the reason
            written += os.pwrite(file, data[written:], size + written)
        os.fsync(file)
    finally:
        os.close(file)
