"""The planner that assigns nodes to tasks, or records why it cannot."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from operator import attrgetter
from typing import TypeAlias

from swarmd import api
from swarmd.base.timestamps import timestamp
from swarmd.cluster.model.extensions import dependencies
from swarmd.cluster.model.moves import origin_of
from swarmd.cluster.model.states import WAITS_FOR_PREDECESSOR, fits_same_tasks, has_ended, is_wanted
from swarmd.cluster.planning import (
    CHANGES_PER_PLAN_MAX,
    Change,
    Key,
    Plan,
    PlanContext,
    Planner,
    Update,
)
from swarmd.cluster.scheduler.dependencies import waiting_reason
from swarmd.cluster.scheduler.filters import (
    Demands,
    Filter,
    demands_of,
    explanation,
    filters_for,
    first_failing_filter,
)
from swarmd.cluster.scheduler.nodes import NodeInfo, Occupancy, Order, version_of
from swarmd.cluster.scheduler.spread import Rank, Spread, levels_of
from swarmd.cluster.scheduler.successors import fits_instead_of, outgoing, predecessor_of, uses_node
from swarmd.cluster.scheduler.volumes import Volumes, cluster_mounts
from swarmd.cluster.store import Action, Event, View, edit
from swarmd.cluster.store.kinds import number

KEY = "cluster"
ASSIGNED = "scheduler assigned task to node"
CONFIRMED = "scheduler confirmed task can run on preassigned node"
NO_NODE = "no suitable node"
PENDING = "pending task scheduling"
# Maximum checks of a node for a group of tasks in one plan; the other groups are left for the next
# plan, so that the manager can do other work meanwhile. Each check takes about 10 microseconds.
CHECKS_PER_PLAN_MAX = 20_000
# Maximum entries in `Scheduler._reasons`. At the limit all are dropped.
REASONS_MAX = 20_000

_State = api.TaskState
Reasons: TypeAlias = dict[Demands, tuple[object, str]]


class Scheduler(Planner):
    """Assigns nodes to waiting tasks, or writes into a task why it has to wait.

    Between plans it keeps the free resources and numbers of tasks of all nodes. Events keep them up
    to date; they are computed again when the store has changed without them. All tasks are planned
    together, under one key, so that two plans cannot use the same free resources.

    It also keeps the reasons why tasks fit no node (`_reasons`), until a node or a volume changes.
    Otherwise every plan would check every node for each service that waits.
    """

    name = "scheduler"
    owns = {"Task.node_id", "Task.status", "Task.assigned_generic_resources", "Task.volumes"}
    quiet_seconds = 0.05  # as in stock managers
    burst_seconds = 0.1  # nodes can start the first tasks while others are created

    def __init__(self) -> None:
        self._stamp: object = None
        self._occupancy: Occupancy | None = None
        self._reasons: Reasons = {}
        # Lower-case names of the services that waited in the last plan, and of their dependencies.
        self._awaited: set[str] = set()

    def all_keys(self, view: View) -> Iterable[Key]:
        """Return the planner's only key.

        It stands for all waiting tasks, which are planned together.
        """
        self._follow(view)
        return [KEY]

    def keys_for(self, event: Event, view: View) -> Iterable[Key]:
        """Return the planner's only key if a task waits for a node, or a node may have room now."""
        if self._occupancy is None:
            return self.all_keys(view)
        self._stamp = view.stamp
        obj, old = event.object, event.old
        if isinstance(obj, api.Node):
            if event.action is Action.DELETE:
                self._occupancy.drop_node(obj)
            else:
                self._occupancy.set_node(obj, view)
            return [KEY]
        if not isinstance(obj, api.Task):
            if isinstance(obj, api.Volume):
                self._reasons.clear()
                return [KEY]
            named = isinstance(obj, api.Service) and obj.spec.annotations.name.lower()
            return [KEY] if named in self._awaited else []
        if event.action is Action.DELETE:
            self._occupancy.drop_task(obj)
        else:
            self._occupancy.set_task(obj)
        if self._awaited and obj.service_annotations.name.lower() in self._awaited:
            return [KEY]
        before = old if isinstance(old, api.Task) else None
        return [KEY] if _needs_plan(event, obj, before) else []

    def plan(self, view: View, key: Key, context: PlanContext) -> Plan:
        """Assign waiting tasks: first those that already have a node, then the others in groups.

        A group is all waiting tasks of one service and spec. If the plan ends before the last
        group, its memo says where the next plan begins.
        """
        occupancy = self._follow(view)
        if len(self._reasons) > REASONS_MAX:
            self._reasons.clear()
        work = _Work(view, context, occupancy, self._reasons)
        preassigned, groups = _waiting(view)
        preassigned = [task for task in preassigned if not work.hold([task])]
        groups = [group for group in groups if not work.hold(group)]
        self._awaited = work.awaited
        for task in preassigned:
            work.confirm(task)
        begin = context.memo if isinstance(context.memo, int) else 0
        stopped_at = None
        for at in range(begin, begin + len(groups)):
            if work.checks >= CHECKS_PER_PLAN_MAX:
                stopped_at = at % len(groups)
                break
            work.assign(groups[at % len(groups)])
        work.undo()
        soon = context.now if stopped_at is not None else context.now + 0.05
        return Plan(
            changes=tuple(work.changes),
            wake_at=soon if work.again or stopped_at is not None else None,
            memo=stopped_at,
            reason="tasks wait for nodes",
        )

    def _follow(self, view: View) -> Occupancy:
        if self._occupancy is None or self._stamp is not view.stamp:
            self._occupancy = Occupancy(view)
            self._stamp = view.stamp
        return self._occupancy


