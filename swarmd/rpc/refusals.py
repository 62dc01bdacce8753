"""Counts and logs the connections and requests that the manager port refuses."""

from __future__ import annotations

import logging

from swarmd.base import metrics
from swarmd.base.clock import Clock

log = logging.getLogger(__name__)
_REFUSED = metrics.counter(
    "rpc_refused_connections", "Connections refused on the manager port", "why"
)


class Refusals:
    """Logs why connections are refused: each host and reason once a minute, up to a limit."""

    def __init__(self, lines_max: int, seconds: float, clock: Clock) -> None:
        """At most `lines_max` lines are logged in `seconds`."""
        self._lines_max = lines_max
        self._seconds = seconds
        self._clock = clock
        self._since = float("-inf")
        self._told: set[tuple[str, str]] = set()  # reasons and hosts logged since then
        self._untold = 0

    def note(self, why: str, remote_addr: str, detail: object, what: str = "connection") -> None:
        """Count one refusal and log it, unless the same or too many others were logged recently.

        `what` is what was refused, `why` the reason as a label of the metric, and `detail` the
        error.
        """
        _REFUSED.labels(why).inc()
        now = self._clock.monotonic()
        if now - self._since >= self._seconds:
            if self._untold:
                log.info("%d more refusals were not logged", self._untold)
            self._since, self._told, self._untold = now, set(), 0
        same = (why, remote_addr.rpartition(":")[0])
        if same in self._told or len(self._told) >= self._lines_max:
            self._untold += 1
            return
        self._told.add(same)
        log.info("refused %s from %s: %s (%s)", what, remote_addr, why, detail)
