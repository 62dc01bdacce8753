"""Export, import, move and removal of local volumes. Docker Engine does not have these paths.

The shapes of requests and responses are in docs/design/volume-transfers.md.
"""

from __future__ import annotations

import json
import logging
from collections.abc import AsyncIterator, Iterator
from contextlib import aclosing, contextmanager, suppress

from aiohttp import web
from aiohttp.http import HttpProcessingError
from multidict import CIMultiDict

from swarmd import api
from swarmd.base.errors import FailedPrecondition, SwarmError, Unimplemented
from swarmd.base.labels import NAMESPACE_LABEL
from swarmd.base.tarstream import FAILURE
from swarmd.cluster.access.policy import ADMIN, Need, owns
from swarmd.cluster.access.principal import Role
from swarmd.cluster.access.profile import stack_of
from swarmd.cluster.controllers.volumes import volumes
from swarmd.cluster.model.names import node_name
from swarmd.cluster.model.transfers import CHUNK_BYTES, TRANSFERS, abridged
from swarmd.cluster.scheduler.bindings import Bindings
from swarmd.cluster.scheduler.mounts import bound_volumes, concurrency
from swarmd.engineapi.authorization import Forbidden, require_deployable
from swarmd.engineapi.call import RestCall, Subject
from swarmd.engineapi.context import Context
from swarmd.engineapi.errors import HTTPError, not_found, plain
from swarmd.engineapi.lookups import NODE, find
from swarmd.engineapi.routes import Table
from swarmd.transport.rpc.streams import as_generator

log = logging.getLogger(__name__)

WRITERS_HEADER = "Swarmd-Volume-Writers"
LEFT_OUT_HEADER = "Swarmd-Volume-Left-Out"
WRITERS_MAX = 10
STOCK_LEADER = (
    "this needs a leader that runs this version of swarmd, and the leader is a Docker Engine or an "
    "older swarmd. Nothing was changed"
)


async def export_volume(context: Context, call: RestCall) -> web.StreamResponse:
    """Stream a copy of a volume as a tar archive. After a later error, the connection is cut."""
    node = await _chosen_copy(context, call, prefer_bound=True)
    stack = await _require_shell(context, call, node.id)
    request = api.VolumeCopyRequest(volume=call.ident, node_id=node.id, stack=stack)
    async with aclosing(as_generator(context.control().export_volume(request))) as outputs:
        with _explained():
            info = (await anext(outputs, api.VolumeOutput())).info
            first = await anext(outputs, api.VolumeOutput())
        headers = CIMultiDict(call.replies.common)
        headers["Content-Type"] = "application/x-tar"
        headers[WRITERS_HEADER] = json.dumps([name[:200] for name in info.writers[:WRITERS_MAX]])
        headers[LEFT_OUT_HEADER] = json.dumps(abridged(info.left_out))
        response = web.StreamResponse(headers=headers)
        await response.prepare(call.request)
        try:
            await response.write(first.data)
            async for output in outputs:
                await response.write(output.data)
        except SwarmError as error:
            log.warning("the export of volume %s was interrupted: %s", call.ident, error.message)
            await response.write(FAILURE + error.message.encode())
            if (transport := call.request.transport) is not None:
                transport.close()
            raise ConnectionResetError from error
    await response.write_eof()
    return response


async def import_volume(context: Context, call: RestCall) -> web.StreamResponse:
    """Create a volume from the archive in the body, and bind it.

    Its node is `?node=`, the one to which it is bound already, or this one. With `?replace=1`, an
    admin replaces the volume's data.
    """
    call.subject, control = Subject("volume", name=call.ident), context.control()
    stack = await _require_shell(context, call, "")
    replaces = call.query.get("replace") in ("1", "true")
    if replaces and call.principal.role is not Role.ADMIN:
        raise Forbidden(call, [Need(ADMIN, f"--replace deletes the data of volume {call.ident}")])
    copies = context.backend.read(lambda view: Bindings(view).get(call.ident).placed)
    if len(copies) > 1 and not call.query.get("node"):
        raise HTTPError(409, f"volume {call.ident} is bound to several nodes: choose with --node")
    default = copies[0].node_id if copies else context.backend.local().node_id
    reference = call.query.get("node") or default
    node = await find(control, NODE, reference, strict=True)
    call.audit.detail = f"on {node_name(node)}" + ", replacing its data" * replaces
    labels = {NAMESPACE_LABEL: stack} if stack else {}

    async def inputs() -> AsyncIterator[api.VolumeInput]:
        operation = api.VolumeOperation(
            volume=call.ident, node_id=node.id, labels=labels, replaces=replaces
        )
        yield api.VolumeInput(operation=operation)
        # Without the empty last piece, the leader knows that the upload was truncated.
        with suppress(OSError, HttpProcessingError, web.RequestPayloadError):
            async for piece in call.request.content.iter_chunked(CHUNK_BYTES):
                yield api.VolumeInput(data=piece)
            yield api.VolumeInput(data=b"")

    with _explained():
        left_out = list((await control.import_volume(inputs())).left_out)
    return call.replies.json({"NodeID": node.id, "Hostname": node_name(node), "LeftOut": left_out})


