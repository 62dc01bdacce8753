"""One request to `swarm manage`: reads its parameters, and answers it or passes it to an engine."""

from __future__ import annotations

import json
import logging
import re
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, NamedTuple
from urllib.parse import quote, urlencode

from aiohttp import web

from swarmd.base.errors import SwarmError
from swarmd.classic.api.information import API_VERSION
from swarmd.classic.engines.cluster import Cluster
from swarmd.classic.engines.engine import Engine
from swarmd.classic.scheduler.node import EngineContainer
from swarmd.transport.http.client import Head
from swarmd.transport.http.errors import HTTPError, bad_request, not_found
from swarmd.transport.http.filters import Filters
from swarmd.transport.http.origin import OriginCheck
from swarmd.transport.http.relay import relay

log = logging.getLogger("classic")

BODY_BYTES_MAX = 4 << 20
_FALSE = ("", "0", "no", "false", "none")
_VERSION = re.compile(r"([0-9]+)\.([0-9]+)")
Refresh = Callable[[Engine], Awaitable[None]]


class ClassicCall:
    """A request to the cluster. `names` are the variable parts of its path."""

    def __init__(
        self, request: web.Request, cluster: Cluster, origin_check: OriginCheck | None = None
    ) -> None:
        self.request = request
        self._origin_check = origin_check
        self.cluster = cluster
        self.names: Mapping[str, str] = request.match_info
        found = _VERSION.fullmatch(request.match_info.get("version", ""))
        self.version = (int(found[1]), int(found[2])) if found else None
        self.query = request.query
        self.pairs = list(request.query.items())

    def flag(self, name: str) -> bool:
        """Return the query value `name` as a boolean; False when it is missing."""
        return self.query.get(name, "").strip().lower() not in _FALSE

    def number(self, name: str) -> int:
        """Return the query value `name` as an integer; 0 when it is missing."""
        text = self.query.get(name, "")
        return int(text) if re.fullmatch(r"[+-]?[0-9]{1,18}", text) else 0

    def filters(self) -> Filters:
        """Return the conditions in the `filters` query value. Raises a 400 `HTTPError`."""
        try:
            return Filters.parse(self.query.get("filters", ""))
        except ValueError as error:
            raise bad_request(f"invalid filters: {error}") from error

    async def body(self) -> dict[str, Any]:
        """Return the request's JSON object; empty without a body. Raises a 400 `HTTPError`."""
        try:
            data = await self.request.read()
            if data and self._origin_check is not None:
                self._origin_check.check_json(self.request)
            found = json.loads(data) if data.strip() else {}
        except web.HTTPRequestEntityTooLarge:
            raise bad_request("http: request body too large") from None
        except (ValueError, RecursionError) as error:
            raise bad_request(str(error)) from error
        if not isinstance(found, dict):
            raise bad_request("the body must be a JSON object")
        return found

    def container(self, wanted: str | None = None) -> tuple[Engine, EngineContainer]:
        """Return the container that the path (or `wanted`) names, on a healthy engine.

        Raises a 404 `HTTPError`, or a 500 one when the container's node does not respond.
        """
        name = self.names["name"] if wanted is None else wanted
        found = self.cluster.container(name)
        if found is None:
            raise not_found(f"No such container: {name}")
        engine, _ = found
        if not engine.healthy:
            raise HTTPError(500, f"Container {name} running on unhealthy node {engine.name}")
        return found

    def target(self, engine: Engine, path: str, pairs: list[tuple[str, str]] | None = None) -> str:
        """Return the address of `path` on `engine`, with a query: `pairs`, or the client's if None.

        It uses the client's API version if the engine has it.
        """
        version = min(self.version or engine.calls.version, engine.calls.version)
        raw = self.request.rel_url.raw_query_string if pairs is None else urlencode(pairs)
        tail = f"?{raw}" if raw else ""
        return f"/v{version[0]}.{version[1]}{quote(path, safe='/:@')}{tail}"

    async def forward(
        self,
        engine: Engine,
        path: str,
        *,
        pairs: list[tuple[str, str]] | None = None,
        body: bytes | None = None,
        refresh: Refresh | None = None,
    ) -> web.StreamResponse:
        """Send the request to `engine` at `path`, and the engine's response back to the client.

        `pairs` and `body` replace the request's own query and body. Unless the engine refuses,
        `refresh` reads what has changed from the engine before the client gets the response.
        """

        async def on_head(head: Head) -> None:
            if refresh is not None and head.status < 400:
                await quietly(refresh, engine)

        async with engine.checked() as calls:
            return await relay(
                self.request,
                calls.client,
                body,
                self.target(engine, path, pairs),
                on_head if refresh is not None else None,
            )


RouteHandler = Callable[[ClassicCall], Awaitable[web.StreamResponse]]


class Route(NamedTuple):
    """A handler with its method and path. A `{name}` in the path may contain slashes: NODE/NAME."""

    method: str
    path: str
    handler: RouteHandler


async def quietly(refresh: Refresh, engine: Engine) -> None:
    """Read changed objects from `engine` again with `refresh`.

    An error is only logged, because the request that changed them succeeded.
    """
    try:
        await refresh(engine)
    except (HTTPError, SwarmError) as error:
        log.debug("refresh of %s: %s", engine.name, error.message)


def as_json(value: Any, status: int = 200) -> web.Response:
    """Return a response with `value` as JSON and a line end, as Go's encoder writes it."""
    return web.Response(
        body=(json.dumps(value) + "\n").encode(),
        status=status,
        headers={"Content-Type": "application/json", "Api-Version": API_VERSION},
    )


def empty(status: int = 204) -> web.Response:
    """Return a response without a body."""
    return web.Response(status=status, headers={"Api-Version": API_VERSION})


def as_error(status: int, message: str) -> web.Response:
    """Return a response with an error as plain text, which is how Swarm v1 answers."""
    return web.Response(
        body=(message + "\n").encode("utf-8", "replace"),
        status=status,
        headers={
            "Content-Type": "text/plain; charset=utf-8",
            "X-Content-Type-Options": "nosniff",
            "Api-Version": API_VERSION,
        },
    )


async def streaming(request: web.BaseRequest) -> web.StreamResponse:
    """Begin a JSON response by sending its headers. The caller writes the body to the result."""
    response = web.StreamResponse(
        headers={"Content-Type": "application/json", "Api-Version": API_VERSION}
    )
    response.enable_chunked_encoding()
    await response.prepare(request)
    await response.write(b"")
    return response
