"""Convert times and durations between numbers and protobuf messages."""

from __future__ import annotations

from google.protobuf.duration_pb2 import Duration
from google.protobuf.timestamp_pb2 import Timestamp

# The first second of the year 1 and the last of the year 9999. Other times cannot be written as a
# date, and Docker Engine nodes refuse them in a Timestamp.
SECONDS_MIN, SECONDS_MAX = -62_135_596_800, 253_402_300_799


def timestamp(now: float) -> Timestamp:
    """Return `now` (seconds since the epoch) as a Timestamp, to the microsecond."""
    micros = round(now * 1_000_000)
    return Timestamp(seconds=micros // 1_000_000, nanos=micros % 1_000_000 * 1000)


def duration(nanos: int) -> Duration:
    """Return nanoseconds as a Duration. Its seconds and nanos have the same sign."""
    whole, rest = divmod(abs(nanos), 1_000_000_000)
    sign = -1 if nanos < 0 else 1
    return Duration(seconds=sign * whole, nanos=sign * rest)


def seconds(value: Timestamp | Duration) -> float:
    """Return a Duration in seconds, or a Timestamp in seconds since the epoch."""
    return float(value.seconds) + value.nanos / 1e9


def nanoseconds(value: Timestamp | Duration) -> int:
    """Return a Duration, or a Timestamp since the epoch, in whole nanoseconds."""
    return value.seconds * 1_000_000_000 + value.nanos
