"""The planner that decides which tasks a service has, and their desired states."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from msgspec import Struct

from swarmd import api
from swarmd.cluster.model import constraints, schedules
from swarmd.cluster.model.moves import is_evicted, origin_of
from swarmd.cluster.model.states import fits_same_tasks, has_ended, is_wanted, takes_tasks
from swarmd.cluster.model.volumes import BINDINGS
from swarmd.cluster.orchestrator import (
    attempts,
    global_,
    jobs,
    moves,
    overlap,
    replicated,
    rollout,
    updatestatus,
)
from swarmd.cluster.orchestrator.changes import ServiceChanges
from swarmd.cluster.orchestrator.restart import should_restart, start_at
from swarmd.cluster.orchestrator.rollout import Rollout
from swarmd.cluster.orchestrator.tasks import (
    created_at,
    is_down,
    is_global,
    is_job,
    is_lost,
    running_state,
)
from swarmd.cluster.planning import Key, Plan, PlanContext, Planner
from swarmd.cluster.store import Action, Event, View

_State = api.TaskState
_DOWN = api.NodeStatus.State.DOWN


class ServiceMemory(Struct, frozen=True):
    """What the orchestrator remembers of a service: its running update and last seen version."""

    progress: Rollout | None = None
    version: int = -1


class Orchestrator(Planner):
    """Creates the tasks of services, replaces those that ended, and updates them.

    It plans one service at a time: a key is a service id. It writes `Task.desired_state`, creates
    tasks, and writes `Service.update_status`. When an update is rolled back automatically, it also
    writes the spec.
    """

    name = "orchestrator"
    owns = {
        "Task",
        "Task.desired_state",
        "Service.update_status",
        "Service.spec",
        "Service.spec_version",
        "Service.previous_spec",
        "Service.previous_spec_version",
    }
    quiet_seconds = 0.0

    def all_keys(self, view: View) -> Iterable[Key]:
        """Return the ids of all services, then those of deleted services that still have tasks."""
        known = {service.id: None for service in view.all(api.Service)}
        left = {task.service_id for task in view.all(api.Task) if task.service_id}
        return [*known, *sorted(left.difference(known))]

    def keys_for(self, event: Event, view: View) -> Iterable[Key]:
        """Return the ids of the services whose tasks may need a change after the event."""
        obj = event.object
        if isinstance(obj, api.Service):
            return [obj.id]
        if isinstance(obj, api.Task):
            return [obj.service_id] if obj.service_id and _needs_plan(event, obj, view) else []
        if isinstance(obj, api.Node) and view.count(api.Service):
            return _affected_by_node(event, obj, view)
        if isinstance(obj, api.Resource) and BINDINGS.includes(obj):  # It may have made strays.
            copies = binding.copies if (binding := BINDINGS.value_of(obj)) else ()
            named = (view.named(api.Service, name) for copy in copies for name in copy.services)
            return [service.id for service in named if service]
        if isinstance(obj, api.Resource):
            return schedules.service_ids(obj)
        return []

    def plan(self, view: View, key: Key, context: PlanContext) -> Plan:
        """Return the next changes that bring the tasks of the service `key` closer to its spec.

        Waiting replacements are released and ended tasks replaced first. The rest is planned after
        these changes are stored. While an update waits for a new task to run, it acts on a failure
        before the failed task is replaced: after a rollback, the new task must be made from the
        former spec.
        """
        tasks = view.by(api.Task, "service", key)
        service = view.get(api.Service, key)
        if service is None:
            return _remove_all(key, tasks, view, context)
        memo = context.memo if isinstance(context.memo, ServiceMemory) else ServiceMemory()
        version = service.meta.version.index
        progress = memo.progress
        changes = ServiceChanges(service, view, context)
        last = _State.COMPLETE
        wanted = [task for task in tasks if task.desired_state <= last]
        _start_waiting(changes, wanted)
        update_first = rollout.awaits_task(changes, progress)
        if not update_first:
            _replace_ended(changes, wanted)
        if update_first or not changes.all:
            progress = _reconcile(changes, tasks, progress, purge=0 <= memo.version != version)
            memo = ServiceMemory(progress, version)
        else:
            memo = ServiceMemory(rollout.observe(changes, progress), memo.version)
        if update_first and not changes.all:
            _replace_ended(changes, wanted)
        return Plan(changes=changes.all, wake_at=changes.wake_at, memo=memo)


def _reconcile(
    changes: ServiceChanges, tasks: Sequence[api.Task], progress: Rollout | None, *, purge: bool
) -> Rollout | None:
    mode = changes.service.spec.WhichOneof("mode")
    if is_job(changes.service) and changes.service.update_status.state in updatestatus.UNDER_WAY:
        updatestatus.complete(changes)  # a rollback only starts the next run
    if mode == "replicated_job":
        jobs.reconcile_replicated(changes, tasks)
    elif mode == "global_job":
        jobs.reconcile_global(changes, tasks)
    elif mode == "global":
        return global_.reconcile(changes, tasks, progress)
    elif mode == "replicated":
        return replicated.reconcile(changes, tasks, progress, purge=purge)
    return None


def _remove_all(key: Key, tasks: Iterable[api.Task], view: View, context: PlanContext) -> Plan:
    """Stop and remove all tasks of a deleted service."""
    changes = ServiceChanges(api.Service(id=key), view, context)
    changes.desire(tasks, _State.REMOVE)
    return Plan(changes=changes.all, wake_at=changes.wake_at, reason="the service was removed")


def _start_waiting(changes: ServiceChanges, tasks: Iterable[api.Task]) -> None:
    """Start the replacements whose restart delay is over."""
    running = _State.RUNNING
    for task in tasks:
        if task.desired_state < running:
            if not changes.has_capacity():
                break
            _start_when_due(changes, task)


def _replace_ended(changes: ServiceChanges, tasks: Iterable[api.Task]) -> None:
    """Replace tasks that ended or lost their node."""
    for task in _ended_or_lost(changes, tasks):
        if not changes.has_capacity():
            break
        _restart(changes, task)


def _ended_or_lost(changes: ServiceChanges, tasks: Iterable[api.Task]) -> list[api.Task]:
    """Return those `tasks` that should still run, but ended too early or lost their node."""
    lost, running = changes.lost, _State.RUNNING
    wanted = [task for task in tasks if task.desired_state >= running]
    if is_job(changes.service):
        return [task for task in wanted if _cannot_complete(changes, task)]
    if is_global(changes.service):
        return [task for task in wanted if has_ended(task)]
    # Not split into functions, for speed: every plan reads all tasks of a service, perhaps
    # thousands.
    return [
        task
        for task in wanted
        if task.status.state > running
        or ((lost[task.node_id] or task.annotations.indices) and changes.must_leave(task))
    ]


def _cannot_complete(changes: ServiceChanges, task: api.Task) -> bool:
    """True if a job's task has failed, or its node is down. On a drained node it may finish."""
    if has_ended(task):
        return task.status.state != _State.COMPLETE
    if is_evicted(task):
        return changes.must_leave(task)
    if is_global(changes.service) or not changes.lost[task.node_id]:
        return False
    return is_down(changes.view.get(api.Node, task.node_id))


