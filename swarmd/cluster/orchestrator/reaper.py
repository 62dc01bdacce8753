"""Deletes ended tasks that are no longer needed, not even to show the history of a service."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from operator import attrgetter

from swarmd import api
from swarmd.cluster.model.moves import is_evicted, mark_of
from swarmd.cluster.model.states import has_ended, is_wanted
from swarmd.cluster.orchestrator import attempts
from swarmd.cluster.orchestrator.jobs import running_iterations
from swarmd.cluster.orchestrator.tasks import created_at, is_global, is_job
from swarmd.cluster.planning import CHANGES_PER_PLAN_MAX, Delete, Key, Plan, PlanContext, Planner
from swarmd.cluster.store import Action, Event, View

NO_SERVICE: Key = ""

_State = api.TaskState


class TaskReaper(Planner):
    """Deletes old tasks: it keeps only some ended tasks for each slot or node of a service.

    It plans one service at a time: a key is a service id, or `NO_SERVICE`.
    """

    name = "task-reaper"
    owns = {"Task"}
    # As in SwarmKit, any change of a task starts the pause, and no further one extends it.
    quiet_seconds = 0.25
    burst_seconds = 0.25

    def all_keys(self, view: View) -> Iterable[Key]:
        """Return the ids of all services that have tasks."""
        return sorted({task.service_id for task in view.all(api.Task)})

    def keys_for(self, event: Event, view: View) -> Iterable[Key]:
        """Return the service id of a task that is new, or that was told to stop and has ended.

        For any other change, return the key of tasks without a service. It is cheap to plan, and
        starts the pause that all keys share. A new history limit concerns all services, and a
        removed node those that had tasks on it.
        """
        task, old = event.object, event.old
        if isinstance(task, api.Cluster) and isinstance(old, api.Cluster):
            return self.all_keys(view) if task.spec.orchestration != old.spec.orchestration else []
        if isinstance(task, api.Node) and event.action is Action.DELETE:
            return sorted({left.service_id for left in view.by(api.Task, "node", task.id)})
        if not isinstance(task, api.Task) or event.action is Action.DELETE:
            return []
        stopped = has_ended(task) and not is_wanted(task)
        matters = event.action is Action.CREATE or stopped or _is_deletable(task)
        return [task.service_id if matters else NO_SERVICE]

    def plan(self, view: View, key: Key, context: PlanContext) -> Plan:
        """Delete old tasks of the service `key`.

        These are tasks marked for removal, and the oldest ended ones above the limit.
        """
        tasks = view.by(api.Task, "service", key)
        service = view.get(api.Service, key) if key else None
        found = [task for task in tasks if _is_deletable(task)]
        if service is not None and (limit := _history_max(service, view.cluster())) >= 0:
            runs = running_iterations(view, key) if is_job(service) else set()
            found += _surplus(service, tasks, limit, runs)
        if service is not None and is_job(service) and is_global(service):
            found += (t for t in tasks if has_ended(t) and view.get(api.Node, t.node_id) is None)
        gone = {task.id: task for task in found}
        batch = list(gone.values())[:CHANGES_PER_PLAN_MAX]
        return Plan(
            changes=tuple(Delete(api.Task, task.id, task.meta.version.index) for task in batch),
            reason="old tasks",
        )


def _is_deletable(task: api.Task) -> bool:
    """True for tasks that are marked for removal and no longer run on a node.

    A task without a service can be deleted when it is ORPHANED.
    """
    if not task.service_id:
        return task.status.state == _State.ORPHANED
    if task.desired_state != _State.REMOVE:
        return False
    return task.status.state < _State.ASSIGNED or task.status.state >= _State.COMPLETE


def _history_max(service: api.Service, cluster: api.Cluster | None) -> int:
    """Maximum tasks kept per slot, including the current one; negative means no limit.

    As in SwarmKit, a service that may be restarted N times keeps at most N + 1.
    """
    limit = cluster.spec.orchestration.task_history_retention_limit if cluster else -1
    restarts = service.spec.task.restart.max_attempts
    if not restarts or is_job(service) or 0 <= limit <= restarts:
        return limit
    return restarts + 1


def _surplus(
    service: api.Service, tasks: Iterable[api.Task], limit: int, runs: set[int]
) -> list[api.Task]:
    """Return the oldest ended tasks of each slot or node that has more than `limit` tasks.

    The newest task of a slot or node is never among them. Each of a job's earlier `runs` that is
    still in progress counts by itself, since its result follows from its tasks.
    """
    earlier = runs - {service.job_status.job_iteration.index}
    slots: dict[tuple[int | str, int | None], list[api.Task]] = defaultdict(list)
    slot_of = attrgetter("node_id" if is_global(service) else "slot")
    for task in tasks:
        run = task.job_iteration.index if earlier else None
        slots[slot_of(task), run if run in earlier else None].append(task)
    found: list[api.Task] = []
    for held in slots.values():
        if len(held) > max(limit, 1):
            found += _oldest_ended(held, len(held) - limit)
    return found


def _oldest_ended(held: Sequence[api.Task], count: int) -> list[api.Task]:
    *by_age, newest = sorted(held, key=created_at)
    if newest.spec.restart.max_attempts:
        # A SwarmKit manager's restarts can only be counted from its tasks.
        needed = {task.id for task in attempts.evidence(newest, held)}
        by_age = [task for task in by_age if task.id not in needed]
    # A mark stands for a move that is not over.
    by_age = [task for task in by_age if mark_of(task) is None or is_evicted(task)]
    return [task for task in by_age if has_ended(task) or _never_ran(task)][:count]


def _never_ran(task: api.Task) -> bool:
    """True for a task that was told to stop before it had a node."""
    return task.status.state < _State.ASSIGNED and task.desired_state > _State.RUNNING
