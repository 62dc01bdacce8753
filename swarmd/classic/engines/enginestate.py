"""The data last read from one engine, and what follows from it. Makes no requests itself."""

from __future__ import annotations

from typing import Any

from msgspec import Struct, field

from swarmd.base.errors import SwarmError
from swarmd.classic.scheduler.containerconfig import from_inspect
from swarmd.classic.scheduler.node import EngineContainer, Node
from swarmd.gocompat.durations import SECOND
from swarmd.gocompat.times import parse_time

DEFAULT_OVERCOMMIT = 0.05
# Clocks that differ by fewer seconds than this count as equal.
CLOCK_SKEW_SECONDS = 2.0
_FACTS = {
    "storagedriver": "Driver",
    "kernelversion": "KernelVersion",
    "operatingsystem": "OperatingSystem",
    "ostype": "OSType",
}


class EngineState(Struct):
    """An engine's properties and objects, as of its last responses."""

    address: str
    overcommit: float = DEFAULT_OVERCOMMIT
    id: str = ""
    name: str = ""
    version: str = ""
    cpus: int = 0
    memory: int = 0
    labels: dict[str, str] = field(default_factory=dict)
    skew_seconds: float = 0.0  # our clock minus the engine's
    containers: dict[str, EngineContainer] = field(default_factory=dict)
    images: list[dict[str, Any]] = field(default_factory=list)
    networks: dict[str, dict[str, Any]] = field(default_factory=dict)
    volumes: dict[str, dict[str, Any]] = field(default_factory=dict)

    @property
    def total_memory(self) -> int:
        """Bytes that containers may reserve: the engine's memory plus the allowed overcommit."""
        return self.memory + self.memory * int(self.overcommit * 100) // 100

    @property
    def total_cpus(self) -> int:
        """CPUs that containers may reserve: the engine's CPUs plus the allowed overcommit."""
        return self.cpus + self.cpus * int(self.overcommit * 100) // 100

    @property
    def used_memory(self) -> int:
        """Bytes reserved by containers, running or not."""
        return sum(container.config.memory for container in self.containers.values())

    @property
    def used_cpus(self) -> int:
        """CPUs reserved by containers, running or not."""
        return sum(container.config.cpus for container in self.containers.values())

    def take_specs(self, info: dict[str, Any], version: dict[str, Any], now: float) -> None:
        """Store the engine's properties from its responses to /info and /version.

        Raises `SwarmError` when the engine cannot be a member of the cluster.
        """
        is_manager = str(version.get("Version") or "").startswith("swarm/")
        if is_manager or not info.get("NCPU") or not info.get("MemTotal"):
            raise SwarmError(
                f"cannot get resources for this engine, make sure {self.address} "
                "is a Docker Engine, not a Swarm manager"
            )
        id = f"{info.get('ID', '')}|{self.address}"
        if self.id and self.id != id:
            raise SwarmError(
                f"Engine (ID: {self.id}, Addr: {self.address}) shows up with another ID:{id}. "
                "Please remove it from cluster, it can be added back."
            )
        labels = self._labels(info)
        self.id = id
        self.name = str(info.get("Name") or "")
        self.version = str(version.get("Version") or "")
        self.cpus, self.memory = int(info["NCPU"]), int(info["MemTotal"])
        self.labels = labels
        self.skew_seconds = _skew(str(info.get("SystemTime") or ""), now)

    def _labels(self, info: dict[str, Any]) -> dict[str, str]:
        labels = {name: str(info[key]) for name, key in _FACTS.items() if info.get(key)}
        for text in info.get("Labels") or ():
            key, equals, value = str(text).partition("=")
            if not equals:
                raise SwarmError(
                    f"Engine (ID: {info.get('ID', '')}, Addr: {self.address}) contains an invalid "
                    f'label ({text}) not formatted as "key=value".'
                )
            # "node" names the engine itself in constraints; labels must not replace it.
            if key != "node":
                labels.setdefault(key, value)
        return labels

    def wants_inspection(self, summary: dict[str, Any]) -> bool:
        """Whether to inspect a container again, judging by `summary`, its entry in the list."""
        known = self.containers.get(str(summary.get("Id")))
        if known is None:
            return True
        return (
            bool(known.state.get("Restarting"))
            or known.summary.get("State") != summary.get("State")
            or known.names != list(summary.get("Names") or ())
        )

    def take_container(
        self, summary: dict[str, Any], info: dict[str, Any] | None
    ) -> EngineContainer:
        """Store a container from its list entry `summary` and its inspection `info`, and return it.

        Without `info` the earlier inspection is kept.
        """
        id = str(summary["Id"])
        known = self.containers.get(id)
        if info is None and known is not None:
            known.summary = summary
            return known
        info = info or {}
        made = EngineContainer(self.id, self.name, from_inspect(info, self.cpus), summary, info)
        self.containers[id] = made
        return made

    def node(self, health: int) -> Node:
        """Return the engine's data in the form that the scheduler needs."""
        return Node(
            id=self.id,
            name=self.name,
            labels=self.labels,
            containers=[self.containers[id] for id in sorted(self.containers)],
            images=self.images,
            used_memory=self.used_memory,
            used_cpus=self.used_cpus,
            total_memory=self.total_memory,
            total_cpus=self.total_cpus,
            health=health,
        )


def _skew(system_time: str, now: float) -> float:
    when = seconds_of(system_time)
    skew = now - when if when else 0.0
    return skew if abs(skew) >= CLOCK_SKEW_SECONDS else 0.0


def seconds_of(text: str) -> float:
    """Read a time in RFC 3339 as seconds since the epoch; 0.0 for none and for Go's zero time."""
    return max(parse_time(text) or 0, 0) / SECOND
