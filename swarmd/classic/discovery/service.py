"""The discovery service's HTTP protocol: create, register, list, delete. One handler, no router.

POST .../clusters answers the new token as plain text. POST .../clusters/TOKEN?ttl=S takes "ip:port"
as its body. GET returns a JSON list. Clients choose what stands before /clusters.
"""

from __future__ import annotations

import asyncio
import json
import logging
from urllib.parse import parse_qsl

from aiohttp import web

from swarmd.base.aio import SerialExecutor
from swarmd.base.clock import Clock
from swarmd.base.errors import InvalidArgument, NotFound, ResourceExhausted, SwarmError
from swarmd.base.ratelimit import LogThrottle, TokenBucket
from swarmd.classic.discovery.registry import DEFAULT_TTL_SECONDS, TokenRegistry, is_token
from swarmd.transport.connections.limits import network_of
from swarmd.transport.http.origin import is_from_web_page

# Clients can cause one of these lines per request, so most are left out.
log = logging.getLogger("discovery.requests")
log.addFilter(LogThrottle())

BODY_BYTES_MAX = 1024
PREFIX_BYTES_MAX = 128
# How many clusters one address may create at once, and the seconds until it may create another one.
CREATIONS_BURST = 20
CREATION_SECONDS = 30.0
_STATUS = {InvalidArgument: 400, NotFound: 404, ResourceExhausted: 507}


class DiscoveryService:
    """Handles discovery requests from one `TokenRegistry`."""

    def __init__(
        self,
        registry: TokenRegistry,
        executor: SerialExecutor,
        clock: Clock,
        body_seconds_max: float,
    ) -> None:
        self._registry = registry
        self._executor = executor
        self._clock = clock
        self._body_seconds_max = body_seconds_max
        # Tokens of 128 bits cannot be guessed at any rate; this makes clients with a wrong token
        # wait.
        self.guesses = TokenBucket(burst=20, per_second=0.1)
        self.creations = TokenBucket(CREATIONS_BURST, 1 / CREATION_SECONDS)

    async def handle(self, request: web.BaseRequest) -> web.StreamResponse:
        """Handle one request; errors become a status and a line of text."""
        try:
            return await self._dispatch(request)
        except SwarmError as error:
            status = _STATUS.get(type(error), 500)
            if status == 500:
                log.error("%s", error)
            return _text(status, error.message if status != 500 else "internal error")

    async def _dispatch(self, request: web.BaseRequest) -> web.Response:
        if is_from_web_page(request):
            return _text(403, "requests from web pages are refused")
        prefix, found, rest = request.path.rstrip("/").rpartition("/clusters")
        token = rest[1:]
        if not found or len(prefix) > PREFIX_BYTES_MAX or (rest and not rest.startswith("/")):
            return _text(404, "not found")
        address = request.remote or ""
        if not rest:
            return await self._create(request, address)
        try:
            if not is_token(token):
                raise NotFound("no such cluster")
            return await self._cluster(request, token)
        except NotFound:
            # Checked only for wrong tokens: they must not block right ones from the same address.
            wait = self.guesses.wait_seconds(self._clock.monotonic(), network_of(address))
            if wait:
                return _too_many(wait)
            self.guesses.take(self._clock.monotonic(), network_of(address))
            raise

    async def _create(self, request: web.BaseRequest, address: str) -> web.Response:
        if request.method != "POST":
            return _not_allowed("POST")
        wait = self.creations.wait_seconds(self._clock.monotonic(), network_of(address))
        if wait:
            return _too_many(wait)
        self.creations.take(self._clock.monotonic(), network_of(address))
        token = await self._executor.run(
            lambda: self._registry.create(self._clock.now(), network_of(address))
        )
        return web.Response(text=token, content_type="text/plain")

    async def _cluster(self, request: web.BaseRequest, token: str) -> web.Response:
        registry, now = self._registry, self._clock.now
        match request.method:
            case "GET" | "HEAD":
                found = await self._executor.run(lambda: registry.entries(token, now()))
                return web.Response(text=json.dumps(found), content_type="application/json")
            case "POST":
                try:
                    async with asyncio.timeout(self._body_seconds_max):
                        entry = await _entry(request)
                except TimeoutError:
                    return _too_slow()
                ttl = _ttl(request)
                await self._executor.run(lambda: registry.register(token, entry, ttl, now()))
                return _text(200, "OK")
            case "DELETE":
                await self._executor.run(lambda: registry.delete(token))
                return web.Response(status=204)
        return _not_allowed("GET, HEAD, POST, DELETE")


async def _entry(request: web.BaseRequest) -> str:
    try:
        body = await request.clone(client_max_size=BODY_BYTES_MAX).read()
    except web.HTTPRequestEntityTooLarge:
        raise InvalidArgument("the body must be ip:port") from None
    try:
        return body.decode("ascii").strip()
    except UnicodeDecodeError:
        raise InvalidArgument("the body must be ip:port") from None


def _ttl(request: web.BaseRequest) -> int:
    query = dict(parse_qsl(request.rel_url.raw_query_string))
    text = query.get("ttl", str(DEFAULT_TTL_SECONDS))
    if not (text.isascii() and text.isdigit() and len(text) < 12):
        raise InvalidArgument("ttl must be a number of seconds")
    return int(text)


def _text(status: int, text: str) -> web.Response:
    return web.Response(status=status, text=text + "\n", content_type="text/plain")


def _too_many(wait_seconds: float) -> web.Response:
    response = _text(429, "too many requests")
    response.headers["Retry-After"] = str(int(wait_seconds) + 1)
    return response


def _too_slow() -> web.Response:
    response = _text(408, "the request body was not received")
    response.force_close()  # the rest of the body may still arrive
    return response


def _not_allowed(methods: str) -> web.Response:
    response = _text(405, "method not allowed")
    response.headers["Allow"] = methods
    return response