async def remove_volume(context: Context, call: RestCall) -> web.StreamResponse:
    """Remove the copy of a volume on `?node=`, or its only one."""
    node = await _chosen_copy(context, call, prefer_bound=False)
    with _explained():
        await context.control().remove_volume_copy(volume=call.ident, node_id=node.id)
    return call.replies.empty(204)


async def move_volume(context: Context, call: RestCall) -> web.StreamResponse:
    """Begin to move a volume, and return the transfer's id."""
    fields, control = await call.fields("swarmd.VolumeMove"), context.control()
    source, target = fields.text("From"), fields.text("Node")
    call.subject = Subject("volume", name=call.ident)
    call.audit.detail = f"to {target or 'any node'}"
    source_id = (await find(control, NODE, source, strict=True)).id if source else ""
    target_id = (await find(control, NODE, target, strict=True)).id if target else ""
    with _explained():
        begun = await control.move_volume(
            volume=call.ident, source_id=source_id, target_id=target_id
        )
    return call.replies.json({"ID": begun.transfer_id})


async def get_transfer(context: Context, call: RestCall) -> web.StreamResponse:
    """Return how far a move is, as the leader knows it. Raises `HTTPError` (404)."""
    stored = TRANSFERS.readable(await context.control().resources(TRANSFERS).list(call.ident))
    if not stored:
        raise not_found(f"transfer {call.ident} not found")
    transfer = stored[0][1]

    def hostname(node_id: str) -> str:
        return context.backend.read(
            lambda view: Bindings(view).hostname(transfer.volumes[0], node_id)
        )

    return call.replies.json(
        {
            "Volumes": transfer.volumes,
            "From": hostname(transfer.source_id),
            "To": hostname(transfer.target_ids[0]),
            "Phase": transfer.phase.value,
            "Paused": bool(await context.backend.leader_without(TRANSFERS.name)),
            "Bytes": transfer.done_bytes,
            "TotalBytes": transfer.total_bytes,
            "LeftOut": transfer.left_out,
            "Error": transfer.error,
        }
    )


@contextmanager
def _explained() -> Iterator[None]:
    """Convert the leader's errors: 409 for a refusal, and 501 if it does not know the call."""
    try:
        yield
    except FailedPrecondition as error:
        raise HTTPError(409, error.message) from None
    except Unimplemented:
        raise HTTPError(501, STOCK_LEADER) from None
    except SwarmError as error:
        raise plain(error) from error


async def _chosen_copy(context: Context, call: RestCall, *, prefer_bound: bool) -> api.Node:
    """Return the node in `?node=`, or the only one that has the volume. Raises `HTTPError`."""
    call.subject, control = Subject("volume", name=call.ident), context.control()
    if not (reference := call.query.get("node")):
        copies = context.backend.read(volumes.inventory).get(call.ident, [])
        copies = [copy for copy in copies if copy.is_bound and prefer_bound] or copies
        if not copies:
            raise not_found(f"volume {call.ident} not found")
        if len(copies) > 1:
            hosts = ", ".join(copy.hostname for copy in copies)
            raise HTTPError(409, f"volume {call.ident} is on the nodes {hosts}: choose with --node")
        reference = copies[0].node_id
    node = await find(control, NODE, reference, strict=True)
    call.audit.detail = f"on {node_name(node)}"
    return node


async def _require_shell(context: Context, call: RestCall, node_id: str) -> str:
    """Raise `Forbidden` unless the client could open a shell in a service that has the volume.

    With `node_id`, the service must be bound to the copy on that node. Returns the service's stack,
    or "" for an admin.
    """
    if call.principal.role is Role.ADMIN:
        return ""
    binding = context.backend.read(lambda view: Bindings(view).get(call.ident))
    for service in context.backend.read(lambda view: view.all(api.Service)):
        annotations = service.spec.annotations
        if owns(call.principal, annotations) and node_id in ("", binding.node_of(annotations.name)):
            slots = range(1, max(1, concurrency(service.spec)) + 1)
            if any(call.ident in bound_volumes(service, service.spec.task, slot) for slot in slots):
                await require_deployable(context, service)
                return stack_of(annotations)
    raise Forbidden(call, [Need(ADMIN, f"no service of the user is bound to volume {call.ident}")])


ROUTES: Table = {
    ("POST", "/swarmd/volumes/{id}/export"): export_volume,
    ("POST", "/swarmd/volumes/{id}/import"): import_volume,
    ("POST", "/swarmd/volumes/{id}/move"): move_volume,
    ("DELETE", "/swarmd/volumes/{id}"): remove_volume,
    ("GET", "/swarmd/transfers/{id}"): get_transfer,
}
