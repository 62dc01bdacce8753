"""GET /services/{id}/logs and /tasks/{id}/logs: lines of many tasks in one stream.

Without `follow`, all lines are collected first and sent in the order of time, and `tail` counts
the lines of all tasks together.
"""

from __future__ import annotations

import asyncio
import struct
from collections.abc import AsyncIterator, Iterable, Sequence
from contextlib import aclosing, closing, suppress
from functools import lru_cache
from typing import Any
from urllib.parse import quote_plus

from aiohttp import web
from multidict import CIMultiDict

from swarmd import api
from swarmd.base.aio import Tasks
from swarmd.base.errors import SwarmError
from swarmd.base.timestamps import SECONDS_MAX, SECONDS_MIN
from swarmd.engineapi.call import RestCall
from swarmd.engineapi.context import Context
from swarmd.engineapi.convert.common import time_text
from swarmd.engineapi.errors import HTTPError
from swarmd.engineapi.loglines import LINE_MAX_BYTES, PIECE_BYTES, LineJoiner, LineSorter
from swarmd.engineapi.lookups import SERVICE, TASK, find
from swarmd.engineapi.routes import Table
from swarmd.engineapi.timestamps import go_unix_nanos
from swarmd.gocompat.strconv import parse_int
from swarmd.transport.http.hijack import when_lost
from swarmd.transport.rpc.streams import as_generator

_CONTENT_TYPE_SINCE = (1, 42)
_PREFIX = "com.docker.swarm"
_SYSTEM_ERROR = 3
_INT64_MIN = -(2**63)
# Maximum bytes of a line's details. A node sends the labels that `--log-opt` names: a few.
DETAILS_BYTES_MAX = 16 * 1024
# After lines of this many bytes other tasks have a turn. Each line, and each of its details,
# counts `_LINE_WORK` more.
_ITERATION_WORK, _LINE_WORK = 32 * 1024, 128
# A client that follows gets an unfinished line when it has not grown for so long, or twice that.
UNFINISHED_LINE_SECONDS = 1.0
_FRAME = struct.Struct(">BxxxI")


async def service_logs(context: Context, call: RestCall) -> web.StreamResponse:
    """Send the output of all tasks of one service."""
    streams = _streams(call)
    service = await find(context.control(), SERVICE, call.ident)
    selector = api.LogSelector(service_ids=[service.id])
    return await _stream(context, call, selector, streams, service.spec.task)


async def task_logs(context: Context, call: RestCall) -> web.StreamResponse:
    """Send the output of one task."""
    streams = _streams(call)
    task = await find(context.control(), TASK, call.ident)
    return await _stream(context, call, api.LogSelector(task_ids=[task.id]), streams, task.spec)


def _streams(call: RestCall) -> list[api.LogStream]:
    """Return the streams that the client wants: stdout, stderr or both.

    Refuses a request for none.
    """
    asked = {
        api.LogStream.LOG_STREAM_STDOUT: call.flag("stdout"),
        api.LogStream.LOG_STREAM_STDERR: call.flag("stderr"),
    }
    streams = [stream for stream, wanted in asked.items() if wanted]
    if not streams:
        raise HTTPError(500, "Bad parameters: you must choose at least one stream")
    return streams


def _options(call: RestCall, streams: Sequence[api.LogStream]) -> api.LogSubscriptionOptions:
    options = api.LogSubscriptionOptions(follow=call.flag("follow"), streams=streams)
    options.tail = _tail(call.query.get("tail", ""))
    since = call.query.get("since", "")
    if since:
        try:
            nanos = go_unix_nanos(since)
        except ValueError as error:
            raise HTTPError(500, f"could not parse since timestamp: {error}") from None
        seconds, rest = divmod(nanos, 1_000_000_000)
        if not SECONDS_MIN <= seconds <= SECONDS_MAX:
            raise HTTPError(500, _out_of_range(seconds, rest))
        if nanos:
            options.since.seconds, options.since.nanos = seconds, rest
    return options


def _out_of_range(seconds: int, nanos: int) -> str:
    """Return Docker Engine's error text for a time outside the years 1 to 9999."""
    where = "before 0001-01-01" if seconds < 0 else "after 10000-01-01"
    shown = f"&types.Timestamp{{Seconds: {seconds},\nNanos: {nanos},\n}}"
    return f"could not parse timestamp to proto: timestamp: {shown} {where}"


def _tail(text: str) -> int:
    # The message counts lines backwards from -1, which means none. 0 means all lines.
    if text in ("", "all"):
        return 0
    try:
        lines = parse_int(text)
    except ValueError:
        raise HTTPError(500, 'tail value must be a positive integer or "all"') from None
    if lines < 0:
        raise HTTPError(500, "negative tail values not supported")
    return -(lines + 1)


