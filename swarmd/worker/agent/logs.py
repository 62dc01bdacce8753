"""Reads the logs that a client asked for, as messages for the log broker."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator

from swarmd import api
from swarmd.base.aio import Tasks, until
from swarmd.base.errors import SwarmError
from swarmd.worker.agent.worker import Worker
from swarmd.worker.engine.base import Phase

log = logging.getLogger(__name__)

# Maximum batches of lines that wait to be sent, per client. When full, reading waits.
BATCHES_WAITING_MAX = 4
RECHECK_SECONDS = 1.0


class LogBatcher:
    """A queue of log lines that wait to be sent to the manager. Each log request has its own."""

    def __init__(self, subscription_id: str) -> None:
        self._id = subscription_id
        self._batches: asyncio.Queue[api.PublishLogsMessage | None]
        self._batches = asyncio.Queue(BATCHES_WAITING_MAX)

    async def put(self, batch: api.PublishLogsMessage | None) -> None:
        """Add a batch of lines, after waiting for room. None marks the end."""
        await self._batches.put(batch)

    async def messages(self) -> AsyncIterator[api.PublishLogsMessage]:
        """Yield the messages that carry the lines to the manager. The last one closes the log."""
        while (batch := await self._batches.get()) is not None:
            batch.subscription_id = self._id
            yield batch
        yield api.PublishLogsMessage(subscription_id=self._id, close=True)


def chosen(task: api.Task, selector: api.LogSelector) -> bool:
    """Return whether `selector`, a client's request for logs, includes the log of `task`."""
    return (
        task.id in selector.task_ids
        or task.service_id in selector.service_ids
        or task.node_id in selector.node_ids
    )


async def collect(
    worker: Worker, subscription: api.SubscriptionMessage, batcher: LogBatcher
) -> None:
    """Read the logs of all chosen tasks into `batcher`.

    With `follow`, later tasks are included and the call never returns.
    """
    begun: dict[str, asyncio.Task[None]] = {}
    with worker.watched() as changed:
        async with Tasks() as tasks:
            while True:
                changed.clear()
                for task in list(worker.assigned.tasks.values()):
                    if task.id not in begun and chosen(task, subscription.selector):
                        copy = _copy(worker, task, subscription.options, batcher)
                        begun[task.id] = tasks.spawn(copy, f"logs-{task.id}")
                if not subscription.options.follow:
                    break
                await changed.wait()
            for reading in begun.values():
                await reading
    await batcher.put(None)


async def _copy(
    worker: Worker, task: api.Task, options: api.LogSubscriptionOptions, batcher: LogBatcher
) -> None:
    try:
        if options.follow:
            await _until_started(worker, task)
        async for batch in worker.executor.logs(task, options):
            await batcher.put(batch)
    except SwarmError as error:
        log.warning("the log of task %s cannot be read: %s", task.id, error)
    except Exception:  # no log may end the daemon
        log.exception("reading the log of task %s", task.id)


async def _until_started(worker: Worker, task: api.Task) -> None:
    with worker.watched() as changed:
        while task.id in worker.assigned.tasks:
            changed.clear()
            seen = await worker.executor.inspect(task)
            if seen is not None and seen.phase is not Phase.CREATED:
                return
            await until(changed, RECHECK_SECONDS)
