"""Rate limits: a token bucket for work that peers cause, and a throttle for log lines."""

from __future__ import annotations

import logging
from collections import OrderedDict

LOG_INTERVAL_SECONDS = 60.0


class TokenBucket:
    """Allows `burst` units at once and `per_second` units after that, for each key separately.

    A key is whatever is limited: a node id, or `network_of(address)`. Leave it out for a single
    limit. If there are more than `keys_max` keys, the least recently used one is forgotten. `now`
    is in monotonic seconds; the caller passes it, so that simulations can run this code.
    """

    def __init__(self, burst: float, per_second: float, keys_max: int = 10_000) -> None:
        self._burst = burst
        self._per_second = per_second
        self._keys_max = keys_max
        # Key -> (tokens, the time when there were that many), least recently used first.
        self._buckets: OrderedDict[str, tuple[float, float]] = OrderedDict()

    def take(self, now: float, key: str = "", amount: float = 1) -> bool:
        """Take `amount` tokens; return False and take none if there is not even one.

        `amount` may exceed the available tokens. The balance then becomes negative, and must refill
        before the next call succeeds. `now` is in seconds.
        """
        tokens = self._tokens(now, key)
        if tokens < 1:
            return False
        self._buckets[key] = (tokens - amount, now)
        self._buckets.move_to_end(key)
        if len(self._buckets) > self._keys_max:
            self._buckets.popitem(last=False)
        return True

    def wait_seconds(self, now: float, key: str = "") -> float:
        """Return the seconds until `take` succeeds; 0.0 if it would now."""
        return max(0.0, 1 - self._tokens(now, key)) / self._per_second

    def forget(self, key: str) -> None:
        """Give `key` a full bucket, which takes no memory."""
        self._buckets.pop(key, None)

    def _tokens(self, now: float, key: str) -> float:
        tokens, since = self._buckets.get(key, (self._burst, now))
        return min(self._burst, tokens + max(0.0, now - since) * self._per_second)


class LogThrottle(logging.Filter):
    """Passes one log record per `LOG_INTERVAL_SECONDS`, with the number of those dropped before it.

    Add it to the logger of anything that a peer can repeat at will.
    """

    def __init__(self) -> None:
        super().__init__()
        self._last = float("-inf")
        self._dropped = 0

    def filter(self, record: logging.LogRecord) -> bool:
        """Return whether to log the record: False if another one was logged shortly before."""
        if 0 <= record.created - self._last < LOG_INTERVAL_SECONDS:
            self._dropped += 1
            return False
        if self._dropped:
            record.msg = f"{record.getMessage()} ({self._dropped} more since the last such line)"
            record.args = ()
        self._last, self._dropped = record.created, 0
        return True
