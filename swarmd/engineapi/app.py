"""The REST application: API version, routes, errors. Start at `EngineAPI.application`."""

from __future__ import annotations

import asyncio
import logging
import re
from collections.abc import Callable
from functools import partial
from typing import Any

from aiohttp import web
from aiohttp.typedefs import Handler

from swarmd.base.clock import Clock
from swarmd.base.entropy import SystemEntropy
from swarmd.base.errors import InvariantViolation, SwarmError
from swarmd.cluster.access.principal import Role
from swarmd.engineapi import registry
from swarmd.engineapi.audit import Auditor
from swarmd.engineapi.authentication import Authenticator
from swarmd.engineapi.authorization import WriteQueue, authorize
from swarmd.engineapi.backend import Backend, HostFacts
from swarmd.engineapi.call import BODY_BYTES_MAX, Replies, RestCall
from swarmd.engineapi.context import NEWEST, OLDEST, Context, DescribeImage
from swarmd.engineapi.engine import EngineFacts, parse_version
from swarmd.engineapi.errors import HTTPError, bad_request, status_and_message
from swarmd.engineapi.eventlog import EventLog
from swarmd.engineapi.interfaces import Interfaces, system_interfaces
from swarmd.engineapi.routes import (
    Route,
    Table,
    address,
    audit,
    backup,
    containers,
    distribution,
    enginevolumes,
    events,
    execs,
    gossip,
    logs,
    moves,
    networks,
    nodes,
    schedules,
    secrets,
    services,
    stacks,
    stats,
    swarm,
    system,
    taskchanges,
    tokens,
    users,
    volumedata,
    volumes,
)
from swarmd.engineapi.routes.engine import forward_request
from swarmd.engineapi.usersessions import UserSessions
from swarmd.transport.http.server import add_versioned_route

logger = logging.getLogger("engineapi")

_VERSIONED = re.compile(r"(?:/v([0-9.]+)(?=/))?(.*)", re.DOTALL)
_TOO_MUCH_DATA = "too many large requests and responses of {} are in progress: send fewer at a time"
_TABLES: tuple[Table, ...] = (
    nodes.ROUTES,
    swarm.ROUTES,
    networks.ROUTES,
    system.ROUTES,
    events.ROUTES,
    services.ROUTES,
    schedules.ROUTES,
    stacks.ROUTES,
    secrets.ROUTES,
    logs.ROUTES,
    execs.ROUTES,
    stats.ROUTES,
    backup.ROUTES,
    containers.ROUTES,
    address.ROUTES,
    gossip.ROUTES,
    tokens.ROUTES,
    moves.ROUTES,
    volumes.ROUTES,
    volumedata.ROUTES,
    enginevolumes.ROUTES,
    users.ROUTES,
    audit.ROUTES,
    taskchanges.ROUTES,
    distribution.ROUTES,
)


