"""Chooses the nodes of waiting tasks. `Placer.place` lists the ways in which a task gets one."""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Sequence

from swarmd import api
from swarmd.cluster.model.moves import origin_of
from swarmd.cluster.model.states import is_wanted
from swarmd.cluster.model.transfers import lock_reason
from swarmd.cluster.scheduler import volumerules
from swarmd.cluster.scheduler.csi import cluster_mounts
from swarmd.cluster.scheduler.draft import Draft
from swarmd.cluster.scheduler.explanations import NO_NODE, RefusalCache, no_node
from swarmd.cluster.scheduler.filters import Demands, Filter, demands_of, first_failing_filter
from swarmd.cluster.scheduler.handover import handover_wait, report_wait
from swarmd.cluster.scheduler.mounts import slots_of
from swarmd.cluster.scheduler.nodes import NodeInfo, version_of
from swarmd.cluster.scheduler.spread import levels_of
from swarmd.cluster.scheduler.successors import Successors
from swarmd.cluster.store import View


class Placer:
    """Places the waiting tasks of one plan, group by group."""

    def __init__(self, draft: Draft, refusals: RefusalCache) -> None:
        self._draft = draft
        self._refusals = refusals
        self._successors = Successors(draft)
        self.has_partial_reasons = False
        """True if the reason in some task names only the nodes that this plan has filled."""
        self.has_bound_tasks = False
        """True if a task with a mount was among the waiting ones."""
        self.has_deferred = False
        """True if such a task was left to the next plan."""
        self.wait_ends: list[float] = []
        """The times at which tasks give up waiting for others that still have their volumes."""

    def place(self, group: Sequence[api.Task]) -> None:
        """Assign nodes to equal tasks, and write the reason into those that get none.

        A task that already names its node, as those of global services do, is a group of its own.
        """
        if self._draft.is_full:
            return
        if group[0].node_id:
            self._confirm(group[0])
            return
        service = self._draft.view.get(api.Service, group[0].service_id)
        if group[0].service_id and service is None:
            return  # The service was removed, and its tasks will be removed too.
        bindings = self._draft.bindings
        if service is None or bindings.service_of(group[0]) is None:
            self._place_equal(group, service)
            return
        self.has_bound_tasks = True
        if wait := report_wait(bindings, service, group[0], self._draft.now):
            self._draft.explain(group, wait.reason)
            self.wait_ends.append(wait.until)
            return
        unbound = []
        for task in group:  # Bound tasks are not equal: each slot may have its own volume.
            if sources := volumerules.bound_sources(bindings, service, task.spec, task.slot):
                self._place_bound(task, service, sources)
            elif len(slots_of(service)) > 1:
                self._place_equal([task], service)
            else:
                unbound.append(task)
        self._place_equal(unbound, service)

    def _place_bound(self, task: api.Task, service: api.Service | None, volumes: list[str]) -> None:
        draft = self._draft
        if draft.is_full or not draft.may_bind(volumes):
            self.has_deferred = True
        elif reason := lock_reason(draft.view, volumes):
            draft.explain([task], reason)
        elif wait := handover_wait(draft.view, draft.bindings, task, draft.now):
            draft.explain([task], wait.reason)
            self.wait_ends.append(wait.until)
        else:
            self._place_equal([task], service)

    def _place_equal(self, group: Sequence[api.Task], service: api.Service | None) -> None:
        if self._draft.is_full:
            return
        others: list[api.Task] = []
        for task in group:
            if target := _target_of(self._draft.view, task):
                self._place_on_target(task, target)
            else:
                others.append(task)
        if others and service is not None and service.HasField("update_status"):
            others = self._successors.place(others)
        if others:
            self._place_anywhere(others)

    def _confirm(self, task: api.Task) -> None:
        draft = self._draft
        info = draft.nodes.get(task.node_id)
        if info is None:
            return
        rejection = first_failing_filter(draft.filters_for(task), info)
        if rejection is None:
            draft.assign(task, info)
        else:
            blocked = self._successors.is_blocked_by_predecessor(task)
            draft.explain([task], rejection.explain(1), stop_predecessor=blocked)

    def _place_on_target(self, task: api.Task, node_id: str) -> None:
        draft = self._draft
        info, filters = draft.nodes.get(node_id), draft.filters_for(task)
        if info is None:
            draft.explain([task], NO_NODE)
        elif (rejection := first_failing_filter(filters, info)) is not None:
            draft.explain([task], no_node(filters, Counter([rejection])))
        elif not draft.is_full:
            draft.assign(task, info)

    def _place_anywhere(self, tasks: Sequence[api.Task]) -> None:
        """Spread tasks over all nodes that pass their filters. This is the common case."""
        draft = self._draft
        demands = self._demands(tasks[0]) if self._refusals else None
        if demands and (reason := self._refusals.get(demands)):
            draft.explain(tasks, reason)
            return
        group = _Group(draft, tasks)
        if not levels_of(tasks[0].spec.placement):
            group.assign_to_unused_nodes()
        if group.is_done:
            return
        fitting, rejections = draft.check_nodes(group.filters)
        group.spread_over(fitting)
        if group.is_done:
            return
        if len(group.waiting) < len(tasks):
            # As in Docker Engine, the first reason names only the nodes that became full just now.
            self.has_partial_reasons = True
            reason = no_node(group.filters, group.filled)
        else:
            reason = no_node(group.filters, rejections)
            if not fitting and (demands := demands or self._demands(tasks[0])):
                self._refusals.add(demands, reason, tentative=bool(draft.assigned))
        draft.explain(group.waiting, reason)

    def _demands(self, task: api.Task) -> Demands | None:
        """Return the key of a task in the `RefusalCache`. One that is bound to a node has none."""
        return None if volumerules.requirement(self._draft.bindings, task) else demands_of(task)


