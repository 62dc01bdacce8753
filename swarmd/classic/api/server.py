"""The listeners of `swarm manage`: TCP, with TLS if that is configured, and unix sockets."""

from __future__ import annotations

import asyncio
import logging
import ssl
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack

from swarmd.base.errors import InvalidArgument
from swarmd.classic.api.app import ClassicAPI
from swarmd.gocompat.hostport import split_address
from swarmd.transport.connections import descriptors
from swarmd.transport.connections.descriptors import share
from swarmd.transport.http.connlimit import limited
from swarmd.transport.http.origin import OriginCheck, is_loopback
from swarmd.transport.http.server import RawServer
from swarmd.transport.http.tls import secured
from swarmd.transport.http.unixsocket import listen_unix

log = logging.getLogger("classic")

Factory = Callable[[], asyncio.Protocol]

# How many connections may wait to be accepted.
BACKLOG_MAX = 512
# Maximum connections to the unix sockets, and as many again to the TCP addresses; fewer where the
# system grants few open files. When full, the oldest one without a request is closed.
CLIENTS_MAX = 1024


class ClassicServer:
    """Serves one `ClassicAPI` until cancelled."""

    def __init__(
        self, api: ClassicAPI, hosts: Sequence[str], context: ssl.SSLContext | None
    ) -> None:
        """`hosts` are [tcp://]ADDR:PORT or unix://PATH. Raises `InvalidArgument`.

        `context`: the settings for TLS over TCP; None for no TLS.
        """
        self._api = api
        self._listens = [parse_host(host) for host in hosts]
        self._context = context
        if context is None:
            names = {host.lower() for kind, host, _ in self._listens if kind == "tcp"}
            api.origin_check = OriginCheck(frozenset(names))
            if api.cors and names:
                log.warning("--api-enable-cors has no effect without TLS: web pages are refused")
        elif api.cors:
            log.warning("--api-enable-cors: any web page can use the certificate in a browser")
        else:
            api.origin_check = OriginCheck(None)
        self.ports: list[int] = []  # of the TCP listeners, once serving

    async def run(self, ready: asyncio.Event) -> None:
        """Listen, set `ready`, and serve until cancelled.

        Raises `InvariantViolation` if a request met a bug, which ends the program.
        """
        self._api.broken = asyncio.get_running_loop().create_future()
        web_server = await RawServer.of(self._api.application())
        most = share(descriptors.MANAGE / 2, CLIENTS_MAX)
        unix = limited(web_server, most, most)
        tcp = limited(secured(web_server, self._context), most, max(1, most // 2))
        async with AsyncExitStack() as stack:
            stack.push_async_callback(web_server.shut_down)
            for kind, host, port in self._listens:
                if kind == "unix":
                    await listen_unix(stack, unix, host, BACKLOG_MAX)
                    log.info("Listening for HTTP: proto=unix addr=%s", host)
                else:
                    await self._listen_tcp(stack, tcp, host, port)
            ready.set()
            await self._api.broken

    async def _listen_tcp(
        self, stack: AsyncExitStack, factory: Factory, host: str, port: int
    ) -> None:
        if self._context is None and not is_loopback(host):
            log.warning(
                "listening on %s:%d without TLS: whoever reaches it is root on all nodes",
                *(host, port),
            )
        server = await asyncio.get_running_loop().create_server(
            # The event loop accepts up to this many at once, before any is counted.
            factory,
            host or None,
            port,
            backlog=share(descriptors.MANAGE / 4, BACKLOG_MAX),
        )
        stack.callback(server.close)
        self.ports.append(server.sockets[0].getsockname()[1])
        log.info("Listening for HTTP: proto=tcp addr=%s:%d", host, self.ports[-1])


def parse_host(text: str) -> tuple[str, str, int]:
    """Split a listen address (option -H) into kind, host or path, and port.

    Raises `InvalidArgument`.
    """
    scheme, separator, rest = text.partition("://")
    if not separator:
        scheme, rest = "tcp", text
    if scheme == "unix" and rest:
        return "unix", rest, 0
    if scheme != "tcp":
        raise InvalidArgument(
            f"unsupported protocol in {text}: expected tcp://ADDR:PORT or unix://PATH"
        )
    try:
        return "tcp", *split_address(rest)
    except ValueError as error:
        raise InvalidArgument(f"{error}: expected ADDR:PORT") from None
