"""Computes the fewest moves that give services the spread which the scheduler would choose.

The scheduler spreads a service's tasks evenly over the branches of each placement preference, and
over the nodes within each branch, as far as capacity allows. Leftover tasks go to the least busy
nodes. This module distributes the tasks again by the same rules, and breaks ties in favour of nodes
that already have a task. The moves are the difference between the two distributions.

All services are first spread without regard to how busy the nodes are. Only then are leftover tasks
moved from busy nodes to idle ones, which avoids redundant moves.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterator, Sequence
from itertools import count, islice
from typing import NamedTuple, TypeAlias

from msgspec import Struct

from swarmd import api
from swarmd.cluster.scheduler.csi import Volumes
from swarmd.cluster.scheduler.filters import demands_of, filters_for, first_failing_filter
from swarmd.cluster.scheduler.nodes import NodeInfo, Occupancy
from swarmd.cluster.scheduler.spread import label_of, levels_of
from swarmd.cluster.store import View

# One service's moves can make room for another's, so nodes are levelled several times.
LEVELLING_PASSES_MAX = 5
# The filters whose result depends on the tasks of a node.
_CAPACITY_FILTERS = frozenset({"resources", "ports", "replicas", "volumes"})

# A node's sort key in one round. The last item is its index in `_Balancer.nodes`.
_Pick: TypeAlias = tuple[bool, int, int, int]


class Placement(Struct, frozen=True):
    """Where the tasks of one service are."""

    example: api.Task
    """A representative task: all tasks of the placement have the same requirements."""
    movable: Sequence[api.Task]
    fixed: Sequence[str] = ()
    """The node id of each task that may not move. A task that is moving counts at its target."""
    targets: Collection[str] | None = None
    """The ids of the only nodes that may get further tasks; None for all."""


class Relocation(NamedTuple):
    """A task, and the id of the node where its replacement should run."""

    task: api.Task
    target: str


def plan_moves(view: View, placements: Sequence[Placement]) -> list[list[Relocation]]:
    """Return the moves for each of `placements`, those to the emptiest nodes first.

    Tasks on nodes that could get no task of their service neither move nor count. No move needs the
    room that another one frees, so they can be made in any order.
    """
    balancer = _Balancer(view)
    services = [_Service(balancer, placement) for placement in placements]
    for service in services:
        if not service.is_surely_spread():
            service.distribute(level=False)
    for number in range(LEVELLING_PASSES_MAX):
        # At first only nodes above the mean give up tasks: others would have to get some back.
        due = (service for service in services if service.may_level(above_mean=not number))
        if not sum(service.distribute(level=True) for service in due) and number:
            break
    return [service.moves() for service in services]


class _Balancer:
    """The nodes, oldest first, and the number of tasks that each has after the moves so far."""

    def __init__(self, view: View) -> None:
        self.nodes = sorted(Occupancy(view).nodes.values(), key=lambda info: info.joined)
        self.index = {info.node.id: at for at, info in enumerate(self.nodes)}
        self.load = [info.active for info in self.nodes]
        self.volumes = Volumes(view)
        self._suitable: dict[object, dict[int, None]] = {}
        self._labels: dict[str, list[str]] = {}

    def labels(self, level: str) -> list[str]:
        """Return each node's value of the label that a placement preference names."""
        if level not in self._labels:
            self._labels[level] = [label_of(info.node, level) for info in self.nodes]
        return self._labels[level]

    def suitable(self, task: api.Task) -> dict[int, None]:
        """Return the nodes that could run `task` if they were empty, as an ordered set."""
        key = demands_of(task)._replace(reservations=b"", ports=(), max_replicas=None)
        if key not in self._suitable:
            filters = [
                node_filter
                for node_filter in filters_for(task, self.volumes)
                if node_filter.name not in _CAPACITY_FILTERS
            ]
            self._suitable[key] = {
                at: None
                for at, info in enumerate(self.nodes)
                if first_failing_filter(filters, info) is None
            }
        return self._suitable[key]


