"""The DNS server of containers: on each subnet's gateway address, over UDP and TCP.

The source address of a query tells which container asks, and so which networks it may see.
"""

from __future__ import annotations

import asyncio
import logging
import socket
from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import suppress
from pathlib import Path

from dns.rcode import Rcode
from msgspec import Struct

from swarmd.base import metrics
from swarmd.base.aio import Tasks
from swarmd.base.entropy import SystemEntropy
from swarmd.dataplane.dns import names
from swarmd.dataplane.dns.names import Forward, LocalResponse, NameScope, Upstream, Zone
from swarmd.dataplane.protocol import NamedService, NodeConfig, TaskConfig
from swarmd.dataplane.records import NetworkRecords
from swarmd.transport.connections import descriptors
from swarmd.transport.connections.limits import Quota

log = logging.getLogger(__name__)

PORT = 53
# A cached response takes about 7 microseconds of CPU time; building one takes about 220.
CACHE_ENTRIES_MAX = 2_000
# The limits for one container are at least those of Docker Engine's resolver, which forwards 1,024
# queries at a time. Those for all containers also depend on the limit of open files.
# Queries that wait for their turn. Further ones are dropped.
QUEUED_PER_CONTAINER_MAX = 2_048
# Forwarded queries that wait for a response. Further ones get SERVFAIL.
FORWARDS_PER_CONTAINER_MAX = 1_024
FORWARDS_MAX = 8_192
# TCP connections. Further ones are closed.
CONNECTIONS_PER_CONTAINER_MAX = 2_048
CONNECTIONS_MAX = 8_192
# Datagrams are read much faster than they are answered, so that a flood fills its container's own
# queue, and not the socket's buffer, which all containers of a subnet share.
READ_BATCH = 256
RECEIVE_BUFFER_BYTES = 4 << 20
CONNECTION_IDLE_SECONDS = 10.0
# The engine's own resolver stands before this one and waits 4 s. So the next upstream server is
# asked while the one before may still respond.
FORWARD_TIMEOUT_SECONDS = 3.8
NEXT_UPSTREAM_SECONDS = 1.0
# For a query that is sent back to the engine's resolver, which may try three servers.
RETURN_TIMEOUT_SECONDS = 12.0
# Datagrams read for one forwarded query. Reading does not yield while more of them wait.
STRAY_RESPONSES_MAX = 8
RESOLV_CONF_SECONDS = 2.0  # how long the file is not read again

_IP_FREEBIND = 15
_SO_RCVBUFFORCE = 33
_NO_RECORDS = NetworkRecords()

_queries = metrics.counter("network_dns_queries_total", "DNS queries of containers", "result")
_errors = metrics.counter("network_dns_errors_total", "DNS queries that failed", "reason")
_local, _forwarded = _queries.labels("local"), _queries.labels("forwarded")
_REASONS = ("malformed", "limit", "upstream", "unknown_source")
_malformed, _limited, _upstream_failed, _unknown_source = map(_errors.labels, _REASONS)

OpenSocket = Callable[[socket.SocketKind], Awaitable[socket.socket]]


class _Client(Struct, frozen=True):
    task: TaskConfig
    scope: NameScope
    addresses: tuple[str, ...]


class _Datagram(Struct, frozen=True):
    client: _Client
    query: bytes
    sock: socket.socket
    sender: tuple[str, int]

    def reply(self, response: bytes) -> None:
        with suppress(OSError):  # the buffer is full, or the container or its network is gone
            self.sock.sendto(response, self.sender)


