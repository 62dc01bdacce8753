"""Which subnets, addresses, VXLAN ids and ports are in use, according to the stored objects.

`Allocations` is kept up to date from events; `Reservations` adds what one plan of the allocator
takes. It covers networks, nodes, services and tasks, including what a Docker Engine leader gave
them, so that nothing is given twice.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from functools import lru_cache
from ipaddress import IPv4Network, IPv6Network
from typing import Any, TypeAlias

from msgspec import Struct, field

from swarmd import api
from swarmd.cluster.allocator.ipam import (
    Address,
    CannotAllocate,
    Span,
    parse_address,
    parse_subnet,
    usable,
)
from swarmd.cluster.allocator.subnets import Block, Subnets
from swarmd.cluster.model.resources import Port
from swarmd.cluster.model.states import has_ended
from swarmd.cluster.store import Object, View

OVERLAY = "overlay"
VXLAN_OPTION = "com.docker.network.driver.overlay.vxlanid_list"
VXLAN_IDS = Span(4096, (1 << 24) - 1)  # lower ids are VLAN ids, which Windows refuses


NextAddresses: TypeAlias = Mapping[tuple[str, str], int]  # (network, subnet) -> next number to try


class Cursors(Struct, frozen=True):
    """What the allocator remembers between plans: where to search next, and logged failures.

    An empty `Cursors()` is always safe: searches start from the beginning, and failures are logged
    again. `recent` holds the latest changes to `addresses` and overrides it, so that most plans
    need not copy the entries of all networks.
    """

    subnet: int = -1  # last address of the last subnet taken from the pools
    vxlan: int = 0  # next id to try
    port: int = 0  # next published port to try
    addresses: NextAddresses = field(default_factory=dict)
    recent: NextAddresses = field(default_factory=dict)
    failures: Mapping[str, str] = field(default_factory=dict)


class _Claims(Struct, frozen=True):
    """The subnets, addresses, VXLAN ids and ports that one stored object uses."""

    blocks: tuple[tuple[str, Block], ...] = ()
    vxlans: tuple[int, ...] = ()
    addresses: tuple[tuple[str, Address], ...] = ()  # (network id, address)
    ports: tuple[Port, ...] = ()
    uses: tuple[tuple[str, str], ...] = ()  # (node id, network id) of a task's networks
    hosts: tuple[Block, ...] = ()  # a node's own address


_NOTHING = _Claims()


class Allocations:
    """The subnets, addresses, VXLAN ids and ports that stored objects use."""

    def __init__(self) -> None:
        self._claims: dict[tuple[str, str], _Claims] = {}
        self._blocks: dict[str, list[Block]] = {}
        self.subnets = Subnets()
        """The subnets of all networks."""
        self.hosts = Subnets()
        """The addresses of the nodes themselves."""
        self._vxlans: dict[int, int] = {}  # id -> number of networks that use it
        self._addresses: dict[str, dict[int, int]] = {}
        self._ports: dict[Port, int] = {}
        self._uses: dict[str, dict[str, int]] = {}

    @classmethod
    def of(cls, view: View) -> Allocations:
        """Return the subnets, addresses, ids and ports that all stored objects use."""
        allocations = cls()
        for kind in (api.Network, api.Node, api.Service, api.Task):
            held: Iterable[Any] = view.all(kind)
            for obj in held:
                allocations.enter(obj)
        return allocations

    def enter(self, obj: Object) -> bool:
        """Record the addresses, ids and ports that an object uses now, and free its former ones.

        Returns True if it has given up an address.
        """
        claims = _claims_of(obj)
        key = (type(obj).__name__, obj.id)
        before = self._claims.get(key, _NOTHING)
        if claims is before or claims == before:
            return False
        self._count(before, -1)
        self._count(claims, +1)
        if claims == _NOTHING:
            del self._claims[key]
        else:
            self._claims[key] = claims
        return not set(before.addresses).issubset(claims.addresses)

    def release(self, obj: Object) -> bool:
        """Free the addresses, ids and ports that a deleted object used.

        Returns True if it had an address.
        """
        before = self._claims.pop((type(obj).__name__, obj.id), _NOTHING)
        self._count(before, -1)
        return bool(before.addresses)

    def blocks(self, network_id: str) -> list[Block]:
        """The subnets of a network, in the order of its IPAM configs; empty if it has none yet."""
        return self._blocks.get(network_id, [])

    def holds_vxlan(self, number: int) -> bool:
        """True when a network has this VXLAN id."""
        return number in self._vxlans

    def holders(self, network_id: str) -> Mapping[int, int]:
        """The addresses in use on a network, as numbers, each with how many objects use it."""
        return self._addresses.get(network_id, {})

    def usage(self, network_id: str) -> dict[str, tuple[int, int]]:
        """For each subnet of a network: the addresses in use, and those left for tasks.

        As in Docker, a subnet's own address and its broadcast address count as in use.
        """
        held, found = self.holders(network_id), {}
        for block in self.blocks(network_id):
            whole, span = usable(block.subnet), block.span
            reserved = block.subnet.num_addresses - (whole.last - whole.first + 1)
            free = span.last - span.first + 1 - sum(number in span for number in held)
            found[str(block.subnet)] = (
                reserved + sum(number in whole for number in held),
                max(free, 0),
            )
        return found

    def networks_used_on(self, node_id: str) -> list[str]:
        """Ids of the networks that the tasks on a node use."""
        return sorted(self._uses.get(node_id, ()))

    def holds_port(self, port: Port) -> bool:
        """True when a service publishes this port through the routing mesh."""
        return port in self._ports

    def contents(self) -> object:
        """Everything recorded here, in a form that tests can compare."""
        return (
            {id: sorted(map(str, blocks)) for id, blocks in self._blocks.items()},
            self._vxlans,
            self._addresses,
            self._ports,
            self._uses,
            self._claims,
        )

    def _count(self, claims: _Claims, by: int) -> None:
        for network_id, block in claims.blocks:
            blocks = self._blocks.setdefault(network_id, [])
            if by > 0:
                blocks.append(block)
                self.subnets.add(block)
            else:
                blocks.remove(block)
                self.subnets.remove(block)
            if not blocks:
                del self._blocks[network_id]
        for host in claims.hosts:
            (self.hosts.add if by > 0 else self.hosts.remove)(host)
        for number in claims.vxlans:
            _tally(self._vxlans, number, by)
        for network_id, address in claims.addresses:
            _tally_in(self._addresses, network_id, int(address), by)
        for node_id, network_id in claims.uses:
            _tally_in(self._uses, node_id, network_id, by)
        for port in claims.ports:
            _tally(self._ports, port, by)


def is_allocated(network: api.Network) -> bool:
    """True when the network has its subnets and driver state, so that tasks can use it."""
    return network.HasField("driver_state") and network.HasField("ipam")


def is_overlay(network: api.Network) -> bool:
    """True for networks that span nodes."""
    return OVERLAY in (network.driver_state.name, network.spec.driver_config.name)


def vxlan_ids(options: Mapping[str, str]) -> tuple[int, ...]:
    """Return the VXLAN ids in a driver's options. Raises CannotAllocate if one is not valid."""
    text = options.get(VXLAN_OPTION, "")
    try:
        ids = tuple(int(part) for part in text.split(",")) if text else ()
    except ValueError as error:
        raise CannotAllocate(f"invalid vxlan id list {text}") from error
    if any(not 0 <= number <= VXLAN_IDS.last for number in ids):
        raise CannotAllocate(f"vxlan id out of range in {text}")
    return ids


