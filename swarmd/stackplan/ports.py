"""The published ports of a ServiceSpec, and which of them conflict. Pure."""

from __future__ import annotations

from contextlib import suppress
from typing import NamedTuple

from swarmd.base.labels import BoundPort, bound_ports_of, share_an_address
from swarmd.stackplan.diff import Json


class PublishedPort(NamedTuple):
    """A port with a fixed number. `name` is `NUMBER/PROTOCOL`; `addresses` is empty for all."""

    name: str
    mode: str
    addresses: list[str]
    target: int

    def overlaps(self, other: PublishedPort) -> bool:
        """Whether both have the same number and protocol on some address."""
        return self.name == other.name and share_an_address(self.addresses, other.addresses)


def published_ports(spec: Json) -> list[PublishedPort]:
    """Return the ports of a ServiceSpec that have a number."""
    container = (spec.get("TaskTemplate") or {}).get("ContainerSpec") or {}
    bound: list[BoundPort] = []
    with suppress(ValueError):  # managers refuse such a label, and nodes its tasks
        bound = bound_ports_of(container.get("Labels") or {})
    found = []
    for port in (spec.get("EndpointSpec") or {}).get("Ports") or ():
        if number := port.get("PublishedPort"):
            key = (number, port.get("TargetPort"), port["Protocol"])
            addresses = [entry.address for entry in bound if entry[1:] == key]
            name = f"{number}/{key[2]}"
            found.append(PublishedPort(name, port["PublishMode"], addresses, key[1]))
    return found


def clashes(ports: list[PublishedPort], others: list[PublishedPort]) -> list[str]:
    """Return the names of those of one service's `ports` that another service's `others` rule out.

    Two ports in host mode do not clash: the scheduler puts their tasks on different nodes.
    """
    names = {other.name for other in others}
    return [
        port.name
        for port in ports
        if port.name in names
        and any(port.overlaps(other) and "ingress" in (port.mode, other.mode) for other in others)
    ]


def with_several_targets(ports: list[PublishedPort]) -> list[str]:
    """Return the names of one service's mesh ports that lead to more than one container port."""
    targets: dict[str, set[int]] = {}
    for port in ports:
        if port.mode == "ingress":
            targets.setdefault(port.name, set()).add(port.target)
    return [name for name, found in targets.items() if len(found) > 1]


def duplicates(ports: list[PublishedPort]) -> list[str]:
    """Return the names of the ports that one service publishes twice."""
    by_name: dict[str, list[PublishedPort]] = {}
    found: dict[str, None] = {}
    for port in ports:
        earlier = by_name.setdefault(port.name, [])
        if any(map(port.overlaps, earlier)):
            found[port.name] = None
        earlier.append(port)
    return list(found)
