"""No connection outlives the manager port."""

from __future__ import annotations

import asyncio
import socket

from swarmd.transport.rpc.server import Limits, Server
from tests.harness.fakes import h2peer
from tests.harness.waiting import eventually
from tests.wire.rpc_kit import Cluster, Root, calls_in_progress, dummy_services, raw_connection
from tests.wire.test_listener_limits import ended, served


async def test_not_after_a_second_cancellation() -> None:
    root, ready = Root(), asyncio.Event()
    own = root.issue("m1", "swarm-manager")
    server = Server(dummy_services([]), lambda: own, Cluster(), None)
    running = asyncio.create_task(server.run(ready, ["127.0.0.1:0"], grace=3600))
    await ready.wait()
    reader, writer = await raw_connection(server.port, root.issue("w1"))
    writer.write(h2peer.HELLO + h2peer.headers(1, "Dispatcher/Heartbeat"))
    await eventually(lambda: calls_in_progress(server))
    running.cancel()
    await eventually(lambda: not server.clients)  # it waits for the call now
    running.cancel()
    await ended(reader)
    await asyncio.wait([running])
    writer.close()


async def test_not_one_that_is_accepted_as_the_port_closes() -> None:
    async with served(Limits(handshake_seconds=60)) as at:
        front = at.server._listener
    assert front is not None
    ours, theirs = socket.socketpair()
    await asyncio.get_running_loop().connect_accepted_socket(front._accept, ours)
    reader, writer = await asyncio.open_connection(sock=theirs)
    assert await ended(reader) == b""
    writer.close()
