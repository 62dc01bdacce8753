"""Chooses the manager to connect to: at random, but preferably one that has worked before.

A successful connection raises a manager's weight, a failure lowers it. Each counts as much as all
earlier ones together. A manager whose weight has dropped to zero can still be chosen, but rarely.

See docs/reference/protocol.md#choosing-a-manager.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Iterable
from itertools import islice

from swarmd.base.entropy import Entropy
from swarmd.base.errors import SwarmError
from swarmd.cluster.model.managers import Remote

OBSERVATION = 10
WEIGHT_MAX = 256
# Maximum number of managers accepted from one list, and of characters in an id or address. The rest
# is ignored, because the list must fit into the file that it is written to.
MANAGERS_MAX = 200
CHARACTERS_MAX = 256
_BIAS = 0.001  # gives managers without weight equal chances


class NoRemotes(SwarmError):
    """No manager is known."""

    def __init__(self, text: str = "no remote hosts provided") -> None:
        super().__init__(text)


class Remotes:
    """Known managers and their weights. All methods are synchronous; only one task may use it."""

    def __init__(
        self, known: Iterable[Remote] = (), changed: Callable[[list[Remote]], None] | None = None
    ) -> None:
        """`changed` is called with the sorted list whenever a manager was added or removed."""
        self._weights: dict[Remote, int] = {}
        for remote in known:
            self._observe(remote, OBSERVATION)
        self._changed = changed

    def __len__(self) -> int:
        return len(self._weights)

    def all(self) -> list[Remote]:
        """Return all known managers, sorted."""
        return sorted(self._weights)

    def weights(self) -> dict[Remote, int]:
        """Return a copy of the weights, sorted by manager."""
        return {remote: self._weights[remote] for remote in self.all()}

    def select(self, rng: Entropy, exclude: Collection[str] = ()) -> Remote:
        """Choose a manager at random by weight. Raises `NoRemotes`.

        `exclude`: ids and addresses of managers that must not be chosen.
        """
        eligible = [
            remote
            for remote in self.all()
            if remote.node_id not in exclude and remote.addr not in exclude
        ]
        if not eligible:
            raise NoRemotes
        shares = [max(self._weights[remote], 0) + _BIAS for remote in eligible]
        point = rng.uniform(0, math.fsum(shares))
        for remote, share in zip(eligible, shares, strict=True):
            point -= share
            if point < 0:
                return remote
        return eligible[-1]

    def observe(self, remote: Remote, weight: int) -> None:
        """Update a manager's weight after a success (positive) or a failure (negative).

        An unknown manager is added.
        """
        fresh = remote not in self._weights
        self._observe(remote, weight)
        if fresh:
            self._notify()

    def observe_if_known(self, remote: Remote, weight: int) -> None:
        """Update a manager's weight as `observe` does, unless the manager was removed meanwhile."""
        if remote in self._weights:
            self._observe(remote, weight)

    def add(self, remote: Remote) -> None:
        """Add a manager that another one has named, within the limits of `replace`."""
        self.replace([*self._weights.items(), (remote, OBSERVATION)])

    def remove(self, remote: Remote) -> None:
        """Forget a manager."""
        if self._weights.pop(remote, None) is not None:
            self._notify()

    def replace(self, managers: Iterable[tuple[Remote, int]]) -> None:
        """Replace the known managers by those that a manager has sent, with their weights.

        Entries without an address, or with a very long one, are skipped. If none is left, nothing
        changes, because this node would have no manager to connect to.
        """
        usable = ((remote, weight) for remote, weight in managers if _is_usable(remote))
        wanted = dict(islice(usable, MANAGERS_MAX))
        if not wanted:
            return
        before = self.all()
        for remote, weight in wanted.items():
            self._observe(remote, weight)
        for remote in before:
            if remote not in wanted:
                del self._weights[remote]
        if self.all() != before:
            self._notify()

    def _observe(self, remote: Remote, weight: int) -> None:
        old = self._weights.get(remote, 0)
        self._weights[remote] = _clip(math.ceil((_clip(weight) + old) / 2))

    def _notify(self) -> None:
        if self._changed is not None:
            self._changed(self.all())


def _is_usable(remote: Remote) -> bool:
    return 0 < len(remote.addr) <= CHARACTERS_MAX and len(remote.node_id) <= CHARACTERS_MAX


def _clip(weight: int) -> int:
    return max(-WEIGHT_MAX, min(WEIGHT_MAX, weight))
