"""Many deadlines on one heap. Pure: time is an argument.

Every heartbeat moves a deadline to a later time. This only changes a dictionary entry; the heap is
corrected when the old deadline comes to its top. So a heartbeat needs no work on the heap.
"""

from __future__ import annotations

import heapq


class Timers:
    """Deadlines by key, in seconds of one monotonic clock."""

    def __init__(self) -> None:
        self._at: dict[str, float] = {}  # the deadlines that count
        self._queued: dict[str, float] = {}  # earliest heap entry per key
        self._heap: list[tuple[float, str]] = []

    def __len__(self) -> int:
        return len(self._at)

    def __contains__(self, key: str) -> bool:
        return key in self._at

    def arm(self, key: str, at: float) -> None:
        """Set or move the deadline of `key`."""
        self._at[key] = at
        queued = self._queued.get(key)
        if queued is None or at < queued:
            self._queued[key] = at
            heapq.heappush(self._heap, (at, key))

    def at(self, key: str) -> float | None:
        """Return the deadline of `key`, or None."""
        return self._at.get(key)

    def disarm(self, key: str) -> bool:
        """Remove the deadline of `key`; False when it had none."""
        return self._at.pop(key, None) is not None

    def next(self) -> float | None:
        """Return the earliest deadline; None if there is none."""
        while self._heap:
            queued, key = self._heap[0]
            at = self._at.get(key)
            if at == queued:
                return at
            heapq.heappop(self._heap)
            if self._queued.get(key) == queued:  # otherwise an earlier entry has replaced this one
                del self._queued[key]
                if at is not None:
                    self.arm(key, at)
        return None

    def due(self, now: float) -> list[str]:
        """Remove and return all keys whose deadline has come, earliest first."""
        taken: list[str] = []
        while (at := self.next()) is not None and at <= now:
            key = self._heap[0][1]
            del self._at[key]
            taken.append(key)
        return taken
