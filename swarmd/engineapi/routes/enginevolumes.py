"""The engine's requests that delete volumes. A volume that a service needs counts as used."""

from __future__ import annotations

from aiohttp import web

from swarmd.engineapi.call import RestCall
from swarmd.engineapi.context import Context
from swarmd.engineapi.errors import HTTPError
from swarmd.engineapi.routes import Table
from swarmd.engineapi.routes.engine import forward_request


async def prune_volumes(context: Context, call: RestCall) -> web.StreamResponse:
    """Let the engine prune, with its own filters, while a container holds the needed volumes."""
    if context.engine is None or context.local_data is None:
        return await forward_request(context, call)
    async with context.local_data.holding():
        return await forward_request(context, call)


async def remove_volume(context: Context, call: RestCall) -> web.StreamResponse:
    """Let the engine remove a volume. Raises `HTTPError` (409) if a service is bound to it."""
    name, is_member = call.ident, context.backend.local().state != "inactive"
    if is_member and context.local_data is not None and context.local_data.is_needed(name):
        raise HTTPError(
            409,
            f"remove {name}: volume is in use by a service, whose data it holds. Remove the "
            "service first",
        )
    return await forward_request(context, call)


ROUTES: Table = {
    ("POST", "/volumes/prune"): prune_volumes,
    ("POST", "/libpod/volumes/prune"): prune_volumes,
    ("DELETE", "/volumes/{id}"): remove_volume,
}
