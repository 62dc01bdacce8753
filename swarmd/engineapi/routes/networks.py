"""/networks: the networks of the cluster and of the local engine in one list.

Swarm-scoped networks are created and removed through Control, all others by the engine. Inspecting
one that is in use on this node shows its containers and peers; lists show the cluster's view
(moby network_routes.go). The engine networks appear as their originals.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Any

from aiohttp import web

from swarmd import api
from swarmd.base.errors import InvalidArgument, SwarmError
from swarmd.base.timestamps import nanoseconds
from swarmd.cluster.allocator.allocations import Allocations
from swarmd.cluster.model.networks import is_ingress, is_predefined, original_of
from swarmd.engineapi import texts
from swarmd.engineapi.authorization import require_admin
from swarmd.engineapi.call import RestCall, Subject, subject_of
from swarmd.engineapi.context import Context, why_no_manager
from swarmd.engineapi.convert.common import Json
from swarmd.engineapi.convert.fields import Fields
from swarmd.engineapi.convert.network import (
    check_name_and_scope,
    check_subnets,
    network_json,
    network_spec,
    status_json,
)
from swarmd.engineapi.engine import EngineClient
from swarmd.engineapi.errors import (
    HTTPError,
    bad_request,
    not_found,
    unavailable,
)
from swarmd.engineapi.filters import NETWORK_PRUNE_KEYS, NetworkFilter
from swarmd.engineapi.localnetworks import (
    as_original,
    balancer_endpoint,
    container_entries,
    show_container,
)
from swarmd.engineapi.lookups import NETWORK, find
from swarmd.engineapi.routes import Table
from swarmd.engineapi.timestamps import time_nanos
from swarmd.transport.http.errors import Unreachable
from swarmd.transport.http.filters import Filters
from swarmd.transport.http.relay import relay

logger = logging.getLogger("engineapi")

_PREDEFINED_NAMES = frozenset({"bridge", "host", "none", "default"})
_UNIQUE_SINCE = (1, 44)
_STATUS_SINCE = (1, 52)
# An engine looks for an unknown plugin for 15 seconds, and a plugin may be slow itself.
CREATE_TIMEOUT_SECONDS = 120.0
_NO_GWBRIDGE = (
    ": on a swarmd node, containers in overlay networks have no address there. To reach one from "
    "the host, publish its port on 127.0.0.1"
)
_AMBIGUOUS = "network {term} is ambiguous ({count} matches found based on {by})"
_IN_USE = re.compile(r"network [0-9A-Za-z]+ is in use")


async def list_networks(context: Context, call: RestCall) -> web.StreamResponse:
    """Return the cluster's networks and the engine's own.

    If no manager responds, the cluster's networks that are in use on this node stand in.
    """
    wanted = NetworkFilter(call.filters())
    cluster = await _cluster_networks(context)
    networks = _overlays_in_use(context) if cluster is None else cluster
    out = [
        network_json(network, call.version, listed=True)
        for network in networks.values()
        if wanted.includes(network)
    ]
    local: list[Json] = []
    if context.engine is not None:
        with suppress(Unreachable):  # without the engine, the cluster's networks are still shown
            local = await context.engine.get_json(call.request.raw_path) or []
    shown = {network["Id"]: network for network in local if not original_of(network["Name"])}
    if cluster is None:
        # The engine has filtered these by its own names, ids and scope.
        for network in _originals(await _local_networks(context.engine)):
            if wanted.includes(_as_message(network)):
                shown[network["Id"]] = network
    out += [found for found in _existing(shown.values(), cluster) if found["Id"] not in networks]
    return call.replies.json(out)


async def find_swarm_network(context: Context, term: str) -> api.Network | None:
    """Return the one swarm network with this id, name or id prefix. A local network's name wins."""
    local = {network["Id"]: network["Name"] for network in await _local_networks(context.engine)}
    if term in local or term in local.values():
        return None
    networks = await _swarm_networks(context)
    names = local | {id: network.spec.annotations.name for id, network in networks.items()}
    with suppress(HTTPError):
        return networks.get(_unique(names, term, _AMBIGUOUS))
    return None


async def _swarm_networks(context: Context) -> dict[str, api.Network]:
    """Return the cluster's networks by id or, without a manager, those in use on this node."""
    if (cluster := await _cluster_networks(context)) is not None:
        return cluster
    on_engine = map(_as_message, _originals(await _local_networks(context.engine)))
    return {network.id: network for network in on_engine} | _overlays_in_use(context)


