"""Marks the tasks of removed nodes as ORPHANED, because no agent will report on them any more.

A node may have had more tasks than one entry of the log can change. So its removal only deletes the
node, and this planner does the rest, also after a change of leader.
"""

from __future__ import annotations

from collections.abc import Iterable

from swarmd import api
from swarmd.base.timestamps import timestamp
from swarmd.cluster.model.states import has_ended
from swarmd.cluster.planning import CHANGES_PER_PLAN_MAX, Key, Plan, PlanContext, Planner, Update
from swarmd.cluster.store import Action, Event, View, edit

# The text that users see in `docker inspect` of such a task.
ORPHANED_MESSAGE = "Task belonged to a node that has been deleted"


class Orphans(Planner):
    """Sets unfinished tasks of deleted nodes to ORPHANED.

    It plans for one deleted node at a time: a key is the node's id. New replacements are left to
    the orchestrator.
    """

    name = "orphans"
    owns = {"Task.status"}
    quiet_seconds = 0.0

    def all_keys(self, view: View) -> Iterable[Key]:
        """Return the ids of nodes that no longer exist but have unfinished tasks."""
        ids = {task.node_id for task in view.all(api.Task) if not has_ended(task)}
        return sorted(id for id in ids if id and view.get(api.Node, id) is None)

    def keys_for(self, event: Event, view: View) -> Iterable[Key]:
        """Return the id of a node that was just deleted.

        For a changed task, return the id of its node if that node no longer exists.
        """
        if isinstance(event.object, api.Node):
            return [event.object.id] if event.action is Action.DELETE else []
        if isinstance(event.object, api.Task):
            node_id = event.object.node_id
            return [node_id] if node_id and view.get(api.Node, node_id) is None else []
        return []

    def plan(self, view: View, key: Key, context: PlanContext) -> Plan:
        """Set unfinished tasks of the deleted node `key` to ORPHANED.

        One plan changes only a limited number of tasks.
        """
        if view.get(api.Node, key) is not None:
            return Plan()
        tasks = view.by(api.Task, "node", key)
        left = [task for task in tasks if not has_ended(task) and not _is_new_replacement(task)]
        return Plan(
            changes=tuple(Update(_orphaned(task, context)) for task in left[:CHANGES_PER_PLAN_MAX]),
            reason=f"{len(left)} tasks belonged to a node that was removed",
        )


def _is_new_replacement(task: api.Task) -> bool:
    """True for a replacement that was just created. The orchestrator deletes or starts it next."""
    return task.status.state == api.TaskState.NEW and task.desired_state == api.TaskState.READY


def _orphaned(task: api.Task, context: PlanContext) -> api.Task:
    draft = edit(task)
    draft.status.CopyFrom(
        api.TaskStatus(
            timestamp=timestamp(context.now),
            state=api.TaskState.ORPHANED,
            message=ORPHANED_MESSAGE,
        )
    )
    return draft
