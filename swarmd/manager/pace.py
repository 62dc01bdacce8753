"""How long the leader collects changes of tasks before it passes them on.

For a few tasks the pauses are those of a stock manager, so that the steps of an update or a restart
come in the same order and at the same times. During bulk work the batches are large without
waiting, and the pauses are cut short.
"""

from __future__ import annotations

import math

from swarmd import api
from swarmd.cluster.store import Batch

# Bulk work begins when this many changes of tasks are stored within `window_seconds`. It ends
# `bulk_seconds` after the last time that happened, so that it includes the last, smaller batch.
bulk_changes_min = 100
window_seconds = 0.1
bulk_seconds = 0.5
# Maximum seconds of a pause during bulk work. Commits that follow each other still share a batch.
bulk_pause_seconds = 0.005
# Seconds without a change of a task after which the swarm counts as idle.
idle_seconds = 1.0


class Pace:
    """Tells bulk work from a few changes. Times are seconds on a monotonic clock."""

    def __init__(self) -> None:
        self._window_until = -math.inf
        self._changes = 0
        self._bulk_until = -math.inf

    def count(self, batch: Batch, now: float) -> None:
        """Count the changes of tasks in one commit."""
        if api.Task not in batch.kinds:
            return
        if now >= self._window_until:
            self._window_until, self._changes = now + window_seconds, 0
        self._changes += sum(isinstance(event.object, api.Task) for event in batch.events)
        if self._changes >= bulk_changes_min:
            self._bulk_until = now + bulk_seconds

    def is_bulk(self, now: float) -> bool:
        """True during bulk work."""
        return now < self._bulk_until

    def is_idle(self, now: float) -> bool:
        """True if no task has changed for about `idle_seconds`."""
        return now > self._window_until + idle_seconds

    def pause(self, seconds: float, now: float) -> float:
        """Return the length of a pause that takes `seconds` outside of bulk work."""
        return min(seconds, bulk_pause_seconds) if self.is_bulk(now) else seconds
