"""Servers and clients whose sockets lie in the network namespace of a host or a container.

The test process holds all sockets itself, so a container only has to exist, and an observation
costs no process.
"""

from __future__ import annotations

import contextlib
import json
import selectors
import socket
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple, Self

import dns.message
import dns.rcode
import dns.rdatatype
import dns.rrset

from tests.harness.lab.lan import network_of

TIMEOUT_SECONDS = 1.5
IP_RECVTTL = 12


class Echo(NamedTuple):
    """The response of an echo server: its name, and what it saw of the request."""

    server: str
    client_address: str
    ttl: int = 0
    """The time to live with which an IPv4 datagram arrived."""


def open_socket(pid: int, address: str, kind: int, protocol: int = 0) -> socket.socket:
    """Return a socket of the family of `address`, in the network namespace of a process."""
    with network_of(pid):
        sock = socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, kind, protocol)
    sock.settimeout(TIMEOUT_SECONDS)
    return sock


def echo(pid: int, address: str, port: int, *, udp: bool = False, size: int = 1) -> Echo:
    """Send `size` bytes to an echo server. Raises `OSError` if there is no response."""
    with open_socket(pid, address, socket.SOCK_DGRAM if udp else socket.SOCK_STREAM) as sock:
        sock.connect((address, port))
        if udp:
            sock.send(bytes(size))
        if not (response := sock.recv(1000)):
            raise ConnectionResetError
        return Echo(*json.loads(response))


def broadcast(pid: int, source: str, address: str, port: int) -> set[str]:
    """Return the names of the echo servers that respond to a broadcast or multicast datagram."""
    servers = set()
    with open_socket(pid, address, socket.SOCK_DGRAM) as sock, contextlib.suppress(OSError):
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
        sock.bind((source, 0))
        sock.sendto(b"?", (address, port))
        while True:
            servers.add(Echo(*json.loads(sock.recv(1000))).server)
    return servers


def ping(pid: int, address: str, ttl: int = 64) -> str:
    """Return the address that responds to an ICMP echo request, or reports its expiry.

    Raises `OSError` if there is no response.
    """
    identifier = threading.get_native_id() & 0xFFFF
    words = (0x0800, 0xFFFF - (0x0800 + identifier) % 0xFFFF, identifier, 0)
    request = b"".join(word.to_bytes(2) for word in words)
    with open_socket(pid, address, socket.SOCK_RAW, socket.IPPROTO_ICMP) as sock:
        sock.setsockopt(socket.IPPROTO_IP, socket.IP_TTL, ttl)
        sock.sendto(request, (address, 0))
        while True:
            packet, (source, _) = sock.recvfrom(1000)
            is_reply = packet[20] == 0 and packet[24:] == request[4:]
            if is_reply or (packet[20] == 11 and packet.endswith(request)):
                return str(source)


def query(pid: int, server: str, name: str, kind: str, *, tcp: bool = False) -> dns.message.Message:
    """Ask a DNS server. Raises `OSError` if there is no response."""
    request = dns.message.make_query(name, kind)
    with open_socket(pid, server, socket.SOCK_STREAM if tcp else socket.SOCK_DGRAM) as sock:
        sock.connect((server, 53))
        sock.send(request.to_wire(prepend_length=tcp))
        if not tcp:
            return dns.message.from_wire(sock.recv(65535))
        with sock.makefile("rb") as stream:
            if not (length := int.from_bytes(stream.read(2))):
                raise ConnectionResetError
            return dns.message.from_wire(stream.read(length))


