"""Which backends stand behind each virtual IP and each published port. No I/O."""

from __future__ import annotations

import zlib
from collections.abc import Iterable, Mapping
from ipaddress import IPv4Address, IPv6Address, ip_address

from msgspec import Struct

from swarmd.dataplane.plan.layout import Layout
from swarmd.dataplane.plan.topology import Overlay, RemotePeer
from swarmd.dataplane.protocol import IngressPort, Port, Subnet, TaskConfig, Transport

_ZONES_COUNT = 65535
_PORTS_COUNT = 65535
_ANY_IPV4, _ANY_IPV6 = IPv4Address(0), IPv6Address(0)


class HostPort(Struct, frozen=True):
    """A port of the host. Without an address it is on all addresses, of IPv4 and of IPv6."""

    protocol: Transport
    number: int
    address: IPv4Address | IPv6Address | None = None

    @classmethod
    def of(cls, port: Port | IngressPort) -> HostPort:
        """Return the port of the host on which a task's port is published."""
        address = ip_address(port.host_address) if port.host_address else None
        return cls(port.protocol, port.published, address)

    def __str__(self) -> str:
        host = f"[{self.address}]" if isinstance(self.address, IPv6Address) else self.address
        return f"{f'{host}:' if host else ''}{self.number}/{self.protocol}"

    def _in_family(self, address: IPv4Address | IPv6Address) -> HostPort | None:
        if self.address is None:
            return HostPort(self.protocol, self.number, address)
        return self if self.address.version == address.version else None

    @property
    def ipv4(self) -> HostPort | None:
        """Return the part that the firewall translates, which has an address."""
        return self._in_family(_ANY_IPV4)

    @property
    def ipv6(self) -> HostPort | None:
        """Return the part that the proxy serves, which has an address."""
        return self._in_family(_ANY_IPV6)

    def overlaps(self, other: HostPort) -> bool:
        """True if a packet could be meant for both ports."""
        if (self.protocol, self.number) != (other.protocol, other.number):
            return False
        ours, theirs = self.address, other.address
        if ours is None or theirs is None or ours == theirs:
            return True
        return ours.version == theirs.version and (ours.is_unspecified or theirs.is_unspecified)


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
        return entry_mark(self.peer.record.ip)


def entry_mark(address: IPv4Address) -> int:
    """Return `EntryNode.mark` of the node that has this address in the ingress network."""
    return _ZONES_COUNT + _zone(address)


def _zone(address: IPv4Address) -> int:
    return 1 + int(address) % _ZONES_COUNT


def listening_address(task: TaskConfig) -> str:
    """Return the container's address to which its published ports lead."""
    return str(task.connected[0].address)


def virtual_services(overlay: Overlay) -> dict[IPv4Address, VirtualService]:
    """Return the virtual IPs of a network. The ingress network has none that anything uses."""
    found: dict[IPv4Address, VirtualService] = {}
    if overlay.network.ingress:
        return found
    recorded = (record.virtual_ip for record in overlay.endpoints)
    for address in (*overlay.virtual_ips, *recorded):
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

    A task on another node is reached at its ingress address and the published port, as Docker
    Engine nodes expect. No two of the ports overlap. A host-mode port keeps its place against a
    mesh port that is published later, and during an update a narrower mesh port wins over a wider
    one.
    """
    mesh: dict[HostPort, list[Target]] = {}
    for overlay in overlays:
        if overlay.network.ingress:
            _add_mesh_ports(overlay, mesh)
    own = {
        HostPort.of(port): [(listening_address(task), port.target)]
        for task in tasks
        for port in task.ports
        if port.mode == "host"
    }
    found: dict[HostPort, list[Target]] = {}
    by_number: dict[int, list[HostPort]] = {}
    for port, targets in (*own.items(), *sorted(mesh.items(), key=lambda item: _width(item[0]))):
        rivals = by_number.setdefault(port.number, [])
        if not any(map(port.overlaps, rivals)):
            rivals.append(port)
            found[port] = targets
    return found


def _width(port: HostPort) -> int:
    return 2 if port.address is None else int(port.address.is_unspecified)


def bound_numbers(ports: Iterable[HostPort], former: Mapping[str, int]) -> dict[str, int]:
    """Return a number at the router's bound address for each port with an address, by `str(port)`.

    The router does not see which address was asked, and one number may be published on several.
    `former` has the numbers that the kernel may still hold. The host's rules and the router's do
    not change at the same moment, so a port keeps its number and no other port gets one of them.
    """
    numbers, taken = {}, set(former.values())
    for name in sorted(str(port) for port in ports if port.address is not None):
        first = zlib.crc32(name.encode())
        candidates = (1 + (first + step) % _PORTS_COUNT for step in range(_PORTS_COUNT))
        if number := former.get(name) or next((n for n in candidates if n not in taken), 0):
            numbers[name] = number
            taken.add(number)
    return numbers


def router_ports(
    layout: Layout, ports: Iterable[HostPort], numbers: Mapping[str, int]
) -> dict[HostPort, Target]:
    """Return where the host passes each published port; `numbers` are from `bound_numbers`.

    Each value is an (address, port) of the router. A port that is bound to one address is omitted
    until `numbers` has an entry for it.
    """
    found = {}
    for port in ports:
        if port.address is None:
            found[port] = str(layout.router_address), port.number
        elif number := numbers.get(str(port)):
            found[port] = str(layout.bound_address), number
    return found


def _add_mesh_ports(overlay: Overlay, mesh: dict[HostPort, list[Target]]) -> None:
    for endpoint in overlay.local.values():
        for own in endpoint.task.ports:
            if own.mode == "ingress" and own.published:
                mesh[HostPort.of(own)] = []
    for record in overlay.endpoints:
        for port in record.ports:
            mesh[HostPort.of(port)] = []
    for record in overlay.backends():
        local = overlay.local.get(record.ip)
        for port in record.ports:
            mesh[HostPort.of(port)].append(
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
        EntryNode(peer, _zone(address))
        for address, peer in overlay.remote.items()
        if peer.record.is_swarmd and peer.record.key not in tasks
    ]
