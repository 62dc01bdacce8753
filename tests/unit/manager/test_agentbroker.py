"""Exec and stats between the leader and real agents with simulated containers, in virtual time."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import aclosing

import pytest

from swarmd import api
from swarmd.base.aio import Tasks, cancel_and_wait
from swarmd.base.entropy import SeededEntropy
from swarmd.base.errors import (
    FailedPrecondition,
    InvalidArgument,
    NotFound,
    PermissionDenied,
    ResourceExhausted,
    SwarmError,
    Unavailable,
    Unimplemented,
)
from swarmd.cluster.store import Store
from swarmd.manager.agentbroker import AgentBroker, TaskControl
from swarmd.manager.agentbroker.execs import EXECS_PER_NODE_MAX
from swarmd.transport.rpc.inprocess import InProcess
from swarmd.transport.rpc.peer import Peer
from swarmd.worker.agent.execs import STDIN_WINDOW_BYTES
from swarmd.worker.agent.requests import Requests
from swarmd.worker.agent.tasks import AssignedTasks
from swarmd.worker.agent.worker import Worker
from swarmd.worker.engine.usage import Sample
from swarmd.worker.executor import NoExecutor
from tests.harness.manager.localstore import LocalCommitter, LocalWorld
from tests.harness.virtual import LoopClock, run_virtual

S = api.TaskState
CHUNK = bytes(64 << 10)


def now() -> float:
    return asyncio.get_running_loop().time()


class Process:
    """`yes` prints without end, `sleep` nothing. Neither reads its input."""

    def __init__(self, spec: api.ExecSpec) -> None:
        self.prints = spec.command[0] == "yes"
        self.printed = 0
        self.signals: list[str] = []
        self.running, self.closed = True, False

    async def start(self) -> None: ...

    async def read(self) -> api.ExecOutput:
        if not self.prints:
            await asyncio.Event().wait()
        self.printed += len(CHUNK)
        assert self.printed < 64 << 20, "nothing slows the command down"
        return api.ExecOutput(stdout=CHUNK)

    async def write(self, data: bytes) -> None:
        await asyncio.Event().wait()

    async def signal(self, name: str) -> None:
        self.signals.append(name)

    async def is_running(self) -> bool:
        return self.running

    async def close(self) -> None:
        self.closed = True


class Containers(NoExecutor):
    """Each container uses a quarter of a processor."""

    def __init__(self) -> None:
        self.processes: list[Process] = []
        self.samples = 0
        self.hanging: set[str] = set()

    async def exec(self, task: api.Task, spec: api.ExecSpec) -> Process:
        self.processes.append(Process(spec))
        return self.processes[-1]

    async def sample(self, task: api.Task) -> Sample:
        self.samples += 1
        if task.id in self.hanging:
            await asyncio.Event().wait()
        return Sample(round(now() * 1e9), round(now() * 0.25e9), 1000, 3)


def node(id: str, *, stock: bool = False) -> api.Node:
    made = api.Node(id=id, status=api.NodeStatus(state=api.NodeStatus.READY))
    made.description.hostname = f"host-{id}"
    made.description.engine.labels.update({} if stock else {"swarmd.version": "1"})
    return made


def task(id: str, state: int = S.RUNNING) -> api.Task:
    """The task `a1` is slot 1 of the service `web-a`, on node `a`."""
    made = api.Task(id=id, node_id=id[0], service_id=f"web-{id[0]}", slot=int(id[1]))
    made.service_annotations.name = made.service_id
    made.spec.container.image, made.status.state = "busybox", state
    return made


class World(LocalWorld):
    """The managers m and n, the worker a with an agent, b without one, and the stock node s."""

    def __init__(self, tasks: Tasks) -> None:
        self.tasks, self.store = tasks, Store(strict=True)
        self.committer = LocalCommitter(self.store, LoopClock())
        self.broker = AgentBroker(self.store)
        self.services = [self.broker, TaskControl(self.broker, SeededEntropy(1))]
        self.put(node("m"), node("a"), node("b"), node("s", stock=True))
        self.put(*map(task, ("a1", "a2", "a4", "b1", "s1")), task("a3", S.FAILED))
        self.containers, assigned = Containers(), AssignedTasks()
        assigned.tasks.update({id: task(id) for id in ("a1", "a2")})
        worker = Worker(assigned, self.containers, LoopClock(), SeededEntropy(2), lambda: None)
        self.leading = tasks.spawn(self.broker.run(asyncio.Event()), "broker")
        tasks.spawn(Requests(worker, tasks).listen(self.client("a")), "agent")

    def client(self, node_id: str) -> InProcess:
        role = "swarm-manager" if node_id in "mn" else "swarm-worker"
        return InProcess(self.services, Peer(node_id, "org", (role,)), None)

    def exec(self, task_id: str, *command: str, by: str = "m") -> AsyncIterator[api.ExecOutput]:
        spec = api.ExecSpec(task_id=task_id, command=command)
        return self.client(by).server_stream("TaskControl/Exec", spec)

    def send(self, exec_id: str, *inputs: api.ExecInput, by: str = "m") -> Awaitable[object]:
        stream = held_open(api.ExecInput(exec_id=exec_id), *inputs)
        return self.client(by).client_stream("TaskControl/SendExecInput", stream)

    def accept(self, exec_id: str, by: str) -> AsyncIterator[api.ExecInput]:
        request = api.AcceptExecRequest(exec_id=exec_id)
        return self.client(by).server_stream("AgentBroker/AcceptExec", request)

    def publish(self, exec_id: str, *outputs: api.ExecOutput, by: str) -> Awaitable[object]:
        stream = held_open(api.ExecOutput(exec_id=exec_id), *outputs)
        return self.client(by).client_stream("AgentBroker/PublishExecOutput", stream)

    def listen(self, node_id: str) -> asyncio.Queue[api.AgentRequest]:
        """Listen as a node that does nothing by itself."""
        heard: asyncio.Queue[api.AgentRequest] = asyncio.Queue()

        async def listen() -> None:
            method, request = "AgentBroker/ListenRequests", api.ListenRequestsRequest()
            async for one in self.client(node_id).server_stream(method, request):
                heard.put_nowait(one)

        self.tasks.spawn(listen(), "listen")
        return heard

    async def stats(self, **filters: list[str]) -> dict[str, api.NodeStats]:
        request = api.GetStatsRequest(**filters)
        response = await self.client("m").unary("TaskControl/GetStats", request)
        return {one.node_id: one for one in response.nodes}


async def held_open(*messages: object) -> AsyncIterator[object]:
    for message in messages:
        yield message
    await asyncio.Event().wait()


def in_world(test: Callable[[World], Awaitable[None]]) -> None:
    async def run() -> None:
        async with asyncio.timeout(10_000), Tasks() as tasks:
            world = World(tasks)
            await asyncio.sleep(1)
            await test(world)

    run_virtual(run())


def world_test(test: Callable[[World], Awaitable[None]]) -> Callable[[], None]:
    return lambda: in_world(test)


@pytest.mark.parametrize(
    ("task_id", "command", "kind", "text"),
    [
        ("a1", (), InvalidArgument, "No exec command specified"),
        ("a9", ("sh",), NotFound, "task a9 not found"),
        ("a3", ("sh",), FailedPrecondition, "task a3 is not running: its state is failed"),
        ("s1", ("sh",), Unimplemented, "node host-s runs Docker Engine"),
        ("b1", ("sh",), Unavailable, "node host-b cannot accept requests now"),
    ],
)
def test_exec_says_why_it_cannot_start(
    task_id: str, command: tuple[str, ...], kind: type[SwarmError], text: str
) -> None:
    async def check(world: World) -> None:
        with pytest.raises(kind, match=text):
            await anext(world.exec(task_id, *command))

    in_world(check)


@world_test
async def test_a_worker_can_neither_start_a_command_nor_ask_for_stats(world: World) -> None:
    with pytest.raises(PermissionDenied):
        await anext(world.exec("a1", "sleep", by="b"))
    with pytest.raises(PermissionDenied):
        await world.client("b").unary("TaskControl/GetStats", api.GetStatsRequest())
    await asyncio.sleep(1)
    assert not world.containers.processes and not world.containers.samples


@world_test
async def test_only_the_tasks_node_and_the_calling_manager_take_part(world: World) -> None:
    """Even for one who knows the id, and comes before the task's node."""
    of_b, of_others = world.listen("b"), world.listen("s")
    async with aclosing(world.exec("b1", "sh")) as outputs:
        id = (await anext(outputs)).exec_id
        assert (await of_b.get()).exec_id == id and of_others.empty()
        for other in "asn":
            with pytest.raises(NotFound):
                await anext(world.accept(id, by=other))
            with pytest.raises(NotFound):
                await world.publish(id, api.ExecOutput(exit_code=0), by=other)
        for other, error in (("a", PermissionDenied), ("b", PermissionDenied), ("n", NotFound)):
            with pytest.raises(error):
                await world.send(id, api.ExecInput(stdin=b"rm -r /"), by=other)

        async with aclosing(world.accept(id, by="b")) as inputs:
            assert (await anext(inputs)).spec.command == ["sh"]
            with pytest.raises(NotFound):
                await anext(world.accept(id, by="b"))
            world.tasks.spawn(world.send(id, api.ExecInput(stdin=b"exit 7")), "input")
            assert (await anext(inputs)).stdin == b"exit 7"
            world.tasks.spawn(world.publish(id, api.ExecOutput(exit_code=7), by="b"), "output")
            assert [one.exit_code async for one in outputs] == [7]


