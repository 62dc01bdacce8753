"""Serves published ports to IPv6 clients, as Docker's docker-proxy does.

Containers in overlay networks have only IPv4 addresses, and the kernel cannot translate between the
families. So each connection or UDP flow is passed on to the router through a socket of its own. The
proxy has its own thread and event loop, so that bulk traffic delays neither gossip nor names.
"""

from __future__ import annotations

import asyncio
import socket
import struct
import threading
from collections.abc import Container, Coroutine, Mapping
from contextlib import suppress
from typing import Any, TypeVar, cast

import uvloop

from swarmd.base import metrics
from swarmd.base.aio import Tasks
from swarmd.dataplane.plan.balancing import HostPort, Target
from swarmd.transport.connections import descriptors
from swarmd.transport.connections.limits import ConnectionLimiter, Quota, network_of, peer_of

T = TypeVar("T")
# For each port the socket that holds it, and the port of the router to which it leads.
_Ports = Mapping[HostPort, tuple[socket.socket, Target]]

# Each takes two descriptors, and a source port towards the router.
CONNECTIONS_MAX = 28_000
# Each takes one of the host's 28,000 ephemeral UDP ports.
FLOWS_MAX = 8192
FLOW_IDLE_SECONDS = 90.0  # as in docker-proxy
# Of the connections, and of the flows, one port may have a half and one client (a /64) an eighth.
PORT_DIVISOR, CLIENT_DIVISOR = 2, 8
HALF_CLOSED_IDLE_SECONDS = 120.0  # as in the kernel's connection tracking
# For what a socket has not sent yet, and for what it has received from a task. The kernel would let
# either grow to megabytes for a client that does not read. A client's receive buffer is left to the
# kernel, because a fixed size would limit uploads over long distances.
BUFFER_BYTES = 192 << 10
PROBLEM_SECONDS = 180.0  # the status reports a refused connection for at least this long
_DATAGRAM_MAX_BYTES = 65535
_PKTINFO_SPACE_BYTES = socket.CMSG_SPACE(20)
_IP_MTU_DISCOVER, _PMTUDISC_DONT = 10, 0
_RESET_ON_CLOSE = struct.pack("ii", 1, 0)

_REFUSED = metrics.counter(
    "network_proxy_refused_total", "IPv6 connections that were closed because too many were open"
)


class Ipv6Proxy:
    """Listens on sockets that `PortHolder` has bound. Calls must not overlap."""

    def __init__(self) -> None:
        self._loop: asyncio.AbstractEventLoop | None = None  # from the first port until the exit
        self._listeners: dict[HostPort, _TcpListener | _UdpListener] = {}
        self._connections = _Connections(descriptors.share(1 / 4, CONNECTIONS_MAX))
        self._flows = _Flows(descriptors.share(1 / 8, FLOWS_MAX))

    async def serve(self, ports: _Ports) -> dict[HostPort, OSError]:
        """Serve these ports and no others. Returns those that cannot be served, and why."""
        await self.serve_only(ports)
        for port, listener in self._listeners.items():
            listener.target = ports[port][1]
        new = {port: ports[port] for port in ports.keys() - self._listeners.keys()}
        return await self._in_thread(self._start(new)) if new else {}

    async def serve_only(self, ports: Container[HostPort | None]) -> None:
        """Stop listening on all other ports. Their open TCP connections go on."""
        if unwanted := [port for port in self._listeners if port not in ports]:
            await self._in_thread(self._stop(unwanted))

    def problem(self) -> str:
        """Return for the user why a connection was refused lately; "" if none was."""
        return self._connections.problem

    async def _in_thread(self, work: Coroutine[Any, Any, T]) -> T:
        if self._loop is None:
            self._loop = uvloop.new_event_loop()
            threading.Thread(target=self._loop.run_forever, name="proxy", daemon=True).start()
            asyncio.run_coroutine_threadsafe(self._connections.run(), self._loop)
        return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(work, self._loop))

    async def _start(self, ports: _Ports) -> dict[HostPort, OSError]:
        failed = {}
        for port, (holder, target) in ports.items():
            try:
                if port.protocol == "udp":
                    self._listeners[port] = _UdpListener(port, holder.dup(), target, self._flows)
                else:
                    listener = _TcpListener(port, holder.dup(), target, self._connections)
                    await listener.start()
                    self._listeners[port] = listener
            except OSError as error:
                failed[port] = error
        return failed

    async def _stop(self, ports: list[HostPort]) -> None:
        for port in ports:
            self._listeners.pop(port).stop()
        await asyncio.sleep(0)  # the loop closes the descriptors in its next round


