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
    """Tells connections how long they may read, and lets those with data left continue later.

    A turn ends when its time is used up, however long that takes. So single small messages, which
    are the usual case, cause no additional work for the event loop.
    """

    def __init__(self, monotonic: Callable[[], float]) -> None:
        self._monotonic = monotonic
        self._used = 0.0  # seconds of this turn, without the read in progress
        self._begun = 0.0  # of the read in progress
        self._over = False  # the next turn is scheduled
        self._waiting: deque[Callable[[], None]] = deque()

    def run(self, read: Callable[[bytes], None], data: bytes) -> bool:
        """Let `read` process `data` and return True, unless this turn is over."""
        if self._over:
            return False
        self._begun = self._monotonic()
        try:
            read(data)
        finally:
            self._used += self._monotonic() - self._begun
            if self._used >= TURN_SECONDS:
                self._end()
        return True

    def has_time(self) -> bool:
        """Return whether the read in progress may go on in this turn."""
        return self._used + (self._monotonic() - self._begun) < TURN_SECONDS

    def count_call(self) -> None:
        """Shorten this turn by the time that a new call will take."""
        self._used += CALL_SECONDS

    def wait(self, read: Callable[[], None]) -> None:
        """Call `read` in one of the next turns. Call this when there was no time for it."""
        self._waiting.append(read)

    def _next(self) -> None:
        """Begin a new turn with the connections that wait, as long as its time lasts."""
        self._used, self._over = 0.0, False
        try:
            while self._waiting and not self._over:
                self._waiting.popleft()()
        finally:
            if self._waiting:  # also if one of them has raised an exception
                self._end()

    def _end(self) -> None:
        if not self._over:
            self._over = True
            asyncio.get_running_loop().call_soon(self._next)
