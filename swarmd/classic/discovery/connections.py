"""Limits on connections to the discovery service.

Everyone who reaches the port may create a cluster, so connections are counted when TCP accepts
them, before TLS. Clients that are slow on purpose are disconnected.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from msgspec import Struct
from msgspec.structs import replace

from swarmd.transport.connections.descriptors import DISCOVERY, share
from swarmd.transport.connections.limits import ConnectionLimiter
from swarmd.transport.http.connlimit import LimitedConnection


class ConnectionLimits(Struct, frozen=True):
    """Limits on the connections of one listener: in total, and from one network.

    Each node holds one connection, and one address may stand for many nodes.
    """

    connections_max: int = 2048
    per_address_max: int = 512  # IPv6: counted per /64
    request_seconds_max: float = 15.0  # until the first request's head has arrived, with TLS
    body_seconds_max: float = 10.0
    stalled_seconds_max: float = 15.0  # while the client does not read its response


def granted(limits: ConnectionLimits) -> ConnectionLimits:
    """Return `limits`, lowered to what this process's limit on open files allows."""
    return replace(
        limits,
        connections_max=share(DISCOVERY, limits.connections_max),
        per_address_max=share(DISCOVERY / 4, limits.per_address_max),
    )


class DiscoveryConnection(LimitedConnection):
    """A client connection, which is closed if the client is too slow."""

    def __init__(
        self,
        limiter: ConnectionLimiter[LimitedConnection],
        inner: asyncio.Protocol,
        limits: ConnectionLimits,
    ) -> None:
        super().__init__(limiter, inner)
        self._limits = limits
        self._timer: asyncio.TimerHandle | None = None
        self._stalled: asyncio.TimerHandle | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Count the connection, and start the time limit for its first request."""
        super().connection_made(transport)
        self._timer = self._later(self._limits.request_seconds_max, self._check)

    def pause_writing(self) -> None:
        """Start the time limit for a client that does not read."""
        if self._stalled is None:
            self._stalled = self._later(self._limits.stalled_seconds_max, self.drop)
        super().pause_writing()

    def resume_writing(self) -> None:
        """Stop the time limit, because the client reads again."""
        if self._stalled is not None:
            self._stalled.cancel()
            self._stalled = None
        super().resume_writing()

    def connection_lost(self, exc: Exception | None) -> None:
        """Stop the time limits, and count the connection as closed."""
        for timer in (self._timer, self._stalled):
            if timer is not None:
                timer.cancel()
        super().connection_lost(exc)

    def _later(self, seconds: float, act: Callable[[], None]) -> asyncio.TimerHandle:
        return asyncio.get_running_loop().call_later(seconds, act)

    def _check(self) -> None:
        """Close the connection if no request has arrived.

        After the first request, aiohttp's time limits apply.
        """
        if not self.has_asked:
            self.drop()
