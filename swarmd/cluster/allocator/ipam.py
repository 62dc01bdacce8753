"""Address arithmetic: the next free subnet, address or number. Holds no state.

Each search starts after the last number given and wraps at the end of the range. So a freed address
is not reused immediately, while packets for its former owner may still arrive.

See docs/reference/behaviour.md#networks.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Collection, Iterable, Sequence
from functools import lru_cache, partial
from ipaddress import (
    IPv4Address,
    IPv4Network,
    IPv6Address,
    IPv6Network,
    collapse_addresses,
    ip_address,
    ip_interface,
    ip_network,
)
from itertools import chain, filterfalse
from operator import attrgetter
from typing import TypeAlias

from msgspec import Struct

Address: TypeAlias = IPv4Address | IPv6Address
Subnet: TypeAlias = IPv4Network | IPv6Network


class CannotAllocate(Exception):
    """An address, subnet, id or port is not available now; the text says why.

    `network_id` is set if the reason is that this network has no addresses itself.
    """

    def __init__(self, text: str, network_id: str = "") -> None:
        super().__init__(text)
        self.network_id = network_id


class Span(Struct, frozen=True):
    """Whole numbers from `first` to `last`, both included; empty when last < first."""

    first: int
    last: int

    def __contains__(self, number: int) -> bool:
        return self.first <= number <= self.last


def next_number(span: Span, after: int, taken: Callable[[int], bool]) -> int | None:
    """The first free number from `after` on, wrapping once; None when all are taken.

    If `after` is outside the span, the search starts at the beginning of the span.
    """
    start = after if after in span else span.first
    numbers = chain(range(start, span.last + 1), range(span.first, min(start, span.last + 1)))
    return next(filterfalse(taken, numbers), None)


def usable(subnet: Subnet) -> Span:
    """The assignable addresses of a subnet.

    These are all but the network address and, in IPv4, the broadcast address.
    """
    first = int(subnet.network_address) + 1
    last = int(subnet.broadcast_address) - (1 if subnet.version == 4 else 0)
    return Span(first, last)


def within(subnet: Subnet, part: Subnet | None) -> Span:
    """The assignable addresses of `subnet`, or only those in its part `part` if that is given."""
    whole = usable(subnet)
    if part is None:
        return whole
    first, last = int(part.network_address), int(part.broadcast_address)
    return Span(max(whole.first, first), min(whole.last, last))


def parse_subnet(text: str) -> Subnet:
    """Read `10.0.0.0/24`; host bits are cut off. Raises CannotAllocate."""
    try:
        return ip_network(text, strict=False)
    except ValueError as error:
        raise CannotAllocate(f"invalid subnet {text}") from error


@lru_cache(maxsize=16_384)
def parse_address(text: str) -> Address | None:
    """Read `10.0.0.2` or `10.0.0.2/24`; None for anything else."""
    try:
        return ip_interface(text).ip if "/" in text else ip_address(text)
    except ValueError:
        return None


@lru_cache(maxsize=16)
def parse_pools(pools: tuple[str, ...]) -> tuple[IPv4Network, ...]:
    """Parse the default pools, such as "10.0.0.0/8". Only IPv4 networks are returned."""
    found = []
    for text in pools:
        try:
            found.append(IPv4Network(text, strict=False))
        except ValueError:
            continue
    return tuple(found)


def free_subnet(
    pools: Sequence[IPv4Network],
    bits: int,
    after: int,
    taken: Callable[[IPv4Network], Iterable[Subnet]],
    avoided: Collection[IPv4Network],
) -> IPv4Network | None:
    """Return the result of `next_subnet`, if possible outside the `avoided` subnets.

    If those leave nothing, the widest of them are ignored first: a VPN may route the whole pool,
    but a narrow subnet is really in use. So no node can keep a network from getting a subnet.
    """
    relevant = {subnet for subnet in avoided if any(map(subnet.overlaps, pools))}

    def obstacles(merged: list[IPv4Network], subnet: IPv4Network) -> list[Subnet]:
        index = bisect_right(merged, subnet.broadcast_address, key=attrgetter("network_address"))
        return [*taken(subnet), *filter(subnet.overlaps, merged[max(index - 1, 0) : index])]

    for length in sorted({subnet.prefixlen for subnet in relevant}):
        merged = sorted(collapse_addresses(s for s in relevant if s.prefixlen >= length))
        if found := next_subnet(pools, bits, after, partial(obstacles, merged)):
            return found
    return next_subnet(pools, bits, after, taken)


def next_subnet(
    pools: Sequence[IPv4Network],
    bits: int,
    after: int,
    overlapping: Callable[[IPv4Network], Iterable[Subnet]],
) -> IPv4Network | None:
    """The first free subnet of prefix length `bits` in the pools, starting after address `after`.

    `after` is the number of an address. The search starts in the pool that contains it and wraps
    from the last pool to the first. `overlapping` returns the taken subnets that overlap a given
    one. The result is None when no subnet is free.
    """
    spans = [Span(int(p.network_address), int(p.broadcast_address)) for p in pools]
    begin = next((index for index, span in enumerate(spans) if after in span), 0)
    size = 1 << (32 - bits)
    for step in range(len(spans) + 1):  # the first pool comes twice: first its rest, then its start
        span = spans[(begin + step) % len(spans)]
        start = _aligned(after + 1 if step == 0 and after in span else span.first, size)
        while start + size - 1 <= span.last:
            block = IPv4Network((start, bits))
            ends = [int(subnet.broadcast_address) for subnet in overlapping(block)]
            if not ends:
                return block
            start = _aligned(max(ends) + 1, size)
    return None


def _aligned(number: int, size: int) -> int:
    return -(-number // size) * size
