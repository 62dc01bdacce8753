"""A bounded queue of messages between two gRPC streams, which passes back-pressure on."""

from __future__ import annotations

import asyncio
from collections import deque
from typing import Generic, TypeVar

from google.protobuf.message import Message

OUTBOX_MESSAGES_MAX = 64
OUTBOX_BYTES_MAX = 1 << 20

M = TypeVar("M", bound=Message)


class Outbox(Generic[M]):
    """The messages that wait for one reader.

    Senders wait while the queue is full.
    """

    def __init__(self) -> None:
        self._items: deque[M] = deque()
        self._sizes: deque[int] = deque()  # `ByteSize` encodes the whole message on each call
        self._bytes = 0
        self._changed = asyncio.Event()  # wakes the reader
        self._writable = asyncio.Event()  # wakes the writers
        self._writable.set()
        self.finished = False  # nothing more will be added; the reader takes the rest
        self.abandoned = False  # the reader has gone

    @property
    def _full(self) -> bool:
        return len(self._items) >= OUTBOX_MESSAGES_MAX or self._bytes >= OUTBOX_BYTES_MAX

    async def put(self, item: M) -> None:
        """Add a message when there is room; drop it if the reader has gone."""
        while self._full and not self.abandoned:
            self._writable.clear()
            await self._writable.wait()
        if not self.abandoned:
            self._items.append(item)
            self._sizes.append(size := item.ByteSize())
            self._bytes += size
            self._changed.set()

    async def get(self) -> M | None:
        """Return the next message; None after the last one."""
        while not self._items:
            if self.finished:
                return None
            self._changed.clear()
            await self._changed.wait()
        self._writable.set()
        self._bytes -= self._sizes.popleft()
        return self._items.popleft()

    def finish(self) -> None:
        """Note that no more messages will be added."""
        self.finished = True
        self._changed.set()

    def abandon(self) -> None:
        """Drop all messages and release the writers, because the reader has gone."""
        self.abandoned = True
        self._items.clear()
        self._sizes.clear()
        self._writable.set()
