"""The REST paths /_ping, /version and /info."""

from __future__ import annotations

import logging
import platform
from collections.abc import Sequence
from contextlib import suppress

from aiohttp import web

from swarmd import api
from swarmd.base.errors import SwarmError
from swarmd.cluster.access.principal import Role
from swarmd.cluster.model.moves import is_draining
from swarmd.cluster.model.nodes import swarmd_version
from swarmd.engineapi import texts
from swarmd.engineapi.backend import BackupSummary, HostFacts
from swarmd.engineapi.call import RestCall
from swarmd.engineapi.context import OLDEST, Context
from swarmd.engineapi.convert.cluster import cluster_json, empty_cluster_json
from swarmd.engineapi.convert.common import Json, put
from swarmd.engineapi.convert.info import base_info
from swarmd.engineapi.engine import parse_version
from swarmd.engineapi.errors import HTTPError, status_and_message
from swarmd.engineapi.routes import Table, schedules, volumes
from swarmd.engineapi.routes.moves import blocked_drains
from swarmd.engineapi.routes.swarm import engine_in_swarm
from swarmd.gocompat.times import show_time
from swarmd.transport.http.errors import Unreachable

logger = logging.getLogger("engineapi")

# Go's names of CPU architectures, for /version.
_GO_ARCH = {"x86_64": "amd64", "aarch64": "arm64", "i686": "386", "armv7l": "arm"}
_SWARM_HEADER_SINCE = (1, 42)


async def ping(context: Context, call: RestCall) -> web.StreamResponse:
    """Handle a ping. The headers have the versions and, for new enough clients, the swarm state."""
    response = call.replies.text(b"" if call.request.method == "HEAD" else b"OK")
    headers = response.headers
    headers["Cache-Control"] = "no-cache, no-store, must-revalidate"
    headers["Pragma"] = "no-cache"
    if call.request.method == "HEAD":
        headers["Content-Length"] = "0"
    facts = context.engine_facts
    if facts is not None and facts.builder_version:
        headers["Builder-Version"] = facts.builder_version
    if call.version >= _SWARM_HEADER_SINCE:
        headers["Swarm"] = swarm_status(context)
    return response


def swarm_status(context: Context) -> str:
    """Return the `Swarm` header of /_ping, such as "inactive" or "active/manager"."""
    local = context.backend.local()
    if local.state != "active":
        return local.state
    return "active/manager" if local.is_manager or local.control_available else "active/worker"


async def version(context: Context, call: RestCall) -> web.StreamResponse:
    """Return the engine's versions with swarmd as a further component, or swarmd's alone."""
    ours = {
        "Name": "swarmd",
        "Version": context.host.server_version,
        "Details": {"GitCommit": context.host.git_commit},
    }
    newest = call.replies.common["Api-Version"]
    try:
        if context.engine is not None:
            out = await context.engine.get_object("/version")
            out["ApiVersion"] = newest
            _raise_minimum(out)
            out["Components"] = [*(out.get("Components") or []), ours]
            return call.replies.json(out)
    except Unreachable as error:
        logger.debug("version without the engine: %s", error.message)
    return call.replies.json(_own_version(context.host, newest, ours))


def _raise_minimum(version: Json) -> None:
    """Change the engine's response to /version: the minimum API version is at least ours.

    Clients below our minimum are refused, even if the engine would accept them.
    """
    details = [part.get("Details") or {} for part in version.get("Components") or ()]
    for shown in (version, *details):
        lowest = parse_version(str(shown.get("MinAPIVersion", "")))
        if lowest is not None and lowest < OLDEST:
            shown["MinAPIVersion"] = f"{OLDEST[0]}.{OLDEST[1]}"


def _own_version(host: HostFacts, newest: str, ours: Json) -> Json:
    oldest = f"{OLDEST[0]}.{OLDEST[1]}"
    arch = _GO_ARCH.get(host.architecture, host.architecture)
    python = platform.python_version()
    details = {
        "ApiVersion": newest,
        "Arch": arch,
        "BuildTime": "",
        "Experimental": "false",
        "GitCommit": host.git_commit,
        "GoVersion": f"python{python}",
        "KernelVersion": host.kernel_version,
        "MinAPIVersion": oldest,
        "Os": host.os_type,
    }
    return {
        "Platform": {"Name": ""},
        "Components": [
            {"Name": "Engine", "Version": host.server_version, "Details": details},
            ours,
        ],
        "Version": host.server_version,
        "ApiVersion": newest,
        "MinAPIVersion": oldest,
        "GitCommit": host.git_commit,
        "GoVersion": f"python{python}",
        "Os": host.os_type,
        "Arch": arch,
        "KernelVersion": host.kernel_version,
    }


