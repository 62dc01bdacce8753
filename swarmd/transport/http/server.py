"""aiohttp's server, with connections that can become raw streams, and without an access log."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Self

from aiohttp import typedefs, web

from swarmd.transport.http.hijack import Handler

# Maximum seconds for requests in progress when the server stops. Endless streams are cut off then.
SHUTDOWN_SECONDS = 1.0
CANCEL_TIMEOUT_SECONDS = 10.0
# Maximum seconds for a client to read each MiB of a complete response. Then it is disconnected.
WRITE_TIMEOUT_SECONDS = 30.0
# Each connection may hold a body of this size. aiohttp keeps the last request and response of a
# connection until the next ones, so larger ones are released on purpose.
SMALL_BODY_BYTES = 128 << 10

RequestHandler = Callable[[web.BaseRequest], Awaitable[web.StreamResponse]]


class RawServer(web.Server):
    """Serves HTTP requests with the function `handle`.

    A listener calls this object to create the protocol of each connection.
    """

    def __init__(self, handle: RequestHandler, **settings: Any) -> None:
        """`settings`: further arguments of `aiohttp.web.Server`."""
        # aiohttp stops reading a body when twice this size is unread.
        settings.setdefault("read_bufsize", SMALL_BODY_BYTES // 2)
        # A compressed body is passed to the engine as it is, so it cannot grow in memory.
        super().__init__(
            partial(_respond, handle), access_log=None, auto_decompress=False, **settings
        )

    @classmethod
    async def of(cls, application: web.Application) -> Self:
        """Return a server for `application`, whose routes cannot be changed afterwards."""
        runner = web.AppRunner(application)
        await runner.setup()
        assert runner.server is not None
        return cls(runner.server.request_handler, request_factory=runner.server.request_factory)

    def __call__(self) -> Handler:
        """Return the protocol for a new connection."""
        return Handler(self, loop=self._loop, **self._kwargs)

    def hang_up(self) -> None:
        """End requests that still wait for an engine, such as followed logs and raw streams."""
        for connection in self.connections:
            if isinstance(connection, Handler):
                connection.abandon()

    async def shut_down(self) -> None:
        """Give requests in progress `SHUTDOWN_SECONDS` to finish, then end them."""
        self.pre_shutdown()
        # Handlers are ended here and not by aiohttp's time limit: a handler that ends just when
        # that limit passes leaves a traceback in the log.
        loop = asyncio.get_running_loop()
        hang_up = loop.call_later(SHUTDOWN_SECONDS * 0.8, self.hang_up)
        cancel = loop.call_later(SHUTDOWN_SECONDS, self._cancel_handlers)
        await self.shutdown(CANCEL_TIMEOUT_SECONDS)
        hang_up.cancel()
        cancel.cancel()

    def _cancel_handlers(self) -> None:
        for connection in self.connections:
            if isinstance(connection, Handler):
                connection.cancel()


def add_versioned_route(
    application: web.Application, method: str, path: str, handler: typedefs.Handler
) -> None:
    """Route `path` and, as Docker's APIs do, the same path behind a version such as `/v1.41`."""
    application.router.add_route(method, path, handler)
    application.router.add_route(method, "/v{version:[0-9.]+}" + path, handler)


async def _respond(handle: RequestHandler, request: web.BaseRequest) -> web.StreamResponse:
    connection = request.protocol
    assert isinstance(connection, Handler)
    try:
        connection.begin(request)
        response = await handle(request)
    except ConnectionError:
        if request.transport is not None and not request.transport.is_closing():
            raise
        return web.Response(status=400)  # the client has gone: aiohttp would log a traceback
    finally:
        connection.release()
    if request.content.total_bytes > SMALL_BODY_BYTES and not response.prepared:
        response.force_close()
    if "Upgrade" in request.headers and not request.content.is_eof():
        response.force_close()  # at the end of this body, aiohttp may stop parsing HTTP
    if isinstance(response, web.Response) and (size := response.content_length):
        await _write_in_time(request, response, WRITE_TIMEOUT_SECONDS * (1 + (size >> 20)))
        if size > SMALL_BODY_BYTES:
            response.body = None
    return response


async def _write_in_time(request: web.BaseRequest, response: web.Response, seconds: float) -> None:
    """Send `response`. aiohttp alone would keep it in memory for a client that never reads."""
    try:
        async with asyncio.timeout(seconds):
            await response.prepare(request)
            await response.write_eof()
    except (TimeoutError, ConnectionError):
        if request.transport is not None:
            request.transport.abort()
