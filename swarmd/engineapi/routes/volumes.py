"""The local volumes of all nodes, below /swarmd/volumes. Docker Engine does not have these paths.

The shapes of requests and responses are in docs/design/volumes.md.
"""

from __future__ import annotations

import asyncio
import posixpath
from collections.abc import Mapping
from contextlib import suppress
from typing import Any
from urllib.parse import quote

from aiohttp import web

from swarmd import api
from swarmd.base import images
from swarmd.base.errors import FailedPrecondition, SwarmError
from swarmd.cluster.controllers.volumes import choice, volumes
from swarmd.cluster.controllers.volumes.volumes import CopyStatus
from swarmd.cluster.model.names import slot_name
from swarmd.cluster.model.transfers import TRANSFERS
from swarmd.cluster.model.volumes import BINDINGS, binding_key, is_binding_off, is_path
from swarmd.engineapi.call import RestCall, Subject
from swarmd.engineapi.context import Context
from swarmd.engineapi.errors import HTTPError, not_found
from swarmd.engineapi.lookups import NODE, find
from swarmd.engineapi.routes import Table
from swarmd.gocompat.times import show_time
from swarmd.stackplan.anonymous import anonymous_warning

# /info names this many volumes for which tasks wait.
INFO_WARNINGS_MAX = 10
SIZES_TIMEOUT_SECONDS = 5.0
# How long a deploy waits for the facts that its warnings depend on, and how often it looks.
FACTS_TIMEOUT_SECONDS, FACTS_POLL_SECONDS = 5.0, 0.05
ANONYMOUS_WARNINGS_MAX = 32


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
    """Bind a volume or a host directory to the copy on the request's node, or to an empty one.

    Raises `HTTPError`: 404 for an unknown volume or node, 409 if nothing can be released.
    """
    fields, name = await call.fields("swarmd.VolumeRelease"), call.ident
    call.subject, call.audit.skipped = Subject("volume", name=name), fields.flag("DryRun")
    control, reference = context.control(), fields.text("Node")
    node_id = await _node_id(context, reference) if reference else ""
    key, empty, now = binding_key(name), fields.flag("Empty"), context.clock.now()
    stored = context.backend.read(lambda view: BINDINGS.find(view, key))
    is_awaited = any(n.volume == name for _, n in context.backend.read(volumes.waiting_tasks))
    if not is_awaited and not (stored and is_path(name)):
        _copies(context, name)
    try:
        binding, released = context.backend.read(
            lambda view: choice.release(view, name, node_id, now, empty=empty)
        )
    except FailedPrecondition as error:
        raise HTTPError(409, error.message) from None
    sources = ", ".join(copy.hostname for copy in released) or "no node"
    call.audit.detail = f"from {sources}" + (f" to {reference}" if reference else "")
    call.audit.detail += ", empty" * empty
    if not fields.flag("DryRun"):
        resources = control.resources(BINDINGS)
        if stored is None:
            await resources.register()
            await resources.create(key, binding)
        else:  # The version refuses a release that was decided on an outdated binding.
            await resources.update(stored.id, stored.meta.version, binding)
    shown = [{"NodeID": copy.node_id, "Hostname": copy.hostname} for copy in released]
    return call.replies.json({"Released": shown, "NodeID": node_id})


async def _node_id(context: Context, reference: str) -> str:
    """Find a node. The name of a host that has joined again means its present node."""
    nodes = context.backend.read(lambda view: view.all(api.Node))
    named = [node for node in nodes if reference in (node.id, node.description.hostname)]
    present = [node for node in named if node.status.state == api.NodeStatus.State.READY]
    if len(named) > 1 and len(present) == 1 and all(node.id != reference for node in named):
        return present[0].id
    return (await find(context.control(), NODE, reference, strict=True)).id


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
                "State": copy.state,
                "LastUsed": show_time(copy.used_at) if copy.used_at else None,
                "Services": copy.services,
                "Tasks": [slot_name(task) for task in copy.tasks],
            }
            for copy in copies
        ],
    }


def bound_on(context: Context, node: api.Node) -> list[str]:
    """Return a text like "data (db)" for each volume that binds services to `node`.

    The host paths that only this node has come first.
    """
    paths = context.backend.read(lambda view: volumes.paths_only_on(view, node.id))
    return sorted(set(paths.values())) + [
        f"{name} ({', '.join(copy.services)})"
        for name, copies in _inventory(context).items()
        for copy in copies
        if copy.node_id == node.id and copy.is_bound and copy.services
    ]


async def deploy_warnings(context: Context, spec: api.ServiceSpec, service_id: str) -> list[str]:
    """Return the warnings about local volumes for the response to a service's create or update.

    This expands templates, so call it only after the policy and the manager have accepted `spec`.
    """
    service, read = api.Service(id=service_id, spec=spec), context.backend.read
    name, warnings = spec.annotations.name, []
    if is_binding_off(spec.annotations.labels):
        return []
    with suppress(SwarmError):  # the manager is stopping
        with suppress(TimeoutError):
            async with asyncio.timeout(FACTS_TIMEOUT_SECONDS):
                paths = await _anonymous_paths(context, spec.task.container)
                warnings = [anonymous_warning(name, path) for path in paths]
                await _wait_for_reports(context, service)
        if spec.task.container.mounts:
            warnings += read(lambda view: list(volumes.deploy_warnings(view, service)))
    return warnings


async def _wait_for_reports(context: Context, service: api.Service) -> None:
    def is_waiting() -> bool:
        return context.backend.read(lambda view: volumes.awaits_paths(view, service))

    if service.spec.task.container.mounts and is_waiting():
        is_asking = not await context.backend.leader_without(TRANSFERS.name)
        while is_asking and is_waiting():  # noqa: ASYNC110
            await asyncio.sleep(FACTS_POLL_SECONDS)


async def _anonymous_paths(context: Context, container: api.ContainerSpec) -> list[str]:
    """Return where a task gets anonymous volumes. The image counts if this engine has it."""
    mounts = {posixpath.normpath(mount.target): mount for mount in container.mounts}
    paths = {p for p, m in mounts.items() if m.type == api.Mount.Type.VOLUME and not m.source}
    if (engine := context.engine) is not None and images.parse(container.image):
        with suppress(HTTPError, LookupError, TypeError):
            target = f"/images/{quote(container.image, safe='/:@')}/json"
            declared = engine.decode(*await engine.call("GET", target))["Config"]["Volumes"]
            paths |= set(map(posixpath.normpath, declared)) - mounts.keys()
    return [path[:200] for path in sorted(paths) if path.isprintable()][:ANONYMOUS_WARNINGS_MAX]


def info_warnings(context: Context) -> list[str]:
    """Return a warning for /info about each volume for which a task waits, or that is in doubt."""
    with suppress(SwarmError):  # the manager is stopping
        texts = {d.volume: f"{d.reason}. {d.advice}" for d in context.backend.read(volumes.doubts)}
        for task, need in context.backend.read(volumes.waiting_tasks):
            texts[need.volume] = f"{slot_name(task)} waits: {task.status.err}"
        return [f"WARNING: {texts[name]}" for name in sorted(texts)[:INFO_WARNINGS_MAX]]
    return []


ROUTES: Table = {
    ("GET", "/swarmd/volumes"): list_volumes,
    ("GET", "/swarmd/volumes/{id}"): get_volume,
    ("POST", "/swarmd/volumes/{id}/release"): release_volume,
}
