"""The labels that define a scheduled (cron) job.

Clients and the daemon both use this module, which therefore imports nothing of the daemon.
"""

from __future__ import annotations

import difflib
import re
from collections.abc import Mapping
from typing import NamedTuple

from swarmd.base.cron import Cron, check_zone, parse_cron
from swarmd.base.labels import SCHEDULE_LABEL

TIMEZONE_LABEL = f"{SCHEDULE_LABEL}-timezone"
OVERLAP_LABEL = f"{SCHEDULE_LABEL}-overlap"
CATCH_UP_LABEL = f"{SCHEDULE_LABEL}-catch-up"
LABELS = (SCHEDULE_LABEL, TIMEZONE_LABEL, OVERLAP_LABEL, CATCH_UP_LABEL)
SKIP, REPLACE, ALLOW = OVERLAPS = ("skip", "replace", "allow")
NOT_A_JOB = (
    "only a job can have a schedule: create the service with `--mode replicated-job` or "
    "`--mode global-job`, or in a stack file with `mode: replicated-job` below `deploy`"
)
MISPLACED = (
    f"{SCHEDULE_LABEL} would only label the containers: give it with `--label`, or in a stack file "
    "below `deploy.labels`"
)

_WORDS = ("schedule", "cron", "timezone", "overlap", "catch-up")
_DURATION = re.compile(r"0|(?=.)(?:(\d{1,6})h)?(?:(\d{1,6})m)?(?:(\d{1,6})s)?", re.ASCII)


class Schedule(NamedTuple):
    """When a job runs.

    `overlap` says what happens if a run is due while the previous one is still in progress. A
    missed run is started late, but by at most `catch_up_seconds`.
    """

    cron: Cron
    overlap: str
    catch_up_seconds: int


def schedule_of(labels: Mapping[str, str]) -> Schedule | None:
    """Return the schedule in a service's labels, or None.

    Raises ValueError for an invalid value or a misspelled label. The message shows a valid example.
    """
    for name in sorted(labels):
        if name not in LABELS and _is_misspelled(name):
            raise ValueError(f"unknown label {name[:64]!r}: expected one of {', '.join(LABELS)}")
    zone, overlap = labels.get(TIMEZONE_LABEL, "UTC"), labels.get(OVERLAP_LABEL, SKIP)
    check_zone(zone)
    if overlap not in OVERLAPS:
        raise ValueError(f"invalid overlap {overlap[:64]!r}: expected skip, replace or allow")
    limit = labels.get(CATCH_UP_LABEL, "1h")
    if (found := _DURATION.fullmatch(limit)) is None:
        raise ValueError(
            f'invalid catch-up limit {limit[:64]!r}: expected a duration such as "1h30m" or "0"'
        )
    hours, minutes, seconds = (int(part or 0) for part in found.groups())
    if SCHEDULE_LABEL not in labels:
        return None
    cron = parse_cron(labels[SCHEDULE_LABEL], zone)
    return Schedule(cron, overlap, hours * 3600 + minutes * 60 + seconds)


def _is_misspelled(name: str) -> bool:
    """Whether a label of swarmd looks like one of `LABELS`."""
    owner, _, rest = name[:64].lower().partition(".")
    if owner != "swarmd":
        return False
    words = rest, re.split(r"[-._]", rest)[0]
    is_close = any(difflib.get_close_matches(word, _WORDS, cutoff=0.8) for word in words)
    return is_close or rest.startswith("schedule")
