"""Raw streams: connects a client with an engine byte by byte, after the HTTP headers.

Used for attach, exec, BuildKit sessions and all other upgrades. Each direction ends by itself
(half-close): a container may print long after its standard input has ended.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import deque
from collections.abc import Callable, Iterator
from typing import Any

from aiohttp import StreamReader, web
from aiohttp.abc import AbstractStreamWriter

from swarmd.base.aio import Tasks
from swarmd.transport.http.client import Connection, Head
from swarmd.transport.http.framing import HEAD_BYTES_MAX, FramingError, RequestFraming

# Maximum bytes read from one side that the other side has not taken yet. At the limit, reading
# pauses.
_PENDING_BYTES_MAX = 1 << 18
_PIECE_BYTES_MAX = 1 << 16
# Maximum seconds that a client may keep sending after the engine has ended its side.
LINGER_SECONDS = 30.0
# Clients such as `nc` end their direction right after the request, and then read the response. That
# looks like a client that has gone, so the response gets only so many seconds from the request on.
HALF_CLOSED_SECONDS = 2.0


class Handler(web.RequestHandler):
    """A client connection that can become a raw stream, and that reports when it is lost.

    aiohttp gets one request at a time, which limits the memory of a connection. Bytes after a
    request are held back until it has been handled. If it has begun a raw stream, they belong to
    that stream, otherwise to the next request.
    """

    __slots__ = (
        "_body",
        "_framing",
        "_half_closed",
        "_held",
        "_holding_paused",
        "_received_at",
        "asked",
        "client",
        "lost_callbacks",
        "on_raw",
        "raw",
        "request",
    )

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.raw: RawInput | None = None
        self.on_raw: Callable[[], None] | None = None
        """Called when this connection becomes a raw stream."""
        self.asked = False
        """True once a request has arrived."""
        self.client: object = None
        """Who is at the other end, in the application's terms; None until that is known."""
        self.request: web.BaseRequest | None = None
        """The request that is being answered."""
        self.lost_callbacks: list[Callable[[], object]] = []
        self._held = b""  # received, and not yet passed to aiohttp
        self._framing = RequestFraming()
        self._body: StreamReader | None = None  # None until that request has reached its handler
        self._received_at = float("-inf")
        self._half_closed: asyncio.TimerHandle | None = None  # ends the connection
        self._holding_paused = False

    def data_received(self, data: bytes) -> None:
        """Pass data to the raw stream or to aiohttp, or hold it back for the next request."""
        if self.raw is not None:
            self.raw.feed_data(data)
            return
        self._received_at = self._loop.time()
        if not data:  # aiohttp resumes its parser in this way
            self._parse(data)
        self._held += data
        self._pass_on()

    def _pass_on(self) -> None:
        """Give aiohttp the held bytes of the current request. Stop reading if many others wait."""
        while True:
            if self.request is None and self._body is not None and self._body.is_eof():
                self._framing, self._body = RequestFraming(), None
            try:
                size = self._framing.consume(self._held)
            except FramingError:
                self._abort()
                return
            if not size:
                break
            data, self._held = self._held[:size], self._held[size:]
            self._resume()  # first, because aiohttp may pause for the body
            self._parse(data)
        if len(self._held) > HEAD_BYTES_MAX:
            self._holding_paused = True
            self._pause()

    def _parse(self, data: bytes) -> None:
        super().data_received(data)
        if self._body is not None and self._messages:
            self._abort()  # aiohttp queues the error of a malformed body, and lets its reader wait

    def _abort(self) -> None:
        self._held = b""
        if self.transport is not None:
            self.transport.abort()

    def resume_reading(self, resume_parser: bool = True) -> None:
        """Read on, unless too much is held back (called by aiohttp when a body is read)."""
        super().resume_reading(resume_parser)
        if self._holding_paused:
            self._pause()

    def begin(self, request: web.BaseRequest) -> None:
        """Receive the body of `request`, whose handler starts. Call `release` when it ends.

        Raises `ConnectionResetError` if the body can no longer arrive.
        """
        self.asked, self.request, self._body = True, request, request.content
        if request.body_exists:
            if self.transport is None:
                raise ConnectionResetError("connection lost")
            self._framing.expect_body(request.content_length)
            self._pass_on()

    def switch_to_raw(self, source: RawInput) -> None:
        """Make this connection a raw stream: pass all further input to `source`, not to aiohttp.

        `source` first gets the bytes that the client has already sent after its upgrade request.
        """
        held, self._held = self._held, b""
        self.raw = source
        if self.on_raw is not None:
            self.on_raw()
        self._resume()
        if held:
            source.feed_data(held)
        if self._half_closed is not None:
            self._half_closed.cancel()
            source.feed_eof()

    def release(self) -> None:
        """Continue with the next request, because the current one was handled.

        If the client has sent its last request, the connection ends with the response.
        """
        self.request = None
        self._pass_on()
        if self._half_closed is not None and not self._messages and not self._held:
            self.close()

    def _pause(self) -> None:
        if self.transport is not None and not self.transport.is_closing():
            self.transport.pause_reading()

    def _resume(self) -> None:
        if not self._holding_paused:
            return
        self._holding_paused = False
        if self.transport is not None and not self.transport.is_closing():
            self.transport.resume_reading()

    def eof_received(self) -> Any:
        """Keep the connection open for a raw stream, or for a response that is about to begin."""
        if self.raw is not None:
            self.raw.feed_eof()
            return True
        left = self._received_at + HALF_CLOSED_SECONDS - self._loop.time()
        is_idle = self._waiter is not None and not self._waiter.done()
        is_streaming = self.request is not None and self.request.writer.output_size > 0
        if is_idle or is_streaming or left <= 0 or self.transport is None:
            return None
        self._half_closed = self._loop.call_later(left, self.transport.close)
        return True

    def connection_lost(self, exc: BaseException | None) -> None:
        """End the raw stream and run the callbacks of `when_lost` (called by the event loop)."""
        if self.request is None and self._body is not None and not self._body.is_eof():
            self.cancel()  # aiohttp would wait 10 s for the rest of the body, and so would a stop
        super().connection_lost(exc)
        if self.raw is not None:
            self.raw.feed_eof()
        self.abandon()

    def cancel(self) -> None:
        """Cancel the task that handles this connection's requests."""
        if self._task_handler is not None:
            self._task_handler.cancel()

    def abandon(self) -> None:
        """Run the callbacks of `when_lost`, so that work for this client stops."""
        callbacks, self.lost_callbacks = self.lost_callbacks, []
        for callback in callbacks:
            callback()


