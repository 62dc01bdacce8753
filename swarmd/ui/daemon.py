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

from swarmd.transport.http.client import HEAD_BYTES_MAX, Connection, Dialer, TcpClient, UnixClient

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


class Daemon:
    """The daemon behind the web UI, with the idle connections to it."""

    def __init__(self, dialer: Dialer) -> None:
        self.dialer = dialer
        self._free: list[Connection] = []  # at most as many as browsers had calls at a time

    @asynccontextmanager
    async def connection(self, *, new: bool) -> AsyncIterator[Connection]:
        """Yield a connection for one call. Raises a 503 `HTTPError` if the daemon is unreachable.

        A call that must not be sent twice needs a `new` connection: the daemon may be closing an
        old one.
        """
        connection = (None if new else self._take()) or await self.dialer.open()
        try:
            yield connection
        finally:
            if connection.is_reusable:
                self._free.append(connection)
            else:
                await connection.close()

    def _take(self) -> Connection | None:
        """Return the idle connection that was used last, or None.

        Closes those that the daemon has closed.
        """
        while self._free:
            connection = self._free.pop()
            if connection.is_reusable:
                return connection
            connection.abort()
        return None

    def close(self) -> None:
        """Close the idle connections."""
        for connection in self._free:
            connection.abort()
