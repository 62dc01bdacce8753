"""aiohttp's low-level server, with connections that can become raw streams.

It has no access log and no router.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

from swarmd.http import web
from swarmd.http.hijack import Handler

# Maximum seconds for requests in progress when the server stops. Endless streams are cut off then.
SHUTDOWN_SECONDS = 1.0


class RawServer(web.Server):
    """Answers HTTP requests with the function `handle`.

    A listener calls this object to create the protocol of each connection.
    """

    def __init__(
        self,
        handle: Callable[[web.BaseRequest], Awaitable[web.StreamResponse]],
        body_bytes_max: int,
        **settings: Any,
    ) -> None:
        """`settings`: further arguments of aiohttp's connections."""
        super().__init__(
            partial(_answer, handle),
            request_factory=partial(_make_request, body_bytes_max),
            access_log=None,
            **settings,
        )

    def __call__(self) -> Handler:
        return Handler(self, loop=self._loop, **self._kwargs)

    def hang_up(self) -> None:
        """End requests that still wait for an engine, such as followed logs and raw streams."""
        for connection in self.connections:
            if isinstance(connection, Handler):
                connection.abandon()

    async def shut_down(self) -> None:
        """Give requests in progress `SHUTDOWN_SECONDS` to finish, then end them."""
        self.pre_shutdown()
        # Shortly before aiohttp's own limit, so that aiohttp sees the handlers end.
        loop = asyncio.get_running_loop()
        hang_up = loop.call_later(SHUTDOWN_SECONDS * 0.8, self.hang_up)
        await self.shutdown(SHUTDOWN_SECONDS)
        hang_up.cancel()


async def _answer(
    handle: Callable[[web.BaseRequest], Awaitable[web.StreamResponse]], request: web.BaseRequest
) -> web.StreamResponse:
    connection = request.protocol
    if not isinstance(connection, Handler):
        return await handle(request)
    connection.asked, connection.request = True, request
    try:
        return await handle(request)
    finally:
        connection.request = None
        connection.release()


def _make_request(
    body_bytes_max: int, message: Any, payload: Any, protocol: Any, writer: Any, task: Any
) -> web.BaseRequest:
    loop = asyncio.get_running_loop()
    return web.BaseRequest(
        message, payload, protocol, writer, task, loop, client_max_size=body_bytes_max
    )
