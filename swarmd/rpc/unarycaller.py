"""Calls between managers: unary calls use our own HTTP/2, directly on the TLS connection.

Raft messages, and calls that followers forward to the leader, are unary. There are many of them
every second. Here a call needs a future and a timer, but no task and no second connection within
the process.

The few streams (snapshots, forwarded streams) use a `WireCaller` to the same address. It is
created, and gRPC's library loaded, with the first stream.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncIterable, AsyncIterator, Callable
from contextlib import aclosing
from typing import TYPE_CHECKING, Any

from google.protobuf.message import Message

from swarmd.base.clock import Clock
from swarmd.base.errors import DeadlineExceeded, SwarmError
from swarmd.rpc import methods
from swarmd.rpc.dialled import Dialled, open_link
from swarmd.rpc.http2 import response
from swarmd.rpc.http2.call import TIMER_SECONDS_MAX
from swarmd.rpc.http2.exchange import DEADLINE, Exchange
from swarmd.rpc.http2.messages import framed
from swarmd.rpc.http2.outgoing import Outgoing, disconnected
from swarmd.rpc.http2.plain import PlainEnd
from swarmd.rpc.peer import ClosedHere, Metadata
from swarmd.rpc.reconnect import CLOSING, Reconnecting
from swarmd.rpc.streams import as_generator
from swarmd.rpc.tls import Credentials

if TYPE_CHECKING:
    from swarmd.rpc.wirecaller import WireCaller


class UnaryCaller(Reconnecting["_Connection"]):
    """A client for calls to another manager, fast for unary calls.

    Made by `client.dial_manager`.
    """

    def __init__(
        self,
        addr: str,
        credentials: Credentials,
        server_name: str,
        timeout: float,
        clock: Clock,
    ) -> None:
        super().__init__(addr, credentials, server_name, timeout, clock)
        self._streaming: WireCaller | None = None

    async def unary(
        self,
        method: str,
        request: Message,
        *,
        timeout: float | None = None,
        metadata: Metadata = (),
    ) -> Any:
        """Send one message and return the answer."""
        found = methods.find(method)
        self._calls += 1
        try:
            connection = self._connection
            if connection is None or not connection.usable:
                connection, timeout = await self._connection_in_time(timeout)
            block = response.head(found.path, self._authority)
            if metadata:
                block += response.metadata_fields(metadata)
            raw = await connection.call(block, request.SerializeToString(), timeout)
        finally:
            self._calls -= 1
            if self._retiring and not self._calls:
                await self.close()
        return found.parse(raw)

    async def server_stream(
        self,
        method: str,
        request: Message,
        *,
        timeout: float | None = None,
        metadata: Metadata = (),
    ) -> AsyncIterator[Any]:
        """Send one message and iterate over the answers; `aclose()` cancels the call."""
        async with self._under_way():
            answers = self._streams().server_stream(
                method, request, timeout=timeout, metadata=metadata
            )
            async with aclosing(as_generator(answers)) as open_answers:
                async for answer in open_answers:
                    yield answer

    async def client_stream(
        self,
        method: str,
        requests: AsyncIterable[Any],
        *,
        timeout: float | None = None,
        metadata: Metadata = (),
    ) -> Any:
        """Send all of `requests` and return the one answer."""
        async with self._under_way():
            return await self._streams().client_stream(
                method, requests, timeout=timeout, metadata=metadata
            )

    async def close(self) -> None:
        """Close the connections; calls in progress fail. May be called twice."""
        await super().close()
        if self._streaming is not None:
            await self._streaming.close()

    def _streams(self) -> WireCaller:
        """Return the client for calls with streams. It connects when the first of them is made."""
        self._check_open()
        if self._streaming is None:
            from swarmd.rpc.wirecaller import WireCaller

            self._streaming = WireCaller(
                self.addr,
                self.credentials,
                self._server_name,
                self._timeout,
                self._clock,
            )
        return self._streaming

    async def _connection_in_time(self, timeout: float | None) -> tuple[_Connection, float | None]:
        """Connect, and return the connection together with the time that is left of `timeout`."""
        if timeout is None:
            return await self._get_connection(), None
        loop = asyncio.get_running_loop()
        end = loop.time() + timeout
        connection = await self._get_connection(timeout)
        return connection, end - loop.time()

    async def _open(self) -> _Connection:
        link = await open_link(self.addr, self.credentials, self._server_name, self._clock)
        return _Connection(link)


class _Connection(PlainEnd[Outgoing]):
    """A connection to the server. Implements `reconnect.ClientConnection` and `link.Partner`."""

    __slots__ = ("link",)

    def __init__(self, link: Dialled) -> None:
        super().__init__(link, Outgoing())
        self.link = link
        link.attach(self)
        self._flush()

    @property
    def usable(self) -> bool:
        """False once the connection has ended, or its server has sent GOAWAY."""
        return not self.link.closing and self._protocol.usable

    @property
    def lost(self) -> bool:
        """True once the connection has ended."""
        return self.link.closing

    async def call(self, block: bytes, message: bytes, timeout: float | None) -> bytes | None:
        """Make one call; return the answer's message, or None if it succeeded without one.

        `block` is the encoded headers of the request.
        """
        loop = self._loop
        answer: asyncio.Future[bytes | None] = loop.create_future()
        timer, deadline = None, None
        if timeout is not None:
            if timeout <= 0:
                raise DeadlineExceeded(DEADLINE)
            # In whole milliseconds, so that calls have the same headers, which are read faster.
            block += response.timeout_field(math.ceil(timeout * 1000) / 1000)
            deadline = loop.time() + timeout
        exchange = self._protocol.ask(answer, block, framed(message), deadline)
        if timeout is not None and timeout < TIMER_SECONDS_MAX:
            timer = loop.call_later(timeout, self._expired, exchange)
        self.kick()
        try:
            return await answer
        finally:
            if timer is not None:
                timer.cancel()
            if answer.cancelled():
                exchange.withdraw()
                self.kick()

    async def close(self) -> None:
        """Close the connection; calls in progress fail with `ClosedHere`."""
        self._end(_closed_here)
        self.link.finish()

    def finish(self) -> None:
        """Fail the calls in progress, because the connection has ended (called by `TlsLink`)."""
        reason = self.link.reason
        self._end(lambda: disconnected(reason))

    def _end(self, why: Callable[[], SwarmError]) -> None:
        self._protocol.why = why
        self._protocol.lost()

    def _expired(self, exchange: Exchange) -> None:
        exchange.expire()
        self.kick()

    def _flush(self) -> None:
        super()._flush()
        if not self._protocol.usable and not self._protocol.streams:
            self.link.finish()  # after GOAWAY, the last call has ended


def _closed_here() -> SwarmError:
    return ClosedHere(CLOSING)
