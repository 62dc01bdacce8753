"""Wait until a service runs as wanted, and show the progress of its tasks.

Each poll reads the service, its tasks of the newest spec, and the nodes. When all tasks run, they
are watched for the monitoring period of updates, since tasks may fail soon after their start.

Waiting ends with `CliError` as soon as it is certain that the service will not run as wanted.
"""

from __future__ import annotations

import math
import sys
import time
from collections.abc import Callable, Iterable
from typing import Any

from swarmctl.client import Client
from swarmctl.commands.lookup import fetch_service
from swarmctl.commands.service.schedule import is_scheduled, waiting_text
from swarmctl.commands.service.task_failure import reason_of, split_cause, with_log
from swarmctl.commands.task_table import Names
from swarmctl.errors import CliError
from swarmctl.humanize import printable
from swarmctl.options import filter_query
from swarmctl.progress import ProgressLines
from swarmd.gocompat.durations import SECOND
from swarmd.gocompat.times import parse_time

Task = dict[str, Any]
POLL_SECONDS = 0.2
MONITOR = 5 * SECOND  # monitoring period of a service without its own
# A slot counts as given up when it has had no successor for this long. A manager may need a moment
# to begin an update, or to fill a slot again.
GIVEN_UP_SECONDS = 2.0
# A global service that has had no task for this long is assumed to fit no node.
NO_NODE_SECONDS = 10.0
# The error of a task that a manager took from its node. It is not a failure of the task.
DISPLACED = "assigned node no longer meets constraints"
MAX_PROGRESS_LINES = 20  # one line per task; with more tasks, only their number is shown
MAX_ERROR_CHARS = 75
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