class Resolver:
    """Responds to containers, and forwards other names. `run` it as a task, then `update` it.

    `open_socket` returns a new IPv4 socket of the router's namespace. Queries for servers outside
    the overlay networks leave from this thread's namespace, the host's.
    """

    def __init__(self, open_socket: OpenSocket, resolv_conf: Path = Path("/etc/resolv.conf")):
        self._open_socket = open_socket
        self._resolv_conf = resolv_conf
        self._host_resolvers: tuple[float, tuple[Upstream, ...]] = (float("-inf"), ())
        self._entropy = SystemEntropy()
        self._tasks: Tasks | None = None
        self._listeners: dict[str, tuple[socket.socket, asyncio.Server]] = {}
        self._by_task: dict[str, _Client] = {}
        self._by_address: dict[str, _Client] = {}
        self._records: Mapping[str, NetworkRecords] = {}
        self._services: dict[str, tuple[NamedService, ...]] = {}  # by network id
        self._zones: dict[str, Zone] = {}
        self._cache: dict[tuple[NameScope, bool, bytes], LocalResponse] = {}  # without the id
        self._queues: dict[str, deque[_Datagram]] = {}  # by task id, in the order of their turns
        self._next_turn: asyncio.Handle | None = None  # scheduled while queries wait
        # A forwarded query has a socket for each upstream server.
        forwards_max = descriptors.share(1 / 2 / names.UPSTREAMS_MAX, FORWARDS_MAX)
        connections_max = descriptors.share(1 / 4, CONNECTIONS_MAX)
        self._forwards = Quota(FORWARDS_PER_CONTAINER_MAX, forwards_max, _limited.inc)
        self._connections = Quota(CONNECTIONS_PER_CONTAINER_MAX, connections_max, _limited.inc)
        self.error = ""
        """Why a gateway address has no resolver; empty if all have one."""

    async def run(self) -> None:
        """Serve until cancelled."""
        try:
            async with Tasks() as self._tasks:
                try:
                    await asyncio.Event().wait()
                finally:
                    self._tasks = None
        finally:
            for gateway in list(self._listeners):
                self._close(gateway)

    async def update(
        self, node: NodeConfig, tasks: Iterable[TaskConfig], records: Mapping[str, NetworkRecords]
    ) -> None:
        """Serve these tasks with these records. Calls must not overlap."""
        known, self._by_task = self._by_task, {}
        for task in tasks:
            client = known.get(task.id)
            if client is None or client.task != task:
                addresses = tuple(str(attachment.address) for attachment in task.connected)
                client = _Client(task, names.scope_of(task), addresses)
            self._by_task[task.id] = client
        clients = self._by_task.values()
        self._by_address = {address: client for client in clients for address in client.addresses}
        self._records = dict(records)
        services: dict[str, list[NamedService]] = {}
        for service in node.services:
            services.setdefault(service.network_id, []).append(service)
        self._services = {id: tuple(found) for id, found in services.items()}
        zones = {
            id: zone
            for id, zone in self._zones.items()
            if zone.records is self._records_of(id) and zone.services == self._services.get(id, ())
        }
        if len(zones) != len(self._zones):
            self._zones = zones
            self._cache.clear()
        networks = {attachment.network.id: attachment.network for attachment in node.attachments}
        networks |= {a.network.id: a.network for client in clients for a in client.task.attachments}
        await self._listen(
            {str(s.gateway) for network in networks.values() for s in network.subnets}
        )

    def host_resolvers(self) -> tuple[Upstream, ...]:
        """Return the servers in the host's resolv.conf."""
        now = asyncio.get_running_loop().time()
        if now >= self._host_resolvers[0] + RESOLV_CONF_SECONDS:
            text = ""
            with suppress(OSError):
                text = self._resolv_conf.read_text(errors="replace")
            self._host_resolvers = now, names.host_resolvers(text)
        return self._host_resolvers[1]

    # Sockets

    async def _listen(self, gateways: set[str]) -> None:
        for gateway in self._listeners.keys() - gateways:
            self._close(gateway)
        loop, error = asyncio.get_running_loop(), ""
        for gateway in gateways - self._listeners.keys():
            sockets: list[socket.socket] = []
            try:
                for kind in (socket.SOCK_DGRAM, socket.SOCK_STREAM):
                    sockets.append(await self._open_socket(kind))
                    sockets[-1].setsockopt(socket.SOL_IP, _IP_FREEBIND, 1)
                    sockets[-1].setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                    sockets[-1].bind((gateway, PORT))
            except OSError as cause:
                error = f"containers cannot look up names at {gateway}: {cause}"
                for sock in sockets:
                    sock.close()
                continue
            datagrams, stream = sockets
            datagrams.setblocking(False)
            with suppress(PermissionError):  # in a user namespace
                datagrams.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, RECEIVE_BUFFER_BYTES)
            loop.add_reader(datagrams.fileno(), self._read_datagrams, datagrams)
            server = await asyncio.start_server(
                self._on_connection, sock=stream, backlog=CONNECTIONS_PER_CONTAINER_MAX
            )
            self._listeners[gateway] = datagrams, server
        if error and error != self.error:
            log.warning("%s", error)
        self.error = error

    def _close(self, gateway: str) -> None:
        datagrams, server = self._listeners.pop(gateway)
        asyncio.get_running_loop().remove_reader(datagrams.fileno())
        datagrams.close()
        server.close()

    def _read_datagrams(self, sock: socket.socket) -> None:
        for _ in range(READ_BATCH):
            try:
                query, sender = sock.recvfrom(names.QUERY_MAX_BYTES + 1)
            except OSError:
                break
            client = self._by_address.get(sender[0])
            if client is None:
                _unknown_source.inc()
                continue
            queue = self._queues.setdefault(client.task.id, deque())
            if len(queue) < QUEUED_PER_CONTAINER_MAX:
                queue.append(_Datagram(client, query, sock, sender))
            else:
                _limited.inc()
        if self._next_turn is None:
            self._respond_in_turn()

    def _respond_in_turn(self) -> None:
        """Respond to one query. Containers take turns, so that none can starve another."""
        self._next_turn = None
        if not self._queues or self._tasks is None:
            return
        task_id = next(iter(self._queues))
        queue = self._queues.pop(task_id)
        datagram = queue.popleft()
        if queue:
            self._queues[task_id] = queue
        if self._queues:
            self._next_turn = asyncio.get_running_loop().call_soon(self._respond_in_turn)
        result = self._respond(datagram.client, datagram.query, tcp=False)
        if isinstance(result, Forward):
            self._tasks.spawn(self._forward_datagram(datagram, result), "dns-forward")
        elif result is not None:
            datagram.reply(result)

    async def _forward_datagram(self, datagram: _Datagram, forward: Forward) -> None:
        response = await self._forward(datagram.client, datagram.query, tcp=False)
        datagram.reply(response or forward.failure)

    def _on_connection(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        source = (writer.get_extra_info("peername") or ("",))[0]
        client = self._by_address.get(source)
        if client is None or self._tasks is None:
            _unknown_source.inc()
            writer.close()
        elif self._connections.acquire(client.task.id):
            self._tasks.spawn(self._serve(client, reader, writer), "dns-connection")
        else:
            writer.close()

    async def _serve(
        self, client: _Client, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        try:
            while client.task.id in self._by_task:
                async with asyncio.timeout(CONNECTION_IDLE_SECONDS):
                    query = await _read_message(reader)
                    result = self._respond(client, query, tcp=True)
                    if result is None:
                        break
                    if isinstance(result, Forward):
                        result = await self._forward(client, query, tcp=True) or result.failure
                    writer.write(len(result).to_bytes(2, "big") + result)
                    await writer.drain()
                await asyncio.sleep(0)  # buffered queries must not hold up other containers
        except (OSError, EOFError, RuntimeError):  # uvloop: a write after the peer's reset
            pass
        finally:
            self._connections.release(client.task.id)
            if writer.transport.get_write_buffer_size():
                writer.transport.abort()  # the client does not read
            writer.close()

    # Queries

    def _records_of(self, network: str) -> NetworkRecords:
        return self._records.get(network, _NO_RECORDS)

    def _respond(self, client: _Client, query: bytes, *, tcp: bool) -> bytes | Forward | None:
        key = client.scope, tcp, query[2:]
        result = self._cache.get(key) or self._decide(client.scope, query, tcp=tcp)
        if isinstance(result, Forward):
            _forwarded.inc()
            return result
        if result is None or result.rcode in (Rcode.FORMERR, Rcode.NOTIMP):
            _malformed.inc()
            return None if result is None else result.head
        _local.inc()
        if len(self._cache) >= CACHE_ENTRIES_MAX:
            self._cache.clear()
        self._cache[key] = result
        return result.encode(query, self._entropy)

    def _decide(
        self, scope: NameScope, query: bytes, *, tcp: bool
    ) -> LocalResponse | Forward | None:
        for id, _ in scope.networks:
            if id not in self._zones:
                self._zones[id] = Zone(self._records_of(id), self._services.get(id, ()))
        return names.respond(query, scope, self._zones, tcp=tcp)

    async def _forward(self, client: _Client, query: bytes, *, tcp: bool) -> bytes | None:
        if not self._forwards.acquire(client.task.id):
            return None
        try:
            upstreams = client.scope.upstreams or self.host_resolvers()
            response = await self.ask_upstreams(upstreams, query, tcp=tcp)
        finally:
            self._forwards.release(client.task.id)
        if response is None:
            _upstream_failed.inc()
        return response

    async def ask_upstreams(
        self, upstreams: Iterable[Upstream], query: bytes, *, tcp: bool = False
    ) -> bytes | None:
        """Return the first response that is no SERVFAIL or REFUSED; None if none comes in time."""
        waiting = list(upstreams)
        returns = any(upstream.port != PORT for upstream in waiting)
        timeout = RETURN_TIMEOUT_SECONDS if returns else FORWARD_TIMEOUT_SECONDS
        asked: set[asyncio.Task[bytes | None]] = set()
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout), Tasks() as tasks:
                while waiting or asked:
                    if waiting:
                        asked.add(tasks.spawn(self._ask(waiting.pop(0), query, tcp), "dns-ask"))
                    done, asked = await asyncio.wait(
                        asked, timeout=NEXT_UPSTREAM_SECONDS, return_when=asyncio.FIRST_COMPLETED
                    )
                    for response in (attempt.result() for attempt in done):
                        if response and response[3] & 0x0F not in (Rcode.SERVFAIL, Rcode.REFUSED):
                            return response
        return None

    async def _ask(self, upstream: Upstream, query: bytes, tcp: bool) -> bytes | None:
        """Pass a query on unchanged, from a new port. Returns None if the server is unreachable."""
        loop = asyncio.get_running_loop()
        kind = socket.SOCK_STREAM if tcp else socket.SOCK_DGRAM
        try:
            if upstream.in_overlay:
                sock = await self._open_socket(kind)
            else:
                family = socket.AF_INET6 if ":" in upstream.address else socket.AF_INET
                sock = socket.socket(family, kind)
            with sock:
                sock.setblocking(False)
                await loop.sock_connect(sock, (upstream.address, upstream.port))
                await loop.sock_sendall(sock, len(query).to_bytes(2, "big") * tcp + query)
                for _ in range(1 if tcp else STRAY_RESPONSES_MAX):
                    response = await (
                        _receive_message(sock) if tcp else loop.sock_recv(sock, 65535)
                    )
                    if len(response) >= names.HEADER_BYTES and response[:2] == query[:2]:
                        return response
        except (OSError, ValueError):  # getaddrinfo: an IPv6 zone that is no name
            pass
        return None


async def _read_message(reader: asyncio.StreamReader) -> bytes:
    return await reader.readexactly(int.from_bytes(await reader.readexactly(2), "big"))


async def _receive_message(sock: socket.socket) -> bytes:
    """Read one message with its length from a TCP socket; b"" if the connection ends before."""
    data = b""
    while len(data) < 2 + int.from_bytes(data[:2], "big"):
        more = await asyncio.get_running_loop().sock_recv(sock, 65537)
        if not more:
            return b""
        data += more
    return data[2 : 2 + int.from_bytes(data[:2], "big")]
