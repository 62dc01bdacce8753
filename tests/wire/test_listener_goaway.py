"""A manager that sends GOAWAY: its streams may finish, and new calls use a new connection.

Stock managers do this on demotion and on shutdown.
"""

from __future__ import annotations

import asyncio
import contextlib
import gc
import os
from collections.abc import AsyncIterator
from typing import Any

import grpc

from swarmd import api
from swarmd.base.errors import Unavailable
from swarmd.transport.rpc.client import dial
from swarmd.transport.rpc.streams import as_generator
from tests.harness.waiting import eventually
from tests.wire.rpc_kit import (
    HEARTBEAT,
    Root,
    connection_of,
    dialled,
    dummy_services,
    serving,
    tls_proxy,
)
from tests.wire.test_listener_streams import SESSION, Endless


class Backend:
    """A bare gRPC server. It counts heartbeats and ends sessions when the test says so."""

    def __init__(self) -> None:
        self.beats = 0
        self.finish = asyncio.Event()
        self.server = grpc.aio.server()
        self.server.add_generic_rpc_handlers((self,))
        self.port = self.server.add_insecure_port("127.0.0.1:0")

    def service(self, details: Any) -> Any:
        async def beat(raw: bytes, context: Any) -> bytes:
            self.beats += 1
            return b""

        async def session(raw: bytes, context: Any) -> AsyncIterator[bytes]:
            yield api.SessionMessage(session_id="1").SerializeToString()
            await self.finish.wait()
            yield api.SessionMessage(session_id="2").SerializeToString()

        if details.method.endswith("Session"):
            return grpc.unary_stream_rpc_method_handler(session)
        return grpc.unary_unary_rpc_method_handler(beat)


async def test_new_calls_leave_a_manager_that_sent_goaway_and_old_streams_finish() -> None:
    root = Root()
    first, second = Backend(), Backend()
    await first.server.start()
    await second.server.start()
    inner = [first.port]
    async with tls_proxy(root.issue("m1", "swarm-manager"), inner, alpn=True) as port:
        client = await dial(f"127.0.0.1:{port}", root.issue("w1"))
        stream = as_generator(client.server_stream("Dispatcher/Session", SESSION))
        assert (await anext(stream)).session_id == "1"
        await client.unary("Dispatcher/Heartbeat", HEARTBEAT, timeout=5)
        stopping = asyncio.create_task(first.server.stop(20))
        inner[0] = second.port
        await eventually(lambda: not client.connected)
        for _ in range(3):
            await client.unary("Dispatcher/Heartbeat", HEARTBEAT, timeout=5)
        assert (first.beats, second.beats) == (1, 3)
        first.finish.set()
        assert [message.session_id async for message in stream] == ["2"]
        await stopping
        await client.close()
        await second.server.stop(0)


async def test_connections_leave_nothing_behind() -> None:
    """After good, refused and broken connections no descriptors or entries remain."""
    root, foreign = Root(), Root()
    served = Endless()
    services = dummy_services([], {"Dispatcher/Session": served.session})

    async def one(number: int) -> None:
        async with dialled(server, root.issue(f"w{number}")) as client:
            stream = client.server_stream("Dispatcher/Session", SESSION)
            await anext(stream)
            await client.unary("Dispatcher/Heartbeat", HEARTBEAT, timeout=5)
            if number % 2:
                connection_of(client).abort()
        _, writer = await asyncio.open_connection("127.0.0.1", server.port)
        writer.write(b"GET / HTTP/1.1\r\n\r\n")
        writer.close()
        with contextlib.suppress(Unavailable):
            outsider = foreign.issue("w1", roots=root.pem)
            async with dialled(server, outsider) as client:
                await client.unary("Dispatcher/Heartbeat", HEARTBEAT, timeout=5)

    def open_files() -> int:
        gc.collect()
        return len(os.listdir("/proc/self/fd"))

    async with serving(services, root.issue("m1", "swarm-manager")) as server:
        counts = []
        for _ in range(4):
            await asyncio.gather(*(one(number) for number in range(10)))
            await eventually(lambda: not len(server.clients) and not served.open)
            counts.append(open_files())
        await eventually(lambda: open_files() <= counts[0] + 3)  # gRPC's threads close theirs later
        assert not len(server.clients) and not len(server.calls) and not served.open
