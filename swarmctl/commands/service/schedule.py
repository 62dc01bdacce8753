"""The schedule of a job: its flags, and how its runs are shown."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Any
from zoneinfo import ZoneInfo

from swarmctl.errors import CliError
from swarmctl.humanize import ago, printable
from swarmctl.options import Options
from swarmd.base.labels import SCHEDULE_LABEL
from swarmd.base.schedule import LABELS, NOT_A_JOB, schedule_of
from swarmd.gocompat.durations import SECOND, show_duration
from swarmd.gocompat.times import parse_time
from swarmd.gocompat.units import age_text

Json = dict[str, Any]
_FLAGS = {label.removeprefix("swarmd."): label for label in LABELS}


def is_scheduled(service: Json) -> bool:
    """Whether a service of the API is a job with a schedule."""
    return "JobStatus" in service and SCHEDULE_LABEL in (service["Spec"].get("Labels") or {})


def check(spec: Json) -> None:
    """Raise ValueError if a ServiceSpec has an invalid schedule, or has one and is not a job."""
    if schedule_of(spec["Labels"]) and not spec["Mode"].keys() & {"ReplicatedJob", "GlobalJob"}:
        raise ValueError(NOT_A_JOB)


def apply_flags(options: Options, spec: Json) -> None:
    """Change the labels of a ServiceSpec by the `--schedule` flags. Raises CliError.

    An empty value removes a label, and an empty `--schedule` all of them.
    """
    given = {label: options[flag] for flag, label in _FLAGS.items() if flag in options.changed}
    if not given:
        return
    removed = LABELS if given.get(SCHEDULE_LABEL) == "" else given
    spec["Labels"] = {name: text for name, text in spec["Labels"].items() if name not in removed}
    spec["Labels"] |= {name: text for name, text in given.items() if text}
    if any(given.values()) and SCHEDULE_LABEL not in spec["Labels"]:
        raise CliError('the service has no schedule: add one, such as --schedule "0 3 * * *"')
    try:
        check(spec)
    except ValueError as error:
        raise CliError(str(error)) from None


def waiting_text(service: Json) -> str:
    """Return a line that says when a scheduled job runs next."""
    schedule = service.get("Schedule") or {}
    if "NextRun" not in schedule:
        return "scheduled; it runs on schedule only while a swarmd manager leads"
    return f"scheduled; next run at {_local(schedule['NextRun'], schedule)}"


def cells(schedule: Json, now: float) -> dict[str, str]:
    """Return the columns `Schedule`, `NextRun` and `LastRun` of `service ls` for one service.

    `schedule` is the service's field `Schedule`. `now` is in seconds since the epoch.
    """
    last = next(iter(schedule["Runs"]), None)
    return {
        "Schedule": schedule["Expression"],
        "NextRun": _local(schedule["NextRun"], schedule) if "NextRun" in schedule else "invalid",
        "LastRun": f"{last['Result']}, {ago(last['StartedAt'], now)}" if last else "never",
    }


def pretty(service: Json, now: float) -> list[str]:
    """Return the lines about a schedule for `inspect --pretty`; none without one."""
    if (schedule := service.get("Schedule")) is None:
        return []
    lines = ["Schedule:", f" Expression:\t{schedule['Expression']}"]
    if "Error" in schedule:
        lines.append(f" Error:\t\t{schedule['Error']}")
    else:
        left = age_text(max(_seconds(schedule["NextRun"]) - now, 0)).lower()
        lines += [
            f" Time zone:\t{schedule['TimeZone']}",
            f" Overlap:\t{schedule['Overlap']}",
            f" Catch up:\t{show_duration(schedule['CatchUpSeconds'] * SECOND)}",
            f" Next run:\t{_local(schedule['NextRun'], schedule)} (in {left})",
        ]
    if skipped := schedule.get("LastSkipped"):
        lines.append(f" Last skipped:\t{_local(skipped['At'], schedule)}: {skipped['Reason']}")
    lines.append(" Last runs:" if schedule["Runs"] else " Last runs:\tnone")
    for run in schedule["Runs"]:
        text = f"  {_local(run['StartedAt'], schedule)}  {run['Result']}"
        if "EndedAt" in run:
            took = max(round(_seconds(run["EndedAt"]) - _seconds(run["StartedAt"])), 0)
            text += f" after {show_duration(took * SECOND)}"
        text += " (started by hand)" if run["Trigger"] == "manual" else ""
        lines.append(text + (f": {run['Error']}" if "Error" in run else ""))
    return [printable(line, keep="\t") for line in lines]


def _seconds(stamp: str) -> float:
    return (parse_time(stamp) or 0) / SECOND


def _local(stamp: str, schedule: Json) -> str:
    """Write a time in the schedule's zone, in which its expression was meant."""
    at = datetime.fromtimestamp(_seconds(stamp), UTC)
    try:
        at = at.astimezone(ZoneInfo(schedule["TimeZone"]))
    except KeyError:  # the schedule is invalid, or the daemon knows a newer zone
        pass
    return f"{at:%Y-%m-%d %H:%M:%S %Z}"
