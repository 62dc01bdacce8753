"""Keeps the latest cluster events on this node and sends new ones to every listener."""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager

from swarmd.base.aio import Channel, until
from swarmd.base.clock import Clock
from swarmd.base.errors import SwarmError
from swarmd.engineapi.backend import Backend, ObjectChange
from swarmd.engineapi.convert.common import Json
from swarmd.engineapi.convert.events import events_json
from swarmd.engineapi.errors import HTTPError

logger = logging.getLogger("engineapi")

# Number of past events that `since` can return, and how far a slow listener may fall behind before
# it is disconnected (moby daemon/events).
EVENTS_KEPT_MAX = 256
EVENTS_BEHIND_MAX = 1024
# Seconds between checks whether this node has become a manager.
RETRY_SECONDS = 1.0


class EventLog:
    """While this node is a manager, keeps the cluster's latest events and sends new ones."""

    def __init__(self, backend: Backend, clock: Clock) -> None:
        self._backend = backend
        self._clock = clock
        # Changes with the time they arrived. Most are never read, so they are converted only on
        # demand.
        self._kept: deque[tuple[list[ObjectChange], float]] = deque()
        self._kept_events = 0
        self._listeners: dict[int, Channel[Json]] = {}
        self._count = 0
        self._wake = asyncio.Event()

    def wake(self) -> None:
        """Check now whether this node has become a manager."""
        self._wake.set()

    async def run(self) -> None:
        """Receive the manager's events while this node is a manager. Runs until cancelled."""
        while True:
            self._wake.clear()
            if self._backend.local().control_available:
                await self._follow()
            await until(self._wake, RETRY_SECONDS)

    async def _follow(self) -> None:
        try:
            async for changes in self._backend.events():
                self._publish(changes, self._clock.now())
        except (SwarmError, HTTPError, OSError) as error:
            logger.debug("the stream of cluster events was interrupted: %s", error)

    def _publish(self, changes: list[ObjectChange], now: float) -> None:
        self._kept.append((changes, now))
        self._kept_events += len(changes)
        # Drop the oldest entry once the others have enough events. One entry may contain many
        # events.
        while self._kept_events - len(self._kept[0][0]) >= EVENTS_KEPT_MAX:
            self._kept_events -= len(self._kept.popleft()[0])
        if self._listeners:
            for event in events_json(changes, now):
                for channel in self._listeners.values():
                    channel.put_nowait(event)

    def past(self, since: int, until_nanos: int | None) -> list[Json]:
        """Return the stored events from `since` on, and up to `until_nanos` if given, oldest first.

        Both times are in nanoseconds.
        """
        kept = [event for changes, now in self._kept for event in events_json(changes, now)]
        return [
            event
            for event in kept[-EVENTS_KEPT_MAX:]
            if event["timeNano"] >= since
            and (until_nanos is None or event["timeNano"] <= until_nanos)
        ]

    def end(self) -> None:
        """End every listener's channel. Events that are already queued can still be read."""
        for channel in self._listeners.values():
            channel.close()

    @contextmanager
    def listen(self) -> Iterator[Channel[Json]]:
        """Yield a channel that receives new events.

        A listener that does not keep up is disconnected.
        """
        channel: Channel[Json] = Channel(EVENTS_BEHIND_MAX)
        self._count += 1
        number = self._count
        self._listeners[number] = channel
        try:
            yield channel
        finally:
            del self._listeners[number]
            channel.close()
