"""Which backends stand behind each virtual IP and each published port. No I/O."""

from __future__ import annotations

from collections.abc import Iterable
from ipaddress import IPv4Address

from msgspec import Struct

from swarmd.worker.network.protocol import Subnet, TaskConfig, Transport
from swarmd.worker.network.topology import Overlay, RemotePeer

_ZONES_COUNT = 65535


class HostPort(Struct, frozen=True):
    """A port of the host, on one of its addresses or on all."""

    protocol: Transport
    number: int
    address: IPv4Address | None = None

    def __str__(self) -> str:
        return f"{f'{self.address}:' if self.address else ''}{self.number}/{self.protocol}"


# An address and a port.
Target = tuple[str, int]


class VirtualService(Struct):
    """A virtual IP. It stays while any record names it, so that open connections go on."""

    subnet: Subnet
    backends: list[str]


class EntryNode(Struct, frozen=True):
    """Another swarmd node, which may send us mesh connections with the client's own address."""

    peer: RemotePeer
    # One client port can reach one task through two nodes, so each has its own conntrack zone.
    zone: int

    @property
    def mark(self) -> int:
        """Return the mark, and routing table, that leads replies back to this node."""
        return _ZONES_COUNT + self.zone


def listening_address(task: TaskConfig) -> str:
    """Return the container's address to which its published ports lead."""
    return str(task.connected[0].address)


def virtual_services(overlay: Overlay) -> dict[IPv4Address, VirtualService]:
    """Return the virtual IPs of a network. The ingress network has none that anything uses."""
    found: dict[IPv4Address, VirtualService] = {}
    if overlay.network.ingress:
        return found
    for address in (*overlay.virtual_ips, *(record.virtual_ip for record in overlay.endpoints)):
        if address is None or address in overlay.local or address == overlay.balancer:
            continue
        subnet = overlay.network.subnet_of(address)
        if subnet is not None and address != subnet.gateway:
            found[address] = VirtualService(subnet, [])
    for record in overlay.backends():
        if record.virtual_ip and (service := found.get(record.virtual_ip)):
            service.backends.append(str(record.ip))
    return found


def published_ports(
    overlays: Iterable[Overlay], tasks: Iterable[TaskConfig]
) -> dict[HostPort, list[Target]]:
    """Return the ports that the host should pass to the router, each with its targets, if any.

    A task on another node is reached at its ingress address and the published port, as stock nodes
    expect. A host-mode port keeps its number against a mesh port that is published later.
    """
    mesh: dict[HostPort, list[Target]] = {}
    for overlay in overlays:
        if overlay.network.ingress:
            _add_mesh_ports(overlay, mesh)
    own: dict[HostPort, list[Target]] = {}
    for task in tasks:
        for port in task.ports:
            if port.mode == "host":
                mesh.pop(HostPort(port.protocol, port.published), None)
                key = HostPort(port.protocol, port.published, port.host_address)
                own[key] = [(listening_address(task), port.target)]
    return mesh | own


def _add_mesh_ports(overlay: Overlay, mesh: dict[HostPort, list[Target]]) -> None:
    for endpoint in overlay.local.values():
        for own in endpoint.task.ports:
            if own.mode == "ingress" and own.published:
                mesh[HostPort(own.protocol, own.published)] = []
    for record in overlay.endpoints:
        for port in record.ports:
            mesh[HostPort(port.protocol, port.published)] = []
    for record in overlay.backends():
        local = overlay.local.get(record.ip)
        for port in record.ports:
            mesh[HostPort(port.protocol, port.published)].append(
                (listening_address(local.task), port.target)
                if local
                else (str(record.ip), port.published)
            )


def entry_nodes(overlay: Overlay) -> list[EntryNode]:
    """Return the swarmd peers of the ingress network that are not known to be tasks."""
    if not overlay.network.ingress:
        return []
    tasks = {record.key for record in overlay.endpoints}
    return [
        EntryNode(peer, 1 + int(address) % _ZONES_COUNT)
        for address, peer in overlay.remote.items()
        if peer.record.is_swarmd and peer.record.key not in tasks
    ]
