"""Derives a revision's outcome from the stored services and tasks. Start reading at `judged`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from msgspec.structs import replace

from swarmd import api
from swarmd.cluster.model.freshness import is_up_to_date
from swarmd.cluster.model.jobs import has_job_mode
from swarmd.cluster.model.names import placed_name
from swarmd.cluster.model.revisions import Outcome, Revision, is_same_release, recorded_spec
from swarmd.cluster.model.schedules import is_waiting_job
from swarmd.cluster.model.states import (
    has_ended,
    is_running,
    is_unplaced,
    is_wanted,
    reported_at,
    waits_for_other_task,
)
from swarmd.cluster.orchestrator.updatestatus import PAUSED, UNDER_WAY
from swarmd.cluster.scheduler.dependencies import is_complete
from swarmd.cluster.store import View

# These agree with what `swarmctl stack deploy` waits for: see `swarmctl.stack.readiness`.
STABLE_SECONDS = 5.0
STUCK_SECONDS = 15.0
FAILURES_MAX = 3
# A service that has failed `FAILURES_MAX` times must run for this long before it counts as having
# come up.
RECOVERED_SECONDS = 30.0
REASON_CHARACTERS_MAX = 500

_State = api.TaskState
_Update = api.UpdateStatus.UpdateState
_Condition = api.RestartPolicy.RestartCondition
_FAILED = (_State.FAILED, _State.REJECTED)
_ROLLED_BACK = (_Update.ROLLBACK_STARTED, _Update.ROLLBACK_PAUSED, _Update.ROLLBACK_COMPLETED)
_WORST_FIRST = (
    Outcome.INTERRUPTED,
    Outcome.FAILED,
    Outcome.SUPERSEDED,
    Outcome.DEPLOYING,
    Outcome.SUCCEEDED,
)


class _Verdict(NamedTuple):
    outcome: Outcome
    reason: str = ""  # with DEPLOYING: an error that may be temporary


def is_open(revision: Revision) -> bool:
    """Whether the outcome of a stack's newest revision can still change."""
    return revision.action != "adopt" and revision.outcome is not Outcome.SUCCEEDED


def last_write(service: api.Service) -> int:
    """Return a number that grows whenever a client or a rollback writes the service's spec."""
    return max(service.spec_version.index, service.previous_spec_version.index)


def judged(view: View, revision: Revision, now: float) -> Revision:
    """Return a stack's newest revision, which is not locked, with its outcome at the time `now`.

    A revision that has failed still succeeds if its services come up before the next one begins.
    """
    if not is_open(revision):
        return revision
    specs = revision.specs()
    verdicts = {
        name: _judge_service(view, revision, name, specs.get(name), now)
        for name in sorted({*specs, *revision.changed})
    }
    name, verdict = min(
        verdicts.items(),
        key=lambda item: (_WORST_FIRST.index(item[1].outcome), not item[1].reason),
        default=("", _Verdict(Outcome.SUCCEEDED)),
    )
    if revision.outcome is Outcome.FAILED and verdict.outcome is not Outcome.SUCCEEDED:
        return revision
    if revision.outcome is Outcome.INTERRUPTED and verdict.outcome is Outcome.SUPERSEDED:
        return revision
    found = ((use, use.find(view.named)) for use in revision.uses)
    uses = tuple(use if use.id or not held else replace(use, id=held.id) for use, held in found)
    reason = f"{name}: {verdict.reason}"[:REASON_CHARACTERS_MAX] if verdict.reason else ""
    return replace(revision, outcome=verdict.outcome, reason=reason, uses=uses)


def closed(revision: Revision) -> Revision:
    """Return the final form of a revision, which is stored when a later revision begins."""
    if revision.outcome is not Outcome.DEPLOYING:
        return revision
    return replace(revision, outcome=Outcome.FAILED if revision.reason else Outcome.SUPERSEDED)


