"""The filter `is-task` of GET /containers/json. For the engine, tasks are plain containers."""

from __future__ import annotations

import json
from urllib.parse import urlencode

from aiohttp import web

from swarmd.faces.engineapi.call import RestCall
from swarmd.faces.engineapi.context import Context
from swarmd.faces.engineapi.engine import EngineLink
from swarmd.faces.engineapi.errors import bad_request
from swarmd.faces.engineapi.filters import parse_filters

_VALUES = {"true": True, "1": True, "false": False, "0": False}


def applies_to(call: RestCall) -> bool:
    """True for a request that lists containers with the filter `is-task`."""
    text = call.query.get("filters", "")
    lists = (call.request.method, call.path) == ("GET", "/containers/json")
    return lists and "is-task" in text and "is-task" in parse_filters(text)


async def list_containers(
    context: Context, engine: EngineLink, call: RestCall
) -> web.StreamResponse:
    """Return the engine's list for the other filters, with only the tasks or only the rest."""
    filters = parse_filters(call.query["filters"])
    values = filters.get("is-task")
    wanted = {_VALUES.get(value) for value in values}
    if wanted not in ({True}, {False}):
        raise bad_request(f"invalid filter 'is-task=[{' '.join(values)}]'")
    others = {key: dict.fromkeys(filters.get(key), True) for key in filters if key != "is-task"}
    query = {**call.query, "filters": json.dumps(others)}
    limit = None
    if query.get("limit", "").isdecimal() and int(query["limit"]):
        # The limit counts what passes the filter. As on an engine, it includes ended containers.
        limit, query["all"] = int(query.pop("limit")), "1"
    target = f"/v{call.version[0]}.{call.version[1]}/containers/json?{urlencode(query)}"
    found = [one for one in await engine.get_json(target) or [] if context.is_task(one) in wanted]
    return call.replies.json(found[:limit])