def _overlays_in_use(context: Context) -> dict[str, api.Network]:
    return {attachment.network.id: attachment.network for attachment in _attachments(context)}


def _originals(local: Iterable[Json]) -> list[Json]:
    return [as_original(network) for network in local if original_of(network["Name"])]


def _as_message(network: Json) -> api.Network:
    """Convert the fields by which a network is named or filtered."""
    spec = {"annotations": {"name": network["Name"], "labels": network.get("Labels")}}
    return api.Network(id=network["Id"], spec=spec, driver_state={"name": network.get("Driver")})


def _attachments(context: Context) -> Sequence[api.NetworkAttachment]:
    return context.networks.attachments() if context.networks is not None else ()


def _existing(networks: Iterable[Json], cluster: Mapping[str, api.Network] | None) -> list[Json]:
    """Leave out networks that the swarm has removed: a node keeps one until its tasks have stopped.

    `docker stack deploy` would take such a network for its own, and not create a new one.
    """
    return [
        network
        for network in networks
        if cluster is None or network.get("Scope") != "swarm" or network["Id"] in cluster
    ]


async def _cluster_networks(context: Context) -> dict[str, api.Network] | None:
    """Return the cluster's networks by id; None on a worker, or if no manager responds."""
    try:
        reply = await context.control().list_networks()
    except (SwarmError, HTTPError):
        return None
    return {network.id: network for network in reply.networks if not is_predefined(network)}


async def _local_networks(engine: EngineClient | None) -> list[Json]:
    if engine is None:
        return []
    try:
        found: list[Json] = await engine.get_json("/networks") or []
    except HTTPError:
        return []
    return found


async def inspect(context: Context, call: RestCall) -> web.StreamResponse:
    """Return one network by id, name or id prefix, from the cluster or the engine."""
    call.checked_flag("verbose")
    scope = call.query.get("scope", "")
    term = call.ident
    on_engine = await _local_networks(context.engine)
    here = [*map(as_original, on_engine)]
    here += [network_json(attachment.network, call.version) for attachment in _attachments(context)]
    local = [network for network in here if not scope or network.get("Scope") == scope]
    local_ids = {network["Id"] for network in local}
    if any(network["Id"] == term for network in on_engine) and term in local_ids:
        return call.replies.json(await _local(context, call, term, on_engine))
    found = await _cluster_match(context, term)
    if found is not None and (found.id.startswith(term) or scope == "swarm"):
        chosen: str | api.Network = found.id if found.id in local_ids else found
    else:
        known = await _cluster_networks(context)
        cluster = known if known and scope in ("", "swarm") else {}
        names = {network["Id"]: str(network["Name"]) for network in _existing(local, known)}
        names |= {key: network.spec.annotations.name for key, network in cluster.items()}
        id = _unique(
            names, term, "{count} matches found based on {by}: network {term} is ambiguous"
        )
        chosen = id if id in local_ids else cluster[id]
    if isinstance(chosen, str):
        out = await _local(context, call, chosen, on_engine)
    else:
        out = network_json(chosen, call.version)
    if call.version >= _STATUS_SINCE and found and found.id == out["Id"] and found.ipam.configs:
        out["Status"] = status_json(context.backend.read(Allocations.of).usage(found.id))
    return call.replies.json(out)


async def _cluster_match(context: Context, term: str) -> api.Network | None:
    try:
        return await find(context.control(), NETWORK, term)
    except (SwarmError, HTTPError):
        return None


def _unique(names: dict[str, str], term: str, ambiguous: str) -> str:
    """Return the id of the network that `term` names: by id, full name or id prefix, in this order.

    `names` has the names by id. `ambiguous` is the error text for several matches.
    """
    if term in names:
        return term
    by_name = [id for id, name in names.items() if name == term]
    by_prefix = [id for id in names if id.startswith(term)]
    for matches, by in ((by_name, "name"), (by_prefix, "ID prefix")):
        if len(matches) == 1:
            return matches[0]
        if matches:
            raise bad_request(ambiguous.format(term=term, count=len(matches), by=by))
    raise not_found(f"network {term} not found{_NO_GWBRIDGE if term == 'docker_gwbridge' else ''}")


