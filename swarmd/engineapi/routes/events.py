"""GET /events: cluster events of this node, merged with the events of the engine."""

from __future__ import annotations

import asyncio
import heapq
import json
import logging
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, TypeAlias
from urllib.parse import urlencode

from aiohttp import web
from multidict import CIMultiDict

from swarmd.base.aio import Channel, ChannelClosed, Tasks
from swarmd.cluster.access.principal import Role
from swarmd.engineapi.call import STRICT_SINCE, RestCall, encode_json
from swarmd.engineapi.context import Context
from swarmd.engineapi.convert.common import Json
from swarmd.engineapi.engine import Connection, EngineClient
from swarmd.engineapi.errors import HTTPError, bad_request
from swarmd.engineapi.localnetworks import show_event
from swarmd.engineapi.routes import Table
from swarmd.engineapi.timestamps import unix_nanos
from swarmd.gocompat.strconv import quote
from swarmd.transport.http.filters import Filters
from swarmd.transport.http.hijack import when_lost

logger = logging.getLogger("engineapi")

_NAMED = ("daemon", "container", "plugin", "volume", "network", "node", "service", "secret")
_JSON_LINES_SINCE = (1, 52)
_BAD_RANGE = "`since` time ({since}) cannot be after `until` time ({until})"
_SEQUENCE = "application/json-seq"
_AROUND = b"\x1e \r"
_Past: TypeAlias = tuple[int, bytes]
_STREAM_TYPES = ("application/jsonl", "application/x-ndjson", _SEQUENCE)


def includes(filters: Filters, event: Mapping[str, Any]) -> bool:
    """Whether a cluster event passes the filters of GET /events (moby events/filter.go)."""
    actor = event["Actor"]
    id, attributes = actor["ID"], actor["Attributes"]
    if not (
        filters.exact("event", event["Action"])
        and filters.exact("type", event["Type"])
        and filters.exact("scope", event["scope"])
        and filters.has_labels("label", attributes)
    ):
        return False
    name = attributes.get("name", "")
    if not all(
        filters.fuzzy(kind, id) or filters.fuzzy(kind, name) for kind in (*_NAMED, "config")
    ):
        return False
    return filters.exact("image", id) or filters.exact("image", attributes.get("image", ""))


async def events(context: Context, call: RestCall) -> web.StreamResponse:
    """Send past events from `since` on, then new ones until `until` or a disconnect.

    Raises `HTTPError` (400) if `since` is after `until`.
    """
    filters = call.filters()
    since, end = _time(call, "since"), _time(call, "until")
    if end is not None and since is not None and end < since:
        raise bad_request(_BAD_RANGE.format(since=call.query["since"], until=call.query["until"]))
    now = int(context.clock.now() * 1e9)
    if end == 0:  # Docker Engine sends all past events for this, and no new ones
        end = now
    # The engine's events reveal, among other things, the commands that were run in any container.
    is_admin = call.principal.role is Role.ADMIN
    client = context.engine if is_admin and filters.get("scope") != ["swarm"] else None
    response, mark = _response(call)
    # Listening starts before past events are read, so that no event is missed in between.
    with context.events.listen() as channel:
        own = [] if since is None and end is None else context.events.past(since or 0, end)
        ours = [_past(encode_json(event)) for event in own if includes(filters, event)]
        theirs, engine = await _engine_side(client, call, since, end, now)
        try:
            await response.prepare(call.request)
            out = _Output(response, mark)
            # Each side's own order is kept, even if its times are not in order.
            for _, line in heapq.merge(ours, theirs, key=lambda event: event[0]):
                await out.line(line)
            left = None if end is None else max(0.0, (end - now) / 1e9)
            await _stream(call, out, filters, channel, engine, left)
            await response.write_eof()
        except OSError:
            # The client has disconnected.
            response.force_close()
        finally:
            if engine is not None:
                await engine.close()
    return response


def _time(call: RestCall, name: str) -> int | None:
    text = call.query.get(name, "")
    if not text:
        return None
    try:
        return unix_nanos(text)
    except ValueError as error:
        if call.version < STRICT_SINCE:
            quoted = quote(text.partition(".")[0])
            raise HTTPError(500, f"strconv.ParseInt: parsing {quoted}: invalid syntax") from None
        raise bad_request(f"invalid value for '{name}': {error}") from None


def _response(call: RestCall) -> tuple[web.StreamResponse, bytes]:
    kind = "application/jsonl" if call.version >= _JSON_LINES_SINCE else "application/json"
    accepted = [
        part.split(";")[0].strip() for part in call.request.headers.get("Accept", "").split(",")
    ]
    kind = next((wanted for wanted in accepted if wanted in _STREAM_TYPES), kind)
    headers = CIMultiDict(call.replies.common)
    headers["Content-Type"] = kind
    response = web.StreamResponse(headers=headers)
    if call.request.version >= (1, 1):
        response.enable_chunked_encoding()
    return response, b"\x1e" if kind == _SEQUENCE else b""


