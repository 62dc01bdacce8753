"""Counts the memory that each worker holds in this manager, over all its connections and calls.

gRPC limits each message and each connection, but not their sum, and it does not say what it has
buffered. So a `FrameMeter` estimates that from the frames that the listener relays, and the
handlers add the messages that they hold. All amounts are bytes of this process's memory.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from weakref import WeakValueDictionary

from msgspec import Struct

from swarmd.base.errors import ResourceExhausted
from swarmd.transport.rpc import frames

TOO_MUCH_MEMORY = "this node holds too much of the manager's memory"
# The buffers of TLS, of the relay and of gRPC, if the worker reads nothing.
CONNECTION_BYTES = 512 << 10
# A call in gRPC and the task of its handler, as measured with grpcio 1.86.
CALL_BYTES = 32 << 10
FRAME_BYTES = 64
# A message up to this size, such as terminal output or a log line, never waits for other streams.
SMALL_MESSAGE_BYTES = 4 << 10
# What a worker abandons is not freed at once: a cancelled call still waits for the event loop.
RELEASE_SECONDS = 5.0

_PREFIX_BYTES = 5  # of a gRPC message: a flag, and its length


class Account:
    """The memory of one worker. Above `bytes_max`, all its connections are closed."""

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self._bytes = 0
        self._request_bytes = 0
        self._responses: list[int] = []
        self._released = asyncio.Event()
        self.closers: set[Callable[[str], None]] = set()
        """For each of its connections, a function that closes it. It takes the reason."""

    def charge(self, amount: int) -> bool:
        """Count `amount`, which may be negative. Returns False if it has exceeded the limit."""
        self._bytes += amount
        # The swarm decides how large a node's assignments are, so one response is always allowed.
        if amount <= 0 or self._bytes - max(self._responses, default=0) <= self._bytes_max:
            return True
        for close in list(self.closers):
            close(TOO_MUCH_MEMORY)
        return False

    def release_later(self, amount: int) -> None:
        """Stop counting `amount` after `RELEASE_SECONDS`."""
        if amount:
            asyncio.get_running_loop().call_later(RELEASE_SECONDS, self.charge, -amount)

    @contextmanager
    def holding(self, amount: int) -> Iterator[None]:
        """Count `amount` during the block. Raises `ResourceExhausted` above the limit."""
        try:
            if not self.charge(amount):
                raise ResourceExhausted(TOO_MUCH_MEMORY)
            yield
        finally:
            self.charge(-amount)

    @contextmanager
    def holding_response(self, amount: int) -> Iterator[None]:
        """Like `holding`, for a response that the worker has not read yet."""
        self._responses.append(amount)
        try:
            with self.holding(amount):
                yield
        finally:
            self._responses.remove(amount)

    @contextmanager
    def holding_request(self, amount: int) -> Iterator[None]:
        """Like `holding`, for a streamed request that has not been passed on yet."""
        self._request_bytes += amount
        try:
            with self.holding(amount):
                yield
        finally:
            self._request_bytes -= amount
            self._released.set()

    async def wait_for_capacity(self, size: int) -> None:
        """Delay a message of `size` bytes while held requests use a sixth of the limit.

        A client that reads logs slowly then slows down the worker's streams, instead of pushing the
        worker over its limit.
        """
        while size > SMALL_MESSAGE_BYTES and self._request_bytes > self._bytes_max // 6:
            self._released.clear()
            await self._released.wait()


class Accounts:
    """The accounts of the workers, by node id. Each lasts while anything refers to it."""

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self._by_node: WeakValueDictionary[str, Account] = WeakValueDictionary()

    def of(self, node_id: str) -> Account:
        """Return the account of a worker."""
        return self._by_node.get(node_id) or self._by_node.setdefault(
            node_id, Account(self._bytes_max)
        )


class _Stream(Struct):
    charged: int = 0
    unread: int = 0  # received since gRPC last asked for more, which it does when a handler reads
    is_awaited: bool = False  # gRPC has asked for more, so a handler takes the current message
    unfinished: int = 0  # received of the current message
    prefix: bytes = b""  # of the current message, while it is incomplete
    missing: int = 0  # of the current message, after its prefix

    def receive(self, data: memoryview) -> None:
        self.unread += len(data) + FRAME_BYTES
        self.unfinished += FRAME_BYTES
        while data:
            if self.missing:
                size = min(self.missing, len(data))
                self.missing -= size
            else:
                size = _PREFIX_BYTES - len(self.prefix)
                self.prefix += data[:size]
                if len(self.prefix) == _PREFIX_BYTES:
                    self.prefix, self.missing = b"", int.from_bytes(self.prefix[1:])
            data = data[size:]
            self.unfinished += size
            if not self.missing and not self.prefix:
                self.unread = len(data) if self.is_awaited else self.unread
                self.unfinished, self.is_awaited = 0, False


class FrameMeter:
    """Charges to a worker's account what gRPC holds for one of its connections.

    That is an amount for each open stream, and the data on it that no handler has got yet. The
    meter only looks at the bytes; gRPC interprets them, and ends a connection that breaks a rule.
    """

    def __init__(self, account: Account, close: Callable[[str], None]) -> None:
        """`close` closes the connection, and takes the reason. It may be called at once."""
        self._account, self._close = account, close
        self._received = frames.FrameScanner(frames.PREFACE_BYTES)
        self._sent = frames.FrameScanner(0)
        self._streams: dict[int, _Stream] = {}
        account.closers.add(close)
        account.charge(CONNECTION_BYTES)

    def received(self, data: bytes) -> None:
        """Count decrypted bytes from the worker, before gRPC gets them."""
        self._received.feed(data, self._on_received, self._on_data)

    def sent(self, data: bytes) -> None:
        """Look at bytes from gRPC to the worker."""
        self._sent.feed(data, self._on_sent)

    def closed(self) -> None:
        """Release all that was charged. Call this exactly once, when the connection has ended."""
        self._account.closers.discard(self._close)
        self._account.charge(-CONNECTION_BYTES)
        self._account.release_later(sum(stream.charged for stream in self._streams.values()))

    def _on_received(self, kind: int, flags: int, stream_id: int) -> None:
        if kind == frames.HEADERS and stream_id not in self._streams:
            self._update(self._streams.setdefault(stream_id, _Stream()))
        elif kind == frames.RST_STREAM and stream_id in self._streams:
            self._account.release_later(self._streams.pop(stream_id).charged)
        elif kind == frames.DATA and flags & frames.PADDED:  # it would hide where messages end
            self._close("padded data, which gRPC does not support")

    def _on_data(self, stream_id: int, data: memoryview) -> None:
        if (stream := self._streams.get(stream_id)) is not None:
            stream.receive(data)
            self._update(stream)

    def _on_sent(self, kind: int, flags: int, stream_id: int) -> None:
        if stream_id not in self._streams:
            return
        if kind == frames.RST_STREAM or (kind == frames.HEADERS and flags & frames.END_STREAM):
            self._account.charge(-self._streams.pop(stream_id).charged)
        elif kind == frames.WINDOW_UPDATE:
            stream = self._streams[stream_id]
            stream.unread, stream.is_awaited = 0, True
            self._update(stream)

    def _update(self, stream: _Stream) -> None:
        before, stream.charged = stream.charged, CALL_BYTES + max(stream.unread, stream.unfinished)
        self._account.charge(stream.charged - before)