class _Group:
    """Equal tasks that get their nodes one after the other."""

    def __init__(self, draft: Draft, tasks: Sequence[api.Task]) -> None:
        self._draft = draft
        self._example = tasks[0]
        self.waiting = deque(tasks)
        self.filters = draft.filters_for(tasks[0])
        self.filled: Counter[Filter] = Counter()
        """How many nodes have become full during this plan, by the filter that refuses them."""

    @property
    def is_done(self) -> bool:
        return not self.waiting or self._draft.is_full

    def assign_to_unused_nodes(self) -> None:
        """Give one task each to the least busy nodes that have no task of the service.

        This is a shortcut: `spread_over` would choose the same nodes, but it needs a check of all
        nodes first. With many small services, the shortcut saves more than half of the time.
        """
        draft, version = self._draft, version_of(self._example)
        order, position = draft.least_busy_first(), 0
        while not self.is_done and (info := order.get(position)) is not None:
            draft.checks += 1
            used = info.by_service[self._example.service_id] or info.failures(version, draft.now)
            if used or first_failing_filter(self.filters, info) is not None:
                position += 1
            else:  # The assignment moves the node back, and the next one takes this position.
                draft.assign(self.waiting.popleft(), info)
                if self.waiting:
                    self._check_again(info)

    def spread_over(self, fitting: Sequence[NodeInfo]) -> None:
        """Give each task the best of the `fitting` nodes, until these are full."""
        spread = self._draft.rank(fitting, self._example, leaving={})
        # A task that takes a cluster volume can make other nodes than its own unfit.
        affects_others = bool(cluster_mounts(self._example))
        while not self.is_done and (info := spread.pick()) is not None:
            if affects_others and not self._check_again(info):
                continue
            self._draft.assign(self.waiting.popleft(), info)
            if self._check_again(info):
                spread.reinsert(info)

    def _check_again(self, info: NodeInfo) -> bool:
        """Return True if a node still passes the filters. If not, count it in `filled`."""
        rejection = first_failing_filter(self.filters, info)
        if rejection is not None:
            self.filled[rejection] += 1
        return rejection is None


def _target_of(view: View, task: api.Task) -> str:
    """Return the id of the node that a rebalance has chosen for `task`, or "".

    The choice holds only while the task that it replaces runs. After that, any node is better than
    none.
    """
    origin = origin_of(task)
    if origin is None:
        return ""
    old = view.get(api.Task, origin.task_id)
    return origin.mark.target if old is not None and is_wanted(old) else ""
