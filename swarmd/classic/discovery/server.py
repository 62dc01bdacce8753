"""The discovery service: listens, answers requests, and deletes expired entries."""

from __future__ import annotations

import asyncio
import logging
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from msgspec import Struct

from swarmd.base.aio import SerialExecutor, Tasks
from swarmd.base.clock import Clock
from swarmd.base.entropy import Entropy
from swarmd.base.errors import InvalidArgument, SwarmError
from swarmd.classic.discovery.connections import ConnectionLimits, DiscoveryConnection, granted
from swarmd.classic.discovery.registry import TokenRegistry
from swarmd.classic.discovery.service import DiscoveryService
from swarmd.gocompat.hostport import split_address
from swarmd.transport.connections.descriptors import DISCOVERY, share
from swarmd.transport.connections.limits import ConnectionLimiter
from swarmd.transport.connections.tls import new_context
from swarmd.transport.http.connlimit import LimitedConnection
from swarmd.transport.http.origin import is_loopback
from swarmd.transport.http.server import RawServer
from swarmd.transport.http.tls import secured

log = logging.getLogger("discovery")

SWEEP_SECONDS = 600.0
# Longer than the default heartbeat of clients, so that they keep their connection.
KEEPALIVE_SECONDS = 75.0
# How long the rest of an unwanted request body is still accepted.
LINGER_SECONDS = 1.0
BACKLOG_MAX = 512
LINE_BYTES_MAX = 2048
FIELD_BYTES_MAX = 4096


class DiscoveryListen(Struct, frozen=True):
    """Address and certificate of the discovery service.

    Without a certificate it listens only on loopback, unless the operator allows more.
    """

    host: str
    port: int
    cert_file: str = ""
    key_file: str = ""
    insecure: bool = False


def parse_listen(
    text: str, cert_file: str = "", key_file: str = "", *, insecure: bool = False
) -> DiscoveryListen:
    """Read ADDR:PORT. Raises `InvalidArgument`, also for an address outside loopback without TLS.

    `insecure`: accept such an address.
    """
    try:
        host, port = split_address(text)
    except ValueError as error:
        raise InvalidArgument(f"{error}: expected ADDR:PORT") from None
    if bool(cert_file) != bool(key_file):
        raise InvalidArgument(
            "the discovery service's certificate and key must be specified together"
        )
    if not cert_file and not insecure and not is_loopback(host):
        raise InvalidArgument(
            f"{text}: outside loopback the discovery service needs a certificate and key: "
            "whoever overhears a token can list and join its cluster"
        )
    return DiscoveryListen(host, port, cert_file, key_file, insecure)


class DiscoveryServer:
    """Serves the discovery requests for one `TokenRegistry`."""

    def __init__(
        self,
        listen: DiscoveryListen,
        path: Path,
        clock: Clock,
        entropy: Entropy,
        connection_limits: ConnectionLimits | None = None,
    ) -> None:
        self._listen = listen
        self._connection_limits = granted(connection_limits or ConnectionLimits())
        self.limiter = ConnectionLimiter[LimitedConnection](
            self._connection_limits.connections_max,
            self._connection_limits.per_address_max,
            lambda connection: connection.is_idle,
        )
        self._registry = TokenRegistry(path, entropy)
        self._clock = clock
        self.port = 0  # the actual port, once serving

    async def run(self, ready: asyncio.Event) -> None:
        """Listen, set `ready`, serve. Raises `SwarmError` or `OSError` if it cannot listen.

        If the file with the clusters fails, requests are refused until it works again.
        """
        async with self._opened() as executor, Tasks() as tasks:
            body_seconds = self._connection_limits.body_seconds_max
            service = DiscoveryService(self._registry, executor, self._clock, body_seconds)
            server = RawServer(
                service.handle,
                keepalive_timeout=KEEPALIVE_SECONDS,
                lingering_time=LINGER_SECONDS,
                max_line_size=LINE_BYTES_MAX,
                max_field_size=FIELD_BYTES_MAX,
            )
            factory = secured(server, _context(self._listen))
            listener = await asyncio.get_running_loop().create_server(
                lambda: DiscoveryConnection(self.limiter, factory(), self._connection_limits),
                self._listen.host or None,
                self._listen.port,
                # The event loop accepts up to this many at once, before any is counted.
                backlog=share(DISCOVERY, BACKLOG_MAX),
            )
            try:
                self.port = listener.sockets[0].getsockname()[1]
                tasks.spawn(self._sweep_often(executor), "discovery-sweep")
                ready.set()
                await asyncio.Event().wait()
            finally:
                listener.close()
                await server.shut_down()

    @asynccontextmanager
    async def _opened(self) -> AsyncIterator[SerialExecutor]:
        executor = SerialExecutor("discovery")
        try:
            await self._sweep(executor)
            yield executor
        finally:
            # Closed in the executor's own thread, after the calls that are still queued.
            await executor.run(self._registry.close)
            executor.close()

    async def _sweep_often(self, executor: SerialExecutor) -> None:
        while True:
            await asyncio.sleep(SWEEP_SECONDS)
            await self._sweep(executor)

    async def _sweep(self, executor: SerialExecutor) -> None:
        try:
            await executor.run(lambda: self._registry.sweep(self._clock.now()))
        except SwarmError as error:
            log.error("%s; the service refuses requests until the file can be used", error)


def _context(listen: DiscoveryListen) -> ssl.SSLContext | None:
    if not listen.cert_file:
        return None
    context = new_context(ssl.PROTOCOL_TLS_SERVER)
    try:
        context.load_cert_chain(listen.cert_file, listen.key_file)
    except OSError as error:  # also ssl.SSLError; OpenSSL does not name the file
        raise SwarmError(
            f"discovery: {listen.cert_file} with {listen.key_file}: {error.strerror or error}"
        ) from error
    return context
