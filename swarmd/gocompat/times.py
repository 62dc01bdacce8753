"""Read and write times as Go does: RFC 3339 with up to nine digits of a second."""

from __future__ import annotations

import re
from datetime import UTC, datetime, timedelta
from functools import lru_cache

from swarmd.gocompat.durations import SECOND

# What Go prints for a time that was never set.
ZERO_TIME = "0001-01-01T00:00:00Z"
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_TIME = re.compile(
    r"([0-9]{4}-[0-9]{2}-[0-9]{2}T[0-9]{2}:[0-9]{2}:[0-9]{2})"
    r"(?:\.([0-9]{1,9})[0-9]*)?(Z|[+-][0-9]{2}:[0-9]{2})"
)


def parse_time(text: str) -> int | None:
    """Return nanoseconds since the epoch, or None if `text` is not an RFC 3339 time."""
    found = _TIME.fullmatch(text)
    if found is None:
        return None
    text, fraction, zone = found.groups("")
    seconds = _parse_seconds(text + zone)
    return None if seconds is None else seconds * SECOND + int(fraction.ljust(9, "0"))


@lru_cache(maxsize=64)  # many lines of a log have the same second
def _parse_seconds(text: str) -> int | None:
    try:
        return (datetime.fromisoformat(text) - _EPOCH) // timedelta(seconds=1)
    except ValueError:
        return None


@lru_cache(maxsize=4096)
def _second_text(seconds: int) -> str:
    # `datetime.fromtimestamp` would refuse some times that a foreign manager may have stored.
    try:
        return (_EPOCH + timedelta(seconds=seconds)).strftime("%04Y-%m-%dT%H:%M:%S")
    except OverflowError:
        return ZERO_TIME[:-1]


def show_time(seconds: int, nanos: int = 0) -> str:
    """Write a time since the epoch in UTC, without trailing zeros in the fraction.

    The format is Go's `time.RFC3339Nano`, such as "2026-11-21T16:36:31.12Z".
    """
    carried, nanos = divmod(nanos, SECOND)  # a worker can report any numbers
    text = _second_text(seconds + carried)
    return f"{text}.{nanos:09d}".rstrip("0") + "Z" if nanos else text + "Z"


def show_local_time(nanos: int) -> str:
    """Write nanoseconds since the epoch in the local time zone, with all nine digits.

    The result looks like "2026-11-21T17:36:31.120000000+01:00".
    """
    seconds, rest = divmod(nanos, SECOND)
    instant = datetime.fromtimestamp(seconds, UTC).astimezone()
    zone = instant.strftime("%z")
    shown = "Z" if zone == "+0000" else f"{zone[:3]}:{zone[3:]}"
    return f"{instant:%Y-%m-%dT%H:%M:%S}.{rest:09d}{shown}"


def show_time_string(text: str) -> str:
    """Write an RFC 3339 time as templates print it: `2026-11-21 16:36:31.12 +0000 UTC`."""
    found = _TIME.fullmatch(text)
    if found is None:
        return text
    fraction = (found[2] or "").rstrip("0")
    offset = found[3].replace(":", "")
    zone = "+0000 UTC" if offset == "Z" else f"{offset} {offset}"
    return f"{found[1].replace('T', ' ')}{'.' if fraction else ''}{fraction} {zone}"
