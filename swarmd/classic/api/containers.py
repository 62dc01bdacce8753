"""Routes about containers and what runs in them."""

from __future__ import annotations

import json
from collections import OrderedDict

from aiohttp import web

from swarmd.base.errors import AlreadyExists
from swarmd.classic.api.call import ClassicCall, Refresh, Route, RouteHandler, as_json
from swarmd.classic.api.listing import container_line, is_shown, newest_first, place_ports
from swarmd.classic.engines.creation import ContainerCreator, name_conflict
from swarmd.classic.engines.engine import Engine
from swarmd.classic.scheduler.containerconfig import ContainerConfig
from swarmd.transport.http.errors import bad_request, not_found

EXECS_MAX = 10_000


class Containers:
    """Handles the requests below /containers and /exec."""

    def __init__(self, creator: ContainerCreator) -> None:
        self._creator = creator
        # Exec id -> address of its engine, oldest first. Inspections of the container show the id
        # only later.
        self._execs: OrderedDict[str, str] = OrderedDict()

    def routes(self) -> list[Route]:
        """Return the routes in the order in which they are tried: fixed paths come first."""
        plain = ("export", "changes", "top", "logs", "stats", "archive", "attach/ws")
        changing = ("kill", "pause", "unpause", "restart", "start", "stop", "update")
        there = "/containers/{name}"
        return [
            Route("GET", "/containers/json", self.list),
            Route("GET", "/containers/ps", self.list),
            Route("POST", "/containers/create", self.create),
            *(Route("GET", f"{there}/{verb}", self._relay(verb)) for verb in plain),
            *(Route("POST", f"{there}/{v}", self._relay(v)) for v in ("attach", "resize", "wait")),
            *(Route("POST", f"{there}/{v}", self._relay(v, changes=True)) for v in changing),
            Route("HEAD", f"{there}/archive", self._relay("archive")),
            Route("PUT", f"{there}/archive", self._relay("archive")),
            Route("POST", f"{there}/copy", self._relay("copy")),
            Route("GET", f"{there}/json", self.inspect),
            Route("POST", f"{there}/rename", self.rename),
            Route("POST", f"{there}/exec", self.exec_create),
            Route("POST", "/exec/{name}/start", self._exec("start")),
            Route("POST", "/exec/{name}/resize", self._exec("resize")),
            Route("GET", "/exec/{name}/json", self._exec("json")),
            Route("DELETE", there, self.remove),
        ]

    async def list(self, call: ClassicCall) -> web.StreamResponse:
        """Handle `docker ps`. Raises `HTTPError` (404) if `before` names no container."""
        cluster, filters = call.cluster, call.filters()
        limit = call.number("limit")
        everything = call.flag("all") or limit > 0 or "exited" in filters.get("status")
        last = None
        if before := call.query.get("before"):
            found = cluster.container(before)
            if found is None:
                raise not_found(f"No such container {before}")
            last, everything = found[1].id, True
        pairs = newest_first(
            [p for p in cluster.containers() if is_shown(p, filters, all=everything)]
        )
        if limit > 0:
            pairs = pairs[:limit]
        if last is not None:
            ids = [container.id for _, container in pairs]
            pairs = pairs[ids.index(last) + 1 :] if last in ids else []
        now = cluster.clock.now()
        return as_json([container_line(pair, now) for pair in pairs])

    async def create(self, call: ClassicCall) -> web.StreamResponse:
        """Create a container on the node that the scheduler chooses."""
        config = ContainerConfig(await call.body())
        config.validate()
        names = {engine.name for engine in call.cluster.members()}
        endpoints = config.body["NetworkingConfig"].get("EndpointsConfig")
        if isinstance(endpoints, dict):
            # The engine knows its networks without the NODE/ in front.
            config.body["NetworkingConfig"]["EndpointsConfig"] = {
                _without_node(name, names): value for name, value in endpoints.items()
            }
        auth = call.request.headers.get("X-Registry-Auth", "")
        _, id = await self._creator.create(config, call.query.get("name", ""), auth)
        return as_json({"Id": id, "Warnings": []}, 201)

    async def inspect(self, call: ClassicCall) -> web.StreamResponse:
        """Return the engine's inspection of a container, with the node's name and address added."""
        engine, container = call.container()
        async with engine.checked() as calls:
            target = call.target(engine, f"/containers/{container.id}/json")
            info = await calls.client.get_json(target)
        info["Node"] = engine.describe()
        place_ports(info, engine.ip)
        return as_json(info)

    async def rename(self, call: ClassicCall) -> web.StreamResponse:
        """Rename the container. Names are unique in the whole cluster, not only on one engine.

        Raises `AlreadyExists` if the name is taken.
        """
        engine, container = call.container()
        name = call.query.get("name", "")
        if call.cluster.name_is_taken(name):
            raise AlreadyExists(name_conflict(name))
        path = f"/containers/{container.id}/rename"
        return await call.forward(engine, path, refresh=_after(container.id))

    async def remove(self, call: ClassicCall) -> web.StreamResponse:
        """Remove the container from its engine."""
        engine, container = call.container()
        path = f"/containers/{container.id}"
        return await call.forward(engine, path, refresh=_after(container.id))

    async def exec_create(self, call: ClassicCall) -> web.StreamResponse:
        """Create an exec on the container's engine and remember which engine that is.

        Raises `HTTPError` (400) if the request has no command.
        """
        engine, container = call.container()
        body = await call.body()
        if not body.get("Cmd"):
            raise bad_request("No exec command specified")
        async with engine.checked() as calls:
            target = call.target(engine, f"/containers/{container.id}/exec")
            data = json.dumps(body).encode()
            head, response = await calls.client.call("POST", target, data, "application/json")
            made = calls.client.decode(head, response)
        self._execs[str(made["Id"])] = engine.address
        if len(self._execs) > EXECS_MAX:
            self._execs.popitem(last=False)
        return as_json(made, 201)

    def _exec(self, verb: str) -> RouteHandler:
        async def handler(call: ClassicCall) -> web.StreamResponse:
            id = call.names["name"]
            return await call.forward(self._exec_engine(call, id), f"/exec/{id}/{verb}")

        return handler

    def _exec_engine(self, call: ClassicCall, id: str) -> Engine:
        engine = call.cluster.engines.get(self._execs.get(id, ""))
        if engine is not None:
            return engine
        for candidate, container in call.cluster.containers():
            if id in (container.info.get("ExecIDs") or ()):
                return candidate
        raise not_found(f"Exec {id} not found")

    def _relay(self, verb: str, *, changes: bool = False) -> RouteHandler:
        async def handler(call: ClassicCall) -> web.StreamResponse:
            engine, container = call.container()
            path = f"/containers/{container.id}/{verb}"
            refresh = _after(container.id) if changes else None
            return await call.forward(engine, path, refresh=refresh)

        return handler


def _after(id: str) -> Refresh:
    async def refresh(engine: Engine) -> None:
        await engine.refresh_container(id)

    return refresh


def _without_node(name: str, nodes: set[str]) -> str:
    node, slash, rest = name.partition("/")
    return rest if slash and node in nodes else name
