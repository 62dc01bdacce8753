"""Lists of tasks as JSON, with a cache.

Clients repeat these requests, and few tasks change in between. The text of a task is stored by its
id, version and time of change. Two states of a task never have all three in common, even after a
manager was restored from a backup or forced to a new cluster.

For a repeated list of 5,000 tasks, the cache saves about 90 % of the time of the conversion.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Sequence
from typing import Any, TypeAlias

from swarmd import api
from swarmd.engineapi.call import encode_item
from swarmd.engineapi.convert.common import Json
from swarmd.engineapi.convert.task import task_json

# The cache has a young and an old generation, and a text that is used moves to the young one. The
# old generation is dropped when the young one is full, or when it has reached its maximum age.
TEXTS_MAX = 20_000  # in both generations; a text has about 2 KiB
GENERATION_SECONDS = 60.0

# Tasks to convert before yielding to the event loop. They take about 10 ms.
TASKS_PER_ITERATION = 200

_State: TypeAlias = tuple[str, int, int, int, tuple[int, int]]


class TaskJsonCache:
    """A cache of JSON texts, for the tasks in the latest lists. `now` is in monotonic seconds."""

    def __init__(self) -> None:
        self._young_until = 0.0
        self._young: dict[_State, bytes] = {}
        self._old: dict[_State, bytes] = {}

    async def of(
        self, tasks: Iterable[api.Task], version: tuple[int, int], now: float
    ) -> Sequence[bytes]:
        """Return the tasks as a JSON array, in pieces, in the form of this API version."""
        shared: dict[Any, Json] = {}
        pieces = [b"["]
        for number, task in enumerate(tasks, 1):
            if number % TASKS_PER_ITERATION == 0:
                await asyncio.sleep(0)
            pieces += (self.each(task, version, shared, now), b",")
        if len(pieces) > 1:
            pieces.pop()  # the last comma
        return [*pieces, b"]\n"]

    def each(
        self, task: api.Task, version: tuple[int, int], shared: dict[Any, Json], now: float
    ) -> bytes:
        """Return one task as JSON. `shared` is as for `task_json`."""
        meta = task.meta
        changed = meta.updated_at
        state = (task.id, meta.version.index, changed.seconds, changed.nanos, version)
        text = self._young.get(state)
        if text is None:
            text = self._old.get(state) or encode_item(task_json(task, version, shared))
            self._keep(state, text, now)
        return text

    def _keep(self, state: _State, text: bytes, now: float) -> None:
        if len(self._young) >= TEXTS_MAX // 2 or now >= self._young_until:
            self._old, self._young = self._young, {}
            self._young_until = now + GENERATION_SECONDS
        self._young[state] = text
