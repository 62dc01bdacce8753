"""Limits for each node, so that one node cannot slow the dispatcher down for the others."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator

import pytest

from swarmd import api
from swarmd.base import limits
from swarmd.base.aio import Tasks
from swarmd.base.errors import InvalidArgument, ResourceExhausted
from swarmd.cluster.store import edit
from swarmd.manager.dispatcher import budgets, dispatcher, hub, leaderstate, sessions, writes
from tests.harness.manager.localstore import RpcClient
from tests.harness.virtual import run_virtual
from tests.unit.manager.dispatcher.test_service import N, S, World, a_node, a_task, named, soon

pytestmark = pytest.mark.virtual_time


@pytest.fixture
def world() -> World:
    return World()


def swollen(node: api.Node, spare: int = 100) -> api.Node:
    """Return a node that nearly fills a log entry, as a stock leader may have stored it."""
    node.description.hostname = "x" * (limits.ENTRY_BYTES_MAX - node.ByteSize() - spare)
    return node


async def test_a_description_that_would_fill_an_entry_is_refused(world: World) -> None:
    async with world.leading():
        stream = world.session("a", hostname="x" * writes.DESCRIPTION_BYTES_MAX)
        with pytest.raises(InvalidArgument, match=r"node description of \d+ bytes is larger than"):
            await soon(stream)
        assert not world.node("a").HasField("description")
        stream, _ = await world.register("a", hostname="x" * 200_000)
        await stream.aclose()


async def test_a_node_that_fills_an_entry_does_not_end_the_leadership(
    world: World, caplog: pytest.LogCaptureFixture
) -> None:
    world.put(swollen(a_node("big", N.READY)), a_node("small", N.READY))
    async with world.leading():
        assert world.node("big").status.state == N.READY
        assert world.node("small").status.state == N.UNKNOWN
        assert "node big is too large to be written, its state stays" in caplog.messages


async def test_a_node_that_fills_an_entry_does_not_hide_that_others_are_down(
    world: World, caplog: pytest.LogCaptureFixture
) -> None:
    async with world.leading():
        streams = [(await world.register(id))[0] for id in ("a", "b")]
        world.committer.write(lambda tx: tx.update(swollen(edit(world.node("a")), spare=20)))
        await world.pass_seconds(20)
        assert world.node("b").status.state == N.DOWN
        caplog.clear()
        await world.leader_state.flush()
        assert not caplog.messages, "said once"
        for stream in streams:
            await stream.aclose()


async def test_volumes_that_are_not_the_nodes_are_not_queued(world: World) -> None:
    volume = api.Volume(id="v", spec=named(api.VolumeSpec, "v"))
    volume.publish_status.add(node_id="b", state=api.VolumePublishStatus.PENDING_NODE_UNPUBLISH)
    world.put(volume)
    async with world.leading():
        stream, message = await world.register("a")
        request = api.UpdateVolumeStatusRequest(session_id=message.session_id)
        request.updates.add(id="v", unpublished=True)
        for number in range(1000):
            request.updates.add(id=f"{number}", unpublished=True)
        await world.dispatcher.update_volume_status(request, RpcClient("a"))
        assert not world.leader_state._unpublished
        await stream.aclose()


async def test_a_call_with_too_many_updates_is_refused_before_they_are_read(world: World) -> None:
    async with world.leading():
        stream, message = await world.register("a")
        tasks = api.UpdateTaskStatusRequest(session_id=message.session_id)
        volumes = api.UpdateVolumeStatusRequest(session_id=message.session_id)
        for _ in range(budgets.UPDATES_PER_CALL_MAX):
            tasks.updates.add()
        await world.dispatcher.update_task_status(tasks, RpcClient("a"))
        tasks.updates.add()
        volumes.updates.extend(api.UpdateVolumeStatusRequest(updates=[{}] * 1025).updates)
        with pytest.raises(ResourceExhausted, match="more than 1024 updates"):
            await world.dispatcher.update_task_status(tasks, RpcClient("a"))
        with pytest.raises(ResourceExhausted, match="more than 1024 updates"):
            await world.dispatcher.update_volume_status(volumes, RpcClient("a"))
        await stream.aclose()


async def test_a_node_that_reports_without_pause_is_refused_for_a_while(world: World) -> None:
    async with world.leading():
        stream, message = await world.register("a")
        other, others = await world.register("b")
        request = api.UpdateTaskStatusRequest(session_id=message.session_id, updates=[{}] * 1000)
        for _ in range(budgets.UPDATES_BURST // 1000):
            await world.dispatcher.update_task_status(request, RpcClient("a"))
        with pytest.raises(ResourceExhausted, match="too many updates"):
            await world.dispatcher.update_task_status(request, RpcClient("a"))
        await world.report("b", others.session_id)
        world.clock.advance(1)
        await world.dispatcher.update_task_status(request, RpcClient("a"))
        await stream.aclose()
        await other.aclose()


async def test_a_node_that_changes_its_description_all_the_time_waits(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(budgets, "DESCRIPTIONS_PER_SECOND", 100)
    async with Tasks() as tasks, world.leading():
        stream, message = await world.register("a")
        for number in range(budgets.DESCRIPTIONS_BURST):  # as many root rotations in a row do
            await stream.aclose()
            stream, again = await world.register("a", message.session_id, hostname=f"h{number}")
            assert again.session_id == message.session_id
        await stream.aclose()
        late = tasks.spawn(world.register("a", message.session_id, hostname="late"), "late")
        other, _ = await world.register("b")
        assert not late.done() and world.node("a").description.hostname != "late"
        world.clock.advance(1)
        stream, _ = await late
        assert world.node("a").description.hostname == "late"
        await stream.aclose()
        await other.aclose()


async def test_reports_beyond_a_nodes_share_of_the_log_wait_and_the_last_one_counts(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(budgets, "REPORT_BYTES_BURST", 1000)
    monkeypatch.setattr(budgets, "REPORT_BYTES_PER_SECOND", 100)
    world.put(a_task("mine"), a_task("theirs", "b"))
    async with world.leading():
        stream, message = await world.register("a")
        other, others = await world.register("b")
        before = world.committer.commits
        for number in range(200):
            request = api.UpdateTaskStatusRequest(session_id=message.session_id)
            status = api.TaskStatus(state=S.RUNNING, message=f"{number}")
            request.updates.add(task_id="mine", status=status)
            await world.dispatcher.update_task_status(request, RpcClient("a"))
            await world.leader_state.flush()
        assert world.committer.commits - before < 30
        await world.report("b", others.session_id, theirs=S.RUNNING)
        await world.leader_state.flush()
        assert world.task("theirs").status.state == S.RUNNING
        assert world.task("mine").status.message != "199"
        await world.pass_seconds(10)
        assert world.task("mine").status.message == "199"
        await stream.aclose()
        await other.aclose()


def test_many_reports_that_wait_for_their_nodes_share_are_not_tried_without_a_pause(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(budgets, "REPORT_BYTES_BURST", 1)
    monkeypatch.setattr(leaderstate, "REPORTS_MAX", 2)

    async def main() -> int:
        world, flushes = World(), 0
        ids = [f"t{number}" for number in range(4)]
        world.put(*map(a_task, ids))
        async with world.leading():
            stream, message = await world.register("a")
            flush = world.leader_state.flush

            async def count() -> None:
                nonlocal flushes
                flushes += 1
                assert flushes < 100, "nothing else gets a turn"
                await flush()

            monkeypatch.setattr(world.leader_state, "flush", count)
            await world.report("a", message.session_id, **dict.fromkeys(ids, S.RUNNING))
            await asyncio.sleep(1)
            await stream.aclose()
        return flushes

    assert run_virtual(main()) <= 11


async def test_a_node_has_so_many_unread_streams_and_no_more(world: World) -> None:
    async with world.leading():
        stream, message = await world.register("a")
        streams = [stream]
        for _ in range(hub.STREAMS_PER_NODE_MAX):
            streams.append(world.assignments("a", message.session_id))
            await soon(streams[-1])
        with pytest.raises(ResourceExhausted):
            await soon(world.assignments("a", message.session_id))
        await streams.pop().aclose()
        streams.append(world.assignments("a", message.session_id))
        await soon(streams[-1])
        other, _ = await world.register("b")
        for stream in (*streams, other):
            await stream.aclose()


async def test_a_new_stream_of_a_node_ends_the_one_before(world: World) -> None:
    async with world.leading():
        stream, message = await world.register("a")
        for _ in range(3 * hub.STREAMS_PER_NODE_MAX):
            old = world.assignments("a", message.session_id)
            await soon(old)
            new = world.assignments("a", message.session_id)
            await soon(new)
            with pytest.raises(InvalidArgument, match="session invalid"):
                await soon(old)
            await new.aclose()
        await stream.aclose()


async def test_a_description_with_thousands_of_small_items_is_refused(world: World) -> None:
    async with world.leading():
        message = api.SessionRequest()
        for number in range(writes.DESCRIPTION_ITEMS_MAX // 2):
            named = api.NamedGenericResource(kind="gpu", value=f"{number}")
            message.description.resources.generic.add(named_resource_spec=named)
            message.description.engine.plugins.add()
        writes.check_description(message.description)
        message.description.engine.labels["one"] = "more"
        with pytest.raises(InvalidArgument, match="4097 resources, plugins and labels"):
            await soon(world.dispatcher.session(message, RpcClient("a")))


def test_the_topology_of_a_storage_plugin_counts_as_labels() -> None:
    description = api.NodeDescription()
    segments = description.csi_info.add().accessible_topology.segments
    segments.update({str(number): "" for number in range(writes.DESCRIPTION_ITEMS_MAX)})
    with pytest.raises(InvalidArgument, match="4097 resources, plugins and labels"):
        writes.check_description(description)


def test_a_status_with_thousands_of_empty_ports_loses_them() -> None:
    status = api.TaskStatus(state=S.RUNNING, message="started")
    status.port_status.ports.extend([api.PortConfig()] * writes.STATUS_PORTS_MAX)
    assert writes.shortened(status) == status
    status.port_status.ports.add()
    assert writes.shortened(status) == api.TaskStatus(
        timestamp=status.timestamp, state=S.RUNNING, message="started"
    )


def test_a_status_that_waits_is_no_part_of_its_request() -> None:
    request = api.UpdateTaskStatusRequest()
    status = request.updates.add(status=api.TaskStatus(state=S.RUNNING)).status
    waiting = writes.shortened(status)
    status.Clear()
    assert waiting.state == S.RUNNING


def test_a_status_cannot_hide_its_size_in_unknown_fields_of_its_time() -> None:
    plain = api.TaskStatus(state=S.RUNNING)
    plain.timestamp.FromNanoseconds(1_000_000_002)
    status = api.TaskStatus(state=S.RUNNING, timestamp=plain.timestamp)
    status.timestamp.MergeFromString(b"\x78\x00" * writes.STATUS_BYTES_MAX)
    assert writes.shortened(status).SerializeToString() == plain.SerializeToString()


@pytest.mark.parametrize("crowded", [False, True])
def test_in_a_crowded_swarm_nodes_get_new_tasks_one_after_the_other(
    monkeypatch: pytest.MonkeyPatch, crowded: bool
) -> None:
    monkeypatch.setattr(sessions, "HEARTBEATS_PER_SECOND_MAX", 0.1 if crowded else 400)

    async def main() -> list[float]:
        world, loop = World(), asyncio.get_running_loop()
        told: list[float] = []
        async with world.leading(), contextlib.AsyncExitStack() as stack:
            streams = []
            for node in ("a", "b"):
                session, message = await world.register(node)
                streams.append(world.assignments(node, message.session_id))
                stack.push_async_callback(session.aclose)
                stack.push_async_callback(streams[-1].aclose)
                await anext(streams[-1])
            world.put(*[a_task(f"{node}{n}", node) for node in "ab" for n in range(50)])
            begun = loop.time()

            async def follow(stream: AsyncIterator[api.AssignmentsMessage]) -> None:
                assert len((await anext(stream)).changes) == 50
                told.append(loop.time() - begun)

            async with asyncio.TaskGroup() as group:
                for stream in streams:
                    group.create_task(follow(stream))
        return told

    first, second = run_virtual(main())
    assert second - first == pytest.approx(50 * leaderstate.TASK_SECONDS if crowded else 0)


def test_a_node_that_waits_for_new_tasks_is_told_all_and_others_wait_for_all(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(sessions, "HEARTBEATS_PER_SECOND_MAX", 0.1)

    async def main() -> None:
        world, loop = World(), asyncio.get_running_loop()
        world.put(a_node("c"))

        async def follow(stream: AsyncIterator[api.AssignmentsMessage]) -> tuple[float, list[int]]:
            changes = (await anext(stream)).changes
            return loop.time(), [change.assignment.task.desired_state for change in changes]

        async with world.leading(), contextlib.AsyncExitStack() as stack:
            told = {}
            async with asyncio.TaskGroup() as group:
                for node, count in ("a", 90), ("b", 1), ("c", 1):
                    session, message = await world.register(node)
                    stream = world.assignments(node, message.session_id)
                    stack.push_async_callback(session.aclose)
                    stack.push_async_callback(stream.aclose)
                    await anext(stream)
                    world.put(*(a_task(f"{node}{number}", node) for number in range(count)))
                    told[node] = group.create_task(follow(stream))
                    await asyncio.sleep(0.001)
                await asyncio.sleep(dispatcher.QUIET_SECONDS + 45 * leaderstate.TASK_SECONDS)
                world.edit(api.Task, "b0", _shut_down)
                world.put(*(a_task(f"later{number}", "b") for number in range(29)))
        (b_at, states), (c_at, _) = told["b"].result(), told["c"].result()
        assert sorted(states) == [S.RUNNING] * 29 + [S.SHUTDOWN]
        assert c_at - b_at == pytest.approx(30 * leaderstate.TASK_SECONDS)

    run_virtual(main())


@pytest.mark.parametrize("others", [0, 100])
def test_a_task_reaches_its_node_after_100_ms(others: int) -> None:
    async def main() -> float:
        world = World()
        async with world.leading(), contextlib.AsyncExitStack() as stack:
            session, message = await world.register("a")
            stream = world.assignments("a", message.session_id)
            stack.push_async_callback(session.aclose)
            stack.push_async_callback(stream.aclose)
            await anext(stream)
            world.put(*[a_task(f"other{number}", "b") for number in range(others)])
            await asyncio.sleep(0.2)
            begun = asyncio.get_running_loop().time()
            world.put(a_task("t", "a"))
            await anext(stream)
            return asyncio.get_running_loop().time() - begun

    assert run_virtual(main()) == pytest.approx(0.1)


@pytest.mark.parametrize(
    ("others", "after", "pause"),
    [(0, 0.23, 0.07), (0, 5.03, 0.0), (100, 0.23, 0.07)],
    ids=["few changes", "idle", "many changes"],
)
def test_reports_are_written_every_100_ms(others: int, after: float, pause: float) -> None:
    async def main() -> float:
        world, loop = World(), asyncio.get_running_loop()
        async with world.leading():
            session, message = await world.register("a")
            world.put(a_task("t"), *[a_task(f"other{number}", "b") for number in range(others)])
            await asyncio.sleep(after)
            begun, written = loop.time(), asyncio.Event()
            world.store.subscribe(lambda _: written.set())
            await world.report("a", message.session_id, t=S.RUNNING)
            await written.wait()
            await session.aclose()
            return loop.time() - begun

    assert run_virtual(main()) == pytest.approx(pause, abs=0.005)


@pytest.mark.parametrize(("state", "pause"), [(S.PENDING, 0.1), (S.RUNNING, 0.0)])
def test_a_first_registration_takes_100_ms_only_while_tasks_wait(
    state: api.TaskState, pause: float
) -> None:
    async def main() -> list[float]:
        world, loop = World(), asyncio.get_running_loop()
        world.put(api.Node(id="new"), a_task("t", "b", state))
        taken = []
        async with world.leading():
            for _ in range(2):
                begun = loop.time()
                session, _ = await world.register("new")
                taken.append(loop.time() - begun)
                await session.aclose()
        return taken

    assert run_virtual(main()) == pytest.approx([pause, 0.0], abs=0.005)


def _shut_down(task: api.Task) -> None:
    task.desired_state = S.SHUTDOWN
