"""The limits of the IPv6 proxy, with real sockets.

Loopback has only one IPv6 address, so the clients come from IPv4-mapped addresses 127.0.0.N.
"""

from __future__ import annotations

import asyncio
import select
import socket
from collections.abc import Iterator
from contextlib import ExitStack, suppress

import pytest

from swarmd.dataplane.plan.balancing import HostPort
from swarmd.dataplane.ports import proxy

LIMIT, PER_PORT, PER_CLIENT = 80, 40, 10
TIMEOUT_SECONDS = 30


class Published:
    """A proxy with two ports, 0 and 1, that lead to one server."""

    def __init__(self, stack: ExitStack, kind: socket.SocketKind) -> None:
        self._stack, self._kind = stack, kind
        self.server = self._bound(socket.AF_INET, "127.0.0.1")
        if kind == socket.SOCK_STREAM:
            self.server.listen()
        holders = [self._bound(socket.AF_INET6, "::ffff:127.0.0.1") for _ in range(2)]
        self.numbers = [holder.getsockname()[1] for holder in holders]
        protocol = "tcp" if kind == socket.SOCK_STREAM else "udp"
        ports = {
            HostPort(protocol, number): (holder, self.server.getsockname())
            for number, holder in zip(self.numbers, holders, strict=True)
        }
        self.proxy = proxy.Ipv6Proxy()
        assert asyncio.run(self.proxy.serve(ports)) == {}
        stack.callback(lambda: asyncio.run(self.proxy.serve_only(())))

    def _bound(self, family: socket.AddressFamily, address: str) -> socket.socket:
        sock = self._stack.enter_context(socket.socket(family, self._kind))
        sock.settimeout(TIMEOUT_SECONDS)
        sock.bind((address, 0))
        return sock

    def client(self, host: int, port: int) -> socket.socket:
        sock = self._bound(socket.AF_INET, f"127.0.0.{host}")
        sock.connect(("127.0.0.1", self.numbers[port]))
        return sock

    def connect(self, host: int, port: int) -> tuple[socket.socket, socket.socket] | None:
        """Return the client's and the server's end of a connection; None if it is refused."""
        with suppress(ConnectionResetError):
            client = self.client(host, port)
            with select.epoll() as poll:
                poll.register(client, select.EPOLLIN)
                poll.register(self.server, select.EPOLLIN)
                [(ready, _)] = poll.poll(TIMEOUT_SECONDS)
            if ready == self.server.fileno():
                accepted = self._stack.enter_context(self.server.accept()[0])
                accepted.settimeout(TIMEOUT_SECONDS)
                return client, accepted
        return None

    def flow(self, host: int, port: int) -> tuple[socket.socket, tuple[str, int]]:
        """Return a client that has sent a datagram, and the address that the server replies to."""
        client = self.client(host, port)
        client.send(b"query")
        return client, self.server.recvfrom(10)[1]


@pytest.fixture
def stack(monkeypatch: pytest.MonkeyPatch) -> Iterator[ExitStack]:
    monkeypatch.setattr(proxy, "CONNECTIONS_MAX", LIMIT)
    monkeypatch.setattr(proxy, "FLOWS_MAX", LIMIT)
    with ExitStack() as made:
        yield made


def test_neither_a_client_nor_a_port_takes_all_connections(stack: ExitStack) -> None:
    tcp = Published(stack, socket.SOCK_STREAM)
    assert tcp.proxy.problem() == ""
    assert sum(bool(tcp.connect(2, 0)) for _ in range(LIMIT)) == PER_CLIENT
    assert f"{tcp.numbers[0]}/tcp were refused, because one client" in tcp.proxy.problem()
    # Each further client also takes one place from the first, until that has only one.
    assert sum(bool(tcp.connect(host, 0)) for host in range(3, LIMIT)) == PER_PORT - 1
    assert "too many are open" in tcp.proxy.problem()
    assert tcp.connect(3, 1)


def test_a_few_clients_cannot_keep_others_from_a_port(stack: ExitStack) -> None:
    tcp = Published(stack, socket.SOCK_STREAM)
    assert all(tcp.connect(host, 0) for host in range(2, 6) for _ in range(PER_CLIENT))
    assert tcp.connect(9, 0)


def test_an_idle_half_closed_connection_ends_and_frees_its_place(
    stack: ExitStack, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(proxy, "HALF_CLOSED_IDLE_SECONDS", 0.05)
    tcp = Published(stack, socket.SOCK_STREAM)
    (client, accepted), *others = filter(None, (tcp.connect(2, 0) for _ in range(PER_CLIENT)))
    client.shutdown(socket.SHUT_WR)
    with pytest.raises(ConnectionResetError):
        client.recv(1)
    assert tcp.connect(2, 0)
    for client, accepted in others:  # as idle, but open in both directions
        client.send(b"x")
        assert accepted.recv(1) == b"x"


def test_little_is_buffered_for_a_client_that_does_not_read(stack: ExitStack) -> None:
    pair = Published(stack, socket.SOCK_STREAM).connect(2, 0)
    assert pair
    accepted, sent = pair[1], 0
    accepted.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 1 << 16)
    accepted.settimeout(0.5)
    with suppress(TimeoutError):
        while sent < 64 << 20:
            sent += accepted.send(bytes(1 << 16))
    assert sent < 2 << 20


@pytest.mark.parametrize(
    ("hosts", "port"), [([3] * 2 * LIMIT, 0), (range(3, 2 * LIMIT), 1)], ids=["client", "port"]
)
def test_a_flood_does_not_displace_the_flows_of_others(
    stack: ExitStack, hosts: list[int], port: int
) -> None:
    udp = Published(stack, socket.SOCK_DGRAM)
    client, sender = udp.flow(2, 0)
    for host in hosts:
        udp.flow(host, port)
    udp.server.sendto(b"reply", sender)
    assert client.recv(10) == b"reply"
