"""Limits the share of the event loop that untrusted connections get.

A TLS handshake costs a millisecond, and a thousand clients can begin one at the same moment. Done
in one iteration of the event loop, they would stop Raft's heartbeats.
"""

from __future__ import annotations

import asyncio
import time
from collections import deque
from collections.abc import Callable
from typing import cast

from swarmd.base.ratelimit import TokenBucket

BURST_MILLISECONDS = 20
MILLISECONDS_PER_SECOND = 500
# No piece of work takes longer, unless the whole process was paused meanwhile.
CHARGE_MILLISECONDS_MAX = 100
# Bytes that are read from a throttled connection at a time, by default: one TLS record.
THROTTLED_READ_BYTES = 17 << 10
# The same for workers, which send logs and volumes: the four records that gRPC writes at a time.
WORKER_READ_BYTES = 4 * THROTTLED_READ_BYTES


class Throttle:
    """A token bucket of event loop time. While it is empty, work waits; clients take turns."""

    def __init__(self, read_bytes: int = THROTTLED_READ_BYTES) -> None:
        """`read_bytes` is the most that is read from a connection for one piece of work."""
        self.read_bytes = read_bytes
        self._bucket = TokenBucket(BURST_MILLISECONDS, MILLISECONDS_PER_SECOND)
        self._waiting: dict[str, deque[Callable[[], None]]] = {}  # the next client comes first

    def run(self, client: str, work: Callable[[], None]) -> bool:
        """Call `work` now and return True, or call it later and return False.

        `client` is a node id or `network_of(address)`. Its work is done in order.
        """
        now = asyncio.get_running_loop().time()
        if not self._waiting:
            if not self._bucket.wait_seconds(now):
                self._charge(work, now)
                return True
            self._wake_later(now)
        self._waiting.setdefault(client, deque()).append(work)
        return False

    def _charge(self, work: Callable[[], None], now: float) -> None:
        begun = time.perf_counter()
        try:
            work()
        finally:
            milliseconds = (time.perf_counter() - begun) * 1000
            self._bucket.take(now, amount=min(milliseconds, CHARGE_MILLISECONDS_MAX))

    def _wake_later(self, now: float) -> None:
        seconds = self._bucket.wait_seconds(now) + 0.001  # timers may round down to milliseconds
        asyncio.get_running_loop().call_later(seconds, self._wake)

    def _wake(self) -> None:
        now = asyncio.get_running_loop().time()
        try:
            while self._waiting and not self._bucket.wait_seconds(now):
                client = next(iter(self._waiting))
                queue = self._waiting.pop(client)
                work = queue.popleft()
                if queue:
                    self._waiting[client] = queue
                self._charge(work, now)
        finally:
            if self._waiting:
                self._wake_later(now)


class ThrottledProtocol(asyncio.BufferedProtocol):
    """Passes received data to the protocol `inner` when a `Throttle` allows it.

    Meanwhile further data stays in the kernel. `select` returns the throttle and the client's name
    for the next data, or None for no limit. The connections of one event loop may share `buffer`.
    """

    def __init__(
        self,
        inner: asyncio.Protocol,
        select: Callable[[], tuple[Throttle, str] | None],
        buffer: memoryview,
    ) -> None:
        self._inner, self._select, self._buffer = inner, select, buffer
        self._pending = b""
        self._paused = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Tell `inner`."""
        self._transport = cast(asyncio.Transport, transport)
        self._inner.connection_made(transport)

    def get_buffer(self, sizehint: int) -> memoryview:
        """Return the memory for the next read."""
        selected = self._select()
        return self._buffer if selected is None else self._buffer[: selected[0].read_bytes]

    def buffer_updated(self, nbytes: int) -> None:
        """Deliver the bytes that were read, or keep them and stop reading."""
        is_queued = bool(self._pending)
        self._pending += self._buffer[:nbytes]
        selected = self._select()
        if selected is None:
            self._deliver()
        elif is_queued or not selected[0].run(selected[1], self._deliver):
            self._paused = True
            self._transport.pause_reading()

    def _deliver(self) -> None:
        data, self._pending = self._pending, b""
        if not data or self._transport.is_closing():
            return
        if self._paused:
            self._paused = False
            self._transport.resume_reading()  # first, because `inner` may pause it again
        self._inner.data_received(data)

    def eof_received(self) -> bool | None:
        """Tell `inner`."""
        self._deliver()
        return self._inner.eof_received()

    def connection_lost(self, exc: Exception | None) -> None:
        """Tell `inner`."""
        self._pending = b""
        self._inner.connection_lost(exc)

    def pause_writing(self) -> None:
        """Tell `inner`."""
        self._inner.pause_writing()

    def resume_writing(self) -> None:
        """Tell `inner`."""
        self._inner.resume_writing()
