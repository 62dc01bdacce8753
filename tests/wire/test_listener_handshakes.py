"""Which handshakes the listener works on when many clients connect at once."""

from __future__ import annotations

import asyncio
import contextlib
import select
import socket
import ssl
from collections.abc import AsyncIterator

import pytest

from swarmd.transport.rpc.limits import Limits
from swarmd.transport.rpc.server import Server
from swarmd.transport.rpc.tls import client_context
from tests.harness.lab.flood import client_hello
from tests.harness.waiting import eventually
from tests.wire.rpc_kit import (
    HEARTBEAT,
    Root,
    dialled,
    dummy_services,
    open_connections,
    raw_connection,
    serving,
)

NEVER_SECONDS = 3600.0
PATIENT = Limits(handshake_seconds=NEVER_SECONDS, preface_seconds=NEVER_SECONDS)
CLIENTS = 300
MANAGER_IP = "127.0.0.2"


@contextlib.asynccontextmanager
async def connected(server: Server, count: int, ip: str = "") -> AsyncIterator[list[socket.socket]]:
    """Open TCP connections from `ip`, and wait until the server has accepted them."""
    before, addr = open_connections() or 0, ("127.0.0.1", server.port)
    with contextlib.ExitStack() as stack:
        socks = [
            stack.enter_context(socket.create_connection(addr, source_address=(ip, 0)))
            for _ in range(count)
        ]
        await eventually(lambda: open_connections() == before + count)
        yield socks


def answered(socks: list[socket.socket]) -> int:
    poll = select.poll()
    for sock in socks:
        poll.register(sock, select.POLLIN)
    return len(poll.poll(0))


async def test_a_handshake_is_finished_before_all_others_are_begun() -> None:
    root = Root()
    async with (
        serving(dummy_services([]), root.issue("m1", "swarm-manager"), limits=PATIENT) as server,
        connected(server, 1) as [first],
        connected(server, CLIENTS) as others,
    ):
        incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        node = client_context(root.issue("w1")).wrap_bio(incoming, outgoing, False, "swarm-manager")
        with contextlib.suppress(ssl.SSLWantReadError):
            node.do_handshake()
        first.send(outgoing.read())
        await eventually(lambda: answered([first]))
        hello = client_hello()
        for sock in others:
            sock.send(hello)
        while not server.clients:
            await asyncio.sleep(0)
            with contextlib.suppress(ssl.SSLWantReadError, BlockingIOError):
                incoming.write(first.recv(1 << 16, socket.MSG_DONTWAIT))
                node.do_handshake()
            first.send(outgoing.read())
        assert answered(others) < CLIENTS / 4


async def test_handshakes_that_are_never_finished_keep_no_node_out() -> None:
    root, hello = Root(), client_hello()
    async with (
        serving(dummy_services([]), root.issue("m1", "swarm-manager"), limits=PATIENT) as server,
        connected(server, CLIENTS) as strangers,
    ):
        for number, sock in enumerate(strangers):
            sock.send(hello if number % 2 else hello[:20])
        async with dialled(server, root.issue("w1"), timeout=60) as client:
            await client.unary("Dispatcher/Heartbeat", HEARTBEAT)


async def test_only_managers_get_in_while_many_workers_wait_for_their_first_call(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("swarmd.transport.rpc.admission.STARTING_SECONDS", NEVER_SECONDS)
    monkeypatch.setattr("swarmd.transport.rpc.admission.PAUSE_SECONDS_MAX", NEVER_SECONDS)
    monkeypatch.setattr("swarmd.transport.rpc.admission.STARTING_MAX", 1)
    root, addrs = Root(), [f"{MANAGER_IP}:2377"]
    own = root.issue("m1", "swarm-manager")
    async with serving(dummy_services([]), own, limits=PATIENT, manager_addrs=addrs) as server:
        _, starting = await raw_connection(server.port, root.issue("w1"))
        await eventually(lambda: server.clients)
        async with connected(server, 1) as node, connected(server, 1, MANAGER_IP) as manager:
            for sock in node + manager:
                sock.send(client_hello())
            await eventually(lambda: answered(manager))
            assert not answered(node)
            starting.close()
            await eventually(lambda: answered(node))


async def test_after_a_refusal_only_handshakes_with_most_of_their_time_left_begin(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    root, waited, begun = Root(), [0.5, 0.7, 0.5, 0.1], []  # parts of the time for a handshake
    monkeypatch.setattr(
        "swarmd.transport.rpc.listener.seconds_since_data",
        lambda _: waited[len(begun)] * NEVER_SECONDS,
    )
    own = root.issue("m1", "swarm-manager")
    async with serving(dummy_services([]), own, limits=PATIENT) as server:
        for _ in waited:
            reader, writer = await asyncio.open_connection("127.0.0.1", server.port)
            with contextlib.closing(writer):
                writer.write(client_hello())
                begun.append(bool(await reader.read(1)))
    assert begun == [True, False, False, True]
