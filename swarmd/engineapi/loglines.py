"""Makes one log of what many tasks have written: whole lines, in the order of time."""

from __future__ import annotations

import heapq
import os
import shutil
import struct
import tempfile
from collections.abc import Iterator
from itertools import islice
from operator import itemgetter
from typing import IO, TypeAlias

from swarmd import api

# Engines store a longer line in pieces of this size.
PIECE_BYTES = 16 * 1024
# Size limits of one unfinished line and of all together. At either, a line is sent unfinished.
LINE_MAX_BYTES = 1 << 20
UNFINISHED_MAX_BYTES = 16 << 20
# Lines beyond this size are sorted on disk, where they take at most a quarter of the free space.
MEMORY_MAX_BYTES = 4 << 20
DISK_MAX_BYTES = 1 << 30
# Python's memory overhead per line, in addition to its text.
_OVERHEAD_BYTES = 150
_READ_BYTES = 16 * 1024
_SOURCES_MAX = 50_000
_HEADER = struct.Struct(">qII")  # seconds, nanoseconds, length

_Source: TypeAlias = tuple[str, int]  # a task and its stream
_Line: TypeAlias = tuple[int, int, bytes]  # seconds, nanoseconds, text
_time_of = itemgetter(0, 1)


class LineJoiner:
    """Joins the pieces of a long line from a Docker Engine. The line gets the first timestamp.

    Nothing marks a piece, but it has the full size and no line end.
    """

    def __init__(self) -> None:
        self._unfinished: dict[_Source, api.LogMessage] = {}
        self._bytes = 0
        self._idle: set[_Source] = set()

    def add(self, message: api.LogMessage) -> api.LogMessage | None:
        """Return the line that `message` is or completes; None if more of it is to come."""
        data = message.data
        is_piece = len(data) >= PIECE_BYTES and not data.endswith(b"\n")
        if not is_piece and not self._unfinished:
            return message
        source = (message.context.task_id, message.stream)
        line = self._take(source)
        if line is None:
            line = api.LogMessage()
            line.CopyFrom(message)  # `message` would keep its whole batch in memory
        else:
            line.data += data
        size = line.ByteSize()
        if not is_piece or size >= LINE_MAX_BYTES or self._bytes + size > UNFINISHED_MAX_BYTES:
            return line
        self._unfinished[source] = line
        self._bytes += size
        return None

    def take_idle(self) -> list[api.LogMessage]:
        """Return the unfinished lines that have not grown since the last call."""
        lines = [line for source in sorted(self._idle) if (line := self._take(source)) is not None]
        self._idle = set(self._unfinished)
        return lines

    def take_all(self) -> list[api.LogMessage]:
        """Return all unfinished lines, at the end of the log."""
        self._idle = set(self._unfinished)
        return self.take_idle()

    def _take(self, source: _Source) -> api.LogMessage | None:
        self._idle.discard(source)
        line = self._unfinished.pop(source, None)
        if line is not None:
            self._bytes -= line.ByteSize()
        return line


class LineSorter:
    """Sorts lines by time in bounded memory: sorted runs go to a temporary file, and are merged.

    With `tail`, only so many of the newest lines are kept. Call `close` at the end.
    """

    def __init__(self, tail: int | None = None) -> None:
        self._tail = tail
        self._lines: list[_Line] = []
        self._bytes = 0
        self._latest: dict[_Source, tuple[int, int]] = {}
        self._file: IO[bytes] | None = None
        self._runs: list[tuple[int, int]] = []  # start and end in the file
        self._stored = 0  # lines in the file

    def add(self, message: api.LogMessage, text: bytes) -> None:
        """Add `text` with the time of `message`. Call `spill` afterwards if `is_full`.

        The lines of one stream of a task keep their order, also if its clock was set back.
        """
        source, stamp = (message.context.task_id, message.stream), message.timestamp
        time = (stamp.seconds, max(stamp.nanos, 0))
        if len(self._latest) >= _SOURCES_MAX:
            self._latest.clear()
        time = self._latest[source] = max(time, self._latest.get(source, time))
        self._lines.append((*time, text))
        self._bytes += len(text) + _OVERHEAD_BYTES

    @property
    def is_full(self) -> bool:
        """True if the lines in memory have reached their limit."""
        return self._bytes >= MEMORY_MAX_BYTES

    def spill(self) -> None:
        """Drop lines beyond the tail, or move lines to the file.

        Raises `OSError` if the file cannot take them. No line is lost then.
        """
        self._lines.sort(key=_time_of)
        if self._tail is not None:
            del self._lines[: max(0, len(self._lines) - self._tail)]
            self._bytes = sum(len(text) + _OVERHEAD_BYTES for *_, text in self._lines)
            if self._bytes < MEMORY_MAX_BYTES // 2:
                return
        # /tmp is often a file system in memory.
        folder = "/var/tmp" if os.access("/var/tmp", os.W_OK) else tempfile.gettempdir()
        start = self._runs[-1][1] if self._runs else 0
        data = b"".join(_HEADER.pack(s, n, len(text)) + text for s, n, text in self._lines)
        end = start + len(data)
        if end > min(DISK_MAX_BYTES, shutil.disk_usage(folder).free // 4):
            raise OSError(f"more than {start >> 20} MiB")
        self._file = self._file or tempfile.TemporaryFile(dir=folder, buffering=0)  # noqa: SIM115
        if os.pwrite(self._file.fileno(), data, start) < len(data):
            raise OSError(f"{folder} is full")
        self._runs.append((start, end))
        self._stored += len(self._lines)
        self._lines, self._bytes = [], 0

    def texts(self) -> Iterator[bytes]:
        """Yield the texts by time; those with equal times in the order of their arrival.

        In place of lines before the tail, yield b"": skipping very many would take long.
        """
        self._lines.sort(key=_time_of)
        runs = (self._read(start, end) for start, end in self._runs)
        merged = heapq.merge(*runs, self._lines, key=_time_of)
        if self._tail is not None:
            for _ in islice(merged, max(0, self._stored + len(self._lines) - self._tail)):
                yield b""
        for _, _, text in merged:
            yield text

    def _read(self, at: int, end: int) -> Iterator[_Line]:
        assert self._file is not None
        while at < end:
            data = os.pread(self._file.fileno(), min(_READ_BYTES, end - at), at)
            used = 0
            while used + _HEADER.size <= len(data):
                seconds, nanos, size = _HEADER.unpack_from(data, used)
                start, used = used + _HEADER.size, used + _HEADER.size + size
                inside = used <= len(data)
                text = (
                    data[start:used] if inside else os.pread(self._file.fileno(), size, at + start)
                )
                yield seconds, nanos, text
            at += used

    def close(self) -> None:
        """Delete the file."""
        if self._file is not None:
            self._file.close()
