"""Writes the stacks of all threads and tasks to a file, to show what the process is doing."""

from __future__ import annotations

import asyncio
import logging
import sys
import threading
import traceback
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from types import FrameType
from typing import Any

log = logging.getLogger("swarmd")


def write_stacks(directory: Path, loop: asyncio.AbstractEventLoop, now: float) -> None:
    """Write all stacks to a new file in `directory` and log its path.

    `now` is seconds since the epoch, for the file's name. This works in a signal handler, so it
    shows where an event loop is blocked.
    """
    stamp = datetime.fromtimestamp(now, UTC).strftime("%Y-%m-%dT%H%M%S.%fZ")
    path = directory / f"stacks-{stamp}.log"
    try:
        path.write_text("\n".join([*_threads(), *_tasks(loop)]))
        path.chmod(0o600)
    except OSError as error:
        log.error("stacks were not written: %s", error)
    else:
        log.info("stacks written to %s", path)


def _threads() -> Iterator[str]:
    names = {thread.ident: thread.name for thread in threading.enumerate()}
    for ident, frame in sys._current_frames().items():
        yield f"thread {names.get(ident, '?')} ({ident}):"
        yield "".join(traceback.format_stack(frame))


def _tasks(loop: asyncio.AbstractEventLoop) -> Iterator[str]:
    for task in sorted(asyncio.all_tasks(loop), key=lambda task: task.get_name()):
        yield f"task {task.get_name()}:"
        yield "".join(_awaits(task.get_coro()))


def _awaits(work: Any) -> Iterator[str]:
    """Yield the line where a coroutine is suspended, then those of the coroutines it awaits."""
    while work is not None:
        frame: FrameType | None = None
        for kind in ("cr", "gi", "ag"):
            frame = frame or getattr(work, f"{kind}_frame", None)
        if frame is None:
            yield f"  {work!r}\n"
            return
        yield from traceback.format_list(traceback.extract_stack(frame, limit=1))
        work = (
            getattr(work, "cr_await", None)
            or getattr(work, "gi_yieldfrom", None)
            or getattr(work, "ag_await", None)
        )
