"""The reminder to rotate the permanent join tokens: its interval, and when it is shown."""

from __future__ import annotations

from collections.abc import Mapping

from swarmctl.humanize import ago
from swarmd.gocompat.durations import SECOND, parse_duration
from swarmd.gocompat.times import parse_time

# Cluster label with the time after which `info` shows the reminder; 0s for never.
INTERVAL_LABEL = "swarmd.token-rotation-interval"
INTERVAL_DEFAULT = "4380h0m0s"  # six months


def reminders(labels: Mapping[str, str], since: Mapping[str, str], now: float) -> list[str]:
    """Return a text for each permanent join token that has not been rotated for too long.

    `since`: for each role, the time of its token's last rotation.
    """
    try:
        interval = parse_duration(labels.get(INTERVAL_LABEL, INTERVAL_DEFAULT))
    except ValueError:
        interval = parse_duration(INTERVAL_DEFAULT)
    found = []
    for role, time in sorted(since.items()):
        changed = parse_time(time)
        if interval > 0 and changed is not None and changed + interval < now * SECOND:
            found.append(
                f"the join token for {role}s was last changed {ago(time, now)} or earlier; "
                f"'swarmctl join-token --rotate {role}' replaces it"
            )
    return found
