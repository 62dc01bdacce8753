"""The page's server in front of a daemon that records what reaches it."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from aiohttp import web

from swarmd.transport.http.client import TcpClient, UnixClient
from swarmd.transport.http.hijack import when_lost
from swarmd.transport.http.server import RawServer
from swarmd.transport.http.unixsocket import listen_unix
from swarmd.ui.app import UIInfo
from swarmd.ui.server import RunningUI, UIAddress, serving

SWARM = {"ID": "c1", "JoinTokens": {"Worker": "SWMTKN-1-w", "Manager": "SWMTKN-1-m"}}


@dataclass
class RecordingDaemon:
    """Answers every request, and keeps method, target, headers and body of each.

    `connections` are those that had a request.

    Its events are the lines put into `events`; None is the end.
    """

    asked: list[tuple[str, str, dict[str, str], bytes]] = field(default_factory=list)
    connections: set[int] = field(default_factory=set)
    events: asyncio.Queue[bytes | None] = field(default_factory=asyncio.Queue)

    async def handle(self, request: web.BaseRequest) -> web.StreamResponse:
        """Record a request."""
        body = await request.read()
        self.asked.append((request.method, request.raw_path, dict(request.headers), body))
        self.connections.add(id(request.protocol))
        if request.path.endswith("/events"):
            return await self._stream(request)
        response = SWARM if request.path.endswith("/swarm") else {"path": request.path}
        return web.json_response(response, headers={"Set-Cookie": "a=b", "Api-Version": "1.41"})

    async def _stream(self, request: web.BaseRequest) -> web.StreamResponse:
        response = web.StreamResponse()
        await response.prepare(request)
        task = asyncio.current_task()
        assert task is not None
        with when_lost(request, task.cancel):
            while line := await self.events.get():
                await response.write(line)
        return response


@dataclass
class UiReply:
    """An answer to a browser."""

    status: int
    headers: dict[str, str]
    body: bytes

    @property
    def json(self) -> Any:
        """The decoded body."""
        return json.loads(self.body)


@dataclass
class Browser:
    """Makes a browser's requests to the page."""

    page: RunningUI
    daemon: RecordingDaemon
    token: str = ""

    @property
    def host(self) -> str:
        """The page's own name and port."""
        return f"127.0.0.1:{self.page.port}"

    async def ask(
        self, target: str, method: str = "GET", body: bytes = b"", **headers: str
    ) -> UiReply:
        """Make one request. Underlines in the names of `headers` stand for dashes."""
        fields = {name.replace("_", "-"): value for name, value in headers.items()}
        host = fields.pop("Host", self.host)
        if self.token:
            fields.setdefault("Authorization", f"Bearer {self.token}")
        if body:
            fields.setdefault("Content-Type", "application/json")
        fields |= {"Host": host, "Content-Length": str(len(body))}
        # Not through an HTTP library, which would tidy up odd targets.
        connection = await TcpClient(self.host, "page", None).open()
        try:
            connection.send_head(method, target, list(fields.items()))
            connection.writer.write(body)
            head = await connection.head()
            data = await connection.whole(head)
        finally:
            await connection.close()
        return UiReply(head.status, {key.lower(): value for key, value in head.headers}, data)

    async def open(self, key: str, **headers: str) -> UiReply:
        """Ask for a session."""
        return await self.ask("/session", "POST", Authorization=f"Bearer {key}", **headers)

    @asynccontextmanager
    async def events(self) -> AsyncIterator[AsyncIterator[bytes]]:
        """Follow the daemon's events. Yields their lines."""
        connection = await TcpClient(self.host, "page", None).open()
        try:
            fields = [("Host", self.host), ("Authorization", f"Bearer {self.token}")]
            connection.send_head("GET", "/api/v1.41/events", fields)
            head = await connection.head()
            assert head.status == 200
            yield connection.body()
        finally:
            await connection.close()

    async def raw(self, data: bytes) -> bytes:
        """Send these bytes, and return what comes back until the page closes the connection."""
        reader, writer = await asyncio.open_connection("127.0.0.1", self.page.port)
        writer.write(data)
        async with asyncio.timeout(10):
            response = await reader.read()
        writer.close()
        return response


@asynccontextmanager
async def listening(daemon: RecordingDaemon, path: str) -> AsyncIterator[None]:
    """Let the daemon listen on a unix socket."""
    async with AsyncExitStack() as stack:
        server = RawServer(daemon.handle)
        stack.push_async_callback(server.shut_down)
        await listen_unix(stack, server, path, 8)
        yield


@asynccontextmanager
async def browsing(folder: Path, *, changes: bool = False) -> AsyncIterator[Browser]:
    """Serve the page for a recording daemon. The browser has a session."""
    path, daemon = str(folder / "daemon.sock"), RecordingDaemon()
    async with listening(daemon, path), showing(path, daemon, changes=changes) as browser:
        yield browser


@asynccontextmanager
async def showing(
    path: str, daemon: RecordingDaemon, *, changes: bool = False
) -> AsyncIterator[Browser]:
    """Serve the page for a daemon that may not listen yet. The browser has a session."""
    facts, place = UIInfo(f"unix://{path}", "1", changes), UIAddress("127.0.0.1", 0)
    async with serving(UnixClient(path, "the daemon"), facts, place) as page:
        browser = Browser(page, daemon)
        browser.token = (await browser.open(page.new_key())).json["token"]
        yield browser