async def _stream(
    context: Context,
    call: RestCall,
    selector: api.LogSelector,
    streams: Sequence[api.LogStream],
    spec: api.TaskSpec,
) -> web.StreamResponse:
    if not spec.HasField("container"):
        raise HTTPError(500, "error making log selector: logs only supported on container tasks")
    tty = spec.container.tty
    options = _options(call, streams)
    request = api.SubscribeLogsRequest(selector=selector, options=options)
    if selector.service_ids and not options.follow and options.tail < -1:
        # Engines count the pieces of a long line. Surplus lines are dropped after sorting.
        request.options.tail = max(options.tail - LINE_MAX_BYTES // PIECE_BYTES, _INT64_MIN)
    messages = context.control().subscribe_logs(request)
    headers = CIMultiDict(call.replies.common)
    if call.version >= _CONTENT_TYPE_SINCE:
        kind = "raw" if tty else "multiplexed"
        headers["Content-Type"] = f"application/vnd.docker.{kind}-stream"
    response = web.StreamResponse(headers=headers)
    if call.request.version >= (1, 1):
        response.enable_chunked_encoding()
    await response.prepare(call.request)
    lost = asyncio.Event()
    try:
        with when_lost(call.request, lost.set):
            async with Tasks() as tasks:
                writer = _LogWriter(call, response, tty)
                work = tasks.spawn(writer.copy(messages, options, selector), "logs")
                over = tasks.spawn(lost.wait(), "logs-lost")
                await asyncio.wait({work, over}, return_when=asyncio.FIRST_COMPLETED)
        await response.write_eof()
    except OSError:
        response.force_close()
    return response


class _LogWriter:
    """Sends the lines of one subscription to the client."""

    def __init__(self, call: RestCall, response: web.StreamResponse, tty: bool) -> None:
        self._details, self._timestamps = call.flag("details"), call.flag("timestamps")
        self._response = response
        self._tty = tty
        self._joiner = LineJoiner()
        self._sorter: LineSorter | None = None
        self._errors: list[str] = []
        self._unsent: list[bytes] = []
        self._work = 0

    async def copy(
        self,
        messages: AsyncIterator[Any],
        options: api.LogSubscriptionOptions,
        selector: api.LogSelector,
    ) -> None:
        """Send all lines, and then what went wrong. Returns early if the client disconnects."""
        tail = -options.tail - 1 if options.tail else None
        async with Tasks() as tasks:
            with closing(LineSorter(tail)) as sorter, suppress(OSError):
                if options.follow:
                    tasks.spawn(self._send_idle_lines(), "logs-idle")
                elif selector.service_ids:
                    self._sorter = sorter
                await self._receive(messages)
                await self._send_sorted()
                if self._errors:
                    # The response has begun, so an error can only be written into the stream.
                    line = f"Error grabbing logs: {'; '.join(self._errors)}\n".encode()
                    self._unsent.append(line if self._tty else _framed(_SYSTEM_ERROR, line))
                await self._flush()

    async def _receive(self, messages: AsyncIterator[Any]) -> None:
        try:
            async with aclosing(as_generator(messages)) as stream:
                async for batch in stream:
                    await self._take(filter(None, map(self._joiner.add, batch.messages)))
                    await self._flush()
        except SwarmError as error:
            self._errors.append(error.status_text)
        await self._take(self._joiner.take_all())

    async def _send_idle_lines(self) -> None:
        with suppress(OSError):
            while True:
                await asyncio.sleep(UNFINISHED_LINE_SECONDS)
                await self._take(self._joiner.take_idle())
                await self._flush()

    async def _take(self, messages: Iterable[api.LogMessage]) -> None:
        for message in messages:
            line = log_line(message, details=self._details, timestamps=self._timestamps)
            text = line if self._tty else _framed(message.stream, line)
            if self._sorter is None:
                self._unsent.append(text)
            else:
                self._sorter.add(message, text)
                if self._sorter.is_full:
                    await self._spill(self._sorter)
            self._work += _LINE_WORK * (1 + len(message.attrs)) + len(line)
            if self._work >= _ITERATION_WORK:
                await self._pause()

    async def _spill(self, sorter: LineSorter) -> None:
        try:
            sorter.spill()
        except OSError as error:
            await self._send_sorted()
            self._errors.append(
                f"the log is too large to be sorted ({error}), so its lines are not all in the "
                "order of time; ask for fewer with --since or --tail"
            )

    async def _send_sorted(self) -> None:
        sorter, self._sorter = self._sorter, None
        for text in sorter.texts() if sorter is not None else ():
            self._unsent.append(text)
            self._work += _LINE_WORK + len(text)
            if self._work >= _ITERATION_WORK:
                await self._pause()

    async def _pause(self) -> None:
        self._work = 0
        await self._flush()
        await asyncio.sleep(0)  # `write` only waits for a slow client

    async def _flush(self) -> None:
        data, self._unsent = b"".join(self._unsent), []
        if data:
            await self._response.write(data)


def _framed(stream: int, line: bytes) -> bytes:
    return _FRAME.pack(stream, len(line)) + line


def log_line(message: api.LogMessage, *, details: bool, timestamps: bool) -> bytes:
    """Return one line of output in the form that `docker service logs` reads.

    It begins with the time and the details, each if asked for.
    """
    out = b""
    if timestamps:
        stamp = time_text(message.timestamp)
        # Log times always have nine digits.
        out = f"{stamp[:19]}.{message.timestamp.nanos:09d}Z ".encode()
    if details:
        where, attrs = message.context, message.attrs
        fits = attrs and message.ByteSize() - len(message.data) <= DETAILS_BYTES_MAX
        pairs = tuple((attr.key, attr.value) for attr in attrs) if fits else ()
        out += _details_text(where.node_id, where.service_id, where.task_id, pairs)
    return out + message.data


@lru_cache(maxsize=32)  # all lines of a task have the same details
def _details_text(node: str, service: str, task: str, attrs: tuple[tuple[str, str], ...]) -> bytes:
    pairs = dict(attrs) | {
        f"{_PREFIX}.node.id": node,
        f"{_PREFIX}.service.id": service,
        f"{_PREFIX}.task.id": task,
    }
    shown = (f"{quote_plus(key)}={quote_plus(pairs[key])}" for key in sorted(pairs))
    return ",".join(shown).encode() + b" "


ROUTES: Table = {
    ("GET", "/services/{id}/logs"): service_logs,
    ("GET", "/tasks/{id}/logs"): task_logs,
}
