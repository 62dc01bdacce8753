"""Convert the schedule and the history of a job to the JSON of the REST API."""

from __future__ import annotations

from swarmd import api
from swarmd.base.labels import SCHEDULE_LABEL
from swarmd.base.schedule import schedule_of
from swarmd.base.timestamps import timestamp
from swarmd.cluster.model.schedules import History, Run
from swarmd.engineapi.convert.common import Json, put, time_text


def schedule_json(service: api.Service, history: History, now: float) -> Json:
    """Return the schedule of a scheduled job and its runs, as in docs/reference/schedules.md."""
    labels = service.spec.annotations.labels
    out: Json = {"ServiceID": service.id, "Name": service.spec.annotations.name}
    out["Expression"] = labels.get(SCHEDULE_LABEL, "")
    try:
        if (schedule := schedule_of(labels)) is not None:
            out["TimeZone"] = schedule.cron.zone
            out["Overlap"] = schedule.overlap
            out["CatchUpSeconds"] = schedule.catch_up_seconds
            out["NextRun"] = _time(history.next_time(schedule.cron, now))
    except ValueError as error:
        out["Error"] = str(error)
    out["Runs"] = [_run_json(run) for run in history.runs]
    if history.skipped_at is not None:
        out["LastSkipped"] = {"At": _time(history.skipped_at), "Reason": history.skip_reason}
    return out


def _run_json(run: Run) -> Json:
    out: Json = {"Iteration": run.iteration, "Trigger": run.trigger}
    put(out, "ScheduledAt", _time(run.scheduled_at))
    out["StartedAt"] = _time(run.started_at)
    put(out, "EndedAt", _time(run.ended_at))
    out["Result"] = run.result
    put(out, "Error", run.error)
    return out


def _time(at: float | None) -> str:
    return "" if at is None else time_text(timestamp(at))
