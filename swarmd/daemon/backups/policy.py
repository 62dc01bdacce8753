"""Decides when a backup is due or late, what it is called, and which old ones are removed.

All times are seconds since the epoch; 0 is never.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from datetime import UTC, datetime

from msgspec import Struct

from swarmd.base.cron import Cron
from swarmd.gocompat.times import show_time

RETRY_SECONDS = 600
# How long after its time a backup may still be missing without a warning.
GRACE_SECONDS = 900
_TIME_AND_SUFFIX = r"-[0-9]{8}T[0-9]{6}Z\.age"


class Status(Struct, frozen=True):
    """The results so far of the backups of one `series` in one `directory`."""

    directory: str = ""
    series: str = ""
    attempted: float = 0  # when the last attempt ended
    error: str = ""  # the last attempt's error, including a failure to remove old backups
    succeeded: float = 0  # when the last successful attempt ended
    file: str = ""
    size: int = 0  # of that file, in bytes
    settings: str = ""  # of the last attempt, so that a change during a restart is noticed


def series_name(cluster_id: str, node_id: str) -> str:
    """Return the prefix of the file names of one manager's backups.

    A new swarm on the same host must not displace the backups of the lost one. The ids come from a
    certificate, so only letters and digits are kept.
    """
    ids = (re.sub(r"[^a-zA-Z0-9]", "", identifier)[:12] for identifier in (cluster_id, node_id))
    return "-".join(("swarm", *ids))


def file_name(series: str, now: float) -> str:
    """Return a name such as `swarm-CLUSTER-NODE-20260301T030000Z.age`."""
    return f"{series}-{datetime.fromtimestamp(now, UTC):%Y%m%dT%H%M%SZ}.age"


def surplus(names: Iterable[str], series: str, newest: str, keep: int) -> list[str]:
    """Return the files of `series` to remove so that `keep` are left, and its temporary files.

    `newest` was just written, and stays even if a wrong clock has dated others later.
    """
    own = re.escape(series) + _TIME_AND_SUFFIX
    others = sorted(set(names) - {newest}, reverse=True)
    backups = [name for name in others if re.fullmatch(own, name)]
    temporary = [name for name in others if re.fullmatch(rf"\.{own}\.\w+\.tmp", name)]
    return backups[keep - 1 :] + temporary


def due_time(schedule: Cron, status: Status, now: float) -> float:
    """Return when the next backup is to be made. A time before `now` was missed."""
    if not 0 < status.attempted <= now:  # the first one, or the clock was set back
        return now
    regular = schedule.next_after(status.attempted)
    if status.succeeded == status.attempted:
        return regular
    return min(regular, status.attempted + RETRY_SECONDS)


def is_overdue(schedule: Cron, status: Status, waiting_since: float, now: float) -> bool:
    """Whether a backup is missing that should exist. The first one was due at `waiting_since`."""
    wanted = schedule.next_after(status.succeeded) if status.succeeded else waiting_since
    return now > wanted + GRACE_SECONDS


def warning(status: Status, *, overdue: bool, locked: bool) -> str:
    """Return what `info` says about the backups; "" if all is well."""
    last = "there is no good one yet"
    if status.succeeded:
        last = f"the last good one is from {show_time(int(status.succeeded))}"
    if status.error and status.succeeded == status.attempted:
        return status.error
    if status.error:
        when = show_time(int(status.attempted))
        return f"the scheduled backup of {when} failed, and {last}: {status.error}"
    if overdue:
        reason = "this manager is locked" if locked else "see the daemon's log"
        return f"a scheduled backup is overdue, and {last}: {reason}"
    return ""
