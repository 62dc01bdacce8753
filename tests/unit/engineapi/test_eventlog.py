"""The cluster events that the event log keeps for later clients."""

from __future__ import annotations

import asyncio
import errno
from collections.abc import AsyncIterator

import pytest

from swarmd import api
from swarmd.base.aio import Tasks
from swarmd.base.clock import ManualClock
from swarmd.engineapi.backend import ObjectChange
from swarmd.engineapi.eventlog import EVENTS_KEPT_MAX, RETRY_SECONDS, EventLog
from tests.wire.rest_kit import FakeBackend

pytestmark = pytest.mark.virtual_time


def entry(first: int, count: int) -> list[ObjectChange]:
    """Return a log entry that created networks."""
    return [ObjectChange("create", api.Network(id=str(id))) for id in range(first, first + count)]


@pytest.mark.parametrize("count", [1, 7, 100, EVENTS_KEPT_MAX, 2 * EVENTS_KEPT_MAX])
async def test_the_last_events_are_kept_and_little_more(count: int) -> None:
    backend = FakeBackend()
    log = EventLog(backend, ManualClock())
    total = 0
    async with Tasks() as tasks:
        tasks.spawn(log.run(), "events")
        with log.listen() as heard:
            while total < 3 * EVENTS_KEPT_MAX:
                assert backend.messages.put_nowait(entry(total, count))
                for _ in range(count):
                    async with asyncio.timeout(10):
                        await heard.get()
                total += count
    kept = [event["Actor"]["ID"] for event in log.past(0, None)]
    assert kept == [str(number) for number in range(total - EVENTS_KEPT_MAX, total)]
    # Whole entries are kept, but none that the newer ones make unnecessary.
    assert sum(len(changes) for changes, _ in log._kept) < EVENTS_KEPT_MAX + count


async def test_events_go_on_after_the_system_refused_a_file() -> None:
    class Full(FakeBackend):
        refused = 0

        async def events(self) -> AsyncIterator[list[ObjectChange]]:
            if not self.refused:
                self.refused += 1
                raise OSError(errno.EMFILE, "Too many open files")
            async for changes in super().events():
                yield changes

    backend = Full()
    log = EventLog(backend, ManualClock())
    async with Tasks() as tasks:
        tasks.spawn(log.run(), "events")
        with log.listen() as heard:
            assert backend.messages.put_nowait(entry(7, 1))
            async with asyncio.timeout(10 + RETRY_SECONDS):
                assert (await heard.get())["Actor"]["ID"] == "7"
    assert backend.refused == 1
