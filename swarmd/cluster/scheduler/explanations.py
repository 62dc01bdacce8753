"""The texts that say why a task has no node, and a cache of them."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from swarmd.cluster.scheduler.filters import Demands, Filter, explanation

NO_NODE = "no suitable node"
# Maximum entries in a `RefusalCache`. Beyond it, all are dropped.
REFUSALS_MAX = 20_000


def no_node(filters: Sequence[Filter], rejections: Counter[Filter]) -> str:
    """Return a text like "no suitable node (insufficient resources on 2 nodes)".

    `rejections` counts the nodes that each of the `filters` has refused. The wording is that of
    Docker Engine, unless a volume binds the task: then the text names the volume and the ways out.
    """
    if filters and (binding := filters[0]).advice:
        counted = [(check, rejections[check]) for check in filters[1:] if rejections[check]]
        # The filter of the volume already says why its node is not ready.
        reasons = explanation(item for item in counted if item[0].name != "ready")
        return f"{binding.text}{f' ({reasons})' if reasons else ''}. {binding.advice}"
    reasons = explanation((check, rejections[check]) for check in filters if rejections[check])
    return f"{NO_NODE} ({reasons})" if reasons else NO_NODE


class RefusalCache:
    """Remembers the demands that no node meets, each with the text that says why.

    Without it, every plan would check every node for each service that waits. The scheduler reports
    what has happened, and the cache drops the entries that may have become wrong.
    """

    def __init__(self) -> None:
        self._until_nodes_change: dict[Demands, str] = {}
        self._until_usage_changes: dict[Demands, str] = {}
        self._until_plan_ends: dict[Demands, str] = {}

    def __bool__(self) -> bool:
        """False while nothing is remembered, which is the usual state."""
        return bool(self._until_nodes_change or self._until_usage_changes or self._until_plan_ends)

    def get(self, demands: Demands) -> str | None:
        """Return why no node meets `demands`, or None if the nodes must be checked."""
        if not demands.depends_on_tasks:
            return self._until_nodes_change.get(demands)
        return self._until_usage_changes.get(demands) or self._until_plan_ends.get(demands)

    def add(self, demands: Demands, reason: str, *, tentative: bool) -> None:
        """Remember why no node meets `demands`.

        `tentative` says that the check has counted assignments that are not committed yet.
        """
        if not demands.depends_on_tasks:
            self._until_nodes_change[demands] = reason
        elif tentative:
            self._until_plan_ends[demands] = reason
        else:
            self._until_usage_changes[demands] = reason

    def nodes_changed(self) -> None:
        """Drop all entries, because a node or a volume has changed."""
        self._until_nodes_change.clear()
        self._until_usage_changes.clear()

    def usage_changed(self) -> None:
        """Drop the entries that depend on tasks, because a task has taken or left a node."""
        self._until_usage_changes.clear()

    def plan_ended(self) -> None:
        """Drop the tentative entries, and all others if there are too many."""
        self._until_plan_ends.clear()
        if len(self._until_nodes_change) + len(self._until_usage_changes) > REFUSALS_MAX:
            self.nodes_changed()
