"""Decides the next step for one task from its status and its container. Pure functions.

Follows SwarmKit's agent (agent/exec/controller.go). A status only moves forward, and not
beyond the desired state, except that a started step is finished.
"""

from __future__ import annotations

import enum

from msgspec import Struct
from msgspec.structs import replace

from swarmd import api
from swarmd.base.timestamps import timestamp
from swarmd.worker.engine.base import Container, Health, Phase

S = api.TaskState
UNHEALTHY = "dockerexec: unhealthy container"
DESTROYED = "dockerexec: container destroyed"
STOPPED = "task: stopped from outside the swarm, as by a restart of its engine or host"
OUT_OF_MEMORY = "out of memory"
# These texts are limited because every manager stores every status.
ERROR_MAX_BYTES = 1024
HEALTH_OUTPUT_MAX_BYTES = 512


class Action(enum.Enum):
    """What to do in a step for a task, such as creating its container or reporting a new status."""

    REPORT = "report"  # only report a new status
    PREPARE = "prepare"
    START = "start"
    STOP = "stop"
    WATCH = "watch"  # wait until the container changes
    REST = "rest"  # wait until the manager changes the desired state


class Step(Struct, frozen=True):
    """What to do next for a task.

    `state`, `message` and `error` are the new status if `act` is REPORT.
    """

    act: Action
    state: api.TaskState = S.NEW
    message: str = ""
    error: str = ""


REST = Step(Action.REST)
WATCH = Step(Action.WATCH)
STOP = Step(Action.STOP)


def decide(task: api.Task, seen: Container | None) -> Step:
    """Return the next step for `task`. `seen` is its container, or None if it has none.

    The status in `task` must be the last one that was reported.
    """
    state, desired = task.status.state, task.desired_state
    if state > S.RUNNING or desired >= S.SHUTDOWN:
        if seen is not None and seen.phase is Phase.RUNNING:
            return STOP  # even if the task has ended, because managers consider its resources free
        return REST if state > S.RUNNING else Step(Action.REPORT, S.SHUTDOWN, "shutdown")
    match state:
        case S.PREPARING:
            return Step(Action.REPORT, S.READY, "prepared") if seen else Step(Action.PREPARE)
        case S.STARTING:
            return _starting(seen)
        case S.RUNNING:
            return _running(seen)
    if state >= desired:
        return REST
    if state < S.ACCEPTED:
        return Step(Action.REPORT, S.ACCEPTED, "accepted")
    if state == S.ACCEPTED:
        return Step(Action.REPORT, S.PREPARING, "preparing")
    return Step(Action.REPORT, S.STARTING, "starting")


def _starting(seen: Container | None) -> Step:
    if seen is None:
        return failed(S.STARTING, DESTROYED)
    if seen.phase is Phase.CREATED:
        return Step(Action.START)
    if seen.health is Health.UNHEALTHY:
        return _unhealthy(S.STARTING, seen)
    if seen.phase is Phase.ENDED:
        # SwarmKit would report RUNNING first, but an update could mistake that for success.
        end = _running(seen)
        return replace(end, message=end.message or "started")
    if seen.health is Health.PENDING:
        return WATCH  # it counts as running only when healthy
    return Step(Action.REPORT, S.RUNNING, "started")


def _running(seen: Container | None) -> Step:
    if seen is None:
        return failed(S.RUNNING, DESTROYED)
    if seen.health is Health.UNHEALTHY:
        return _unhealthy(S.RUNNING, seen)
    if seen.phase is not Phase.ENDED:
        return WATCH
    if seen.exit_code:
        return failed(S.RUNNING, _exit(seen))
    if seen.stopped:
        return failed(S.RUNNING, STOPPED)
    return Step(Action.REPORT, S.COMPLETE, "finished")


def _unhealthy(state: api.TaskState, seen: Container) -> Step:
    """Return the step that stops an unhealthy container or, after that, reports the failure.

    The failure is reported last, because the replacement may need the container's ports.
    """
    if seen.phase is Phase.RUNNING:
        return STOP
    output = printable(" ".join(seen.health_output.split()), HEALTH_OUTPUT_MAX_BYTES)
    return failed(state, ": ".join(filter(None, (_exit(seen), UNHEALTHY, output))))


def _exit(seen: Container) -> str:
    text = f"task: non-zero exit ({seen.exit_code})" if seen.exit_code else "task: ended"
    return f"{text}: {OUT_OF_MEMORY}" if seen.out_of_memory else text


def failed(state: api.TaskState, error: str) -> Step:
    """Return the step that reports a failed task: REJECTED before its start, FAILED after it.

    `error` may be any text. It is cleaned and shortened by `printable`.
    """
    end = S.REJECTED if state < S.STARTING else S.FAILED
    return Step(Action.REPORT, end, error=printable(error, ERROR_MAX_BYTES))


def printable(text: str, max_bytes: int) -> str:
    """Return `text` as one line of valid UTF-8 of at most `max_bytes`, without control characters.

    A longer text loses its middle: errors begin with what failed and end with the cause.
    """
    if len(text) > 2 * max_bytes:
        text = text[:max_bytes] + text[-max_bytes:]
    data = "".join(
        c if c.isprintable() else " " if c.isspace() else "\ufffd" for c in text
    ).encode()
    if len(data) > max_bytes:
        half = (max_bytes - 3) // 2
        data = data[:half] + b"..." + data[-half:]
    return data.decode(errors="ignore")


def status_after(
    before: api.TaskStatus, step: Step, seen: Container | None, now: float
) -> api.TaskStatus:
    """Return the task's new status after a REPORT step.

    `before` is its former status, `seen` its container (or None), `now` seconds since the epoch.
    """
    status = api.TaskStatus(
        state=step.state, message=step.message or before.message, err=step.error
    )
    status.timestamp.CopyFrom(timestamp(now))
    if step.state < S.STARTING:
        return status
    if seen is None:
        status.container.CopyFrom(before.container)
        return status
    status.container.container_id = seen.id
    status.container.pid = seen.pid
    status.container.exit_code = seen.exit_code
    status.port_status.SetInParent()
    status.port_status.ports.extend(seen.ports)
    return status