async def _local(context: Context, call: RestCall, id: str, on_engine: list[Json]) -> Json:
    """Return the network `id`, which is in use on this node, with its containers."""
    if context.engine is None:
        raise not_found(f"network {call.ident} not found")
    prefix = f"/v{call.version[0]}.{call.version[1]}"
    attachment = next(
        (attachment for attachment in _attachments(context) if attachment.network.id == id), None
    )
    if attachment is not None and context.networks is not None:
        containers = await context.engine.get_json(f"{prefix}/containers/json") or []
        for container in containers:
            show_container(container, context.networks, context.is_task)
        out = network_json(attachment.network, call.version)
        entries = container_entries(containers, id)
        if entries or is_ingress(attachment.network):
            out["Containers"] = entries | balancer_endpoint(attachment)
            out |= await context.networks.gossip(id, verbose=call.checked_flag("verbose"))
        return out
    own_id = next((network["Id"] for network in on_engine if as_original(network)["Id"] == id), id)
    query = f"?{call.query_text}" if call.query_text and own_id == id else ""
    found = await context.engine.get_json(f"{prefix}/networks/{own_id}{query}")
    return as_original(found)


async def create(context: Context, call: RestCall) -> web.StreamResponse:
    """Create the network in the cluster if the driver or scope says so, else on the engine.

    Raises `HTTPError`: 409 if the name is taken, 503 if a local network finds no engine.
    """
    call.old_json_check()
    fields = await call.fields("types.NetworkCreateRequest")
    name = fields.text("Name")
    call.subject = Subject("network", name=name)
    if await _name_taken(context, name):
        raise HTTPError(409, f"network with name {name} already exists")
    if not _is_swarm_scoped(fields):
        require_admin(call, "the network would be local to the engine: its driver is not overlay")
        if context.engine is None:
            raise unavailable(texts.NO_ENGINE)
        created = await _create_local(context.engine, call, fields.text("Driver"))
        if isinstance(created, dict):
            call.subject = Subject("network", str(created.get("Id", "")), name)
        await _report_subnets(context)
        return call.replies.json(created, 201)
    await check_create(context, fields, name, unique=_wants_unique(call, fields))
    spec = network_spec(fields)
    await _report_subnets(context)
    reply = await context.control().create_network(spec=spec)
    call.subject = subject_of(reply.network)
    return call.replies.json({"Id": reply.network.id, "Warning": ""}, 201)


async def _report_subnets(context: Context) -> None:
    # Nodes also report their subnets periodically, but a script may create its next network before
    # that.
    if context.networks is not None:
        await context.networks.report_subnets()


async def _create_local(engine: EngineClient, call: RestCall, driver: str) -> Any:
    """Let the engine create the network, and return its response.

    If `driver` is a plugin for swarms, the engine says that it is not a manager (with status 500 or
    503, by version). Then this raises the error 400 with which a manager refuses the driver.
    """
    head, data = await engine.call(
        "POST",
        call.request.raw_path,
        await call.body(),
        "application/json",
        reply_seconds=CREATE_TIMEOUT_SECONDS,
    )
    try:
        return engine.decode(head, data)
    except HTTPError as error:
        if "not a swarm manager" not in error.message:
            raise
    managed = [plugin["Name"] for plugin in await engine.get_json("/plugins") or []]
    kind = "managed" if {driver, f"{driver}:latest"} & set(managed) else "legacy"
    text = f"{kind} plugin {driver} of type NetworkDriver is not supported in swarm mode"
    raise HTTPError(400, InvalidArgument(text).status_text)


async def _name_taken(context: Context, name: str) -> bool:
    try:
        reply = await context.control().list_networks(filters={"names": [name]})
    except (SwarmError, HTTPError):
        return False
    return bool(reply.networks)


def _is_swarm_scoped(fields: Fields) -> bool:
    # A network that only provides configuration belongs to one node, whatever its scope says.
    if fields.flag("ConfigOnly"):
        return False
    return fields.text("Driver") == "overlay" or fields.text("Scope") == "swarm"


def _wants_unique(call: RestCall, fields: Fields) -> bool:
    """Whether to refuse a name that another network on this node has.

    Newer clients always want that.
    """
    return call.version >= _UNIQUE_SINCE or fields.flag("CheckDuplicate")


