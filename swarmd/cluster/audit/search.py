"""Finds entries in one node's logs (`search`), and makes one list of those of several (`merge`).

A change of nodes, tokens or settings appears in the `SWARM_LOG` of every manager, and in the
`REQUEST_LOG` of the manager that received the request. These entries share a change key, which is
used to merge them.
"""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Iterable, Iterator, Sequence
from hashlib import sha256

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from swarmd import api
from swarmd.base.timestamps import seconds
from swarmd.cluster.audit.chain import decode, show_seconds
from swarmd.cluster.audit.entry import OK, SWARM_LOG, TOKEN_ROTATION, Record
from swarmd.gocompat.times import parse_time

# Maximum entries of one log in one response. Three times as many fit into a gRPC message.
ENTRIES_MAX = 1000
# Shorter texts are not treated as id prefixes: `db` would match one container in 256.
ID_PREFIX_MIN = 5

_SERVICE_CHANGES = ("service-create", "service-update")
_CLUSTER_CHANGES = (TOKEN_ROTATION, "ca-rotate", "unlock-key-rotate", "settings")
_TIME = re.compile(rb'"Time":"([^"]{19})')  # up to the seconds, so that it sorts as text


def created(object_id: str) -> str:
    """Return the change key for the creation of a swarm, node or join token."""
    return f"created {object_id}"


def removed(object_id: str) -> str:
    """Return the change key for the removal of a node or join token."""
    return f"removed {object_id}"


def updated(stored: api.Node | api.Cluster) -> str:
    """Return the change key for the update that has resulted in `stored`."""
    name = stored.id if isinstance(stored, api.Node) else "swarm"
    return f"updated {name} {show_seconds(seconds(stored.meta.updated_at))}"


def _change_key(record: Record) -> str:
    """Return the change key of an entry of `SWARM_LOG`; "" if only one manager has the entry."""
    action = record.action
    if record.result != OK:
        return ""
    if action in _CLUSTER_CHANGES:
        return f"updated swarm {record.time}"
    if action in ("node-role", "node-rename"):
        return f"updated {record.node} {record.time}"
    # The others happen once for an object, and managers may have different times for them.
    once = {
        "swarm-begin": created(record.object_id),
        "node-join": created(record.node),
        "node-register": f"registered {record.node}",
        "node-remove": removed(record.node),
        "token-create": created(record.object_id),
        "token-revoke": removed(record.object_id),
    }
    return once.get(action, "")


def read_record(line: bytes, log: str) -> Record | None:
    """Return the entry in a line of the log called `log`; None if the line was changed."""
    try:
        record = msgspec.convert(decode(line), Record)
    except msgspec.ValidationError:
        return None
    if log != SWARM_LOG:
        return record
    if record.node:
        record = replace(record, kind="node", object_id=record.node)
    elif record.action in ("swarm-begin", "token-create", "token-revoke"):
        kind, _, rest = record.detail.partition(" ")
        record = replace(record, kind=kind, object_id=rest.partition(" ")[0])
    elif record.action in _CLUSTER_CHANGES:
        record = replace(record, kind="swarm")
    return replace(record, change=_change_key(record))


def millis_of(record: Record) -> int:
    """Return the time of an entry in milliseconds since the epoch."""
    return (parse_time(record.time) or 0) // 1_000_000


def matches(query: api.AuditQuery, record: Record) -> bool:
    """Whether an entry passes the filters of `query`."""
    if query.user and record.user != query.user:
        return False
    if query.objects and not any(_is_about(record, text) for text in query.objects):
        return False
    if query.changed_service and not (
        record.object_id == query.changed_service
        and record.result == OK
        and record.action in _SERVICE_CHANGES
    ):
        return False
    millis = millis_of(record)
    is_late = query.HasField("until_millis") and millis > query.until_millis
    return millis >= query.since_millis and not is_late


def _is_about(record: Record, text: str) -> bool:
    name = record.object_name
    return (
        text in (record.kind, name, record.object_id)
        or (len(text) >= ID_PREFIX_MIN and record.object_id.startswith(text))
        # The tasks and containers of the service `web` are called `web.1.ID`.
        or (record.kind in ("task", "container") and name.startswith(f"{text}."))
        # The objects of the stack `shop` are called `shop_web`; `shop_web_db` is no part of that.
        or ("_" not in text and name.startswith(f"{text}_"))
    )


