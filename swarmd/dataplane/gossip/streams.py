"""Gossip messages over TCP: one encrypted message per connection, and perhaps a response."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable
from typing import cast

from swarmd.base.ratelimit import LogThrottle
from swarmd.dataplane.gossip import limits
from swarmd.dataplane.gossip.errors import BadMessage
from swarmd.dataplane.gossip.keys import OVERHEAD, KeyRing
from swarmd.dataplane.gossip.wire import ENCRYPTED, Ack, Address, Ping, read_stream, write
from swarmd.transport.connections.limits import ConnectionLimiter, network_of, peer_of

log = logging.getLogger(__name__)
log.addFilter(LogThrottle())

_HEAD = 5


def sealed(keys: KeyRing, text: bytes) -> bytes:
    """Encrypt a message and add its length, as it is sent over the connection."""
    head = bytes((ENCRYPTED,)) + (len(text) + OVERHEAD).to_bytes(4, "big")
    return head + keys.seal(text, head)


def opened(keys: KeyRing, data: bytes) -> bytes:
    """Decrypt a message that `sealed` has made. Raises `BadMessage`."""
    return keys.open(data[_HEAD:], data[:_HEAD])


def length(head: bytes) -> int:
    """Return how many bytes follow the first five (`head`) of a message. Raises `BadMessage`."""
    size = int.from_bytes(head[1:_HEAD], "big")
    if head[0] != ENCRYPTED or not OVERHEAD < size <= limits.STREAM_MAX_BYTES:
        raise BadMessage("no encrypted message, or a too long one")
    return size


async def exchange(to: Address, data: bytes, *, expects_response: bool) -> bytes:
    """Connect to a node and send it an encrypted message.

    Returns its encrypted response, or b"" if none is expected. Raises `OSError`, `TimeoutError`,
    `EOFError`, `BadMessage`.
    """
    async with asyncio.timeout(limits.STREAM_SECONDS):
        reader, writer = await asyncio.open_connection(to.ip, to.port)
        try:
            writer.write(data)
            await writer.drain()
            if not expects_response:
                return b""
            head = await reader.readexactly(_HEAD)
            return head + await reader.readexactly(length(head))
        finally:
            writer.close()


async def is_reachable(addresses: Iterable[Address], keys: KeyRing) -> bool:
    """Return whether a node that has these keys answers at one of these addresses."""
    for address in addresses:
        try:
            response = await exchange(
                address, sealed(keys, write(Ping(1, ""))), expects_response=True
            )
            if isinstance(read_stream(opened(keys, response)), Ack):
                return True
        except (OSError, TimeoutError, EOFError, BadMessage) as error:
            log.debug("no gossip at %s: %r", address.ip, error)
    return False


class Streams:
    """The open TCP connections with incoming messages.

    `serve` is called with each connection once its message is complete, and must call
    `Incoming.finish` when the message is handled. Until then the bytes are counted and the
    connection keeps its place, even if the sender has closed it. If the connection is dropped
    meanwhile, the message is emptied, which frees its memory.
    """

    def __init__(self, serve: Callable[[Incoming, bytearray], None]) -> None:
        self.serve = serve
        self.limiter = ConnectionLimiter[Incoming](limits.STREAMS_MAX, limits.STREAMS_MAX // 2)
        self.unfinished = 0
        """Bytes of messages that are incomplete or not yet handled."""

    def make(self) -> Incoming:
        """Create the protocol of a new connection."""
        return Incoming(self)

    def received(self, size: int) -> None:
        """Count received bytes. At the limit, the connection with the most bytes is closed."""
        self.unfinished += size
        if self.unfinished > limits.UNFINISHED_MAX_BYTES:
            log.warning("too many bytes of unfinished gossip messages: the longest is dropped")
            max(self.limiter, key=lambda stream: stream.size).drop()


class Incoming(asyncio.Protocol):
    """A connection with one incoming message. It is closed after the response, if there is one."""

    def __init__(self, streams: Streams) -> None:
        self._streams = streams
        self._transport: asyncio.Transport | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._data = bytearray()
        self.ip = ""
        """The sender's address."""
        self._wanted = _HEAD
        self._is_served = False
        self._is_lost = False

    @property
    def size(self) -> int:
        """Number of bytes received and not yet handled."""
        return len(self._data)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Register the connection; at the limit another is closed (called by the event loop)."""
        self._transport = cast(asyncio.Transport, transport)
        self.ip, _ = peer_of(transport) or ("", 0)
        dropped = self._streams.limiter.enter(self, network_of(self.ip))
        if dropped is not None:
            log.warning("%d gossip connections are open: one is closed", len(self._streams.limiter))
            dropped.drop()
        loop = asyncio.get_running_loop()
        self._timer = loop.call_later(limits.STREAM_SECONDS, self.drop)

    def data_received(self, data: bytes) -> None:
        """Collect the message (called by the event loop)."""
        if not self._wanted:
            return  # ignore everything after the first message
        self._data += data
        self._streams.received(len(data))
        try:
            if self._wanted == _HEAD and len(self._data) >= _HEAD:
                self._wanted = _HEAD + length(bytes(self._data[:_HEAD]))
        except BadMessage as error:
            log.warning("a gossip connection is closed: %s", error)
            self.drop()
            return
        if self._wanted > _HEAD and len(self._data) >= self._wanted:
            self._streams.unfinished -= len(self._data) - self._wanted
            del self._data[self._wanted :]
            self._wanted = 0
            self._is_served = True
            self._streams.serve(self, self._data)

    def connection_lost(self, error: Exception | None) -> None:
        """Remove the connection from the list (called by the event loop)."""
        self._wanted = 0
        self._is_lost = True
        if not self._is_served:
            self._release()

    def finish(self, response: bytes) -> None:
        """Send the encrypted `response`, unless it is empty, and close the connection."""
        self._is_served = False
        self._release()
        if self._transport is not None and not self._transport.is_closing():
            if response:
                self._transport.write(response)
            self._transport.close()

    def drop(self) -> None:
        """Abort the connection. Its message is not handled, unless that has begun."""
        self._wanted = 0
        self._is_served = False
        self._release()
        if self._transport is not None:
            self._transport.abort()

    def _release(self) -> None:
        self._streams.unfinished -= len(self._data)
        self._data.clear()
        if self._is_lost:
            self._streams.limiter.leave(self)
            if self._timer is not None:
                self._timer.cancel()
