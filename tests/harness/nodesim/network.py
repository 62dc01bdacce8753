"""Connections in memory between the shipped `rpc.Server` and `rpc.Reconnecting`.

They behave like TCP with TLS: both certificates are verified, messages keep their order, a cut link
holds them back, and a connection that is silent for too long breaks.
"""

from __future__ import annotations

import asyncio
import contextvars
import random
from collections import deque
from collections.abc import AsyncIterable, AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import lru_cache, partial
from typing import Any

from google.protobuf.message import Message

from swarmd.base.aio import Tasks
from swarmd.base.errors import Code, DeadlineExceeded, SwarmError, Unimplemented, error_for
from swarmd.cluster.ca import certificates, chains, pem
from swarmd.transport.connections.tlsconnection import UNACKNOWLEDGED_SECONDS
from swarmd.transport.rpc import backend, methods, tls
from swarmd.transport.rpc.identity import CertificateSubject, subject_of
from swarmd.transport.rpc.peer import ClosedLocally, Disconnected, Metadata
from swarmd.transport.rpc.reconnect import CLOSING, Reconnecting
from swarmd.transport.rpc.tls import Credentials
from swarmd.transport.rpc.tunnel import unreachable
from tests.harness.nodesim.hosts import PROCESS, Host, Process
from tests.harness.virtual import LoopClock

KEEPALIVE_SECONDS = 150  # until a server's kernel gives up on a silent client
BROKEN = 'connection error: desc = "transport is closing"'


class Network:
    """The links between hosts. `run` it, so that connections notice cut and mended links."""

    def __init__(self, rng: random.Random, clock: LoopClock) -> None:
        self.clock = clock
        self.latency = partial(rng.choice, (0.001, 0.001, 0.005, 0.03))
        self.cut: set[tuple[Host, Host]] = set()
        """No packet gets from the first host to the second."""
        self.barred: set[tuple[Host, Host]] = set()
        """A firewall drops the connections that the first host makes to the second."""
        self.losing: set[str] = set()
        """Methods whose next answer is lost with its connection."""
        self.hosts: list[Host] = []
        self.connections: list[Connection] = []

    def at(self, addr: str) -> Host | None:
        """Return the host that has this "ip:port" now."""
        return next((host for host in self.hosts if addr in host.addrs), None)

    def connects(self, client: Host, server: Host) -> bool:
        """Whether `client` gets a response when it connects to `server`."""
        cut = (client, server) in self.cut or (server, client) in self.cut
        return client.powered and server.powered and not cut and (client, server) not in self.barred

    def linked(self, one: Host, other: Host) -> bool:
        """Whether each of two hosts can connect to the other."""
        return self.connects(one, other) and self.connects(other, one)

    async def run(self) -> None:
        """Look at every connection once a second."""
        while True:
            await asyncio.sleep(1)
            self.connections = [one for one in self.connections if one.served or not one.lost]
            for connection in self.connections:
                connection.tick()

    def reset(self, process: Process) -> None:
        """End the connections of a process that died."""
        for connection in self.connections:
            if connection.client is process:
                connection.end_client(Disconnected(BROKEN))
            if connection.port.process is process:
                connection.end_server()

    async def dial(
        self, addr: str, credentials: Credentials, *, server_name: str, timeout: float, **_: object
    ) -> Client:
        """Connect as `transport.rpc.client.dial` does."""
        client = Client(addr, credentials, server_name, timeout, self.clock)
        client.network, client.process = self, PROCESS.get()
        await client.connect()
        return client


class Port:
    """Takes the place of `TlsListener`. It listens on all addresses of its host."""

    def __init__(
        self,
        network: Network,
        handlers: Any,
        credentials: Callable[[], Credentials],
        *_: object,
        **__: object,
    ) -> None:
        self.network, self.handlers, self.credentials = network, handlers, credentials
        self.process, self.context = PROCESS.get(), contextvars.copy_context()
        self.sockets, self.tasks = _Sockets(self), Tasks()
        self._roots_pem = credentials().roots_pem

    @asynccontextmanager
    async def running(self, grace_seconds: float) -> AsyncIterator[None]:
        async with self.tasks:
            try:
                yield
            finally:
                self.process.port = None
                try:
                    await asyncio.sleep(self.network.latency())
                finally:
                    for connection in self.network.connections:
                        if connection.port is self:
                            connection.end_server()

    def check_roots(self) -> None:
        """Close the connections whose certificates the current roots do not verify."""
        ours, now = self.credentials(), self.network.clock.now() // 60 * 60
        for connection in list(self.network.connections):
            shown = connection.cert_pem
            if connection.port is self and shown and ours.roots_pem != self._roots_pem:
                try:
                    _verified(shown, ours, now)
                except Disconnected:
                    connection.end_server()
        self._roots_pem = ours.roots_pem

    def regroup(self, removed: object) -> None:
        """Do nothing: connections have no limits here."""


