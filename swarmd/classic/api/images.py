"""Routes about images: lists cover all engines, pulls go to all, the rest to one with the image."""

from __future__ import annotations

import json
from typing import Any
from urllib.parse import urlencode

from aiohttp import web

from swarmd.base.errors import NotFound
from swarmd.classic.api.call import ClassicCall, Route, RouteHandler, as_json, empty
from swarmd.classic.api.fanout import everywhere, feed_everywhere
from swarmd.classic.api.listing import image_lines
from swarmd.classic.engines.creation import pull_lines
from swarmd.classic.engines.engine import Engine
from swarmd.classic.scheduler.containerconfig import ContainerConfig
from swarmd.classic.scheduler.names import image_matches
from swarmd.transport.http.errors import HTTPError, not_found
from swarmd.transport.http.filters import Filters


class Images:
    """Handles the requests below /images, and /build and /commit."""

    def routes(self) -> list[Route]:
        """Return the routes in the order in which they are tried: fixed paths come first."""
        there = "/images/{name}"
        return [
            Route("GET", "/images/json", self.list),
            Route("GET", "/images/search", self._any("/images/search")),
            Route("GET", "/images/get", self.save),
            Route("POST", "/images/create", self.create),
            Route("POST", "/images/load", self.load),
            Route("POST", "/build", self.build),
            Route("POST", "/auth", self._any("/auth")),
            Route("POST", "/commit", self.commit),
            *(Route("GET", f"{there}/{v}", self._one(v)) for v in ("get", "history", "json")),
            Route("GET", "/distribution/{name}/json", self._distribution),
            Route("POST", f"{there}/push", self.push),
            Route("POST", f"{there}/tag", self.tag),
            Route("DELETE", there, self.remove),
        ]

    async def list(self, call: ClassicCall) -> web.StreamResponse:
        """Handle `docker images`."""
        filters = call.filters()
        if "filter" in call.query and "reference" not in filters:
            filters = Filters({"reference": [call.query["filter"]]})
        return as_json(image_lines(call.cluster.members(), filters, all=call.flag("all")))

    async def create(self, call: ClassicCall) -> web.StreamResponse:
        """Handle `docker pull` and `docker import`, on every engine."""
        image, tag = call.query.get("fromImage", ""), call.query.get("tag", "")
        if not image:
            return await feed_everywhere(call, "Importing image", "/images/create")
        reference = image + (("@" if ":" in tag else ":") + tag if tag else "")
        auth = call.request.headers.get("X-Registry-Auth", "")
        return await everywhere(
            call, f"Pulling {reference}", lambda engine: pull_lines(engine, reference, auth)
        )

    async def load(self, call: ClassicCall) -> web.StreamResponse:
        """Handle `docker load`, on every engine."""
        return await feed_everywhere(call, "Loading Image", "/images/load")

    async def save(self, call: ClassicCall) -> web.StreamResponse:
        """Handle `docker save`: several images as one archive, from an engine that has them all.

        Raises `HTTPError` (404) if no healthy engine has them all.
        """
        names = [value for key, value in call.pairs if key == "names"]
        for engine in call.cluster.members():
            if engine.healthy and all(_has(engine, name) for name in names):
                return await call.forward(engine, "/images/get")
        raise not_found(
            f"Unable to find a healthy engine containing all images: [{' '.join(names)}]"
        )

    async def build(self, call: ClassicCall) -> web.StreamResponse:
        """Build an image on a node that fits the constraints and reservations in the request.

        Raises `HTTPError` (501) if the client asks for BuildKit.
        """
        if call.query.get("version") == "2":
            raise HTTPError(501, "BuildKit is not supported in clustering mode: DOCKER_BUILDKIT=0")
        arguments = _arguments(call.query.get("buildargs", ""))
        host = {"Memory": call.number("memory"), "CpuShares": call.number("cpushares")}
        env = [f"{key}={'' if value is None else value}" for key, value in arguments.items()]
        engine = call.cluster.select(ContainerConfig({"Env": env, "HostConfig": host}))[0]
        kept = {
            key: value
            for key, value in arguments.items()
            if key.partition(":")[0] not in ("constraint", "affinity", "whitelist")
        }
        pairs = [(k, json.dumps(kept) if k == "buildargs" else v) for k, v in call.pairs]
        response = await call.forward(engine, "/build", pairs=pairs)
        await engine.refresh_images()
        return response

    async def commit(self, call: ClassicCall) -> web.StreamResponse:
        """Make an image of a container, on the container's engine."""
        engine, container = call.container(call.query.get("container", ""))
        pairs = [(key, container.id if key == "container" else v) for key, v in call.pairs]
        return await call.forward(engine, "/commit", pairs=pairs, refresh=Engine.refresh_images)

    async def push(self, call: ClassicCall) -> web.StreamResponse:
        """Push the image to its registry from one engine that has it."""
        name = call.names["name"]
        tag = call.query.get("tag", "")
        engine = _engine_with(call, f"{name}:{tag}" if tag else name)
        return await call.forward(engine, f"/images/{name}/push")

    async def tag(self, call: ClassicCall) -> web.StreamResponse:
        """Tag the image on every engine that has it."""
        name = call.names["name"]
        query = urlencode([(k, v) for k, v in call.pairs if k in ("repo", "tag", "force")])
        await _call_engines_with_image(
            call, "POST", f"/images/{name}/tag", query, f"No such image: {name}"
        )
        return empty(201)

    async def remove(self, call: ClassicCall) -> web.StreamResponse:
        """Remove the image from every engine that has it."""
        name = call.names["name"]
        query = urlencode([(k, v) for k, v in call.pairs if k in ("force", "noprune")])
        gone = await _call_engines_with_image(
            call, "DELETE", f"/images/{name}", query, f"No such image {name}"
        )
        return as_json([line for lines in gone for line in lines or ()])

    def _one(self, verb: str) -> RouteHandler:
        async def handler(call: ClassicCall) -> web.StreamResponse:
            name = call.names["name"]
            return await call.forward(_engine_with(call, name), f"/images/{name}/{verb}")

        return handler

    def _any(self, path: str) -> RouteHandler:
        async def handler(call: ClassicCall) -> web.StreamResponse:
            return await call.forward(call.cluster.any_engine(), path)

        return handler

    async def _distribution(self, call: ClassicCall) -> web.StreamResponse:
        path = f"/distribution/{call.names['name']}/json"
        return await call.forward(call.cluster.any_engine(), path)