class _Output:
    """Writes events of the cluster and of the engine to one client, without mixing their lines."""

    def __init__(self, response: web.StreamResponse, mark: bytes) -> None:
        self._response = response
        self._mark = mark

    async def event(self, event: Json) -> None:
        await self.line(encode_json(event))

    async def line(self, line: bytes) -> None:
        # One write per line, so that lines of both sources do not mix.
        await self._response.write(self._mark + line)


def _past(line: bytes) -> _Past:
    return int(json.loads(line).get("timeNano") or 0), line


async def _engine_side(
    engine: EngineClient | None, call: RestCall, since: int | None, end: int | None, now: int
) -> tuple[list[_Past], Connection | None]:
    """Return the engine's past events in the requested period, and a stream of its new ones.

    If `engine` is None, there is no engine, and so no events. The stream is None if the period is
    over.
    """
    if engine is None:
        return [], None
    if since is None and end is None:
        return [], await _engine_events(engine, _target(call, since=None, until=None))
    begin, over = since or 0, now if end is None else min(end, now)
    past = [] if begin > over else await _engine_past(engine, call, begin, over)
    if end is not None and end <= now:
        return past, None
    target = _target(call, since=max(begin, now + 1), until=end)
    return past, await _engine_events(engine, target)


async def _engine_past(engine: EngineClient, call: RestCall, since: int, end: int) -> list[_Past]:
    head, data = await engine.call("GET", _target(call, since=since, until=end))
    if head.status >= 400:
        engine.decode(head, data)
    return [_past(line) for line in _shown(data.split(b"\n"), call.filters())]


def _shown(lines: Iterable[bytes], filters: Filters) -> Iterator[bytes]:
    """Yield the engine's events with the swarm's names, if they pass the filter `network`."""
    for line in filter(None, (line.strip(_AROUND) for line in lines)):
        event = json.loads(line)
        show_event(event)
        actor = event.get("Actor") or {}
        attributes = actor.get("Attributes") or {}
        on_podman = attributes.get("network") if event.get("Type") == "network" else ""
        names = (actor.get("ID"), on_podman or attributes.get("name"))
        if any(filters.fuzzy("network", name or "") for name in names):
            yield encode_json(event)


def _target(call: RestCall, *, since: int | None, until: int | None) -> str:
    """Return path and query with which the engine is asked for its events of a period.

    The filters are those of `call`, except for `network`. The times are in nanoseconds. Without
    `since` the period begins now, and without `until` it does not end.
    """
    times = {"since": since, "until": until}
    query = {name: _seconds(nanos) for name, nanos in times.items() if nanos is not None}
    filters = call.filters()
    if "network" in filters:
        passed = {key: dict.fromkeys(filters.get(key), True) for key in filters if key != "network"}
        query["filters"] = json.dumps(passed)
    elif "filters" in call.query:
        query["filters"] = call.query["filters"]
    return f"/v{call.version[0]}.{call.version[1]}/events?{urlencode(query)}".removesuffix("?")


def _seconds(nanos: int) -> str:
    return f"{nanos // 1_000_000_000}.{nanos % 1_000_000_000:09d}"


async def _engine_events(engine: EngineClient, target: str) -> Connection:
    """Open the engine's event stream. Returns after the engine has accepted the request."""
    connection = await engine.open()
    try:
        headers = [("Host", "docker"), ("Connection", "close"), ("Accept", "application/json")]
        connection.send_head("GET", target, headers)
        head = await connection.head()
        if head.status >= 400:
            data = await connection.whole(head)
            engine.decode(head, data)
    except (OSError, HTTPError):
        await connection.close()
        raise
    return connection


async def _stream(
    call: RestCall,
    out: _Output,
    filters: Filters,
    channel: Channel[Json],
    engine: Connection | None,
    seconds: float | None,
) -> None:
    lost = asyncio.Event()
    try:
        with when_lost(call.request, lost.set):
            async with Tasks() as tasks:
                work = [tasks.spawn(_own(out, filters, channel), "events-own")]
                if engine is not None:
                    work.append(tasks.spawn(_engines(out, filters, engine), "events-engine"))
                # If either source ends, the response ends. The client reconnects and gets both
                # again.
                ends = {*work, tasks.spawn(lost.wait(), "events-lost")}
                await asyncio.wait(ends, timeout=seconds, return_when=asyncio.FIRST_COMPLETED)
    except* OSError as group:
        logger.debug("an event stream broke: %s", group.exceptions[0])


async def _own(out: _Output, filters: Filters, channel: Channel[Json]) -> None:
    while True:
        try:
            event = await channel.get()
        except ChannelClosed:
            return
        if includes(filters, event):
            await out.event(event)


async def _engines(out: _Output, filters: Filters, connection: Connection) -> None:
    kept = b""
    async for piece in connection.body():
        *lines, kept = (kept + piece).split(b"\n")
        for line in _shown(lines, filters):
            await out.line(line)


ROUTES: Table = {("GET", "/events"): events}
