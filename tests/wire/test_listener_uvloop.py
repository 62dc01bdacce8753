"""One test of each connection feature on uvloop, the event loop used in production."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from contextlib import aclosing
from typing import Any

import pytest
import uvloop

from swarmd import api
from swarmd.base.errors import ResourceExhausted, Unavailable
from swarmd.transport.rpc.limits import Limits
from swarmd.transport.rpc.tls import Credentials
from tests.harness.waiting import eventually
from tests.wire.rpc_kit import (
    HEARTBEAT,
    Root,
    Seen,
    call,
    connection_of,
    dialled,
    dummy_services,
    serving,
)
from tests.wire.test_listener_streams import SESSION, Endless


def on_uvloop(work: Coroutine[Any, Any, None]) -> None:
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(work)


async def everything() -> None:
    root, foreign, new = Root(), Root(), Root()
    served = Endless()
    seen: list[Seen] = []
    data = b"x" * (16 << 20)

    async def certificate(request: Any, peer: Any) -> Any:
        return api.GetRootCACertificateResponse(certificate=data)

    services = dummy_services(
        seen, {"Dispatcher/Session": served.session, "CA/GetRootCACertificate": certificate}
    )
    current = [root.issue("m1", "swarm-manager")]
    # A server of its own, since good handshakes could miss this limit on a busy machine.
    async with serving(services, current[0], limits=Limits(handshake_seconds=0.1)) as server:
        reader, writer = await asyncio.open_connection("127.0.0.1", server.port)
        assert await asyncio.wait_for(reader.read(), 5) == b"", "silent clients are cut off"
        writer.close()
    async with serving(services, lambda: current[0]) as server:
        async with dialled(server, Credentials(None)) as nobody:
            with pytest.raises(ResourceExhausted):
                await call(nobody, "CA/GetRootCACertificate")
        async with dialled(server, Credentials(root.pem)) as nobody:
            assert (await call(nobody, "CA/GetRootCACertificate")).certificate == data
        async with dialled(server, root.issue("w1")) as client:
            await client.unary("Dispatcher/Heartbeat", HEARTBEAT, timeout=5)
            async with aclosing(client.server_stream("Dispatcher/Session", SESSION)) as stream:
                await anext(stream)
            await eventually(lambda: served.open == 0)
            await call(client, "LogBroker/PublishLogs", timeout=5)
            big = api.UpdateTaskStatusRequest(session_id="x" * (9 << 20))
            with pytest.raises(ResourceExhausted):
                await client.unary("Dispatcher/UpdateTaskStatus", big, timeout=5)
            await client.unary("Dispatcher/Heartbeat", HEARTBEAT, timeout=5)
        with pytest.raises(Unavailable):
            async with dialled(server, foreign.issue(roots=root.pem)) as outsider:
                await outsider.unary("Dispatcher/Heartbeat", HEARTBEAT, timeout=5)
        renewed = new.issue("m1", "swarm-manager", chain=root.cross(new), roots=root.pem)
        current[0] = renewed
        async with dialled(server, root.issue("w2")) as client:
            stream = client.server_stream("Dispatcher/Session", SESSION)
            await anext(stream)
    assert served.open == 0
    assert {item.peer.node_id for item in seen} == {"w1"}


def test_the_whole_path_on_uvloop() -> None:
    on_uvloop(everything())


def test_slow_reader_stops_the_sender_on_uvloop() -> None:
    async def work() -> None:
        served = Endless()
        root = Root()
        services = dummy_services([], {"Dispatcher/Session": served.flood})
        async with (
            serving(services, root.issue("m1", "swarm-manager")) as server,
            dialled(server, root.issue("w1")) as client,
        ):
            async with aclosing(client.server_stream("Dispatcher/Session", SESSION)) as stream:
                await anext(stream)
                connection_of(client).hold()
                before = -1
                async with asyncio.timeout(20):
                    while served.sent != before:
                        before = served.sent
                        await asyncio.sleep(0.3)
                assert served.sent < 40, "the server collects what nobody reads"
                connection_of(client).release()
                for _ in range(60):
                    await anext(stream)
            await eventually(lambda: served.open == 0)

    on_uvloop(work())
