"""Delays between retries: they grow with each failure, are randomised and have a maximum."""

from __future__ import annotations

from msgspec import Struct

from swarmd.base.entropy import Entropy


class Backoff(Struct, frozen=True):
    """How long to wait between retries.

    Retry n waits a random time of at most min(cap, base * factor**n + step * n) seconds.
    """

    base_seconds: float = 0.1
    cap_seconds: float = 8.0
    factor: float = 2.0
    step_seconds: float = 0.0

    def limit(self, attempt: int) -> float:
        """Return the longest delay after `attempt` failures (0 = first), in seconds."""
        grown: float = self.base_seconds * self.factor ** min(attempt, 63)
        return min(self.cap_seconds, grown + self.step_seconds * attempt)

    def delay(self, attempt: int, entropy: Entropy) -> float:
        """Return a random delay after `attempt` failures, in seconds; never quite zero."""
        limit = self.limit(attempt)
        return entropy.uniform(limit / 20, limit)