def _needs_plan(event: Event, task: api.Task, old: api.Task | None) -> bool:
    state = task.status.state
    if event.action is Action.DELETE:
        return bool(task.node_id)
    if state == _State.PENDING:
        return old is None or old.status.state != state or old.desired_state != task.desired_state
    if task.spec.placement.max_replicas and old is not None and is_wanted(old) != is_wanted(task):
        return True
    return has_ended(task) and (old is None or not has_ended(old))


def _waiting(view: View) -> tuple[list[api.Task], Sequence[Sequence[api.Task]]]:
    """Return the waiting tasks: those that already have a node, and the others in groups.

    The tasks of a group have the same service and spec.
    """
    preassigned: list[api.Task] = []
    groups: dict[object, list[api.Task]] = defaultdict(list)
    for task in view.by(api.Task, "waiting", number(_State.PENDING)):
        if task.node_id:
            if is_wanted(task):
                preassigned.append(task)
        elif task.HasField("spec_version"):
            groups[task.service_id, task.spec_version.index].append(task)
        else:
            groups[task.id].append(task)
    return preassigned, [sorted(group, key=attrgetter("slot")) for group in groups.values()]


class _Work:
    """Collects the changes of one plan of the scheduler.

    As soon as a task gets a node, it is counted there, so that the next tasks see what is still
    free. `undo` stops that.
    """

    def __init__(
        self, view: View, context: PlanContext, occupancy: Occupancy, reasons: Reasons
    ) -> None:
        """`reasons`: why tasks with certain demands fit no node, with the state that it is true in.

        That state is `Occupancy.nodes_state`, `Occupancy.state` or, after the first assignment of
        this plan, `_state`.
        """
        self.changes: list[Change] = []
        self.again = False
        self.checks = 0
        self.awaited: set[str] = set()
        self._waits: dict[str, str] = {}  # by service id, the result of `waiting_reason`
        self._reasons = reasons
        self._state = object()
        self._filled: Counter[Filter] = Counter()
        self._view = view
        self._volumes = Volumes(view)
        self._now = context.now
        self._timestamp = timestamp(context.now)
        self._occupancy = occupancy
        self._assigned: list[tuple[NodeInfo, api.Task]] = []
        self._order: Order | None = None
        self._fits: dict[object, bool] = {}

    def undo(self) -> None:
        """Stop counting the tasks that this plan has assigned: they are not committed yet."""
        for info, task in self._assigned:
            info.drop(task.id)

    def hold(self, tasks: Sequence[api.Task]) -> bool:
        """Return True, and write the reason, if these tasks of one service wait for another."""
        service = self._view.get(api.Service, tasks[0].service_id)
        if service is None:
            return False
        if service.id not in self._waits:
            self._waits[service.id] = waiting_reason(self._view, service)
        if reason := self._waits[service.id]:
            names = (each.service for each in dependencies(service.spec))
            self.awaited.update(name.lower() for name in (service.spec.annotations.name, *names))
            self._explain(tasks, reason)
        return bool(reason)

    def confirm(self, task: api.Task) -> None:
        """Assign a task to the node that it already names, or write why it cannot run there."""
        info = self._occupancy.nodes.get(task.node_id)
        if info is None or not self._can_add_change():
            return
        rejection = first_failing_filter(filters_for(task, self._volumes), info)
        if rejection is None:
            self._assign_one(task, info, CONFIRMED)
            return
        old = predecessor_of(self._view, task) if task.service_id else None
        ask = old is not None and is_wanted(old) and self._fits_instead_of(task, old)
        self._explain([task], rejection.explain(1), for_predecessor=ask)

    def assign(self, group: Sequence[api.Task]) -> None:
        """Assign nodes to equal tasks, and write the reason into those that get none."""
        service_id = group[0].service_id
        service = self._view.get(api.Service, service_id)
        if service_id and service is None:
            return  # the tasks will be removed, too
        if not self._can_add_change():
            return
        group = [task for task in group if not self._assign_to_target(task)]
        if group and service is not None and service.HasField("update_status"):
            group = self._assign_successors(group)
        if not group:
            return
        demands = demands_of(group[0])
        state, reason = self._reasons.get(demands, (None, ""))
        if state in (self._occupancy.nodes_state, self._occupancy.state, self._state):
            self._explain(group, reason)
            return
        self._filled.clear()
        filters, count = filters_for(group[0], self._volumes), len(group)
        if not levels_of(group[0].spec.placement):
            group = self._assign_first(group, filters)
            if not group:
                return
        fitting, rejections = self._check_nodes(filters)
        left = self._spread(group, fitting, filters)
        if left:
            if len(left) < count:
                # As in stock swarms, the first text only names nodes that became full in this plan.
                # The next plan, 50 ms later, names all.
                rejections = self._filled
                self.again = True
            reason = _no_node(filters, rejections)
            if not fitting and len(left) == count:
                self._reasons[demands] = (self._valid_for(demands), reason)
            self._explain(left, reason)

    def _assign_to_target(self, task: api.Task) -> bool:
        """If a rebalance has chosen a node for `task`, assign it or write why not, and return True.

        Once the task that it replaces is gone, any node is better than none.
        """
        origin = origin_of(task)
        if origin is None or not origin.mark.target:
            return False
        old = self._view.get(api.Task, origin.task_id)
        if old is None or not is_wanted(old):
            return False
        info = self._occupancy.nodes.get(origin.mark.target)
        filters = filters_for(task, self._volumes)
        if info is None:
            self._explain([task], NO_NODE)
        elif (rejection := first_failing_filter(filters, info)) is not None:
            self._explain([task], _no_node(filters, Counter([rejection])))
        elif self._can_add_change():
            self._assign_one(task, info, ASSIGNED)
        return True

    def _check_nodes(self, filters: Sequence[Filter]) -> tuple[list[NodeInfo], Counter[Filter]]:
        """Return the nodes that pass all filters, and how many others each filter has refused."""
        rejections: Counter[Filter] = Counter()
        fitting = []
        self.checks += len(self._occupancy.nodes)
        for info in self._occupancy.all():
            rejection = first_failing_filter(filters, info)
            if rejection is None:
                fitting.append(info)
            else:
                rejections[rejection] += 1
        return fitting, rejections

    def _assign_successors(self, group: Sequence[api.Task]) -> Sequence[api.Task]:
        """Place those tasks of an update whose predecessors still use a node; return the others.

        Nodes are ranked without the outgoing tasks. If the best node has no room as long as a
        task's predecessor is there, the task waits for that node.
        """
        updated = (task for task in group if origin_of(task) is None)
        pairs = [(task, old) for task in updated if (old := predecessor_of(self._view, task))]
        if not pairs:
            return group
        filters = filters_for(group[0], self._volumes)
        fitting, rejections = self._check_nodes(filters)
        tasks = self._view.by(api.Task, "service", group[0].service_id)
        discount = Counter(task.node_id for task in outgoing(tasks))
        waiting = {task.id: task for task, _ in pairs}
        others = [task for task in group if task.id not in waiting]
        by_node: defaultdict[str, list[tuple[api.Task, api.Task]]] = defaultdict(list)
        for task, old in sorted(pairs, key=lambda pair: not is_wanted(pair[1])):
            by_node[old.node_id].append((task, old))
        nodes = {info.node.id: info for info in fitting}
        nodes |= {id: self._occupancy.nodes[id] for id in by_node if id in self._occupancy.nodes}
        # While another task is stopping, it is too early to say that there is no room beside one.
        settled = not any(self._is_stopping(task) for task in tasks)
        spread = self._spread_over(list(nodes.values()), group[0], discount, filters)
        while waiting and self._can_add_change() and (info := spread.pick()) is not None:
            own = by_node[info.node.id]
            while own and own[-1][0].id not in waiting:
                own.pop()
            rejection = first_failing_filter(filters, info)
            if rejection is None:
                task = own.pop()[0] if own else next(iter(waiting.values()))
                self._assign_one(waiting.pop(task.id), info, ASSIGNED)
            elif own and self._fits_instead_of(*own[-1]):
                task, old = own.pop()
                ask = settled and is_wanted(old)
                reason = _no_node(filters, rejections or Counter([rejection]))
                self._explain([waiting.pop(task.id)], reason, for_predecessor=ask)
                discount[info.node.id] -= 1
            else:
                continue
            spread.put_back(info, levels_of(group[0].spec.placement))
        if waiting:
            self._explain(waiting.values(), _no_node(filters, self._check_nodes(filters)[1]))
        return others

    def _fits_instead_of(self, task: api.Task, old: api.Task) -> bool:
        """Ask only once for equal tasks on a node: each response reads all tasks of the node."""
        key = (version_of(task), version_of(old), old.node_id, *(each.id for each in old.volumes))
        if key not in self._fits:
            self._fits[key] = fits_instead_of(self._view, task, old)
        return self._fits[key]

    def _is_stopping(self, task: api.Task) -> bool:
        info = self._occupancy.nodes.get(task.node_id)
        ready = info is not None and info.node.status.state == api.NodeStatus.State.READY
        return ready and uses_node(task) and not is_wanted(task)

    def _spread_over(
        self,
        nodes: Sequence[NodeInfo],
        task: api.Task,
        discount: Mapping[str, int],
        filters: Sequence[Filter] = (),
    ) -> Spread:
        """Rank nodes for tasks like `task`. `discount`: by node id, tasks that do not count.

        Among nodes with equally many tasks of the service, those that pass `filters` come first.
        """
        version, service_id, now = version_of(task), task.service_id, self._now

        def count(info: NodeInfo) -> int:
            return info.by_service[service_id] - discount.get(info.node.id, 0)

        def rank(info: NodeInfo) -> Rank:
            full = first_failing_filter(filters, info) is not None
            active = info.active - discount.get(info.node.id, 0)
            return info.failures(version, now), count(info), full, active, info.joined

        return Spread(nodes, levels_of(task.spec.placement), rank, count)

    def _valid_for(self, demands: Demands) -> object:
        """Return the state for which it is true that no node meets these demands."""
        if not demands.depends_on_tasks:
            return self._occupancy.nodes_state
        return self._state if self._assigned else self._occupancy.state

    def _assign_first(
        self, group: Sequence[api.Task], filters: Sequence[Filter]
    ) -> Sequence[api.Task]:
        """Assign tasks to nodes that have none of the same service.

        Returns the tasks that are left. Such nodes are preferred in any case, the least busy one
        first. So only as many nodes must be checked as there are tasks. That saves time when many
        services have a task to assign.
        """
        version, service_id = version_of(group[0]), group[0].service_id
        if self._order is None:
            self._order = Order(self._occupancy.nodes.values())
        at, tasks = 0, list(reversed(group))
        while tasks and (info := self._order.get(at)) is not None:
            if not self._can_add_change():
                return []
            self.checks += 1
            unfit = info.by_service[service_id] or info.failures(version, self._now)
            if unfit or first_failing_filter(filters, info) is not None:
                at += 1
            else:  # the node has moved back, so another one is at this position
                self._assign_one(tasks.pop(), info, ASSIGNED)
                self._note_filled(filters, info)
        return list(reversed(tasks))

    def _note_filled(self, filters: Sequence[Filter], info: NodeInfo) -> bool:
        """Return True if a node that fitted earlier in this plan cannot take another such task.

        The reason is then counted for the text that waiting tasks get.
        """
        rejection = first_failing_filter(filters, info)
        if rejection is not None:
            self._filled[rejection] += 1
        return rejection is not None

    def _spread(
        self,
        group: Sequence[api.Task],
        fitting: Sequence[NodeInfo],
        filters: Sequence[Filter],
    ) -> Sequence[api.Task]:
        """Assign tasks to the `fitting` nodes, as many as possible.

        Returns the tasks without a node.
        """
        levels = levels_of(group[0].spec.placement)
        spread = self._spread_over(fitting, group[0], {})
        # A task that takes a volume can make other nodes unfit, too.
        check_again = bool(cluster_mounts(group[0]))
        for at, task in enumerate(group):
            if not self._can_add_change():
                return []
            info = spread.pick()
            while check_again and info is not None and self._note_filled(filters, info):
                info = spread.pick()
            if info is None:
                return group[at:]
            self._assign_one(task, info, ASSIGNED)
            if not self._note_filled(filters, info):
                spread.put_back(info, levels)
        return []

    def _assign_one(self, task: api.Task, info: NodeInfo, message: str) -> None:
        draft = edit(task)
        draft.node_id = info.node.id
        wanted = task.spec.resources.reservations
        if wanted.generic:
            draft.assigned_generic_resources.extend(info.free.pick(wanted))
        self._volumes.attach(draft, info.node)
        self._write(draft, _State.ASSIGNED, message, "", info.node)
        before = info.active
        info.put(draft)
        if self._order is not None:
            self._order.move(info, before)
        self._assigned.append((info, draft))

    def _explain(
        self, tasks: Iterable[api.Task], reason: str, *, for_predecessor: bool = False
    ) -> None:
        """Write the reason why tasks wait, unless it is already written.

        `for_predecessor` asks the orchestrator to stop the tasks that they replace.
        A task that was told to stop does not wait any longer: it ends without a node.
        """
        message = WAITS_FOR_PREDECESSOR if for_predecessor else PENDING
        for task in tasks:
            if not self._can_add_change():
                return
            if not is_wanted(task):
                self._write(edit(task), _State.SHUTDOWN, task.status.message, "")
            elif (task.status.err, task.status.message) != (reason, message):
                self._write(edit(task), task.status.state, message, reason)

    def _write(
        self,
        draft: api.Task,
        state: api.TaskState,
        message: str,
        err: str,
        node: api.Node | None = None,
    ) -> None:
        """Write the state of a task, provided that its volumes and `node` are as in this plan."""
        status = draft.status
        status.state, status.message, status.err = state, message, err
        status.timestamp.CopyFrom(self._timestamp)
        volumes = {each.id: self._view.get(api.Volume, each.id) for each in draft.volumes or ()}
        provided = None if node is None else partial(_is_as_before, node, volumes)
        self.changes.append(Update(draft, provided))

    def _can_add_change(self) -> bool:
        return len(self.changes) < CHANGES_PER_PLAN_MAX


def _no_node(filters: Sequence[Filter], rejections: Counter[Filter]) -> str:
    reasons = explanation((each, rejections[each]) for each in filters if rejections[each])
    return f"{NO_NODE} ({reasons})" if reasons else NO_NODE


def _is_as_before(node: api.Node, volumes: dict[str, api.Volume | None], view: View) -> bool:
    """Whether nothing that the filters look at has changed in a node and in a task's volumes.

    If the node was drained or lost while a task was being assigned to it, nobody would notice:
    other loops replace only the tasks that a node has when it changes.
    """
    if volumes and any(view.get(api.Volume, id) != volume for id, volume in volumes.items()):
        return False
    now = view.get(api.Node, node.id)
    return now is node or (
        now is not None and now.status.state == node.status.state and fits_same_tasks(node, now)
    )