def _has(engine: Engine, name: str) -> bool:
    with_tag = ":" in name
    return any(
        image_matches(image, name, with_tag=with_tag) for image in engine.engine_state.images
    )


def _engine_with(call: ClassicCall, name: str) -> Engine:
    for engine in call.cluster.members():
        if engine.healthy and _has(engine, name):
            return engine
    raise not_found(f"No such image: {name}")


async def _call_engines_with_image(
    call: ClassicCall, method: str, path: str, query: str, nowhere: str
) -> list[Any]:
    """Send the same request to every engine that has the image and return the responses.

    Raises `NotFound` with the text `nowhere` when no engine has the image. If engines refuse,
    raises one `HTTPError` with all their texts, and with the status of the first one.
    """
    name = call.names["name"]
    engines = [e for e in call.cluster.members() if e.healthy and _has(e, name)]
    if not engines:
        raise NotFound(nowhere)
    responses: list[Any] = []
    errors: list[tuple[Engine, HTTPError]] = []
    for engine in engines:
        try:
            async with engine.checked() as calls:
                target = call.target(engine, path, []) + (f"?{query}" if query else "")
                responses.append(calls.client.decode(*await calls.client.call(method, target)))
            await engine.refresh_images()
        except HTTPError as error:
            errors.append((engine, error))
    if errors:
        text = "\n".join(f"{engine.name}: {error.message}" for engine, error in errors)
        raise HTTPError(errors[0][1].status, text)
    return responses


def _arguments(text: str) -> dict[str, Any]:
    try:
        found = json.loads(text) if text else {}
    except (ValueError, RecursionError):
        return {}
    return found if isinstance(found, dict) else {}
