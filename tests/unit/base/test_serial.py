"""A thread of its own for blocking calls."""

from __future__ import annotations

import gc
import weakref

import pytest

from swarmd.base.aio import SerialExecutor


class Large:
    """Stands for much memory."""


async def test_a_failed_call_leaves_nothing_in_memory() -> None:
    executor = SerialExecutor("test")

    async def fail() -> weakref.ref[Large]:
        held = Large()
        found = weakref.ref(held)

        def work(held: Large = held) -> None:
            raise ValueError("refused")

        with pytest.raises(ValueError, match="refused"):
            await executor.run(work)
        return found

    gc.disable()  # as if it came late
    try:
        found = await fail()
        await executor.run(int)  # the thread has let go of the call before
        assert found() is None
    finally:
        gc.enable()
        executor.close()
