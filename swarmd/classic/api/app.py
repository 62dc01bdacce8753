"""The web application of `swarm manage`: finds the route for a request and answers it.

Errors become a status and a line of text.
"""

from __future__ import annotations

import asyncio
import logging
from functools import partial

from aiohttp import web
from aiohttp.typedefs import Handler

from swarmd.base.errors import (
    AlreadyExists,
    InvalidArgument,
    InvariantViolation,
    NotFound,
    SwarmError,
)
from swarmd.classic.api.call import (
    BODY_BYTES_MAX,
    ClassicCall,
    Route,
    RouteHandler,
    as_error,
    empty,
)
from swarmd.classic.api.containers import Containers
from swarmd.classic.api.images import Images
from swarmd.classic.api.networks import Networks, Volumes
from swarmd.classic.api.system import System
from swarmd.classic.engines.cluster import Cluster
from swarmd.classic.engines.creation import ContainerCreator
from swarmd.transport.http.errors import HTTPError
from swarmd.transport.http.origin import OriginCheck
from swarmd.transport.http.server import add_versioned_route

log = logging.getLogger("classic")

_STATUS: dict[type[SwarmError], int] = {InvalidArgument: 400, NotFound: 404, AlreadyExists: 409}
_CORS = {
    "Access-Control-Allow-Origin": "*",
    "Access-Control-Allow-Headers": "Origin, X-Requested-With, Content-Type, Accept",
    "Access-Control-Allow-Methods": "GET, POST, DELETE, PUT, OPTIONS, HEAD",
}


class ClassicAPI:
    """Handles Docker Remote API requests for one cluster."""

    def __init__(self, cluster: Cluster, creator: ContainerCreator, *, cors: bool = False) -> None:
        self._cluster = cluster
        self.cors = cors
        self.origin_check: OriginCheck | None = None  # set by the server
        # Set when a request met a bug. The server raises it, which ends the process.
        self.broken: asyncio.Future[None] | None = None
        self._routes: list[Route] = [
            *System().routes(),
            *Containers(creator).routes(),
            *Images().routes(),
            *Networks().routes(),
            *Volumes().routes(),
        ]

    def application(self) -> web.Application:
        """Return a new aiohttp application with the routes of Swarm v1."""
        application = web.Application(middlewares=[self._with_cors], client_max_size=BODY_BYTES_MAX)
        for method, path, handler in self._routes:
            pattern = path.replace("{name}", "{name:.+}")
            add_versioned_route(application, method, pattern, partial(self._handle, handler))
        return application

    @web.middleware
    async def _with_cors(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        if request.match_info.http_exception is not None:
            handler = partial(self._handle, self._unrouted)
        response = await handler(request)
        if self.cors and not response.prepared:
            response.headers.update(_CORS)
        return response

    async def _handle(self, handler: RouteHandler, request: web.Request) -> web.StreamResponse:
        """Call `handler`. Errors become a status and a line of text."""
        try:
            if self.origin_check is not None:
                self.origin_check.check(request)
            return await handler(ClassicCall(request, self._cluster, self.origin_check))
        except HTTPError as error:
            return as_error(error.status, error.message)
        except SwarmError as error:
            return as_error(_STATUS.get(type(error), 500), error.message)
        except (ConnectionError, asyncio.CancelledError):
            raise
        except InvariantViolation as error:
            if self.broken is not None and not self.broken.done():
                self.broken.set_exception(error)
            return as_error(500, "internal error")
        except Exception:
            log.exception("%s request failed", request.method)
            return as_error(500, "internal error")

    async def _unrouted(self, call: ClassicCall) -> web.StreamResponse:
        if call.request.method == "OPTIONS" and self.cors:
            return empty(200)
        raise HTTPError(404, "404 page not found")
