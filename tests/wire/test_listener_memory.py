"""A worker's share of a manager's memory: attacks end its connections, honest work does not."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable
from typing import Any, NamedTuple

import pytest

from swarmd import api
from swarmd.transport.rpc.server import Server
from swarmd.transport.rpc.tls import Credentials
from swarmd.worker.agent.execs import OUTPUT_BYTES_MAX
from swarmd.worker.executor.logs import BATCH_BYTES
from tests.harness.fakes import h2peer
from tests.harness.waiting import eventually
from tests.wire.rpc_kit import (
    HEARTBEAT,
    Root,
    calls_in_progress,
    connection_of,
    dialled,
    dummy_services,
    raw_connection,
    serving,
)
from tests.wire.test_listener_leader import Follower

pytestmark = pytest.mark.parametrize("way", ["leader", "follower"])


class Served(NamedTuple):
    leader: Server
    entry: Server  # to which the worker connects
    worker: Credentials


@contextlib.asynccontextmanager
async def served(way: str, handlers: dict[str, Callable[..., Any]]) -> AsyncIterator[Served]:
    root = Root()
    first, second = root.issue("m1", "swarm-manager"), root.issue("m2", "swarm-manager")
    async with (
        serving(dummy_services([], handlers), first) as leader,
        dialled(leader, second) as to_leader,
        serving(dummy_services([]), second, leadership=Follower(to_leader)) as follower,
    ):
        yield Served(leader, leader if way == "leader" else follower, root.issue("w1"))


def assignments_of(size: int) -> Callable[..., Any]:
    async def assignments(request: Any, peer: Any) -> AsyncIterator[api.AssignmentsMessage]:
        yield api.AssignmentsMessage(results_in="x" * size)

    return assignments


async def test_a_worker_that_reads_no_responses_is_disconnected(way: str) -> None:
    async with served(way, {"Dispatcher/Assignments": assignments_of(1 << 20)}) as at:
        reader, writer = await raw_connection(at.entry.port, at.worker)
        calls = (h2peer.call(stream, "Dispatcher/Assignments") for stream in range(1, 64, 2))
        writer.write(h2peer.HELLO + b"".join(calls))  # it never opens its window
        async with asyncio.timeout(60):  # outside, because a TimeoutError is an OSError
            with contextlib.closing(writer), contextlib.suppress(OSError):
                await reader.read()
        await eventually(lambda: not calls_in_progress(at.leader))


async def test_assignments_may_be_larger_than_the_limit(way: str) -> None:
    async with (
        served(way, {"Dispatcher/Assignments": assignments_of(40 << 20)}) as at,
        dialled(at.entry, at.worker) as client,
    ):
        stream = client.server_stream("Dispatcher/Assignments", api.AssignmentsRequest())
        assert [len(message.results_in) async for message in stream] == [40 << 20]


async def test_a_busy_worker_is_slowed_down_and_stays_connected(way: str) -> None:
    """It sends 100 logs, the output of 20 commands and 2 volumes to clients that read late."""
    sizes, count = [2 * BATCH_BYTES] * 100 + [OUTPUT_BYTES_MAX] * 20 + [256 << 10] * 2, 8
    reading, received = asyncio.Event(), 0

    async def publish(requests: AsyncIterator[Any], peer: Any) -> api.PublishLogsResponse:
        nonlocal received
        async for _ in requests:
            received += 1
            await reading.wait()
        return api.PublishLogsResponse()

    async def messages(size: int) -> AsyncIterator[api.PublishLogsMessage]:
        for _ in range(count):
            yield api.PublishLogsMessage(subscription_id="x" * size)

    async with (
        served(way, {"LogBroker/PublishLogs": publish}) as at,
        dialled(at.entry, at.worker) as client,
    ):
        connection = connection_of(client)
        async with asyncio.TaskGroup() as group:
            for size in sizes:
                group.create_task(client.client_stream("LogBroker/PublishLogs", messages(size)))
            await eventually(lambda: received >= 13)  # all that fit if the largest come first
            for _ in range(50):
                await client.unary("Dispatcher/Heartbeat", HEARTBEAT)
            reading.set()
        assert received == count * len(sizes) and not connection.closing


async def test_streams_that_end_inside_a_message_leave_nothing_behind(way: str) -> None:
    """As when the reader of a log goes away. Together they send more than the limit."""

    async def publish(requests: AsyncIterator[Any], peer: Any) -> api.PublishLogsResponse:
        await anext(requests)
        return api.PublishLogsResponse()

    async def messages() -> AsyncIterator[api.PublishLogsMessage]:
        while True:
            yield api.PublishLogsMessage(subscription_id="x" * (400 << 10))

    async with (
        served(way, {"LogBroker/PublishLogs": publish}) as at,
        dialled(at.entry, at.worker) as client,
    ):
        connection = connection_of(client)
        for _ in range(100):
            await client.client_stream("LogBroker/PublishLogs", messages())
        assert not connection.closing


async def test_small_messages_pass_while_large_ones_wait_for_their_readers(way: str) -> None:
    """A terminal works, although nobody reads the volumes that its node exports."""
    stalled: list[Any] = []

    async def publish(requests: AsyncIterator[Any], peer: Any) -> api.PublishLogsResponse:
        async for request in requests:
            if len(request.subscription_id) > 100:
                stalled.append(request)
                await asyncio.Event().wait()
        return api.PublishLogsResponse()

    async def messages(size: int) -> AsyncIterator[api.PublishLogsMessage]:
        for _ in range(20):
            yield api.PublishLogsMessage(subscription_id="x" * size)

    async with (
        served(way, {"LogBroker/PublishLogs": publish}) as at,
        dialled(at.entry, at.worker) as client,
        asyncio.TaskGroup() as group,
    ):
        large = [
            group.create_task(client.client_stream("LogBroker/PublishLogs", messages(256 << 10)))
            for _ in range(16)
        ]
        await eventually(lambda: len(stalled) >= 8)
        await client.client_stream("LogBroker/PublishLogs", messages(100))
        assert len(stalled) < len(large)
        for task in large:
            task.cancel()
