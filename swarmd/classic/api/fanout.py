"""Requests that go to every engine: pulling, loading and importing images.

The client gets the progress of all engines as one stream.
"""

from __future__ import annotations

import json
import re
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing
from typing import Any

from aiohttp import web

from swarmd.base.aio import Channel, Tasks
from swarmd.classic.api.call import ClassicCall, quietly, streaming
from swarmd.classic.engines.engine import Engine
from swarmd.transport.http.client import Connection
from swarmd.transport.http.errors import HTTPError

Line = dict[str, Any]
Lines = Callable[[Engine], AsyncGenerator[Line, None]]
_LINES_MAX = 10_000
_OTHER_SYSTEM = re.compile(r"image operating system|cannot load (.+) image on (.+)")


class ProgressStream:
    """Sends one client the progress of all engines: lines with the engine's name as id."""

    def __init__(self, response: web.StreamResponse, doing: str) -> None:
        self._response = response
        self._doing = doing
        self._succeeded = False
        self._error = ""
        self._foreign_only = True  # True while all errors were about the operating system.

    async def tell(self, engine: Engine, status: str, line: Line | None = None) -> None:
        """Send one line with the `status` of an engine, and the other fields of `line`."""
        text = f"{self._doing}... : {status}" if status else f"{self._doing}..."
        await self._write({**(line or {}), "id": engine.name, "status": text})

    async def done(self, engine: Engine) -> None:
        """Report success on one engine."""
        self._succeeded = True
        await self.tell(engine, "done")

    async def failed(self, engine: Engine, message: str) -> None:
        """Report a failure on one engine."""
        self._error = message
        if not _OTHER_SYSTEM.search(message):
            self._foreign_only = False
        await self.tell(engine, message)

    async def end(self) -> None:
        """End the stream with the overall result."""
        if self._error and not (self._succeeded and self._foreign_only):
            detail = {"code": 1, "message": self._error}
            await self._write({"error": self._error, "errorDetail": detail})
        await self._response.write_eof()

    async def _write(self, line: Line) -> None:
        await self._response.write((json.dumps(line) + "\r\n").encode())


async def everywhere(call: ClassicCall, doing: str, lines: Lines) -> web.StreamResponse:
    """Call `lines` for every healthy engine, and send the client all progress that it yields.

    `doing` describes the action in each line, for example "Loading Image".
    """
    response = await streaming(call.request)
    progress = ProgressStream(response, doing)
    engines = [engine for engine in call.cluster.members() if engine.healthy]
    updates: Channel[tuple[Engine, Line | None, str]] = Channel(_LINES_MAX)
    async with Tasks() as tasks:
        for engine in engines:
            tasks.spawn(_follow(engine, lines, updates), f"everywhere-{engine.address}")
            await progress.tell(engine, "")
        left = len(engines)
        while left:
            engine, line, error = await updates.get()
            if line is not None:
                await progress.tell(engine, str(line.get("status") or ""), _details(line))
                continue
            left -= 1
            await (progress.failed(engine, error) if error else progress.done(engine))
    await progress.end()
    return response


def _details(line: Line) -> Line:
    return {key: line[key] for key in ("progress", "progressDetail") if key in line}


async def _follow(
    engine: Engine, lines: Lines, updates: Channel[tuple[Engine, Line | None, str]]
) -> None:
    error = ""
    try:
        async with engine.checked(), aclosing(lines(engine)) as found:
            async for line in found:
                if line.get("error"):
                    error = str(line["error"])
                else:
                    updates.put_nowait((engine, line, ""))
    except HTTPError as rejection:
        error = rejection.message
    await quietly(Engine.refresh_images, engine)
    updates.put_nowait((engine, None, error))


async def feed_everywhere(call: ClassicCall, doing: str, path: str) -> web.StreamResponse:
    """Send the request's body to `path` of every healthy engine.

    The client gets the progress of all engines. `doing` describes the action in each line, for
    example "Loading Image".
    """
    feeds: dict[str, Connection] = {}
    refused: dict[str, str] = {}
    engines = [engine for engine in call.cluster.members() if engine.healthy]
    try:
        for engine in engines:
            try:
                feeds[engine.address] = await _begin(call, engine, path)
            except HTTPError as error:
                refused[engine.address] = error.message
        await _broadcast_body(call, feeds, refused)

        async def lines(engine: Engine) -> AsyncGenerator[Line, None]:
            if engine.address in refused:
                raise HTTPError(502, refused[engine.address])
            async for line in engine.calls.response_lines(feeds[engine.address]):
                yield line

        return await everywhere(call, doing, lines)
    finally:
        for connection in feeds.values():
            await connection.close()


async def _begin(call: ClassicCall, engine: Engine, path: str) -> Connection:
    connection = await engine.calls.client.open()
    kind = call.request.headers.get("Content-Type", "application/x-tar")
    headers = [("Host", engine.calls.client.host), ("Content-Type", kind)]
    headers += [("Transfer-Encoding", "chunked"), ("Connection", "close")]
    connection.send_head("POST", call.target(engine, path), headers)
    return connection


async def _broadcast_body(
    call: ClassicCall, feeds: dict[str, Connection], refused: dict[str, str]
) -> None:
    """Send the request's body to all engines. `feeds` has an open connection to each, by address.

    If an engine fails, its error is added to `refused`, and the others continue.
    """

    async def write(data: bytes) -> None:
        for address, connection in feeds.items():
            if address in refused:
                continue
            try:
                connection.writer.write(data)
                await connection.writer.drain()
            except OSError as error:
                refused[address] = str(error)

    async for piece in call.request.content.iter_any():
        await write(b"%x\r\n%b\r\n" % (len(piece), piece))
    await write(b"0\r\n\r\n")
