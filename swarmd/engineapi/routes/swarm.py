"""The /swarm endpoints."""

from __future__ import annotations

from collections.abc import Iterable

from aiohttp import web

from swarmd import api
from swarmd.base.errors import Code, SwarmError
from swarmd.base.labels import TOKENS_FOR_ADMINS
from swarmd.cluster.audit import search
from swarmd.cluster.ca.errors import InvalidUnlockKey
from swarmd.cluster.ca.unlock import format_unlock_key, parse_unlock_key
from swarmd.engineapi import addresses, texts
from swarmd.engineapi.backend import InitRequest, JoinRequest, LocalState
from swarmd.engineapi.call import RestCall, Subject
from swarmd.engineapi.context import Context, why_no_manager
from swarmd.engineapi.control import ControlClient
from swarmd.engineapi.convert.cluster import (
    cluster_spec,
    merge_forced,
    merge_spec,
    swarm_json,
)
from swarmd.engineapi.convert.common import Json
from swarmd.engineapi.convert.fields import Fields, WrongType
from swarmd.engineapi.errors import HTTPError, bad_request, plain, unavailable
from swarmd.engineapi.routes import Table
from swarmd.gocompat.hostport import join_host_port
from swarmd.gocompat.strconv import parse_bool

_POOL_SINCE = (1, 39)
_DATA_PATH_PORT_SINCE = (1, 40)
# Time limit in seconds for asking the manager about its peers before it leaves. Without a quorum it
# may not respond.
_STATS_SECONDS = 5.0


async def init(context: Context, call: RestCall) -> web.StreamResponse:
    """Start a cluster with default settings, then apply those in the request.

    As in Docker Engine these are two steps: if the settings are refused, the swarm stays active.
    Raises `HTTPError`: 400 for an invalid request, or the reason why the manager did not start.
    """
    fields = await call.fields("swarm.InitRequest")
    forced = fields.flag("ForceNewCluster")
    call.audit.detail = "force-new-cluster" if forced else ""
    _refuse_member(context.backend.local(), forced)
    listen = addresses.with_defaults(fields.text("ListenAddr"), "ListenAddr")
    await refuse_second_node(context)
    spec = fields.child("Spec")
    if spec.text("Name") not in ("", "default"):
        raise bad_request(texts.SPEC_NAME)
    _check_types(spec)
    around = addresses.HostNetwork(
        interfaces=context.interfaces(),
        engine_subnets=await engine_subnets(context),
        default_advertise=context.default_advertise,
    )
    resolved = addresses.resolve_init(listen, fields.text("AdvertiseAddr"), around)
    data_path = addresses.resolve_data_path(fields.text("DataPathAddr"), around.interfaces)
    pool = fields.strings("DefaultAddrPool")
    subnet_bits = fields.number("SubnetSize", "uint32")
    if call.version < _POOL_SINCE:
        pool, subnet_bits = None, 0
    addresses.check_pool(pool, subnet_bits)
    if not forced:  # a forced new cluster keeps its pools
        addresses.check_pool_hosts(pool, resolved, data_path)
    port = fields.number("DataPathPort", "uint32")
    if call.version < _DATA_PATH_PORT_SINCE:
        port = 0
    request = InitRequest(
        listen_addr=resolved.listen,
        advertise_addr=resolved.advertise,
        local_addr=resolved.local,
        data_path_addr=data_path,
        data_path_port=addresses.data_path_port(port),
        force_new_cluster=forced,
        autolock=fields.flag("AutoLockManagers"),
        availability=fields.text("Availability"),
        default_addr_pool=None if pool is None else tuple(item.strip() for item in pool),
        subnet_size=subnet_bits,
    )
    try:
        node_id = await context.backend.init(request)
    except SwarmError as error:
        raise plain(error) from error
    context.events.wake()
    await _merge(context, call, spec, forced)
    return call.replies.json(node_id)


async def refuse_second_node(context: Context) -> None:
    """Raise `HTTPError` if the local engine is in a swarm itself: this host would be two nodes."""
    try:
        info = await context.engine.get_object("/info") if context.engine is not None else {}
    except HTTPError:
        return
    if engine_in_swarm(info):
        raise unavailable(texts.ENGINE_IN_SWARM)


def engine_in_swarm(info: Json) -> bool:
    """Whether an engine's own /info says that it is in a swarm, or was until it failed."""
    swarm = info.get("Swarm")
    state = swarm.get("LocalNodeState", "") if isinstance(swarm, dict) else ""
    return state not in ("", "inactive")


def _check_types(spec: Fields) -> None:
    """Refuse a spec with values of the wrong type, before the cluster is started.

    Whether the values are allowed is checked later.
    """
    try:
        merge_spec(spec, api.ClusterSpec())
    except WrongType:
        raise
    except HTTPError:
        pass


