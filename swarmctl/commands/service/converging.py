"""Wait until a service runs as wanted, and show the progress of its tasks.

Each poll reads the service, its tasks of the newest spec, and the nodes. When all tasks run, they
are watched for the monitoring period of updates, since tasks may fail soon after their start.
"""

from __future__ import annotations

import math
import sys
import time
from collections.abc import Callable, Iterable
from typing import Any

from swarmctl.client import Client
from swarmctl.commands.lookup import fetch_service
from swarmctl.errors import CliError
from swarmctl.humanize import short_id
from swarmctl.options import filter_query
from swarmctl.progress import ProgressLines
from swarmd.base.go.durations import SECOND

Task = dict[str, Any]
POLL_SECONDS = 0.2
MONITOR = 5 * SECOND  # monitoring period of a service without its own
bars_max = 20  # maximum tasks with a progress line each; above it only their number is shown
error_length_max = 75
_ORDER = {
    state: place
    for place, state in enumerate(
        (
            *("new", "allocated", "pending", "assigned", "accepted", "preparing", "ready"),
            *("starting", "running", "complete", "shutdown", "failed", "rejected"),
        ),
        1,
    )
}
_RUNNING, _COMPLETE = _ORDER["running"], _ORDER["complete"]
_STATE_WIDTH = 9


def _state(task: Task) -> str:
    return str(task.get("Status", {}).get("State", ""))


def _one_each(
    tasks: Iterable[Task], key: Callable[[Task], Any], *, desired: bool = True
) -> dict[Any, Task]:
    """Group the tasks by `key`, and return the least advanced task of each group.

    With `desired`, tasks are compared by their desired state first, then by their actual state.
    """
    found: dict[Any, tuple[tuple[int, int], Task]] = {}
    for task in tasks:
        wanted, state = _ORDER.get(task.get("DesiredState", ""), 0), _ORDER.get(_state(task), 0)
        place = (wanted if desired else 0, state)
        if wanted and state and (key(task) not in found or place < found[key(task)][0]):
            found[key(task)] = place, task
    return {name: found[name][1] for name in sorted(found)}


class _Lines:
    """Shows one progress line for each task."""

    def __init__(self, progress: ProgressLines) -> None:
        self.progress = progress

    def show(self, name: str, task: Task, top: int) -> None:
        """Show a task's error, or a bar for its state. The bar is full at state number `top`."""
        error, state = str(task["Status"].get("Err", "")), _state(task)
        if error:
            error = error.replace("\n", " ")
            cut = error[: error_length_max - 1] + "…"
            self.progress.line(name, cut if len(error) > error_length_max else error)
        elif top == _COMPLETE or max(_ORDER[state], _ORDER[task["DesiredState"]]) <= _RUNNING:
            self.progress.line(name, f"{state:<{_STATE_WIDTH}}", _ORDER[state], top)

    def begin(self, count: int) -> None:
        """Create empty lines for `count` tasks, so that they appear in order."""
        for number in range(1, count + 1) if count <= bars_max else ():
            self.progress.line(f"{number}/{count}", " ")


class _Running(_Lines):
    """Progress of replicated and global services: finished when the wanted number of tasks runs."""

    def __init__(self, progress: ProgressLines) -> None:
        super().__init__(progress)
        self._slots: dict[int, int] = {}
        self._begun = self._done = False

    def update(self, service: Task, tasks: list[Task], up: set[str], rollback: bool) -> bool:
        """Show the tasks' progress. Returns whether all run.

        `up` has the ids of nodes that are not down. `rollback`: the update is being undone.
        """
        replicated = service["Spec"]["Mode"].get("Replicated")
        if replicated is None:
            current = _one_each(tasks, lambda task: task.get("NodeID", ""))
            wanted = len(current)
            current = {node: task for node, task in current.items() if node in up}
        else:
            here = (task for task in tasks if task.get("NodeID", "") in up | {""})
            current = _one_each(here, lambda task: task.get("Slot", 0))
            wanted = replicated.get("Replicas", 0)
        if not self._begun:
            if replicated is None and not wanted:
                self.progress.line("overall progress", "waiting for new tasks")
                return False
            self._overall(0, wanted, rollback)
            self.begin(wanted if replicated is not None else 0)
            self._begun = True
        self._done = self._done and all(_state(task) == "running" for task in current.values())
        for task in current.values() if not self._done and wanted <= bars_max else ():
            self._task(task, wanted, replicated is None)
        running = sum(
            _state(task) == "running" and _ORDER[task["DesiredState"]] <= _RUNNING
            for task in current.values()
        )
        if not self._done:
            self._overall(running, wanted, rollback)
            self._done = running == wanted
        return bool(running == wanted)

    def _overall(self, running: int, wanted: int, rollback: bool) -> None:
        what = "rolling back update: " if rollback else ""
        self.progress.line("overall progress", f"{what}{running} out of {wanted} tasks")

    def _task(self, task: Task, wanted: int, everywhere: bool) -> None:
        if everywhere:
            self.show(short_id(task["NodeID"]), task, _RUNNING)
            return
        # Slot numbers may have gaps; the lines are numbered without gaps.
        number = self._slots.setdefault(task.get("Slot", 0), len(self._slots) + 1)
        if number <= wanted:
            self.show(f"{number}/{wanted}", task, _RUNNING)


