"""The swarm's networks on this node, shown as a Docker Engine node shows them.

The engine knows them only under other names and ids (`model.networks.engine_name`). The
functions here restore the swarm's names and ids in its responses; `LocalNetworks` is what the
routes need from the node.
"""

from __future__ import annotations

import json
import re
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import AbstractAsyncContextManager, suppress
from ipaddress import IPv4Interface
from typing import Protocol

from msgspec import Struct

from swarmd import api
from swarmd.cluster.model.networks import (
    ATTACHMENT_LABEL,
    REQUESTED_LABEL,
    is_ingress,
    original_of,
)
from swarmd.engineapi.convert.common import Json

TASK_LABEL = "com.docker.swarm.task.id"
_EXPOSED_PORT = re.compile(r"([0-9]{1,5})(?:/(tcp|udp|sctp))?")


class Attacher(Protocol):
    """Attaches standalone containers to the swarm's networks. Calls raise `HTTPError`."""

    @property
    def active(self) -> bool:
        """True while this node is in a swarm."""
        ...

    def creating(self, body: Json) -> AbstractAsyncContextManager[Json | None]:
        """Yield the request with which the block creates a container; None if `body` will do."""
        ...

    def creation_warnings(self, request: Json, name: str) -> list[str]:
        """Return the warnings for a container that a `request` of `creating` has created."""
        ...

    async def start(self, container: str, start: Callable[[], Awaitable[object]]) -> bool:
        """Call `start` once a container has its addresses. False if it is in no swarm network."""
        ...

    async def connect(self, network: str, container: str, settings: Json) -> bool:
        """Connect a container to a network. False if the engine can do that alone."""
        ...

    async def disconnect(self, network: str, container: str) -> bool:
        """Disconnect a container from a network. False if it is in no such network of the swarm."""
        ...

    async def settle(self) -> None:
        """Give back the addresses of containers that have just ended, without further delay."""
        ...


class PublishedPort(Struct, frozen=True):
    """A port of this host that leads to a container."""

    protocol: str
    target: int
    published: int
    address: str


class IngressEndpoint(Struct, frozen=True):
    """A task's address in the ingress network, for which it may have no interface."""

    name: str
    network_id: str
    address: IPv4Interface
    mac: str


class OverlayFacts(Struct, frozen=True):
    """What the network service does for a container, and the engine therefore does not know."""

    ports: Sequence[PublishedPort] = ()
    dns_servers: Sequence[str] = ()
    ingress: IngressEndpoint | None = None
    exposed: Sequence[str] = ()  # such as "80/tcp"; an image can have any text here


class LocalNetworks(Protocol):
    """This node's part in the swarm's networks."""

    @property
    def attacher(self) -> Attacher:
        """What attaches containers."""
        ...

    def attachments(self) -> Sequence[api.NetworkAttachment]:
        """Return the overlay networks that this node is in, with its own address in each."""
        ...

    def facts(self, key: str) -> OverlayFacts | None:
        """Return the facts of the task or attached container `key`; None without an overlay."""
        ...

    async def report_subnets(self) -> None:
        """Return when the managers know which subnets this host and its engine use now."""
        ...

    async def gossip(self, network_id: str, *, verbose: bool) -> Json:
        """Return the fields `Peers` and, if `verbose`, `Services` of a network's inspection."""
        ...


def show_container(container: Json, networks: LocalNetworks) -> None:
    """Rewrite the engine's JSON of a container to match what Docker Engine's swarm mode shows."""
    listed = "Names" in container
    labels = (container if listed else container["Config"]).get("Labels") or {}
    key = labels.pop(ATTACHMENT_LABEL, "") or labels.get(TASK_LABEL) or container["Id"]
    host, settings = container.get("HostConfig") or {}, container.get("NetworkSettings") or {}
    with suppress(KeyError, ValueError, TypeError):
        requested = json.loads(labels.pop(REQUESTED_LABEL))
        host |= {} if listed else {name: requested[name] for name in ("Dns", "PortBindings")}
    if original := original_of(host.get("NetworkMode") or ""):
        host["NetworkMode"] = original[0]
    overlays = {attachment.network.id for attachment in networks.attachments()}
    shown = {}
    for name, endpoint in (settings.get("Networks") or {}).items():
        original = original_of(name)
        if original and endpoint:
            endpoint["NetworkID"] = original[1]
            endpoint |= {"Gateway": ""} if original[1] in overlays else {}
        shown[original[0] if original else name] = endpoint
    if facts := networks.facts(key):
        if facts.ingress is not None:
            shown[facts.ingress.name] = _ingress_endpoint(facts.ingress, container["Id"])
        if listed:
            container["Ports"] = _listed_ports(container.get("Ports") or [], facts)
        else:
            host["Dns"] = list(facts.dns_servers) or None
            exposed = dict.fromkeys(container["Config"].get("ExposedPorts") or ())
            settings["Ports"] = exposed | (settings.get("Ports") or {}) | _bindings(facts.ports)
    if shown:
        settings["Networks"] = dict(sorted(shown.items()))


