"""Addresses that connect too often wait in a queue of their own; the others notice nothing."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import socket
import struct
from collections.abc import AsyncIterator
from typing import Any

import pytest

from swarmd.base import delays, newcomers, slowqueue
from swarmd.base.places import network_of
from swarmd.base.slowqueue import SlowQueue
from swarmd.rpc import front
from swarmd.rpc.server import Server
from swarmd.rpc.tls import Credentials
from tests.harness.waiting import eventually
from tests.wire.rpc_kit import HEARTBEAT, Root, dialled, dummy_services, serving
from tests.wire.test_front_uvloop import on_uvloop

BURST = 5


@pytest.fixture(autouse=True)
def short_burst_and_long_delay(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(newcomers, "connections_burst", BURST)
    monkeypatch.setattr(slowqueue, "WAIT_SECONDS", 3600.0)


async def connect(server: Server, ip: str) -> asyncio.StreamWriter:
    """Connect from `ip` to `ip` and send nothing."""
    target = ip if ":" in ip else "127.0.0.1"
    _, writer = await asyncio.open_connection(target, server.port, local_addr=(ip, 0))
    return writer


@contextlib.asynccontextmanager
async def flooded(listen: str, stranger: str) -> AsyncIterator[tuple[Server, Credentials]]:
    """Run a server to which a stranger has connected as often as it may."""
    root = Root()
    manager = root.issue("m1", "swarm-manager")
    async with serving(dummy_services([]), manager, listen=listen) as server:
        writers = [await connect(server, stranger) for _ in range(BURST)]
        await eventually(lambda: delayed(server))
        yield server, root.issue("w1")
        for writer in writers:
            writer.close()


def delayed(server: Server) -> list[str]:
    assert server._front is not None
    return list(server._front.ports.delays.addresses)


def queues(server: Server) -> list[SlowQueue]:
    assert server._front is not None
    return list(server._front.ports.delays._queues.values())


def is_served(server: Server, writer: asyncio.StreamWriter) -> bool:
    assert server._front is not None
    port = writer.get_extra_info("sockname")[1]
    return any(link.remote_addr.endswith(f":{port}") for link in server._front._links)


async def make_a_call(server: Server, node: Credentials) -> None:
    async with dialled(server, node) as caller:
        await caller.unary("Dispatcher/Heartbeat", HEARTBEAT, timeout=5)


@pytest.mark.parametrize(
    ("listen", "stranger"),
    [("127.0.0.1:0", "127.0.0.9"), ("0.0.0.0:0", "127.0.0.9"), ("0.0.0.0:0", "::1")],
)
def test_only_the_address_of_the_stranger_waits(listen: str, stranger: str) -> None:
    async def work() -> None:
        async with flooded(listen, stranger) as (server, node):
            late = await connect(server, stranger)
            gone = await connect(server, stranger)
            gone.transport.abort()
            await make_a_call(server, node)
            assert not is_served(server, late)
            passed = []
            (queue,) = queues(server)
            queue._connect = lambda sock, connect=queue._connect: passed.append(connect(sock))
            queue._empty()
            await eventually(lambda: is_served(server, late))
            assert len(passed) == 1, "nothing is done for connections that are closed already"
            late.close()

    on_uvloop(work())


@pytest.mark.parametrize(("still_delayed", "served"), [(True, 2), (False, 3)])
async def test_only_the_newest_waiting_connections_of_a_stranger_are_served(
    monkeypatch: pytest.MonkeyPatch, still_delayed: bool, served: int
) -> None:
    monkeypatch.setattr(slowqueue, "ROUND_MAX", 2)
    async with flooded("127.0.0.1:0", "127.0.0.9") as (server, _):
        (queue,) = queues(server)
        late = [await connect(server, "127.0.0.9") for _ in range(3)]
        if not still_delayed:
            queue.sort(())
        taken: list[socket.socket] = []
        queue._connect = taken.append
        queue._empty()
        queue._empty()
        newest = {one.get_extra_info("sockname") for one in late[-served:]}
        assert {one.getpeername() for one in taken} == newest
        for one in (*late, *taken):
            one.close()


async def test_an_expensive_handshake_counts_as_several_connections(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(delays, "HANDSHAKE_CPU_SECONDS", 1e-7)
    monkeypatch.setattr(slowqueue, "DEBT_MAX", slowqueue.ROUND_MAX)
    async with serving(dummy_services([]), Root().issue("m1", "swarm-manager")) as server:
        first = await connect(server, "127.0.0.9")
        first.write(b"GET / HTTP/1.1\r\n\r\n")
        await eventually(lambda: delayed(server))
        (queue,) = queues(server)
        taken: list[socket.socket] = []
        queue._connect = taken.append
        for served in (0, 1):  # it has cost one round
            late = await connect(server, "127.0.0.9")
            queue._empty()
            assert len(taken) == served
            late.close()
        for one in (first, *taken):
            one.close()


async def test_a_node_at_the_address_of_the_stranger_ends_the_delay() -> None:
    """They may share a NAT. The node itself has to wait once."""
    async with flooded("127.0.0.1:0", "127.0.0.1") as (server, node):
        call = asyncio.create_task(make_a_call(server, node))
        (queue,) = queues(server)
        while not call.done():
            queue._empty()
            await asyncio.sleep(0.01)
        await call
        assert not delayed(server)
        await make_a_call(server, node)


async def test_a_queue_that_could_not_be_opened_is_tried_again(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The manager had no file descriptor left when the stranger reached its limit."""
    failures = [OSError(errno.EMFILE, "too many open files")] * 2

    def queue(usual: socket.socket, connect: Any) -> SlowQueue:
        if failures:
            usual.close()
            raise failures.pop()
        return SlowQueue(usual, connect)

    monkeypatch.setattr(delays, "SlowQueue", queue)
    monkeypatch.setattr(delays, "RETRY_SECONDS", 0.01)
    async with flooded("127.0.0.1:0", "127.0.0.9") as (server, _):
        await eventually(lambda: len(queues(server)) == 1)
        assert not failures


