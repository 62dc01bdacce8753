"""Converts an engine's log stream to messages of the log broker. No I/O.

Without a terminal, each piece of output is a frame: the number of the stream, three zeros, the
length in four bytes, the text. With a terminal there are no frames, and a line ends with a line
feed. Each text starts with its time and, if the engine supports them, its details.
"""

from __future__ import annotations

from collections.abc import Iterator
from urllib.parse import unquote_plus

from google.protobuf.timestamp_pb2 import Timestamp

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


class LogReader:
    """Parses the log stream of an engine piece by piece, and returns its lines as messages."""

    def __init__(self, context: api.LogContext, *, terminal: bool, details: bool = True) -> None:
        """`terminal`: the container has a terminal, which changes the format of the stream.

        `details`: after its time, each line has a field for details (labels and such), which may be
        empty. Podman's lines have no such field.
        """
        self._context = context
        self._terminal = terminal
        self._details = details
        self._data = bytearray()
        self._begun: dict[int, api.LogMessage] = {}  # by stream: a line without its end

    def feed(self, data: bytes) -> Iterator[api.LogMessage]:
        """Yield the messages that `data` completes. Raises `ValueError` if it is no log stream."""
        self._data += data
        while (found := self._next()) is not None:
            stream, text = found
            message = self._message(stream, text)
            if (begun := self._begun.pop(stream, None)) is not None:
                begun.data += message.data
                message = begun
            if message.data.endswith(b"\n") or len(message.data) >= LINE_MAX_BYTES:
                yield message
            else:
                self._begun[stream] = message

    def rest(self) -> Iterator[api.LogMessage]:
        """Yield the last lines if they had no line end. Call this at the stream's end."""
        yield from self._begun.values()
        if self._terminal and self._data:
            yield self._message(1, self._take(0, len(self._data)))

    def _next(self) -> tuple[int, bytes] | None:
        if self._terminal:
            end = self._data.find(b"\n") + 1
            if not end and len(self._data) > LINE_MAX_BYTES:
                end = len(self._data)
            if not end:
                return None
            return 1, self._take(0, end)
        if len(self._data) < 8:
            return None
        size = int.from_bytes(self._data[4:8], "big")
        if size > FRAME_BYTES_MAX or self._data[0] > 2:
            raise ValueError("the engine's log stream cannot be read")
        if len(self._data) < 8 + size:
            return None
        return self._data[0], self._take(8, 8 + size)

    def _take(self, start: int, end: int) -> bytes:
        piece = bytes(self._data[start:end])
        del self._data[:end]
        return piece

    def _message(self, stream: int, text: bytes) -> api.LogMessage:
        message = api.LogMessage(
            context=self._context, stream=STREAMS.get(stream, api.LogStream.LOG_STREAM_STDOUT)
        )
        word, space, rest = text.partition(b" ")
        stamp = _timestamp_of(word)
        if stamp is None or not space:
            message.data = text
            return message
        message.timestamp.CopyFrom(stamp)
        if self._details:
            word, _, rest = rest.partition(b" ")
            for pair in filter(None, word.decode("utf-8", "replace").split(",")):
                key, _, value = pair.partition("=")
                message.attrs.add(key=unquote_plus(key), value=unquote_plus(value))
        if self._terminal and len(rest) > PIECE_BYTES:
            # Each piece of a long line begins with the time and details of the first.
            rest = rest.replace(text[: len(text) - len(rest)], b"")
        message.data = rest
        return message


def _timestamp_of(word: bytes) -> Timestamp | None:
    """Parse the time that engines write before each line; None if `word` is no time."""
    time = parse_time(word.decode("ascii", "replace"))
    if time is None:
        return None
    seconds, nanos = divmod(time, SECOND)
    return Timestamp(seconds=seconds, nanos=nanos)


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
