"""The connections from the web UI's server to the daemon.

Connections are used again: through ssh a new one starts a program on the other host, which takes
half a second there, and with TLS it costs a handshake.
"""

from __future__ import annotations

import asyncio
import socket
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import NamedTuple

from aiohttp import web

from swarmd.http.client import HEAD_BYTES_MAX, Connection, Dialer, Head, TcpClient, UnixClient

_NOUN = "the daemon"

ClientDialer = Callable[[web.BaseRequest], Awaitable[Dialer]]
"""Authenticates a browser's request, and returns a dialer whose calls have that client's rights.

Raises `HTTPError` for a client that is refused.
"""


class DaemonAddress(NamedTuple):
    """The address of the daemon behind the web UI: `unix://PATH` or `tcp://HOST:PORT`.

    With `tls`, TCP connections use TLS. If `dial` is given, it opens each connection instead.
    """

    url: str
    tls: ssl.SSLContext | None = None
    dial: Callable[[], socket.socket] | None = None

    def dialer(self) -> Dialer:
        """Return an object that connects to the daemon. No connection is made yet."""
        scheme, _, rest = self.url.partition("://")
        if self.dial is not None:
            return SocketDialer(self.url, self.dial)
        if scheme == "unix":
            return UnixClient(rest, _NOUN)
        return TcpClient(rest, _NOUN, self.tls, host=rest)


class SocketDialer(Dialer):
    """Connects to a daemon by a function that opens the sockets, for example through ssh."""

    def __init__(self, url: str, dial: Callable[[], socket.socket]) -> None:
        super().__init__(url, _NOUN)
        self._dial = dial

    async def connect(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """Open a socket to the daemon and return its streams. Raises `OSError`."""
        return await asyncio.open_unix_connection(sock=self._dial(), limit=HEAD_BYTES_MAX)


class PooledConnection(Connection):
    """A connection to the daemon that may serve several calls.

    `is_free` is true when the last response was read to its end, so that another call can follow.
    """

    is_free = False

    async def body(self, head: Head, *, empty: bool = False) -> AsyncIterator[bytes]:
        """Iterate over the body of a response as it arrives. Raises ConnectionError.

        At the end, sets `is_free`. `empty`: the response has no body, whatever its head says.
        """
        async for piece in super().body(head, empty=empty):
            yield piece
        empty = empty or head.status in (204, 304)
        if head.chunked and not empty:
            ended = await self.reader.readline() == b"\r\n"
        else:
            ended = empty or head.length is not None
        self.is_free = ended and (head.header("Connection") or "").lower() != "close"


class Daemon:
    """The daemon behind the web UI, with the idle connections to it."""

    def __init__(self, dialer: Dialer) -> None:
        self.dialer = dialer
        self._free: list[PooledConnection] = []  # at most as many as browsers had calls at a time

    @asynccontextmanager
    async def connection(self, *, new: bool) -> AsyncIterator[Connection]:
        """Yield a connection for one call. Raises a 503 `HTTPError` if the daemon is unreachable.

        A call that must not be sent twice needs a `new` connection: the daemon may be closing an
        old one.
        """
        connection = None if new else self._take()
        if connection is None:
            made = await self.dialer.open()
            connection = PooledConnection(made.reader, made.writer, made.noun)
        connection.is_free = False
        try:
            yield connection
        finally:
            if connection.is_free:
                self._free.append(connection)
            else:
                await connection.close()

    def _take(self) -> PooledConnection | None:
        """Return the idle connection that was used last, or None.

        Closes those that the daemon has closed.
        """
        while self._free:
            connection = self._free.pop()
            if not connection.reader.at_eof() and not connection.writer.is_closing():
                return connection
            connection.abort()
        return None

    def close(self) -> None:
        """Close the idle connections."""
        for connection in self._free:
            connection.abort()