def _one_task_per_key(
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


def _place(task: Task, service: Task) -> Any:
    """Return a task's slot, or its node if the service has one task on each."""
    return task.get("NodeID", "") if _is_global(service) else task.get("Slot", 0)


def _is_global(service: Task) -> bool:
    return not {"Global", "GlobalJob"}.isdisjoint(service["Spec"]["Mode"])


def _ended_by_itself(task: Task) -> bool:
    ended = _state(task) in ("complete", "failed", "rejected")
    return ended and task["Status"].get("Err") != DISPLACED


def _is_unplaced(task: Task) -> bool:
    return _state(task) in ("new", "pending") and bool(task["Status"].get("Err"))


def _is_wanted(task: Task) -> bool:
    return task.get("DesiredState") not in ("shutdown", "remove")


def _created_at(task: Task) -> int:
    return parse_time(task.get("CreatedAt", "")) or 0


def _last_tasks(service: Task, tasks: Iterable[Task]) -> list[Task]:
    """Return the newest task of each slot or node in which no task is meant to run any more.

    Managers stop a task and create its replacement in one step, so none will follow.
    """
    places: dict[Any, list[Task]] = {}
    for task in tasks:
        places.setdefault(_place(task, service), []).append(task)
    last = (
        max(held, key=_created_at) for held in places.values() if not any(map(_is_wanted, held))
    )
    return [task for task in last if task["DesiredState"] != "remove"]


def _of_this_run(service: Task, tasks: list[Task]) -> list[Task]:
    """Return a job's tasks without those of its former runs; all tasks of any other service."""
    if service.get("JobStatus") is None:
        return tasks
    iteration = service["JobStatus"]["JobIteration"].get("Index", 0)
    return [task for task in tasks if (task.get("JobIteration") or {}).get("Index", 0) == iteration]


class _Lines:
    """Shows one progress line for each task."""

    def __init__(self, progress: ProgressLines, names: Names) -> None:
        self.progress, self.names = progress, names

    def show(self, name: str, task: Task, top: int) -> None:
        """Show a task's error, or a bar for its state. The bar is full at state number `top`."""
        error, state = str(task["Status"].get("Err", "")), _state(task)
        if error:
            error = error.replace("\n", " ")
            cut = error[: MAX_ERROR_CHARS - 1] + "…"
            self.progress.line(name, cut if len(error) > MAX_ERROR_CHARS else error)
        elif top == _COMPLETE or max(_ORDER[state], _ORDER[task["DesiredState"]]) <= _RUNNING:
            self.progress.line(name, f"{state:<{_STATE_WIDTH}}", _ORDER[state], top)

    def begin(self, count: int) -> None:
        """Create empty lines for `count` tasks, so that they appear in order."""
        for number in range(1, count + 1) if count <= MAX_PROGRESS_LINES else ():
            self.progress.reserve(f"{number}/{count}")


class _Running(_Lines):
    """Progress of replicated and global services: finished when the wanted number of tasks runs."""

    def __init__(self, progress: ProgressLines, names: Names) -> None:
        super().__init__(progress, names)
        self.old_count = 0
        """How many tasks of earlier specs still run."""
        self._slots: dict[int, int] = {}
        self._begun = self._done = False

    def update(self, service: Task, tasks: list[Task], up: set[str], rollback: bool) -> bool:
        """Show the tasks' progress. Returns whether all run.

        `up` has the ids of nodes that are not down. `rollback`: the update is being undone.
        """
        replicated = service["Spec"]["Mode"].get("Replicated")
        if replicated is None:
            current = _one_task_per_key(tasks, lambda task: task.get("NodeID", ""))
            # Nodes that are down, drained or no longer fit have only old tasks.
            current = {
                node: task
                for node, task in current.items()
                if node in up and (_is_wanted(task) or _ended_by_itself(task))
            }
            wanted = len(current)
        else:
            here = (task for task in tasks if task.get("NodeID", "") in up | {""})
            current = _one_task_per_key(here, lambda task: task.get("Slot", 0))
            wanted = replicated.get("Replicas", 0)
        if not self._begun:
            if replicated is None and not wanted:
                self.progress.line("overall progress", "waiting for new tasks")
                return False
            self._overall(0, wanted, rollback)
            self.begin(wanted if replicated is not None else 0)
            self._begun = True
        self._done = self._done and all(_state(task) == "running" for task in current.values())
        for task in current.values() if not self._done and wanted <= MAX_PROGRESS_LINES else ():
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
        old = f", and {self.old_count} old still running" if self.old_count else ""
        self.progress.line("overall progress", f"{what}{running} out of {wanted} tasks{old}")

    def _task(self, task: Task, wanted: int, everywhere: bool) -> None:
        if everywhere:
            self.show(self.names.node(task["NodeID"]), task, _RUNNING)
            return
        # Slot numbers may have gaps; the lines are numbered without gaps.
        number = self._slots.setdefault(task.get("Slot", 0), len(self._slots) + 1)
        if number <= wanted:
            self.show(f"{number}/{wanted}", task, _RUNNING)


class _Job(_Lines):
    """Progress of jobs: finished when the wanted number of tasks is complete."""

    def __init__(self, progress: ProgressLines, names: Names) -> None:
        super().__init__(progress, names)
        self._nodes: set[str] | None = None  # of a global job: its nodes at the first poll
        self._begun = False

    def update(self, service: Task, tasks: list[Task], up: set[str], rollback: bool) -> bool:
        """Show the tasks' progress. Returns whether all are complete.

        `up` has the ids of nodes that are not down. `rollback`: the update is being undone.
        """
        own = _of_this_run(service, tasks)
        job = service["Spec"]["Mode"].get("ReplicatedJob")
        return self._global(own, up) if job is None else self._replicated(own, job)

    def _replicated(self, tasks: list[Task], job: Task) -> bool:
        total, most = job.get("TotalCompletions", 0), job.get("MaxConcurrent", 0)
        if not self._begun:
            self._begun = True
            self._overall(0, total)
            self._active(0, min(total, most), most)
            self.begin(total)
        current = _one_task_per_key(tasks, lambda task: task.get("Slot", 0), desired=False)
        for slot, task in current.items() if total <= MAX_PROGRESS_LINES else ():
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
        current = _one_task_per_key(own, lambda task: task.get("NodeID", ""), desired=False)
        for node, task in current.items() if len(self._nodes) <= MAX_PROGRESS_LINES else ():
            self.show(self.names.node(node), task, _COMPLETE)
        done = sum(_state(task) == "complete" for task in current.values())
        self._overall(done, len(self._nodes))
        return done == len(self._nodes)


def wait(
    client: Client, reference: str, quiet: bool, *, rollback: bool = False, failures_max: int = 0
) -> None:
    """Wait until the service runs as wanted. `rollback`: the user has asked for a rollback.

    Raises `CliError` if the update was paused or undone, or if the restart policy has given up;
    with `failures_max`, also once so many tasks have failed while no update is under way.
    """
    progress = ProgressLines(sys.stdout, quiet=quiet)
    watch = _Convergence(client, reference, progress, rollback, failures_max=failures_max)
    _follow(watch, progress, reference)


def wait_for_run(client: Client, reference: str, iteration: int, quiet: bool) -> None:
    """Wait until a job's run has ended. Raises `CliError` unless it is complete."""
    progress = ProgressLines(sys.stdout, quiet=quiet)
    _follow(_Convergence(client, reference, progress, False, iteration), progress, reference)


def _follow(watch: _Convergence, progress: ProgressLines, reference: str) -> None:
    try:
        while not watch.poll(time.monotonic()):
            time.sleep(POLL_SECONDS)
    except KeyboardInterrupt:
        if watch.since is None:
            progress.note("Operation continuing in background.")
            progress.note(f"Use `swarmctl service ps {reference}` to check progress.")


class _Convergence:
    """Follows one service until it runs as wanted, and shows its progress."""

    def __init__(
        self,
        client: Client,
        reference: str,
        progress: ProgressLines,
        rollback_wanted: bool,
        run: int | None = None,
        failures_max: int = 0,
    ) -> None:
        """`run` is the iteration of a job that was started without an update."""
        self._run = run
        self._failures_max = failures_max
        self._failed: dict[str, bool] = {}  # by task id: whether it failed during the wait
        self._client, self._reference, self._progress = client, reference, progress
        self._rollback_wanted = rollback_wanted
        self._names = Names(client, resolve=True)
        self._cause = ""  # of a rollback that the manager began
        self._waits_for = ""
        self._stalls: dict[str, float] = {}  # since when each reason to stop waiting has held
        self._view: _Running | _Job | None = None
        self._rollback, self._message = False, ""
        self.since: float | None = None
        """The time when all tasks were first seen running; None while some do not run."""

    def poll(self, now: float) -> bool:
        """Read the service's state and show it. Returns True when waiting is over."""
        service = fetch_service(self._client, self._reference)
        job = service.get("JobStatus") is not None
        self._view = self._view or (_Job if job else _Running)(self._progress, self._names)
        if is_scheduled(service):
            return self._poll_scheduled(service, self._view)
        status = (self._run is None and service.get("UpdateStatus")) or {}
        if self._updated(service, status):
            self._check_tolerated_failures(service)
            return True
        # Docker Engine managers never mark the rollback of a job as complete.
        updating = not job and status.get("State") in ("updating", "rollback_started")
        monitor = (service["Spec"].get("UpdateConfig") or {}).get("Monitor") or MONITOR
        if self.since is not None and now - self.since >= monitor / SECOND and not updating:
            self._progress.line("verify", f"Service {self._reference} converged")
            if self._message:
                self._progress.note(f"rollback: {self._message}")
            return True
        tasks = self._tasks(service, ("_up-to-date", "true"))
        nodes = self._client.get("/nodes").json() or []
        up = {node["ID"] for node in nodes if node.get("Status", {}).get("State") != "down"}
        if isinstance(self._view, _Running):
            # The manager marks an update a moment after the request, so the first poll counts too.
            may_have_old = updating or ("PreviousSpec" in service and not status and not tasks)
            self._view.old_count = self._count_old(service, tasks) if may_have_old else 0
        converged = self._view.update(service, tasks, up, self._rollback)
        if converged and job:
            self._progress.note("job complete")
            return True
        self._verify(converged, now, monitor / SECOND)
        if converged or updating:
            self._stalls.clear()
            return False
        if self._failures_max:
            self._count_failures(_of_this_run(service, tasks))
        return self._is_settled(service, _of_this_run(service, tasks), now)

    def _count_old(self, service: Task, up_to_date: list[Task]) -> int:
        ids = {task.get("ID") for task in up_to_date}
        wanted = self._tasks(service, ("desired-state", "running"))
        return sum(_state(task) == "running" and task.get("ID") not in ids for task in wanted)

    def _failure_text(self, task: Task) -> str:
        return with_log(self._client, reason_of(task, self._names), task)

    def _update_error(self, service: Task, what: str, message: str) -> CliError:
        """Return the error for a failed update, with the reason and the log of the task to blame.

        A rollback that is complete blames no task any more. Then it is the last that failed.
        """
        text, blamed = split_cause(message)
        began = parse_time(service["UpdateStatus"].get("StartedAt", "")) or 0
        failed = [
            task
            for task in self._tasks(service)
            if task.get("ID") == blamed
            or (not blamed and _ended_by_itself(task) and _created_at(task) >= began > 0)
        ]
        if not failed:
            return CliError(f"service {what}: {message}")
        if what.endswith("paused"):  # scripts look for docker's words
            text = message.replace(f"task {blamed}", "a task")
        return CliError(
            f"service {what}: {text}: {self._failure_text(max(failed, key=_created_at))}"
        )

    def _count_failures(self, tasks: list[Task]) -> None:
        for task in tasks:
            if _state(task) not in ("failed", "rejected"):
                self._failed[task["ID"]] = False
            elif task["ID"] in self._failed:
                self._failed[task["ID"]] = True
                if sum(self._failed.values()) >= self._failures_max:
                    raise CliError(f"its tasks keep failing: {self._failure_text(task)}")

    def _poll_scheduled(self, service: Task, view: _Running | _Job) -> bool:
        """Follow the run of a scheduled job by its history. An update starts none."""
        if self._run is None:
            self._progress.note(waiting_text(service))
            return True
        runs = [run for run in service["Schedule"]["Runs"] if run["Iteration"] == self._run]
        nodes = {node["ID"] for node in self._client.get("/nodes").json() or []}
        this_run = service | {"JobStatus": {"JobIteration": {"Index": self._run}}}
        view.update(this_run, self._tasks(service), nodes, False)
        result = runs[0]["Result"] if runs else "replaced"
        if result == "replaced":
            raise CliError("the run was replaced by a later one")
        if result == "failed":
            raise CliError(f"job failed: {printable(runs[0]['Error'], keep='')}")
        if result == "complete":
            self._progress.note("job complete")
        return bool(result == "complete")

    def _is_settled(self, service: Task, tasks: list[Task], now: float) -> bool:
        """True if not all `tasks` run, but no more will. Raises `CliError` if that is a failure."""

        def lasts(reason: str, holds: object, seconds: float) -> bool:
            if not holds:
                self._stalls.pop(reason, None)
                return False
            return now - self._stalls.setdefault(reason, now) >= seconds

        job = service.get("JobStatus") is not None
        placed = any(_is_wanted(task) or _ended_by_itself(task) for task in tasks)
        if lasts("no node", _is_global(service) and not placed, NO_NODE_SECONDS):
            text = "no active node meets the constraints; a task starts when one does"
            if job:
                raise CliError(f"job has not run: {text}")
            self._progress.note(text)
            return True
        # Like an update, a rollback is complete without the slots for which there is no room.
        back = (service.get("UpdateStatus") or {}).get("State") == "rollback_completed"
        wanted = [task for task in tasks if _is_wanted(task)]
        waiting = [task for task in wanted if _state(task) != "running"]
        stuck = back and not job and 0 < len(waiting) < len(wanted)
        if lasts("no room", stuck and all(map(_is_unplaced, waiting)), GIVEN_UP_SECONDS):
            self._progress.note(
                f"rollback completed; {len(waiting)} of the tasks cannot be placed yet"
            )
            return True
        given_up = lasts("given up", _last_tasks(service, tasks), GIVEN_UP_SECONDS)
        return given_up and self._has_ended(service, tasks)

    def _tasks(self, service: Task, *filters: tuple[str, str]) -> list[Task]:
        query = filter_query([("service", service["ID"]), *filters])
        return self._client.get("/tasks", query).json() or []

    def _has_ended(self, service: Task, up_to_date: list[Task]) -> bool:
        """Raise `CliError` if a slot or node was given up after a failure.

        Returns True if all tasks of the service run, or have exited successfully and will not be
        restarted.
        """
        ids = {task.get("ID") for task in up_to_date}
        tasks = _of_this_run(service, self._tasks(service))
        last = [task for task in _last_tasks(service, tasks) if task.get("ID") in ids]
        job, mode = service.get("JobStatus") is not None, service["Spec"]["Mode"]
        wanted = [task for task in tasks if _is_wanted(task)]
        replicas = (mode.get("Replicated") or {}).get("Replicas")
        if replicas is not None and len(wanted) >= replicas:
            return False  # Docker Engine managers keep the history of slots that are gone
        if "Global" in mode:
            last = [task for task in last if _ended_by_itself(task)]
        if failed := [task for task in last if _state(task) != "complete"]:
            what = "job" if job else "service"
            raise CliError(f"{what} failed, and is not restarted: {self._failure_text(failed[0])}")
        if job or not last or any(_state(task) != "running" for task in wanted):
            return False
        self._progress.note(f"{len(last)} of the tasks have completed, and are not restarted")
        return True

    def _check_tolerated_failures(self, service: Task) -> None:
        """Raise `CliError` if a complete update has ignored failures, and no new task runs."""
        config = service["Spec"].get("UpdateConfig") or {}
        if config.get("FailureAction") != "continue" and not config.get("MaxFailureRatio"):
            return
        tasks = self._tasks(service, ("_up-to-date", "true"))
        failed = [task for task in tasks if _state(task) in ("failed", "rejected")]
        if failed and not any(_state(task) == "running" for task in tasks):
            raise CliError(
                f"service update completed, but no new task runs: {self._failure_text(failed[0])}"
            )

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

    def _updated(self, service: Task, status: Task) -> bool:
        """Read the state of the service's update. Raises CliError if it was paused or undone.

        Returns True if the update ended before `poll` saw all tasks running.
        """
        state, message = status.get("State", ""), status.get("Message", "")
        waits_for = message.partition("; waiting for ")[2]
        if waits_for != self._waits_for:
            self._waits_for = waits_for
            self._progress.line("waiting for", waits_for or "nothing")
        if state == "updating":
            self._rollback = False
        elif state == "completed":
            return self.since is None
        elif state == "paused":
            raise self._update_error(service, "update paused", message)
        elif state == "rollback_paused":
            raise self._update_error(service, "rollback paused", message)
        elif state == "rollback_started":
            if not self._rollback and message:
                self._progress.line("rollback", split_cause(message)[0])
            self._rollback, self._cause = True, message
            if waits_for and not self._rollback_wanted:  # that may take for ever
                raise self._update_error(service, "update failed", message)
        elif state == "rollback_completed":
            if not self._rollback_wanted:
                cause = self._cause or "update rolled back"
                raise self._update_error(service, "update failed", cause)
            if self.since is None:
                self._message = message
            self._rollback = True
        return False
