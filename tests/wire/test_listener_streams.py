"""Streams through the server: size, flow control, cancellation, broken connections, shutdown."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections import Counter
from collections.abc import AsyncIterator, Callable
from contextlib import aclosing
from itertools import product
from typing import Any

import pytest

from swarmd import api
from swarmd.api import raftpb
from swarmd.base.aio import Tasks
from swarmd.base.errors import (
    Aborted,
    Code,
    DeadlineExceeded,
    Internal,
    InvariantViolation,
    NotFound,
    SwarmError,
    Unavailable,
)
from swarmd.transport.rpc.client import dial
from swarmd.transport.rpc.peer import ClosedLocally, Disconnected, Peer
from swarmd.transport.rpc.server import Server
from swarmd.transport.rpc.streams import as_generator
from tests.harness.waiting import eventually
from tests.wire.rpc_kit import (
    HEARTBEAT,
    Cluster,
    Root,
    Seen,
    call,
    connection_of,
    dialled,
    dummy_services,
    serving,
)

MIB = 1 << 20
SESSION = api.SessionRequest()


class Endless:
    """A Session handler that runs until it is ended, and records how that happened."""

    def __init__(self) -> None:
        self.open = 0
        self.ended: list[str] = []
        self.sent = 0

    async def session(self, request: Any, peer: Peer) -> AsyncIterator[Any]:
        self.open += 1
        try:
            yield api.SessionMessage(session_id=peer.node_id)
            await asyncio.Event().wait()
        finally:
            self.open -= 1
            self.ended.append(peer.node_id)

    async def flood(self, request: Any, peer: Peer) -> AsyncIterator[Any]:
        self.open += 1
        try:
            while True:
                yield api.SessionMessage(session_id="x" * MIB)
                self.sent += 1
        finally:
            self.open -= 1


@contextlib.asynccontextmanager
async def pair(overrides: dict[str, Callable[..., Any]]) -> AsyncIterator[tuple[Server, Any]]:
    root = Root()
    manager = root.issue("m1", "swarm-manager")
    async with (
        serving(dummy_services([], overrides), manager) as server,
        dialled(server, manager) as client,
    ):
        yield server, client


@pytest.mark.parametrize("megabytes", [1, 16])
async def test_large_responses(megabytes: int) -> None:
    data = bytes(range(256)) * (megabytes * MIB // 256)

    async def certificate(request: Any, peer: Peer) -> Any:
        return api.GetRootCACertificateResponse(certificate=data)

    async with pair({"CA/GetRootCACertificate": certificate}) as (_, client):
        response = await call(client, "CA/GetRootCACertificate", timeout=20)
    assert response.certificate == data


async def test_large_requests_up_to_the_limit() -> None:
    got: list[int] = []

    async def token(request: Any, peer: Peer) -> Any:
        got.append(len(request.token))
        return api.IssueNodeCertificateResponse()

    async with pair({"NodeCA/IssueNodeCertificate": token}) as (_, client):
        request = api.IssueNodeCertificateRequest(token="x" * (8 * MIB - 100))
        await client.unary("NodeCA/IssueNodeCertificate", request, timeout=20)
    assert got == [8 * MIB - 100]


async def test_long_server_stream_arrives_in_order() -> None:
    async def tasks(request: Any, peer: Peer) -> AsyncIterator[Any]:
        for number in range(500):
            yield api.SessionMessage(session_id=f"{number}-" + "x" * 40_000)

    async with pair({"Dispatcher/Session": tasks}) as (_, client):
        got = [m async for m in client.server_stream("Dispatcher/Session", SESSION, timeout=30)]
    assert [message.session_id.partition("-")[0] for message in got] == [
        str(number) for number in range(500)
    ]


async def test_long_client_stream_arrives_in_order() -> None:
    got: list[int] = []

    async def publish(requests: AsyncIterator[Any], peer: Peer) -> Any:
        async for request in requests:
            got.append(int(request.subscription_id))
        return api.PublishLogsResponse()

    async def numbers() -> AsyncIterator[Any]:
        for number in range(1000):
            yield api.PublishLogsMessage(subscription_id=str(number))

    async with pair({"LogBroker/PublishLogs": publish}) as (_, client):
        await client.client_stream("LogBroker/PublishLogs", numbers(), timeout=30)
    assert got == list(range(1000))


async def test_server_may_respond_to_a_client_stream_early() -> None:
    async def publish(requests: AsyncIterator[Any], peer: Peer) -> Any:
        await anext(requests)
        return api.PublishLogsResponse()

    async def endless() -> AsyncIterator[Any]:
        while True:
            yield api.PublishLogsMessage(subscription_id="x")
            await asyncio.sleep(0.01)

    async with pair({"LogBroker/PublishLogs": publish}) as (_, client):
        async with asyncio.timeout(5):
            response = await client.client_stream("LogBroker/PublishLogs", endless())
    assert response == api.PublishLogsResponse()


async def test_server_may_refuse_a_client_stream_early() -> None:
    async def publish(requests: AsyncIterator[Any], peer: Peer) -> Any:
        raise NotFound("unknown subscription ID")

    async def endless() -> AsyncIterator[Any]:
        while True:
            yield api.PublishLogsMessage(subscription_id="x")
            await asyncio.sleep(0.01)

    async with pair({"LogBroker/PublishLogs": publish}) as (_, client):
        async with asyncio.timeout(5):
            with pytest.raises(NotFound, match=r"^unknown subscription ID$"):
                await client.client_stream("LogBroker/PublishLogs", endless())


async def test_a_refusal_is_not_lost_when_it_races_with_a_write() -> None:
    """A write must begin just before the client learns of the refusal, so all moments are tried."""

    async def publish(requests: AsyncIterator[Any], peer: Peer) -> Any:
        raise NotFound("unknown subscription ID")

    async def requests(iterations: int, messages: int) -> AsyncIterator[Any]:
        for _ in range(iterations):
            time.sleep(0.0005)  # noqa: ASYNC251 - gRPC's threads work while the loop is busy
            await asyncio.sleep(0)
        for _ in range(messages):
            yield api.PublishLogsMessage(subscription_id="x")

    errors: Counter[str] = Counter()
    async with pair({"LogBroker/PublishLogs": publish}) as (_, client):
        for iterations, messages in product(range(30), (0, 1, 1, 2, 3)):
            with pytest.raises(SwarmError) as raised:
                await client.client_stream("LogBroker/PublishLogs", requests(iterations, messages))
            errors[str(raised.value)] += 1
    assert errors == {"unknown subscription ID": 150}


async def test_closing_a_stream_ends_its_handler() -> None:
    served = Endless()
    async with pair({"Dispatcher/Session": served.session}) as (_, client):
        async with aclosing(client.server_stream("Dispatcher/Session", SESSION)) as stream:
            assert (await anext(stream)).session_id == "m1"
            assert served.open == 1
        await eventually(lambda: served.open == 0)
        await call(client, "Health/Check", timeout=5)


async def test_hanging_up_ends_all_handlers() -> None:
    served = Endless()
    async with pair({"Dispatcher/Session": served.session}) as (server, client):
        streams = [client.server_stream("Dispatcher/Session", SESSION) for _ in range(3)]
        for stream in streams:
            await anext(stream)
        await client.close()
        await eventually(lambda: served.open == 0)
        with pytest.raises(SwarmError):
            await anext(streams[0])
        with pytest.raises(Unavailable):
            await call(client, "Health/Check")
        assert len(server.calls) == 0


async def test_cancelling_a_call_cancels_its_handler() -> None:
    entered, left = asyncio.Event(), asyncio.Event()

    async def slow(request: Any, peer: Peer) -> Any:
        entered.set()
        try:
            await asyncio.Event().wait()
        finally:
            left.set()

    async with pair({"Health/Check": slow}) as (_, client):
        task = asyncio.create_task(call(client, "Health/Check"))
        await asyncio.wait_for(entered.wait(), 5)
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task
        await asyncio.wait_for(left.wait(), 5)


async def test_deadline_reaches_the_client_and_the_handler() -> None:
    entered, left = asyncio.Event(), asyncio.Event()

    async def slow(request: Any, peer: Peer) -> Any:
        entered.set()
        try:
            await asyncio.Event().wait()
        finally:
            left.set()

    async with pair({"Health/Check": slow}) as (_, client):
        # Connected already, so that the deadline only covers the start of the handler.
        await call(client, "Dispatcher/Heartbeat", timeout=20)
        with pytest.raises(DeadlineExceeded):
            await call(client, "Health/Check", timeout=1.0)
        assert entered.is_set(), "the deadline passed before it got there"
        await asyncio.wait_for(left.wait(), 20)


@pytest.mark.parametrize("how", ["cancelled", "hung up", "oversized"])
async def test_broken_request_stream_never_looks_whole(how: str) -> None:
    begun, over = asyncio.Event(), asyncio.Event()
    outcome: list[str] = []

    async def receive(requests: AsyncIterator[Any], peer: Peer) -> Any:
        try:
            async for _ in requests:
                begun.set()
            outcome.append("whole")
        except asyncio.CancelledError:
            outcome.append("cut")
            raise
        finally:
            over.set()
        return api.StreamRaftMessageResponse()

    async def parts() -> AsyncIterator[Any]:
        message = raftpb.Message(entries=[raftpb.Entry(Data=b"x")])
        yield api.StreamRaftMessageRequest(message=message)
        await begun.wait()
        if how == "oversized":
            message.entries[0].Data = b"x" * (9 * MIB)
            yield api.StreamRaftMessageRequest(message=message)
        await asyncio.Event().wait()

    async with pair({"Raft/StreamRaftMessage": receive}) as (_, client):
        task = asyncio.create_task(client.client_stream("Raft/StreamRaftMessage", parts()))
        await asyncio.wait_for(begun.wait(), 5)
        if how == "cancelled":
            task.cancel()
        elif how == "hung up":
            connection_of(client).abort()
        await asyncio.wait_for(over.wait(), 5)
        task.cancel()
        await asyncio.wait({task})
    assert outcome == ["cut"]


async def test_slow_reader_stops_the_sender() -> None:
    """Flow control works end to end: a caller that does not read costs one message, not all."""
    served = Endless()
    async with pair({"Dispatcher/Session": served.flood}) as (_, client):
        async with aclosing(client.server_stream("Dispatcher/Session", SESSION)) as stream:
            await anext(stream)
            before = -1
            async with asyncio.timeout(20):
                while served.sent != before:
                    before = served.sent
                    await asyncio.sleep(0.3)
            assert served.sent < 40, "the server collects what nobody reads"
            stopped = served.sent
            for _ in range(40):
                await anext(stream)
            assert served.sent > stopped
            await call(client, "Health/Check", timeout=5)
        await eventually(lambda: served.open == 0)


async def test_client_that_reads_no_bytes_at_all_stops_the_sender() -> None:
    served = Endless()
    async with pair({"Dispatcher/Session": served.flood}) as (server, client):
        stream = client.server_stream("Dispatcher/Session", SESSION)
        await anext(stream)
        connection = connection_of(client)
        connection.hold()
        before = -1
        async with asyncio.timeout(20):
            while served.sent != before:
                before = served.sent
                await asyncio.sleep(0.3)
        assert served.sent < 40
        async with dialled(server, client.credentials) as other:
            await call(other, "Health/Check", timeout=5)
        connection.abort()
        await eventually(lambda: served.open == 0)
        await as_generator(stream).aclose()


async def test_error_ends_a_stream_after_its_messages() -> None:
    async def session(request: Any, peer: Peer) -> AsyncIterator[Any]:
        yield api.SessionMessage(session_id="1")
        raise Aborted("dispatcher is stopped")

    got: list[str] = []
    async with pair({"Dispatcher/Session": session}) as (_, client):
        with pytest.raises(Aborted, match=r"^dispatcher is stopped$"):
            async for message in client.server_stream("Dispatcher/Session", SESSION, timeout=5):
                got.append(message.session_id)
    assert got == ["1"]


@pytest.mark.parametrize("code", [code for code in Code if code is not Code.OK])
async def test_every_error_code_crosses_the_wire(code: Code) -> None:
    async def fail(request: Any, peer: Peer) -> Any:
        error = SwarmError("größer\nthan 'life' 100%")
        error.code = code
        raise error

    async with pair({"Health/Check": fail}) as (_, client):
        with pytest.raises(SwarmError) as got:
            await call(client, "Health/Check", timeout=5)
    assert got.value.code == code
    assert got.value.message == "größer\nthan 'life' 100%"


async def test_unexpected_errors_are_logged_once_and_not_told(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def fail(request: Any, peer: Peer) -> Any:
        raise KeyError("inner detail")

    async with pair({"Health/Check": fail}) as (_, client):
        with pytest.raises(Internal, match=r"^internal error in Health/Check$"):
            await call(client, "Health/Check", timeout=5)
    (record,) = [item for item in caplog.records if item.levelname == "ERROR"]
    assert record.exc_info is not None and "inner detail" in str(record.exc_info[1])


async def test_something_cancelled_inside_a_handler_gives_a_response() -> None:
    async def waits(request: Any, peer: Peer) -> Any:
        future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        future.cancel()
        await future

    async with pair({"Health/Check": waits}) as (_, client):
        with pytest.raises(SwarmError) as error:
            await asyncio.wait_for(call(client, "Health/Check"), 5)
    assert error.value.code == Code.CANCELLED


async def test_very_long_error_text_still_arrives() -> None:
    async def fail(request: Any, peer: Peer) -> Any:
        raise NotFound("x" * 100_000)

    async with pair({"Health/Check": fail}) as (_, client):
        with pytest.raises(NotFound) as got:
            await call(client, "Health/Check", timeout=5)
    assert len(got.value.message) == 4096


async def test_broken_invariant_ends_the_server() -> None:
    async def fail(request: Any, peer: Peer) -> Any:
        raise InvariantViolation("two leaders in one term")

    root = Root()
    manager = root.issue("m1", "swarm-manager")
    server = Server(dummy_services([], {"Health/Check": fail}), lambda: manager, Cluster(), None)
    ready = asyncio.Event()
    task = asyncio.create_task(server.run(ready, ["127.0.0.1:0"]))
    await ready.wait()
    async with dialled(server, manager) as client:
        with pytest.raises(SwarmError):
            await call(client, "Health/Check", timeout=5)
        await asyncio.wait({task}, timeout=5)
    assert task.done()
    error = task.exception()
    assert isinstance(error, InvariantViolation)


async def test_shutdown_ends_endless_streams_at_once() -> None:
    served = Endless()
    root = Root()
    manager = root.issue("m1", "swarm-manager")
    services = dummy_services([], {"Dispatcher/Session": served.session})
    server = Server(services, lambda: manager, Cluster(), None)
    ready = asyncio.Event()
    async with Tasks() as tasks:
        running = tasks.spawn(server.run(ready, ["127.0.0.1:0"], grace=60.0), "server")
        await ready.wait()
        clients = [await dial(f"127.0.0.1:{server.port}", manager) for _ in range(4)]
        streams = [
            client.server_stream("Dispatcher/Session", SESSION)
            for client in clients
            for _ in range(25)
        ]
        for stream in streams:
            await anext(stream)
        assert served.open == 100
        running.cancel()
        await asyncio.wait({running}, timeout=20)  # a third of the grace period, also under load
        assert running.cancelled()
        assert served.open == 0 and len(server.clients) == 0
        for stream in streams:
            with pytest.raises(Unavailable):
                await anext(stream)
        with pytest.raises(Unavailable):
            await call(clients[0], "Health/Check", timeout=5)
        for client in clients:
            await client.close()


async def test_shutdown_lets_short_calls_finish() -> None:
    entered, go = asyncio.Event(), asyncio.Event()

    async def slow(request: Any, peer: Peer) -> Any:
        entered.set()
        await go.wait()
        return api.HealthCheckResponse()

    root = Root()
    manager = root.issue("m1", "swarm-manager")
    server = Server(dummy_services([], {"Health/Check": slow}), lambda: manager, Cluster(), None)
    ready = asyncio.Event()
    async with Tasks() as tasks:
        running = tasks.spawn(server.run(ready, ["127.0.0.1:0"], grace=5.0), "server")
        await ready.wait()
        async with dialled(server, manager) as client:
            response = asyncio.create_task(call(client, "Health/Check", timeout=5))
            await entered.wait()
            running.cancel()
            await asyncio.sleep(0.1)
            go.set()
            assert await response == api.HealthCheckResponse()
            await asyncio.wait({running}, timeout=3)
            assert running.done()


async def test_streams_are_ended_by_choice() -> None:
    served = Endless()
    root = Root()
    services = dummy_services([], {"Dispatcher/Session": served.session})
    async with (
        serving(services, root.issue("m1", "swarm-manager")) as server,
        dialled(server, root.issue("w1")) as one,
        dialled(server, root.issue("w2")) as two,
    ):
        first = one.server_stream("Dispatcher/Session", SESSION)
        second = two.server_stream("Dispatcher/Session", SESSION)
        await anext(first)
        await anext(second)
        ended = server.end_streams(
            lambda method, peer: peer.node_id == "w1", Aborted("dispatcher is stopped")
        )
        assert ended == 1
        with pytest.raises(Aborted, match=r"^dispatcher is stopped$"):
            await anext(first)
        assert served.ended == ["w1"] and served.open == 1
        await one.unary("Dispatcher/Heartbeat", HEARTBEAT, timeout=5)
        await second.aclose()


async def test_a_client_connects_again_after_its_manager_came_back() -> None:
    root = Root()
    manager = root.issue("m1", "swarm-manager")
    seen: list[Seen] = []
    async with serving(dummy_services(seen), manager) as server:
        port = server.port
        client = await dial(f"127.0.0.1:{port}", root.issue("w1"))
        await client.unary("Dispatcher/Heartbeat", HEARTBEAT, timeout=5)
        assert client.connected
    with pytest.raises(Unavailable, match="connection error"):
        await client.unary("Dispatcher/Heartbeat", HEARTBEAT, timeout=5)
    assert not client.connected
    async with serving(dummy_services(seen), manager, listen=f"127.0.0.1:{port}"):
        await client.unary("Dispatcher/Heartbeat", HEARTBEAT, timeout=5)
        assert client.connected
        await asyncio.gather(
            *(client.unary("Dispatcher/Heartbeat", HEARTBEAT, timeout=5) for _ in range(50))
        )
        await client.close()
        await client.close()
    assert len(seen) == 52


class Gate:
    """A Heartbeat handler that answers when the test allows it."""

    def __init__(self) -> None:
        self.asked = asyncio.Event()
        self.open = asyncio.Event()

    async def heartbeat(self, request: Any, peer: Peer) -> Any:
        self.asked.set()
        await self.open.wait()
        return api.HeartbeatResponse()


async def test_a_retired_connection_ends_with_its_last_call() -> None:
    gate, served = Gate(), Endless()
    handlers = {"Dispatcher/Heartbeat": gate.heartbeat, "Dispatcher/Session": served.session}
    async with pair(handlers) as (_, client), asyncio.timeout(20):
        stream = client.server_stream("Dispatcher/Session", SESSION)
        await anext(stream)
        async with Tasks() as tasks:
            response = tasks.spawn(client.unary("Dispatcher/Heartbeat", HEARTBEAT), "beat")
            await gate.asked.wait()
            await client.retire()
            gate.open.set()
            assert await response == api.HeartbeatResponse()
        assert client.connected and served.open == 1, "the stream goes on"
        await as_generator(stream).aclose()
        assert not client.connected
        with pytest.raises(Disconnected):
            await client.unary("Dispatcher/Heartbeat", HEARTBEAT)


async def test_retiring_an_idle_connection_closes_it() -> None:
    async with pair({}) as (_, client):
        await client.unary("Dispatcher/Heartbeat", HEARTBEAT, timeout=5)
        await client.retire()
        assert not client.connected


async def test_a_call_closed_under_says_so() -> None:
    gate = Gate()
    async with (
        pair({"Dispatcher/Heartbeat": gate.heartbeat}) as (_, client),
        asyncio.timeout(20),
    ):

        async def refused() -> SwarmError:
            with pytest.raises(ClosedLocally) as caught:
                await client.unary("Dispatcher/Heartbeat", HEARTBEAT)
            return caught.value

        async with Tasks() as tasks:
            ended = tasks.spawn(refused(), "beat")
            await gate.asked.wait()
            await client.close()
            error = await ended
    assert (error.code, error.message) == (1, "grpc: the client connection is closing")
