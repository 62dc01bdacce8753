"""Routes about networks and volumes."""

from __future__ import annotations

import json
from typing import Any

from aiohttp import web

from swarmd.classic.api.call import ClassicCall, Route, RouteHandler, as_json, empty, quietly
from swarmd.classic.api.listing import network_lines, volume_lines
from swarmd.classic.engines.engine import Engine
from swarmd.classic.engines.lookups import (
    FoundNetwork,
    find_network,
    find_volume,
    networks,
    volumes,
)
from swarmd.classic.scheduler.containerconfig import ContainerConfig
from swarmd.transport.http.errors import HTTPError, not_found
from swarmd.transport.http.jsonclient import segment


class Networks:
    """Handles the requests below /networks."""

    def routes(self) -> list[Route]:
        """Return the routes in the order in which they are tried."""
        there = "/networks/{name}"
        return [
            Route("GET", "/networks", self.list),
            Route("POST", "/networks/create", self.create),
            Route("POST", f"{there}/connect", self._membership("connect")),
            Route("POST", f"{there}/disconnect", self._membership("disconnect")),
            Route("GET", there, self.inspect),
            Route("DELETE", there, self.remove),
        ]

    async def list(self, call: ClassicCall) -> web.StreamResponse:
        """Handle `docker network ls`."""
        return as_json(network_lines(networks(call.cluster), call.filters()))

    async def inspect(self, call: ClassicCall) -> web.StreamResponse:
        """Handle `docker network inspect`: one network, with its containers on all engines."""
        return as_json(_found(call).network)

    async def create(self, call: ClassicCall) -> web.StreamResponse:
        """Create a network: NODE/NAME on that node, a plain name where the scheduler decides."""
        body = await call.body()
        engine, name = _place(call, str(body.get("Name") or ""))
        request = {**body, "Name": name, "Driver": body.get("Driver") or "overlay"}
        async with engine.checked() as calls:
            made = await calls.post("/networks/create", request)
        for other in call.cluster.members():
            # Every engine lists a network of global scope.
            if other.healthy and (other is engine or request["Driver"] == "overlay"):
                await quietly(Engine.refresh_networks, other)
        return as_json(made, 201)

    async def remove(self, call: ClassicCall) -> web.StreamResponse:
        """Remove a network from the engine that has it."""
        found = _found(call)
        async with found.engine.checked() as calls:
            await calls.delete(f"/networks/{segment(found.network['Id'])}")
        for engine in call.cluster.members():
            engine.engine_state.networks.pop(str(found.network["Id"]), None)
        return empty()

    def _membership(self, verb: str) -> RouteHandler:
        async def handler(call: ClassicCall) -> web.StreamResponse:
            found = _found(call)
            body = await call.body()
            if not body.get("Container"):
                raise not_found("Container is not specified")
            engine, container = call.container(str(body["Container"]))
            data = json.dumps({**body, "Container": container.id}).encode()

            async def refresh(engine: Engine) -> None:
                await engine.refresh_networks()
                await engine.refresh_container(container.id)

            path = f"/networks/{found.network['Id']}/{verb}"
            return await call.forward(engine, path, body=data, refresh=refresh)

        return handler


class Volumes:
    """Handles the requests below /volumes."""

    def routes(self) -> list[Route]:
        """Return the routes in the order in which they are tried."""
        return [
            Route("GET", "/volumes", self.list),
            Route("POST", "/volumes/create", self.create),
            Route("GET", "/volumes/{name}", self.inspect),
            Route("DELETE", "/volumes/{name}", self.remove),
        ]

    async def list(self, call: ClassicCall) -> web.StreamResponse:
        """Handle `docker volume ls`."""
        lines = volume_lines(volumes(call.cluster), call.filters())
        return as_json({"Volumes": lines, "Warnings": None})

    async def inspect(self, call: ClassicCall) -> web.StreamResponse:
        """Handle `docker volume inspect` for one volume.

        Raises `HTTPError` (404) if there is none.
        """
        name = call.names["name"]
        found = find_volume(call.cluster, name)
        if found is None:
            raise not_found(f"No such volume: {name}")
        return as_json(found.volume)

    async def create(self, call: ClassicCall) -> web.StreamResponse:
        """Create a volume: NODE/NAME on that node, a plain name on every healthy engine.

        Raises `HTTPError` (500) if no engine is healthy.
        """
        body = await call.body()
        name = str(body.get("Name") or "") or call.cluster.entropy.token(32).hex()
        config = ContainerConfig({"Labels": body.get("Labels")})
        if "/" in name:
            engine, name = _place(call, name)
            engines = [engine]
        elif config.expressions("whitelists"):
            engines = call.cluster.select(config)
        else:
            engines = [engine for engine in call.cluster.members() if engine.healthy]
        made: Any = None
        for engine in engines:
            async with engine.checked() as calls:
                made = await calls.post("/volumes/create", {**body, "Name": name})
            await quietly(Engine.refresh_volumes, engine)
        if made is None:
            raise HTTPError(500, "No healthy node available in the cluster")
        return as_json(made, 201)

    async def remove(self, call: ClassicCall) -> web.StreamResponse:
        """Remove a volume: NODE/NAME from that node, a plain name from every engine that has it.

        Raises `HTTPError`: 404 if there is none, or an engine's status if one refuses.
        """
        name = call.names["name"]
        targets = [
            found
            for found in volumes(call.cluster)
            if name in (found.volume["Name"], f"{found.engine.name}/{found.volume['Name']}")
            and found.engine.healthy
        ]
        if not targets:
            raise not_found(f"No such volume {name}")
        errors: list[str] = []
        status = 500
        for found in targets:
            try:
                async with found.engine.checked() as calls:
                    path = f"/volumes/{segment(found.volume['Name'])}"
                    await calls.delete(path, force=call.flag("force") or None)
                found.engine.engine_state.volumes.pop(found.volume["Name"], None)
            except HTTPError as error:
                status = error.status
                errors.append(f"{found.engine.name}: {error.message}")
        if errors:
            raise HTTPError(status, "\n".join(errors))
        return empty()


def _found(call: ClassicCall) -> FoundNetwork:
    name = call.names["name"]
    found = find_network(call.cluster, name)
    if found is None:
        raise not_found(f"No such network: {name}")
    return found


def _place(call: ClassicCall, name: str) -> tuple[Engine, str]:
    """Return the engine on which to create the object `name`, and the object's name on that engine.

    NODE/NAME means the engine NODE; for a plain name, the scheduler chooses.
    """
    node, slash, rest = name.partition("/")
    env = [f"constraint:node=={node}"] if slash else []
    return call.cluster.select(ContainerConfig({"Env": env}))[0], rest if slash else name
