"""The scheduler: apply the filters, then the strategy.

Soft conditions are dropped if no node fits.
"""

from __future__ import annotations

from collections.abc import Sequence

from swarmd.base.entropy import Entropy
from swarmd.base.errors import InvalidArgument
from swarmd.classic.scheduler.containerconfig import ContainerConfig
from swarmd.classic.scheduler.errors import NO_NODE, NoNode
from swarmd.classic.scheduler.filters import FILTERS, apply
from swarmd.classic.scheduler.node import Node
from swarmd.classic.scheduler.strategies import OLD_NAMES, STRATEGIES


class ContainerScheduler:
    """Chooses engines for containers: some filters exclude engines, one strategy sorts the rest."""

    def __init__(
        self, entropy: Entropy, strategy: str = "spread", filters: Sequence[str] = tuple(FILTERS)
    ) -> None:
        """`strategy` and `filters` are names, as in options.

        Raises `InvalidArgument` for unknown ones.
        """
        strategy = OLD_NAMES.get(strategy, strategy)
        if strategy not in STRATEGIES:
            raise InvalidArgument("strategy not supported")
        if any(name not in FILTERS for name in filters):
            raise InvalidArgument("filter not supported")
        self.strategy = strategy
        self.filters = tuple(filters)
        self._entropy = entropy

    def select(self, config: ContainerConfig, nodes: Sequence[Node]) -> list[Node]:
        """Return the nodes that may take the container, best first.

        Raises `NoNode` if there are none.
        """
        try:
            return self._round(config, nodes, soft=True)
        except NoNode:
            return self._round(config, nodes, soft=False)

    def _round(self, config: ContainerConfig, nodes: Sequence[Node], *, soft: bool) -> list[Node]:
        chosen = [FILTERS[name] for name in self.filters]
        kept = apply(chosen, config, nodes, soft=soft)
        if not kept:
            raise NoNode(NO_NODE)
        return STRATEGIES[self.strategy](config, kept, self._entropy)
