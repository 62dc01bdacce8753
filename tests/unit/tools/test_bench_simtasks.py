"""Simulated nodes report the states of their tasks as a worker does."""

from __future__ import annotations

import asyncio

from bench.simtasks import NodeTasks, Tally
from swarmd import api

State = api.TaskState


def message(*tasks: api.Task, gone: str = "", complete: bool = False) -> api.AssignmentsMessage:
    made = api.AssignmentsMessage(type=0 if complete else 1)
    for task in tasks:
        made.changes.add(action=api.AssignmentChange.UPDATE).assignment.task.CopyFrom(task)
    if gone:
        made.changes.add(action=api.AssignmentChange.REMOVE).assignment.task.id = gone
    return made


def a_task(id: str, desired: State = State.RUNNING, state: State = State.ASSIGNED) -> api.Task:
    return api.Task(id=id, desired_state=desired, status=api.TaskStatus(state=state))


async def reports(node: NodeTasks, taken: api.AssignmentsMessage) -> list[list[tuple[str, int]]]:
    """Return the node's reports until it has none left."""
    found: list[list[tuple[str, int]]] = []

    async def report(request: api.UpdateTaskStatusRequest) -> None:
        found.append([(update.task_id, update.status.state) for update in request.updates])

    node.take(taken)
    work = asyncio.create_task(node.work("session", report))
    for _ in range(100):
        await asyncio.sleep(0)
    work.cancel()
    await asyncio.wait([work])
    return found


async def test_tasks_go_up_together_and_end_when_told() -> None:
    tally = Tally()
    node = NodeTasks(tally, single=False)
    told = await reports(node, message(a_task("a"), a_task("b", State.READY), complete=True))
    assert told[0] == [("a", State.ACCEPTED), ("b", State.ACCEPTED)]
    assert told[-1] == [("a", State.RUNNING)]
    assert (tally.tasks, tally.running, tally.starts) == (2, 1, 1)
    told = await reports(node, message(a_task("a", State.SHUTDOWN), a_task("b")))
    assert told == [[("a", State.SHUTDOWN), ("b", State.STARTING)], [("b", State.RUNNING)]]
    assert (tally.running, tally.starts) == (1, 2)
    assert await reports(node, message(gone="b")) == []
    assert (tally.tasks, tally.running) == (1, 0)


async def test_a_worker_of_the_stock_kind_reports_each_task_by_itself() -> None:
    told = await reports(NodeTasks(Tally(), single=True), message(a_task("a"), a_task("b")))
    assert len(told) == 10
    assert all(len(each) == 1 for each in told)


async def test_a_report_that_the_manager_lost_is_made_again() -> None:
    tally = Tally()
    node = NodeTasks(tally, single=False)
    await reports(node, message(a_task("a"), complete=True))
    told = await reports(node, message(a_task("a", state=State.STARTING), complete=True))
    assert told == [[("a", State.RUNNING)]]
    assert (tally.tasks, tally.running) == (1, 1)