def _start_when_due(changes: ServiceChanges, task: api.Task) -> None:
    """Start the waiting replacement `task` if its restart delay is over.

    If not, plan the service again at the end of the delay.
    """
    if _is_global_on_removed_node(changes, task):
        return
    there = changes.tasks_there(task)
    if is_job(changes.service) and jobs.is_held_up(changes, there):
        return
    if overlap.may_need_stop_first(task, there) or moves.must_wait(changes.service, task, there):
        return
    at = start_at(changes.service, task, there, changes.view, changes.now)
    if at <= changes.now:
        changes.desire([task], running_state(changes.service))
    else:
        changes.wake(at)


def _restart(changes: ServiceChanges, task: api.Task) -> None:
    """Shut down an ended task, and create its replacement if the restart policy allows one."""
    refused = is_global(changes.service) and not (
        _is_global_on_removed_node(changes, task) or _can_replace_on_node(changes, task.node_id)
    )
    there = changes.tasks_there(task)
    needless = refused or _is_superseded(changes, task, there)
    if needless or not should_restart(changes.service, task, there):
        changes.desire([task], _State.SHUTDOWN)
    else:
        node_id = task.node_id if is_global(changes.service) else ""
        new = changes.create(
            slot=task.slot, node_id=node_id, desired=_State.READY, instead_of=[task]
        )
        if task.spec.restart.max_attempts and attempts.is_same_series(task, new):
            new.annotations.indices.append(attempts.record(task, there, changes.now))


