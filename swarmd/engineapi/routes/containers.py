"""The calls about containers that name a network of the swarm, which the engine does not know.

Container requests that name no swarm network are forwarded to the engine unchanged.
"""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any
from urllib.parse import urlencode

from aiohttp import web

from swarmd.cluster.model.networks import is_ingress, with_swarm_names
from swarmd.engineapi.call import RestCall
from swarmd.engineapi.context import Context
from swarmd.engineapi.convert.common import Json
from swarmd.engineapi.engine import EngineClient
from swarmd.engineapi.errors import HTTPError, bad_request
from swarmd.engineapi.filters import PortFilter
from swarmd.engineapi.localnetworks import (
    LocalNetworks,
    balancer_names,
    is_in_network,
    show_container,
)
from swarmd.engineapi.routes import Route, Table
from swarmd.engineapi.routes.engine import forward_request
from swarmd.engineapi.routes.networks import find_swarm_network
from swarmd.engineapi.volumesfrom import without_own_mounts
from swarmd.transport.http.filters import Filters
from swarmd.transport.http.jsonclient import segment
from swarmd.transport.http.relay import relay

# Sizes take long to compute, and a restart waits for the container's stop.
ENGINE_TIMEOUT_SECONDS = 3600.0
_BOOLEANS = {"true": True, "1": True, "false": False, "0": False}

_Handler = Callable[[Context, RestCall, EngineClient, LocalNetworks], Awaitable[web.StreamResponse]]


def _in_swarm(handler: _Handler) -> Route:
    """Use `handler` on a node that has an engine and is in a swarm."""

    async def route(context: Context, call: RestCall) -> web.StreamResponse:
        networks = context.networks
        if context.engine is None or networks is None or not networks.attacher.active:
            return await forward_request(context, call)
        try:
            return await handler(context, call, context.engine, networks)
        except HTTPError as error:
            raise HTTPError(error.status, with_swarm_names(error.message)) from error

    return route


async def _forward(
    call: RestCall, engine: EngineClient, target: str = "", body: Json | None = None
) -> Any:
    """Send the request to the engine, and return the decoded response. Raises `HTTPError`."""
    data, kind = (b"", "") if body is None else (json.dumps(body).encode(), "application/json")
    method, target = call.request.method, target or call.request.raw_path
    response = await engine.call(method, target, data, kind, reply_seconds=ENGINE_TIMEOUT_SECONDS)
    return engine.decode(*response)


async def _object(call: RestCall) -> Json:
    """Return the request's body; empty if it is not an object, which the engine will report."""
    try:
        body = json.loads(await call.body())
    except ValueError:
        return {}
    return body if isinstance(body, dict) else {}


async def list_containers(context: Context, call: RestCall) -> web.StreamResponse:
    """List containers, with the filters for tasks, networks and ports as a swarm node has them."""
    engine, networks = context.engine, context.networks
    networks = networks if networks is not None and networks.attacher.active else None
    if engine is None or (networks is None and "is-task" not in call.query.get("filters", "")):
        return await forward_request(context, call)
    filters = call.filters()
    ports = PortFilter(filters)
    own_keys = {"is-task", "network", *ports.keys}.intersection(filters)
    passed = {key: filters.get(key) for key in filters if key not in own_keys}
    query = dict(call.query)
    query["filters"] = json.dumps({key: dict.fromkeys(passed[key], True) for key in passed})
    wanted, limit = _wanted_kinds(filters), None
    if own_keys and query.get("limit", "").isdecimal() and int(query["limit"]):
        # The limit counts what passes the filter. As on an engine, it includes ended containers.
        limit, query["all"] = int(query.pop("limit")), "1"
    found = (
        await _forward(call, engine, f"{call.request.rel_url.raw_path}?{urlencode(query)}") or []
    )
    if "is-task" in filters:
        found = [container for container in found if context.is_task(container) in wanted]
    if networks is not None:
        for container in found:
            show_container(container, networks, context.is_task)
    if terms := filters.get("network"):
        local = await engine.get_json("/networks") or []
        found = [container for container in found if is_in_network(container, terms, local)]
    return call.replies.json(list(filter(ports.includes, found))[:limit])


