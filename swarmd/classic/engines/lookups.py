"""Find networks and volumes by name on all engines: NAME, NODE/NAME, NODEID/NAME, id or prefix."""

from __future__ import annotations

from typing import Any

from msgspec import Struct

from swarmd.classic.engines.cluster import Cluster
from swarmd.classic.engines.engine import Engine


class FoundNetwork(Struct, frozen=True):
    """A network and an engine that has it."""

    engine: Engine
    network: dict[str, Any]


class FoundVolume(Struct, frozen=True):
    """A volume and an engine that has it."""

    engine: Engine
    volume: dict[str, Any]


def networks(cluster: Cluster) -> list[FoundNetwork]:
    """Return the networks of all engines.

    A network that several engines have is listed for each of them.
    """
    return [
        FoundNetwork(engine, engine.engine_state.networks[id])
        for engine in cluster.members()
        for id in sorted(engine.engine_state.networks)
    ]


def unique_networks(found: list[FoundNetwork]) -> list[FoundNetwork]:
    """Merge the entries of a network that several engines have, including its containers."""
    merged: dict[str, FoundNetwork] = {}
    for item in found:
        id = str(item.network["Id"])
        known = merged.get(id)
        if known is None:
            containers = dict(item.network.get("Containers") or {})
            merged[id] = FoundNetwork(item.engine, {**item.network, "Containers": containers})
        else:
            known.network["Containers"].update(item.network.get("Containers") or {})
    return list(merged.values())


def find_network(cluster: Cluster, wanted: str) -> FoundNetwork | None:
    """Return the network that `wanted` names; None when there is none or it is ambiguous."""
    return pick_network(unique_networks(networks(cluster)), wanted)


def pick_network(found: list[FoundNetwork], wanted: str) -> FoundNetwork | None:
    """Return the network in `found` that `wanted` names, or None.

    No id may occur twice in `found`.
    """
    if not wanted:
        return None
    for item in found:
        if wanted in (item.network["Id"], str(item.network["Id"])[:12]):
            return item
    named = [item for item in found if wanted in _names(item.engine, item.network["Name"])]
    if named:
        return named[0] if len(named) == 1 else None
    begun = [item for item in found if str(item.network["Id"]).startswith(wanted)]
    return begun[0] if len(begun) == 1 else None


def volumes(cluster: Cluster) -> list[FoundVolume]:
    """Return all volumes of all engines."""
    return [
        FoundVolume(engine, engine.engine_state.volumes[name])
        for engine in cluster.members()
        for name in sorted(engine.engine_state.volumes)
    ]


def find_volume(cluster: Cluster, wanted: str) -> FoundVolume | None:
    """Return the volume that `wanted` names, or None.

    If several match, only one counts that has exactly this name and whose driver is not `local`.
    """
    named = [v for v in volumes(cluster) if wanted in _names(v.engine, v.volume["Name"])]
    if len(named) > 1:
        named = [
            v for v in named if v.volume["Name"] == wanted and v.volume.get("Driver") != "local"
        ]
    return named[0] if named else None


def _names(engine: Engine, name: str) -> tuple[str, str, str]:
    return name, f"{engine.name}/{name}", f"{engine.id}/{name}"
