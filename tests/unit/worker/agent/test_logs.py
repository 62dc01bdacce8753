"""Selection of log lines for a client: tasks, start and end time. In virtual time."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

import pytest

from swarmd import api
from swarmd.base.aio import Tasks
from swarmd.base.entropy import SeededEntropy
from swarmd.base.errors import Unavailable
from swarmd.manager.logbroker.broker import LINES_PER_MESSAGE_MAX
from swarmd.transport.rpc.limits import Limits
from swarmd.worker.agent import logs
from swarmd.worker.agent.logs import LogBatcher, collect
from swarmd.worker.agent.tasks import AssignedTasks
from swarmd.worker.agent.worker import Worker
from swarmd.worker.executor import Container, NoExecutor, Phase
from swarmd.worker.executor.logs import LogReader
from tests.harness.virtual import LoopClock, run_virtual

S = api.TaskState


class Talker(NoExecutor):
    """An executor whose containers each write their task's id once a second, three times."""

    def __init__(self) -> None:
        self.phases: dict[str, Phase] = {}
        self.broken: set[str] = set()

    async def inspect(self, task: api.Task) -> Container | None:
        phase = self.phases.get(task.id, Phase.RUNNING)
        return Container(phase)

    async def logs(
        self, task: api.Task, options: api.LogSubscriptionOptions
    ) -> AsyncIterator[api.PublishLogsMessage]:
        for number in range(3):
            await asyncio.sleep(1)
            if task.id in self.broken:
                raise Unavailable("no log")
            line = api.LogMessage(data=f"{task.id}-{number}".encode())
            yield api.PublishLogsMessage(messages=[line])


def a_worker() -> tuple[Worker, Talker]:
    talker = Talker()
    return Worker(AssignedTasks(), talker, LoopClock(), SeededEntropy(1), lambda: None), talker


def assign(worker: Worker, id: str, service: str) -> None:
    task = api.Task(id=id, service_id=service, node_id="n", desired_state=S.RUNNING)
    task.status.state = S.RUNNING
    item = api.Assignment(task=task)
    worker.assigned.update([api.AssignmentChange(assignment=item)])
    worker.sync()


def a_subscription(*, follow: bool, service: str = "s") -> api.SubscriptionMessage:
    selector = api.LogSelector(service_ids=[service])
    options = api.LogSubscriptionOptions(follow=follow)
    return api.SubscriptionMessage(id="x", selector=selector, options=options)


def test_a_client_gets_the_logs_of_its_service_and_the_end() -> None:
    async def work() -> list[api.PublishLogsMessage]:
        worker, talker = a_worker()
        for id, service in (("a", "s"), ("b", "s"), ("c", "other")):
            assign(worker, id, service)
        talker.broken.add("b")
        outlet = LogBatcher("x")
        async with Tasks() as tasks:
            tasks.spawn(collect(worker, a_subscription(follow=False), outlet), "collect")
            return [message async for message in outlet.messages()]

    messages = run_virtual(work())
    assert {message.subscription_id for message in messages} == {"x"}
    assert [message.close for message in messages] == [False, False, False, True]
    lines = [line.data for message in messages for line in message.messages]
    assert lines == [b"a-0", b"a-1", b"a-2"]


def test_a_client_that_follows_gets_tasks_that_begin_later() -> None:
    async def work() -> list[bytes]:
        worker, talker = a_worker()
        outlet, lines = LogBatcher("x"), []

        async def read() -> None:
            async for message in outlet.messages():
                lines.extend(line.data for line in message.messages)

        async with Tasks() as tasks:
            tasks.spawn(collect(worker, a_subscription(follow=True), outlet), "collect")
            tasks.spawn(read(), "read")
            await asyncio.sleep(100)
            talker.phases["late"] = Phase.CREATED
            assign(worker, "late", "s")
            await asyncio.sleep(100)
            assert lines == []
            talker.phases["late"] = Phase.RUNNING
            await asyncio.sleep(10)
        assert worker._watchers == {}
        return lines

    assert run_virtual(work()) == [b"late-0", b"late-1", b"late-2"]


def test_a_slow_client_holds_up_the_reading() -> None:
    async def work() -> None:
        outlet = LogBatcher("x")
        for _ in range(logs.BATCHES_WAITING_MAX):
            await outlet.put(api.PublishLogsMessage(messages=[api.LogMessage(data=b"line")]))
        full = asyncio.ensure_future(outlet.put(None))
        await asyncio.sleep(1)
        assert not full.done()
        sizes = [len(message.messages) async for message in outlet.messages()]
        assert sizes == [1] * logs.BATCHES_WAITING_MAX + [0]

    run_virtual(work())


@pytest.mark.parametrize(("count", "length"), [(200, 4 << 10), (10_000, 0)])
def test_lines_are_sent_in_batches_that_a_manager_accepts(count: int, length: int) -> None:
    context = api.LogContext(service_id="s" * 25, node_id="n" * 25, task_id="t" * 25)
    line = b"2023-11-14T22:10:00.123456789Z  " + b"x" * length + b"\n"
    batches = list(LogReader(context, terminal=True).feed(line * count))
    assert max(batch.ByteSize() for batch in batches) <= Limits().worker.message_bytes_max
    sizes = [len(batch.messages) for batch in batches]
    assert sum(sizes) == count and 1 < max(sizes) <= LINES_PER_MESSAGE_MAX