def _refuse_member(local: LocalState, forced: bool) -> None:
    if local.state == "inactive":
        return
    if not forced:
        raise unavailable(texts.ALREADY_IN_SWARM)
    if not local.is_manager:
        raise unavailable(texts.WORKER_MANAGER_CALL)


async def _merge(context: Context, call: RestCall, fields: Fields, forced: bool) -> None:
    try:
        cluster = await context.cluster()
    except SwarmError as error:
        raise HTTPError(500, f"error on listing clusters: {error.status_text}") from error
    call.subject = Subject("swarm", cluster.id)
    call.audit.change = "" if forced else search.created(cluster.id)
    try:
        spec = (merge_forced if forced else merge_spec)(fields, cluster.spec)
        if not spec.annotations.name:
            spec.annotations.name = "default"
        if spec == cluster.spec and not forced:
            return  # the settings equal the defaults
        await context.control().update_cluster(
            cluster_id=cluster.id, cluster_version=cluster.meta.version, spec=spec
        )
    except SwarmError as error:
        raise HTTPError(500, f"error updating cluster settings: {error.status_text}") from error
    except HTTPError as error:
        raise HTTPError(500, f"error updating cluster settings: {error.message}") from error


async def engine_subnets(context: Context) -> list[str]:
    """Return the subnets of the engine's own networks.

    Other hosts cannot reach addresses in them.
    """
    if context.engine is None:
        return []
    try:
        networks = await context.engine.get_json("/networks")
    except HTTPError:
        return []
    return [
        config["Subnet"]
        for network in networks or []
        for config in (network.get("IPAM") or {}).get("Config") or []
        if isinstance(config.get("Subnet"), str)
    ]


async def join(context: Context, call: RestCall) -> web.StreamResponse:
    """Join the cluster that the first of the given addresses belongs to.

    Raises `HTTPError`: 400 without an address, 503 if the node is in a swarm.
    """
    fields = await call.fields("swarm.JoinRequest")
    if context.backend.local().state != "inactive":
        raise unavailable(texts.ALREADY_IN_SWARM)
    await refuse_second_node(context)
    listen = addresses.with_defaults(fields.text("ListenAddr"), "ListenAddr")
    remotes = fields.strings("RemoteAddrs")
    if not remotes:
        raise bad_request("at least 1 RemoteAddr is required to join")
    remotes = [addresses.with_defaults(remote, "remoteAddr") for remote in remotes]
    interfaces = context.interfaces()
    host, port = addresses.resolve_listen(listen, interfaces)
    around = addresses.HostNetwork(interfaces=interfaces)
    request = JoinRequest(
        listen_addr=join_host_port(host, port),
        advertise_addr=_join_advertise(fields.text("AdvertiseAddr"), port, around),
        remote_addr=remotes[0],
        join_token=fields.text("JoinToken"),
        data_path_addr=addresses.resolve_data_path(fields.text("DataPathAddr"), interfaces),
        availability=fields.text("Availability"),
    )
    warnings = await context.backend.join(request)
    call.subject = Subject("node", context.backend.local().node_id, context.host.hostname)
    context.events.wake()
    return call.replies.json({"Warnings": warnings}) if warnings else call.replies.empty()


def _join_advertise(text: str, port: str, around: addresses.HostNetwork) -> str:
    # Errors do not matter here, because the remote manager can detect the address.
    if not text:
        return ""
    try:
        return join_host_port(*addresses.resolve_advertise(text, port, around))
    except HTTPError:
        return ""


async def leave(context: Context, call: RestCall) -> web.StreamResponse:
    """Leave the swarm. A manager needs `force` unless the others keep a quorum.

    Raises `HTTPError` (503) outside a swarm, and where `force` is needed but missing.
    """
    local = context.backend.local()
    force = call.flag("force")
    call.subject = Subject("node", local.node_id, context.host.hostname)
    if local.state == "inactive":
        raise unavailable(texts.NO_SWARM)
    if local.state == "locked" and not force:
        raise unavailable(texts.LOCKED_LEAVE)
    if local.is_manager and not force:
        raise unavailable(texts.LEAVE_MANAGER + await _leave_warning(context, local))
    try:
        await context.backend.leave(force)
    except SwarmError as error:
        raise plain(error) from error
    return call.replies.empty()


async def _leave_warning(context: Context, local: LocalState) -> str:
    if not local.control_available:
        return texts.LEAVE_INACTIVE_MANAGER + texts.LEAVE_RESTORE
    try:
        reply = await ControlClient(context.backend.control(), _STATS_SECONDS).list_nodes()
    except SwarmError:
        return texts.LEAVE_RESTORE
    return _quorum_warning(reply.nodes, local.node_id)


