"""The audit logs of all managers as one list. Only swarmd has these routes."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence

import msgspec
from aiohttp import web
from msgspec.structs import replace

from swarmd import api
from swarmd.base.errors import SwarmError
from swarmd.cluster.audit import Record
from swarmd.cluster.audit.search import ENTRIES_MAX, NodeLogs, merge
from swarmd.engineapi.call import RestCall
from swarmd.engineapi.context import Context
from swarmd.engineapi.convert.common import Json
from swarmd.engineapi.errors import bad_request, plain
from swarmd.engineapi.lookups import SERVICE, find
from swarmd.engineapi.routes import Table
from swarmd.engineapi.timestamps import time_nanos

SERVICE_ENTRIES_DEFAULT = 10
NO_MANAGER = "this node is not an active manager: these are only the requests to its own API"

_POSITION = re.compile(r"([a-z0-9]*\.[a-z]+)\.([0-9]{1,15})")
_MILLIS_MAX = 253_402_300_799_000  # the end of the year 9999


async def entries(context: Context, call: RestCall) -> web.StreamResponse:
    """Return the newest entries that pass the filters, oldest first, except for changed lines.

    With `after`, the `Cursor` of an earlier response or 0, it returns the entries that follow.
    See docs/reference/audit.md. Raises `HTTPError`: 400 for a bad query, 503 without a log.
    """
    query = api.AuditQuery(
        user=_text(call, "user"),
        objects=filter(None, [_text(call, "object")]),
        since_millis=_millis(context, call, "since"),
        until_millis=_millis(context, call, "until"),
        limit=_limit(call, ENTRIES_MAX),
        forward=bool(call.query.get("after")),
        after=_positions(call.query.get("after", "")),
        verify=call.flag("verify"),
    )
    nodes = await _search(context, query)
    merged = merge(nodes)
    shown = merged if query.forward else _newest(merged, query.limit)
    logs = [(node, excerpt) for node in nodes for excerpt in node.excerpts]
    # A manager that has not responded keeps its position.
    positions = {**query.after, **{f"{node.node_id}.{log.log}": log.position for node, log in logs}}
    warnings = [] if context.backend.local().control_available else [NO_MANAGER]
    return call.replies.json(
        {
            "Entries": msgspec.to_builtins(shown),
            "Truncated": len(shown) < len(merged) or any(log.truncated for _, log in logs),
            "Cursor": ",".join(f"{name}.{at}" for name, at in sorted(positions.items())) or "0",
            "Logs": [_log_json(node, log) for node, log in logs],
            "Problems": [
                f"{node.hostname}, {log.log} log: {problem}"
                for node, log in logs
                for problem in log.problems
            ],
            "Warnings": [*warnings, *_warnings(nodes)],
        }
    )


async def service_changes(context: Context, call: RestCall) -> web.StreamResponse:
    """Return who last created or updated a service, oldest first. It is all that viewers get."""
    limit = _limit(call, SERVICE_ENTRIES_DEFAULT)
    service = await find(context.control(), SERVICE, call.ident)
    nodes = await _search(context, api.AuditQuery(changed_service=service.id, limit=limit))
    shown = [
        {"Time": entry.time, "Action": entry.action, "User": entry.user, "Detail": entry.detail}
        for entry in _newest(merge(nodes), limit)
    ]
    return call.replies.json({"Entries": shown, "Warnings": list(_warnings(nodes))})


async def _search(context: Context, query: api.AuditQuery) -> Sequence[NodeLogs]:
    try:
        nodes = await context.backend.search_audit(query)
    except SwarmError as error:
        raise plain(error) from error
    return [replace(node, hostname=node.hostname or context.host.hostname) for node in nodes]


def _newest(records: list[Record], limit: int) -> list[Record]:
    return records[max(0, len(records) - limit) :]


def _log_json(node: NodeLogs, excerpt: api.AuditExcerpt) -> Json:
    return {
        "NodeID": node.node_id,
        "Source": node.hostname,
        "Log": excerpt.log,
        "First": excerpt.first,
        "Last": excerpt.last,
        "Hash": excerpt.hash,
        "Gaps": list(excerpt.gaps),
    }


def _warnings(nodes: Sequence[NodeLogs]) -> Iterator[str]:
    for node in nodes:
        if node.error:
            yield f"manager {node.hostname} {node.error}"
        for excerpt in node.excerpts:
            if excerpt.error:
                yield f"the {excerpt.log} log of {node.hostname} {excerpt.error}"


def _text(call: RestCall, name: str) -> str:
    return call.query.get(name, "").encode(errors="replace").decode()


def _limit(call: RestCall, default: int) -> int:
    text = call.query.get("limit") or str(default)
    if not re.fullmatch(r"[0-9]{1,4}", text) or int(text) > ENTRIES_MAX:
        raise bad_request(f"limit must be a number from 0 to {ENTRIES_MAX}")
    return int(text)


def _millis(context: Context, call: RestCall, name: str) -> int | None:
    if not (text := call.query.get(name)):
        return None
    try:
        return min(max(0, time_nanos(text, context.clock.now()) // 1_000_000), _MILLIS_MAX)
    except (ValueError, OverflowError):
        text = f"{name} must be an RFC 3339 time, Unix seconds, or a duration such as 2h"
        raise bad_request(text) from None


def _positions(cursor: str) -> dict[str, int]:
    positions = {}
    for part in cursor.split(",") if cursor not in ("", "0") else ():
        if (found := _POSITION.fullmatch(part)) is None:
            raise bad_request("after must be 0, or the Cursor of an earlier response")
        positions[found[1]] = int(found[2])
    return positions


ROUTES: Table = {
    ("GET", "/swarmd/audit"): entries,
    ("GET", "/swarmd/services/{id}/audit"): service_changes,
}