class RawInput:
    """The input of a raw stream. When too much of it waits, the socket is paused."""

    def __init__(self, transport: asyncio.Transport) -> None:
        self._transport = transport
        self._pieces: deque[bytes] = deque()
        self._bytes = 0
        self._paused = False
        self._ended = False
        self._wake = asyncio.Event()

    def feed_data(self, data: bytes) -> None:
        """Add data that has arrived (called by the connection)."""
        if data:
            self._pieces.append(bytes(data))
            self._bytes += len(data)
            self._wake.set()
            if self._bytes > _PENDING_BYTES_MAX and not self._paused:
                self._paused = True
                self._transport.pause_reading()

    def feed_eof(self) -> None:
        """Note that the client has finished sending."""
        self._ended = True
        self._wake.set()

    async def read(self) -> bytes:
        """Return the next bytes; empty at the end."""
        while not self._pieces:
            if self._ended:
                return b""
            self._wake.clear()
            await self._wake.wait()
        data = b"".join(self._pieces)
        self._pieces.clear()
        self._bytes = 0
        if self._paused:
            self._paused = False
            if not self._transport.is_closing():
                self._transport.resume_reading()
        return data


class Hijacked(web.StreamResponse):
    """What a request handler returns after a raw stream, because aiohttp expects a response.

    It sends nothing.
    """

    def __init__(self) -> None:
        super().__init__()
        self.force_close()

    async def prepare(self, request: web.BaseRequest) -> AbstractStreamWriter | None:
        """Do nothing: everything was already sent."""
        return None

    async def write_eof(self, data: bytes = b"") -> None:
        """Do nothing: everything was already sent."""


@contextlib.contextmanager
def when_lost(request: web.BaseRequest, callback: Callable[[], object]) -> Iterator[None]:
    """Call `callback` when the client's connection is lost during the `with` block."""
    handler = request.protocol
    callbacks = handler.lost_callbacks if isinstance(handler, Handler) else []
    callbacks.append(callback)
    try:
        yield
    finally:
        if callback in callbacks:
            callbacks.remove(callback)


async def join(request: web.BaseRequest, engine: Connection, head: Head) -> web.StreamResponse:
    """Send the engine's response `head` to the client, and then copy bytes between client and
    engine.

    Returns when both have finished sending, or the connection to one of them is lost.
    """
    handler = request.protocol
    transport = request.transport
    if transport is None or not isinstance(handler, Handler):
        engine.abort()
        return Hijacked()
    source = RawInput(transport)
    handler.switch_to_raw(source)
    transport.write(head.raw)
    try:
        with when_lost(request, engine.abort):
            async with Tasks() as tasks:
                upward = tasks.spawn(_to_engine(source, engine), "hijack-up")
                await _to_client(engine, request, transport)
                if transport.can_write_eof() and not transport.is_closing():
                    transport.write_eof()
                await asyncio.wait({upward}, timeout=LINGER_SECONDS)
    finally:
        await engine.close()
    return Hijacked()


async def _to_engine(source: RawInput, engine: Connection) -> None:
    try:
        while data := await source.read():
            engine.writer.write(data)
            await engine.writer.drain()
        if engine.writer.can_write_eof():
            engine.writer.write_eof()
    except OSError:
        # The engine has closed. The other direction sees that and ends, too.
        return


async def _to_client(
    engine: Connection, request: web.BaseRequest, transport: asyncio.Transport
) -> None:
    try:
        while data := await engine.reader.read(_PIECE_BYTES_MAX):
            if transport.is_closing():
                return
            transport.write(data)
            await request.writer.drain()
    except OSError:
        return