def _ingress_endpoint(ingress: IngressEndpoint, container_id: str) -> Json:
    return {
        "IPAMConfig": {"IPv4Address": str(ingress.address.ip)},
        "Links": None,
        "Aliases": [container_id[:12]],
        "NetworkID": ingress.network_id,
        "EndpointID": "",
        "Gateway": "",
        "IPAddress": str(ingress.address.ip),
        "IPPrefixLen": ingress.address.network.prefixlen,
        "IPv6Gateway": "",
        "GlobalIPv6Address": "",
        "GlobalIPv6PrefixLen": 0,
        "MacAddress": ingress.mac,
        "DriverOpts": None,
    }


def _listed_ports(known: Iterable[Json], facts: OverlayFacts) -> list[Json]:
    ours = {(port.target, port.protocol) for port in facts.ports}
    entries = [
        entry for entry in known if (entry.get("PrivatePort"), entry.get("Type")) not in ours
    ] + [
        {"IP": p.address, "PrivatePort": p.target, "PublicPort": p.published, "Type": p.protocol}
        for p in facts.ports
    ]
    matches = filter(None, map(_EXPOSED_PORT.fullmatch, facts.exposed))
    exposed = {(int(match[1]), match[2] or "tcp") for match in matches}
    exposed -= {(entry.get("PrivatePort"), entry.get("Type")) for entry in entries}
    return entries + [{"PrivatePort": number, "Type": kind} for number, kind in sorted(exposed)]


def _bindings(ports: Iterable[PublishedPort]) -> dict[str, list[Json]]:
    found: dict[str, list[Json]] = {}
    for port in ports:
        binding = {"HostIp": port.address, "HostPort": str(port.published)}
        found.setdefault(f"{port.target}/{port.protocol}", []).append(binding)
    return found


def as_original(local: Json) -> Json:
    """Return an engine network under the name and id that it has in the swarm."""
    original = original_of(local["Name"])
    return local | {"Name": original[0], "Id": original[1], "Scope": "swarm"} if original else local


def balancer_endpoint(attachment: api.NetworkAttachment) -> dict[str, Json]:
    """Return the entry of a network's `Containers` that stands for the node's own address.

    Its key is "ingress-sbox" in the ingress network and "lb-NETWORK" in others, as in Docker.
    """
    name = attachment.network.spec.annotations.name
    address = next((cidr for cidr in attachment.addresses if "." in cidr), "0.0.0.0/0")
    entry = {
        "Name": f"{name}-endpoint",
        "EndpointID": "",
        "MacAddress": "02:42:" + IPv4Interface(address).packed.hex(":"),
        "IPv4Address": address,
        "IPv6Address": "",
    }
    return {"ingress-sbox" if is_ingress(attachment.network) else f"lb-{name}": entry}


def container_entries(containers: Iterable[Json], network_id: str) -> dict[str, Json]:
    """Return a network's `Containers` from the list of running ones, after `show_container`."""
    return {
        container["Id"]: {
            "Name": min(container["Names"], key=lambda name: name.count("/")).removeprefix("/"),
            "EndpointID": endpoint.get("EndpointID") or "",
            "MacAddress": endpoint.get("MacAddress") or "",
            "IPv4Address": f"{endpoint.get('IPAddress')}/{endpoint.get('IPPrefixLen')}",
            "IPv6Address": "",
        }
        for container in containers
        for endpoint in ((container.get("NetworkSettings") or {}).get("Networks") or {}).values()
        if endpoint and endpoint.get("NetworkID") == network_id
    }
