"""How connections share the event loop."""

from __future__ import annotations

import asyncio
from functools import partial

from swarmd.base.clock import ManualClock
from swarmd.base.turns import TURN_SECONDS, ReadingTurns
from tests.harness.waiting import eventually


async def test_a_turn_ends_only_when_reads_have_used_its_time() -> None:
    clock = ManualClock()
    turns = ReadingTurns(clock.monotonic)
    for _ in range(4):
        assert turns.run(lambda _: clock.advance(0.3 * TURN_SECONDS), b"")
        clock.advance(60)  # other work, or none
    assert not turns.run(print, b"")
    await asyncio.sleep(0)
    assert turns.run(lambda _: None, b"")


async def test_an_error_of_one_connection_leaves_no_other_waiting() -> None:
    clock, errors, read = ManualClock(), list[object](), list[str]()
    asyncio.get_running_loop().set_exception_handler(lambda _, error: errors.append(error))
    turns = ReadingTurns(clock.monotonic)
    turns.run(lambda _: clock.advance(2 * TURN_SECONDS), b"")
    turns.wait(read.pop)  # raises IndexError
    turns.wait(partial(read.append, "second"))
    await eventually(lambda: read)
    assert len(errors) == 1
