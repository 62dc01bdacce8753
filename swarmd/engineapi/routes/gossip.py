"""The nodes in the gossip of overlay networks, and tests of these networks. No stock paths."""

from __future__ import annotations

from aiohttp import web

from swarmd.base.errors import SwarmError
from swarmd.engineapi.call import RestCall
from swarmd.engineapi.context import Context, why_no_manager
from swarmd.engineapi.errors import plain
from swarmd.engineapi.routes import Table


async def peers(context: Context, call: RestCall) -> web.StreamResponse:
    """Return the nodes that take part in gossip, each with the ids of its overlay networks.

    Raises `HTTPError` (503) unless this node is a manager.
    """
    local = context.backend.local()
    if not local.control_available:
        raise why_no_manager(local)
    try:
        found = await context.backend.gossip_peers()
    except SwarmError as error:
        raise plain(error) from error
    return call.replies.json(
        [
            {
                "Hostname": one.hostname,
                "Addr": one.addr,
                "State": one.state,
                "Networks": list(one.networks),
            }
            for one in found
        ]
    )


async def check(context: Context, call: RestCall) -> web.StreamResponse:
    """Test the overlay network `?network=`, or all, from this node, which may be a worker.

    Raises `HTTPError` outside a swarm, or if the test cannot be run.
    """
    local = context.backend.local()
    if local.state != "active":
        raise why_no_manager(local)
    try:
        found = await context.backend.check_network(call.query.get("network", ""))
    except SwarmError as error:
        raise plain(error) from error
    return call.replies.json(
        [{"Level": one.level, "Network": one.network, "Text": one.text} for one in found]
    )


ROUTES: Table = {("GET", "/swarmd/gossip"): peers, ("GET", "/swarmd/network/check"): check}
