"""Lists the named volumes of this node's engine, so that the scheduler finds existing data."""

from __future__ import annotations

import asyncio
import logging
import re
from collections.abc import Set
from typing import Any

from swarmd import api
from swarmd.base.clock import Clock
from swarmd.base.errors import SwarmError
from swarmd.base.ratelimit import TokenBucket
from swarmd.cluster.model import volumes
from swarmd.http.errors import HTTPError
from swarmd.worker.executor.client import EngineConnector

log = logging.getLogger(__name__)

# A volume plugin that hangs delays the engine's list, but must not delay the node's session.
LIST_TIMEOUT_SECONDS = 3.0
# Changes of the report at once, and per second after that.
CHANGES_BURST, CHANGES_PER_SECOND = 5, 1 / 600

_ANONYMOUS = re.compile(r"[0-9a-f]{64}")


class VolumeReport:
    """The names of the engine's volumes, for the node's description.

    A change of the description costs a new session, which ends `task exec`. So changes are limited,
    and a volume that a task has created causes none: the managers know of it through the task.
    """

    def __init__(self, engine: EngineConnector, clock: Clock, task_volumes: Set[str]) -> None:
        """`task_volumes` is the executor's growing set of the volumes that tasks have mounted."""
        self._engine = engine
        self._clock = clock
        self._task_volumes = task_volumes
        self._changes = TokenBucket(CHANGES_BURST, CHANGES_PER_SECOND)
        self._reported: dict[str, str] = {}  # by a volume's name, the label that lists it

    async def describe(self, description: api.NodeDescription) -> None:
        """Add the volumes to a description. The last list holds if the engine does not respond."""
        await self._refresh()
        for label in (volumes.LOCAL_VOLUMES_LABEL, volumes.SHARED_VOLUMES_LABEL):
            text = ",".join(sorted(name for name, own in self._reported.items() if own == label))
            if len(text) > volumes.REPORT_LENGTH_MAX:
                text = text[: volumes.REPORT_LENGTH_MAX].rpartition(",")[0]
            if text:
                description.engine.labels[label] = text

    async def _refresh(self) -> None:
        try:
            async with asyncio.timeout(LIST_TIMEOUT_SECONDS):
                listed = (await self._engine.calls().get("/volumes")).get("Volumes") or []
            found = {
                v["Name"]: _label_for(v) for v in listed if not _ANONYMOUS.fullmatch(v["Name"])
            }
        except (SwarmError, HTTPError, OSError, LookupError, TypeError, AttributeError) as error:
            log.debug("the engine's volumes are unknown: %s", error)
            return
        unexpected = {
            name: label
            for name, label in found.items()
            if name in self._reported or name not in self._task_volumes
        }
        if unexpected != self._reported and self._changes.take(self._clock.monotonic()):
            self._reported = found


def _label_for(volume: dict[str, Any]) -> str:
    is_local = volumes.is_local(volume.get("Driver") or "", volume.get("Options") or {})
    if is_local and not volumes.is_binding_off(volume.get("Labels") or {}):
        return volumes.LOCAL_VOLUMES_LABEL
    return volumes.SHARED_VOLUMES_LABEL
