"""Chooses nodes for a group of equal tasks, one after the other.

The nodes are the leaves of a tree with one level for each placement preference; without preferences
there is only the root. The next task goes to the branch with the fewest tasks of the service and,
within it, to the node that ranks first. So the branches of each level get equal numbers of tasks.
Choosing costs the depth of the tree and a heap operation, not a search through all nodes.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from heapq import heapify, heappop, heappush
from typing import TypeAlias

from swarmd import api
from swarmd.cluster.scheduler.nodes import Joined, NodeInfo

Rank: TypeAlias = tuple[int, int, bool, int, Joined]
Ranker: TypeAlias = Callable[[NodeInfo], Rank]

_PREFIXES = ("node.labels.", "engine.labels.")
# Each level is a recursive call. The control API refuses more, but a SwarmKit manager stores them.
LEVELS_MAX = 32


def levels_of(placement: api.Placement) -> list[str]:
    """The node labels over which a service's tasks are spread, from its placement preferences.

    Preferences that name no label are ignored, as in SwarmKit. The case of `node.labels.` does
    not matter, but that of the label does. Only the first `LEVELS_MAX` count.
    """
    found = []
    for preference in placement.preferences:
        descriptor = preference.spread.spread_descriptor
        for prefix in _PREFIXES:
            if descriptor.lower().startswith(prefix) and len(descriptor) > len(prefix):
                found.append(prefix + descriptor[len(prefix) :])
    return found[:LEVELS_MAX]


class Spread:
    """Chooses a node for each of several equal tasks, so that they are spread as preferred.

    It is a tree: nodes with different values of the first label are in different branches.
    """

    __slots__ = ("_branches", "_heap", "_levels", "_ranker", "_tasks")

    def __init__(
        self,
        nodes: Sequence[NodeInfo],
        levels: Sequence[str],
        ranker: Ranker,
        tasks_of: Callable[[NodeInfo], int],
    ) -> None:
        """Prepare to choose among `nodes`, spread over the values of the labels `levels`.

        Among nodes with equal labels, the one that `ranker` ranks lowest is next. `tasks_of`
        returns how many tasks of the service a node has already.
        """
        self._levels = levels
        self._ranker = ranker
        self._tasks = sum(map(tasks_of, nodes))
        self._heap: list[tuple[Rank, NodeInfo]] = []
        self._branches: list[tuple[int, str, Spread]] = []
        if not levels:
            self._heap = [(ranker(info), info) for info in nodes]
            heapify(self._heap)
            return
        groups: dict[str, list[NodeInfo]] = {}
        for info in nodes:
            groups.setdefault(label_of(info.node, levels[0]), []).append(info)
        for label, members in groups.items():
            branch = Spread(members, levels[1:], ranker, tasks_of)
            heappush(self._branches, (branch._tasks, label, branch))

    def pick(self) -> NodeInfo | None:
        """Remove and return the node for the next task; None if there is none.

        If the node can take another task after that, `reinsert` adds it again.
        """
        if self._heap:
            return heappop(self._heap)[1]
        skipped = []
        found = None
        while self._branches and found is None:
            tasks, label, branch = heappop(self._branches)
            found = branch.pick()
            if found is not None:
                skipped.append((tasks + 1, label, branch))
        for item in skipped:
            heappush(self._branches, item)
        return found

    def reinsert(self, info: NodeInfo) -> None:
        """Add a node again that `pick` has returned, because it can take another task."""
        if not self._levels:
            heappush(self._heap, (self._ranker(info), info))
            return
        label = label_of(info.node, self._levels[0])
        next(branch for _, name, branch in self._branches if name == label).reinsert(info)


def label_of(node: api.Node, descriptor: str) -> str:
    """The value of the label that `descriptor` names; empty if the node has none."""
    if descriptor.startswith(_PREFIXES[0]):
        return node.spec.annotations.labels.get(descriptor.removeprefix(_PREFIXES[0]), "")
    return node.description.engine.labels.get(descriptor.removeprefix(_PREFIXES[1]), "")
