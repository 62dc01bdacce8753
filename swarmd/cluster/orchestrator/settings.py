"""The settings of a service for its updates, with Docker's defaults filled in."""

from __future__ import annotations

import struct

from msgspec import Struct

from swarmd import api
from swarmd.base.timestamps import seconds
from swarmd.cluster.model.states import reported_at

DEFAULT_CONFIG = api.UpdateConfig(parallelism=1)
MONITOR_SECONDS = 5.0
# With start-first, a new task without a health check must run for the monitoring period before the
# old one is stopped. Both run during that time, so it is kept within these limits.
PROBATION_MIN_SECONDS = 2.0
PROBATION_MAX_SECONDS = 5.0


class UpdateSettings(Struct, frozen=True):
    """The `--update-*` or `--rollback-*` options of a service. Times are in seconds."""

    parallelism: int  # 0 means all slots at once
    delay: float
    monitor: float
    failure_action: int
    max_failure_ratio: float
    start_first: bool

    @classmethod
    def of(cls, service: api.Service) -> UpdateSettings:
        """Return the rollback settings during a rollback, otherwise the update settings."""
        rolls_back = service.update_status.state == api.UpdateStatus.UpdateState.ROLLBACK_STARTED
        name = "rollback" if rolls_back else "update"
        config = getattr(service.spec, name) if service.spec.HasField(name) else DEFAULT_CONFIG
        delay = seconds(config.delay)
        monitor = seconds(config.monitor) if config.HasField("monitor") else MONITOR_SECONDS
        return cls(
            parallelism=config.parallelism,
            delay=delay,
            monitor=delay + 1.0 if delay >= monitor else monitor,
            failure_action=config.failure_action,
            max_failure_ratio=config.max_failure_ratio,
            start_first=config.order == api.UpdateConfig.UpdateOrder.START_FIRST,
        )

    def tolerates(self, failed: int, total: int) -> bool:
        """True if an update of `total` slots may continue after `failed` new tasks have failed."""
        # The limit is stored as a 32-bit float. Without rounding, 7 of 10 would be more than 0.7.
        ratio: float = struct.unpack("f", struct.pack("f", failed / total))[0]
        return not (failed and ratio > self.max_failure_ratio)

    def probation_end(self, task: api.Task, now: float) -> float:
        """Return when a running task begins to count as healthy, in seconds since the epoch.

        A task with a health check is reported as running only once it is healthy. A manager cannot
        know of a health check that is defined in the image.
        """
        since = reported_at(task)
        has_check = task.spec.container.healthcheck.test[:1] in (["CMD"], ["CMD-SHELL"])
        clock_was_set_back = since > now + PROBATION_MAX_SECONDS
        if has_check or clock_was_set_back:
            return now
        return since + min(max(self.monitor, PROBATION_MIN_SECONDS), PROBATION_MAX_SECONDS)