class _Sockets:
    def __init__(self, port: Port) -> None:
        self._port = port
        self.addresses: list[tuple[str, int]] = []

    async def open(self, host: str, number: int) -> None:
        self._port.process.port = self._port
        self.addresses.append((host, number))

    def serves(self, host: str, number: int) -> bool:
        return True

    async def quit(self, host: str, number: int) -> None:
        """Do nothing: no further address was opened."""


class Client(Reconnecting["Connection"]):
    """Implements `rpc.RpcClient`."""

    network: Network
    process: Process

    async def _open(self) -> Connection:
        network, now = self.network, self._clock.now() // 60 * 60
        await asyncio.sleep(4 * network.latency())
        host = network.at(self.addr)
        while host is None or not network.connects(self.process.host, host):
            await asyncio.sleep(1)  # the kernel tries again
            host = network.at(self.addr)
        port: Port | None = host.process.port
        if port is None or not (host.process.alive and self.process.alive):
            raise Disconnected(unreachable(self.addr, "connection refused"))
        ours, theirs = self.credentials, port.credentials()
        if ours.roots_pem is not None:
            server = _verified(theirs.cert_pem, ours, now)
            if self._server_name not in certificates.hosts(server.node_id, server.roles[0]):
                raise Disconnected(unreachable(self.addr, "certificate for another name"))
        subject = _verified(ours.cert_pem, theirs, now) if ours.cert_pem else None
        return Connection(self, port, backend.ClientInfo(subject, self.process.host.addr))

    @asynccontextmanager
    async def _call(
        self, method: str, timeout: float | None = None, metadata: Metadata = ()
    ) -> AsyncIterator[Call]:
        async with self._under_way():
            deadline = None if timeout is None else self._clock.monotonic() + timeout
            call = Call(await self._get_connection(timeout), method, deadline, metadata)
            try:
                yield call
            finally:
                call.hang_up()

    async def unary(self, method: str, request: Message, **options: Any) -> Any:
        async with self._call(method, **options) as call:
            call.connection.up.send(partial(call.begin, request.SerializeToString()))
            return await call.receive()

    async def server_stream(
        self, method: str, request: Message, **options: Any
    ) -> AsyncIterator[Any]:
        async with self._call(method, **options) as call:
            call.connection.up.send(partial(call.begin, request.SerializeToString()))
            while (response := await call.receive()) is not None:
                yield response

    async def client_stream(self, method: str, requests: AsyncIterable[Any], **options: Any) -> Any:
        """Send `requests` all at once. Only snapshots are streamed here."""
        async with self._call(method, **options) as call:
            raws = [request.SerializeToString() async for request in requests]
            call.connection.up.send(partial(call.begin, *raws))
            return await call.receive()


@lru_cache(maxsize=256)
def _verified(cert_pem: bytes, by: Credentials, now: float) -> CertificateSubject:
    try:
        chains.verify(cert_pem, tls.trusted(by, now), now)
    except SwarmError as error:
        raise Disconnected(f"authentication handshake failed: {error}") from None
    return subject_of(pem.first(cert_pem).der)


class Pipe:
    """One direction of a connection. A message is a function that is called when it arrives."""

    def __init__(self, connection: Connection, sender: Process, receiver: Process) -> None:
        self._connection, self._sender, self._link = (
            connection,
            sender,
            (sender.host, receiver.host),
        )
        self._queue: deque[Callable[[], object]] = deque()

    @property
    def open(self) -> bool:
        return self._link not in self._connection.network.cut and self._connection.routed

    def send(self, message: Callable[[], object]) -> None:
        """Send a message of the process, which may die just before."""
        self._sender.step()
        if self._sender.alive:
            self.put(message)

    def put(self, message: Callable[[], object]) -> None:
        self._queue.append(message)
        connection = self._connection
        connection.loop.call_later(
            connection.latency, self.deliver, context=connection.port.context
        )

    def deliver(self) -> None:
        while self._queue and self.open:
            self._queue.popleft()()