class _Service:
    """The tasks of one service by node: those that it has, and those that it should have."""

    def __init__(self, balancer: _Balancer, placement: Placement) -> None:
        self._balancer = balancer
        self._example = placement.example
        self._levels = levels_of(placement.example.spec.placement)
        self._nodes = nodes = balancer.suitable(placement.example)
        self._targets = None if placement.targets is None else frozenset(placement.targets)
        filters = filters_for(placement.example, balancer.volumes)
        self._capacity_filters = [
            node_filter for node_filter in filters if node_filter.name in _CAPACITY_FILTERS
        ]
        self._reserved: defaultdict[int, list[str]] = defaultdict(list)
        index = balancer.index
        self._fixed = Counter(at for id in placement.fixed if (at := index.get(id, -1)) in nodes)
        self._movable: defaultdict[int, list[api.Task]] = defaultdict(list)
        self._has = self._fixed.copy()
        for task in placement.movable:
            if (at := index.get(task.node_id, -1)) in nodes:
                self._movable[at].append(task)
                self._has[at] += 1
        self._wanted = self._has
        self._order: list[int] = []
        if placement.fixed:
            self._count_moves_under_way()

    def _count_moves_under_way(self) -> None:
        for at in self._nodes:
            counted = self._balancer.nodes[at].by_service.get(self._example.service_id, 0)
            self._balancer.load[at] += self._has[at] - counted
            for number in range(counted, self._has[at] if self._capacity_filters else 0):
                self._occupy(self._balancer.nodes[at], f"coming {number}")

    def is_surely_spread(self) -> bool:
        """A cheap test for small services: no node has two tasks, and there is no preference."""
        return not self._levels and max(self._has.values(), default=0) <= 1

    def may_level(self, *, above_mean: bool) -> bool:
        """True if a node of the service has two tasks more than another one that suits it.

        With `above_mean`, it must also have at least one more than the mean of those.
        """
        if not self._wanted:
            return False
        load = self._balancer.load
        loads = load if len(self._nodes) == len(load) else [load[at] for at in self._nodes]
        most = max(load[at] for at in self._wanted)
        return most > min(loads) + 1 and (not above_mean or (most - 1) * len(loads) >= sum(loads))

    def distribute(self, *, level: bool) -> bool:
        """Choose the nodes of all tasks anew. Returns whether the result is kept.

        With `level`, a less busy node comes before one that has a task already, and the result is
        kept only if it leaves the nodes more evenly loaded.
        """
        load, before = self._balancer.load, self._wanted
        has, fixed = self._has.get, self._fixed.get
        for at, number in before.items():
            load[at] -= number

        def ranked(nodes: Sequence[int], nth: int) -> list[_Pick]:
            if level:
                return [(nth >= fixed(at, 0), load[at], nth >= has(at, 0), at) for at in nodes]
            return [(nth >= fixed(at, 0), nth >= has(at, 0), load[at], at) for at in nodes]

        picks = self._picks(list(self._nodes), self._levels, ranked)
        order = [pick[-1] for pick in islice(picks, self._has.total())]
        wanted = Counter(order)
        if not level or _unevenness(load, wanted) < _unevenness(load, before):
            self._order, self._wanted = order, wanted
        for at, number in self._wanted.items():
            load[at] += number
        for at, ids in self._reserved.items():
            while len(ids) > max(0, self._wanted[at] - self._has[at]):
                self._balancer.nodes[at].drop(ids.pop())
        return self._wanted is not before

    def _picks(
        self,
        nodes: list[int],
        levels: Sequence[str],
        ranked: Callable[[Sequence[int], int], list[_Pick]],
    ) -> Iterator[_Pick]:
        """Yield a node for one task after the other, in rounds that give each branch one task."""
        if not levels:
            for nth in count():
                picks, nodes = sorted(ranked(nodes, nth)), []
                for pick in picks:
                    if self._reserve(pick[-1], nth):
                        nodes.append(pick[-1])
                        yield pick
                if not nodes:
                    return
        groups: defaultdict[str, list[int]] = defaultdict(list)
        labels = self._balancer.labels(levels[0])
        for at in nodes:
            groups[labels[at]].append(at)
        branches = [self._picks(members, levels[1:], ranked) for members in groups.values()]
        while picks := sorted(pick for branch in branches for pick in islice(branch, 1)):
            yield from picks

    def _reserve(self, at: int, nth: int) -> bool:
        """Whether a node can have more than `nth` tasks of the service. The room is reserved."""
        info = self._balancer.nodes[at]
        if self._targets is not None and info.node.id not in self._targets:
            return nth < self._has[at]
        if not self._capacity_filters or nth < self._has[at] + len(self._reserved[at]):
            return True
        if first_failing_filter(self._capacity_filters, info) is not None:
            return False
        self._reserved[at].append(self._occupy(info, str(nth)))
        return True

    def _occupy(self, info: NodeInfo, name: str) -> str:
        """Count one more task of the service on a node, and return the id made for it."""
        example = self._example
        task = api.Task(id=f"{example.service_id} {name}", service_id=example.service_id)
        task.status.state = task.desired_state = api.TaskState.RUNNING
        wanted = example.spec.resources.reservations
        task.spec.resources.reservations.CopyFrom(wanted)
        task.endpoint.ports.extend(example.endpoint.ports)
        task.assigned_generic_resources.extend(info.free.pick(wanted))
        info.put(task)
        return task.id

    def moves(self) -> list[Relocation]:
        """Return the moves that lead from the tasks that the service has to those it should."""
        if self._wanted is self._has:
            return []
        placed: Counter[int] = Counter()
        targets = []
        for at in self._order:
            placed[at] += 1
            if placed[at] > self._has[at]:
                targets.append(self._balancer.nodes[at].node.id)
        surplus = [
            (nth - self._has[at], at, task)
            for at, tasks in self._movable.items()
            for nth, task in enumerate(sorted(tasks, key=lambda task: -task.slot))
            if nth < self._has[at] - self._wanted[at]
        ]
        surplus.sort(key=lambda entry: entry[:2])  # the fullest nodes first
        return [Relocation(task, to) for (*_, task), to in zip(surplus, targets, strict=False)]


def _unevenness(load: Sequence[int], added: Counter[int]) -> int:
    """Return by how much `added` tasks raise the sum of the squares of the nodes' loads."""
    return sum(number * (2 * load[at] + number) for at, number in added.items())
