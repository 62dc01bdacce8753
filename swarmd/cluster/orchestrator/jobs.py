"""Jobs: tasks that run to completion, a given number of times or once on each node."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence

from swarmd import api
from swarmd.base import limits
from swarmd.cluster.model import constraints
from swarmd.cluster.model.states import has_ended, is_wanted, takes_tasks
from swarmd.cluster.orchestrator.changes import ServiceChanges
from swarmd.cluster.orchestrator.global_ import by_node
from swarmd.cluster.orchestrator.restart import fill
from swarmd.cluster.orchestrator.tasks import is_lost, reported_at

# Seconds between two checks of a running global job for nodes that the leader has not heard from.
UNKNOWN_SECONDS = 1.0

_State = api.TaskState


def reconcile_replicated(changes: ServiceChanges, tasks: Sequence[api.Task]) -> None:
    """Create tasks of a replicated job until enough have completed.

    No more of them run at the same time than the job's spec allows.
    """
    job = changes.service.spec.replicated_job
    # A stock manager may have stored any number.
    total = min(job.total_completions, limits.TASKS_PER_SERVICE_MAX)
    present, former = _iterations(changes.service, tasks)
    needless = (task for task in former if not has_ended(task) or task.slot >= total)
    changes.desire(needless, _State.REMOVE)
    changes.desire(_overtaken(present), _State.REMOVE)
    complete = len({task.slot for task in present if task.status.state == _State.COMPLETE})
    at_work = sum(is_wanted(task) and task.status.state != _State.COMPLETE for task in present)
    at_work += _given_up_lately(present)
    count = min(job.max_concurrent - at_work, total - complete - at_work)
    taken = {task.slot for task in present}
    by_slot = defaultdict(list)
    for task in former:
        by_slot[task.slot].append(task)
    for slot in range(total):
        if count <= 0 or not changes.has_capacity():
            return
        if slot not in taken:
            fill(changes, by_slot[slot], slot=slot)
            count -= 1


def _overtaken(tasks: Sequence[api.Task]) -> list[api.Task]:
    """Return the tasks that were given up with their node, once their replacements have completed.

    Clients would wait for them, or count their slots twice if the node returns.
    """
    unfailed = [task for task in tasks if task.status.state <= _State.COMPLETE]
    done = {task.slot for task in unfailed if is_wanted(task) and has_ended(task)}
    return [task for task in unfailed if task.slot in done and not is_wanted(task)]


def _given_up_lately(tasks: Sequence[api.Task]) -> int:
    """Return the number of slots that have failed permanently since the last completed task.

    They count as running tasks until another task completes. So a job whose tasks all fail stops,
    instead of trying all its slots.
    """
    done = [task for task in tasks if task.status.state == _State.COMPLETE]
    last = max(map(reported_at, done), default=0.0)
    alive = {task.slot for task in tasks if is_wanted(task)} | {task.slot for task in done}
    return len({task.slot for task in tasks if reported_at(task) > last} - alive)


def reconcile_global(changes: ServiceChanges, tasks: Sequence[api.Task]) -> None:
    """Create tasks of a global job: one on each node that is ready and fits."""
    present, former = _iterations(changes.service, tasks)
    changes.desire(former, _State.REMOVE)
    nodes = changes.view.all(api.Node)
    lost = {node.id for node in nodes if is_lost(node)}
    changes.desire((task for task in present if _left_on(task, lost)), _State.SHUTDOWN)
    # If a task was shut down because its node was drained, the job runs there again later.
    done = {task.node_id for task in present if task.status.state != _State.SHUTDOWN}
    under_way = not present or any(is_wanted(task) and not has_ended(task) for task in present)
    accepted = constraints.readable(changes.service.spec.task.placement)
    held = by_node(tasks)
    for node in nodes:
        if node.id in done or not takes_tasks(node) or not constraints.node_matches(accepted, node):
            continue
        if node.status.state == api.NodeStatus.State.READY:
            if not changes.has_capacity():
                return
            fill(changes, held.get(node.id, ()), node_id=node.id)
        elif node.status.state == api.NodeStatus.State.UNKNOWN and under_way:
            # A new leader has not heard from its nodes yet, and their return causes no plan.
            changes.wake(changes.now + UNKNOWN_SECONDS)


def _iterations(
    service: api.Service, tasks: Iterable[api.Task]
) -> tuple[list[api.Task], list[api.Task]]:
    """Return the tasks of the job's current run, and those of former runs.

    Each update of a job starts a new run.
    """
    number = service.job_status.job_iteration.index
    present: list[api.Task] = []
    former: list[api.Task] = []
    for task in tasks:
        (present if task.job_iteration.index == number else former).append(task)
    return present, former


def _left_on(task: api.Task, lost: set[str]) -> bool:
    return task.node_id in lost and not has_ended(task)
