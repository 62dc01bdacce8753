"""`Subnets`: the taken subnets, sorted, so that overlapping ones are found without reading all.

Two subnets overlap only if one contains the other. Subnets that contain a given one are looked up,
one lookup per prefix length in use. Subnets within it are next to each other in the sorted list.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Iterator

from msgspec import Struct

from swarmd.cluster.allocator.ipam import Span, Subnet, within


class Block(Struct, frozen=True):
    """A subnet of a network. `range` limits the addresses that containers may get."""

    subnet: Subnet
    range: Subnet | None

    @property
    def span(self) -> Span:
        """The addresses that containers may get, as numbers."""
        return within(self.subnet, self.range)


class Subnets:
    """The subnets of all networks, sorted. Several networks may have the same subnet."""

    def __init__(self) -> None:
        self._blocks: dict[Subnet, list[Block]] = {}
        self._sorted: dict[int, list[tuple[int, int, Subnet]]] = {4: [], 6: []}  # by IP version
        self._lengths: dict[tuple[int, int], int] = {}  # (version, prefix length) -> subnets

    def add(self, block: Block) -> None:
        """Record a subnet as taken."""
        subnet = block.subnet
        if subnet not in self._blocks:
            self._blocks[subnet] = []
            insort(self._sorted[subnet.version], _place(subnet))
            kind = (subnet.version, subnet.prefixlen)
            self._lengths[kind] = self._lengths.get(kind, 0) + 1
        self._blocks[subnet].append(block)

    def remove(self, block: Block) -> None:
        """Free a subnet that was recorded by `add`."""
        subnet = block.subnet
        self._blocks[subnet].remove(block)
        if not self._blocks[subnet]:
            del self._blocks[subnet]
            places = self._sorted[subnet.version]
            del places[bisect_left(places, _place(subnet))]
            kind = (subnet.version, subnet.prefixlen)
            self._lengths[kind] -= 1
            if not self._lengths[kind]:
                del self._lengths[kind]

    def overlapping(self, subnet: Subnet) -> Iterator[Block]:
        """The recorded subnets that share an address with `subnet`."""
        for version, length in self._lengths:
            if version == subnet.version and length <= subnet.prefixlen:
                yield from self._blocks.get(subnet.supernet(new_prefix=length), ())
        places = self._sorted[subnet.version]
        last = int(subnet.broadcast_address)
        for index in range(bisect_left(places, _place(subnet)), len(places)):
            first, _, inner = places[index]
            if first > last:
                return
            if inner.prefixlen > subnet.prefixlen:
                yield from self._blocks[inner]


def _place(subnet: Subnet) -> tuple[int, int, Subnet]:
    return int(subnet.network_address), subnet.prefixlen, subnet
