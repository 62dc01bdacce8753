"""The local volumes of all nodes, below /swarmd/volumes. Docker Engine does not have these paths.

The shapes of requests and responses are in docs/design/volumes.md.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from aiohttp import web

from swarmd import api
from swarmd.base.errors import FailedPrecondition, SwarmError
from swarmd.cluster.controllers.volumes import volumes
from swarmd.cluster.controllers.volumes.volumes import CopyStatus
from swarmd.cluster.model.names import slot_name
from swarmd.cluster.model.volumes import BINDINGS, binding_key
from swarmd.cluster.scheduler.mounts import local_sources
from swarmd.engineapi.call import RestCall, Subject
from swarmd.engineapi.context import Context
from swarmd.engineapi.errors import HTTPError, not_found
from swarmd.engineapi.lookups import NODE, find
from swarmd.engineapi.routes import Table

# /info names this many volumes for which tasks wait.
INFO_WARNINGS_MAX = 10
SIZES_TIMEOUT_SECONDS = 5.0


async def list_volumes(context: Context, call: RestCall) -> web.StreamResponse:
    """Return all local volumes with their copies, from this manager's own state.

    With `?sizes=1`, the nodes that respond in time add their sizes and correct their reports.
    """
    return call.replies.json(list((await _listing(context, call)).values()))


async def get_volume(context: Context, call: RestCall) -> web.StreamResponse:
    """Return one volume by its exact name. Raises `HTTPError` (404)."""
    if (found := (await _listing(context, call)).get(call.ident)) is None:
        raise not_found(f"volume {call.ident} not found")
    return call.replies.json(found)


async def _listing(context: Context, call: RestCall) -> dict[str, dict[str, Any]]:
    control, sizes = context.control(), dict[str, Mapping[str, int]]()
    with suppress(SwarmError, TimeoutError):  # The list needs no leader, and no swarmd as leader.
        async with asyncio.timeout(SIZES_TIMEOUT_SECONDS):
            if call.flag("sizes"):
                nodes = (await control.get_volume_sizes()).nodes
                sizes = {node_id: facts.sizes for node_id, facts in nodes.items()}
    found = context.backend.read(lambda view: volumes.inventory(view, sizes))
    return {name: _volume_json(name, copies, sizes) for name, copies in found.items()}


async def release_volume(context: Context, call: RestCall) -> web.StreamResponse:
    """Release a volume from its node, and bind it to the node in the request if there is one.

    Raises `HTTPError`: 404 for an unknown volume or node, 409 if nothing can be released.
    """
    fields, name = await call.fields("swarmd.VolumeRelease"), call.ident
    call.subject, call.audit.skipped = Subject("volume", name=name), fields.flag("DryRun")
    control, reference = context.control(), fields.text("Node")
    target = await find(control, NODE, reference, strict=True) if reference else None
    if all(need.volume != name for _, need in context.backend.read(volumes.waiting_tasks)):
        _copies(context, name)
    key = binding_key(name)
    stored = context.backend.read(lambda view: BINDINGS.find(view, key))
    try:
        binding, released = context.backend.read(lambda view: volumes.release(view, name, target))
    except FailedPrecondition as error:
        raise HTTPError(409, error.message) from None
    sources = ", ".join(copy.hostname for copy in released) or "no node"
    call.audit.detail = f"from {sources}" + (f" to {reference}" if reference else "")
    if not fields.flag("DryRun"):
        resources = control.resources(BINDINGS)
        if stored is None:
            await resources.register()
            await resources.create(key, binding)
        else:  # The version refuses a release that was decided on an outdated binding.
            await resources.update(stored.id, stored.meta.version, binding)
    shown = [{"NodeID": copy.node_id, "Hostname": copy.hostname} for copy in released]
    return call.replies.json({"Released": shown, "NodeID": target.id if target else ""})


def _inventory(context: Context) -> dict[str, list[CopyStatus]]:
    context.control()  # raises the usual error on a node that is not a manager
    return context.backend.read(volumes.inventory)


def _copies(context: Context, name: str) -> list[CopyStatus]:
    copies = _inventory(context).get(name)
    if copies is None:
        raise not_found(f"volume {name} not found")
    return copies


def _volume_json(
    name: str, copies: list[CopyStatus], sizes: Mapping[str, Mapping[str, int]]
) -> dict[str, Any]:
    return {
        "Name": name,
        "Copies": [
            {
                "NodeID": copy.node_id,
                "Hostname": copy.hostname,
                "NodeState": copy.node_state,
                "Size": sizes.get(copy.node_id, {}).get(name),
                "Bound": copy.is_bound,
                "Services": copy.services,
                "Tasks": [slot_name(task) for task in copy.tasks],
            }
            for copy in copies
        ],
    }


def bound_on(context: Context, node: api.Node) -> list[str]:
    """Return a text like "data (db)" for each volume that binds services to `node`."""
    return [
        f"{name} ({', '.join(copy.services)})"
        for name, copies in _inventory(context).items()
        for copy in copies
        if copy.node_id == node.id and copy.is_bound and copy.services
    ]


def deploy_warnings(context: Context, spec: api.ServiceSpec, service_id: str) -> list[str]:
    """Return the warnings about local volumes for the response to a service's create or update.

    This expands templates, so call it only after the policy and the manager have accepted `spec`.
    """
    service = api.Service(id=service_id, spec=spec) if local_sources(spec.task) else None
    with suppress(SwarmError):  # the manager is stopping
        if service is not None:
            return context.backend.read(lambda view: list(volumes.deploy_warnings(view, service)))
    return []


def info_warnings(context: Context) -> list[str]:
    """Return a warning for /info about each volume for which a task waits."""
    with suppress(SwarmError):  # the manager is stopping
        waiting = {need.volume: task for task, need in context.backend.read(volumes.waiting_tasks)}
        tasks = [waiting[name] for name in sorted(waiting)[:INFO_WARNINGS_MAX]]
        return [f"WARNING: {slot_name(task)} waits: {task.status.err}" for task in tasks]
    return []


ROUTES: Table = {
    ("GET", "/swarmd/volumes"): list_volumes,
    ("GET", "/swarmd/volumes/{id}"): get_volume,
    ("POST", "/swarmd/volumes/{id}/release"): release_volume,
}
