"""Rejects tasks on nodes that have changed and no longer fit them."""

from __future__ import annotations

from collections.abc import Iterable

from swarmd import api
from swarmd.base.timestamps import timestamp
from swarmd.cluster.model import constraints
from swarmd.cluster.model.nodes import lacks_engine
from swarmd.cluster.model.resources import Free
from swarmd.cluster.model.states import REJECTED_BY_ENFORCER, fits_same_tasks, has_ended, is_wanted
from swarmd.cluster.orchestrator.updatestatus import PAUSED, UNDER_WAY
from swarmd.cluster.planning import CHANGES_PER_PLAN_MAX, Key, Plan, PlanContext, Planner, Update
from swarmd.cluster.store import Action, Event, View, edit

MESSAGE = REJECTED_BY_ENFORCER
REASON = "assigned node no longer meets constraints"

_State = api.TaskState


class ConstraintEnforcer(Planner):
    """Rejects tasks when their node has changed and no longer fits them.

    It plans one node at a time: a key is a node id. Only nodes with availability ACTIVE are
    checked.
    """

    name = "constraint-enforcer"
    owns = {"Task.status"}
    sees_tasks = False
    quiet_seconds = 0.0

    def all_keys(self, view: View) -> Iterable[Key]:
        """Return the ids of all nodes."""
        return [node.id for node in view.all(api.Node)]

    def keys_for(self, event: Event, view: View) -> Iterable[Key]:
        """Return the node's id if it has tasks, and its update can make them unfit for it."""
        node, old = event.object, event.old
        if not isinstance(node, api.Node) or event.action is not Action.UPDATE:
            return []
        if not view.has(api.Task, "node", node.id):
            return []
        return [] if isinstance(old, api.Node) and fits_same_tasks(old, node) else [node.id]

    def plan(self, view: View, key: Key, context: PlanContext) -> Plan:
        """Set tasks that no longer fit the node `key` to REJECTED.

        The orchestrator replaces them.
        """
        node = view.get(api.Node, key)
        if node is None or node.spec.availability != api.NodeSpec.Availability.ACTIVE:
            return Plan()
        if lacks_engine(node):
            # The node's labels and generic resources are unknown until its engine responds.
            return Plan()
        free = Free(node.description.resources)
        rejected = []
        for task in view.by(api.Task, "node", key):
            if not _is_checked(task):
                continue
            if _fits(task, node, view) and free.fits(task.spec.resources.reservations):
                free.take(task)
            else:
                rejected.append(task)
        batch = rejected[:CHANGES_PER_PLAN_MAX]
        return Plan(tuple(Update(_rejected(task, context.now)) for task in batch), reason=REASON)


def _is_checked(task: api.Task) -> bool:
    at_work = task.status.state >= _State.ASSIGNED and not has_ended(task)
    return at_work and task.desired_state >= _State.ASSIGNED and is_wanted(task)


def _fits(task: api.Task, node: api.Node, view: View) -> bool:
    """Whether the node meets the current constraints of the task's service.

    During an update, it is enough that the node meets the task's own constraints, because the
    update will replace the task.
    """
    service = view.get(api.Service, task.service_id) if task.service_id else None
    specs = [task.spec if service is None else service.spec.task]
    if service is not None and service.update_status.state in (*UNDER_WAY, *PAUSED):
        specs.append(task.spec)
    return any(constraints.node_matches(constraints.readable(s.placement), node) for s in specs)


def _rejected(task: api.Task, now: float) -> api.Task:
    draft = edit(task)
    draft.status.state = _State.REJECTED
    draft.status.message, draft.status.err = MESSAGE, REASON
    draft.status.timestamp.CopyFrom(timestamp(now))
    return draft
