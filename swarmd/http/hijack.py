"""Raw streams: connects a client with an engine byte by byte, after the HTTP headers.

Used for attach, exec, BuildKit sessions and all other upgrades. Each direction ends by itself
(half-close): a container may print long after its standard input has ended.
"""

from __future__ import annotations

import asyncio
import contextlib
import re
from collections import deque
from collections.abc import Callable, Iterator
from typing import Any

from aiohttp import EMPTY_PAYLOAD, web
from aiohttp.abc import AbstractStreamWriter

from swarmd.base.aio import Tasks
from swarmd.http.client import Connection, Head

# Maximum bytes read from one side that the other side has not taken yet. At the limit, reading
# pauses.
_PENDING_BYTES_MAX = 1 << 18
_PIECE_BYTES_MAX = 1 << 16
_UPGRADE_HEAD = re.compile(rb"[A-Z]+ [^ \r\n]+ HTTP/1\.[01]\r\n(?:[^\r\n]+\r\n)*\r\n")
_UPGRADE = re.compile(rb"\r\nupgrade:", re.I)
_LENGTH = re.compile(rb"\r\ncontent-length: *([0-9]+)", re.I)
# Maximum seconds that a client may keep sending after the engine has ended its side.
LINGER_SECONDS = 30.0
# Clients such as `nc` end their direction right after the request, and then read the response. That
# looks like a client that has gone, so the response gets only so many seconds from the request on.
HALF_CLOSED_SECONDS = 2.0
# Maximum bytes of the pipelined requests that wait behind a connection's next request.
PIPELINED_BYTES_MAX = 1 << 17
# Maximum bytes of a request's headers, as in nginx. aiohttp alone would accept 1 MB.
REQUEST_HEAD_BYTES_MAX = 1 << 15


class Handler(web.RequestHandler):
    """A client connection that can become a raw stream, and that reports when it is lost.

    Bytes after a request for an upgrade are held back until the engine has responded: aiohttp's
    parser would take them for the next request, or drop them. If the engine accepts, they belong to
    the raw stream, otherwise to the next request.
    """

    __slots__ = (
        "_body_left",
        "_half_closed",
        "_head_bytes",
        "_held",
        "_holding_paused",
        "_last_body",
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
        self._held: bytes | None = None
        self._body_left = 0
        self._last_body = EMPTY_PAYLOAD  # of the newest request whose head is complete
        self._head_bytes = 0  # received since the end of that body
        self._received_at = float("-inf")
        self._half_closed: asyncio.TimerHandle | None = None  # ends the connection
        self._holding_paused = False

    def data_received(self, data: bytes) -> None:
        """Pass data to the raw stream or to aiohttp, or keep it until an upgrade is decided."""
        if self.raw is not None:
            self.raw.feed_data(data)
            return
        self._received_at = self._loop.time()
        if self._held is None:
            end = _upgrade_end(data) if b"pgrade:" in data else None
            if end is None:
                self._parse(data)
                return
            self._held = b""
            self._body_left = end
        if self._body_left:
            part, data = data[: self._body_left], data[self._body_left :]
            self._body_left -= len(part)
            self._parse(part)
        if data:
            self._held += data
            if len(self._held) > _PENDING_BYTES_MAX and not self._holding_paused:
                self._holding_paused = True
                self._pause()

    def _parse(self, data: bytes) -> None:
        waiting, is_head = len(self._messages), self._last_body.is_eof()
        super().data_received(data)
        if len(self._messages) > waiting:
            self._last_body, self._head_bytes = self._messages[-1][1], 0
        elif is_head:
            self._head_bytes += len(data)
        self.limit_backlog()

    def limit_backlog(self) -> None:
        """End the connection if it holds too much input that no handler has counted yet.

        aiohttp reads and decompresses 32 requests ahead. Its flow control limits the body of the
        next request.
        """
        heads = [_header_bytes(head) for head, _ in self._messages]
        bodies = [body.total_bytes for _, body in self._messages]
        is_too_large = max([self._head_bytes, *heads]) > REQUEST_HEAD_BYTES_MAX
        if is_too_large or sum(heads[1:] + bodies[1:]) > PIPELINED_BYTES_MAX:
            while len(self._messages) > 1:  # aiohttp may have been woken for the first
                self._messages.pop()
            if self.transport is not None:
                self.transport.abort()

    def switch_to_raw(self, source: RawInput) -> None:
        """Make this connection a raw stream: pass all further input to `source`, not to aiohttp.

        `source` first gets the bytes that the client has already sent after its upgrade request.
        """
        held, self._held = self._held, None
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
        """Go on after a request was handled.

        aiohttp gets what came after an upgrade request, if the engine refused it. If the client
        has sent its last request, the connection ends with the response.
        """
        held, self._held = self._held, None
        if held is not None and self.raw is None and self.transport is not None:
            self._resume()
            if held:
                self._parse(held)
        if self._half_closed is not None and not self._messages:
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


def _header_bytes(head: object) -> int:
    headers = getattr(head, "raw_headers", ())  # a malformed request has none
    return sum(len(name) + len(value) for name, value in headers)


def _upgrade_end(data: bytes) -> int | None:
    """Return the length of the first request in `data`, with its body, if it asks for an upgrade.

    None if it does not, or if its headers are not complete.
    """
    found = _UPGRADE_HEAD.match(data)
    if found is None or _UPGRADE.search(found[0]) is None:
        return None
    length = _LENGTH.search(found[0])
    return found.end() + (int(length[1]) if length else 0)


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