class _Job(_Lines):
    """Progress of jobs: finished when the wanted number of tasks is complete."""

    def __init__(self, progress: ProgressLines) -> None:
        super().__init__(progress)
        self._nodes: set[str] | None = None  # of a global job: its nodes at the first poll
        self._begun = False

    def update(self, service: Task, tasks: list[Task], up: set[str], rollback: bool) -> bool:
        """Show the tasks' progress. Returns whether all are complete.

        `up` has the ids of nodes that are not down. `rollback`: the update is being undone.
        """
        iteration = service["JobStatus"]["JobIteration"].get("Index", 0)
        own = [
            task for task in tasks if (task.get("JobIteration") or {}).get("Index", 0) == iteration
        ]
        job = service["Spec"]["Mode"].get("ReplicatedJob")
        return self._global(own, up) if job is None else self._replicated(own, job)

    def _replicated(self, tasks: list[Task], job: Task) -> bool:
        total, most = job.get("TotalCompletions", 0), job.get("MaxConcurrent", 0)
        if not self._begun:
            self._begun = True
            self._overall(0, total)
            self._active(0, min(total, most), most)
            self.begin(total)
        current = _one_each(tasks, lambda task: task.get("Slot", 0), desired=False)
        for slot, task in current.items() if total <= bars_max else ():
            self.show(f"{slot + 1}/{total}", task, _COMPLETE)
        states = [_ORDER[_state(task)] for task in current.values()]
        done = states.count(_COMPLETE)
        self._overall(done, total)
        self._active(sum(state < _COMPLETE for state in states), min(total - done, most), most)
        return bool(done == total)

    def _active(self, active: int, wanted: int, most: int) -> None:
        width = len(str(most))
        self.progress.line("active tasks", f"{active:{width}} out of {wanted:{width}} tasks")

    def _overall(self, done: int, total: int) -> None:
        text = f"{done:{len(str(total))}} out of {total} complete"
        self.progress.line("job progress", text, done, total)

    def _global(self, tasks: list[Task], up: set[str]) -> bool:
        if self._nodes is None:
            if not tasks and up:
                self.progress.line("job progress", "waiting for tasks")
                return False
            # Nodes that join later get tasks too, but this does not wait for them.
            self._nodes = {task.get("NodeID", "") for task in tasks}
            self._overall(0, len(self._nodes))
        own = (task for task in tasks if task.get("NodeID", "") in (self._nodes or ()))
        current = _one_each(own, lambda task: task.get("NodeID", ""), desired=False)
        for node, task in current.items() if len(self._nodes) <= bars_max else ():
            self.show(node, task, _COMPLETE)
        done = sum(_state(task) == "complete" for task in current.values())
        self._overall(done, len(self._nodes))
        return done == len(self._nodes)


def wait(client: Client, reference: str, quiet: bool) -> None:
    """Wait until the service runs as wanted. Raises CliError if its update was paused."""
    progress = ProgressLines(sys.stdout, quiet=quiet)
    watch = _Convergence(client, reference, progress)
    try:
        while not watch.poll(time.monotonic()):
            time.sleep(POLL_SECONDS)
    except KeyboardInterrupt:
        if watch.since is None:
            progress.note("Operation continuing in background.")
            progress.note(f"Use `swarmctl service ps {reference}` to check progress.")


class _Convergence:
    """Follows one service until it runs as wanted, and shows its progress."""

    def __init__(self, client: Client, reference: str, progress: ProgressLines) -> None:
        self._client, self._reference, self._progress = client, reference, progress
        self._view: _Running | _Job | None = None
        self._rollback, self._message = False, ""
        self.since: float | None = None
        """The time when all tasks were first seen running; None while some do not run."""

    def poll(self, now: float) -> bool:
        """Read the service's state and show it. Returns True when waiting is over."""
        service = fetch_service(self._client, self._reference)
        job = service.get("JobStatus") is not None
        self._view = self._view or (_Job if job else _Running)(self._progress)
        if self._updated(service.get("UpdateStatus") or {}):
            return True
        monitor = (service["Spec"].get("UpdateConfig") or {}).get("Monitor") or MONITOR
        if self.since is not None and now - self.since >= monitor / SECOND:
            self._progress.line("verify", f"Service {self._reference} converged")
            if self._message:
                self._progress.note(f"rollback: {self._message}")
            return True
        client = self._client
        query = filter_query([("service", service["ID"]), ("_up-to-date", "true")])
        tasks = client.get("/tasks", query).json() or []
        nodes = client.get("/nodes").json() or []
        up = {node["ID"] for node in nodes if node.get("Status", {}).get("State") != "down"}
        converged = self._view.update(service, tasks, up, self._rollback)
        if converged and job:
            self._progress.note("job complete")
            return True
        self._verify(converged, now, monitor / SECOND)
        return False

    def _verify(self, converged: bool, now: float, monitor: float) -> None:
        if not converged:
            if self.since is not None:
                self._progress.line("verify", "Detected task failure")
            self.since = None
            return
        self.since = now if self.since is None else self.since
        left = max(1, math.ceil(monitor - (now - self.since)))
        text = f"Waiting {left} seconds to verify that tasks are stable..."
        self._progress.line("verify", text)

    def _updated(self, status: Task) -> bool:
        """Read the state of the service's update. Raises CliError if the update was paused.

        Returns True if the update ended before `poll` saw all tasks running.
        """
        state, message = status.get("State", ""), status.get("Message", "")
        if state == "updating":
            self._rollback = False
        elif state == "completed":
            return self.since is None
        elif state == "paused":
            raise CliError(f"service update paused: {message}")
        elif state == "rollback_paused":
            raise CliError(f"service rollback paused: {message}")
        elif state == "rollback_started":
            if not self._rollback and message:
                self._progress.line("rollback", message)
            self._rollback = True
        elif state == "rollback_completed":
            if self.since is None:
                self._message = message
            self._rollback = True
        return False