def _candidates(files: Iterable[bytes], query: api.AuditQuery) -> Iterator[bytes]:
    """Yield the lines that may match. Most are ruled out without being decoded, which is slow."""
    texts = list(query.objects) or [query.changed_service or query.user]
    needles = [json.dumps(text)[1:-1].encode() for text in texts]
    has_until = query.HasField("until_millis")
    since = show_seconds(query.since_millis // 1000)[:19].encode()
    until = show_seconds(query.until_millis // 1000)[:19].encode() if has_until else b"~"
    for data in files:
        if not any(needle in data for needle in needles):
            continue
        for line in _ordered(data, query):
            time = _TIME.search(line)
            if time and since <= time[1] <= until and any(needle in line for needle in needles):
                yield line


def _ordered(data: bytes, query: api.AuditQuery) -> list[bytes]:
    return data.splitlines() if query.forward else data.splitlines()[::-1]


def search(
    files: Iterable[bytes],
    log: str,
    query: api.AuditQuery,
    after: int = 0,
    changes: Collection[str] = (),
) -> api.AuditExcerpt:
    """Return the matching lines of one log that follow the entry with the number `after`.

    `files` are the contents of its files, newest first unless the query goes `forward`. `changes`:
    change keys whose entries are added whatever the query says. `position` is set only if the
    result is `truncated`.
    """
    # `read_record` adds fields to the entries of `SWARM_LOG` that are not in the raw lines.
    lines = (
        (line for data in files for line in _ordered(data, query))
        if log == SWARM_LOG
        else _candidates(files, query)
    )
    excerpt, found, left = api.AuditExcerpt(log=log), [], min(query.limit, ENTRIES_MAX)
    for line in lines:
        if (record := read_record(line, log)) is None:
            continue
        if record.change in changes:
            found.append(line)
        elif record.number > after and not excerpt.truncated and matches(query, record):
            if left:
                found.append(line)
                left -= 1
            else:
                excerpt.truncated, excerpt.position = True, max(0, record.number - 1)
        if excerpt.truncated and not changes:
            break
    excerpt.lines.extend(found if query.forward else reversed(found))
    return excerpt


def changes_in(excerpt: api.AuditExcerpt) -> frozenset[str]:
    """Return the change keys of the entries in `excerpt`."""
    records = (read_record(line, excerpt.log) for line in excerpt.lines)
    return frozenset(record.change for record in records if record and record.change)


class NodeLogs(Struct, frozen=True):
    """What one node has found in its logs."""

    node_id: str  # empty outside of a swarm
    hostname: str  # empty for the asking node, if it is no manager
    excerpts: Sequence[api.AuditExcerpt] = ()
    error: str = ""  # why it has not responded, as the rest of a sentence that begins with its name


def merge(nodes: Iterable[NodeLogs]) -> list[Record]:
    """Return the entries of all nodes by time, with each change of the swarm once."""
    changes: dict[str, Record] = {}
    requests: list[Record] = []
    for node in nodes:
        for record in _records(node):
            if record.log != SWARM_LOG:
                requests.append(record)
            elif record.id not in changes or _is_from_leader(record):
                changes[record.id] = record
    causes = {record.change: record for record in requests if record.change}
    merged = [
        _attributed(record, causes[record.change]) if record.change in causes else record
        for record in changes.values()
    ]
    listed = {record.change for record in changes.values() if record.change}
    merged += [record for record in requests if record.change not in listed]
    return sorted(merged, key=millis_of)


def _records(node: NodeLogs) -> Iterator[Record]:
    for excerpt in node.excerpts:
        for line in excerpt.lines:
            if record := read_record(line, excerpt.log):
                is_shared = excerpt.log == SWARM_LOG and record.change
                key = _shared_id(record) if is_shared else record.hash
                yield replace(record, id=key, source=node.hostname, log=excerpt.log)


def _shared_id(record: Record) -> str:
    # One update of the swarm may have several entries.
    detail = record.detail if record.action in _CLUSTER_CHANGES else ""
    return sha256(ascii((record.change, record.action, detail)).encode()).hexdigest()


def _is_from_leader(record: Record) -> bool:
    return bool(record.by or (record.address and record.action == "node-join"))


def _attributed(change: Record, request: Record) -> Record:
    """Return an entry of `SWARM_LOG`, completed with details of the request that caused it."""
    if change.action == "swarm-begin":
        return replace(request, id=change.id, time=change.time)
    return replace(
        change,
        user=request.user,
        address=request.address,
        status=request.status,
        object_id=request.object_id,
        object_name=request.object_name,
        source=request.source,
    )
