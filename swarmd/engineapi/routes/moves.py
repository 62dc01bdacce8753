"""Drains and rebalances, below /swarmd. Only swarmd has these routes.

The routes only store what is asked for; the leader's mover does the work. The shapes of requests
and responses are in docs/reference/moves.md.
"""

from __future__ import annotations

import asyncio
import math
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from copy import deepcopy
from itertools import islice
from typing import Any

from aiohttp import web

from swarmd import api
from swarmd.base.errors import AlreadyExists, InvalidArgument, NotFound
from swarmd.base.labels import DRAIN_LABEL
from swarmd.base.timestamps import timestamp
from swarmd.cluster.access.policy import owns
from swarmd.cluster.access.principal import Role
from swarmd.cluster.controllers.moves.drain import DrainProgress, Step, drains
from swarmd.cluster.controllers.moves.moving import is_live
from swarmd.cluster.controllers.moves.rebalance import Preview, local_data, preview
from swarmd.cluster.controllers.volumes.volumes import paths_only_on
from swarmd.cluster.model import moves
from swarmd.cluster.model.moves import DRAIN_TIMEOUT_SECONDS, REBALANCES, Rebalance, RebalanceState
from swarmd.cluster.model.names import node_name, placed_name, slot_name
from swarmd.cluster.scheduler.bindings import Bindings
from swarmd.engineapi.authorization import acting_for
from swarmd.engineapi.call import RestCall, subject_of
from swarmd.engineapi.context import Context
from swarmd.engineapi.convert.common import time_text
from swarmd.engineapi.errors import HTTPError, bad_request, not_found
from swarmd.engineapi.lookups import NODE, SERVICE, find
from swarmd.engineapi.routes import Table, volumes
from swarmd.gocompat.durations import SECOND

# Rebalances are stored in batches of this size, so that the leader plans them together.
WRITES_AT_ONCE = 64

_CANNOT = (
    "the leader (node {}) is a Docker Engine or an older swarmd, which cannot {}. Nothing was "
    "changed. Let a swarmd manager lead, or use `{}`"
)
_BOUND_VOLUMES = (
    "node {} has volumes whose tasks cannot run on another node: {}. Nothing was changed. With "
    "`swarmctl node drain --move-volumes`, the volumes move to other nodes first; host paths "
    "you must copy yourself. With "
    "`--leave-waiting`, these tasks stop and wait until the node is active again"
)
_PAUSED_WARNING = (
    "the leader (node {}) is a Docker Engine or an older swarmd: no task moves until a swarmd "
    "manager leads"
)

_Availability = api.NodeSpec.Availability


async def drain_node(context: Context, call: RestCall) -> web.StreamResponse:
    """Begin to drain a node. If the node is already draining, only a new timeout has an effect.

    Raises `HTTPError`: 400 for an invalid timeout, 409 under a leader that cannot move tasks, 412
    if volumes bind services to the node and the request does not have `LeaveWaiting`.
    """
    fields = await call.fields("swarmd.Drain")
    nanos = fields.maybe_number("Timeout")
    if nanos is not None and nanos < 0:
        raise bad_request("invalid timeout: give a duration such as 10m, or 0 for none")
    node = await find(context.control(), NODE, call.ident)
    call.subject = subject_of(node)
    instead = f"swarmctl node update --availability drain {call.ident}"
    await _require_leader_support(context, "drain a node step by step", instead)
    now, deadline = context.clock.now(), moves.drain_deadline(node)
    bound = ", ".join(volumes.bound_on(context, node))
    is_under_way = moves.is_draining(node)
    if bound and not is_under_way and not fields.flag("LeaveWaiting"):
        raise HTTPError(412, _BOUND_VOLUMES.format(node_name(node), bound))
    if nanos is not None or deadline is None:
        deadline = now + (DRAIN_TIMEOUT_SECONDS if nanos is None else nanos / SECOND or math.inf)
        spec = deepcopy(node.spec)
        spec.annotations.labels[DRAIN_LABEL] = moves.deadline_text(deadline)
        if spec.availability == _Availability.ACTIVE:
            spec.availability = _Availability.PAUSE
        control = context.control()
        await control.update_node(node_id=node.id, node_version=node.meta.version, spec=spec)
    left, warnings = _nanos_left(deadline, now), await _data_left_behind(context, node)
    if bound:
        warnings.insert(0, f"tasks with these volumes wait until the node is active again: {bound}")
    return call.replies.json({"NodeID": node.id, "TimeLeft": left, "Warnings": warnings})


