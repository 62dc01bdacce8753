"""Calls of a manager to itself: access checks, roles, timeouts, errors, streams, cancellation."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import aclosing
from typing import Any

import pytest

from swarmd import api
from swarmd.base.errors import (
    Aborted,
    Code,
    DeadlineExceeded,
    Internal,
    InvariantViolation,
    NotFound,
    PermissionDenied,
    SwarmError,
    Unimplemented,
)
from swarmd.transport.rpc import methods
from swarmd.transport.rpc.inprocess import InProcess
from swarmd.transport.rpc.peer import Peer, RpcClient
from swarmd.transport.rpc.streams import ActiveCalls, as_generator
from tests.harness.virtual import run_virtual
from tests.wire.rpc_kit import Seen, call, dummy_services

pytestmark = pytest.mark.virtual_time

LOCAL = Peer("m1", "c", ("swarm-manager",), "192.0.2.1:2377", local=True)


def local(overrides: dict[str, Any] | None = None, seen: list[Seen] | None = None) -> RpcClient:
    return InProcess(dummy_services([] if seen is None else seen, overrides), LOCAL, None)


async def test_everything_the_control_socket_offers_is_open_to_the_node_itself() -> None:
    seen: list[Seen] = []
    client = local(seen=seen)
    offered = [method for method in methods.table().values() if method.in_process]
    for method in offered:
        assert isinstance(await call(client, method.short, timeout=5), method.response)
    assert [item.method for item in seen] == [method.short for method in offered]
    assert {item.peer for item in seen} == {LOCAL}
    await client.close()


@pytest.mark.parametrize("short", ["Raft/ProcessRaftMessage", "RaftMembership/Join"])
async def test_raft_is_not_on_the_control_socket(short: str) -> None:
    with pytest.raises(Unimplemented):
        await call(local(), short)


@pytest.mark.parametrize("method", methods.table().values(), ids=lambda method: method.short)
async def test_other_peers_need_their_roles(method: methods.Method) -> None:
    services = dummy_services([])
    for peer in (
        Peer(),
        Peer("w", "c", ("swarm-worker",)),
        Peer("m", "c", ("swarm-manager",)),
    ):
        client = InProcess(services, peer, None)
        if method.insecure or set(peer.roles) & set(method.roles):
            await call(client, method.short)
        else:
            with pytest.raises(PermissionDenied, match="unauthorized peer role"):
                await call(client, method.short)


@pytest.mark.parametrize("short", ["Health/Check", "Control/ListNodes", "Watch/Watch"])
async def test_deadline(short: str) -> None:
    left = asyncio.Event()

    async def slow(request: Any, peer: Peer) -> Any:
        try:
            await asyncio.Event().wait()
        finally:
            left.set()

    async def slow_stream(request: Any, peer: Peer) -> AsyncIterator[Any]:
        await slow(request, peer)
        yield

    handler = slow_stream if methods.find(short).server_streaming else slow
    with pytest.raises(DeadlineExceeded, match=r"^context deadline exceeded$"):
        await call(local({short: handler}), short, timeout=0.05)
    assert left.is_set()


def test_each_of_several_calls_ends_at_its_own_deadline() -> None:
    async def slow(request: Any, peer: Peer) -> Any:
        await asyncio.sleep(7)
        return api.HealthCheckResponse()

    async def ends(begin: float, timeout: float) -> tuple[float, bool]:
        await asyncio.sleep(begin)
        now = asyncio.get_running_loop().time
        begun = now()
        try:
            await call(client, "Health/Check", timeout=timeout)
        except DeadlineExceeded:
            return round(now() - begun, 3), False
        await asyncio.sleep(100)  # a call that has ended in time is never cancelled
        return round(now() - begun - 100, 3), True

    async def test() -> None:
        plans = [(0, 20), (1, 5), (2, 1), (2, 1), (3, 0), (15, 6), (40, 2)]
        found = await asyncio.gather(*(ends(*plan) for plan in plans))
        assert found == [(min(limit, 7), limit > 7) for _, limit in plans]

    client = local({"Health/Check": slow})
    run_virtual(test())


async def test_a_cancelled_caller_ends_cancelled_whatever_its_deadline() -> None:
    waiting = asyncio.Event()

    async def slow(request: Any, peer: Peer) -> Any:
        waiting.set()
        await asyncio.Event().wait()

    asked = call(local({"Health/Check": slow}), "Health/Check", timeout=3600)
    task = asyncio.ensure_future(asked)
    await waiting.wait()
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task


async def test_a_deadline_and_a_cancellation_at_once_are_a_cancellation() -> None:
    async def slow(request: Any, peer: Peer) -> Any:
        try:
            await asyncio.Event().wait()
        finally:
            task.cancel()

    task = asyncio.ensure_future(call(local({"Health/Check": slow}), "Health/Check", timeout=0.02))
    with pytest.raises(asyncio.CancelledError):
        await task


async def test_a_response_at_the_deadline_arrives() -> None:
    async def stubborn(request: Any, peer: Peer) -> Any:
        try:
            await asyncio.Event().wait()
        except asyncio.CancelledError:
            return api.HealthCheckResponse(status=api.HealthCheckResponse.ServingStatus.SERVING)

    response = await call(local({"Health/Check": stubborn}), "Health/Check", timeout=0.02)
    assert response.status == api.HealthCheckResponse.ServingStatus.SERVING
    task = asyncio.current_task()
    assert task is not None
    assert task.cancelling() == 0


async def test_errors_pass_and_surprises_are_logged_once(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def known(request: Any, peer: Peer) -> Any:
        raise NotFound("node x not found")

    async def surprise(request: Any, peer: Peer) -> Any:
        raise KeyError("inner")

    async def own_timeout(request: Any, peer: Peer) -> Any:
        raise TimeoutError("of something else")

    async def bug(request: Any, peer: Peer) -> Any:
        raise InvariantViolation("two leaders")

    client = local(
        {
            "Control/GetNode": known,
            "Control/GetTask": surprise,
            "Control/GetCluster": own_timeout,
            "Control/GetService": bug,
        }
    )
    with pytest.raises(NotFound, match=r"^node x not found$"):
        await call(client, "Control/GetNode")
    with pytest.raises(InvariantViolation):
        await call(client, "Control/GetService")
    assert not caplog.records
    for short in ("Control/GetTask", "Control/GetCluster"):
        with pytest.raises(Internal, match=f"^internal error in {short}$"):
            await call(client, short, timeout=5)
    assert len(caplog.records) == 2


async def test_something_cancelled_inside_a_handler_is_not_our_cancellation() -> None:
    async def waits(request: Any, peer: Peer) -> Any:
        future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        future.cancel()
        await future

    with pytest.raises(SwarmError) as error:
        await call(local({"Control/GetNode": waits}), "Control/GetNode")
    assert error.value.code == Code.CANCELLED


async def test_closing_a_stream_closes_the_handler() -> None:
    closed = asyncio.Event()

    async def watch(request: Any, peer: Peer) -> AsyncIterator[Any]:
        try:
            while True:
                yield api.WatchMessage()
        finally:
            closed.set()

    stream = local({"Watch/Watch": watch}).server_stream("Watch/Watch", api.WatchRequest())
    async with aclosing(as_generator(stream)) as messages:
        await anext(messages)
        await anext(messages)
        assert not closed.is_set()
    assert closed.is_set()


async def test_handlers_may_return_plain_iterators() -> None:
    class Three:
        def __init__(self) -> None:
            self.left = 3

        def __aiter__(self) -> Three:
            return self

        async def __anext__(self) -> Any:
            if not self.left:
                raise StopAsyncIteration
            self.left -= 1
            return api.WatchMessage()

    client = local({"Watch/Watch": lambda request, peer: Three()})
    stream = client.server_stream("Watch/Watch", api.WatchRequest())
    assert len([message async for message in stream]) == 3


async def test_client_stream_is_handed_over_message_by_message() -> None:
    got: list[str] = []

    async def publish(requests: AsyncIterator[Any], peer: Peer) -> Any:
        async for request in requests:
            got.append(request.subscription_id)
        return api.PublishLogsResponse()

    async def two() -> AsyncIterator[Any]:
        yield api.PublishLogsMessage(subscription_id="1")
        yield api.PublishLogsMessage(subscription_id="2")

    await local({"LogBroker/PublishLogs": publish}).client_stream("LogBroker/PublishLogs", two())
    assert got == ["1", "2"]


async def test_ending_a_call_turns_its_cancellation_into_the_error() -> None:
    calls = ActiveCalls()
    session = methods.find("Dispatcher/Session")
    cleaned = asyncio.Event()

    async def work() -> None:
        with calls.ending(session, Peer("w1")):
            try:
                await asyncio.Event().wait()
            finally:
                cleaned.set()

    task = asyncio.create_task(work())
    await asyncio.sleep(0)
    assert calls.end(lambda method, peer: peer.node_id == "w2", Aborted("no")) == 0
    assert calls.end(lambda method, peer: peer.node_id == "w1", Aborted("stopped")) == 1
    assert calls.end(lambda method, peer: True, Aborted("twice")) == 0
    with pytest.raises(Aborted, match=r"^stopped$"):
        await task
    assert cleaned.is_set() and len(calls) == 0
    assert task.cancelling() == 0


async def test_real_cancellation_stays_cancellation() -> None:
    calls = ActiveCalls()

    async def work() -> None:
        with calls.ending(methods.find("Dispatcher/Session"), Peer()):
            await asyncio.Event().wait()

    first, second = asyncio.create_task(work()), asyncio.create_task(work())
    await asyncio.sleep(0)
    first.cancel()
    calls.end(lambda method, peer: True, Aborted("stopped"))
    second.cancel()
    for task in (first, second):
        with pytest.raises(asyncio.CancelledError):
            await task
    assert len(calls) == 0