# TCP


class _Connections:
    """The open connections of all ports."""

    def __init__(self, limit: int) -> None:
        self._by_port = Quota(limit // PORT_DIVISOR, limit, _REFUSED.inc)
        self._by_network = Quota(limit // CLIENT_DIVISOR, limit, _REFUSED.inc)
        self._clients: dict[_Client, tuple[str, str]] = {}  # the keys of both quotas
        self._ports: dict[str, dict[str, dict[_Client, None]]] = {}  # by port and network
        self.tasks = Tasks()
        self.problem = ""  # about the last refusal; the main thread reads it
        self._refused_at = 0.0

    def enter(self, client: _Client, port: str, address: str) -> bool:
        """Count a connection from `address`. Returns False if it must be refused."""
        network = network_of(address)
        if not self._by_network.acquire(network):
            reason = "one client (a /64) has too many open: block it, or let it use IPv4"
        elif not (self._by_port.acquire(port) or self._displace(port, network)):
            self._by_network.release(network)
            reason = "too many are open: look for a flood, or spread the clients over more nodes"
        else:
            self._clients[client] = port, network
            self._ports.setdefault(port, {}).setdefault(network, {})[client] = None
            return True
        self.problem = f"IPv6 connections to port {port} were refused, because {reason}"
        self._refused_at = asyncio.get_running_loop().time()
        return False

    def _displace(self, port: str, network: str) -> bool:
        """On a full port, evict the newest connection of a network that has more connections."""
        networks = self._ports.get(port, {})
        largest = max(networks.values(), key=len, default={})
        if len(largest) <= len(networks.get(network, ())) + 1:
            return False
        newest = next(reversed(largest))
        self.leave(newest)
        newest.reset()
        return self._by_port.acquire(port)

    def leave(self, client: _Client) -> None:
        if keys := self._clients.pop(client, None):
            port, network = keys
            self._by_port.release(port)
            self._by_network.release(network)
            del self._ports[port][network][client]
            if not self._ports[port][network]:
                del self._ports[port][network]

    async def run(self) -> None:
        """Be the parent of the tasks that connect to the router, and end idle half-closed pairs."""
        async with self.tasks:
            while True:
                await asyncio.sleep(HALF_CLOSED_IDLE_SECONDS)
                for client in list(self._clients):
                    client.reset_if_abandoned()
                if asyncio.get_running_loop().time() > self._refused_at + PROBLEM_SECONDS:
                    self.problem = ""


class _TcpListener:
    def __init__(
        self, port: HostPort, holder: socket.socket, target: Target, connections: _Connections
    ) -> None:
        self._port = str(port)
        self.target = target
        self._holder = holder
        self._connections = connections
        self._server: asyncio.Server

    async def start(self) -> None:
        # Connections inherit the option, and so are not in the way of the port's next holder.
        self._holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, True)
        self._server = await asyncio.get_running_loop().create_server(
            lambda: _Client(self._port, self.target, self._connections),
            sock=self._holder.dup(),
            backlog=socket.SOMAXCONN,
        )

    def stop(self) -> None:
        """The port stays bound, and refuses connections as its IPv4 part does without a task."""
        self._server.close()
        with suppress(OSError), self._holder:
            self._holder.shutdown(socket.SHUT_RD)
            self._holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, False)


