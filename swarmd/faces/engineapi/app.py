"""The REST application: API version, routing, errors. One dictionary look-up finds a route.

aiohttp's own router and middlewares are not used: they cost more than a node update itself. Start
reading at `EngineAPI.handle`.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from urllib.parse import unquote

from swarmd.base.clock import Clock
from swarmd.base.entropy import SystemEntropy
from swarmd.base.errors import InvariantViolation, SwarmError
from swarmd.faces.engineapi import registry, texts
from swarmd.faces.engineapi.backend import Backend, HostFacts
from swarmd.faces.engineapi.call import Replies, RestCall
from swarmd.faces.engineapi.context import NEWEST, OLDEST, Context, DescribeImage
from swarmd.faces.engineapi.engine import EngineFacts, parse_version
from swarmd.faces.engineapi.errors import Refusal, answer, bad_request, unavailable
from swarmd.faces.engineapi.eventlog import EventLog
from swarmd.faces.engineapi.interfaces import Interfaces, system_interfaces
from swarmd.faces.engineapi.routes import (
    Table,
    address,
    audit,
    backup,
    distribution,
    events,
    gossip,
    logs,
    networks,
    nodes,
    secrets,
    services,
    swarm,
    system,
    taskchanges,
    tokens,
)
from swarmd.faces.engineapi.routes.engine import is_engine_path, missing_text
from swarmd.http import web
from swarmd.http.relay import relay

logger = logging.getLogger("engineapi")

_JSON_ERRORS_SINCE = (1, 24)
_TABLES: tuple[Table, ...] = (
    nodes.ROUTES,
    swarm.ROUTES,
    networks.ROUTES,
    system.ROUTES,
    events.ROUTES,
    services.ROUTES,
    secrets.ROUTES,
    logs.ROUTES,
    backup.ROUTES,
    address.ROUTES,
    gossip.ROUTES,
    tokens.ROUTES,
    audit.ROUTES,
    taskchanges.ROUTES,
)


class EngineAPI:
    """Answers Docker Engine API requests for one node."""

    def __init__(
        self,
        backend: Backend,
        host: HostFacts,
        clock: Clock,
        *,
        find_engine: Callable[[], str | None] = lambda: None,
        interfaces: Interfaces = system_interfaces,
        default_advertise: str = "",
        describe_image: DescribeImage = registry.describe_apart,
    ) -> None:
        """`find_engine` returns the path of the local engine's socket, or None if there is none.

        `describe_image` asks an image's registry if there is no engine. `default_advertise` is the
        address that other nodes use if a client gives none.
        """
        self.events = EventLog(backend, clock)
        self.context = Context(
            backend=backend,
            host=host,
            clock=clock,
            events=self.events,
            interfaces=interfaces,
            find_engine=find_engine,
            describe_image=describe_image,
            default_advertise=default_advertise,
            entropy=SystemEntropy(),
        )
        # Receives an `InvariantViolation`. The server raises it, which ends the process.
        self.broken: asyncio.Future[None] | None = None
        self._routes = {key: route for table in _TABLES for key, route in table.items()}
        self._newest = NEWEST
        self._versions: dict[str, tuple[int, int]] = {}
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
            self._versions.clear()
            self._replies = self._make_replies(facts)

    async def handle(self, request: web.BaseRequest) -> web.StreamResponse:
        """Answer one request. Every error becomes a status and a JSON message."""
        try:
            return await self._dispatch(request)
        except (Refusal, SwarmError) as error:
            status, message = answer(error)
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

    async def _dispatch(self, request: web.BaseRequest) -> web.StreamResponse:
        path, _, query_text = request.raw_path.partition("?")
        prefix, path = _split_version(path)
        if path == "/_ping" or (self.context.engine and not self.context.engine_facts):
            await self._try_probe()
        try:
            version = self._version(prefix)
        except _TooOld as error:
            return self._replies.text((error.message + "\n").encode(), 400)
        call = RestCall(request, path, query_text, version, self._replies)
        method = request.method
        shape = path
        route = self._routes.get((method, shape))
        if route is None:
            # The id is the second segment, or the third one below /swarmd. Longer paths contain
            # image names and belong to the engine.
            parts = path.split("/")
            place = 3 if parts[1:2] == ["swarmd"] else 2
            if place < len(parts) <= place + 2 and parts[place]:
                ident = parts[place]
                parts[place] = "*"
                route = self._routes.get((method, "/".join(parts)))
                call.ident = unquote(ident) if "%" in ident else ident
        if route is not None:
            return await route(self.context, call)
        return await self._other(call)

    async def _try_probe(self) -> None:
        try:
            await self.probe()
        except Refusal as error:
            logger.debug("engine does not answer: %s", error.message)

    def _version(self, prefix: str) -> tuple[int, int]:
        if not prefix:
            return self._newest
        version = self._versions.get(prefix)
        if version is None:
            version = parse_version(prefix) or (0, 0)
            if version < OLDEST:
                text = (
                    f"client version {prefix} is too old. Minimum supported API version is "
                    f"{OLDEST[0]}.{OLDEST[1]}, please upgrade your client to a newer version"
                )
                raise _TooOld(text) if version < _JSON_ERRORS_SINCE else bad_request(text)
            if version > self._newest:
                raise bad_request(
                    f"client version {prefix} is too new. Maximum supported API version is "
                    f"{self._newest[0]}.{self._newest[1]}"
                )
            self._versions[prefix] = version
        return version

    async def _other(self, call: RestCall) -> web.StreamResponse:
        """Answer a path that is not about the cluster: pass it to the engine, if there is one."""
        if call.request.method == "OPTIONS":
            return self._replies.empty()
        image = distribution.image_of(call)
        if image is not None:
            return await distribution.inspect(self.context, call, image)
        if self.context.engine is not None:
            return await relay(call.request, self.context.engine)
        if missing := missing_text(call.request.method, call.path):
            raise Refusal(404, missing)
        if is_engine_path(call.request.method, call.path):
            raise unavailable(texts.NO_ENGINE)
        raise Refusal(404, texts.PAGE_NOT_FOUND)


class _TooOld(Exception):
    """The client's API version is too old. It gets the error as plain text, not as JSON."""

    def __init__(self, message: str) -> None:
        super().__init__(message)
        self.message = message


def _split_version(path: str) -> tuple[str, str]:
    """Split ``/v1.41/nodes`` into ("1.41", "/nodes"). The first part is empty without a version."""
    if path.startswith("/v"):
        version, slash, rest = path[2:].partition("/")
        if slash and version and version.replace(".", "").isdigit():
            return version, "/" + rest
    return "", path
