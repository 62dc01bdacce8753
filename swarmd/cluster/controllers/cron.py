"""Starts the runs of jobs, on schedule or on request, and records how they end.

A run begins with one transaction, which increments the job's iteration and records the scheduled
time in its history. So a run is never started twice, even if the leader changes. The orchestrator
creates the tasks.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import pairwise

from msgspec.structs import replace

from swarmd import api
from swarmd.base.schedule import ALLOW, REPLACE, SKIP, Schedule, schedule_of
from swarmd.base.timestamps import seconds
from swarmd.cluster.model import schedules
from swarmd.cluster.model.jobs import job_size, next_nodes, next_slots
from swarmd.cluster.model.names import placed_name
from swarmd.cluster.model.schedules import (
    COMPLETE,
    FAILED,
    HISTORIES,
    MISSED,
    REPLACED,
    RUNNING,
    STILL_RUNNING,
    History,
    Run,
)
from swarmd.cluster.model.states import has_ended, is_wanted, reported_at
from swarmd.cluster.planning import (
    Change,
    Create,
    Delete,
    Key,
    Plan,
    PlanContext,
    Planner,
    Together,
    Update,
)
from swarmd.cluster.store import Event, View, edit

RUNS_KEPT = 10  # also the maximum number of overlapping runs
SPANS_KEPT = 16
ERROR_CHARACTERS_MAX = 300
# A run that is at most this late counts as on time, regardless of the schedule's catch-up limit.
ON_TIME_SECONDS = 10
# An older request was left by a client that has given up.
REQUEST_SECONDS_MAX = 60.0
# Interval for checking a run in progress, whose end can also depend on the state of nodes.
CHECK_SECONDS = 30.0

_State = api.TaskState


class CronController(Planner):
    """Plans one job at a time: a key is a service id."""

    name = "cron"
    owns = {"Service.job_status", "Extension", "Resource", "Resource.payload"}

    def all_keys(self, view: View) -> Iterable[Key]:
        """Return the ids of scheduled jobs, and of all services with a history or a request."""
        jobs = {
            service.id for service in view.all(api.Service) if schedules.is_waiting_job(service)
        }
        stored = view.by(api.Resource, "kind", HISTORIES.name)
        return sorted(jobs.union(*map(schedules.service_ids, stored)))

    def keys_for(self, event: Event, view: View) -> Iterable[Key]:
        """Return the id of the job that has changed, or one of whose tasks has ended."""
        obj = event.object
        if isinstance(obj, api.Task):
            over = has_ended(obj) or not is_wanted(obj)
            return [obj.service_id] if over and HISTORIES.find(view, obj.service_id) else []
        if isinstance(obj, api.Service):
            matters = schedules.is_waiting_job(obj) or HISTORIES.find(view, obj.id)
            return [obj.id] if matters else []
        if isinstance(obj, api.Resource):
            return schedules.service_ids(obj)
        return self.all_keys(view) if isinstance(obj, api.Extension) else []

    def plan(self, view: View, key: Key, context: PlanContext) -> Plan:
        """Record the runs of the job `key` that have ended, and start one if it is due."""
        service, stored = view.get(api.Service, key), HISTORIES.find(view, key)
        request = view.named(api.Resource, schedules.request_name(key))
        if service is None or not service.HasField("job_status"):
            return Plan(changes=_deletions(stored, request))
        waits = schedules.is_waiting_job(service)
        if not waits and request is None:
            return Plan(changes=_deletions(stored))
        if extension := HISTORIES.registration(view, context.new_id):
            return Plan(changes=(Create(extension),))
        history = schedules.history_of(view, key) if waits else History()
        job = _Job(view, service, history, context.now)
        job.observe()
        wake_at = job.follow_schedule()
        if request is not None and context.now - _created_at(request) < REQUEST_SECONDS_MAX:
            job.start("manual", force=schedules.FORCE_LABEL in request.annotations.labels)
        changes: list[Create | Update | Delete] = [*_deletions(request)]
        if job.service is not service:
            changes.append(Update(job.service))
        if waits and stored is None:
            changes.append(Create(HISTORIES.new(context.new_id(), key, job.history)))
        elif waits and stored is not None and job.history != history:
            changes.append(Update(HISTORIES.updated(stored, job.history)))
        if job.history.running:
            check_at = context.now + CHECK_SECONDS
            wake_at = check_at if wake_at is None else min(wake_at, check_at)
        together: tuple[Change, ...] = (Together(tuple(changes)),) if changes else ()
        return Plan(changes=together, wake_at=wake_at)


class _Job:
    """A job while it is planned. `service` and `history` are replaced by what is to be stored."""

    def __init__(self, view: View, service: api.Service, history: History, now: float) -> None:
        self.service, self.history = service, history
        self._view, self._now = view, now
        self._iteration = service.job_status.job_iteration.index
        self._tasks = view.by(api.Task, "service", service.id)
        try:
            self._schedule = schedule_of(service.spec.annotations.labels)
        except ValueError:
            # A Docker Engine leader stores any label; the REST API shows the error.
            self._schedule = None

    def observe(self) -> None:
        """Record the ends of runs, and a run that began before the job had a schedule."""
        runs = self.history.runs
        known = any(run.iteration == self._iteration for run in runs)
        if not known and (tasks := self._tasks_of(self._iteration)):
            runs = (Run(self._iteration, "update", min(map(_created_at, tasks))), *runs)
        self._keep([self._observed(run) if run.result == RUNNING else run for run in runs])

    def follow_schedule(self) -> float | None:
        """Start or skip a run if its time has come. Returns the next time, if there is one."""
        if self._schedule is None:
            self.history = replace(self.history, schedule="")
            return None
        cron = self._schedule.cron
        self.history = self.history.for_schedule(cron, self.service)
        if self.history.cursor > self._now:
            self.history = replace(self.history, cursor=self._now)
        due = self.history.next_time(cron, self.history.cursor)
        if due <= self._now:
            self._handle(self._schedule, due)
        return self.history.next_time(cron, self.history.cursor)

    def _handle(self, schedule: Schedule, due: float) -> None:
        """Handle all scheduled times from `due` until now.

        Starts one run if a time is recent enough.
        """
        oldest = self._now - max(schedule.catch_up_seconds, ON_TIME_SECONDS)
        since = max(self.history.cursor, oldest)
        time = self.history.next_time(schedule.cron, since)
        self.history = replace(self.history, cursor=self._now)
        if time != due:
            self.history = replace(self.history, skipped_at=due, skip_reason=MISSED)
        if time > self._now:
            return
        start = since if time != due else self._handled_until(schedule, time)
        self.history = replace(self.history, handled=_add(self.history.handled, start, self._now))
        if not self.start("schedule", time):
            self.history = replace(self.history, skipped_at=time, skip_reason=STILL_RUNNING)

    def _handled_until(self, schedule: Schedule, time: float) -> float:
        """Return the end of the span right before `time`, or `time` if others are in between."""
        before = max((last for _, last in self.history.handled if last < time), default=time)
        return before if schedule.cron.next_after(before) == time else time

    def start(self, trigger: str, time: float | None = None, *, force: bool = False) -> bool:
        """Start a run, unless one in progress forbids it. Returns whether it was started."""
        overlap = REPLACE if force else self._schedule.overlap if self._schedule else SKIP
        runs, running = self.history.runs, len(self.history.running)
        if overlap != REPLACE and running >= (RUNS_KEPT if overlap == ALLOW else 1):
            return False
        if self.service.job_status.job_iteration.index != self._iteration:
            return False  # a scheduled run has just started, and also satisfies the request
        if overlap == REPLACE:
            runs = tuple(self._ended(r, REPLACED) if r.result == RUNNING else r for r in runs)
        self.service = edit(self.service)
        schedules.start_run(self.service, self._now)
        self._keep([Run(self._iteration + 1, trigger, self._now, time), *runs])
        return True

    def _keep(self, runs: list[Run]) -> None:
        ended = [run for run in runs if run.result != RUNNING]
        dropped = ended[::-1][: max(len(runs) - RUNS_KEPT, 0)]
        self.history = replace(self.history, runs=tuple(r for r in runs if r not in dropped))

    def _tasks_of(self, iteration: int) -> list[api.Task]:
        return [task for task in self._tasks if task.job_iteration.index == iteration]

    def _observed(self, run: Run) -> Run:
        """Return a run with its result if no task of it runs, or is going to."""
        spec, tasks = self.service.spec, self._tasks_of(run.iteration)
        # A failed task is wanted until the orchestrator has decided about its restart.
        if any(is_wanted(task) and task.status.state != _State.COMPLETE for task in tasks):
            return run
        replicated = spec.HasField("replicated_job")
        nodes = self._view.all(api.Node)
        lacking = list(next_slots(spec, tasks) if replicated else next_nodes(spec, tasks, nodes))
        if lacking and run.iteration == self._iteration:
            return run
        places = {task.id: task.slot if replicated else task.node_id for task in tasks}
        done = {places[task.id] for task in tasks if task.status.state == _State.COMPLETE}
        if failed := [task for task in tasks if places[task.id] not in done]:
            return self._ended(run, FAILED, _error_of(max(failed, key=reported_at), self._view))
        if lacking:
            return self._ended(run, REPLACED)  # only the newest run gets further tasks
        if len(done) < (job_size(spec).total if replicated else 1):
            text = "not enough tasks have run" if replicated else "no active node fits the job"
            return self._ended(run, FAILED, text)
        return self._ended(run, COMPLETE)

    def _ended(self, run: Run, result: str, error: str = "") -> Run:
        return replace(run, result=result, ended_at=self._now, error=error)


def _error_of(task: api.Task, view: View) -> str:
    text = task.status.err or "it was stopped, or its node was lost"
    return f"{placed_name(task, view.get(api.Node, task.node_id))}: {text}"[:ERROR_CHARACTERS_MAX]


def _add(
    spans: Sequence[tuple[float, float]], first: float, last: float
) -> tuple[tuple[float, float], ...]:
    """Return `spans` with one more. If they become too many, the smallest gap is closed."""
    merged: list[tuple[float, float]] = []
    for span in sorted([*spans, (first, last)]):
        if merged and span[0] <= merged[-1][1]:
            merged[-1] = merged[-1][0], max(merged[-1][1], span[1])
        else:
            merged.append(span)
    if len(merged) > SPANS_KEPT:
        left, right = min(pairwise(merged), key=lambda pair: pair[1][0] - pair[0][1])
        return _add(merged, left[0], right[1])
    return tuple(merged)


def _created_at(obj: api.Task | api.Resource) -> float:
    return seconds(obj.meta.created_at)


def _deletions(*resources: api.Resource | None) -> tuple[Delete, ...]:
    found = (resource for resource in resources if resource is not None)
    return tuple(
        Delete(api.Resource, resource.id, resource.meta.version.index) for resource in found
    )