@world_test
async def test_a_node_enters_only_tasks_that_were_assigned_to_it(world: World) -> None:
    outputs = [one async for one in world.exec("a4", "sleep")]
    assert outputs[-1].error == "task a4 is not assigned to this node"
    assert not world.containers.processes


@world_test
async def test_a_client_that_does_not_read_stops_the_output_but_not_signals(world: World) -> None:
    async with aclosing(world.exec("a1", "yes")) as outputs:
        id = (await anext(outputs)).exec_id
        await asyncio.sleep(1)
        stdin = [api.ExecInput(stdin=CHUNK)] * (STDIN_WINDOW_BYTES // len(CHUNK))
        world.tasks.spawn(world.send(id, *stdin, api.ExecInput(signal="INT")), "input")
        await asyncio.sleep(600)
        [process] = world.containers.processes
        stopped_at = process.printed
        assert 0 < stopped_at < 2 << 20
        assert process.signals == ["INT"]
        for _ in range(100):
            await anext(outputs)
        await asyncio.sleep(600)
        assert process.printed > stopped_at
        stopped_at, process.running = process.printed, False
        await asyncio.sleep(1)
        assert 4 << 20 < process.printed - stopped_at < 9 << 20, "an engine would drop the rest"
    await asyncio.sleep(1)
    assert process.closed


@world_test
async def test_input_beyond_the_window_ends_the_command(world: World) -> None:
    outputs = world.exec("a1", "sleep")
    id = (await anext(outputs)).exec_id
    assert (await anext(outputs)).window == STDIN_WINDOW_BYTES
    stdin = [api.ExecInput(stdin=CHUNK)] * (STDIN_WINDOW_BYTES // len(CHUNK) + 1)
    world.tasks.spawn(world.send(id, *stdin), "input")
    with pytest.raises(Unavailable):
        await anext(outputs)
    await asyncio.sleep(1)
    assert world.containers.processes[0].closed


@pytest.mark.parametrize("lost", ["a", "m", "leadership"])
def test_a_command_ends_with_its_node_its_manager_and_the_leader(lost: str) -> None:
    def take_down(node: api.Node) -> None:
        node.status.state = api.NodeStatus.DOWN

    async def check(world: World) -> None:
        outputs = world.exec("a1", "sleep")
        await anext(outputs), await anext(outputs)
        if lost == "leadership":
            await cancel_and_wait(world.leading)
        else:
            world.edit(api.Node, lost, take_down)
        with pytest.raises(Unavailable, match=f"node host-{lost} is down|the leader .* changed"):
            await anext(outputs)
        await asyncio.sleep(1)
        assert world.containers.processes[0].closed

    in_world(check)


@world_test
async def test_a_node_that_does_not_start_the_command_is_named(world: World) -> None:
    world.listen("b")
    with pytest.raises(Unavailable, match="node host-b did not start the command in time"):
        _ = [one async for one in world.exec("b1", "sh")]


@world_test
async def test_commands_on_one_node_are_limited(world: World) -> None:
    running = [world.exec("a1", "sleep") for _ in range(EXECS_PER_NODE_MAX)]
    for outputs in running:
        await anext(outputs)
    with pytest.raises(ResourceExhausted):
        await anext(world.exec("a2", "sleep"))
    for outputs in running:
        await outputs.aclose()
    async with aclosing(world.exec("a2", "sleep")) as outputs:
        assert (await anext(outputs)).exec_id


@world_test
async def test_stats_name_each_task_and_each_node_that_cannot_report(world: World) -> None:
    found = await world.stats()
    usage = api.Usage(nano_cpus=250_000_000, memory_bytes=1000, pids=3)
    assert [(one.name, one.usage) for one in found["a"].tasks] == [
        ("web-a.1", usage),
        ("web-a.2", usage),
    ]
    assert found["a"].usage.memory_bytes > 0 and not found["a"].error
    assert "runs Docker Engine" in found["s"].error and "cannot accept requests" in found["b"].error
    assert list(await world.stats(service_ids=["web-b"])) == ["b"]
    assert list(await world.stats(node_ids=["a", "s"])) == ["a", "s"]


@world_test
async def test_stats_cost_one_sample_for_each_poll_and_nothing_without(world: World) -> None:
    await asyncio.sleep(600)
    assert world.containers.samples == 0
    await world.stats()
    first = world.containers.samples
    for _ in range(10):
        await asyncio.sleep(5)
        await asyncio.gather(*(world.stats() for _ in range(20)))
    await asyncio.sleep(600)
    assert (first, world.containers.samples - first) == (2 * 2, 10 * 2)


@world_test
async def test_what_hangs_takes_no_other_stats_with_it(world: World) -> None:
    world.listen("b")
    await asyncio.sleep(1)
    world.containers.hanging.add("a1")
    found = await world.stats()
    assert found["b"].error == "node host-b did not report in time"
    assert [one.task_id for one in found["a"].tasks] == ["a2"]
    await asyncio.sleep(5)
    asked_at = now()
    assert (await world.stats(node_ids=["b"]))["b"].error
    assert now() == asked_at, "only the first client waits for it"


@world_test
async def test_a_node_cannot_report_for_tasks_of_another(world: World) -> None:
    async def report(*task_ids: str) -> None:
        tasks = dict.fromkeys(task_ids, api.Usage(memory_bytes=666))
        await world.client("b").unary(
            "AgentBroker/ReportStats", api.ReportStatsRequest(tasks=tasks)
        )

    heard = world.listen("b")
    await asyncio.sleep(1)
    asking = world.tasks.spawn(world.stats(), "stats")
    assert (await heard.get()).stats
    with pytest.raises(PermissionDenied):
        await report("b1", "a1")
    await report("b1", "removed")
    found = await asking
    used = {one.task_id: one.usage.memory_bytes for id in "ab" for one in found[id].tasks}
    assert used == {"a1": 1000, "a2": 1000, "b1": 666}
