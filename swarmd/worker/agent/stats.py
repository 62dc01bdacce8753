"""Measures what this host and its tasks use, only when the leader asks."""

from __future__ import annotations

import asyncio
import logging
import math
import os
from pathlib import Path

from swarmd import api
from swarmd.base.aio import Tasks
from swarmd.base.errors import SwarmError
from swarmd.worker.agent.worker import Worker
from swarmd.worker.engine.usage import Sample, host_sample, usage_between

log = logging.getLogger(__name__)

# CPU usage is the difference between two samples. The previous report's sample is reused as the
# first one up to this age, so a polling client causes only one new sample per request.
SAMPLE_AGE_MAX_SECONDS = 20.0
SAMPLE_INTERVAL_SECONDS = 0.5
# A container whose stats take longer is left out. Docker Engine 20.10 collects the stats of all
# containers together, once per second.
SAMPLE_TIMEOUT_SECONDS = 2.5
SAMPLES_AT_ONCE_MAX = 128
_HOST = ""  # the key of the host's sample, among task ids


class StatsCollector:
    """Makes reports, one at a time."""

    def __init__(self, worker: Worker) -> None:
        self._worker = worker
        self._samples: dict[str, Sample] = {}
        self._sampled_at = -math.inf
        self._limit = asyncio.Semaphore(SAMPLES_AT_ONCE_MAX)

    async def report(self) -> api.ReportStatsRequest:
        """Return the resource usage of the host, and of each task that has a running container."""
        states = (api.TaskState.STARTING, api.TaskState.RUNNING)
        tasks = [
            task for task in self._worker.assigned.tasks.values() if task.status.state in states
        ]
        clock, before = self._worker.clock, self._samples
        if clock.monotonic() - self._sampled_at > SAMPLE_AGE_MAX_SECONDS:
            before = {}
        after = await self._sample(tasks)
        if fresh := after.keys() - before.keys():
            before = after | before
            await asyncio.sleep(SAMPLE_INTERVAL_SECONDS)
            after |= await self._sample([task for task in tasks if task.id in fresh])
        self._samples, self._sampled_at = after, clock.monotonic()
        usages = {id: usage_between(before[id], sample) for id, sample in after.items()}
        return api.ReportStatsRequest(host=usages.pop(_HOST), tasks=usages)

    async def _sample(self, tasks: list[api.Task]) -> dict[str, Sample]:
        samples = {_HOST: _sample_host(round(self._worker.clock.monotonic() * 1e9))}

        async def add(task: api.Task) -> None:
            try:
                async with self._limit, asyncio.timeout(SAMPLE_TIMEOUT_SECONDS):
                    sample = await self._worker.executor.sample(task)
            except (SwarmError, TimeoutError) as error:
                log.debug("no stats of task %s: %r", task.id, error)
                return
            if sample is not None:
                samples[task.id] = sample

        async with Tasks() as group:
            for sampling in [group.spawn(add(task), "agent-sample") for task in tasks]:
                await sampling
        return samples


def _sample_host(time_nanos: int) -> Sample:
    stat, meminfo = Path("/proc/stat").read_text(), Path("/proc/meminfo").read_text()
    return host_sample(stat, meminfo, os.sysconf("SC_CLK_TCK"), time_nanos)
