"""GET /nodes, GET and DELETE /nodes/{id}, POST /nodes/{id}/update, GET /swarmd/certificates."""

from __future__ import annotations

from aiohttp import web

from swarmd import api
from swarmd.base.errors import NotFound
from swarmd.cluster.audit import search
from swarmd.engineapi.call import RestCall, subject_of
from swarmd.engineapi.context import Context
from swarmd.engineapi.control import ControlClient
from swarmd.engineapi.convert.node import node_json, node_spec
from swarmd.engineapi.filters import node_filters
from swarmd.engineapi.lookups import NODE, find
from swarmd.engineapi.routes import Table

_ID_LENGTH = 25


async def list_nodes(context: Context, call: RestCall) -> web.StreamResponse:
    """Return the nodes that pass the filters, in the manager's order."""
    filters = node_filters(call.filters())
    reply = await context.control().list_nodes(filters=filters)
    return call.replies.json([node_json(node) for node in reply.nodes])


async def get_node(context: Context, call: RestCall) -> web.StreamResponse:
    """Return one node by id, host name or id prefix."""
    node = await find(context.control(), NODE, call.ident)
    return call.replies.json(node_json(node))


async def certificates(context: Context, call: RestCall) -> web.StreamResponse:
    """Return each node's newest certificate in PEM, by node id. Only swarmd has this route.

    The certificate with which a node created the swarm is not stored, so it is missing.
    """
    reply = await context.control().list_nodes()
    found = {node.id: node.certificate.certificate for node in reply.nodes}
    return call.replies.json({id: pem.decode(errors="replace") for id, pem in found.items() if pem})


async def remove_node(context: Context, call: RestCall) -> web.StreamResponse:
    """Remove a node that has left, or with `force` one that is still connected."""
    control = context.control()
    # Whoever removes a node that is listed twice most likely means the one that is down.
    node = await find(control, NODE, call.ident, strict=True)
    call.subject = subject_of(node)
    await control.remove_node(node_id=node.id, force=call.flag("force"))
    call.audit.change = search.removed(node.id)
    return call.replies.empty()


async def update_node(context: Context, call: RestCall) -> web.StreamResponse:
    """Replace a node's spec. The request names the version that the change is based on."""
    fields = await call.fields("swarm.NodeSpec")
    version = call.object_version("node")
    control = context.control()
    spec = node_spec(fields)
    if len(call.ident) == _ID_LENGTH:
        # Try the text as a full id first. This saves the look-up, which is half the cost of this
        # call.
        try:
            await _update(control, call, call.ident, version, spec)
            return call.replies.empty()
        except NotFound:
            pass
    node = await find(control, NODE, call.ident)
    call.subject = subject_of(node)
    await _update(control, call, node.id, version, spec)
    return call.replies.empty()


async def _update(
    control: ControlClient, call: RestCall, id: str, version: int, spec: api.NodeSpec
) -> None:
    reply = await control.update_node(
        node_id=id, node_version=api.Version(index=version), spec=spec
    )
    call.subject, call.audit.change = subject_of(reply.node), search.updated(reply.node)


ROUTES: Table = {
    ("GET", "/nodes"): list_nodes,
    ("GET", "/nodes/{id}"): get_node,
    ("GET", "/swarmd/certificates"): certificates,
    ("DELETE", "/nodes/{id}"): remove_node,
    ("POST", "/nodes/{id}/update"): update_node,
}
