"""Waiting for changes that callbacks announce."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from swarmd.base.aio import until_true
from swarmd.base.listeners import Listeners


async def test_a_condition_is_looked_at_after_each_change_and_its_value_returned() -> None:
    listeners, found = Listeners[[str]](), list[str]()
    waiting = asyncio.gather(until_true(lambda: found, listeners.add))
    await asyncio.sleep(0)
    listeners.call("something else")
    await asyncio.sleep(0)
    assert not waiting.done()
    found.append("it")
    listeners.call("it")
    assert await waiting == [["it"]]


async def test_a_wait_that_is_cancelled_leaves_no_callback_behind() -> None:
    callbacks: list[Callable[..., None]] = []

    def subscribe(callback: Callable[..., None]) -> Callable[[], None]:
        callbacks.append(callback)
        return lambda: callbacks.remove(callback)

    waiting = asyncio.gather(until_true(lambda: False, subscribe))
    await asyncio.sleep(0)
    assert len(callbacks) == 1
    waiting.cancel()
    await asyncio.wait([waiting])
    assert not callbacks
