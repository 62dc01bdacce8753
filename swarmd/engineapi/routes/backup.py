"""Back up, restore, and preview a recovery. Only swarmd has these routes.

The response contains the backup unencrypted, as a bundle of `base.archive`; the command line
encrypts it. A client with access to this API can read every secret of the cluster anyway.
"""

from __future__ import annotations

from aiohttp import web
from multidict import CIMultiDict

from swarmd.base.errors import SwarmError
from swarmd.cluster.ca.unlock import format_unlock_key
from swarmd.engineapi import addresses, texts
from swarmd.engineapi.backend import RestoreRequest
from swarmd.engineapi.call import RestCall
from swarmd.engineapi.context import Context, why_no_manager
from swarmd.engineapi.errors import HTTPError, plain, unavailable
from swarmd.engineapi.routes import Table
from swarmd.engineapi.routes.swarm import engine_subnets, refuse_second_node
from swarmd.engineapi.routes.tokens import revoke_all

MEDIA_TYPE = "application/x-tar"
BACKUP_BYTES_MAX = 4 << 30
_PIECE_BYTES = 1 << 20


async def create(context: Context, call: RestCall) -> web.StreamResponse:
    """Return this manager's state as a backup. Works without a leader.

    Raises `HTTPError` if this node is not a manager, or its state cannot be read.
    """
    _require_manager(context)
    try:
        data = await context.backend.backup()
    except SwarmError as error:
        raise plain(error) from error
    headers = CIMultiDict(call.replies.common)
    headers["Content-Type"] = MEDIA_TYPE
    response = web.StreamResponse(headers=headers)
    response.content_length = len(data)
    await response.prepare(call.request)
    rest = memoryview(data)
    while rest:
        await response.write(rest[:_PIECE_BYTES])
        rest = rest[_PIECE_BYTES:]
    await response.write_eof()
    return response


async def unlock_key(context: Context, call: RestCall) -> web.StreamResponse:
    """Return the unlock key as this manager knows it, to encrypt a backup with.

    Unlike /swarm/unlockkey it works without a leader. The backup itself contains the same key.
    Raises `HTTPError` if this node is not a manager.
    """
    _require_manager(context)
    try:
        key = context.backend.known_unlock_key()
    except SwarmError as error:
        raise plain(error) from error
    return call.replies.json({"UnlockKey": format_unlock_key(key) if key else ""})


async def restore(context: Context, call: RestCall) -> web.StreamResponse:
    """Start as the only manager of the cluster whose backup is the request's body.

    Its join tokens may have been revoked since, so they are replaced, unless `keepTokens` is set.
    Raises `HTTPError`: 503 if the node is in a swarm, 500 if the tokens could not be replaced, and
    with the reason if the backup cannot be used.
    """
    if context.backend.local().state != "inactive":
        raise unavailable(texts.ALREADY_IN_SWARM)
    await refuse_second_node(context)
    around = addresses.HostNetwork(
        interfaces=context.interfaces(),
        engine_subnets=await engine_subnets(context),
        default_advertise=context.default_advertise,
    )
    wanted = call.query.get("listenAddr") or addresses.DEFAULT_HOST
    listen = addresses.with_defaults(wanted, "ListenAddr")
    resolved = addresses.resolve_init(listen, call.query.get("advertiseAddr", ""), around)
    data_path = addresses.resolve_data_path(call.query.get("dataPathAddr", ""), around.interfaces)
    request = RestoreRequest(
        data=await call.large_body(BACKUP_BYTES_MAX),
        listen_addr=resolved.listen,
        advertise_addr=resolved.advertise,
        local_addr=resolved.local,
        data_path_addr=data_path,
    )
    try:
        node_id = await context.backend.restore(request)
    except SwarmError as error:
        raise plain(error) from error
    context.events.wake()
    try:
        if not call.flag("keepTokens"):
            await revoke_all(context)
    except SwarmError as error:
        raise HTTPError(500, texts.RESTORED_WITH_TOKENS.format(error.message)) from error
    return call.replies.json(node_id)


async def recovery(context: Context, call: RestCall) -> web.StreamResponse:
    """Return quorum, members and log position as this manager sees them.

    Raises `HTTPError` if this node is not a manager.
    """
    _require_manager(context)
    try:
        found = await context.backend.preview_recovery()
    except SwarmError as error:
        raise plain(error) from error
    managers = [
        {
            "NodeID": manager.node_id,
            "Hostname": manager.hostname,
            "Addr": manager.addr,
            "Reachable": manager.reachable,
            "Leader": manager.leader,
            "Self": manager.own,
        }
        for manager in found.managers
    ]
    return call.replies.json(
        {
            "ClusterID": found.cluster_id,
            "NodeID": found.node_id,
            "Managers": managers,
            "Quorum": found.quorum,
            "Reachable": found.reachable,
            "Nodes": found.nodes,
            "RaftTerm": found.term,
            "CommitIndex": found.commit,
            "LastIndex": found.last,
            "Dropped": found.uncommitted,
            "Removed": context.backend.local().removed,
        }
    )


def _require_manager(context: Context) -> None:
    local = context.backend.local()
    if not local.is_manager:
        raise why_no_manager(local)


ROUTES: Table = {
    ("POST", "/swarmd/backup"): create,
    ("GET", "/swarmd/backup/unlockkey"): unlock_key,
    ("POST", "/swarmd/backup/restore"): restore,
    ("GET", "/swarmd/backup/recovery"): recovery,
}
