"""A node and its containers as filters and strategies see them. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from msgspec import Struct, field

from swarmd.classic.scheduler.containerconfig import ContainerConfig
from swarmd.classic.scheduler.names import short_id


class EngineContainer(Struct):
    """A container on an engine: its list entry, its inspection and its configuration (`config`).

    A container that is being created has neither id nor inspection yet.
    """

    engine_id: str
    engine_name: str
    config: ContainerConfig
    summary: dict[str, Any] = field(default_factory=dict)
    info: dict[str, Any] = field(default_factory=dict)

    @property
    def id(self) -> str:
        """The engine's id of the container; "" while it is being created."""
        return str(self.summary.get("Id") or "")

    @property
    def names(self) -> list[str]:
        """The container's names, each with a leading slash."""
        return list(self.summary.get("Names") or ())

    @property
    def state(self) -> dict[str, Any]:
        """The `State` object of the container's inspection."""
        found: dict[str, Any] = self.info.get("State") or {}
        return found


class Node(Struct):
    """An engine as the scheduler sees it when it chooses one."""

    id: str
    name: str
    labels: dict[str, str]
    containers: list[EngineContainer]
    images: Sequence[dict[str, Any]] = ()
    used_memory: int = 0
    used_cpus: int = 0
    total_memory: int = 0
    total_cpus: int = 0
    health: int = 100  # per cent; 0 is unhealthy

    def add(self, container: EngineContainer) -> None:
        """Count a container that is about to be created on this node."""
        self.used_memory += container.config.memory
        self.used_cpus += container.config.cpus
        self.containers.append(container)

    def container(self, wanted: str) -> EngineContainer | None:
        """Return this node's container that `wanted` names, or None. See `find_container`."""
        return find_container(self.containers, wanted)


def find_container(containers: Sequence[EngineContainer], wanted: str) -> EngineContainer | None:
    """Find a container by id, short id, swarm id, name (NAME, NODE/NAME, NODEID/NAME) or prefix.

    None when no container matches, or more than one.
    """
    if not wanted:
        return None
    for container in containers:
        if wanted in (container.id, container.id[:12]):
            return container
    for container in containers:
        if wanted in (container.config.swarm_id, short_id(container.config.swarm_id)):
            return container
    named = [container for container in containers if _is_called(container, wanted)]
    if named:
        return named[0] if len(named) == 1 else None
    begun = [
        container
        for container in containers
        if container.id.startswith(wanted) or container.config.swarm_id.startswith(wanted)
    ]
    return begun[0] if len(begun) == 1 else None


def _is_called(container: EngineContainer, wanted: str) -> bool:
    return any(
        wanted in (name, name[1:], f"{container.engine_id}{name}", f"{container.engine_name}{name}")
        for name in container.names
    )
