"""The users of the API, below /swarmd. Stock engines do not have these paths."""

from __future__ import annotations

from aiohttp import web

from swarmd.engineapi.call import RestCall
from swarmd.engineapi.context import Context
from swarmd.engineapi.routes import Table


async def whoami(context: Context, call: RestCall) -> web.StreamResponse:
    """Return the name and the rights of the client that asks."""
    client = call.principal
    return call.replies.json(
        {
            "Name": client.name,
            "Role": client.role.value,
            "Stacks": list(client.stacks),
            "Grants": list(client.grants),
        }
    )


ROUTES: Table = {
    ("GET", "/swarmd/whoami"): whoami,
}