async def info(context: Context, call: RestCall) -> web.StreamResponse:
    """Return the engine's /info, or this host's own, with the Swarm section of this node."""
    swarm = await swarm_info(context)
    out = base_info(context.host, context.clock.now())
    engine_warnings = []
    if context.engine is not None:
        target = f"/v{call.version[0]}.{call.version[1]}/info"
        try:
            out = await context.engine.get_object(target)
        except Unreachable as error:  # the swarm can be read and changed without the engine
            engine_warnings = [f"WARNING: {error.message}"]
        if engine_in_swarm(out) and swarm["LocalNodeState"] != "inactive":
            engine_warnings = [f"WARNING: {texts.ENGINE_IN_SWARM}"]
    if call.principal.role is not Role.ADMIN:  # a proxy's URL may contain a password
        out |= {"HttpProxy": "", "HttpsProxy": ""}
    out["Swarm"] = swarm
    warnings = [*(out.get("Warnings") or []), *engine_warnings, *swarm.get("Warnings", [])]
    if audit_warning := context.backend.audit_warning():
        warnings.append(f"WARNING: {audit_warning}")
    obstacles = {listener.obstacle() for listener in context.listeners} - {""}
    warnings += [f"WARNING: nobody can connect over TCP: {text}" for text in obstacles]
    out["Warnings"] = warnings or None
    return call.replies.json(out)


async def swarm_info(context: Context) -> Json:
    """Return the Swarm section of /info. An error of the manager is shown in it, not raised."""
    local = context.backend.local()
    out: Json = {
        "NodeID": local.node_id,
        "NodeAddr": local.node_addr,
        "LocalNodeState": local.state,
        "ControlAvailable": local.control_available,
        "Error": texts.LOCKED if local.state == "locked" else local.error,
        "RemoteManagers": None,
    }
    if local.remotes:
        out["RemoteManagers"] = [
            {"NodeID": remote.node_id, "Addr": remote.addr} for remote in local.remotes
        ]
    if local.control_available:
        await _add_cluster(context, out)
    if backups := context.backups():
        _add_backups(backups, out)
    removed = texts.NODE_REMOVED if local.removed else ""
    for warning in (context.backend.gossip_warning(), local.warning, removed):
        if warning:
            out["Warnings"] = [f"WARNING: {warning}", *out.get("Warnings", ())]
    return out


def _add_backups(backups: BackupSummary, out: Json) -> None:
    out["Backups"] = {
        "Schedule": backups.schedule,
        "TimeZone": backups.zone,
        "Last": show_time(int(backups.last_time)) if backups.last_time else "",
        "LastFile": backups.last_file,
        "Next": show_time(int(backups.next_time)),
    }
    if backups.warning:
        out["Warnings"] = [*out.get("Warnings", ()), f"WARNING: {backups.warning}"]


async def _add_cluster(context: Context, out: Json) -> None:
    try:
        out_cluster: Json = cluster_json(await context.cluster())
    except (SwarmError, HTTPError) as error:
        out["Error"] = status_and_message(error)[1]
        out_cluster = empty_cluster_json()
    nodes: Sequence[api.Node] = ()
    try:
        nodes = (await context.control().list_nodes()).nodes
    except (SwarmError, HTTPError) as error:
        out["Error"] = status_and_message(error)[1]
    managers = sum(node.HasField("manager_status") for node in nodes)
    put(out, "Nodes", len(nodes))
    put(out, "Managers", managers)
    out["Cluster"] = out_cluster
    if managers == 2 and out["LocalNodeState"] in ("active", "pending"):
        out["Warnings"] = [texts.TWO_MANAGERS]
    if any(map(is_draining, nodes)):
        with suppress(SwarmError):  # the manager is stopping
            if blocked := blocked_drains(context):
                out["Warnings"] = [*out.get("Warnings", ()), *blocked]
    if waiting := [*volumes.info_warnings(context), *schedules.info_warnings(context, nodes)]:
        out["Warnings"] = [*out.get("Warnings", ()), *waiting]
    for node in nodes:
        if node.manager_status.leader and node.description.hostname and not swarmd_version(node):
            features = ", ".join(texts.NEEDS_SWARMD_LEADER)
            warning = texts.FEATURES_PAUSED.format(node.description.hostname, features)
            out["Warnings"] = [*out.get("Warnings", ()), f"WARNING: {warning}"]


ROUTES: Table = {
    ("GET", "/_ping"): ping,
    ("HEAD", "/_ping"): ping,
    ("GET", "/version"): version,
    ("GET", "/info"): info,
}
