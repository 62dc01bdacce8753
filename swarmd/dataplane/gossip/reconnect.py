"""Addresses of managers and lost members, to find the gossip cluster again. No I/O.

These addresses lead a node into the cluster at its start. They also rejoin the halves of a cluster
after a long network failure, when each half has forgotten the nodes of the other.
"""

from __future__ import annotations

from collections.abc import Iterable, Set

from msgspec import Struct

from swarmd.dataplane.gossip import limits
from swarmd.dataplane.gossip.wire import Address


class _Target(Struct):
    try_at: float
    pause_max: float = limits.REJOIN_MAX_SECONDS
    until: float = float("inf")  # when the address is dropped
    growth: float = 2.0  # of the pause
    pause: float = limits.REJOIN_FIRST_SECONDS


class Reconnector:
    """Addresses of other managers, kept always, and of lost nodes, kept for a day."""

    def __init__(self) -> None:
        self._managers: dict[Address, _Target] = {}
        self._nodes: dict[Address, _Target] = {}
        self._check_at = float("-inf")

    def __bool__(self) -> bool:
        return bool(self._managers or self._nodes)

    def replace_managers(self, now: float, addresses: Iterable[Address]) -> None:
        """Replace the addresses of the managers. New ones are contacted immediately."""
        known = self._managers
        self._managers = {address: known.get(address) or _Target(now) for address in addresses}
        self._check_at = max(self._check_at, now)

    def add(self, now: float, address: Address, growth: float = 2.0) -> None:
        """Add the address of a lost node, to contact it again.

        It has failed, or it was in the cluster before our restart. Each pause is `growth` times the
        one before.
        """
        if len(self._nodes) >= limits.LOST_MAX:
            del self._nodes[next(iter(self._nodes))]
        self._nodes[address] = _Target(
            now, limits.LOST_PAUSE_SECONDS, now + limits.LOST_SECONDS, growth
        )
        self._check_at = max(self._check_at, now)

    def forget(self, address: Address) -> bool:
        """Remove the address of a node that is live. Returns True if it was lost."""
        return self._nodes.pop(address, None) is not None

    def wake_at(self) -> float:
        """Return when `due` must be called next; infinity while no address is known."""
        return self._check_at if self else float("inf")

    def due(self, now: float, present: Set[Address]) -> list[Address]:
        """Return the addresses to contact now; `present` are those of the cluster's members.

        The pause before each further attempt grows. Only a few lost nodes are returned at a time,
        because one that answers tells of all others.
        """
        self._check_at = now + limits.REJOIN_FIRST_SECONDS
        self._nodes = {
            address: target
            for address, target in self._nodes.items()
            if now < target.until and address not in present
        }
        for address in present & self._managers.keys():
            self._managers[address] = _Target(now + limits.REJOIN_FIRST_SECONDS)
        late = [item for item in self._nodes.items() if now >= item[1].try_at]
        late = sorted(late, key=lambda item: item[1].try_at)[: limits.REJOIN_NODES]
        late += [item for item in self._managers.items() if now >= item[1].try_at]
        for _, target in late:
            target.try_at = now + target.pause
            target.pause = min(target.growth * target.pause, target.pause_max)
        return list(dict.fromkeys(address for address, _ in late))
