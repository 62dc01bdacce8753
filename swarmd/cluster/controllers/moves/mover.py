"""The planner that marks tasks for drains and rebalances, and removes marks of finished moves.

The orchestrator replaces marked tasks (`orchestrator/moves.py`), and the scheduler places the
replacements. See docs/reference/moves.md.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Set

from swarmd import api
from swarmd.base.labels import DRAIN_LABEL
from swarmd.cluster.controllers.moves import drain, rebalance
from swarmd.cluster.controllers.moves.moving import Move, MovePlan, ServiceMoves, is_live
from swarmd.cluster.model import moves
from swarmd.cluster.model.moves import Cause, RebalanceState, drain_deadline, is_draining
from swarmd.cluster.planning import Key, Plan, PlanContext, Planner, Update
from swarmd.cluster.store import Action, Event, View, edit

KEY = "cluster"
# Times to plan again are rounded up to this many seconds, so that services share their plans.
WAKE_STEP_SECONDS = 0.25

_Availability = api.NodeSpec.Availability


class Mover(Planner):
    """Marks the tasks that are to move next.

    All nodes and services are planned under one key, because a service's parallelism holds for all
    its moves together, and because rebalances share the nodes' room.
    """

    name = "mover"
    owns = {"Task.annotations", "Node.spec", "Resource", "Resource.payload"}
    quiet_seconds = 0.1
    burst_seconds = 0.5

    def __init__(self) -> None:
        # The ids of services that may have marks, or that the last plan has read.
        self._watched: set[str] = set()

    def all_keys(self, view: View) -> Iterable[Key]:
        """Return the planner's only key, after finding the marks of former leaders."""
        self._watched = {
            task.service_id
            for task in view.all(api.Task)
            if task.annotations.indices and moves.mark_of(task) is not None
        }
        return [KEY]

    def keys_for(self, event: Event, view: View) -> Iterable[Key]:
        """Return the planner's only key if the event concerns a drain or a rebalance."""
        obj = event.object
        if isinstance(obj, api.Task):
            matters = obj.service_id in self._watched
        elif isinstance(obj, api.Node):
            labelled = DRAIN_LABEL in obj.spec.annotations.labels
            matters = bool(self._watched) or labelled or is_draining(obj)
        elif isinstance(obj, api.Service):
            matters = obj.id in self._watched or event.action is Action.DELETE
        else:
            matters = moves.REBALANCES.includes(obj)
        return [KEY] if matters else []

    def plan(self, view: View, key: Key, context: PlanContext) -> Plan:
        """Remove the marks of moves that are over, then go on with drains, then with rebalances."""
        plan = MovePlan(view, context)
        rebalances = moves.REBALANCES.all(view)
        running = {
            rebalance.service_id
            for _, rebalance in rebalances
            if rebalance.state is RebalanceState.RUNNING
        }
        needed = set(running)
        for node in drain.draining_nodes(view):
            left = drain.advance(plan, node).tasks
            needed.update(progress.task.service_id for progress in left)
            if all(progress.step is drain.Step.LAST for progress in left):
                _finish(plan, node)
        rebalance.advance(plan, rebalances)
        for id in sorted(self._watched | needed):
            if (service := plan.service(id)) is not None and service.moves:
                needed.add(id)
                _remove_marks(plan, service, running)
        for node in view.all(api.Node):
            if node.spec.availability == _Availability.ACTIVE:
                # A Docker Engine leader has left the label of a cancelled drain.
                _finish(plan, node)
        self._watched = needed
        wake_at = None
        if not math.isinf(plan.wake_at):
            wake_at = math.ceil(plan.wake_at / WAKE_STEP_SECONDS) * WAKE_STEP_SECONDS
        return Plan(tuple(plan.changes), wake_at=wake_at, reason="tasks move")


def _finish(plan: MovePlan, node: api.Node) -> None:
    """Remove the label of a node's drain. Unless that was cancelled, the node is now drained."""
    if DRAIN_LABEL in node.spec.annotations.labels:
        draft = edit(node)
        del draft.spec.annotations.labels[DRAIN_LABEL]
        if drain_deadline(node) is not None:
            draft.spec.availability = _Availability.DRAIN
        plan.add(Update(draft))


def _remove_marks(plan: MovePlan, service: ServiceMoves, rebalanced: Set[str]) -> None:
    """Remove the marks of a service's moves that are over, cancelled or futile."""
    for move in service.moves.values():
        node = plan.view.get(api.Node, move.old.node_id)
        if is_live(move.old):
            if move.mark.cause is Cause.REBALANCE:
                is_asked_for = service.service.id in rebalanced
            else:
                is_asked_for = node is not None and is_draining(node)
            futile = move.mark.cause is not Cause.TIMEOUT and service.is_futile(move)
            if futile or not is_asked_for:
                plan.mark(move.old, None)
        elif service.is_over(move) or not _lasts_until_healthy(move, node):
            plan.mark(move.old, None)


def _lasts_until_healthy(move: Move, node: api.Node | None) -> bool:
    """True if a move whose old task was replaced lasts until its slot is healthy.

    `node drain` waits for that even if the first replacement fails.
    """
    if move.mark.cause is Cause.UNHEALTHY or move.old.desired_state == api.TaskState.REMOVE:
        return False
    return move.new is not None or (node is not None and drain_deadline(node) is not None)