class _Side(asyncio.Protocol):
    """One of the two connections of a pair. It passes on bytes, their end, and a reset."""

    def __init__(self) -> None:
        self.transport: asyncio.Transport
        self.other: _Side | None = None  # None until both are connected
        self.has_ended = False
        self.was_active = True  # since the last call of `reset_if_abandoned`

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        # The proxy would otherwise keep the connection of a peer that has vanished for ever.
        self.set_option(socket.SOL_SOCKET, socket.SO_KEEPALIVE, True)
        self.set_option(socket.SOL_TCP, socket.TCP_NOTSENT_LOWAT, BUFFER_BYTES)

    def set_option(self, level: int, option: int, value: int | bytes) -> None:
        if not self.transport.is_closing():
            self.transport.get_extra_info("socket").setsockopt(level, option, value)

    def data_received(self, data: bytes) -> None:
        self.was_active = True
        if self.other and not self.other.transport.is_closing():
            self.other.transport.write(data)

    def eof_received(self) -> bool:
        self.has_ended = self.was_active = True
        if self.other and self.other.has_ended:
            # Closing waits until the rest is sent, and a transport cannot be reset meanwhile.
            timeout_ms = int(HALF_CLOSED_IDLE_SECONDS * 1000)
            for side in (self, self.other):
                side.set_option(socket.SOL_TCP, socket.TCP_USER_TIMEOUT, timeout_ms)
            self.other.transport.close()
            return False
        if self.other and not self.other.transport.is_closing():
            self.other.transport.write_eof()
        return True

    def pause_writing(self) -> None:
        if self.other and not self.other.has_ended:
            self.other.transport.pause_reading()

    def resume_writing(self) -> None:
        if self.other and not self.other.has_ended:
            self.other.transport.resume_reading()

    def connection_lost(self, error: Exception | None) -> None:
        if self.other:
            self.other.reset()

    def reset(self) -> None:
        if not self.transport.is_closing():
            self.set_option(socket.SOL_SOCKET, socket.SO_LINGER, _RESET_ON_CLOSE)
            self.transport.abort()


class _Client(_Side):
    """An accepted connection, which opens its counterpart."""

    def __init__(self, port: str, target: Target, connections: _Connections) -> None:
        super().__init__()
        self._port = port
        self._target = target
        self._connections = connections
        self._connecting: asyncio.Task[None] | None = None
        self._early = b""  # what arrived before the counterpart was connected

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        peer = peer_of(transport)
        if peer is None or not self._connections.enter(self, self._port, peer[0]):
            self.reset()
            return
        self._connecting = self._connections.tasks.spawn(self._connect(), "proxy-connect")

    def data_received(self, data: bytes) -> None:
        if self.other is None:
            self._early += data
            self.transport.pause_reading()
        super().data_received(data)

    def connection_lost(self, error: Exception | None) -> None:
        self._connections.leave(self)
        if self._connecting:
            self._connecting.cancel()
        super().connection_lost(error)

    def reset_if_abandoned(self) -> None:
        """Reset a half-closed pair that has passed nothing on since the last call."""
        sides = (self, self.other or self)
        if any(side.has_ended for side in sides) and not any(side.was_active for side in sides):
            self.reset()
        for side in sides:
            side.was_active = False

    async def _connect(self) -> None:
        try:
            await asyncio.get_running_loop().create_connection(lambda: _Server(self), *self._target)
        except OSError:
            self.reset()

    def pair(self, server: _Side) -> None:
        """Begin to pass bytes in both directions."""
        self.other = server
        if self.transport.is_closing():
            server.reset()
        elif self.has_ended:
            server.transport.write_eof()
        elif early := self._early:
            self._early = b""
            self.transport.resume_reading()
            server.transport.write(early)


class _Server(_Side):
    """The connection to the router. It is paired before it can receive a server's greeting."""

    def __init__(self, client: _Client) -> None:
        super().__init__()
        self.other = self._client = client

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self.set_option(socket.SOL_SOCKET, socket.SO_RCVBUF, BUFFER_BYTES)
        self._client.pair(self)


# UDP

# A listener, a client's address, and the IPV6_PKTINFO that says which address the client asked.
_FlowKey = tuple["_UdpListener", Any, bytes]


