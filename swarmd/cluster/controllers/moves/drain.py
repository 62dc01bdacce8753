"""Drains: which tasks of a node are marked next, and what each of the others waits for.

`node drain` pauses a node and stores the deadline in its label. When only tasks of global services
and tasks with bound volumes are left, the node gets the availability DRAIN, which stops them. On a
node that is given this availability directly, the orchestrator replaces most tasks at once. It
leaves those of start-first services to this module, which marks them all, and stops those that are
left at the default timeout.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import StrEnum

from msgspec import Struct

from swarmd import api
from swarmd.base.timestamps import seconds
from swarmd.cluster.controllers.moves.moving import Move, MovePlan, ServiceMoves, is_live
from swarmd.cluster.model.moves import (
    DRAIN_TIMEOUT_SECONDS,
    Cause,
    Mark,
    drain_deadline,
    is_draining,
)
from swarmd.cluster.orchestrator.tasks import is_down, is_job, is_start_first
from swarmd.cluster.planning import PlanContext
from swarmd.cluster.scheduler import volumerules
from swarmd.cluster.scheduler.bindings import Bindings
from swarmd.cluster.scheduler.successors import uses_node
from swarmd.cluster.store import View

_DRAIN = api.NodeSpec.Availability.DRAIN


class Step(StrEnum):
    """How far a task of a draining node is."""

    WAITING = "waiting"  # for its turn
    MOVING = "moving"
    BLOCKED = "blocked"  # it stays until the timeout, unless something changes
    STOPPING = "stopping"
    LAST = "last"  # of a global service, or bound to a volume on the node


class TaskProgress(Struct, frozen=True):
    """A task that a drain has not finished moving, with the reason as a text for users."""

    task: api.Task
    step: Step
    reason: str = ""


class DrainProgress(Struct, frozen=True):
    """A draining node and what is left on it. `deadline` is in seconds since the epoch."""

    node: api.Node
    deadline: float
    timed_out: bool
    tasks: Sequence[TaskProgress]


def drains(view: View, now: float) -> list[DrainProgress]:
    """Return the progress of all drains that are not finished, as the mover sees it."""
    plan = MovePlan(view, PlanContext(now, new_id=str))
    found = [advance(plan, node) for node in draining_nodes(view)]
    return [
        progress
        for progress in found
        if progress.tasks or drain_deadline(progress.node) is not None
    ]


def draining_nodes(view: View) -> list[api.Node]:
    """Return the nodes whose tasks are to leave, those with the least time first."""
    return sorted(filter(is_draining, view.all(api.Node)), key=_deadline)


def _deadline(node: api.Node) -> float:
    """Without `node drain`, the time counts from the node's last change.

    A label could record the exact time, but it would change the spec that a Docker client has just
    written.
    """
    deadline = drain_deadline(node)
    return seconds(node.meta.updated_at) + DRAIN_TIMEOUT_SECONDS if deadline is None else deadline


def advance(plan: MovePlan, node: api.Node) -> DrainProgress:
    """Mark the tasks of a draining node whose turn it is. Returns what the drain waits for."""
    deadline = _deadline(node)
    timed_out = deadline <= plan.now
    plan.wake(deadline)
    awaits = drain_deadline(node) is not None and not timed_out
    found = []
    tasks = plan.view.by(api.Task, "node", node.id)
    for task in sorted(tasks, key=lambda task: (task.service_annotations.name, task.slot)):
        there = uses_node(task) and not is_down(node)
        if not task.service_id or not (there or (awaits and task.annotations.indices)):
            continue
        service = plan.service(task.service_id)
        move = service.moves.get(task.id) if service is not None else None
        if service is not None and there and is_live(task):
            found.append(TaskProgress(task, *_step(plan, node, service, task, timed_out)))
        elif service is not None and move is not None and awaits and _is_awaited(service, move):
            found.append(TaskProgress(task, *_moving(service, move)))
        elif there:
            found.append(TaskProgress(task, Step.STOPPING))
    return DrainProgress(node, deadline, timed_out, found)


def _is_awaited(service: ServiceMoves, move: Move) -> bool:
    return move.mark.cause is not Cause.UNHEALTHY and not service.is_healthy(move.old.slot)


def _step(
    plan: MovePlan, node: api.Node, service: ServiceMoves, task: api.Task, timed_out: bool
) -> tuple[Step, str]:
    """Mark a live task if it is its turn, and return how far it is."""
    at_once = node.spec.availability == _DRAIN
    if service.service.spec.HasField("global"):
        return (Step.STOPPING, "") if at_once else (Step.LAST, "global services go last")
    if is_job(service.service) and not (timed_out and drain_deadline(node) is not None):
        return Step.BLOCKED, "a job's task stays until it has completed"
    if (bound := volumerules.requirement(Bindings(plan.view), task)) and bound.nodes <= {node.id}:
        return _bound_step(plan, service, task, bound.volume, at_once)
    if timed_out:
        plan.mark(task, Mark(Cause.TIMEOUT))
        return Step.STOPPING, "the drain has timed out"
    runs = task.status.state == api.TaskState.RUNNING
    if at_once and not (runs and is_start_first(service.service)):
        return Step.STOPPING, ""
    return _move_step(plan, node, service, task, at_once)


def _bound_step(
    plan: MovePlan, service: ServiceMoves, task: api.Task, volume: str, at_once: bool
) -> tuple[Step, str]:
    """A task that is bound to the node cannot move, so it keeps running as long as possible."""
    if not at_once:
        return Step.LAST, f"it stops last, and then waits for its volume {volume}"
    if is_start_first(service.service):  # The orchestrator would wait for a replacement.
        plan.mark(task, Mark(Cause.TIMEOUT))
    return Step.STOPPING, ""


def _move_step(
    plan: MovePlan, node: api.Node, service: ServiceMoves, task: api.Task, at_once: bool
) -> tuple[Step, str]:
    runs = task.status.state == api.TaskState.RUNNING
    if (move := service.moves.get(task.id)) is not None:
        return _moving(service, move)
    if reason := service.why_stays(task):
        return Step.BLOCKED, reason
    if len(service.live[task.slot]) > 1:
        return Step.WAITING, "it is taking over from another task, or giving way to one"
    if node.status.state != api.NodeStatus.State.READY:
        return Step.WAITING, "the node is not connected"
    if reason := service.why_none_fits(task):
        return Step.BLOCKED, reason
    if runs and not at_once and not service.may_begin(task.slot):
        reason, failing = service.awaited(task.slot)
        return Step.BLOCKED if failing else Step.WAITING, reason
    # Tasks that never get healthy must not keep the drain from ending.
    failing = not service.is_healthy(task.slot) and bool(service.failure_in(task.slot))
    service.begin(task, Mark(Cause.UNHEALTHY if failing else Cause.DRAIN, plan.mark_id))
    return Step.MOVING, service.progress(None)


def _moving(service: ServiceMoves, move: Move) -> tuple[Step, str]:
    slot = move.old.slot
    if is_live(move.old):
        new, failure = move.new, move.failure
    else:
        new = next(iter(service.live.get(slot, ())), None)
        failure = service.failure_in(slot) if move.new is None else ""
    if failure and (new is None or new.status.state != api.TaskState.RUNNING):
        return Step.BLOCKED, f"its replacement failed: {failure}"
    stuck = new is not None and not new.node_id and bool(new.status.err)
    return Step.BLOCKED if stuck else Step.MOVING, service.progress(new)
