"""The swarm's networks on this node, shown as a Docker Engine node shows them.

The engine knows them only under other names and ids (`model.networks.engine_name`). The
functions here restore the swarm's names and ids in its responses. Filters come after that, so
that they accept whatever a response shows. `LocalNetworks` is what the routes need from the node.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Iterable, Sequence
from ipaddress import IPv4Interface
from typing import Protocol

from msgspec import Struct

from swarmd import api
from swarmd.cluster.model.networks import (
    ATTACHMENT_LABEL,
    OVERLAY_PREFIX,
    REQUESTED_LABEL,
    is_ingress,
    original_of,
    with_swarm_names,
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

    async def create(
        self, body: Json, name: str, send: Callable[[Json], Awaitable[Json]]
    ) -> Json | None:
        """Create a container through `send`, and return the response. None if `body` will do."""
        ...

    async def start(self, name: str, start: Callable[[], Awaitable[object]]) -> bool:
        """Call `start` once a container has its addresses. False if it is in no swarm network."""
        ...

    async def connect(self, network: str, name: str, endpoint_config: Json) -> bool:
        """Connect a container to a network. False if the engine can do that alone."""
        ...

    async def disconnect(self, network: str, name: str) -> bool:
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

    def requested(self, container_id: str) -> Json:
        """Return the fields of a standalone container's HostConfig that swarmd has replaced."""
        ...

    def is_own_mount(self, mount: Json) -> bool:
        """True for the mount by which swarmd gives a task its resolv.conf."""
        ...

    def facts(self, container_id: str, task_id: str) -> OverlayFacts | None:
        """Return the facts of a container, or of its task; None without an overlay network."""
        ...

    async def report_subnets(self) -> None:
        """Return when the managers know which subnets this host and its engine use now."""
        ...

    async def gossip(self, network_id: str, *, verbose: bool) -> Json:
        """Return the fields `Peers` and, if `verbose`, `Services` of a network's inspection."""
        ...


def show_container(
    container: Json, networks: LocalNetworks, is_task: Callable[[Json], bool]
) -> None:
    """Rewrite the engine's JSON of a container to match what Docker Engine's swarm mode shows.

    `container` is an inspection, or an entry of GET /containers/json as `is_task` takes it.
    """
    id, is_listed = container["Id"], "Names" in container
    labels = (container if is_listed else container["Config"]).get("Labels") or {}
    entry = container if is_listed else {"Id": id, "Names": [container["Name"]], "Labels": labels}
    facts = networks.facts(id, labels.get(TASK_LABEL, "") if is_task(entry) else "")
    host, settings = container.get("HostConfig") or {}, container.get("NetworkSettings") or {}
    _hide_labels(labels)
    for part in (container, host):
        if part.get("Mounts"):
            part["Mounts"] = [mount for mount in part["Mounts"] if not networks.is_own_mount(mount)]
    if original := original_of(host.get("NetworkMode") or ""):
        host["NetworkMode"] = original[0]
    endpoints = dict(map(_shown_endpoint, (settings.get("Networks") or {}).items()))
    if facts and facts.ingress:
        endpoints[facts.ingress.name] = _ingress_endpoint(facts.ingress, id)
    if endpoints:
        settings["Networks"] = dict(sorted(endpoints.items()))
    if not is_listed:
        host |= networks.requested(id)
    if facts and is_listed:
        container["Ports"] = _listed_ports(container.get("Ports") or [], facts)
    elif facts:
        host["Dns"] = list(facts.dns_servers) or None
        exposed = dict.fromkeys(container["Config"].get("ExposedPorts") or ())
        settings["Ports"] = exposed | (settings.get("Ports") or {}) | _bindings(facts.ports)


def show_event(event: Json) -> None:
    """Rewrite an event of the engine in the same way."""
    actor = event.get("Actor") or {}
    attributes = actor.get("Attributes") or {}
    _hide_labels(attributes)
    if event.get("Type") != "network":
        return
    if "network" in attributes:  # Podman names the network here, and the container in `name`.
        attributes["network"] = with_swarm_names(attributes["network"])
    elif original := original_of(name := attributes.get("name") or ""):
        attributes["name"], actor["ID"] = original
        if name.startswith(OVERLAY_PREFIX):
            attributes["type"] = "overlay"


def is_in_network(container: Json, terms: Sequence[str], local: Iterable[Json]) -> bool:
    """True if a container, after `show_container`, is in a network with such a name or id prefix.

    `local` lists the engine's networks, because not every endpoint has the id of its network.
    """
    ids = {network["Name"]: network["Id"] for network in local}
    endpoints = (container.get("NetworkSettings") or {}).get("Networks") or {}
    return any(
        term == name or (id and id != name and id.startswith(term))
        for name, endpoint in endpoints.items()
        for id in ((endpoint or {}).get("NetworkID"), ids.get(name))
        for term in terms
    )


def _hide_labels(labels: Json) -> None:
    for name in (ATTACHMENT_LABEL, REQUESTED_LABEL):
        labels.pop(name, None)


def _shown_endpoint(item: tuple[str, Json]) -> tuple[str, Json]:
    name, endpoint = item
    if not (original := original_of(name)):
        return item
    gateway = {"Gateway": ""} if name.startswith(OVERLAY_PREFIX) else {}
    return original[0], endpoint and endpoint | {"NetworkID": original[1]} | gateway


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


def balancer_names(network: api.Network) -> tuple[str, str]:
    """Return the key and the name of a network's `balancer_endpoint`, which are Docker's."""
    name = network.spec.annotations.name
    return "ingress-sbox" if is_ingress(network) else f"lb-{name}", f"{name}-endpoint"


def balancer_endpoint(attachment: api.NetworkAttachment) -> dict[str, Json]:
    """Return the entry of a network's `Containers` that stands for the node's own address."""
    key, name = balancer_names(attachment.network)
    address = next((cidr for cidr in attachment.addresses if "." in cidr), "0.0.0.0/0")
    entry = {
        "Name": name,
        "EndpointID": "",
        "MacAddress": "02:42:" + IPv4Interface(address).packed.hex(":"),
        "IPv4Address": address,
        "IPv6Address": "",
    }
    return {key: entry}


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