def _quorum_warning(nodes: Iterable[api.Node], own_id: str) -> str:
    reachable = unreachable = 0
    active = False
    for node in nodes:
        state = node.manager_status.reachability if node.HasField("manager_status") else None
        if state == api.RaftMemberStatus.REACHABLE:
            reachable += 1
            active = active or node.id == own_id
        elif state == api.RaftMemberStatus.UNREACHABLE:
            unreachable += 1
    total = reachable + unreachable
    if not active or reachable - 2 > unreachable:
        return texts.LEAVE_RESTORE
    if reachable == 1 and unreachable == 0:
        return texts.LEAVE_LAST_MANAGER
    return texts.LEAVE_QUORUM.format(left=reachable - 1, total=total) + texts.LEAVE_RESTORE


async def inspect(context: Context, call: RestCall) -> web.StreamResponse:
    """Return the cluster with its join tokens.

    Clients that poll send `tokens=false`: only a response with tokens is in the audit log.
    """
    cluster = await context.cluster()
    shown = swarm_json(cluster)
    if "tokens" in call.query and not call.flag("tokens"):
        shown["JoinTokens"] = {"Worker": "", "Manager": ""}
    call.subject, call.audit.detail = Subject("swarm", cluster.id), "with the join tokens"
    call.audit.skipped = not set(shown["JoinTokens"].values()) - {"", TOKENS_FOR_ADMINS}
    return call.replies.json(shown)


async def update(context: Context, call: RestCall) -> web.StreamResponse:
    """Replace the whole spec, and rotate tokens and keys if asked for.

    Raises `HTTPError` (400) if the spec has another name than `default`.
    """
    fields = await call.fields("swarm.Spec")
    version = call.object_version("swarm")
    rotation = api.KeyRotation(
        worker_join_token=_rotate(call, "rotateWorkerToken"),
        manager_join_token=_rotate(call, "rotateManagerToken"),
        manager_unlock_key=_rotate(call, "rotateManagerUnlockKey"),
    )
    cluster_id = await context.cluster_id()
    if fields.text("Name") not in ("", "default"):
        raise bad_request(texts.SPEC_NAME)
    spec = cluster_spec(fields)
    spec.annotations.name = "default"
    call.subject = Subject("swarm", cluster_id)
    reply = await context.control().update_cluster(
        cluster_id=cluster_id,
        cluster_version=api.Version(index=version),
        spec=spec,
        rotation=rotation,
    )
    call.audit.change = search.updated(reply.cluster)
    return call.replies.empty()


def _rotate(call: RestCall, name: str) -> bool:
    value = call.query.get(name, "")
    try:
        return bool(value) and parse_bool(value)
    except ValueError:
        raise bad_request(f"invalid value for {name}: {value}") from None


async def unlock_key(context: Context, call: RestCall) -> web.StreamResponse:
    """Return the key that unlocks managers; empty without autolock."""
    reply = await context.control().get_unlock_key()
    key = reply.unlock_key
    return call.replies.json({"UnlockKey": format_unlock_key(key) if key else ""})


async def unlock(context: Context, call: RestCall) -> web.StreamResponse:
    """Start a locked manager with its key.

    Raises `HTTPError`: 400 for a malformed key, 401 for a wrong one, 409 if the manager is not
    locked, 503 if the node is not a manager.
    """
    text = (await call.fields("swarm.UnlockRequest")).text("UnlockKey")
    local = context.backend.local()
    if local.control_available:
        raise HTTPError(409, texts.NOT_LOCKED)
    if local.state != "locked":
        raise why_no_manager(local)
    try:
        await context.backend.unlock(parse_unlock_key(text))
    except InvalidUnlockKey as error:
        raise bad_request(texts.MALFORMED_UNLOCK_KEY) from error
    except SwarmError as error:
        if error.code is Code.UNAUTHENTICATED:
            raise HTTPError(401, texts.WRONG_UNLOCK_KEY) from error
        if context.backend.local().control_available:  # another request has unlocked it already
            raise HTTPError(409, texts.NOT_LOCKED) from error
        text = f"swarm component could not be started: {error.message}"
        raise HTTPError(500, text) from error
    context.events.wake()
    return call.replies.empty()


ROUTES: Table = {
    ("POST", "/swarm/init"): init,
    ("POST", "/swarm/join"): join,
    ("POST", "/swarm/leave"): leave,
    ("GET", "/swarm"): inspect,
    ("POST", "/swarm/update"): update,
    ("GET", "/swarm/unlockkey"): unlock_key,
    ("POST", "/swarm/unlock"): unlock,
}
