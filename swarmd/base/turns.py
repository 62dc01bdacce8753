"""Shares the event loop between the connections of one listener.

A client may send thousands of tiny frames in one piece, and reading them all would stop everything
else for a quarter of a second. So connections may only use a short time together before the event
loop continues with other work. Those that have data left wait for one of the next turns.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable

TURN_SECONDS = 0.01
"""Seconds that all connections together read data before other work continues."""
CALL_SECONDS = 0.0002
"""Seconds that a new call takes at most to begin, after the turn in which its request was read."""


class ReadingTurns:
    """Tells connections how long they may read, and lets those with data left continue later."""

    def __init__(self, monotonic: Callable[[], float]) -> None:
        self._monotonic = monotonic
        self._end: float | None = None  # of the current turn; None before anything was read in it
        self._waiting: deque[Callable[[], None]] = deque()

    def has_time(self) -> bool:
        """Return whether a connection may read more data in this turn."""
        if self._end is None:
            self._end = self._monotonic() + TURN_SECONDS
            asyncio.get_running_loop().call_soon(self._next)
            return True
        return self._monotonic() < self._end

    def count_calls(self, number: int) -> None:
        """Shorten this turn by the time that new calls, whose requests were read, will take."""
        if self._end is not None:
            self._end -= number * CALL_SECONDS

    def wait(self, read: Callable[[], None]) -> None:
        """Call `read` in one of the next turns. Call this after `has_time` has returned False."""
        self._waiting.append(read)

    def _next(self) -> None:
        """Begin a new turn with the connections that wait, as long as its time lasts."""
        self._end = None
        while self._waiting and (self._end is None or self._monotonic() < self._end):
            self._waiting.popleft()()
