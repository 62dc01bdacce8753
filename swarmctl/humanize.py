"""Human-readable texts: ages, natural order, short forms, and escaped control characters."""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Iterable
from typing import TypeAlias

from swarmd.gocompat.durations import SECOND
from swarmd.gocompat.times import ZERO_TIME, parse_time
from swarmd.gocompat.units import age_text

ID_SHOWN = 12
# Characters that can control a terminal. Hostnames, labels and messages of other nodes may contain
# them.
_CONTROL = "[\x00-\x1f\x7f-\x9f\u2028\u2029]"
_Key: TypeAlias = list[tuple[int, int, int]]


def printable(text: str, keep: str = "\n\t") -> str:
    """Write control characters as escapes like `\\x1b`, except those in `keep`."""
    if text.isprintable():
        return text
    return re.sub(
        _CONTROL, lambda found: found[0] if found[0] in keep else ascii(found[0])[1:-1], text
    )


def natural_key(text: str) -> _Key:
    """Return a sort key that places `node2` before `node10`."""
    key: _Key = []
    for chunk in re.findall(rb"\d+|\D", text.encode(), re.DOTALL):
        if chunk.isdigit():
            key.append((-1, int(chunk), len(chunk)))  # numbers sort before all other text
        else:
            key.append((chunk[0], 0, 0))
    return key


def short_id(id: str) -> str:
    """Return the first twelve characters of an id, without a prefix like `sha256:`."""
    head, colon, rest = id.partition(":")
    return (rest if colon else head)[:ID_SHOWN]


def expiry(stamp: str, now: float) -> str:
    """Return when something ends, at the RFC 3339 time `stamp`: `in 5 minutes`, `2 hours ago`.

    Go's zero time is `never`. `now` is in seconds since the epoch.
    """
    end = parse_time(stamp)
    if end is None or stamp == ZERO_TIME:
        return "never"
    left = round(end / SECOND - now)
    return f"in {age_text(left)}".lower() if left > 0 else ago(stamp, now)


def ago(stamp: str, now: float) -> str:
    """Return the age of an RFC 3339 time at `now` (seconds since the epoch): `5 seconds ago`."""
    nanos = parse_time(stamp)
    return f"{age_text(now - nanos / SECOND if nanos is not None else 0)} ago"


def one_of(noun: str, wrong: str, names: Iterable[str]) -> str:
    """Return a hint with those of `names` that are most like `wrong`, for an error."""
    import difflib  # its import would delay every command

    known = set(names)
    similar = difflib.get_close_matches(wrong, known) or sorted(known, key=natural_key)[:3]
    return f"name a {noun}, such as {', '.join(similar)}" if known else f"there is no {noun} yet"


def capitalised(text: str) -> str:
    """Write the first letter in upper case and the rest in lower case.

    A single letter becomes lower case, as in docker.
    """
    if len(text.encode()) <= 1:
        return text.lower()
    return text[0].upper() + text[1:].lower()


def width(text: str) -> int:
    """Return the columns that a text takes on a terminal."""
    if text.isascii():
        return len(text)
    wide = sum(unicodedata.east_asian_width(char) in "WF" for char in text)
    marks = sum(unicodedata.combining(char) != 0 for char in text)
    return len(text) + wide - marks


def ellipsis(text: str, columns: int) -> str:
    """Shorten a text to `columns` if it is longer. The last column is then an ellipsis."""
    if width(text) <= columns:
        return text
    kept, used = "", 0
    for char in text:
        used += width(char)
        if used > columns - 1:
            break
        kept += char
    return kept + "…"
