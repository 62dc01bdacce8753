"""Sizes and ages in docker's words: `1.953GiB`, `About an hour`."""

from __future__ import annotations

_SIZES = ("B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB", "ZiB", "YiB")
# Upper limit of an age in hours, hours in one unit, and the unit's name.
_AGES = ((24 * 14, 24, "days"), (24 * 60, 24 * 7, "weeks"), (24 * 730, 24 * 30, "months"))


def size_text(count: float, gap: str = "") -> str:
    """Write a number of bytes in binary units with four significant digits.

    Docker puts nothing between number and unit; texts of our own put a space there.
    """
    step = 0
    while count >= 1024 and step < len(_SIZES) - 1:
        count /= 1024
        step += 1
    return f"{count:.4g}{gap}{_SIZES[step]}"


def age_text(seconds: float) -> str:
    """Write an age in docker's rough words: `5 seconds`, `About a minute`, `3 months`."""
    whole, minutes, hours = int(seconds), int(seconds / 60), int(seconds / 3600 + 0.5)
    if seconds < 1:
        return "Less than a second"
    if seconds < 60:
        return "1 second" if whole == 1 else f"{whole} seconds"
    if minutes < 60:
        return "About a minute" if minutes == 1 else f"{minutes} minutes"
    if hours < 48:
        return "About an hour" if hours == 1 else f"{hours} hours"
    for limit, unit, name in _AGES:
        if hours < limit:
            return f"{hours // unit} {name}"
    return f"{whole // 3600 // 24 // 365} years"
