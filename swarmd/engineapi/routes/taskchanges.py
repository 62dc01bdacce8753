"""GET /swarmd/tasks/changes: streams each change of a task. Only swarmd has this route.

Docker Engine sends no events for tasks. The changes come from this manager's own copy of the state,
so followers answer too, and readers cost the leader nothing.

With `events=SECONDS` the response also has the swarm's events since that time, as GET /events sends
them. Browsers allow few connections, so a page must get everything with one.

With `list=1` the response begins with all tasks, as short rows. They take a fraction of the time of
GET /tasks to write and to read.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Iterator, Sequence
from typing import Any

from aiohttp import web
from multidict import CIMultiDict

from swarmd.base.aio import Channel, ChannelClosed, Tasks
from swarmd.base.errors import SwarmError
from swarmd.engineapi.backend import TaskChange, TaskWatch
from swarmd.engineapi.call import RestCall, encode_json
from swarmd.engineapi.context import Context, why_no_manager
from swarmd.engineapi.convert.common import Json
from swarmd.engineapi.convert.task import task_row
from swarmd.engineapi.errors import bad_request, plain
from swarmd.engineapi.routes import Table
from swarmd.engineapi.timestamps import unix_nanos
from swarmd.transport.http.hijack import when_lost

# Maximum seconds for a reader to take the changes of one log entry. A slower one is disconnected.
WRITE_SECONDS = 30.0
# Tasks per line of the list. A line takes about 5 ms, after which the route yields to the event
# loop.
ROWS_PER_LINE = 500


async def task_changes(context: Context, call: RestCall) -> web.StreamResponse:
    """Send one JSON object per change, each on a line, until the client must list all tasks again.

    Watching begins before the head of the response is sent. A client that lists the tasks after it
    got the head misses no change. Raises `HTTPError` if this node is not a manager.
    """
    local = context.backend.local()
    if not local.is_manager:
        raise why_no_manager(local)
    headers = CIMultiDict(call.replies.common)
    headers["Content-Type"] = "application/x-ndjson"
    response = web.StreamResponse(headers=headers)
    if call.request.version >= (1, 1):
        response.enable_chunked_encoding()
    try:
        with (
            context.backend.task_changes() as watch,
            when_lost(call.request, watch.close),
            _events(context, call) as events,
        ):
            await response.prepare(call.request)
            if call.flag("list"):
                await _send_list(response, watch)
            async with Tasks() as tasks:
                if events is not None:
                    tasks.spawn(_send_events(response, *events, watch), "page-events")
                is_read = await _send(context, call, response, watch)
        if is_read:
            await response.write_eof()
    except SwarmError as error:
        raise plain(error) from error
    except OSError:
        is_read = False
    if not is_read:
        response.force_close()
        if call.request.transport is not None:
            call.request.transport.abort()
    return response


@contextlib.contextmanager
def _events(context: Context, call: RestCall) -> Iterator[tuple[list[Json], Channel[Json]] | None]:
    """Yield past events and a channel of new ones, or None if the call does not ask for events."""
    if "events" not in call.query:
        yield None
        return
    try:
        since = unix_nanos(call.query["events"])
    except ValueError as error:
        raise bad_request(f"invalid value for 'events': {error}") from None
    with context.events.listen() as channel:
        yield context.events.past(since, None), channel


async def _send_list(response: web.StreamResponse, watch: TaskWatch) -> None:
    """Send the tasks that GET /tasks shows, then a line without rows. Raises `OSError`."""
    tasks = [task for task in watch.all() if task.spec.WhichOneof("runtime") in ("container", None)]
    for start in (*range(0, len(tasks), ROWS_PER_LINE), len(tasks)):
        rows = [task_row(task) for task in tasks[start : start + ROWS_PER_LINE]]
        if not await _write(response, encode_json({"Rows": rows})):
            raise ConnectionError("the reader is gone or too slow")
        await asyncio.sleep(0)


async def _send_events(
    response: web.StreamResponse, past: list[Json], channel: Channel[Json], watch: TaskWatch
) -> None:
    """Send events until the channel ends or the client is gone. Then the whole response ends."""
    lines = b"".join(map(encode_json, past))
    with contextlib.suppress(ChannelClosed):
        while await _write(response, lines):
            lines = encode_json(await channel.get())
    watch.close()


async def _send(
    context: Context, call: RestCall, response: web.StreamResponse, watch: TaskWatch
) -> bool:
    """Send changes until the watch ends. False: the client has disconnected, or it is too slow."""
    while changes := await watch.next():
        if not await _write(response, _lines(context, changes, call.version)):
            return False
    return True


async def _write(response: web.StreamResponse, lines: bytes) -> bool:
    try:
        async with asyncio.timeout(WRITE_SECONDS):
            await response.write(lines)
    except OSError:  # a TimeoutError, too
        return False
    return True


def _lines(context: Context, changes: Sequence[TaskChange], version: tuple[int, int]) -> bytes:
    shared: dict[Any, Json] = {}
    now = context.clock.monotonic()
    return b"".join(
        b'{"Action":"%b","Task":%b}\n'
        % (change.action.encode(), context.task_texts.each(change.task, version, shared, now))
        for change in changes
    )


ROUTES: Table = {("GET", "/swarmd/tasks/changes"): task_changes}
