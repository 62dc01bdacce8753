"""Event loops whose clocks do not depend on the load of the machine.

The time of a `VirtualLoop` jumps to the next timer, so that long sleeps take no real time. A
`SteadyLoop` really waits, as tests with TCP or with other processes must.
"""

from __future__ import annotations

import asyncio
import selectors
import threading
import time
from collections.abc import Callable, Coroutine
from concurrent.futures import ThreadPoolExecutor
from typing import Any, TypeVar

T = TypeVar("T")
Ready = list[tuple[selectors.SelectorKey, int]]
# A loop ends its own default executor from a further thread, for which virtual time would not wait.
_THREADS = ThreadPoolExecutor()


class _Jump(selectors.DefaultSelector):
    """Moves the loop's time forward instead of waiting."""

    loop: VirtualLoop

    def select(self, timeout: float | None = None) -> Ready:
        """Return the files that are ready. If there are none, advance the time by `timeout`."""
        if self.loop.in_threads and timeout != 0:
            return super().select()  # a thread wakes the loop when its work is done
        ready = super().select(0)
        if ready:
            return ready
        if timeout is None:
            raise RuntimeError("nothing is left that could happen")
        self.loop.passed += max(timeout, 0.0)
        return []


class VirtualLoop(asyncio.SelectorEventLoop):
    """A loop whose time starts at 0 seconds. `passed` is the current time."""

    def __init__(self) -> None:
        selector = _Jump()
        selector.loop = self
        self.passed = 0.0
        self.in_threads: set[asyncio.Future[Any]] = set()
        super().__init__(selector)
        # A timer runs when it is due before now + resolution. After half a year of virtual time the
        # real resolution is too small to change a float, and no timer would ever run.
        self._clock_resolution = 1e-6

    def time(self) -> float:
        """Return the virtual seconds since the loop was created."""
        return self.passed

    def run_in_executor(
        self, executor: Any, func: Callable[..., T], *args: object
    ) -> asyncio.Future[T]:
        """Run `func` in a thread. The time stands still until it returns."""
        future = super().run_in_executor(executor or _THREADS, func, *args)
        self.in_threads.add(future)
        future.add_done_callback(self.in_threads.discard)
        return future


class _Timed(selectors.DefaultSelector):
    """Counts the seconds in which the loop has nothing to do."""

    idle = 0.0

    def select(self, timeout: float | None = None) -> Ready:
        if (ready := super().select(0)) or timeout == 0:
            return ready
        begun = time.monotonic()
        ready = super().select(timeout)
        waited = time.monotonic() - begun
        self.idle += waited if timeout is None else min(waited, timeout)
        return ready


class SteadyLoop(asyncio.SelectorEventLoop):
    """A loop whose time passes only while it computes or is idle.

    A busy machine can keep a test from running for longer than a short timeout of the code under
    test. That time does not count here.
    """

    def __init__(self) -> None:
        self._timed = _Timed()
        self._cpu_clock = time.pthread_getcpuclockid(threading.get_ident())
        self._start = time.monotonic() - time.clock_gettime(self._cpu_clock)
        super().__init__(self._timed)

    def time(self) -> float:
        """Return monotonic seconds, without those spent waiting for a processor or a disk."""
        return self._start + time.clock_gettime(self._cpu_clock) + self._timed.idle


class LoopClock:
    """A wall clock and a monotonic clock that follow the running loop."""

    def __init__(self, start: float = 1_700_000_000.0) -> None:
        self.start = start

    def now(self) -> float:
        """Return seconds since the epoch: the start time plus the loop's time."""
        return self.start + self.monotonic()

    def monotonic(self) -> float:
        """Return the loop's time."""
        return asyncio.get_running_loop().time()


def run_virtual(work: Coroutine[Any, Any, T]) -> T:
    """Run `work` to its end in virtual time."""
    with asyncio.Runner(loop_factory=VirtualLoop) as runner:
        return runner.run(work)
