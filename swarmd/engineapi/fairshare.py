"""Limits what the requests of all viewers and deployers together cost this node and the leader.

Raft runs in the same event loop as the REST API. However many requests these users send, they get
half of its time, and only one read and one write are at the leader at a time. Users take turns.
The memory for the bodies of their requests and responses is limited for each user.
"""

from __future__ import annotations

import asyncio
import time
import types
from collections import Counter
from collections.abc import AsyncIterator, Callable, Coroutine, Generator
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from functools import partial
from typing import Any, TypeVar
from weakref import WeakValueDictionary

from aiohttp import web

from swarmd.base.ratelimit import TokenBucket
from swarmd.transport.http.hijack import when_lost
from swarmd.transport.http.server import SMALL_BODY_BYTES

BURST_MILLISECONDS = 50
MILLISECONDS_PER_SECOND = 500
# A call to another manager takes at most this long on the network and on the disks. What it takes
# beyond that counts as work of the leader, up to the maximum: the leader may have been lost.
ROUND_TRIP_MILLISECONDS = 50
CALL_MILLISECONDS_MAX = 1000
# A user whose unfinished requests and unread responses have this size gets no further large one.
USER_BYTES_MAX = 32 << 20

T = TypeVar("T")


@asynccontextmanager
async def unless_abandoned(
    request: web.BaseRequest, turn: AbstractAsyncContextManager[Any]
) -> AsyncIterator[None]:
    """Enter `turn`, but end the request if its connection is lost before that.

    The client may have given up, or its user was revoked. The block is not interrupted, because the
    leader would go on with a call all the same. Raises `ConnectionResetError`, or cancels the task.
    """
    task = asyncio.current_task()
    assert task is not None
    if request.transport is None:
        raise ConnectionResetError("connection lost")
    async with AsyncExitStack() as stack:
        with when_lost(request, task.cancel):
            await stack.enter_async_context(turn)
        yield


class _Turns:
    """Lets one task in at a time. A user's further tasks wait behind those of other users."""

    def __init__(self) -> None:
        self._all = asyncio.Lock()
        self._users: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    @asynccontextmanager
    async def of(self, user: str) -> AsyncIterator[None]:
        async with self._users.setdefault(user, asyncio.Lock()), self._all:
            yield


class LeaderCalls:
    """Allows one call to the leader at a time. A slow call is followed by an equal pause."""

    def __init__(self) -> None:
        self._turns = _Turns()
        self._next_at = 0.0  # in the event loop's time

    @asynccontextmanager
    async def turn(self, user: str) -> AsyncIterator[None]:
        """Wait for the turn of a call, which the block makes."""
        loop = asyncio.get_running_loop()
        async with self._turns.of(user):
            if (seconds := self._next_at - loop.time()) > 0:
                await asyncio.sleep(seconds)
            begun = loop.time()
            try:
                yield
            finally:
                work = (loop.time() - begun) * 1000 - ROUND_TRIP_MILLISECONDS
                self._next_at = loop.time() + min(work, CALL_MILLISECONDS_MAX) / 1000


class FairShare:
    """The share of one node's viewers and deployers."""

    def __init__(self) -> None:
        self._bucket = TokenBucket(BURST_MILLISECONDS, MILLISECONDS_PER_SECOND)
        self._steps = _Turns()
        # Kept separate, so that a write that waits for a quorum does not delay reads.
        self.reads, self.writes = LeaderCalls(), LeaderCalls()
        self._bytes: Counter[str] = Counter()  # by user

    def reserve(self, user: str, size: int) -> bool:
        """Count a body of `size` bytes until the current request's response has been sent.

        Returns False, and counts nothing, if the user has `USER_BYTES_MAX` already.
        """
        if size <= SMALL_BODY_BYTES:
            return True
        if self._bytes[user] >= USER_BYTES_MAX:
            return False
        task = asyncio.current_task()  # aiohttp has one for each request
        assert task is not None
        self._bytes[user] += size
        task.add_done_callback(lambda _: self._bytes.subtract({user: size}))
        return True

    @types.coroutine
    def run(self, user: str, request: Coroutine[Any, Any, T]) -> Generator[Any, Any, T]:
        """Await `request`. Each time that it is ready to resume, it first waits for its turn.

        So a request pays for the processor time that it takes, and a stream that is idle is free.
        """
        step: Callable[[], Any] = partial(request.send, None)
        while True:
            try:
                yield from self._turn(user).__await__()
            except BaseException as error:  # the task was cancelled
                step = partial(request.throw, error)
            begun = time.thread_time()
            try:
                awaited = step()
            except StopIteration as end:
                result: T = end.value
                return result
            finally:
                self._charge((time.thread_time() - begun) * 1000)
            try:
                step = partial(request.send, (yield awaited))
            except GeneratorExit:
                request.close()
                raise
            except BaseException as error:
                step = partial(request.throw, error)

    async def _turn(self, user: str) -> None:
        async with self._steps.of(user):
            if seconds := self._bucket.wait_seconds(asyncio.get_running_loop().time()):
                await asyncio.sleep(seconds + 0.001)  # timers may round down to milliseconds

    def _charge(self, milliseconds: float) -> None:
        self._bucket.take(asyncio.get_running_loop().time(), amount=milliseconds)
