"""Converts an engine's log stream to messages of the log broker. No I/O.

Without a terminal, each piece of output is a frame: the number of the stream, three zeros, the
length in four bytes, the text. With a terminal there are no frames, and a line ends with a line
feed. Each text starts with its time and, if the engine supports them, its details.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator
from typing import TypeAlias
from urllib.parse import unquote_plus

from swarmd import api
from swarmd.gocompat.durations import SECOND
from swarmd.gocompat.times import parse_time

STREAMS = {1: api.LogStream.LOG_STREAM_STDOUT, 2: api.LogStream.LOG_STREAM_STDERR}
# Maximum bytes of a frame; a longer one means that this is not a log stream. Engines split output
# into pieces of 16 KiB, and add time and details.
FRAME_BYTES_MAX = 1 << 20
# The pieces of a line are joined up to this size; a longer line is sent in parts.
LINE_MAX_BYTES = 256 << 10
PIECE_BYTES = 16 << 10
# A batch of lines is full at this size. Each line counts `_OVERHEAD_BYTES` for its ids and time.
BATCH_BYTES = 16 << 10
_OVERHEAD_BYTES = 128
_HEADER = struct.Struct(">BxxxI")

# The stream's number, nanoseconds since the epoch if the line has a time, details, and data.
_Line: TypeAlias = tuple[int, int | None, bytes, bytes]


class LogReader:
    """Parses the log stream of an engine piece by piece, and returns its lines in batches."""

    def __init__(self, context: api.LogContext, *, terminal: bool, details: bool = True) -> None:
        """`terminal`: the container has a terminal, which changes the format of the stream.

        `details`: after its time, each line has a field for details (labels and such), which may be
        empty. Podman's lines have no such field.
        """
        self._context = context
        self._terminal = terminal
        self._details = details
        self._data = bytearray()
        self._is_malformed = False
        self._begun: dict[int, _Line] = {}  # by stream: a line without its end

    def feed(self, data: bytes) -> Iterator[api.PublishLogsMessage]:
        """Yield the lines that `data` completes. Raises `ValueError` if it is no log stream."""
        self._data += data
        yield from self._batches(self._whole_lines())
        if self._is_malformed:
            raise ValueError("the engine's log stream cannot be read")

    def rest(self) -> Iterator[api.PublishLogsMessage]:
        """Yield the last lines if they had no line end. Call this at the stream's end."""
        lines = list(self._begun.values())
        if self._terminal and self._data:
            lines.append(self._parse(1, self._take(0, len(self._data))))
        return self._batches(lines)

    def _whole_lines(self) -> Iterator[_Line]:
        while (found := self._next()) is not None:
            stream, _, _, data = line = self._parse(*found)
            if (begun := self._begun.pop(stream, None)) is not None:
                data = begun[3] + data
                line = (*begun[:3], data)
            if data.endswith(b"\n") or len(data) >= LINE_MAX_BYTES:
                yield line
            else:
                self._begun[stream] = line

    def _next(self) -> tuple[int, bytes] | None:
        if self._terminal:
            end = self._data.find(b"\n") + 1
            if not end and len(self._data) > LINE_MAX_BYTES:
                end = len(self._data)
            if not end:
                return None
            return 1, self._take(0, end)
        if len(self._data) < _HEADER.size:
            return None
        stream, size = _HEADER.unpack_from(self._data)
        if stream > 2 or size > FRAME_BYTES_MAX:
            self._is_malformed = True
        if self._is_malformed or len(self._data) < _HEADER.size + size:
            return None
        return stream, self._take(_HEADER.size, _HEADER.size + size)

    def _take(self, start: int, end: int) -> bytes:
        piece = bytes(self._data[start:end])
        del self._data[:end]
        return piece

    def _parse(self, stream: int, text: bytes) -> _Line:
        word, space, data = text.partition(b" ")
        time = parse_time(word.decode("ascii", "replace"))
        if time is None or not space:
            return stream, None, b"", text
        details = b""
        if self._details:
            details, _, data = data.partition(b" ")
        if self._terminal and len(data) > PIECE_BYTES:
            # Each piece of a long line begins with the time and details of the first.
            data = data.replace(text[: len(text) - len(data)], b"")
        return stream, time, details, data

    def _batches(self, lines: Iterable[_Line]) -> Iterator[api.PublishLogsMessage]:
        batch, size = api.PublishLogsMessage(), 0
        for stream, time, details, data in lines:
            message = batch.messages.add()
            message.context.CopyFrom(self._context)
            message.stream = STREAMS.get(stream) or STREAMS[1]
            message.data = data
            if time is not None:
                stamp = message.timestamp
                stamp.seconds, stamp.nanos = divmod(time, SECOND)
            if details:
                for pair in filter(None, details.decode("utf-8", "replace").split(",")):
                    key, _, value = pair.partition("=")
                    message.attrs.add(key=unquote_plus(key), value=unquote_plus(value))
            size += len(details) + len(data) + _OVERHEAD_BYTES
            if size >= BATCH_BYTES:
                yield batch
                batch, size = api.PublishLogsMessage(), 0
        if size:
            yield batch


def query_of(options: api.LogSubscriptionOptions) -> dict[str, str]:
    """Return the query parameters for the engine's log route.

    Raises `ValueError` for options that engines do not have.
    """
    if options.tail > 0:
        raise ValueError("tail relative to start of logs not supported via docker API")
    wanted = set(options.streams) or set(STREAMS.values())
    query = {"timestamps": "1", "details": "1"}
    for name, stream in (("stdout", 1), ("stderr", 2)):
        query[name] = "1" if STREAMS[stream] in wanted else "0"
    if options.follow:
        query["follow"] = "1"
    if options.tail < 0:
        query["tail"] = str(-options.tail - 1)
    if options.HasField("since"):
        query["since"] = f"{options.since.seconds}.{options.since.nanos:09d}"
    return query
