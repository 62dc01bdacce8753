"""Finds the containers of tasks that this host ran under an earlier node id, and tells the user.

Such containers remain if a node loses its state directory, which holds the records of its
containers. No manager knows them, so a second copy of a database could keep running unnoticed. They
are not removed, because another node may share the engine.
"""

from __future__ import annotations

import asyncio
import logging
from typing import Any

from swarmd.base.errors import SwarmError
from swarmd.transport.http.errors import HTTPError
from swarmd.worker.engine.client import EngineConnector
from swarmd.worker.engine.container import NODE_LABEL, task_of
from swarmd.worker.engine.ownership import Records, task_by_name

log = logging.getLogger(__name__)

LIST_TIMEOUT_SECONDS = 3.0
NAMES_MAX = 5
IDS_MAX = 30  # the next warning names the rest

Json = dict[str, Any]


class FormerTasks:
    """The engine's task containers of other node ids. `warning` is as of the last `refresh`."""

    def __init__(self, engine: EngineConnector, records: Records) -> None:
        self._engine = engine
        self._records = records
        self._clean_for = ""  # the node id for which none was found
        self.warning = ""

    async def refresh(self, node_id: str) -> None:
        """Ask the engine, until it has no such container. `node_id` is this node's."""
        if node_id == self._clean_for:
            return
        try:
            async with asyncio.timeout(LIST_TIMEOUT_SECONDS):
                found = await self._find(node_id)
        except (SwarmError, HTTPError, OSError, LookupError, TypeError, AttributeError) as error:
            log.debug("the engine's containers are unknown: %s", error)
            return
        if found and not self.warning:
            log.warning("%s", _describe(found))
        self.warning, self._clean_for = (_describe(found), "") if found else ("", node_id)

    async def _find(self, node_id: str) -> list[Json]:
        calls = self._engine.calls()
        found = [
            container
            for container in await calls.get("/containers/json", all=True) or []
            if task_by_name(container)
            and container["Labels"].get(NODE_LABEL) != node_id
            and self._records.get(task_of(container["Labels"])) is None  # the executor's to remove
        ]
        # An engine that is in a swarm itself has tasks of its own.
        engine_id = ((await calls.get("/info")).get("Swarm") or {}).get("NodeID") if found else ""
        return [
            container for container in found if container["Labels"].get(NODE_LABEL) != engine_id
        ]


def _describe(containers: list[Json]) -> str:
    running = [container for container in containers if container["State"] == "running"]
    ordered = running + [container for container in containers if container["State"] != "running"]
    names = ", ".join(container["Names"][0].lstrip("/") for container in ordered[:NAMES_MAX])
    ids = " ".join(container["Id"][:12] for container in ordered[:IDS_MAX])
    return (
        f"this host has task containers of an earlier membership, which no manager controls "
        f"({len(running)} of {len(containers)} running: {names}"
        f"{', ...' if len(ordered) > NAMES_MAX else ''}). They may write to the volumes of new "
        f"tasks. Unless another node shares this engine, remove them with `docker rm --force {ids}`"
    )