def _claims_of(obj: Object) -> _Claims:
    match obj:
        case api.Task():
            attached = obj.networks or obj.spec.networks
            return _task_claims(obj) if attached and not has_ended(obj) else _NOTHING
        case api.Network():
            return _network_claims(obj) if is_allocated(obj) else _NOTHING
        case api.Node():
            return _Claims(addresses=_attached(obj.attachments), hosts=_hosts(obj.status.addr))
        case api.Service():
            vips = ((vip.network_id, parse_address(vip.addr)) for vip in obj.endpoint.virtual_ips)
            return _Claims(
                addresses=tuple((id, addr) for id, addr in vips if addr is not None),
                ports=tuple(
                    (port.protocol, port.published_port)
                    for port in obj.endpoint.ports
                    if port.publish_mode == api.PortConfig.PublishMode.INGRESS
                ),
            )
        case _:
            return _NOTHING


@lru_cache(maxsize=1024)  # called for every change of a node
def _hosts(text: str) -> tuple[Block, ...]:
    address = parse_address(text) if text else None
    if address is None:
        return ()
    kind = IPv4Network if address.version == 4 else IPv6Network
    return (Block(kind(int(address)), None),)  # an address object would be parsed again


def _task_claims(task: api.Task) -> _Claims:
    # A new task has no networks yet, but if it has a node, that node must be attached first.
    networks = [attachment.network.id for attachment in task.networks] or [
        attachment.target for attachment in task.spec.networks
    ]
    return _Claims(
        addresses=_attached(task.networks),
        uses=tuple((task.node_id, id) for id in networks) if task.node_id else (),
    )


def _network_claims(network: api.Network) -> _Claims:
    blocks, addresses = [], []
    for config in network.ipam.configs:
        try:
            subnet = parse_subnet(config.subnet)
            part = parse_subnet(config.range) if config.range else None
        except CannotAllocate:
            continue  # not a subnet, and not written by an allocator
        blocks.append((network.id, Block(subnet, part)))
        gateway = parse_address(config.gateway)
        if gateway is not None:
            addresses.append((network.id, gateway))
    try:
        vxlans = vxlan_ids(network.driver_state.options)
    except CannotAllocate:
        vxlans = ()
    return _Claims(tuple(blocks), vxlans, tuple(addresses))


def _attached(
    attachments: Iterable[api.NetworkAttachment],
) -> tuple[tuple[str, Address], ...]:
    found = []
    for attachment in attachments:
        for text in attachment.addresses:
            address = parse_address(text)
            if address is not None:
                found.append((attachment.network.id, address))
    return tuple(found)


def _tally_in(groups: dict[str, dict[Any, int]], group: str, key: Any, by: int) -> None:
    counts = groups.setdefault(group, {})
    _tally(counts, key, by)
    if not counts:
        del groups[group]


def _tally(counts: dict[Any, int], key: Any, by: int) -> None:
    left = counts.get(key, 0) + by
    if left:
        counts[key] = left
    else:
        counts.pop(key, None)
