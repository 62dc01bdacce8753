"""Global services: one task on each fitting node."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence

from swarmd import api
from swarmd.cluster.model import constraints
from swarmd.cluster.model.nodes import lacks_engine
from swarmd.cluster.model.states import has_ended, takes_tasks
from swarmd.cluster.orchestrator import rollout
from swarmd.cluster.orchestrator.changes import ServiceChanges
from swarmd.cluster.orchestrator.restart import fill, filling
from swarmd.cluster.orchestrator.rollout import Rollout
from swarmd.cluster.orchestrator.tasks import TasksBySlot, is_lost

_State = api.TaskState


def reconcile(
    changes: ServiceChanges, tasks: Sequence[api.Task], progress: Rollout | None
) -> Rollout | None:
    """Create, stop and update the tasks of a global service: one on each node that fits.

    `progress` is that of the service's update, or None without one. Returns the new progress.
    """
    held = by_node(tasks)
    accepted = constraints.readable(changes.service.spec.task.placement)
    slots: TasksBySlot = {}
    for node in changes.view.all(api.Node):
        on_node = held.get(node.id, [])
        # While its engine does not answer, a node's description lacks the engine's labels.
        if is_lost(node) or not (lacks_engine(node) or constraints.node_matches(accepted, node)):
            changes.desire(on_node, _State.SHUTDOWN)
        elif not takes_tasks(node):
            continue  # a paused node keeps its tasks
        elif filled := filling(changes.service, on_node):
            slots[node.id] = filled
        elif changes.has_capacity():
            fill(changes, on_node, node_id=node.id)
        else:
            return progress
    _forget_missing_nodes(changes, held)
    _replace_at_once(changes, progress, slots, held)
    return rollout.advance(changes, progress, slots)


def by_node(tasks: Iterable[api.Task]) -> dict[str, list[api.Task]]:
    """Return the tasks grouped by node id."""
    held: dict[str, list[api.Task]] = defaultdict(list)
    for task in tasks:
        held[task.node_id].append(task)
    return held


def _replace_at_once(
    changes: ServiceChanges,
    progress: Rollout | None,
    slots: TasksBySlot,
    held: Mapping[str, Sequence[api.Task]],
) -> None:
    """Replace out-of-date tasks on nodes that came back after the update, all at the same time.

    `progress` is None after the update's end. `slots` has the live tasks of each node, and
    `held` also the former ones.
    """
    for node_id, tasks in list(slots.items()):
        left_out = rollout.leaves_out(changes.service, progress, node_id)
        if not left_out or any(map(changes.is_up_to_date, tasks)):
            continue
        start_first = changes.settings.start_first
        if start_first and any(map(changes.is_of_present_spec, held[node_id])):
            continue  # the update was here, and kept the old task because the new one failed
        if not changes.has_capacity():
            return
        rollout.replace_tasks(changes, node_id, tasks)
        del slots[node_id]


def _forget_missing_nodes(changes: ServiceChanges, held: Mapping[str, Sequence[api.Task]]) -> None:
    """Delete the ended tasks of removed nodes, and their replacements, which never leave NEW."""
    for node_id, tasks in held.items():
        if changes.view.get(api.Node, node_id) is None:
            changes.delete(
                task for task in tasks if has_ended(task) or task.status.state == _State.NEW
            )
