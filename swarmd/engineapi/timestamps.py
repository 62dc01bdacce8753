"""Parse times in query values: Unix seconds, and the other forms that `until` filters accept."""

from __future__ import annotations

import contextlib
import re
from datetime import UTC, datetime

from swarmd.gocompat.durations import SECOND, parse_duration
from swarmd.gocompat.strconv import parse_int

_UNIX = re.compile(r"([+-]?[0-9]+)(?:\.([0-9]{0,20}))?")


def unix_nanos(text: str) -> int:
    """Return ``seconds[.fraction]`` in nanoseconds, cut after nine digits. Raises ValueError."""
    found = _UNIX.fullmatch(text)
    if found is None:
        raise ValueError(f'invalid timestamp "{text}"')
    fraction = ((found[2] or "") + "000000000")[:9]
    return int(found[1]) * SECOND + int(fraction)


def go_unix_nanos(text: str) -> int:
    """Return ``seconds[.fraction]`` in nanoseconds. Raises ValueError with Go's text."""
    seconds, dot, fraction = text.partition(".")
    whole = parse_int(seconds) * SECOND
    return whole + parse_int(fraction) * 10**9 // 10 ** len(fraction) if dot else whole


def time_nanos(text: str, now: float) -> int:
    """Return the time that `text` means, in nanoseconds since 1970.

    It is an RFC 3339 time, Unix seconds, or a duration: the time that long before `now`. Raises
    ValueError.
    """
    if text != "0":
        with contextlib.suppress(ValueError):
            return int(now * 1e9) - parse_duration(text)
    if "-" in text:
        instant = datetime.fromisoformat(text)
        if instant.tzinfo is None:
            instant = instant.replace(tzinfo=UTC)
        return int(instant.timestamp() * 1e9)
    return unix_nanos(text)