async def check_create(context: Context, fields: Fields, name: str, *, unique: bool) -> None:
    """Validate a request for a new network, as Docker Engine does before it calls a manager.

    `unique`: also refuse a name that another network on this node has.
    """
    if name in _PREDEFINED_NAMES:
        raise HTTPError(403, f"operation is not permitted on predefined {name} network ")
    if unique and any(item["Name"] == name for item in await _local_networks(context.engine)):
        raise HTTPError(409, f"network with name {name} already exists")
    check_subnets(fields)
    check_name_and_scope(fields)
    local = context.backend.local()
    if local.control_available:
        return
    if local.state == "active" and not local.is_manager:
        raise HTTPError(403, texts.WORKER_NETWORK_CREATE)
    # Outside of a swarm, Docker Engine answers 500 here, unlike everywhere else.
    error = why_no_manager(local)
    raise HTTPError(500, error.message)


async def remove(context: Context, call: RestCall) -> web.StreamResponse:
    """Remove the network that the path names, from the cluster or from the engine.

    Raises `HTTPError` (404) if neither has it.
    """
    local = await _local_networks(context.engine)
    cluster = await _swarm_networks(context)
    names = {
        network["Id"]: str(network["Name"])
        for network in local
        # The engine network of the routing mesh never matches by name.
        if network["Id"].startswith(call.ident) or not network.get("Ingress")
    }
    names |= {network.id: network.spec.annotations.name for network in cluster.values()}
    id = _unique(names, call.ident, _AMBIGUOUS)
    call.subject = Subject("network", id, names[id])
    scopes = {network["Id"]: network.get("Scope") for network in local}
    if id in scopes and scopes[id] != "swarm":
        require_admin(call, "the network is local to the engine")
        if context.engine is None:
            raise not_found(f"network {call.ident} not found")
        return await relay(call.request, context.engine)
    if context.networks is not None:
        await context.networks.attacher.settle()
    await context.control().remove_network(network_id=id)
    return call.replies.empty(204)


async def prune(context: Context, call: RestCall) -> web.StreamResponse:
    """Remove unused networks, in the cluster (if this is a manager) and on the engine."""
    filters = call.filters()
    filters.check(NETWORK_PRUNE_KEYS)
    deleted: list[str] = []
    if context.engine is not None:
        head, data = await context.engine.call("POST", call.request.raw_path)
        report: Any = context.engine.decode(head, data) or {}
        deleted += [name for name in report.get("NetworksDeleted") or [] if not original_of(name)]
    if context.backend.local().control_available:
        deleted += await _prune_cluster(context, filters, _until(context, filters))
    call.audit.detail = " ".join(deleted)
    return call.replies.json({"NetworksDeleted": deleted or None})


def _until(context: Context, filters: Filters) -> int | None:
    values = filters.get("until")
    if len(values) > 1:
        raise bad_request("more than one until filter specified")
    try:
        return time_nanos(values[0], context.clock.now()) if values else None
    except ValueError as error:
        raise bad_request(f"failed to parse value as time or duration: {error}") from None


def _prunable(network: api.Network, filters: Filters, until: int | None) -> bool:
    # The routing mesh is removed only on explicit request.
    if is_ingress(network):
        return False
    created = network.meta.created_at
    if until is not None and nanoseconds(created) > until:
        return False
    labels = network.spec.annotations.labels
    if "label!" in filters and filters.has_labels("label!", labels):
        return False
    return filters.has_labels("label", labels)


async def _prune_cluster(context: Context, filters: Filters, until: int | None) -> list[str]:
    out: list[str] = []
    for network in (await _cluster_networks(context) or {}).values():
        if not _prunable(network, filters, until):
            continue
        try:
            await context.control().remove_network(network_id=network.id)
        except SwarmError as error:
            # Trying to remove it is the only test: use on other nodes is not visible from here.
            if not _IN_USE.search(error.message):
                logger.warning("network %s not pruned: %s", network.id, error.status_text)
            continue
        out.append(network.spec.annotations.name)
    return out


ROUTES: Table = {
    ("GET", "/networks"): list_networks,
    ("GET", "/networks/"): list_networks,
    ("GET", "/networks/{id}"): inspect,
    ("POST", "/networks/create"): create,
    ("POST", "/networks/prune"): prune,
    ("DELETE", "/networks/{id}"): remove,
}
