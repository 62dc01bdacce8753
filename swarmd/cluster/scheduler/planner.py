"""The planner that assigns nodes to tasks, or records why it cannot."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from operator import attrgetter

from swarmd import api
from swarmd.cluster.model.states import has_ended, is_wanted
from swarmd.cluster.model.transfers import TRANSFERS
from swarmd.cluster.model.volumes import BINDINGS
from swarmd.cluster.planning import Key, Plan, PlanContext, Planner
from swarmd.cluster.scheduler.dependencies import DependencyCheck
from swarmd.cluster.scheduler.draft import Draft
from swarmd.cluster.scheduler.explanations import RefusalCache
from swarmd.cluster.scheduler.nodes import Occupancy
from swarmd.cluster.scheduler.placement import Placer
from swarmd.cluster.store import Action, Event, View
from swarmd.cluster.store.kinds import number

KEY = "cluster"
# Maximum checks of a node for a group of tasks in one plan; the other groups are left for the next
# plan, so that the manager can do other work meanwhile. Each check takes about 10 microseconds.
CHECKS_PER_PLAN_MAX = 20_000
# If a task's error explains only some nodes, another plan completes it after this many seconds.
FULL_REASONS_SECONDS = 0.05
# After this time, tasks whose planning has raised an exception are tried again without an event.
RETRY_SECONDS = 30.0

_State = api.TaskState


class Scheduler(Planner):
    """Assigns nodes to waiting tasks, or writes into a task why it has to wait.

    All tasks are planned together, under one key, so that two plans cannot use the same free
    resources. The scheduler keeps two caches between plans: the usage of all nodes (`Occupancy`),
    and the demands that no node meets (`RefusalCache`). Events keep both up to date, and both are
    rebuilt when the store has changed without events. See docs/design/scheduler.md.
    """

    name = "scheduler"
    owns = {
        "Task.node_id",
        "Task.status",
        "Task.annotations",
        "Task.assigned_generic_resources",
        "Task.volumes",
        "Extension",
        "Resource",
        "Resource.payload",
    }
    quiet_seconds = 0.05  # as in Docker Engine
    burst_seconds = 0.1  # nodes can start the first tasks while others are created

    def __init__(self) -> None:
        self._stamp: object = None
        self._occupancy: Occupancy | None = None
        self._refusals = RefusalCache()
        # Lower-case names of the services that waited in the last plan, and of their dependencies.
        self._awaited: set[str] = set()
        # Whether a task that waited in the last plan has a bound volume.
        self._has_bound_tasks = False

    def all_keys(self, view: View) -> Iterable[Key]:
        """Return the planner's only key.

        It stands for all waiting tasks, which are planned together.
        """
        self._occupancy_of(view)
        return [KEY]

    def keys_for(self, event: Event, view: View) -> Iterable[Key]:
        """Return the planner's only key if a task waits for a node, or a node may have room now."""
        if self._occupancy is None:
            return self.all_keys(view)
        self._stamp = view.stamp
        deleted = event.action is Action.DELETE
        match event.object:
            case api.Task() as task:
                if (self._occupancy.drop_task if deleted else self._occupancy.set_task)(task):
                    self._refusals.usage_changed()
                awaited = self._awaited and task.service_annotations.name.lower() in self._awaited
                old = event.old if isinstance(event.old, api.Task) else None
                return [KEY] if awaited or _needs_plan(event, task, old) else []
            case api.Service() | api.Cluster() if self._has_bound_tasks:
                return [KEY]
            case api.Resource() as resource:
                is_about_volumes = BINDINGS.includes(resource) or TRANSFERS.includes(resource)
                return [KEY] if self._has_bound_tasks and is_about_volumes else []
            case api.Service() as service:
                return [KEY] if service.spec.annotations.name.lower() in self._awaited else []
            case api.Node() as node if deleted:
                self._occupancy.drop_node(node)
            case api.Node() as node:
                self._occupancy.set_node(node, view)
            case api.Volume():
                pass
            case _:
                return []
        self._refusals.nodes_changed()
        return [KEY]

    def plan(self, view: View, key: Key, context: PlanContext) -> Plan:
        """Assign waiting tasks: first those that already name a node, then the others in groups.

        A group is all waiting tasks of one service and spec. If the plan ends before the last
        group, its memo is the index of the group with which the next plan begins.
        """
        draft = Draft(view, self._occupancy_of(view), context.now, context.new_id)
        placer, dependencies = Placer(draft, self._refusals), DependencyCheck(view)
        failed: list[api.Task] = []

        def schedule(tasks: Sequence[api.Task]) -> None:
            """Schedule some tasks of one service. An exception affects only these tasks."""
            try:
                with draft.all_or_nothing():
                    if reason := dependencies.reason(tasks[0].service_id):
                        draft.explain(tasks, reason)
                    else:
                        placer.place(tasks)
            except Exception as error:
                draft.explain(tasks, context.contain(tasks[0].service_id or tasks[0].id, error))
                self._refusals.usage_changed()  # the cache may have counted discarded assignments
                self._refusals.plan_ended()
                failed.extend(tasks)

        preassigned, groups = _waiting(view)
        first = context.memo if isinstance(context.memo, int) else 0
        resume_at = wake_at = None
        try:
            for task in preassigned:
                schedule([task])
            for index in range(first, first + len(groups)):
                if draft.checks >= CHECKS_PER_PLAN_MAX:
                    resume_at, wake_at = index % len(groups), context.now
                    break
                schedule(groups[index % len(groups)])
        finally:
            draft.close()
            self._refusals.plan_ended()
        self._awaited = dependencies.names
        self._has_bound_tasks = placer.has_bound_tasks or resume_at is not None
        if wake_at is None and (placer.has_partial_reasons or placer.has_deferred):
            wake_at = context.now + FULL_REASONS_SECONDS
        if wake_at is None:
            retries = [context.now + RETRY_SECONDS] if failed else []
            wake_at = min((*retries, *placer.wait_ends), default=None)
        changes = tuple(draft.changes)
        return Plan(changes, wake_at=wake_at, memo=resume_at, reason="tasks wait for nodes")

    def _occupancy_of(self, view: View) -> Occupancy:
        """Return the usage of all nodes. Rebuild the caches if `view` is not the expected one."""
        if self._occupancy is None or self._stamp is not view.stamp:
            self._occupancy = Occupancy(view)
            self._stamp = view.stamp
            self._refusals.nodes_changed()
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