def _nanos_left(deadline: float, now: float) -> int | None:
    return None if math.isinf(deadline) else max(0, round((deadline - now) * SECOND))


async def _data_left_behind(context: Context, node: api.Node) -> list[str]:
    tasks = (await context.control().list_tasks(filters={"node_ids": [node.id]})).tasks
    staying = context.backend.read(lambda view: paths_only_on(view, node.id))
    unbound = context.backend.read(
        lambda view: [t for t in tasks if t.id not in staying and not Bindings(view).volumes_of(t)]
    )
    return sorted(
        f"{slot_name(task)} has {data}, whose data does not move with it"
        for task in unbound
        if task.slot and is_live(task) and (data := local_data(task.spec))
    )


async def list_drains(context: Context, call: RestCall) -> web.StreamResponse:
    """Return the nodes that are draining and not yet empty, from this manager's own state."""
    context.control()  # raises the usual error on a node that is not a manager
    now = context.clock.now()
    found = [_drain_json(drain, now) for drain in _drains(context, now)]
    return call.replies.json({"Drains": found, "Warnings": await _warnings(context, bool(found))})


def _drains(context: Context, now: float) -> list[DrainProgress]:
    return context.backend.read(lambda view: drains(view, now))


def _drain_json(drain: DrainProgress, now: float) -> dict[str, Any]:
    steps = Counter(remaining.step for remaining in drain.tasks)
    return {
        "NodeID": drain.node.id,
        "Hostname": drain.node.description.hostname,
        "Deadline": None if math.isinf(drain.deadline) else time_text(timestamp(drain.deadline)),
        "TimeLeft": _nanos_left(drain.deadline, now),
        "TimedOut": drain.timed_out,
        "Left": len(drain.tasks),
        "Moving": steps[Step.MOVING],
        "Blocked": steps[Step.BLOCKED],
        "Tasks": [
            {
                "ID": remaining.task.id,
                "Name": slot_name(remaining.task)
                if remaining.task.slot
                else placed_name(remaining.task, drain.node),
                "ServiceID": remaining.task.service_id,
                "State": remaining.step.value,
                "Reason": remaining.reason,
            }
            for remaining in drain.tasks
        ],
    }


def blocked_drains(context: Context) -> list[str]:
    """Return a warning for /info about each drain that waits for a task which cannot move.

    It is the only hint that users of docker's own client get.
    """
    found = []
    for drain in _drains(context, context.clock.now()):
        if blocked := [remaining for remaining in drain.tasks if remaining.step is Step.BLOCKED]:
            more = f" and {len(blocked) - 1} more" if len(blocked) > 1 else ""
            name, first = drain.node.description.hostname, blocked[0]
            found.append(
                f"WARNING: node {name} is being drained, but {slot_name(first.task)}{more} cannot "
                f"move: {first.reason}. `swarmctl node drain --timeout 1s {name}` ends the wait"
            )
    return found


async def rebalance(context: Context, call: RestCall) -> web.StreamResponse:
    """Begin to rebalance some services, or all that the caller may change. Returns the plan.

    Raises `HTTPError`: 400 unless each is replicated, 409 under a leader that cannot move tasks.
    """
    fields = await call.fields("swarmd.Rebalance")
    force, dry_run, now = fields.flag("Force"), fields.flag("DryRun"), context.clock.now()
    services = await _chosen(context, call, fields.strings("Services") or ())
    if len(services) == 1:
        call.subject = subject_of(services[0])
    call.audit.detail = _audit_detail(services, force)  # if the request fails
    unrestricted = acting_for(context, call, *services)
    if not dry_run:
        await _require_leader_support(
            context, "rebalance", "swarmctl service update --force SERVICE"
        )
    ids = [service.id for service in services]
    previews = context.backend.read(lambda view: preview(view, ids, now, force=force))
    call.audit.skipped = dry_run
    if not dry_run:
        moved = [preview.service for preview in previews if preview.moves]
        call.audit.detail = _audit_detail(moved, force)
        await _store(unrestricted, [Rebalance(service.id, now, force) for service in moved])
    shown = [_preview_json(preview) for preview in previews]
    return call.replies.json({"Services": shown, "Warnings": await _absent_nodes(context)})


def _audit_detail(services: Sequence[api.Service], force: bool) -> str:
    names = ", ".join(service.spec.annotations.name for service in services)
    return f"forced: {names or 'nothing to move'}" if force else names


