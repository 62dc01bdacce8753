"""Sends each node its notice about data whenever that changes, during one leadership."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

import msgspec

from swarmd import api
from swarmd.cluster.controllers.volumes.notices import may_change, notices
from swarmd.cluster.model.copies import Notice
from swarmd.cluster.store import Batch, Store

PAUSE_SECONDS = 0.1
# The pause between two computations grows with their cost: by this much for each service and node.
PAUSE_PER_OBJECT_SECONDS = 0.002


class Notices:
    """The notices of all nodes. They are computed together, and only while a node watches."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._notices: dict[str, Notice] = {}
        self._outdated = asyncio.Event()  # Each computation has its own.
        self._outdated.set()
        self._due_at = 0.0
        self._is_closed = False

    def on_batch(self, batch: Batch) -> None:
        """Wake the streams if a commit may have changed a notice."""
        if not self._outdated.is_set() and any(map(may_change, batch.events)):
            self._outdated.set()

    def close(self) -> None:
        """End all streams."""
        self._is_closed = True
        self._outdated.set()

    async def watch(self, node_id: str) -> AsyncIterator[api.WatchNoticesResponse]:
        """Yield the notice of a node, and then each different one."""
        loop, sent = asyncio.get_running_loop(), None
        while not self._is_closed:
            if self._outdated.is_set() and loop.time() >= self._due_at:
                view = self._store.view()
                self._notices, self._outdated = notices(view), asyncio.Event()
                count = view.count(api.Service) + view.count(api.Node)
                self._due_at = loop.time() + PAUSE_SECONDS + count * PAUSE_PER_OBJECT_SECONDS
            outdated = self._outdated
            if (notice := self._notices.get(node_id, sent)) != sent:
                sent = notice
                yield api.WatchNoticesResponse(notice=msgspec.json.encode(notice))
            await outdated.wait()
            await asyncio.sleep(max(self._due_at - loop.time(), 0.001))
