"""Serves Prometheus metrics over HTTP: one page, read only."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from aiohttp import web

from swarmd.transport.http.connlimit import limited
from swarmd.transport.http.errors import HTTPError
from swarmd.transport.http.origin import OriginCheck, is_loopback
from swarmd.transport.http.server import RawServer
from swarmd.transport.rpc.address import split

# Maximum connections at the same time. At the limit, the oldest one without a request is closed.
READERS_MAX = 16


class MetricsServer:
    """Serves /metrics at one address, or at none."""

    def __init__(self, metrics: Callable[[], Awaitable[bytes]]) -> None:
        """`metrics` returns the page's text. It is called at each request."""
        self._metrics = metrics
        self._server = RawServer(self._serve_metrics)
        self._listener: asyncio.Server | None = None
        self._origin_check = OriginCheck(None)

    async def listen(self, addr: str) -> None:
        """Serve on "host:port" instead of the address before; "" stops serving.

        Raises `OSError` or `InvalidArgument`; then nothing has changed.
        """
        opened = None
        if addr:
            host, port = split(addr)
            factory = limited(self._server, READERS_MAX, READERS_MAX)
            loop = asyncio.get_running_loop()
            # The backlog is also the number of connections accepted in one loop iteration, before
            # they are counted.
            opened = await loop.create_server(factory, host or None, port, backlog=READERS_MAX)
            # On a network address, Prometheus may use any name of this host.
            self._origin_check = OriginCheck(
                frozenset({host.lower()}) if is_loopback(host) else None
            )
        if self._listener is not None:
            self._listener.close()
        self._listener = opened

    @property
    def port(self) -> int:
        """The port that is listened on; 0 if none."""
        return 0 if self._listener is None else int(self._listener.sockets[0].getsockname()[1])

    async def aclose(self) -> None:
        """Stop serving."""
        await self.listen("")
        await self._server.shut_down()

    async def _serve_metrics(self, request: web.BaseRequest) -> web.Response:
        try:
            self._origin_check.check(request)
        except HTTPError as error:
            return web.Response(status=error.status, text=f"{error.message}\n")
        if request.path != "/metrics":
            return web.Response(status=404, text="see /metrics\n")
        return web.Response(body=await self._metrics(), content_type="text/plain", charset="utf-8")
