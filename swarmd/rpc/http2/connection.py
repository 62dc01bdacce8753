"""The server side of one HTTP/2 connection, without I/O: takes and returns bytes."""

from __future__ import annotations

import math
from collections.abc import Callable

from msgspec import Struct

from swarmd.base import limits
from swarmd.rpc.http2 import wire
from swarmd.rpc.http2.budget import Budget
from swarmd.rpc.http2.endpoint import UNTAKEN_BYTES_MAX, Endpoint
from swarmd.rpc.http2.headers import Headers
from swarmd.rpc.http2.stream import NOBODY, Stream, StreamListener
from swarmd.rpc.http2.wire import ConnectionFault, StreamFault

CALL_WORK = 15
"""What a call costs in the budget for work, in frames."""
BLOCK_BYTES = 64
"""Bytes of a header block that cost as much as a frame: each may be a header of its own."""

Accept = Callable[[Stream, Headers | None], StreamListener]


class Allowance(Struct, frozen=True):
    """Limits for one client's connection. When one is exceeded, the call or the connection ends."""

    streams_max: int = 100
    """Maximum number of calls in progress. Further calls are refused."""
    window_bytes: int = 256 * 1024
    """Maximum bytes of one call that no handler has read (its flow control window).

    The window of the whole connection is four times as large.
    """
    resets_max: int = 400
    """Calls that the client may cancel before they are answered, in one burst.

    Then a quarter as many per second. Above that the connection ends.
    """
    useless_max: int = 1000
    """Frames without effect (pings, empty data, settings) in one burst; then as many per 4 s.

    Above that the connection ends.
    """
    work: Budget | None = None
    """Limits frames of any kind for one connection. Above that it ends.

    A KiB of data counts as one more frame, a call as `CALL_WORK` more.
    """
    has_time: Callable[[], bool] | None = None
    """Returns whether the next frame may be read now. If not, it waits (`Endpoint.behind`)."""
    count_call: Callable[[], None] | None = None
    """Called when a call begins a task, whose time `has_time` cannot see yet."""
    untaken_bytes_max: int = UNTAKEN_BYTES_MAX
    """Maximum bytes of answers that wait for a client which does not read.

    Above that the connection ends.
    """
    message_bytes_max: int = limits.receive_bytes_max
    """Maximum size of a request message in bytes. A larger one is refused before it is received."""
    unread_bytes_max: int = 64 << 20
    """Maximum bytes of requests in memory that no handler has read.

    Most of them are unfinished messages. The call that exceeds the limit is refused.
    """
    metadata_bytes_max: int | None = None
    """Maximum bytes of memory for the caller's own headers of a call. Above that it is refused."""
    handled_bytes_free: float = math.inf
    """A larger message counts as unread until its handler asks for the next or its call ends."""
    counts_whole_calls: bool = False
    """If True, a request counts as unread until its call ends. So does an answer that waits for
    room in the client's windows."""
    request_seconds: float = 60.0
    """Maximum seconds between the beginning and the end of a request message.

    This is checked at the same interval, so the call is refused after up to twice the time.
    """
    idle_seconds: float = math.inf
    """Maximum seconds without a call. Then the connection is closed."""


class ServerEndpoint(Endpoint[Stream]):
    """The server side of the protocol: frames, windows and streams of one connection.

    `accept` is called with the headers of every new request (None if they were too long) and
    returns the listener of its stream.
    """

    __slots__ = ("_accept", "_allowance", "_resets")

    def __init__(self, accept: Accept, allowance: Allowance) -> None:
        settings = ((wire.MAX_CONCURRENT_STREAMS, allowance.streams_max),)
        super().__init__(
            allowance.window_bytes,
            allowance.useless_max,
            settings,
            work=allowance.work,
            untaken_max=allowance.untaken_bytes_max,
            has_time=allowance.has_time,
        )
        self._accept = accept
        self._allowance = allowance
        self._resets = Budget(allowance.resets_max, allowance.resets_max / 4)

    @property
    def opened(self) -> int:
        """The id of the newest stream; it grows with every call."""
        return self._last

    def release(self) -> None:
        """Drop the references to other objects once the transport is closed.

        They form a cycle, so the memory would not be freed before the next garbage collection.
        """
        self.lost()
        self.sender.sent = _nothing
        self._accept = _nobody

    def _sent(self, stream: Stream) -> None:
        """Close a stream whose answer is complete, even if the request is not (RFC 9113 8.1)."""
        if stream.ended:
            stream.close()
            self.streams.pop(stream.id, None)
        else:
            self.reset(stream, wire.NO_ERROR)

    def _greeting(self, data: bytes) -> int:
        if data[: len(wire.PREFACE)] != wire.PREFACE[: len(data)]:
            raise ConnectionFault(wire.PROTOCOL_ERROR, "no HTTP/2 preface")
        self._greeted = len(data) >= len(wire.PREFACE)
        return len(wire.PREFACE)

    def _fields(self, number: int, flags: int, block: bytes) -> None:
        """Process the headers that begin a request, or the trailers that end one."""
        self._spend(len(block) / BLOCK_BYTES)
        headers = self._reader.read(block)  # also for refused streams: it updates the table
        ended = bool(flags & wire.END_STREAM)
        if number <= self._last:
            self._trailers(number, ended)
            return
        if self.leaving:
            return
        self._last = number
        self._spend(CALL_WORK)
        if len(self.streams) >= self._allowance.streams_max:
            self._withdrawn()
            if not ended:
                self._expect_late(number, self._allowance.window_bytes)
            raise StreamFault(wire.REFUSED_STREAM, "too many streams")
        stream = Stream(
            self,
            self.sender,
            number,
            self._allowance.window_bytes,
            self.sender.initial_window,
        )
        stream.ended = ended
        self.streams[number] = stream
        stream.listener = self._accept(stream, headers)
        if ended:
            stream.listener.received(b"", True)

    def _trailers(self, number: int, ended: bool) -> None:
        stream = self.streams.get(number)
        if stream is not None:
            if stream.ended:
                raise StreamFault(wire.STREAM_CLOSED, "headers behind the end")
            if not ended:
                raise StreamFault(wire.PROTOCOL_ERROR, "a second header block")
            stream.ended = True
            stream.listener.received(b"", True)
        elif self._late.pop(number, None) is None:
            if number > self._forgotten:
                raise ConnectionFault(wire.STREAM_CLOSED, "headers on a closed stream")
            self._useless()

    def _withdrawn(self) -> None:
        """Count a call that the client cancelled before it was answered.

        Too many in a short time end the connection: the rapid reset attack, CVE-2023-44487.
        """
        if not self._resets.spend(self._now):
            raise ConnectionFault(wire.ENHANCE_YOUR_CALM, "too many calls withdrawn")

    def _rst_stream(self, number: int, flags: int, payload: bytes) -> None:
        stream = self._reset_stream(number, payload)
        if stream is None:
            return
        listener = stream.listener
        self._forget(stream)
        listener.cut()
        if not stream.answering:
            self._withdrawn()


def _nothing(stream: Stream) -> None:
    """Do nothing: replaces the callback of a connection that has ended."""


def _nobody(stream: Stream, headers: Headers | None) -> StreamListener:
    return NOBODY
