"""Rebalances: which tasks are marked next so that services get the scheduler's spread.

The moves are recomputed at each step from the current placement. A rebalance always ends: it marks
each slot at most once, and fails if a replacement fails or if nothing has moved for a long time.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from functools import partial

from msgspec import Struct
from msgspec.structs import replace

from swarmd import api
from swarmd.cluster.controllers.moves.moving import MovePlan, ServiceMoves, hostname, is_live
from swarmd.cluster.model.moves import REBALANCES, Cause, Mark, Rebalance, RebalanceState
from swarmd.cluster.model.names import slot_name
from swarmd.cluster.model.volumes import is_local
from swarmd.cluster.planning import Delete, PlanContext, Update
from swarmd.cluster.scheduler.balance import Placement, Relocation, plan_moves
from swarmd.cluster.scheduler.successors import uses_node
from swarmd.cluster.store import View

# A rebalance fails if no move has begun or ended for this many seconds beyond the update delay.
STALL_SECONDS = 900.0

_Mount = api.Mount.Type
_NEVER = api.RestartPolicy.RestartCondition.NONE


class PlannedMove(Struct, frozen=True):
    """A task, and the host names of its node and of the node that its replacement would get."""

    task: api.Task
    source: str
    target: str


class Preview(Struct, frozen=True):
    """The moves that a rebalance of a service would make, or else why it is `skipped`."""

    service: api.Service
    skipped: str
    moves: Sequence[PlannedMove]


def preview(view: View, ids: Iterable[str], now: float, *, force: bool) -> list[Preview]:
    """Return what rebalancing these services together would do. Unknown ids are left out."""
    plan = MovePlan(view, PlanContext(now, new_id=str))
    services = [found for id in ids if (found := plan.service(id)) is not None]
    skipped = {
        service_moves.service.id: _why_skipped(service_moves, force) or _why_held(service_moves)
        for service_moves in services
    }
    requests = {id: Rebalance(id, now, force) for id, reason in skipped.items() if not reason}
    planned = _plan_together(plan, requests)
    return [
        Preview(
            service_moves.service,
            skipped[service_moves.service.id],
            [
                PlannedMove(task, hostname(view, task.node_id), hostname(view, target))
                for task, target in planned.get(service_moves.service.id, ())
            ],
        )
        for service_moves in services
    ]


def local_data(spec: api.TaskSpec) -> str:
    """Name a mount whose data a task would leave behind on its node; "" if it has none."""
    for mount in spec.container.mounts:
        driver = mount.volume_options.driver_config
        if mount.type == _Mount.VOLUME and is_local(driver.name, driver.options):
            return f"the local volume {mount.source or mount.target}"
        if mount.type == _Mount.BIND and not mount.readonly and not mount.source.endswith(".sock"):
            return f"the writable bind mount {mount.source}"
    return ""


def advance(plan: MovePlan, rebalances: Sequence[tuple[api.Resource, Rebalance]]) -> None:
    """Take the next step of each rebalance that runs, and delete those of removed services."""
    running: dict[str, Rebalance] = {}
    resources: dict[str, api.Resource] = {}
    for resource, request in rebalances:
        id = request.service_id
        if plan.view.get(api.Service, id) is None:
            plan.add(Delete(api.Resource, resource.id, resource.meta.version.index))
        elif request.state is RebalanceState.RUNNING and (service := plan.service(id)) is not None:
            resources[id], running[id] = resource, _observed(plan, service, request)
    ready = {
        id: request
        for id, request in running.items()
        if request.state is RebalanceState.RUNNING and not _why_held(plan.services[id])
    }
    due = (
        any(_is_due(plan.services[id], candidate) for id, candidate in ready.items())
        and not plan.awaits_nodes
    )
    planned = _plan_together(plan, ready) if due else {}
    for id, request in running.items():
        _step(plan, plan.services[id], resources[id], request, planned.get(id))


def _why_skipped(service: ServiceMoves, force: bool) -> str:
    if not service.service.spec.HasField("replicated"):
        return "only replicated services can be rebalanced"
    if volume := service.bound_volume():
        return f"its tasks stay with their volumes, such as {volume}"
    if force:
        return ""
    spec = service.service.spec.task
    if spec.HasField("restart") and spec.restart.condition == _NEVER:
        return (
            "its restart condition is none, but moving a task starts it again; use --force to "
            "allow it"
        )
    data = local_data(spec)
    return data and f"its tasks would leave {data} behind; use --force to move them anyway"


def _why_held(service: ServiceMoves) -> str:
    reasons = (service.why_stays(task) for tasks in service.live.values() for task in tasks)
    return next(filter(None, reasons), "")


def _under_way(service: ServiceMoves, request: Rebalance) -> int:
    slots = {move.old.slot for move in service.moves.values() if move.mark.cause is Cause.REBALANCE}
    return len(slots.difference(request.moved))


def _is_due(service: ServiceMoves, request: Rebalance) -> bool:
    """True if a rebalance may begin a move, or may be complete."""
    return service.may_begin() or not _under_way(service, request)


def _observed(plan: MovePlan, service: ServiceMoves, request: Rebalance) -> Rebalance:
    """Return the rebalance updated with its completed moves, or marked as failed."""
    if reason := _why_skipped(service, request.force):
        return replace(request, state=RebalanceState.COMPLETED, message=reason, left=0)
    moved, tried = set(request.moved), set(request.tried)
    for move in service.moves.values():
        if move.mark.cause is not Cause.REBALANCE or move.old.slot not in tried:
            continue
        if move.failure:
            where = hostname(plan.view, move.mark.target)
            message = f"the replacement of {slot_name(move.old)} failed on {where}: {move.failure}"
            return replace(request, state=RebalanceState.FAILED, message=message)
        if move.new is not None and not is_live(move.old) and service.is_healthy(move.old.slot):
            moved.add(move.old.slot)
    if len(moved) > len(request.moved) or request.progress_at > plan.now + STALL_SECONDS:
        left = max(0, request.left - len(moved) + len(request.moved))
        request = replace(request, moved=tuple(sorted(moved)), left=left, progress_at=plan.now)
    stalled_at = request.progress_at + service.config.delay + STALL_SECONDS
    plan.wake(stalled_at)
    if stalled_at <= plan.now:
        message = f"no task has moved for {STALL_SECONDS / 60:g} minutes: {_awaited(service)}"
        return replace(request, state=RebalanceState.FAILED, message=message)
    return request


def _awaited(service: ServiceMoves) -> str:
    for move in service.moves.values():
        return f"{slot_name(move.old)}: {service.progress(move.new)}"
    return _why_held(service) or service.awaited()[0]


def _plan_together(
    plan: MovePlan, requests: Mapping[str, Rebalance]
) -> dict[str, list[Relocation]]:
    """Return the moves that are still to begin, by service id."""
    found = ((id, _placement(plan.services[id], request)) for id, request in requests.items())
    placements = {id: placement for id, placement in found if placement is not None}
    planned = plan_moves(plan.view, list(placements.values())) if placements else []
    return {id: [] for id in requests} | dict(zip(placements, planned, strict=True))


def _placement(service: ServiceMoves, request: Rebalance) -> Placement | None:
    """Return where the tasks of a service are, or are moving; None if none has a node."""
    movable, fixed, example = [], [], None
    tried = set(request.tried)
    for slot, tasks in service.live.items():
        task = next((other for other in tasks if other.id in service.moves), tasks[0])
        if not uses_node(task):
            continue
        example = task
        if (move := service.moves.get(task.id)) is not None:
            fixed.append(move.mark.target or (move.new.node_id if move.new is not None else ""))
        elif slot in tried or len(tasks) > 1:
            fixed.append(task.node_id)
        else:
            movable.append(task)
    return None if example is None else Placement(example, movable, fixed, request.nodes)


def _step(
    plan: MovePlan,
    service: ServiceMoves,
    resource: api.Resource,
    request: Rebalance,
    planned: Sequence[Relocation] | None,
) -> None:
    """Begin the `planned` moves that are allowed now, and store the rebalance's progress."""
    begun: list[Relocation] = []
    if planned is not None:
        for move in planned:
            if len(begun) + 1 >= plan.capacity:
                plan.wake(plan.now + 0.01)
                break
            if not service.may_begin(move.task.slot):
                break
            service.busy.add(move.task.slot)
            begun.append(move)
        request = replace(request, left=len(planned) + _under_way(service, request))
        if not request.left:
            request = replace(request, state=RebalanceState.COMPLETED, message="")
    if begun:
        tried = (*request.tried, *(move.task.slot for move in begun))
        request = replace(request, tried=tried, progress_at=plan.now)
    if request.state is RebalanceState.RUNNING and not begun:
        request = replace(request, message=_awaited(service))
    if request != REBALANCES.value_of(resource):
        plan.add(Update(REBALANCES.updated(resource, request)))
    is_stored = partial(_is_stored, resource.id, REBALANCES.to_bytes(request))
    for task, target in begun:
        service.begin(task, Mark(Cause.REBALANCE, plan.mark_id, target), is_stored)


def _is_stored(resource_id: str, payload: bytes, view: View) -> bool:
    """A task is marked only after its slot was noted, and not if the rebalance was cancelled."""
    resource = view.get(api.Resource, resource_id)
    return resource is not None and resource.payload.value == payload