class Connection:
    """Both ends of a connection. Implements `reconnect.ClientConnection`."""

    def __init__(self, client: Client, port: Port, peer: backend.ClientInfo) -> None:
        self.network, self.client, self._addr = client.network, client.process, client.addr
        self.port, self.peer, self.cert_pem = port, peer, client.credentials.cert_pem
        self.loop, self.latency = asyncio.get_running_loop(), self.network.latency()
        self.up = Pipe(self, self.client, port.process)
        self.down = Pipe(self, port.process, self.client)
        self.lost, self.served = False, True  # as the client and the server see it
        self.waiting: list[Call] = []
        self.serving: dict[Call, asyncio.Task[None]] = {}
        self._silent_seconds = 0
        self.network.connections.append(self)

    @property
    def usable(self) -> bool:
        return not self.lost

    @property
    def routed(self) -> bool:
        """False if a host is off, has lost its address, or is behind a firewall."""
        client, server = self.client.host, self.port.process.host
        there = self._addr in server.addrs and self.peer.remote_addr in client.addrs
        barred = (client, server) in self.network.barred
        return there and client.powered and server.powered and not barred

    def tick(self) -> None:
        """Repeat what a cut has held back, and let the kernels' time limits run."""
        self.port.context.run(self.up.deliver)
        self.down.deliver()
        self._silent_seconds = 0 if self.up.open and self.down.open else self._silent_seconds + 1
        if self._silent_seconds > UNACKNOWLEDGED_SECONDS:
            self.end_client(Disconnected(BROKEN))
        if self._silent_seconds > KEEPALIVE_SECONDS:
            self.end_server()

    async def close(self) -> None:
        self.end_client(ClosedLocally(CLOSING))

    def end_client(self, error: SwarmError) -> None:
        if not self.lost:
            self.lost = True
            for call in self.waiting:
                call.responses.put_nowait(error)
            self.up.put(self.end_server)

    def end_server(self) -> None:
        if self.served:
            self.served = False
            for call in list(self.serving):
                call.cancel()
            self.down.put(partial(self.end_client, Disconnected(BROKEN)))


class Call:
    """Both ends of one call. For its handler it takes the place of `handlers.ServerCall`."""

    def __init__(
        self, connection: Connection, method: str, deadline: float | None, metadata: Metadata
    ) -> None:
        self.connection, self.metadata = connection, metadata
        self.subject, self.remote_addr = connection.peer.subject, connection.peer.remote_addr
        self.account = None
        self._method, self._deadline = methods.find(method), deadline
        self.code: Code | None = None
        self.responses: asyncio.Queue[bytes | SwarmError | None] = asyncio.Queue()
        connection.waiting.append(self)

    # The client's end

    async def receive(self) -> Any:
        """Return the next answer, or None at the end of a stream."""
        try:
            async with asyncio.timeout_at(self._deadline):
                response = await self.responses.get()
        except TimeoutError:
            raise DeadlineExceeded("context deadline exceeded") from None
        if isinstance(response, SwarmError):
            raise response
        return None if response is None else self._method.parse(response)

    def hang_up(self) -> None:
        self.connection.waiting.remove(self)
        if self.code is None:
            self.connection.up.put(self.cancel)

    # The server's end

    def begin(self, *requests: bytes) -> None:
        connection = self.connection
        if not connection.served or connection.port.process.port is not connection.port:
            connection.end_server()
            return
        self._requests = iter(requests)
        task = connection.serving[self] = connection.port.tasks.spawn(self._serve(), "call")
        task.add_done_callback(lambda _: connection.serving.pop(self))

    async def _serve(self) -> None:
        handlers = self.connection.port.handlers
        try:
            if self._method.path not in handlers.bound:
                raise Unimplemented(f"unknown service {self._method.service}")
            response = await handlers.handle(handlers.bound[self._method.path], self)
        except SwarmError as error:
            self._reply(error_for(error.code, error.message), error.code)
        else:
            self._reply(response, Code.OK)

    def cancel(self) -> None:
        if self.code is None and self in self.connection.serving:
            self.code = Code.CANCELLED
            self.connection.loop.call_soon(self.connection.serving[self].cancel)

    def time_remaining(self) -> float | None:
        return (
            None if self._deadline is None else max(0, self._deadline - self.connection.loop.time())
        )

    async def read(self) -> bytes | None:
        return next(self._requests, None)

    async def write(self, message: bytes) -> None:
        self._reply(message, None)

    def _reply(self, response: bytes | SwarmError | None, code: Code | None) -> None:
        if self.code is None:
            self.code = code
            if self._method.short in self.connection.network.losing:
                self.connection.network.losing.remove(self._method.short)
                self.connection.end_server()
            self.connection.down.send(partial(self.responses.put_nowait, response))
