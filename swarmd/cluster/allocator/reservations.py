"""The subnets, addresses, VXLAN ids and ports that one plan of the allocator takes."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from functools import partial
from ipaddress import IPv4Network

from msgspec import Struct

from swarmd import api
from swarmd.cluster.allocator.allocations import VXLAN_IDS, Allocations, Cursors
from swarmd.cluster.allocator.ipam import (
    Address,
    CannotAllocate,
    Span,
    Subnet,
    free_subnet,
    next_number,
)
from swarmd.cluster.allocator.subnets import Block, Subnets
from swarmd.cluster.model.resources import Port
from swarmd.cluster.model.states import NO_ADDRESS

# Range of the published ports that are chosen for services that name none.
PORTS = Span(30_000, 32_767)
# Highest port number. A service that asks for a higher published port gets no endpoint.
PORT_MAX = 65_535
# Maximum entries in `Cursors.recent`. At the limit they are moved to `Cursors.addresses`, and the
# entries of deleted networks are dropped.
RECENT_MAX = 256


class AddressPools(Struct, frozen=True):
    """Where the subnets of networks that name none come from."""

    subnets: Sequence[IPv4Network]
    bits: int  # the prefix length of the subnets that are cut from them
    avoided: Collection[IPv4Network] = ()  # in use on nodes, so given out last


class Reservations:
    """What is in use while the allocator makes a plan, so that nothing is given twice.

    This is what stored objects use (the `Allocations`) and what the plan has taken so far.
    """

    def __init__(self, allocations: Allocations, cursors: Cursors) -> None:
        self._allocations = allocations
        self._subnet = cursors.subnet
        self._vxlan = cursors.vxlan
        self._positions = cursors.addresses
        self._recent = dict(cursors.recent)
        self._networks: set[str] = set()  # networks that got subnets in this plan
        self._subnets = Subnets()
        self._vxlans: set[int] = set()
        self._addresses: dict[str, set[int]] = {}  # by network id
        self._full: set[tuple[str, str]] = set()  # no free address; nothing is freed during a plan
        self._port = cursors.port
        self._ports: set[Port] = set()
        self._undo: list[Callable[[], object]] = []  # one function for each thing taken

    def cursors(self, failures: Mapping[str, str]) -> Cursors:
        """Return what the allocator remembers for its next plan.

        The result has the positions at which the searches for free subnets, addresses, ids and
        ports continue. It also has `failures`: the reason for each object without an address, so
        that it is logged only once.
        """
        positions, recent = self._positions, self._recent
        if len(recent) > RECENT_MAX:
            positions = {
                key: number
                for key, number in {**positions, **recent}.items()
                if key[0] in self._networks or self._allocations.blocks(key[0])
            }
            recent = {}
        return Cursors(self._subnet, self._vxlan, self._port, positions, recent, dict(failures))

    def pool_subnet(self, pools: AddressPools, bits: int) -> IPv4Network:
        """Return the next free subnet with prefix length `bits` from `pools`, without taking it.

        Subnets that contain a node's own address are left out: containers could not reach the node.
        Raises `CannotAllocate` if no subnet is free.
        """
        hosts = self._allocations.hosts
        subnet = free_subnet(
            pools.subnets,
            bits,
            self._subnet,
            lambda subnet: [
                block.subnet
                for blocks in (self._overlapping(subnet), hosts.overlapping(subnet))
                for block in blocks
            ],
            pools.avoided,
        )
        if subnet is None:
            raise CannotAllocate(
                "could not find an available, non-overlapping address pool among the defaults"
            )
        self._undo.append(partial(setattr, self, "_subnet", self._subnet))
        self._subnet = int(subnet.broadcast_address)
        return subnet

    def take_block(self, network_id: str, block: Block) -> None:
        """Take a subnet for a network. Raises CannotAllocate when it overlaps another network's.

        A subnet with a range may be shared with networks that have exactly this subnet and another
        range.
        """
        clashes = []
        for other in self._overlapping(block.subnet):
            shared = block.subnet == other.subnet and block.range is not None
            if not shared or block.range == other.range:
                clashes.append(other.subnet)
        if clashes:  # name the lowest, so that the text does not depend on the order of events
            raise CannotAllocate(f"subnet {block.subnet} overlaps with {min(clashes)}")
        self._networks.add(network_id)
        self._subnets.add(block)
        self._undo.append(partial(self._networks.discard, network_id))
        self._undo.append(partial(self._subnets.remove, block))

    def take_address(self, network_id: str, block: Block, wanted: Address | None = None) -> Address:
        """Take the address `wanted` for a container, or the next free one of `block` if it is None.

        Returns the address. Raises CannotAllocate if `wanted`, or every address, is in use.
        """
        held, assigned = self._allocations.holders(network_id), self._addresses.get(network_id, ())

        def is_taken(number: int) -> bool:
            return number in held or number in assigned

        if wanted is not None:
            if int(wanted) not in block.span or wanted.version != block.subnet.version:
                raise CannotAllocate(f"address {wanted} is not available in {block.subnet}")
            if is_taken(int(wanted)):
                raise CannotAllocate(f"address {wanted} is already in use")
            self._assign_address(network_id, int(wanted))
            return wanted
        key = (network_id, str(block.subnet))
        taken = is_taken if assigned else held.__contains__  # a full subnet is searched much faster
        number = None if key in self._full else next_number(block.span, self._next(key), taken)
        if number is None:
            self._full.add(key)
            raise CannotAllocate(f"no address is left in {block.subnet}")
        self._undo.append(partial(self._recent.__setitem__, key, self._next(key)))
        self._recent[key] = number + 1
        self._assign_address(network_id, number)
        return type(block.subnet.network_address)(number)

    def take_vxlan(self, wanted: int | None = None) -> int:
        """Take the VXLAN id `wanted`, or the next free one if it is None. Returns the id.

        Raises CannotAllocate if `wanted`, or every id, is in use.
        """
        if wanted is not None:
            if self._is_vxlan_taken(wanted):
                raise CannotAllocate(f"vxlan id {wanted} is already in use")
            self._vxlans.add(wanted)
            self._undo.append(partial(self._vxlans.discard, wanted))
            return wanted
        number = next_number(VXLAN_IDS, self._vxlan, self._is_vxlan_taken)
        if number is None:
            raise CannotAllocate("no vxlan id is left")
        self._undo.append(partial(setattr, self, "_vxlan", self._vxlan))
        self._undo.append(partial(self._vxlans.discard, number))
        self._vxlan = number + 1
        self._vxlans.add(number)
        return number

    def take_port(self, protocol: int, wanted: int = 0) -> int:
        """Take the published port `wanted`, or the next free one if it is 0. Returns the port.

        Raises CannotAllocate if `wanted`, or every port, is in use, or if `wanted` is too high.
        """
        if wanted > PORT_MAX:
            raise CannotAllocate(f"published port {wanted} is not in the range 1 to {PORT_MAX}")
        number: int | None = wanted
        if not wanted:
            number = next_number(
                PORTS, self._port, lambda candidate: self._is_port_taken(protocol, candidate)
            )
            if number is None:
                raise CannotAllocate(f"no port from {PORTS.first} to {PORTS.last} is left")
            self._undo.append(partial(setattr, self, "_port", self._port))
            self._port = number + 1
        elif self._is_port_taken(protocol, wanted):
            raise CannotAllocate(f"port {wanted} is already in use")
        assert number is not None
        self._ports.add((protocol, number))
        self._undo.append(partial(self._ports.discard, (protocol, number)))
        return number

    def block_of(self, network_id: str, address: Address) -> Block | None:
        """Return the subnet of a network that contains `address`, or None."""
        blocks = self._allocations.blocks(network_id)
        return next((block for block in blocks if address in block.subnet), None)

    def any_address(self, network: api.Network) -> str:
        """Take a free address in a network. Returns it with its prefix length: `10.0.0.2/24`.

        Raises CannotAllocate when the network has no free address.
        """
        blocks = self._allocations.blocks(network.id)
        for block in sorted(blocks, key=lambda block: block.subnet.version):
            try:
                address = self.take_address(network.id, block)
            except CannotAllocate:
                continue
            return f"{address}/{block.subnet.prefixlen}"
        raise CannotAllocate(NO_ADDRESS + network.spec.annotations.name)

    def free_addresses(self, network_id: str) -> int:
        """Return about how many IPv4 addresses of a network are free."""
        blocks = self._allocations.blocks(network_id)
        size = sum(b.span.last - b.span.first + 1 for b in blocks if b.subnet.version == 4)
        taken = self._allocations.holders(network_id), self._addresses.get(network_id, ())
        return size - sum(map(len, taken))

    def mark(self) -> int:
        """Return a savepoint for the reservations made so far. `undo_to` rolls back to it."""
        return len(self._undo)

    def undo_to(self, mark: int) -> None:
        """Give back everything that was taken since `mark()` returned this number."""
        while len(self._undo) > mark:
            self._undo.pop()()
        self._full.clear()

    def _next(self, key: tuple[str, str]) -> int:
        return self._recent.get(key, self._positions.get(key, 0))

    def _overlapping(self, subnet: Subnet) -> Iterator[Block]:
        yield from self._allocations.subnets.overlapping(subnet)
        yield from self._subnets.overlapping(subnet)

    def _assign_address(self, network_id: str, number: int) -> None:
        assigned = self._addresses.setdefault(network_id, set())
        assigned.add(number)
        self._undo.append(partial(assigned.discard, number))

    def _is_vxlan_taken(self, number: int) -> bool:
        return number in self._vxlans or self._allocations.holds_vxlan(number)

    def _is_port_taken(self, protocol: int, number: int) -> bool:
        return (protocol, number) in self._ports or self._allocations.holds_port((protocol, number))
