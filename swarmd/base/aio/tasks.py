"""Groups of named asyncio tasks. When a group's `with` block ends, all its tasks have ended."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine, Sequence
from types import TracebackType
from typing import Any, Self, TypeVar

T = TypeVar("T")


class Tasks:
    """A task group whose remaining children are cancelled when its `with` block ends.

    `asyncio.TaskGroup` waits for its children when the block ends normally. Here the children are
    background work that may never end by itself, so they are cancelled. An exception in a child
    cancels the block and is raised from it.

    A block that is cancelled from outside ends with `CancelledError`, also when a child fails
    during the clean-up. `asyncio.TaskGroup` of Python 3.11 raises the child's error instead; a
    caller that handles that error would continue although it was told to stop.
    """

    def __init__(self) -> None:
        self._group = asyncio.TaskGroup()
        self._children: dict[asyncio.Task[Any], None] = {}  # in the order of their start
        self._cancels = 0
        self._is_ending = False

    async def __aenter__(self) -> Self:
        self._cancels = _cancels()
        await self._group.__aenter__()
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> bool | None:
        self._is_ending = True
        self.cancel()
        try:
            await self._group.__aexit__(kind, error, trace)
        except BaseExceptionGroup as failures:
            if _cancels() > self._cancels:
                raise asyncio.CancelledError from failures
            raise
        return None

    def spawn(self, work: Coroutine[Any, Any, T], name: str) -> asyncio.Task[T]:
        """Start `work` as a task of this group. If it raises an exception, the whole group ends.

        Once the group is ending, `work` does not start and the task is cancelled like the others.
        So a callback or a request may call this at any time after the block has begun.
        """
        if self._is_ending:
            task = asyncio.create_task(work, name=name)
            task.cancel()
            return task
        task = self._group.create_task(work, name=name)
        self._children[task] = None
        task.add_done_callback(self._on_done)
        return task

    def _on_done(self, task: asyncio.Task[Any]) -> None:
        del self._children[task]
        if not task.cancelled() and task.exception() is not None:
            self._is_ending = True

    def cancel(self) -> None:
        """Cancel all tasks of the group, in the order they were started."""
        for task in self._children:
            task.cancel()


def _cancels() -> int:
    """Return how many cancellation requests of the current task are still pending."""
    task = asyncio.current_task()
    return task.cancelling() if task is not None else 0


async def cancel_and_wait(task: asyncio.Task[Any]) -> None:
    """Cancel one task and wait until it has ended. Its own errors are not raised again."""
    task.cancel()
    await asyncio.wait([task])


def first_of(group: BaseExceptionGroup[BaseException]) -> BaseException:
    """Return the first plain exception in nested groups. The others mostly result from it."""
    error: BaseException = group
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return error


async def until(event: asyncio.Event, seconds: float) -> bool:
    """Wait at most `seconds` for `event`. Returns whether it was set in time."""
    try:
        async with asyncio.timeout(seconds):
            await event.wait()
    except TimeoutError:
        return False
    return True


async def race(work: Coroutine[Any, Any, T], stop: asyncio.Event) -> T | None:
    """Run `work` until it is done or `stop` is set. Returns None when stopped first."""
    async with Tasks() as tasks:
        task = tasks.spawn(work, "race-work")
        waiter = tasks.spawn(stop.wait(), "race-stop")
        await asyncio.wait({task, waiter}, return_when=asyncio.FIRST_COMPLETED)
        return task.result() if task.done() else None


async def alongside(
    work: Sequence[Coroutine[Any, Any, object]],
    background: Sequence[Coroutine[Any, Any, object]] = (),
) -> None:
    """Run all coroutines until those of `work` are done. The first error is raised as it is."""
    try:
        async with Tasks() as tasks:
            for other in background:
                tasks.spawn(other, "background")
            await asyncio.wait([tasks.spawn(part, "work") for part in work])
    except ExceptionGroup as failures:
        raise first_of(failures) from None


async def uninterrupted(work: Coroutine[Any, Any, T], grace_seconds: float) -> T:
    """Run `work`. If the caller is cancelled, `work` gets `grace_seconds` to finish first."""
    task = asyncio.create_task(work, name="uninterrupted")
    try:
        await asyncio.wait([task])
    except asyncio.CancelledError:
        try:
            await asyncio.wait([task], timeout=grace_seconds)
        finally:
            await cancel_and_wait(task)
            if not task.cancelled():
                task.exception()  # nobody waits for the result any more
        raise
    return task.result()
