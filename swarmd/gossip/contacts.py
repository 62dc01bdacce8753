"""Addresses of managers and lost members, to find the gossip ring again. No I/O.

These addresses lead a node into the ring at its start. They also rejoin the halves of a ring after
a long network failure, when each half has forgotten the nodes of the other.
"""

from __future__ import annotations

from collections.abc import Iterable, Set

from msgspec import Struct

from swarmd.gossip import limits
from swarmd.gossip.wire import Address


class _Contact(Struct):
    try_at: float
    pause_max: float = limits.REJOIN_SECONDS_MAX
    until: float = float("inf")  # when the address is dropped
    pause: float = limits.REJOIN_SECONDS_FIRST


class Contacts:
    """Addresses of other managers, kept always, and of lost nodes, kept for a day."""

    def __init__(self) -> None:
        self._managers: dict[Address, _Contact] = {}
        self._nodes: dict[Address, _Contact] = {}
        self._look_at = float("-inf")

    def replace_managers(self, now: float, addresses: Iterable[Address]) -> None:
        """Replace the addresses of the managers. New ones are contacted immediately."""
        known = self._managers
        self._managers = {one: known.get(one) or _Contact(now) for one in addresses}
        self._look_at = max(self._look_at, now)

    def look_for(self, now: float, address: Address) -> None:
        """Add the address of a lost node, to contact it again.

        It has failed, or it was in the ring before our restart.
        """
        if len(self._nodes) >= limits.lost_max:
            del self._nodes[next(iter(self._nodes))]
        self._nodes[address] = _Contact(now, limits.LOST_PAUSE_SECONDS, now + limits.LOST_SECONDS)
        self._look_at = max(self._look_at, now)

    def forget(self, address: Address) -> None:
        """Remove the address of a lost node, because it has returned."""
        self._nodes.pop(address, None)

    def wake_at(self) -> float:
        """Return when `due` must be called next; infinity while no address is known."""
        return self._look_at if self._managers or self._nodes else float("inf")

    def due(self, now: float, present: Set[Address]) -> list[Address]:
        """Return the addresses to contact now; `present` are those of the ring's members.

        The pause before each further attempt doubles. Only a few lost nodes are returned at a time,
        because one that answers tells of all others.
        """
        self._look_at = now + limits.REJOIN_SECONDS_FIRST
        self._nodes = {
            address: one
            for address, one in self._nodes.items()
            if now < one.until and address not in present
        }
        for address in present & self._managers.keys():
            self._managers[address] = _Contact(now + limits.REJOIN_SECONDS_FIRST)
        late = [item for item in self._nodes.items() if now >= item[1].try_at]
        late = late[: limits.REJOIN_NODES]
        late += [item for item in self._managers.items() if now >= item[1].try_at]
        for _, one in late:
            one.try_at = now + one.pause
            one.pause = min(2 * one.pause, one.pause_max)
        return list(dict.fromkeys(address for address, _ in late))
