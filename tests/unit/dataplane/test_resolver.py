"""The resolver on real sockets, in a namespace without a route out. Loopback plays all hosts."""

from __future__ import annotations

import asyncio
import socket
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import dns.exception
import dns.message
import dns.query
import dns.rcode
import dns.rrset
import pytest
import uvloop
from msgspec.structs import replace

from swarmd.base.aio import Tasks
from swarmd.dataplane.dns import resolver
from swarmd.dataplane.dns.resolver import Resolver
from swarmd.dataplane.protocol import NamedService, TaskConfig
from swarmd.dataplane.records import own_records
from swarmd.transport.connections import descriptors
from tests.harness.lab.engines import require_netns
from tests.harness.lab.lan import Host, wait_until
from tests.unit.dataplane.test_names import BOX, DB, FRONT, NODE, TASKS, WEB

pytestmark = pytest.mark.netns

SILENT, REFUSING, GOOD, OWN = "127.0.0.51", "127.0.0.52", "127.0.0.53", "192.0.2.53"
SO_RCVBUFFORCE = 33
DOCKER_FORWARDS_MAX = 1024


class Lab:
    """A resolver in a thread of its own, and upstream servers that answer with their address."""

    def __init__(self, host: Host, resolv_conf: Path) -> None:
        self.resolv_conf = resolv_conf
        self.upstream_queries: list[str] = []
        self._host = host
        self._ready = threading.Event()
        self._thread = threading.Thread(target=self._drive)

    def __enter__(self) -> Lab:
        self._thread.start()
        assert self._ready.wait(30)
        self.update(TASKS)
        return self

    def __exit__(self, *raised: object) -> None:
        self._loop.call_soon_threadsafe(self._stop.set)
        self._thread.join()

    def update(self, tasks: list[TaskConfig], *services: NamedService) -> None:
        work = self._resolver.update(
            replace(NODE, services=services), tasks, own_records(NODE, tasks)
        )
        asyncio.run_coroutine_threadsafe(work, self._loop).result(30)

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Keep the resolver from reading, so that queries pile up."""
        stopped, resumed = threading.Event(), threading.Event()
        self._loop.call_soon_threadsafe(lambda: (stopped.set(), resumed.wait(30)))
        assert stopped.wait(30)
        try:
            yield
        finally:
            resumed.set()

    def _drive(self) -> None:
        with self._host.inside():
            uvloop.run(self._run())

    async def _run(self) -> None:
        async def open_socket(kind: socket.SocketKind) -> socket.socket:
            return socket.socket(socket.AF_INET, kind)

        self._loop, self._stop = asyncio.get_running_loop(), asyncio.Event()
        self._resolver = Resolver(open_socket, self.resolv_conf)
        with ExitStack() as stack:
            for address in (SILENT, REFUSING, GOOD, OWN):
                sock = stack.enter_context(socket.socket(type=socket.SOCK_DGRAM))
                sock.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, 1 << 22)
                sock.bind((address, 53))
                self._loop.add_reader(sock.fileno(), self._upstream_udp, sock, address)
                stack.callback(self._loop.remove_reader, sock.fileno())
            server = await asyncio.start_server(self._upstream_tcp, GOOD, 53)
            async with server, Tasks() as tasks:
                tasks.spawn(self._resolver.run(), "resolver")
                self._ready.set()
                await self._stop.wait()

    def _upstream(self, data: bytes, address: str) -> bytes:
        self.upstream_queries.append(address)
        response = dns.message.make_response(dns.message.from_wire(data))
        if address == REFUSING:
            response.set_rcode(dns.rcode.REFUSED)
        else:
            name = response.question[0].name
            response.answer.append(dns.rrset.from_text(name, 1, "IN", "A", address))
        return response.to_wire()

    def _upstream_udp(self, sock: socket.socket, address: str) -> None:
        data, sender = sock.recvfrom(4096)
        response = self._upstream(data, address)
        if address != SILENT:
            sock.sendto(response, sender)

    async def _upstream_tcp(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter):
        size = int.from_bytes(await reader.readexactly(2))
        response = self._upstream(await reader.readexactly(size), GOOD)
        writer.write(len(response).to_bytes(2) + response)
        writer.close()


@pytest.fixture
def lab(tmp_path: Path) -> Iterator[Lab]:
    require_netns()
    descriptors.raise_limit()  # as the network service does
    resolv_conf = tmp_path / "resolv.conf"
    resolv_conf.write_text(f"# a comment\nsearch lan\nnameserver {GOOD}\n")
    with Host("dns") as host:
        for subnet in ("10.0.0.0/16", "192.0.2.0/24"):
            host.run(["ip", "route", "add", "local", subnet, "dev", "lo"])
        with Lab(host, resolv_conf) as made, host.inside():
            yield made


def ask(asker: TaskConfig, name: str, *, tcp: bool = False, timeout: float = 10) -> list[str] | str:
    first = asker.connected[0]
    response = (dns.query.tcp if tcp else dns.query.udp)(
        dns.message.make_query(name, "A"),
        str(first.network.subnets[0].gateway),
        source=str(first.address),
        timeout=timeout,
    )
    if response.rcode():
        return dns.rcode.to_text(response.rcode())
    return [str(one) for rrset in response.answer for one in rrset]


@pytest.mark.parametrize("tcp", [False, True])
def test_the_source_address_decides_what_is_seen(lab: Lab, tcp: bool) -> None:
    for _ in range(2):  # the second time from the cache
        assert ask(BOX, "web", tcp=tcp) == ["10.0.1.100"]
        assert ask(DB, "web", tcp=tcp) == ["10.0.2.100"]
        assert ask(DB, "box", tcp=tcp) == "NXDOMAIN"
    assert lab.upstream_queries == []
    assert ask(BOX, "db", tcp=tcp) == [GOOD]
    lab.update([WEB])
    with pytest.raises((dns.exception.Timeout, EOFError, ConnectionError)):
        ask(BOX, "web", tcp=tcp, timeout=0.2)


def test_a_changed_record_is_not_served_from_the_cache(lab: Lab) -> None:
    assert ask(DB, "web") == ["10.0.2.100"]
    lab.update([DB])
    assert ask(DB, "web") == "NXDOMAIN"
    lab.update(TASKS)
    assert ask(DB, "web") == ["10.0.2.100"]


def test_a_service_without_tasks_has_its_name_until_it_is_removed(lab: Lab) -> None:
    assert ask(BOX, "box") == ["10.0.1.31"]
    lab.update(TASKS, NamedService(FRONT.id, ("idle",), FRONT.subnets[0].cidr[101]))
    assert ask(BOX, "idle") == ["10.0.1.101"]
    assert lab.upstream_queries == []
    lab.update(TASKS)
    assert ask(BOX, "idle") == [GOOD]


def test_no_query_is_dropped_however_fast_a_container_asks(lab: Lab) -> None:
    query = dns.message.make_query("tasks.web", "A").to_wire()
    responses = set()
    with socket.socket(type=socket.SOCK_DGRAM) as sock:
        sock.bind((str(BOX.connected[0].address), 0))
        sock.settimeout(30)
        for _ in range(100):
            for _ in range(100):
                sock.sendto(query, ("10.0.1.1", 53))
            responses |= {sock.recv(512) for _ in range(100)}
    assert len(responses) == 2, "the two tasks come in both orders"


def test_a_container_does_not_wait_behind_the_queries_of_another(lab: Lab) -> None:
    """Both ask for outside names, so that the upstream servers see the order of their turns."""
    lab.update(
        [replace(BOX, dns_servers=("192.0.2.54",)), replace(WEB, dns_servers=("192.0.2.54",))]
    )
    with ExitStack() as stack:
        upstream, busy, quiet = (
            stack.enter_context(socket.socket(type=socket.SOCK_DGRAM)) for _ in range(3)
        )
        upstream.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, 1 << 22)
        upstream.settimeout(30)
        upstream.bind(("192.0.2.54", 53))
        busy.bind((str(BOX.connected[0].address), 0))
        quiet.bind((str(WEB.connected[0].address), 0))
        with lab.paused():
            for sock, name in [*[(busy, "busy.test")] * 500, (quiet, "quiet.test")]:
                sock.sendto(dns.message.make_query(name, "A").to_wire(), ("10.0.1.1", 53))
        assert any(b"quiet" in upstream.recv(512) for _ in range(20))


def test_the_first_working_upstream_responds(lab: Lab) -> None:
    lab.resolv_conf.write_text("".join(f"nameserver {one}\n" for one in (SILENT, REFUSING, GOOD)))
    assert ask(BOX, "example.com") == [GOOD]
    assert lab.upstream_queries == [SILENT, REFUSING, GOOD]


def test_a_service_has_its_own_servers(lab: Lab) -> None:
    lab.update([replace(BOX, dns_servers=(OWN,)), replace(WEB, dns_servers=("192.0.2.54",))])
    assert ask(BOX, "example.com") == [OWN]
    assert ask(WEB, "example.com") == "SERVFAIL"
    assert lab.upstream_queries == [OWN]


def test_a_server_that_is_no_address_does_not_end_the_resolver(lab: Lab) -> None:
    lab.resolv_conf.write_text(f"nameserver fe80::1%{'a' * 70}\nnameserver {GOOD}\n")
    assert ask(BOX, "example.com") == [GOOD]


def test_a_flood_of_stray_responses_is_not_read(lab: Lab) -> None:
    lab.update([replace(BOX, dns_servers=("192.0.2.54", OWN))])
    with (
        socket.socket(type=socket.SOCK_DGRAM) as hostile,
        socket.socket(type=socket.SOCK_DGRAM) as client,
    ):
        hostile.settimeout(10)
        client.settimeout(10)
        hostile.bind(("192.0.2.54", 53))
        client.bind((str(BOX.connected[0].address), 0))
        client.sendto(dns.message.make_query("example.com", "A").to_wire(), ("10.0.1.1", 53))
        query, sender = hostile.recvfrom(512)
        for response in (*[b"stray"] * 50, query):
            hostile.sendto(response, sender)
        assert OWN in dns.message.from_wire(client.recv(512)).to_text()


def test_one_container_cannot_take_all_forwards(lab: Lab, monkeypatch: pytest.MonkeyPatch) -> None:
    assert resolver.FORWARDS_PER_CONTAINER_MAX >= DOCKER_FORWARDS_MAX
    monkeypatch.setattr(resolver, "FORWARD_TIMEOUT_SECONDS", 60)  # the machine may be busy
    lab.resolv_conf.write_text(f"nameserver {SILENT}\n")
    lab.update([BOX, replace(WEB, dns_servers=(OWN,))])
    with socket.socket(type=socket.SOCK_DGRAM) as sock:
        sock.bind((str(BOX.connected[0].address), 0))
        for _ in range(resolver.FORWARDS_PER_CONTAINER_MAX):
            sock.sendto(dns.message.make_query("example.com", "A").to_wire(), ("10.0.1.1", 53))
        assert ask(BOX, "example.com") == "SERVFAIL"
        assert ask(WEB, "example.com") == [OWN]
        assert ask(BOX, "box") == ["10.0.1.31"]
    wait_until(
        "all arrived", lambda: len(lab.upstream_queries) > resolver.FORWARDS_PER_CONTAINER_MAX
    )
    assert lab.upstream_queries.count(SILENT) == resolver.FORWARDS_PER_CONTAINER_MAX


def test_one_container_cannot_take_all_connections(lab: Lab) -> None:
    source = (str(BOX.connected[0].address), 0)
    with ExitStack() as stack:
        for _ in range(resolver.CONNECTIONS_PER_CONTAINER_MAX + 1):
            last = stack.enter_context(socket.create_connection(("10.0.1.1", 53), 5, source))
        assert last.recv(1) == b""
        assert ask(WEB, "box", tcp=True) == ["10.0.1.31"]
