"""The tasks of a simulated node: each one becomes RUNNING, or ends when it is told to.

No container runs and nothing takes time, so that only the manager is measured. Steps that several
tasks take together are reported in one call. With `single` each has its own call, as from a stock
worker.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from swarmd import api

State = api.TaskState
Report = Callable[[api.UpdateTaskStatusRequest], Awaitable[object]]

_STEPS = (State.ACCEPTED, State.PREPARING, State.READY, State.STARTING, State.RUNNING)


@dataclass(slots=True)
class Tally:
    """Counts for the tasks of a fleet.

    `last_run` is when the last start was reported, in seconds since the epoch.
    """

    tasks: int = 0
    running: int = 0
    starts: int = 0
    last_run: float = 0.0
    reports: int = 0
    assignment_messages: int = 0
    assignment_changes: int = 0


class NodeTasks:
    """The tasks of one node. They are kept when a session ends."""

    def __init__(self, tally: Tally, single: bool) -> None:
        self._tally = tally
        self._single = single
        self._states: dict[str, State] = {}
        self._desired: dict[str, State] = {}
        self._open: dict[str, None] = {}  # tasks that may have another step to report
        self._changed = asyncio.Event()

    def take(self, message: api.AssignmentsMessage) -> None:
        """Process one message of the assignments stream.

        The first message of a session has the states that the manager knows. Reports that an
        earlier manager received and lost are sent again.
        """
        complete = message.type == api.AssignmentsMessage.COMPLETE
        self._tally.assignment_messages += 1
        self._tally.assignment_changes += len(message.changes)
        named = set()
        for change in message.changes:
            if change.assignment.WhichOneof("item") != "task":
                continue
            task = change.assignment.task
            if change.action == api.AssignmentChange.REMOVE:
                self._drop(task.id)
                continue
            named.add(task.id)
            self._tally.tasks += task.id not in self._states
            if complete or task.id not in self._states:
                self._move(task.id, task.status.state)
            self._desired[task.id] = task.desired_state
            self._open[task.id] = None
        for id in self._states.keys() - named if complete else ():
            self._drop(id)
        self._changed.set()

    async def work(self, session: str, report: Report) -> None:
        """Report the tasks' next states to the manager, step by step, until the session ends."""
        while True:
            await self._changed.wait()
            self._changed.clear()
            while steps := self._next_steps():
                groups = [{id: state} for id, state in steps.items()] if self._single else [steps]
                for group in groups:
                    await report(_request(session, group))
                    self._tally.reports += 1
                    for id, state in group.items():
                        if id in self._states:
                            self._move(id, state)

    def _next_steps(self) -> dict[str, State]:
        steps: dict[str, State] = {}
        for id in list(self._open):
            state, desired = self._states[id], self._desired[id]
            following: State | None = None
            if state > State.RUNNING:
                pass
            elif desired > State.COMPLETE:
                following = State.SHUTDOWN
            else:
                following = next((each for each in _STEPS if state < each <= desired), None)
            if following is None:
                del self._open[id]
            else:
                steps[id] = following
        return steps

    def _move(self, id: str, state: State) -> None:
        was_running = self._states.get(id) == State.RUNNING
        self._states[id] = state
        if state == State.RUNNING and not was_running:
            self._tally.starts += 1
            self._tally.last_run = time.time()
        self._tally.running += (state == State.RUNNING) - was_running

    def _drop(self, id: str) -> None:
        state = self._states.pop(id, None)
        self._desired.pop(id, None)
        self._open.pop(id, None)
        if state is not None:
            self._tally.tasks -= 1
            self._tally.running -= state == State.RUNNING


def _request(session: str, steps: dict[str, State]) -> api.UpdateTaskStatusRequest:
    request = api.UpdateTaskStatusRequest(session_id=session)
    now = time.time()
    for id, state in steps.items():
        status = request.updates.add(task_id=id).status
        status.timestamp.seconds, status.timestamp.nanos = int(now), int(now % 1 * 1e9)
        status.state, status.message = state, "simulated"
        if state >= State.STARTING:
            status.container.container_id = f"{id:0<64}"
        if state == State.RUNNING:
            status.container.pid = 4242
    return request
