"""Managers that serve the REST API over TCP from one real Control service, and their clients."""

from __future__ import annotations

import asyncio
import json
import ssl
import time
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from google.protobuf.message import Message

from swarmctl.userfiles import new_key_and_csr
from swarmd.base.aio import Tasks
from swarmd.base.errors import NO_LEADER, NotLeader, Unavailable
from swarmd.cluster.store import View
from swarmd.engineapi import APIServer, EngineAPI, TcpListen
from swarmd.engineapi.audit import Auditor
from swarmd.engineapi.interfaces import Interface
from swarmd.manager.audit.requestlog import RequestLog
from swarmd.transport.connections.tls import load_pair
from swarmd.transport.http.client import UnixClient
from swarmd.transport.rpc.inprocess import InProcess
from swarmd.transport.rpc.peer import Peer
from tests.harness.manager.controlapi import ControlHarness, a_cluster
from tests.wire.rest_kit import HOST, ONE_INTERFACE, FakeBackend

LOOPBACK = TcpListen("127.0.0.1", 0)


class LeaderClient:
    """Calls the shared Control service, unless this manager is cut off."""

    def __init__(self, harness: ControlHarness) -> None:
        self.harness = harness
        self.is_cut_off = False
        self._control = InProcess([harness.control], Peer(node_id="m", local=True), None)

    async def unary(self, method: str, request: Message, *, timeout: float | None = None) -> Any:
        if self.is_cut_off:
            raise NotLeader(NO_LEADER)
        return await self._control.unary(method, request, timeout=timeout)


class StoreBackend(FakeBackend):
    """A node whose own copy of the store is the shared one."""

    def read(self, function: Callable[[View], Any]) -> Any:
        if not self.state.control_available:
            raise Unavailable("no manager here")
        harness: ControlHarness = self.client.harness
        return function(harness.store.view())


@dataclass
class Credentials:
    """What `swarmctl user create` writes, as PEM."""

    ca: str
    cert: str
    key: str

    def context(self) -> ssl.SSLContext:
        """Return client settings that verify the server by the strictest rules."""
        context = ssl.create_default_context(cadata=self.ca)
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        load_pair(context, self.cert.encode(), self.key.encode())
        return context


@dataclass
class Connection:
    """One open HTTPS connection."""

    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter

    async def send(self, line: str, *headers: str) -> tuple[int, Any]:
        """Send a request such as `GET /info`. Returns the status, and the JSON if it ends."""
        host = () if any(one.startswith("Host:") for one in headers) else ("Host: api",)
        self.writer.write("\r\n".join([f"{line} HTTP/1.1", *host, *headers, "", ""]).encode())
        head = (await self.reader.readuntil(b"\r\n\r\n")).decode().lower()
        length = int(head.partition("content-length: ")[2].partition("\r")[0] or 0)
        return int(head.split()[1]), json.loads(await self.reader.readexactly(length) or "null")

    async def ended(self) -> None:
        """Wait until the server closes the connection. Raises TimeoutError after 10 s."""
        async with asyncio.timeout(10):
            try:
                await self.reader.read()
            except (ConnectionError, ssl.SSLError):
                return


@dataclass
class Manager:
    """One node's REST API, on a unix socket and on TCP."""

    backend: StoreBackend
    api: EngineAPI
    path: str
    interfaces: list[Interface]
    port: int = 0
    opened: list[Connection] = field(default_factory=list)

    async def call(self, method: str, path: str, body: Any = None) -> tuple[int, Any]:
        """Make a request on the unix socket. Returns the status and the JSON."""
        data, headers = json.dumps(body or {}).encode(), {"Content-Type": "application/json"}
        client = UnixClient(self.path, "api")
        head, text = await client.call(method, path, body=data, headers=headers)
        return head.status, json.loads(text or "null")

    async def issue(self, path: str, **fields: Any) -> Credentials:
        """Have a certificate signed for a new key."""
        key, csr = new_key_and_csr()
        status, made = await self.call("POST", path, {"CSR": csr, **fields})
        assert status in (200, 201), made
        return Credentials(made["CACertificate"], made["Certificate"], key)

    async def user(self, name: str, role: str = "admin", **fields: Any) -> Credentials:
        """Create a user."""
        return await self.issue("/swarmd/users", Name=name, Role=role, **fields)

    async def connect(
        self, client: Credentials | ssl.SSLContext, name: str = "127.0.0.1", port: int = 0
    ) -> Connection:
        """Open a connection, and verify that the server's certificate has `name`."""
        context = client.context() if isinstance(client, Credentials) else client
        streams = await asyncio.open_connection(
            "127.0.0.1", port or self.port, ssl=context, server_hostname=name
        )
        self.opened.append(Connection(*streams))
        return self.opened[-1]

    async def whoami(self, client: Credentials | ssl.SSLContext) -> tuple[int, Any]:
        """Ask on a new connection. The status is 0 if the handshake is refused."""
        try:
            return await (await self.connect(client)).send("GET /swarmd/whoami")
        except ssl.SSLCertVerificationError:
            raise
        except (ssl.SSLError, ConnectionError, asyncio.IncompleteReadError):
            return 0, None


class Swarm:
    """The shared store and clock, and the managers that were started on them."""

    def __init__(self, folder: Path, stack: AsyncExitStack, tasks: Tasks, now: float) -> None:
        self.harness = ControlHarness()
        self.clock = self.harness.clock
        self.clock.advance(now - self.clock.now())
        a_cluster(self.harness)
        self.tasks = tasks
        self._folder = folder
        self._stack = stack
        self._count = 0

    async def manager(self, listen: TcpListen = LOOPBACK, engine: str | None = None) -> Manager:
        """Start one more manager. `engine` is the socket of its engine."""
        self._count += 1
        backend, interfaces = StoreBackend(client=LeaderClient(self.harness)), [*ONE_INTERFACE]
        app = EngineAPI(
            backend, HOST, self.clock, find_engine=lambda: engine, interfaces=lambda: interfaces
        )
        backend.requests = RequestLog(self._folder / f"audit-{self._count}", self.clock)
        app.auditor = Auditor(app.context, backend.requests)
        self.tasks.spawn(backend.requests.run(asyncio.Event()), "request-log")
        manager = Manager(backend, app, str(self._folder / f"{self._count}.sock"), interfaces)
        server = APIServer(app, unix_paths=[manager.path], group="", tcp=[listen])
        ready = asyncio.Event()
        self.tasks.spawn(server.run(ready), "server")
        await ready.wait()
        manager.port = server.ports[0]
        self._stack.callback(lambda: [one.writer.transport.abort() for one in manager.opened])
        return manager


@asynccontextmanager
async def a_swarm(folder: Path, ago: float = 0) -> AsyncIterator[Swarm]:
    """Yield a swarm without managers. They stop at the end of the block.

    Its clock begins `ago` seconds before the real time, by which OpenSSL goes.
    """
    async with asyncio.timeout(60), Tasks() as tasks, AsyncExitStack() as stack:
        yield Swarm(folder, stack, tasks, time.time() - ago)
