"""A plan of the scheduler while it is being made: its changes, and the nodes as it leaves them."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial

from msgspec.structs import replace

from swarmd import api
from swarmd.base.timestamps import timestamp
from swarmd.cluster.model.states import WAITS_FOR_PREDECESSOR, fits_same_tasks, is_wanted
from swarmd.cluster.model.transfers import lock_reason
from swarmd.cluster.model.volumes import BINDINGS, binding_key
from swarmd.cluster.planning import CHANGES_PER_PLAN_MAX, Change, Create, Together, Update
from swarmd.cluster.scheduler import volumerules
from swarmd.cluster.scheduler.bindingchanges import store_binding
from swarmd.cluster.scheduler.csi import Volumes
from swarmd.cluster.scheduler.filters import Filter, filters_for, first_failing_filter
from swarmd.cluster.scheduler.nodes import NodeInfo, Occupancy, Order, version_of
from swarmd.cluster.scheduler.spread import Rank, Spread, levels_of
from swarmd.cluster.store import View, edit, slot_key

# The status messages of tasks, as Docker Engine writes them.
ASSIGNED = "scheduler assigned task to node"
CONFIRMED = "scheduler confirmed task can run on preassigned node"
PENDING = "pending task scheduling"

_State = api.TaskState
_CAPACITY_FILTERS = ("resources", "ports", "replicas")


class Draft:
    """Collects the changes of one plan. Only `assign`, `explain` and `may_bind` add to them.

    A task is counted on its node as soon as it is assigned, so that the next tasks see what is
    still free. Only committed tasks may count after the plan, so the caller must `close` the draft.
    """

    def __init__(
        self, view: View, occupancy: Occupancy, now: float, new_id: Callable[[], str]
    ) -> None:
        self.view = view
        self.nodes = occupancy.nodes
        self.now = now
        self.changes: list[Change] = []
        self.assigned: list[api.Task] = []
        self.checks = 0
        """How often a node was checked for a group of tasks. This is the cost of the plan."""
        self._volumes = Volumes(view)
        self.bindings = self._volumes.local
        self._bound: dict[str, None] = {}  # the sources whose bindings this plan changes, in order
        self._new_id = new_id
        self._is_registering = False
        self._timestamp = timestamp(now)
        self._order: Order | None = None

    def close(self) -> None:
        """Stop counting the tasks that this plan has assigned."""
        for task in self.assigned:
            self.nodes[task.node_id].drop(task.id)

    @contextmanager
    def all_or_nothing(self) -> Iterator[None]:
        """Undo the `with` block's additions to the draft if the block raises an exception."""
        changes, assigned, bound = len(self.changes), len(self.assigned), len(self._bound)
        was_registering = self._is_registering
        try:
            yield
        except Exception:
            for task in self.assigned[assigned:]:
                self.nodes[task.node_id].drop(task.id)
            del self.changes[changes:], self.assigned[assigned:]
            self._bound = dict.fromkeys(list(self._bound)[:bound])
            self._is_registering = was_registering
            self._volumes.recount(self.assigned)
            self._order = None
            raise

    @property
    def is_full(self) -> bool:
        """True if the plan can have no further change. Another plan then follows it."""
        return len(self.changes) >= CHANGES_PER_PLAN_MAX

    def filters_for(self, task: api.Task) -> list[Filter]:
        """Return the filters that a node must pass to run `task` beside the assigned tasks."""
        filters = filters_for(task, self._volumes)
        if preferred := filters[0].preferred:
            # The node of the slot's former task has room as soon as that task has stopped.
            slot = self.view.by(api.Task, "slot", slot_key(task.service_id, task.slot))
            busy = {other.node_id for other in slot if other.status.state <= _State.RUNNING}
            lasting = [check for check in filters if check.name not in _CAPACITY_FILTERS]
            if any(
                first_failing_filter(lasting if id in busy else filters, self.nodes[id]) is None
                for id in preferred & self.nodes.keys()
            ):
                filters[0] = replace(filters[0], accepts=lambda info: info.node.id in preferred)
        return filters

    def check_nodes(self, filters: Sequence[Filter]) -> tuple[list[NodeInfo], Counter[Filter]]:
        """Return the nodes that pass all filters, and how many others each filter has refused."""
        fitting = []
        rejections: Counter[Filter] = Counter()
        self.checks += len(self.nodes)
        for info in self.nodes.values():
            rejection = first_failing_filter(filters, info)
            if rejection is None:
                fitting.append(info)
            else:
                rejections[rejection] += 1
        return fitting, rejections

    def least_busy_first(self) -> Order:
        """Return all nodes by their number of tasks. `assign` keeps this order up to date."""
        if self._order is None:
            self._order = Order(self.nodes.values())
        return self._order

    def rank(
        self,
        nodes: Sequence[NodeInfo],
        task: api.Task,
        leaving: Mapping[str, int],
        filters: Sequence[Filter] = (),
    ) -> Spread:
        """Rank `nodes` for tasks like `task`.

        `leaving` has, by node id, the number of the service's tasks that do not count. Among nodes
        with equally many tasks of the service, those that pass `filters` come first.
        """
        version, service_id = version_of(task), task.service_id

        def replicas(info: NodeInfo) -> int:
            return info.by_service[service_id] - leaving.get(info.node.id, 0)

        def rank_of(info: NodeInfo) -> Rank:
            full = first_failing_filter(filters, info) is not None
            active = info.active - leaving.get(info.node.id, 0)
            return info.failures(version, self.now), replicas(info), full, active, info.joined

        return Spread(nodes, levels_of(task.spec.placement), rank_of, replicas)

    def may_bind(self, volumes: list[str]) -> bool:
        """False if a task with these local volumes must be left to the next plan.

        The filters read only committed bindings, so one plan assigns one task for volumes that
        belong together. The first such plan of a swarm only registers the kind of resources.
        """
        if not self._bound.keys().isdisjoint(volumes):
            return False
        if self.view.named(api.Extension, BINDINGS.name) is not None:
            return not self._bound or self._bound.keys().isdisjoint(
                self.bindings.companions(volumes)
            )
        if not self._is_registering and (kind := BINDINGS.registration(self.view, self._new_id)):
            self._is_registering = True
            self.changes.append(Create(kind))
        return False

    def assign(self, task: api.Task, info: NodeInfo) -> None:
        """Give `task` a node that has passed its filters. The draft must not be full."""
        changed = self._with_status(task, _State.ASSIGNED, CONFIRMED if task.node_id else ASSIGNED)
        changed.node_id = info.node.id
        wanted = task.spec.resources.reservations
        if wanted.generic:
            changed.assigned_generic_resources.extend(info.free.pick(wanted))
        if task.spec.container.mounts:
            self.changes.append(self._with_volumes(task, changed, info.node))
        else:
            self.changes.append(Update(changed, partial(_is_unchanged, info.node, {})))
        self.assigned.append(changed)
        active_before = info.active
        info.put(changed)
        if self._order is not None:
            self._order.move(info, active_before)

    def explain(
        self, tasks: Iterable[api.Task], reason: str, *, stop_predecessor: bool = False
    ) -> None:
        """Write into `tasks` why they wait, unless they already say so.

        `stop_predecessor` asks the orchestrator to stop the tasks that they replace. A task that
        was told to stop does not wait any longer: it ends without a node.
        """
        message = WAITS_FOR_PREDECESSOR if stop_predecessor else PENDING
        for task in tasks:
            if self.is_full:
                return
            status = task.status
            if not is_wanted(task):
                self.changes.append(
                    Update(self._with_status(task, _State.SHUTDOWN, status.message))
                )
            elif (status.err, status.message) != (reason, message):
                self.changes.append(Update(self._with_status(task, status.state, message, reason)))

    def _with_volumes(self, task: api.Task, changed: api.Task, node: api.Node) -> Change:
        """Return the assignment of a task that has mounts. `changed` is its assigned copy."""
        self._volumes.attach(changed, node)
        volumes = {use.id: self.view.get(api.Volume, use.id) for use in changed.volumes or ()}
        is_unchanged = partial(_is_unchanged, node, volumes)
        if service := self.bindings.service_of(task):
            return self._with_bindings(changed, service, is_unchanged)
        return Update(changed, is_unchanged)

    def _with_bindings(
        self, task: api.Task, service: api.Service, is_unchanged: Callable[[View], bool]
    ) -> Change:
        """Return the assignment of `task` and the bindings of its data as one change."""
        bindings, labels = volumerules.assign(self.bindings, service, task, self.now, self._new_id)
        if labels:
            task.annotations.labels.update(labels)
        if not (volumes := [binding.volume for binding in bindings]):
            return Update(task, is_unchanged)
        read = {key: BINDINGS.find(self.view, key) for key in map(binding_key, volumes)}

        def provided(view: View) -> bool:
            same = all(BINDINGS.find(view, key) == resource for key, resource in read.items())
            return same and is_unchanged(view) and not lock_reason(view, volumes)

        changes: list[Create | Update] = [Update(task, provided)]
        for binding in bindings:
            changes += store_binding(self.view, binding, self._new_id)
        if len(changes) > 1:
            self._bound.update(dict.fromkeys(volumes))
        return Together(tuple(changes))

    def _with_status(
        self, task: api.Task, state: api.TaskState, message: str, error: str = ""
    ) -> api.Task:
        changed = edit(task)
        status = changed.status
        status.state, status.message, status.err = state, message, error
        status.timestamp.CopyFrom(self._timestamp)
        return changed


def _is_unchanged(node: api.Node, volumes: dict[str, api.Volume | None], view: View) -> bool:
    """True if the filters would still see the same node and the same volumes in `view`.

    This is checked when an assignment is committed. Other loops replace only the tasks that a node
    has when it changes, so they would miss a task whose node was drained or lost during the plan.
    """
    if volumes and any(view.get(api.Volume, id) != volume for id, volume in volumes.items()):
        return False
    now = view.get(api.Node, node.id)
    return now is node or (
        now is not None and now.status.state == node.status.state and fits_same_tasks(node, now)
    )
