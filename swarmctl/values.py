"""API values that templates show as Go does. `raw` keeps the value for JSON, as it was sent."""

from __future__ import annotations

from base64 import b64decode
from typing import Any

from swarmd.gocompat import jsontext
from swarmd.gocompat.durations import show_duration
from swarmd.gocompat.times import show_time_string


class TimeValue(str):
    """A time, sent as RFC 3339."""

    raw: str

    def __new__(cls, raw: str) -> TimeValue:
        """Make a time from RFC 3339 text. Any other text is shown unchanged."""
        stamp = super().__new__(cls, show_time_string(raw))
        stamp.raw = raw
        return stamp


class DurationValue(str):
    """A duration, sent as nanoseconds."""

    raw: int

    def __new__(cls, raw: int) -> DurationValue:
        """Make a duration from a number of nanoseconds."""
        span = super().__new__(cls, show_duration(raw))
        span.raw = raw
        return span


class BytesValue(list[int]):
    """Bytes, sent in base64. Templates show them as numbers."""

    def __init__(self, raw: str) -> None:
        super().__init__(b64decode(raw))
        self.raw = raw


def _plain(value: Any) -> Any:
    if isinstance(value, TimeValue | DurationValue | BytesValue):
        return value.raw
    if isinstance(value, dict):
        return {key: _plain(item) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [_plain(item) for item in value]
    return value


def encode(value: Any) -> str:
    """Return compact JSON of a value that may contain the types of this module."""
    return jsontext.encode(_plain(value))