def _is_superseded(changes: ServiceChanges, task: api.Task, there: Sequence[api.Task]) -> bool:
    """True if an ended task needs no replacement, because another task covers its slot or node.

    That is a job's next run, or the other task of a start-first update: the newer one, or the older
    one if the update is paused or has returned to its spec.
    """
    service = changes.service
    if is_job(service):
        return task.job_iteration.index != service.job_status.job_iteration.index
    paused = service.update_status.state in updatestatus.PAUSED
    for other in there:
        if other.id == task.id or not is_wanted(other):
            continue
        if (created_at(other), other.id) > (created_at(task), task.id):
            return True
        alive = not has_ended(other) and not changes.must_leave(other)
        if alive and (paused or changes.is_up_to_date(other)):
            return True
    return False


def _is_global_on_removed_node(changes: ServiceChanges, task: api.Task) -> bool:
    """True for a task of a global service (not a job) whose node was removed.

    As in SwarmKit it gets a replacement, which is never started but deleted with it.
    """
    mode = changes.service.spec.WhichOneof("mode")
    return mode == "global" and changes.view.get(api.Node, task.node_id) is None


def _can_replace_on_node(changes: ServiceChanges, node_id: str) -> bool:
    """True if a task on this node may be replaced there.

    False if the node is lost, paused, unfit or without an engine.
    """
    node = changes.view.get(api.Node, node_id)
    if node is None or is_lost(node) or not takes_tasks(node):
        return False
    accepted = constraints.readable(changes.service.spec.task.placement)
    return constraints.node_matches(accepted, node)


def _needs_plan(event: Event, task: api.Task, view: View) -> bool:
    """True when the service must be planned again after this change of a task."""
    old = event.old
    if event.action is Action.DELETE:
        return is_wanted(task) or not has_ended(task)  # a replacement may wait for its end
    if event.action is Action.CREATE or not isinstance(old, api.Task):
        return task.desired_state < _State.RUNNING
    if old.desired_state != task.desired_state:
        return True
    if old.annotations != task.annotations or origin_of(task) is not None:
        return True  # a mark has changed, or the replacement in a move has taken a step
    if has_ended(task):
        return old.status.state != task.status.state
    if old.status.state == task.status.state:
        # An update acts on the verdict of the allocator or the scheduler.
        same = (old.status.err, old.status.message) == (task.status.err, task.status.message)
        if same or task.status.state > _State.PENDING:
            return False
    elif task.status.state < _State.RUNNING:
        return task.desired_state < _State.RUNNING and task.status.state == _State.ASSIGNED
    service = view.get(api.Service, task.service_id)
    return service is not None and service.HasField("update_status")


def _affected_by_node(event: Event, node: api.Node, view: View) -> Iterable[Key]:
    """Return the ids of services whose tasks may need a change because a node has changed.

    These are the services with tasks on a node that was lost, and the global services and jobs.
    """
    old = event.old if event.action is Action.UPDATE else None
    if isinstance(old, api.Node) and _accepts_same_tasks(old, node):
        return []
    keys = {service.id: None for service in view.all(api.Service) if is_global(service)}
    if event.action is Action.DELETE or is_lost(node):
        for task in view.by(api.Task, "node", node.id):
            service = view.get(api.Service, task.service_id) if task.service_id else None
            if service is not None:
                keys[service.id] = None
    return list(keys)


def _accepts_same_tasks(old: api.Node, new: api.Node) -> bool:
    """True if a change of a node has no influence on which tasks it may run.

    After a change of leader every node goes from UNKNOWN to READY, which has no such influence.
    Large swarms have thousands of nodes, and a plan for a global service reads them all.
    """
    return (old.status.state == _DOWN) == (new.status.state == _DOWN) and fits_same_tasks(old, new)