def _resolve(server: str, wire: bytes, client: str, limit: int) -> bytes:
    """Respond as an outside server that knows every name but those that begin with `missing`.

    A TXT record names the server and the client that it saw. The name `large` has 100 addresses.
    """
    request = dns.message.from_wire(wire)
    response = dns.message.make_response(request, recursion_available=True)
    name, kind = request.question[0].name, dns.rdatatype.to_text(request.question[0].rdtype)
    records = {
        "A": [f"192.0.2.{n + 1}" for n in range(100 if name[0] == b"large" else 1)],
        "AAAA": ["2001:db8::1"],
        "MX": ["1 outside."],
        "PTR": ["outside."],
        "SRV": ["1 1 1 outside."],
        "TXT": [f"{server} {client}"],
    }
    if name[0] == b"missing":
        response.set_rcode(dns.rcode.NXDOMAIN)
    elif kind in records:
        response.answer.append(dns.rrset.from_text_list(name, 30, "IN", kind, records[kind]))
    return response.to_wire(max_size=max(limit, request.payload), prefer_truncation=True)


class Servers(contextlib.ExitStack):
    """Echo and DNS servers in any number of network namespaces."""

    def __enter__(self) -> Self:
        super().__enter__()
        self._selector = self.enter_context(selectors.EpollSelector())
        self._sockets = self.enter_context(contextlib.ExitStack())
        self._threads = self.enter_context(ThreadPoolExecutor(16))
        self._stopped = threading.Event()
        thread = threading.Thread(target=self._serve)
        thread.start()
        self.callback(thread.join)
        self.callback(self._stopped.set)
        return self

    def add_echo(self, pid: int, name: str, port: int, address: str = "", ttl: int = 64) -> None:
        """Respond with an `Echo` over TCP and UDP; without `address`, on all of both families."""

        def on_connection(sock: socket.socket) -> None:
            connection, client = sock.accept()
            with connection:
                connection.send(json.dumps(Echo(name, client[0])).encode())

        def on_datagram(sock: socket.socket) -> None:
            _, control, _, client = sock.recvmsg(65535, 100)
            seen = int.from_bytes(control[0][2], sys.byteorder) if control else 0
            sock.sendto(json.dumps(Echo(name, client[0], seen)).encode(), client)

        for local in (address,) if address else ("0.0.0.0", "::"):
            for sock in self._listen(pid, local, port, on_connection, on_datagram):
                sock.setsockopt(socket.IPPROTO_IP, socket.IP_TTL, ttl)
                sock.setsockopt(socket.IPPROTO_IP, IP_RECVTTL, 1)

    def add_dns(self, pid: int, name: str, address: str) -> None:
        """Serve DNS over TCP and UDP."""

        def on_connection(sock: socket.socket) -> None:
            connection, client = sock.accept()
            connection.settimeout(TIMEOUT_SECONDS)
            self._threads.submit(serve_connection, connection, client[0])

        def serve_connection(connection: socket.socket, client: str) -> None:
            with connection, connection.makefile("rb") as stream:
                while wire := stream.read(int.from_bytes(stream.read(2))):
                    response = _resolve(name, wire, client, 65535)
                    connection.sendall(len(response).to_bytes(2) + response)

        def on_datagram(sock: socket.socket) -> None:
            wire, client = sock.recvfrom(65535)
            sock.sendto(_resolve(name, wire, client[0], 512), client)

        list(self._listen(pid, address, 53, on_connection, on_datagram))

    def _listen(
        self, pid: int, address: str, port: int, *handlers: Callable[[socket.socket], None]
    ) -> Iterator[socket.socket]:
        for kind, handler in zip((socket.SOCK_STREAM, socket.SOCK_DGRAM), handlers, strict=True):
            sock = self._sockets.enter_context(open_socket(pid, address, kind))
            if ":" in address:
                sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
            sock.setblocking(False)
            sock.bind((address, port))
            if kind == socket.SOCK_STREAM:
                sock.listen(256)
            self._selector.register(sock, selectors.EVENT_READ, (handler, sock))
            yield sock

    def _serve(self) -> None:
        while not self._stopped.is_set():
            for key, _ in self._selector.select(0.2):
                handler, sock = key.data
                with contextlib.suppress(OSError):  # the client observes the failure
                    handler(sock)