def _judge_service(
    view: View, revision: Revision, name: str, wanted: api.ServiceSpec | None, now: float
) -> _Verdict:
    service, before = view.named(api.Service, name), revision.changed.get(name)
    if wanted is None:
        if service is not None and last_write(service) < (before or 0):
            return _Verdict(Outcome.INTERRUPTED, "not removed")
        return _Verdict(Outcome.SUCCEEDED)
    if before is not None and (service is None or last_write(service) < before):
        return _Verdict(Outcome.INTERRUPTED, "not written")
    if service is None:
        return _Verdict(Outcome.SUPERSEDED, "removed by another command")
    status = service.update_status
    if status.state in PAUSED or (status.state in _ROLLED_BACK and before is not None):
        return _Verdict(Outcome.FAILED, _update_failure(view, service, revision.created_at))
    if not is_same_release(wanted, recorded_spec(service.spec, view.get)):
        return _Verdict(Outcome.SUPERSEDED, "changed by another command")
    if is_waiting_job(service):
        return _Verdict(Outcome.SUCCEEDED)
    return _judge_tasks(view, service, revision.created_at, now)


def _update_failure(view: View, service: api.Service, since: float) -> str:
    """Return the message of a failed update, with the name and the error of the task it blames.

    The message of a completed rollback names no task, so the first that failed `since` is added.
    """

    def described(task: api.Task) -> str:
        name = placed_name(task, view.get(api.Node, task.node_id))
        return f"{name} ({task.status.err})" if task.status.err else name

    message, tasks = service.update_status.message, view.by(api.Task, "service", service.id)
    for task in tasks:
        if task.id in message:
            return message.replace(f"task {task.id}", described(task))
    if failed := [t for t in tasks if t.status.state in _FAILED and reported_at(t) >= since]:
        return f"{message} after the failure of {described(min(failed, key=reported_at))}"
    return message


def _judge_tasks(view: View, service: api.Service, since: float, now: float) -> _Verdict:
    run = service.job_status.job_iteration.index
    tasks = [t for t in view.by(api.Task, "service", service.id) if t.job_iteration.index == run]
    live = [task for task in tasks if is_wanted(task) and not has_ended(task)]
    current = [t for t in tasks if is_up_to_date(service, t, view.get(api.Node, t.node_id))]
    failed = [task for task in current if task.status.state in _FAILED]
    failed.sort(key=reported_at)
    recent = [task for task in failed if reported_at(task) >= since]
    is_crashing = len(recent) >= FAILURES_MAX
    running_since = now - (RECOVERED_SECONDS if is_crashing else _stable_seconds(service))
    if _is_up(service, current, live, running_since):
        return _Verdict(Outcome.SUCCEEDED)
    unplaced = [task for task in live if is_unplaced(task) and not waits_for_other_task(task)]
    errors = [
        task.status.err or "a task failed" for task in (*unplaced, *(recent if live else failed))
    ]
    last_report_at = max([since, *map(reported_at, unplaced or tasks)])
    is_stuck = bool(unplaced or not live) and now - last_report_at >= STUCK_SECONDS
    if is_crashing or is_stuck:
        return _Verdict(Outcome.FAILED, errors[-1] if errors else "it has no task")
    return _Verdict(Outcome.DEPLOYING, errors[-1] if errors else "")


def _stable_seconds(service: api.Service) -> float:
    monitor = service.spec.update.monitor.ToNanoseconds() / 1e9
    was_monitored = service.update_status.state == _Update.COMPLETED
    return 0.0 if was_monitored else min(monitor or STABLE_SECONDS, STABLE_SECONDS)


def _is_up(
    service: api.Service, current: Sequence[api.Task], live: Sequence[api.Task], latest_start: float
) -> bool:
    """Whether a job is complete, or each slot or node has a `current` task that runs or is done."""
    spec = service.spec
    if has_job_mode(spec):
        return is_complete(service, current)
    if service.update_status.state in UNDER_WAY:
        return False
    may_end = spec.task.HasField("restart") and spec.task.restart.condition != _Condition.ANY
    up = {
        task.slot or task.node_id
        for task in current
        if (is_running(task) and reported_at(task) <= latest_start)
        or (may_end and task.status.state == _State.COMPLETE)
    }
    least = spec.replicated.replicas if spec.HasField("replicated") else 1
    return len(up) >= least and all((task.slot or task.node_id) in up for task in live)
