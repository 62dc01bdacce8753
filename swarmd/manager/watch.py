"""`StoreWatch`: reads the store's changes in a task, without slowing down the writer."""

from __future__ import annotations

from collections.abc import Callable
from typing import Self

from swarmd.base.aio import Channel
from swarmd.base.limits import WATCH_EVENTS_MAX
from swarmd.cluster.store import Batch, Event, Store


class StoreWatch:
    """The store's changes from now on, in order. A context manager, for one reader.

    A reader that is too slow is cut off (`ChannelClosed`) and must read the whole store again: no
    change is ever left out silently.
    """

    def __init__(
        self,
        store: Store,
        wanted: Callable[[Event], bool] | None = None,
        *,
        batches_max: int = WATCH_EVENTS_MAX,
    ) -> None:
        """`wanted` selects events, and batches without any are skipped. None selects all events."""
        self._wanted = wanted
        self._channel: Channel[Batch] = Channel(batches_max)
        self._unsubscribe = store.subscribe(self._take)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *raised: object) -> None:
        self.close()

    def close(self) -> None:
        """Stop watching; a waiting reader gets what is queued, then `ChannelClosed`."""
        self._unsubscribe()
        self._channel.close()

    async def next(self) -> Batch:
        """Return the next batch with wanted events, or one that replaces the whole store.

        Raises `ChannelClosed` when the reader was too slow or the watch was closed.
        """
        return await self._channel.get()

    def _take(self, batch: Batch) -> None:
        if self._wanted is not None:
            events = tuple(event for event in batch.events if self._wanted(event))
            if not events and not batch.restored:
                return
            batch = Batch(events, batch.version, batch.restored)
        if not self._channel.put_nowait(batch):
            self._unsubscribe()
