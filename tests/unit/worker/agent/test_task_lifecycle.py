"""The next step for a task, from its status, its desired state and its container. Tables."""

from __future__ import annotations

import pytest

from swarmd import api
from swarmd.worker.agent.lifecycle import Action, decide, status_after
from swarmd.worker.executor import Container, Health, Phase

S = api.TaskState
CREATED = Container(Phase.CREATED)
RUNNING = Container(Phase.RUNNING, id="c", pid=7)
ENDED = Container(Phase.ENDED, id="c")
FAILED = Container(Phase.ENDED, id="c", exit_code=3)
WAITING = Container(Phase.RUNNING, Health.PENDING)
WELL = Container(Phase.RUNNING, Health.HEALTHY)
SICK = Container(Phase.RUNNING, Health.UNHEALTHY)
DIED_EARLY = Container(Phase.ENDED, Health.PENDING, exit_code=1)
DIED_SICK = Container(Phase.ENDED, Health.UNHEALTHY, exit_code=137)
ENDED_SICK = Container(Phase.ENDED, Health.UNHEALTHY)
EXIT = "task: non-zero exit"
SICKNESS = "dockerexec: unhealthy container"
DESTROYED = "dockerexec: container destroyed"

REPORTS = [
    # status, desired, container -> new status, message, error
    (S.ASSIGNED, S.RUNNING, None, S.ACCEPTED, "accepted", ""),
    (S.ASSIGNED, S.READY, None, S.ACCEPTED, "accepted", ""),
    (S.ACCEPTED, S.RUNNING, None, S.PREPARING, "preparing", ""),
    (S.PREPARING, S.READY, CREATED, S.READY, "prepared", ""),
    (S.PREPARING, S.RUNNING, RUNNING, S.READY, "prepared", ""),
    (S.READY, S.RUNNING, CREATED, S.STARTING, "starting", ""),
    (S.READY, S.COMPLETE, CREATED, S.STARTING, "starting", ""),
    (S.STARTING, S.RUNNING, RUNNING, S.RUNNING, "started", ""),
    (S.STARTING, S.RUNNING, WELL, S.RUNNING, "started", ""),
    (S.STARTING, S.RUNNING, FAILED, S.FAILED, "started", f"{EXIT} (3)"),
    (S.STARTING, S.COMPLETE, ENDED, S.COMPLETE, "finished", ""),
    (S.STARTING, S.RUNNING, None, S.FAILED, "", DESTROYED),
    (S.STARTING, S.RUNNING, DIED_EARLY, S.FAILED, "started", f"{EXIT} (1)"),
    (S.STARTING, S.RUNNING, DIED_SICK, S.FAILED, "", f"{EXIT} (137): {SICKNESS}"),
    (S.RUNNING, S.RUNNING, ENDED, S.COMPLETE, "finished", ""),
    (S.RUNNING, S.RUNNING, FAILED, S.FAILED, "", f"{EXIT} (3)"),
    (S.RUNNING, S.RUNNING, DIED_SICK, S.FAILED, "", f"{EXIT} (137): {SICKNESS}"),
    (S.RUNNING, S.RUNNING, ENDED_SICK, S.FAILED, "", f"task: ended: {SICKNESS}"),
    (S.RUNNING, S.RUNNING, None, S.FAILED, "", DESTROYED),
    (S.ASSIGNED, S.SHUTDOWN, None, S.SHUTDOWN, "shutdown", ""),
    (S.READY, S.SHUTDOWN, CREATED, S.SHUTDOWN, "shutdown", ""),
    (S.RUNNING, S.SHUTDOWN, FAILED, S.SHUTDOWN, "shutdown", ""),
    (S.RUNNING, S.REMOVE, None, S.SHUTDOWN, "shutdown", ""),
]

ACTS = [
    (S.PREPARING, S.READY, None, Action.PREPARE),
    (S.STARTING, S.RUNNING, CREATED, Action.START),
    (S.STARTING, S.RUNNING, WAITING, Action.WATCH),
    (S.STARTING, S.RUNNING, SICK, Action.STOP),
    (S.RUNNING, S.RUNNING, RUNNING, Action.WATCH),
    (S.RUNNING, S.RUNNING, WAITING, Action.WATCH),
    (S.RUNNING, S.RUNNING, SICK, Action.STOP),
    (S.RUNNING, S.SHUTDOWN, RUNNING, Action.STOP),
    (S.STARTING, S.REMOVE, RUNNING, Action.STOP),
    (S.READY, S.READY, CREATED, Action.REST),
    (S.COMPLETE, S.RUNNING, ENDED, Action.REST),
    (S.COMPLETE, S.SHUTDOWN, None, Action.REST),
    (S.FAILED, S.REMOVE, RUNNING, Action.STOP),
    (S.REJECTED, S.SHUTDOWN, RUNNING, Action.STOP),
    (S.REJECTED, S.RUNNING, None, Action.REST),
]


def a_task(state: int, desired: int) -> api.Task:
    return api.Task(id="t", desired_state=desired, status=api.TaskStatus(state=state))


@pytest.mark.parametrize(("state", "desired", "seen", "then", "message", "error"), REPORTS)
def test_a_status_moves_one_state_at_a_time(state, desired, seen, then, message, error) -> None:
    step = decide(a_task(state, desired), seen)
    assert (step.act, step.state, step.message, step.error) == (Action.REPORT, then, message, error)


@pytest.mark.parametrize(("state", "desired", "seen", "act"), ACTS)
def test_work_is_done_when_what_is_seen_lags_behind(state, desired, seen, act) -> None:
    assert decide(a_task(state, desired), seen).act is act


def test_a_status_tells_the_container_and_keeps_the_last_message() -> None:
    task = a_task(S.RUNNING, S.RUNNING)
    task.status.message = "started"
    status = status_after(task.status, decide(task, FAILED), FAILED, 5.0)
    assert (status.state, status.message, status.timestamp.seconds) == (S.FAILED, "started", 5)
    assert (status.container.container_id, status.container.exit_code) == ("c", 3)


def test_a_task_told_to_stop_is_stopped_from_every_state() -> None:
    """With a container that stops when told to, every sequence of steps ends after at most ten."""
    for state in (S.ASSIGNED, S.ACCEPTED, S.PREPARING, S.READY, S.STARTING, S.RUNNING):
        for seen in (None, CREATED, RUNNING, WAITING, SICK, ENDED):
            task, now = a_task(state, S.SHUTDOWN), seen
            for _ in range(10):
                step = decide(task, now)
                if step.act is Action.REST:
                    break
                if step.act is Action.STOP:
                    now = ENDED
                else:
                    assert step.state > task.status.state
                    task.status.state = step.state
            assert task.status.state == S.SHUTDOWN