class EngineAPI:
    """Handles Docker Engine API requests for one node."""

    def __init__(
        self,
        backend: Backend,
        host: HostFacts,
        clock: Clock,
        *,
        find_engine: Callable[[], str | None] = lambda: None,
        is_task: Callable[[dict[str, Any]], bool] = lambda listed: False,
        interfaces: Interfaces = system_interfaces,
        default_advertise: str = "",
        describe_image: DescribeImage = registry.describe_in_subprocess,
    ) -> None:
        """`find_engine` returns the path of the local engine's socket, or None if there is none.

        `describe_image` asks an image's registry if there is no engine. `default_advertise` is the
        address that other nodes use if a client gives none.
        """
        self.events = EventLog(backend, clock)
        sessions = UserSessions(backend.control, clock)
        self.authenticator = Authenticator(sessions, clock)
        self.context = Context(
            backend=backend,
            host=host,
            clock=clock,
            events=self.events,
            interfaces=interfaces,
            find_engine=find_engine,
            is_task=is_task,
            describe_image=describe_image,
            default_advertise=default_advertise,
            entropy=SystemEntropy(),
            sessions=sessions,
        )
        self.auditor: Auditor | None = None  # set it before `application` is called
        # Receives an `InvariantViolation`. The server raises it, which ends the process.
        self.broken: asyncio.Future[None] | None = None
        self._writes = WriteQueue()
        self._newest = NEWEST
        self._replies = self._make_replies(None)

    def _make_replies(self, facts: EngineFacts | None) -> Replies:
        server = f"Docker/{self.context.host.server_version} ({self.context.host.os_type})"
        experimental = "false"
        if facts is not None:
            server = facts.server or server
            experimental = facts.experimental
        newest = f"{self._newest[0]}.{self._newest[1]}"
        return Replies(server, newest, self.context.host.os_type, experimental)

    async def probe(self) -> None:
        """Ask the engine for its API version.

        Clients are offered the lower of its version and ours.
        """
        engine = self.context.engine
        if engine is None:
            return
        facts = await engine.facts()
        if facts != self.context.engine_facts:
            self.context.engine_facts = facts
            self._newest = max(OLDEST, min(NEWEST, facts.api_version))
            self._replies = self._make_replies(facts)

    def application(self) -> web.Application:
        """Return a new aiohttp application with all routes; other paths go to the engine."""
        middlewares = [self._errors, self.authenticator.middleware, self._default_route]
        application = web.Application(middlewares=middlewares, client_max_size=BODY_BYTES_MAX)
        if self.auditor is not None:
            self.auditor.install(application)
        for table in _TABLES:
            for (method, path), route in table.items():
                pattern = path.replace("{id}", "{id:[^/]+}")  # aiohttp's own excludes braces
                add_versioned_route(application, method, pattern, partial(self._call, route))
        return application

    @web.middleware
    async def _errors(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        """Turn every error into a status and a JSON message."""
        try:
            return await handler(request)
        except (HTTPError, SwarmError) as error:
            status, message = status_and_message(error)
            return self._replies.error(status, message)
        except (ConnectionError, asyncio.CancelledError):
            raise
        except InvariantViolation as error:
            if self.broken is not None and not self.broken.done():
                self.broken.set_exception(error)
            return self._replies.error(500, "internal error")
        except RecursionError:  # raised for deeply nested JSON in the request; the text is Go's
            return self._replies.error(400, "invalid JSON: exceeded max depth")
        except Exception:
            logger.exception("%s request failed", request.method)
            return self._replies.error(500, "internal error")

    @web.middleware
    async def _default_route(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        """Pass a request without a route to the engine. This must be the last middleware."""
        if request.match_info.http_exception is not None:
            return await self._call(forward_request, request)
        return await handler(request)

    async def _call(self, route: Route, request: web.Request) -> web.StreamResponse:
        found = _VERSIONED.fullmatch(request.rel_url.raw_path)
        assert found is not None
        prefix, path = found.groups()
        if path == "/_ping" or (self.context.engine and not self.context.engine_facts):
            await self._try_probe()
        version = (parse_version(prefix) or (0, 0)) if prefix else self._newest
        if version < OLDEST:  # such clients do not read errors as JSON
            text = (
                f"client version {prefix} is too old. Minimum supported API version is "
                f"{OLDEST[0]}.{OLDEST[1]}, please upgrade your client to a newer version\n"
            )
            return self._replies.text(text.encode(), 400)
        if version > self._newest:
            raise bad_request(
                f"client version {prefix} is too new. Maximum supported API version is "
                f"{self._newest[0]}.{self._newest[1]}"
            )
        call = RestCall(request, path, version, self._replies)
        if call.principal.role is Role.ADMIN:
            return await route(self.context, call)
        return await self.context.fair_share.run(call.principal.name, self._serve_user(route, call))

    async def _serve_user(self, route: Route, call: RestCall) -> web.StreamResponse:
        """Serve a viewer or a deployer, within its rights and its share of the memory."""
        request, user, share = call.request, call.principal.name, self.context.fair_share
        if request.transport is None:
            raise ConnectionResetError("connection lost")  # while it waited for the event loop
        if not share.reserve(user, _body_bytes_max(request)):
            raise HTTPError(429, _TOO_MUCH_DATA.format(user))
        async with self._writes.turn(call):
            response = await route(await authorize(self.context, call), call)
        if response.prepared or share.reserve(user, response.content_length or 0):
            return response
        if request.method == "GET":
            return call.replies.error(429, _TOO_MUCH_DATA.format(user))
        return call.replies.empty(response.status)  # an error would hide that the change was made

    async def _try_probe(self) -> None:
        try:
            await self.probe()
        except HTTPError as error:
            logger.debug("engine does not answer: %s", error.message)


def _body_bytes_max(request: web.Request) -> int:
    """Return how much memory the body of a request can take. It may be chunked."""
    if not request.body_exists:
        return 0
    if request.content_length is None:
        return BODY_BYTES_MAX
    return min(request.content_length, BODY_BYTES_MAX)
