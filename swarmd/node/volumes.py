"""Lists the named volumes of this node's engine, so that the scheduler finds existing data."""

from __future__ import annotations

import asyncio
import logging
import re
from typing import Any

from swarmd import api
from swarmd.base.errors import SwarmError
from swarmd.cluster.model import volumes
from swarmd.transport.http.errors import HTTPError
from swarmd.worker.engine.client import EngineConnector

log = logging.getLogger(__name__)

# A volume plugin that hangs delays the engine's list, but must not delay the node's session.
LIST_TIMEOUT_SECONDS = 3.0

_ANONYMOUS = re.compile(r"[0-9a-f]{64}")


class VolumeReport:
    """The names of the engine's volumes, for the node's description."""

    def __init__(self, engine: EngineConnector) -> None:
        self._engine = engine
        self._labels: dict[str, str] = {}

    async def describe(self, description: api.NodeDescription) -> None:
        """Add the volumes to a description. The last list holds if the engine does not respond.

        The label of local volumes is empty if there are none, and missing if they are unknown.
        """
        try:
            async with asyncio.timeout(LIST_TIMEOUT_SECONDS):
                listed = (await self._engine.calls().get("/volumes")).get("Volumes") or []
            self._labels = _labels_for(listed)
        except (SwarmError, HTTPError, OSError, LookupError, TypeError, AttributeError) as error:
            log.debug("the engine's volumes are unknown: %s", error)
        description.engine.labels.update(self._labels)


def _labels_for(listed: list[dict[str, Any]]) -> dict[str, str]:
    names: dict[str, list[str]] = {volumes.LOCAL_VOLUMES_LABEL: []}
    for volume in listed:
        if not _ANONYMOUS.fullmatch(volume["Name"]):
            names.setdefault(_label_for(volume), []).append(volume["Name"])
    return {label: _shortened(",".join(sorted(own))) for label, own in names.items()}


def _shortened(text: str) -> str:
    if len(text) <= volumes.REPORT_LENGTH_MAX:
        return text
    return text[: volumes.REPORT_LENGTH_MAX].rpartition(",")[0]


def _label_for(volume: dict[str, Any]) -> str:
    is_local = volumes.is_local(volume.get("Driver") or "", volume.get("Options") or {})
    if is_local and not volumes.is_binding_off(volume.get("Labels") or {}):
        return volumes.LOCAL_VOLUMES_LABEL
    return volumes.SHARED_VOLUMES_LABEL
