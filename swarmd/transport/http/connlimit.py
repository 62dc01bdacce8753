"""Limits how many clients are connected to a REST listener.

At the limit, a connection without a request is closed for the new one: the oldest of the address
that has the most. So idle connections can neither lock clients out nor use up the open files.
"""

from __future__ import annotations

import asyncio
import logging
import ssl
from collections.abc import Callable
from contextlib import AsyncExitStack
from typing import Any, cast

from swarmd.base.errors import invariant
from swarmd.base.ratelimit import LogThrottle
from swarmd.transport.connections.limits import ConnectionLimiter, network_of, peer_of
from swarmd.transport.http.hijack import Handler
from swarmd.transport.http.tls import TLSLayer, secured_by

# At most one line a minute, even if a client takes all connections on purpose.
log = logging.getLogger("http.connlimit")
log.addFilter(LogThrottle())


def limited(
    factory: Callable[[], asyncio.Protocol], clients_max: int, per_address_max: int
) -> Callable[[], asyncio.Protocol]:
    """Return a factory of protocols, like `factory`, that limits the number of connections.

    At most `clients_max` are open in all, and `per_address_max` from one address. For a further
    connection, another one is closed.
    """
    limiter = ConnectionLimiter[LimitedConnection](
        clients_max, per_address_max, lambda connection: connection.is_idle
    )
    return lambda: LimitedConnection(limiter, factory())


async def listen_mutual(
    stack: AsyncExitStack,
    server: Callable[[], asyncio.Protocol],
    context: Callable[[], ssl.SSLContext],
    clients_max: int,
    per_address_max: int,
    **where: Any,
) -> asyncio.Server:
    """Listen with mutual TLS and the limits of `limited` until `stack` closes. Raises `OSError`.

    `context` returns the settings for a new connection. `where` is for `create_server`.
    """

    def checked() -> ssl.SSLContext:
        made = context()
        invariant(made.verify_mode == ssl.CERT_REQUIRED, "a handshake must prove a certificate")
        return made

    factory = limited(secured_by(server, checked), clients_max, per_address_max)
    listener = await asyncio.get_running_loop().create_server(factory, **where)
    stack.callback(listener.close)
    return listener


class LimitedConnection(asyncio.Protocol):
    """A client connection that counts towards the limit; the protocol `inner` serves it."""

    def __init__(
        self, limiter: ConnectionLimiter[LimitedConnection], inner: asyncio.Protocol
    ) -> None:
        self._limiter = limiter
        self._inner = inner
        self._transport: asyncio.Transport | None = None

    @property
    def is_idle(self) -> bool:
        """True while no request is being answered."""
        return self._handler.request is None

    @property
    def has_asked(self) -> bool:
        """True once a request has arrived."""
        return self._handler.asked

    @property
    def _handler(self) -> Handler:
        inner = self._inner.app if isinstance(self._inner, TLSLayer) else self._inner
        return cast(Handler, inner)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Count the connection, and close another one at the limit (called by the event loop)."""
        self._transport = cast(asyncio.Transport, transport)
        ip, _ = peer_of(transport) or ("", 0)
        dropped = self._limiter.enter(self, network_of(ip))
        if dropped is not None:
            log.warning("%d connections are open: the oldest is closed", len(self._limiter))
            dropped.drop()
        self._inner.connection_made(transport)

    def drop(self) -> None:
        """Close the connection immediately, to make room for a new client at the limit."""
        if self._transport is not None:
            self._transport.abort()

    def connection_lost(self, exc: Exception | None) -> None:
        """Stop counting the connection (called by the event loop)."""
        self._limiter.leave(self)
        self._inner.connection_lost(exc)

    def data_received(self, data: bytes) -> None:
        """Pass the data on to `inner`, the protocol that serves the client."""
        self._inner.data_received(data)

    def eof_received(self) -> bool | None:
        """Tell `inner`, the protocol that serves the client, that the input has ended."""
        return self._inner.eof_received()

    def pause_writing(self) -> None:
        """Tell `inner`, the protocol that serves the client, to stop writing."""
        self._inner.pause_writing()

    def resume_writing(self) -> None:
        """Tell `inner`, the protocol that serves the client, that it can write again."""
        self._inner.resume_writing()