async def _absent_nodes(context: Context) -> list[str]:
    """Name the nodes that a user may expect to get tasks, as just after their maintenance."""
    found = []
    for node in (await context.control().list_nodes()).nodes:
        if node.spec.availability != _Availability.ACTIVE:
            why = f"its availability is {_Availability.Name(node.spec.availability).lower()}"
        elif node.status.state != api.NodeStatus.State.READY:
            why = f"it is {api.NodeStatus.State.Name(node.status.state).lower()}"
        else:
            continue
        found.append(f"node {node_name(node)} gets no tasks: {why}")
    return sorted(found)


async def _chosen(context: Context, call: RestCall, names: Sequence[str]) -> list[api.Service]:
    def is_allowed(service: api.Service) -> bool:
        return call.principal.role is Role.ADMIN or owns(call.principal, service.spec.annotations)

    found = {}
    for name in names:
        service = await find(context.control(), SERVICE, name)
        if not service.spec.HasField("replicated"):
            raise bad_request(f"service {name} is global or a job: only replicas can be moved")
        found[service.id] = service
    if not names:
        listed = (await context.control().list_services()).services
        found = {s.id: s for s in listed if s.spec.HasField("replicated") and is_allowed(s)}
    return [found[id] for id in sorted(found)]


def _preview_json(preview: Preview) -> dict[str, Any]:
    return {
        "ID": preview.service.id,
        "Name": preview.service.spec.annotations.name,
        "Skipped": preview.skipped,
        "Moves": [
            {"TaskID": m.task.id, "Name": slot_name(m.task), "From": m.source, "To": m.target}
            for m in preview.moves
        ],
    }


async def _store(context: Context, requests: Sequence[Rebalance]) -> None:
    """Store rebalances, each in place of the last one of its service."""
    if not requests:
        return
    rebalances = context.control().resources(REBALANCES)
    await rebalances.register()
    former = {record.service_id: resource for resource, record in await _stored(context)}

    async def write(request: Rebalance) -> None:
        if (resource := former.get(request.service_id)) is not None:
            with suppress(InvalidArgument):  # the mover has written it: it is running already
                await rebalances.update(resource.id, resource.meta.version, request)
        else:
            with suppress(AlreadyExists):
                await rebalances.create(request.service_id, request)

    pending = iter(requests)
    while batch := list(islice(pending, WRITES_AT_ONCE)):
        for error in await asyncio.gather(*map(write, batch), return_exceptions=True):
            if error is not None:
                raise error


async def _stored(context: Context) -> list[tuple[api.Resource, Rebalance]]:
    return REBALANCES.readable(await context.control().resources(REBALANCES).list())


async def list_rebalances(context: Context, call: RestCall) -> web.StreamResponse:
    """Return the latest rebalance of each service that has had one."""
    stored = await _stored(context)
    found = [
        {
            "ServiceID": record.service_id,
            "State": record.state.value,
            "Automatic": record.nodes is not None,
            "Moved": len(record.moved),
            "Left": record.left,
            "Message": record.message,
            "UpdatedAt": time_text(resource.meta.updated_at),
        }
        for resource, record in stored
    ]
    running = any(record.state is RebalanceState.RUNNING for _, record in stored)
    return call.replies.json({"Rebalances": found, "Warnings": await _warnings(context, running)})


async def cancel_rebalance(context: Context, call: RestCall) -> web.StreamResponse:
    """Cancel the rebalance of a service. Tasks that have not been told to stop yet stay.

    Raises `HTTPError` (404) if there is no rebalance.
    """
    service = await find(context.control(), SERVICE, call.ident)
    call.subject = subject_of(service)
    context = acting_for(context, call, service)
    for resource, record in await _stored(context):
        if record.service_id == service.id and record.state is RebalanceState.RUNNING:
            with suppress(NotFound):
                await context.control().remove_resource(resource_id=resource.id)
            return call.replies.empty(204)
    raise not_found(f"service {call.ident} is not being rebalanced")


async def _require_leader_support(context: Context, what: str, instead: str) -> None:
    if leader := await context.backend.leader_without(REBALANCES.name):
        raise HTTPError(409, _CANNOT.format(leader, what, instead))


async def _warnings(context: Context, at_work: bool) -> list[str]:
    leader = await context.backend.leader_without(REBALANCES.name) if at_work else ""
    return [_PAUSED_WARNING.format(leader)] if leader else []


ROUTES: Table = {
    ("POST", "/swarmd/nodes/{id}/drain"): drain_node,
    ("GET", "/swarmd/drains"): list_drains,
    ("POST", "/swarmd/rebalances"): rebalance,
    ("GET", "/swarmd/rebalances"): list_rebalances,
    ("DELETE", "/swarmd/services/{id}/rebalance"): cancel_rebalance,
}
