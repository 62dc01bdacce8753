"""The resources of a node, and what its tasks reserve."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TypeAlias

from swarmd import api

Port: TypeAlias = tuple[int, int]  # protocol, number
HostPort: TypeAlias = tuple[int, int, str]  # protocol, number, address or "" for all


class Free:
    """The resources of a node that no task has reserved.

    Generic resources are counted (`gpu=4`) or named (`gpu=a, gpu=b`). A task always reserves a
    number of them. If they are named, it gets the first free ones.
    """

    __slots__ = ("_counts", "_names", "cpus", "memory")

    def __init__(self, total: api.Resources) -> None:
        self.cpus = total.nano_cpus
        self.memory = total.memory_bytes
        self._counts: dict[str, int] = {}
        self._names: dict[str, list[str]] = {}
        self._change(total.generic, +1)

    def fits(self, wanted: api.Resources) -> bool:
        """True when the wanted resources are free."""
        return (
            wanted.nano_cpus <= self.cpus
            and wanted.memory_bytes <= self.memory
            and all(self._has(item.discrete_resource_spec) for item in wanted.generic)
        )

    def pick(self, wanted: api.Resources) -> list[api.GenericResource]:
        """Return the generic resources that a task with these reservations would get."""
        picked = []
        for item in wanted.generic:
            kind, count = item.discrete_resource_spec.kind, item.discrete_resource_spec.value
            for name in self._names.get(kind, [])[:count]:
                named = api.NamedGenericResource(kind=kind, value=name)
                picked.append(api.GenericResource(named_resource_spec=named))
            if kind not in self._names:
                picked.append(item)
        return picked

    def take(self, task: api.Task) -> None:
        """Subtract what a task on this node has reserved."""
        self._count(task, -1)

    def release(self, task: api.Task) -> None:
        """Add what a task on this node had reserved, because the task no longer needs it."""
        self._count(task, +1)

    def _count(self, task: api.Task, by: int) -> None:
        wanted = task.spec.resources.reservations
        self.cpus += by * wanted.nano_cpus
        self.memory += by * wanted.memory_bytes
        if generic := task.assigned_generic_resources:
            self._change(generic, by)

    def _has(self, wanted: api.DiscreteGenericResource) -> bool:
        left = self._counts.get(wanted.kind, 0) + len(self._names.get(wanted.kind, ()))
        return wanted.value <= left

    def _change(self, items: Iterable[api.GenericResource], by: int) -> None:
        grown = set()
        for item in items:
            if item.HasField("named_resource_spec"):
                named = item.named_resource_spec
                names = self._names.setdefault(named.kind, [])
                if by > 0:
                    names.append(named.value)
                    grown.add(named.kind)
                elif named.value in names:
                    names.remove(named.value)
            else:
                counted = item.discrete_resource_spec
                self._counts[counted.kind] = self._counts.get(counted.kind, 0) + by * counted.value
        for kind in grown:
            self._names[kind].sort()