class _Flows:
    """The sockets towards the router of all UDP ports.

    A new flow is never refused, because most flows are over long before they expire. At a limit it
    replaces the longest idle flow of its client, of its port, or of the port that has the most.
    """

    def __init__(self, limit: int) -> None:
        self._by_port = ConnectionLimiter[_FlowKey](limit, limit // PORT_DIVISOR)
        # It is never full, so that a client can only displace its own flows here.
        self._by_network = ConnectionLimiter[_FlowKey](limit + 1, limit // CLIENT_DIVISOR)
        self._flows: dict[_FlowKey, tuple[socket.socket, float]] = {}
        self._timer: asyncio.TimerHandle | None = None

    def send(self, key: _FlowKey, data: bytes) -> None:
        """Pass a client's datagram on. Raises `OSError`."""
        upstream = self._flows[key][0] if key in self._flows else self._open(key)
        self._touch(key, upstream)
        upstream.send(data)

    def close_all(self, listener: _UdpListener) -> None:
        for key in [key for key in self._flows if key[0] is listener]:
            self._close(key)

    def _open(self, key: _FlowKey) -> socket.socket:
        upstream = socket.socket(socket.AF_INET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
        try:
            # The router may fragment: a client has no way to learn of the containers' smaller MTU.
            upstream.setsockopt(socket.SOL_IP, _IP_MTU_DISCOVER, _PMTUDISC_DONT)
            upstream.connect(key[0].target)
        except OSError:
            upstream.close()
            raise
        asyncio.get_running_loop().add_reader(upstream.fileno(), self._on_reply, key, upstream)
        return upstream

    def _on_reply(self, key: _FlowKey, upstream: socket.socket) -> None:
        listener, client, asked = key
        with suppress(OSError):
            listener.reply(upstream.recv(_DATAGRAM_MAX_BYTES), client, asked)
            self._touch(key, upstream)

    def _touch(self, key: _FlowKey, upstream: socket.socket) -> None:
        loop = asyncio.get_running_loop()
        self._flows[key] = upstream, loop.time()
        listener, client, _ = key
        network = network_of(client[0])
        for limiter, owner in ((self._by_network, network), (self._by_port, listener.port)):
            limiter.leave(key)  # a limiter drops what has entered first
            if displaced := limiter.enter(key, owner):
                self._close(displaced)
        self._timer = self._timer or loop.call_later(FLOW_IDLE_SECONDS, self._expire)

    def _expire(self) -> None:
        loop = asyncio.get_running_loop()
        for key, (_, used_at) in list(self._flows.items()):
            if used_at + FLOW_IDLE_SECONDS <= loop.time():
                self._close(key)
        self._timer = loop.call_later(FLOW_IDLE_SECONDS, self._expire) if self._flows else None

    def _close(self, key: _FlowKey) -> None:
        upstream, _ = self._flows.pop(key)
        self._by_port.leave(key)
        self._by_network.leave(key)
        asyncio.get_running_loop().remove_reader(upstream.fileno())
        upstream.close()


class _UdpListener:
    """asyncio's datagram transport cannot reply from the address that a client has asked."""

    def __init__(
        self, port: HostPort, holder: socket.socket, target: Target, flows: _Flows
    ) -> None:
        self.port = str(port)
        self.target = target
        self._holder = holder
        self._flows = flows
        holder.setblocking(False)
        holder.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_RECVPKTINFO, True)
        asyncio.get_running_loop().add_reader(holder.fileno(), self._on_datagram)

    def stop(self) -> None:
        asyncio.get_running_loop().remove_reader(self._holder.fileno())
        self._flows.close_all(self)
        self._holder.close()

    def reply(self, data: bytes, client: Any, asked: bytes) -> None:
        """Send a datagram from the address in `asked`. Raises `OSError`."""
        # Without the index of the interface: the route to the client may lead through another.
        source = (socket.IPPROTO_IPV6, socket.IPV6_PKTINFO, asked[:16] + bytes(4))
        self._holder.sendmsg([data], [source], 0, client)

    def _on_datagram(self) -> None:
        with suppress(OSError):
            data, control, _, client = self._holder.recvmsg(
                _DATAGRAM_MAX_BYTES, _PKTINFO_SPACE_BYTES
            )
            if control:
                self._flows.send((self, client, control[0][2]), data)
