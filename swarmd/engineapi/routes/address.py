"""The REST route that shows and changes this manager's address. Only swarmd has it."""

from __future__ import annotations

from aiohttp import web

from swarmd.base.errors import SwarmError
from swarmd.engineapi import addresses
from swarmd.engineapi.addresses import HostNetwork, ResolvedAddresses
from swarmd.engineapi.backend import MoveRequest
from swarmd.engineapi.call import RestCall
from swarmd.engineapi.context import Context, why_no_manager
from swarmd.engineapi.errors import HTTPError, plain
from swarmd.engineapi.routes import Table
from swarmd.engineapi.routes.swarm import engine_subnets


async def show(context: Context, call: RestCall) -> web.StreamResponse:
    """Return the address known to the other managers, and the one this manager listens on."""
    return call.replies.json(_json(_known(context)))


async def update(context: Context, call: RestCall) -> web.StreamResponse:
    """Change the address known to other managers, and the one this manager listens on.

    Returns the new addresses, with warnings. Raises `HTTPError` with the reason if the node cannot
    move.
    """
    fields = await call.fields("AddressUpdate")
    known = _known(context)
    around = HostNetwork(context.interfaces(), await engine_subnets(context))
    wanted = addresses.resolve_update(
        fields.text("AdvertiseAddr"), fields.text("ListenAddr"), known, around
    )
    try:
        await context.backend.move(MoveRequest(wanted, force=fields.flag("Force")))
    except SwarmError as error:
        raise plain(error) from error
    context.events.wake()
    response = _json(wanted)
    response["PreviousAddr"] = known.advertise
    response["Warnings"] = _warnings(context.default_advertise, wanted, around)
    return call.replies.json(response)


def _known(context: Context) -> ResolvedAddresses:
    local = context.backend.local()
    if not local.control_available:
        raise why_no_manager(local)
    try:
        return context.backend.addresses()
    except SwarmError as error:
        raise plain(error) from error


def _json(now: ResolvedAddresses) -> dict[str, object]:
    return {"AdvertiseAddr": now.advertise, "ListenAddr": now.listen}


def _warnings(option: str, now: ResolvedAddresses, around: HostNetwork) -> list[str]:
    if not option:
        return []
    try:
        at_start = addresses.resolve_update(option, "", now, around).advertise
    except HTTPError:
        at_start = ""
    if at_start == now.advertise:
        return []
    return [
        f"This daemon is started with --advertise-addr {option}: unless that is changed too, "
        "the daemon returns to that address at its next start."
    ]


ROUTES: Table = {
    ("GET", "/swarmd/address"): show,
    ("POST", "/swarmd/address"): update,
}
