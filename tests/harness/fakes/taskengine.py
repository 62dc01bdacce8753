"""A fake engine at a unix socket whose containers start and end as a test says."""

from __future__ import annotations

import asyncio
import json
from dataclasses import dataclass, field
from typing import Any

from aiohttp import web

from tests.harness.fakes.fakeengine import FakeEngine

NEVER = "0001-01-01T00:00:00Z"


@dataclass
class TaskEngine(FakeEngine):
    """Stores containers by name, and finds them by name or id as an engine does."""

    stubborn: bool = False
    """Whether containers keep running when told to stop."""
    log: bytes = b""
    start_error: str = ""
    is_podman: bool = False
    podman_image: dict[str, Any] = field(default_factory=dict)
    """How Podman's own API shows the image of every container."""
    past_events: list[dict[str, Any]] = field(default_factory=list)
    """What the engine remembers; a real one forgets it when it restarts."""
    pulling: asyncio.Event | None = None
    """If set, image pulls wait for this event."""
    creating: asyncio.Event | None = None
    """If set, the creation of containers waits for this event."""
    queries: list[dict[str, str]] = field(default_factory=list)
    headers: list[dict[str, str]] = field(default_factory=list)

    def container(self, name: str) -> dict[str, Any]:
        """Return a container by its name or id."""
        return next(
            one for id, one in self.containers.items() if name in (id, one["Name"].strip("/"))
        )

    async def becomes(self, name: str, action: str, **state: Any) -> None:
        """Change a container's state and send the event for it."""
        found = self.container(name)
        found["State"] |= state
        event = {
            "Type": "container",
            "Action": action,
            "Actor": {"ID": found["Id"], "Attributes": found["Config"]["Labels"]},
        }
        self.past_events.append(event)
        for queue in self._listeners:
            queue.put_nowait(event)

    async def _events(self, request: web.BaseRequest) -> web.StreamResponse:
        if "until" not in request.query:
            return await super()._events(request)
        ids = json.loads(request.query["filters"]).get("container")
        chosen = [one for one in self.past_events if not ids or one["Actor"]["ID"] in ids]
        return web.Response(text="".join(map(json.dumps, chosen)))

    async def ends(self, name: str, code: int) -> None:
        """Let the container's program exit."""
        await self.becomes(name, "die", Status="exited", ExitCode=code, Pid=0)

    async def _object(self, request: web.BaseRequest, path: str, body: bytes) -> web.StreamResponse:
        self.queries.append(dict(request.query))
        self.headers.append(dict(request.headers))
        if path == "/_ping" and self.is_podman:
            return web.Response(headers={"Libpod-API-Version": "4.3.1"})
        if path.endswith("/libpod/images/1d/json") and self.is_podman:
            return web.json_response(self.podman_image)
        if any(path == f"/images/{tag}/json" for one in self.images for tag in one["RepoTags"]):
            return web.json_response({})
        if path == "/containers/json":
            [(by, [wanted])] = json.loads(request.query["filters"]).items()
            name, _, value = wanted.partition("=")
            found = [
                {"Id": id, "Names": [one["Name"]], "Labels": one["Config"]["Labels"]}
                for id, one in self.containers.items()
                if (by == "label" and one["Config"]["Labels"].get(name) == value)
                or (by == "network" and one["HostConfig"].get("NetworkMode") == wanted)
            ]
            return web.json_response(found)
        if path == "/networks/create":
            network = json.loads(body)
            if any(one["Name"] == network["Name"] for one in self.networks):
                return web.json_response({"message": "network exists"}, status=409)
            self.networks.append(network | {"Id": network["Name"]})
            return web.json_response({"Id": network["Name"]}, status=201)
        if path.startswith("/networks/") and request.method == "DELETE":
            self.networks = [one for one in self.networks if path != f"/networks/{one['Name']}"]
            return web.Response(status=204)
        if path == "/images/create" and self.pulling is not None:
            await self.pulling.wait()
        return await super()._object(request, path, body)

    async def _container(
        self, request: web.BaseRequest, parts: list[str], body: bytes
    ) -> web.StreamResponse:
        if parts == ["create"]:
            name = request.query["name"]
            if self.creating is not None:
                await self.creating.wait()
            if any(one["Name"] == f"/{name}" for one in self.containers.values()):
                return web.json_response({"message": f"name {name} is in use"}, status=409)
            response = await super()._container(request, parts, body)
            if response.status == 201:
                state = {"Status": "created", "ExitCode": 0, "Pid": 0}
                made = self.container(name)
                made["State"], made["Image"] = state, "1d"
                mode = made["HostConfig"].get("NetworkMode") or "bridge"
                made["NetworkSettings"] = {"Networks": {mode: {}}}
            return response
        try:
            found = self.container(parts[0])
        except StopIteration:
            return web.json_response({"message": f"No such container: {parts[0]}"}, status=404)
        match parts[1:]:
            case ["start"]:
                if self.start_error:
                    found["State"]["ExitCode"] = 127
                    return web.json_response({"message": self.start_error}, status=500)
                await self.becomes(found["Id"], "start", Status="running", Pid=7)
                return web.Response(status=204)
            case ["stop"]:
                if found["State"]["Status"] != "running":
                    return web.Response(status=304)
                if not self.stubborn:
                    await self.ends(found["Id"], 137)
                return web.Response(status=204)
            case ["logs"]:
                return web.Response(body=self.log)
        return await super()._container(request, [found["Id"], *parts[1:]], body)
