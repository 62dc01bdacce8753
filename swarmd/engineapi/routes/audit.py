"""The audit log of this manager. Stock engines do not have this path."""

from __future__ import annotations

from aiohttp import web

from swarmd.base.errors import SwarmError
from swarmd.cluster import audit
from swarmd.engineapi.call import RestCall
from swarmd.engineapi.context import Context, why_no_manager
from swarmd.engineapi.convert.common import Json
from swarmd.engineapi.errors import bad_request, plain
from swarmd.engineapi.routes import Table


async def entries(context: Context, call: RestCall) -> web.StreamResponse:
    """Return the audit entries after number `after`, but none that were changed by hand.

    `Problems` lists damage and changes of the log. It is only filled if all entries are requested.
    Raises `HTTPError`: 400 if `after` is no number, 503 unless this node is a manager.
    """
    local = context.backend.local()
    if not local.is_manager:
        raise why_no_manager(local)
    value = call.query.get("after", "0")
    if not (value.isascii() and value.isdigit() and len(value) < 16):
        raise bad_request("after must be the number of an entry")
    after = int(value)

    def look(kept: audit.StoredLog) -> Json:
        found = audit.entries_after(kept, after)
        return {"Entries": found, "Problems": [] if after else audit.problems(kept)}

    try:
        response = await context.backend.audit(look, after)
    except SwarmError as error:
        raise plain(error) from error
    return call.replies.json(response or {"Entries": [], "Problems": []})


ROUTES: Table = {("GET", "/swarmd/audit"): entries}
