"""Jobs: tasks that run to completion, a given number of times or once on each node."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence

from swarmd import api
from swarmd.cluster.model import schedules
from swarmd.cluster.model.jobs import job_size, next_nodes, next_slots
from swarmd.cluster.model.states import has_ended, is_wanted
from swarmd.cluster.orchestrator.changes import ServiceChanges
from swarmd.cluster.orchestrator.global_ import by_node
from swarmd.cluster.orchestrator.restart import fill
from swarmd.cluster.orchestrator.tasks import is_lost
from swarmd.cluster.store import View

# Seconds between two checks of a running global job for nodes that the leader has not heard from.
UNKNOWN_SECONDS = 1.0

_State = api.TaskState


def reconcile_replicated(changes: ServiceChanges, tasks: Sequence[api.Task]) -> None:
    """Create tasks of a replicated job until enough have completed.

    No more of them run at the same time than the job's spec allows.
    """
    spec = changes.service.spec
    present, former, in_progress = _iterations(changes, tasks)
    total = job_size(spec).total
    needless = (task for task in former if not has_ended(task) or task.slot >= total)
    changes.desire(needless, _State.REMOVE)
    changes.desire(_superseded(present), _State.REMOVE)
    by_slot = defaultdict(list)
    for task in former:
        by_slot[task.slot].append(task)
    for slot in next_slots(spec, present) if in_progress else ():
        if not changes.has_capacity():
            return
        fill(changes, by_slot[slot], slot=slot)


def _superseded(tasks: Sequence[api.Task]) -> list[api.Task]:
    """Return the tasks on lost nodes whose replacements have completed.

    Clients would wait for them, or count their slots twice if the node returns.
    """
    unfailed = [task for task in tasks if task.status.state <= _State.COMPLETE]
    done = {task.slot for task in unfailed if is_wanted(task) and has_ended(task)}
    return [task for task in unfailed if task.slot in done and not is_wanted(task)]


def reconcile_global(changes: ServiceChanges, tasks: Sequence[api.Task]) -> None:
    """Create tasks of a global job: one on each node that is ready and fits."""
    present, former, in_progress = _iterations(changes, tasks)
    changes.desire(former, _State.REMOVE)
    nodes = changes.view.all(api.Node)
    lost = {node.id for node in nodes if is_lost(node)}
    changes.desire((task for task in tasks if _left_on(task, lost, former)), _State.SHUTDOWN)
    under_way = not present or any(is_wanted(task) and not has_ended(task) for task in present)
    held = by_node([*former, *present])
    for node in next_nodes(changes.service.spec, present, nodes) if in_progress else ():
        if node.status.state == api.NodeStatus.State.READY:
            if not changes.has_capacity():
                return
            fill(changes, held.get(node.id, ()), node_id=node.id)
        elif under_way or schedules.is_waiting_job(changes.service):
            # A new leader has not heard from its nodes yet, and their return causes no plan.
            changes.wake(changes.now + UNKNOWN_SECONDS)


def is_held_up(changes: ServiceChanges, tasks_there: Sequence[api.Task]) -> bool:
    """True while a task of an ended run in a slot or on a node has yet to be told to stop."""
    _, former, _ = _iterations(changes, tasks_there)
    return any(is_wanted(task) and not has_ended(task) for task in former)


def running_iterations(view: View, service_id: str) -> set[int]:
    """Return the iterations of those runs in a job's history that are in progress."""
    return {run.iteration for run in schedules.history_of(view, service_id).running}


def _iterations(
    changes: ServiceChanges, tasks: Iterable[api.Task]
) -> tuple[list[api.Task], list[api.Task], bool]:
    """Return the tasks of the job's current run, those of ended runs, and whether it may get more.

    Each update of an ordinary job starts a new run and ends the last. The runs of a scheduled job
    are in its history, and may overlap.
    """
    service = changes.service
    number = service.job_status.job_iteration.index
    running = {number}
    if schedules.is_waiting_job(service):
        running = running_iterations(changes.view, service.id)
    present: list[api.Task] = []
    former: list[api.Task] = []
    for task in tasks:
        if task.job_iteration.index == number:
            present.append(task)
        elif task.job_iteration.index not in running:
            former.append(task)
    return present, former, number in running


def _left_on(task: api.Task, lost: set[str], former: Sequence[api.Task]) -> bool:
    return task.node_id in lost and not has_ended(task) and task not in former
