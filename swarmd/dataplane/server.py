"""The routes of the control socket. `protocol` describes them."""

from __future__ import annotations

from collections.abc import Callable
from http import HTTPStatus

from aiohttp import web
from aiohttp.typedefs import Handler
from prometheus_client import generate_latest

from swarmd.base import metrics
from swarmd.base.errors import InvalidArgument, Unavailable
from swarmd.dataplane import protocol
from swarmd.dataplane.gossip.metrics import GossipMetrics
from swarmd.dataplane.protocol import CheckRequest, ErrorBody, NodeConfig, TaskConfig
from swarmd.dataplane.service import NetworkService

REQUEST_SIZE_MAX_BYTES = 16 << 20


def control_application(service: NetworkService, on_left: Callable[[], None]) -> web.Application:
    """Return the application. It calls `on_left` when `POST /leave` has removed everything."""

    async def put_node(request: web.Request) -> web.Response:
        await service.put_node(protocol.decode(await request.read(), NodeConfig))
        return _json(None)

    async def put_task(request: web.Request) -> web.Response:
        task = protocol.decode(await request.read(), TaskConfig)
        if task.id != request.match_info["id"]:
            raise InvalidArgument("the path and the body name different tasks")
        return _json(await service.put_task(task))

    async def delete_task(request: web.Request) -> web.Response:
        await service.delete_task(request.match_info["id"])
        return _json(None)

    async def get_tasks(_: web.Request) -> web.Response:
        return _json(service.config.tasks)

    async def get_status(_: web.Request) -> web.Response:
        return _json(service.status())

    async def check(request: web.Request) -> web.Response:
        return _json(await service.check(protocol.decode(await request.read(), CheckRequest)))

    async def get_metrics(_: web.Request) -> web.Response:
        gossip = generate_latest(GossipMetrics(lambda: service.member.cluster))
        return web.Response(body=metrics.exposition() + gossip, content_type="text/plain")

    async def leave(_: web.Request) -> web.Response:
        await service.leave()
        on_left()
        return _json(None)

    application = web.Application(middlewares=[_errors], client_max_size=REQUEST_SIZE_MAX_BYTES)
    application.add_routes(
        [
            web.put("/node", put_node),
            web.put("/tasks/{id}", put_task),
            web.delete("/tasks/{id}", delete_task),
            web.get("/tasks", get_tasks),
            web.get("/status", get_status),
            web.post("/check", check),
            web.get("/metrics", get_metrics),
            web.post("/leave", leave),
        ]
    )
    return application


@web.middleware
async def _errors(request: web.Request, handler: Handler) -> web.StreamResponse:
    try:
        return await handler(request)
    except InvalidArgument as error:
        return _json(ErrorBody(error.message), HTTPStatus.BAD_REQUEST)
    except Unavailable as error:
        return _json(ErrorBody(error.message), HTTPStatus.SERVICE_UNAVAILABLE)


def _json(value: object, status: int = HTTPStatus.OK) -> web.Response:
    return web.Response(body=protocol.encode(value), status=status, content_type="application/json")
