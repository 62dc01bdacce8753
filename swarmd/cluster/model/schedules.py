"""What is stored about scheduled jobs. Pure. See docs/decisions/0090-scheduled-jobs.md.

Each has a `Resource` with its `History` as JSON, which only the `cron` loop writes. A second
`Resource` asks that loop to start a run now. All times are seconds since the epoch.
"""

from __future__ import annotations

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from swarmd import api
from swarmd.base.cron import Cron
from swarmd.base.errors import InvalidArgument
from swarmd.base.labels import SCHEDULE_LABEL
from swarmd.base.schedule import MISPLACED, NOT_A_JOB, schedule_of
from swarmd.base.timestamps import seconds, timestamp
from swarmd.cluster.model.jobs import has_job_mode, job_size
from swarmd.cluster.model.resourcekind import Reader, ResourceKind

RUNNING, COMPLETE, FAILED, REPLACED = "running", "complete", "failed", "replaced"
# The reasons why a scheduled run was skipped.
STILL_RUNNING = "the last run was still in progress"
MISSED = "no swarmd manager was leading, or the clock was set forward"
FORCE_LABEL = "force"  # of a request: it replaces a run in progress
_RESTORED = "restored without a run"  # stored, and read again: do not reword it
_COMPLETED = api.UpdateStatus.UpdateState.COMPLETED
_Condition = api.RestartPolicy.RestartCondition


class Run(Struct, frozen=True):
    """One run of a job. Its tasks have this job iteration."""

    iteration: int
    trigger: str  # "schedule", "manual", or "update" for one that began as that of an ordinary job
    started_at: float
    scheduled_at: float | None = None
    result: str = RUNNING
    ended_at: float | None = None
    error: str = ""


class History(Struct, frozen=True):
    """The last runs of a job, and which of its scheduled times have been handled."""

    schedule: str = ""  # the expression and zone that `cursor` belongs to
    cursor: float = 0.0  # times up to here are past; it follows a clock that is set back
    # Sorted, disjoint spans (first, last) of scheduled times that were handled, and never run
    # again. Missed times leave gaps, so a clock that was far ahead does not block the times in
    # between.
    handled: tuple[tuple[float, float], ...] = ()
    runs: tuple[Run, ...] = ()  # the newest first
    skipped_at: float | None = None  # the last time that had no run
    skip_reason: str = ""

    @property
    def running(self) -> list[Run]:
        """The runs in progress."""
        return [run for run in self.runs if run.result == RUNNING]

    @property
    def is_overrun(self) -> bool:
        """Whether a run in progress has caused a skipped run, or has replaced an unfinished run."""
        if not self.running:
            return False
        newest, *before = self.runs
        if newest.trigger == "schedule" and before and before[0].result == REPLACED:
            return True
        return self.skip_reason == STILL_RUNNING and (self.skipped_at or 0) > newest.started_at

    def for_schedule(self, cron: Cron, service: api.Service) -> History:
        """Return this history with a cursor for `cron`, the present schedule of `service`.

        For a new schedule, the cursor is the service's last change, so earlier times are not caught
        up.
        """
        name = f"{cron.expression} {cron.zone}"
        if self.schedule == name:
            return self
        return replace(self, schedule=name, cursor=seconds(service.meta.updated_at))

    def next_time(self, cron: Cron, after: float) -> float:
        """Return the first time of `cron` later than `after` that has not been handled."""
        time = cron.next_after(after)
        for first, last in self.handled:
            if first <= time <= last:
                time = cron.next_after(last)
        return time


HISTORIES = ResourceKind(
    "swarmd.schedule",
    "type.swarmd/schedule",
    msgspec.json.Decoder(History).decode,
    prefix="history-",
)
"""The histories by service id. A leader that starts runs has this name in its Health service."""


def history_of(view: Reader, service_id: str) -> History:
    """Return the history of a job; an empty one if it is missing or unreadable."""
    return HISTORIES.get(view, service_id) or History()


def request_name(service_id: str) -> str:
    """Return the name of the `Resource` that asks for a run. Its kind is that of histories."""
    return f"run-{service_id}"


def service_ids(resource: api.Resource) -> list[str]:
    """Return the id of the service of a history or request; none for any other resource."""
    return [resource.annotations.name.partition("-")[2]] if HISTORIES.includes(resource) else []


def is_scheduled(spec: api.ServiceSpec) -> bool:
    """True for a job with a schedule, even an invalid one that a Docker Engine leader stored."""
    return SCHEDULE_LABEL in spec.annotations.labels and has_job_mode(spec)


def is_waiting_job(service: api.Service) -> bool:
    """True for a job that gets tasks only during the runs in its history.

    Such a job has a schedule, or its last update removed the schedule or was a rollback. These
    updates do not start a run.
    """
    waits = service.update_status.state == _COMPLETED and has_job_mode(service.spec)
    # An update by a Docker Engine clears the status, but runs nothing while the size is hidden.
    is_hidden = job_size(service.spec).total != service.spec.replicated_job.total_completions
    return waits or is_hidden or is_scheduled(service.spec)


def check_schedule(spec: api.ServiceSpec) -> None:
    """Raise `InvalidArgument` for a schedule that is invalid, misplaced, or not that of a job."""
    try:
        schedule = schedule_of(spec.annotations.labels)
    except ValueError as error:
        raise InvalidArgument(str(error)) from None
    if schedule is not None and not has_job_mode(spec):
        raise InvalidArgument(NOT_A_JOB)
    if schedule is None and SCHEDULE_LABEL in spec.task.container.labels:
        raise InvalidArgument(MISPLACED)


def keep_waiting(service: api.Service, now: float) -> None:
    """Mark a job's new spec as applied without a run, so that Docker clients do not wait."""
    at, message = timestamp(now), "the job waits for its next run"
    service.update_status.CopyFrom(
        api.UpdateStatus(state=_COMPLETED, started_at=at, completed_at=at, message=message)
    )


def skip_run(service: api.Service, now: float) -> None:
    """Give a job its new spec without a run, as a rollback of its stack does. Its last run ends."""
    service.job_status.job_iteration.index += 1
    keep_waiting(service, now)
    service.update_status.message = _RESTORED


def was_restored(service: api.Service) -> bool:
    """True after `skip_run`. The job has run with this spec before, so nobody waits for it."""
    return is_waiting_job(service) and service.update_status.message == _RESTORED


def start_run(service: api.Service, now: float) -> None:
    """Begin the next iteration of a job."""
    service.job_status.job_iteration.index += 1
    service.job_status.last_execution.CopyFrom(timestamp(now))


def default_restart_condition(service: api.Annotations) -> api.RestartPolicy.RestartCondition:
    """Return the condition of a service without a restart policy.

    A scheduled job that fails tries again at its next time: endless restarts would block that.
    """
    return _Condition.NONE if SCHEDULE_LABEL in service.labels else _Condition.ANY