async def test_the_delay_survives_a_change_of_the_ports() -> None:
    async with flooded("127.0.0.1:0", "127.0.0.9") as (server, node):
        everywhere = f"0.0.0.0:{server.port}"
        for change in (server.listen_also, server.stop_listening):
            await change(everywhere)
            late = await connect(server, "127.0.0.9")
            await make_a_call(server, node)
            assert not is_served(server, late)
            late.close()


@pytest.mark.parametrize(
    ("listen", "ip"), [("127.0.0.1:0", "127.0.0.9"), ("0.0.0.0:0", "127.0.0.9"), ("[::1]:0", "::1")]
)
def test_a_stranger_who_resets_his_connections_is_counted(listen: str, ip: str) -> None:
    async def work() -> None:
        manager = Root().issue(role="swarm-manager")
        async with serving(dummy_services([]), manager, listen=listen) as server:
            target = (ip if ":" in ip else "127.0.0.1", server.port)
            for _ in range(BURST + 1):  # without a pause, so none is accepted before its end
                with socket.create_connection(target, source_address=(ip, 0)) as sock:
                    sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            await eventually(lambda: delayed(server) == [network_of(ip)])

    on_uvloop(work())


async def test_clients_without_an_address_are_not_counted(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Others can still be delayed afterwards."""
    of_socket = front.address.of_socket
    async with serving(dummy_services([]), Root().issue(role="swarm-manager")) as server:
        monkeypatch.setattr(front.address, "of_socket", lambda _: "")
        writers = [await connect(server, "127.0.0.8") for _ in range(2 * BURST)]
        assert server._front is not None
        links = server._front._links
        await eventually(lambda: len(links) == 2 * BURST)
        assert delayed(server) == []
        monkeypatch.setattr(front.address, "of_socket", of_socket)
        writers += [await connect(server, "127.0.0.9") for _ in range(BURST + 1)]
        await eventually(lambda: delayed(server) == ["127.0.0.9"])
        for writer in writers:
            writer.close()


async def test_clients_that_close_and_connect_again_do_not_keep_the_queue_busy() -> None:
    """The queue fills again while it is emptied."""
    looked_at = 0

    class Refilled:
        def accept(self) -> tuple[socket.socket, None]:
            nonlocal looked_at
            looked_at += 1
            if looked_at > 2 * slowqueue.BACKLOG:
                raise BlockingIOError
            return socket.socket(), None  # not connected

        def close(self) -> None:
            pass

    usual = socket.create_server(("127.0.0.1", 0))
    queue = SlowQueue(usual, lambda _: None)
    queue._slow.close()
    monkey: Any = queue
    monkey._slow = Refilled()
    queue._empty()
    queue.close()
    assert looked_at == slowqueue.BACKLOG
