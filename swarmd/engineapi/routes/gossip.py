"""The gossip of overlay networks, their keys, and tests of them. Docker has no such paths."""

from __future__ import annotations

from aiohttp import web
from msgspec.structs import replace

from swarmd import api
from swarmd.base.errors import SwarmError
from swarmd.cluster.controllers.keymanager import KEYS_PER_SUBSYSTEM
from swarmd.cluster.model.names import node_name
from swarmd.cluster.model.networkkeys import ROTATION, RotationState
from swarmd.engineapi.call import RestCall
from swarmd.engineapi.context import Context, why_no_manager
from swarmd.engineapi.errors import HTTPError, plain
from swarmd.engineapi.routes import Table

# The leader writes the state of the rotation, too, so a request may meet a newer version.
_ATTEMPTS_MAX = 3
_NO_ROTATION = (
    "the leader (node {}) is a Docker Engine or an older swarmd, which cannot replace the network "
    "keys at once. Let a swarmd manager lead"
)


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
                "Hostname": result.hostname,
                "Addr": result.addr,
                "State": result.state,
                "Networks": list(result.networks),
            }
            for result in found
        ]
    )


async def check(context: Context, call: RestCall) -> web.StreamResponse:
    """Test the overlay network `?network=`, or all, from this node, which may be a worker.

    With `?only=ports` it returns only the faults of the ports, as `swarmctl join` shows them.
    Raises `HTTPError` outside a swarm, or if the test cannot be run.
    """
    local = context.backend.local()
    if local.state != "active":
        raise why_no_manager(local)
    try:
        if call.query.get("only") == "ports":
            found = await context.backend.check_ports()
        else:
            found = await context.backend.check_network(call.query.get("network", ""))
    except SwarmError as error:
        raise plain(error) from error
    return call.replies.json(
        [
            {"Level": result.level, "Network": result.network, "Text": result.text}
            for result in found
        ]
    )


async def rotate_keys(context: Context, call: RestCall) -> web.StreamResponse:
    """Ask the leader to replace all network keys. Raises `HTTPError` (409) if it cannot."""
    rotations = context.control().resources(ROTATION)
    await _require_rotating_leader(context)
    await rotations.register()
    for attempts_left in reversed(range(_ATTEMPTS_MAX)):
        found = await rotations.list()
        try:
            if found:
                state = replace(ROTATION.value_of(found[0]) or RotationState(), requested=True)
                await rotations.update(found[0].id, found[0].meta.version, state)
            else:
                await rotations.create("", RotationState(requested=True))
            break
        except SwarmError:
            if not attempts_left:
                raise
    return call.replies.empty()


async def inspect_rotation(context: Context, call: RestCall) -> web.StreamResponse:
    """Return `StepsLeft`, which is 0 unless keys are being replaced, and `AbsentNodes` by name.

    Raises `HTTPError` (409) if steps are left that the leader cannot take.
    """
    found = await context.control().resources(ROTATION).list()
    state = ROTATION.value_of(found[0] if found else None) or RotationState()
    steps_left = KEYS_PER_SUBSYSTEM if state.requested else state.steps_left
    if steps_left:
        await _require_rotating_leader(context)
    nodes = context.backend.read(lambda view: list(view.all(api.Node)))
    absent = [node_name(node) for node in nodes if node.status.state != api.NodeStatus.State.READY]
    return call.replies.json({"StepsLeft": steps_left, "AbsentNodes": sorted(absent)})


async def _require_rotating_leader(context: Context) -> None:
    if leader := await context.backend.leader_without(ROTATION.name):
        raise HTTPError(409, _NO_ROTATION.format(leader))


ROUTES: Table = {
    ("GET", "/swarmd/gossip"): peers,
    ("GET", "/swarmd/network/check"): check,
    ("POST", "/swarmd/network/rotation"): rotate_keys,
    ("GET", "/swarmd/network/rotation"): inspect_rotation,
}
