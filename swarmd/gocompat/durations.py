"""Read and write durations as Go does: `1h30m`, `1.5s`. The values are whole nanoseconds."""

from __future__ import annotations

import re

from swarmd.gocompat.strconv import INT64_MAX, quote

SECOND = 10**9
_UNITS = {"ns": 1, "us": 10**3, "µs": 10**3, "μs": 10**3, "ms": 10**6}
_UNITS |= {"s": SECOND, "m": 60 * SECOND, "h": 3600 * SECOND}
_PART = re.compile(r"([0-9]*)(?:\.([0-9]*))?([^0-9.]*)")


def parse_duration(text: str) -> int:
    """Return the nanoseconds of `1h30m`, `1.5s`, `-20ms`. Raises ValueError with Go's text.

    Follows Go's `time.ParseDuration`.
    """
    body = text[1:] if text[:1] in ("+", "-") else text
    if body == "0":
        return 0
    total, position = 0, 0
    while position < len(body) or not body:
        found = _PART.match(body, position)
        if found is None or not (found[1] or found[2]):
            raise ValueError(f"time: invalid duration {quote(text)}")
        whole, fraction, unit = found[1] or "0", found[2] or "", found[3]
        if not unit:
            raise ValueError(f"time: missing unit in duration {quote(text)}")
        if unit not in _UNITS:
            raise ValueError(f"time: unknown unit {quote(unit)} in duration {quote(text)}")
        if len(whole) > 1000:
            raise ValueError(f"time: invalid duration {quote(text)}")
        total += int(whole) * _UNITS[unit]
        total += int(fraction[:20] or "0") * _UNITS[unit] // 10 ** len(fraction[:20])
        position = found.end()
    if total > INT64_MAX:
        raise ValueError(f"time: invalid duration {quote(text)}")
    return -total if text.startswith("-") else total


def show_duration(nanos: int) -> str:
    """Write nanoseconds as Go does: `2160h0m0s`, `1m5s`, `1.5s`, `20ms`, `0s`."""
    sign, nanos = ("-", -nanos) if nanos < 0 else ("", nanos)
    if nanos == 0:
        return "0s"
    for unit, name in ((1, "ns"), (1_000, "µs"), (1_000_000, "ms")):
        if nanos < min(unit * 1000, SECOND):
            return f"{sign}{_decimal(nanos, unit)}{name}"
    minutes, rest = divmod(nanos, 60 * SECOND)
    hours, minutes = divmod(minutes, 60)
    begin = f"{hours}h{minutes}m" if hours else f"{minutes}m" if minutes else ""
    return f"{sign}{begin}{_decimal(rest, SECOND)}s"


def _decimal(amount: int, unit: int) -> str:
    whole, rest = divmod(amount, unit)
    digits = str(unit + rest)[1:].rstrip("0")
    return f"{whole}.{digits}" if digits else str(whole)