def _wanted_kinds(filters: Filters) -> set[bool | None]:
    """Parse the filter `is-task`. For the engine, tasks are plain containers."""
    values = filters.get("is-task")
    wanted = {_BOOLEANS.get(value) for value in values}
    if "is-task" in filters and wanted not in ({True}, {False}):
        raise bad_request(f"invalid filter 'is-task=[{' '.join(values)}]'")
    return wanted


async def inspect(
    context: Context, call: RestCall, engine: EngineClient, networks: LocalNetworks
) -> web.StreamResponse:
    """Return a container with the names and ids of the swarm's networks."""
    found = await _forward(call, engine)
    if isinstance(found, dict):
        show_container(found, networks, context.is_task)
    return call.replies.json(found)


async def create(
    context: Context, call: RestCall, engine: EngineClient, networks: LocalNetworks
) -> web.StreamResponse:
    """Create a container, which gets its addresses in the swarm's networks first."""
    requested, send = await _object(call), partial(_forward, call, engine, "")
    body = await _with_inherited_mounts(requested, engine, networks)
    if created := await networks.attacher.create(body, call.query.get("name", ""), send):
        return call.replies.json(created, 201)
    if body != requested:
        return call.replies.json(await send(body), 201)
    return await relay(call.request, engine, await call.body())


async def _with_inherited_mounts(body: Json, engine: EngineClient, networks: LocalNetworks) -> Json:
    host, sources = body.get("HostConfig") or {}, {}
    for entry in host.get("VolumesFrom") or ():
        try:
            source = await engine.get_json(f"/containers/{segment(entry.partition(':')[0])}/json")
        except HTTPError:
            return body  # The engine reports that in its own words.
        sources[entry] = source
    changed = without_own_mounts(host, sources, networks.is_own_mount)
    return body if changed is host else body | {"HostConfig": changed}


async def start(
    context: Context, call: RestCall, engine: EngineClient, networks: LocalNetworks
) -> web.StreamResponse:
    """Start or restart a container. It gets new addresses if its old ones were released."""
    status = 204

    async def send() -> None:
        nonlocal status
        path = call.request.raw_path
        head, data = await engine.call("POST", path, reply_seconds=ENGINE_TIMEOUT_SECONDS)
        engine.decode(head, data)
        status = head.status

    if await networks.attacher.start(call.ident, send):
        return call.replies.empty(status)
    return await relay(call.request, engine)


async def connect(
    context: Context, call: RestCall, engine: EngineClient, networks: LocalNetworks
) -> web.StreamResponse:
    """Connect a container to a network, or disconnect it.

    A request that names a swarm network is never forwarded, because the engine lacks that name.
    """
    body, attacher = await _object(call), networks.attacher
    container, settings = body.get("Container"), body.get("EndpointConfig") or {}
    if container and isinstance(container, str) and isinstance(settings, dict):
        call.audit.detail = f"container {container!a}"
        if call.path.endswith("/connect"):
            done = await attacher.connect(call.ident, container, settings)
        else:
            done = await attacher.disconnect(call.ident, container)
            done = done or await _disconnect_other(context, engine, networks, call.ident, container)
        if done:
            return call.replies.empty()
    return await relay(call.request, engine, await call.body())


async def _disconnect_other(
    context: Context, engine: EngineClient, networks: LocalNetworks, term: str, name: str
) -> bool:
    """Handle names that match no endpoint on the engine. False if `term` is no swarm network."""
    network = await find_swarm_network(context, term)
    if network is None:
        return False
    # Ansible disconnects each entry of `Containers`. The node's own goes with the last container.
    if name in balancer_names(network) or await networks.attacher.disconnect(network.id, name):
        return True
    container = await engine.get_json(f"/containers/{segment(name)}/json")
    if is_ingress(network):
        raise HTTPError(403, "a task leaves the ingress network when its service publishes no port")
    raise HTTPError(500, f"container {container['Id']} is not connected to network {term}")


ROUTES: Table = {
    ("GET", "/containers/json"): list_containers,
    ("GET", "/containers/{id}/json"): _in_swarm(inspect),
    ("POST", "/containers/create"): _in_swarm(create),
    ("POST", "/containers/{id}/start"): _in_swarm(start),
    ("POST", "/containers/{id}/restart"): _in_swarm(start),
    ("POST", "/networks/{id}/connect"): _in_swarm(connect),
    ("POST", "/networks/{id}/disconnect"): _in_swarm(connect),
}
