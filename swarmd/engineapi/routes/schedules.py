"""Scheduled jobs, and runs on request, below /swarmd. Only swarmd has these routes."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress

from aiohttp import web

from swarmd import api
from swarmd.base.errors import AlreadyExists, InvalidArgument, NotFound, SwarmError
from swarmd.cluster.model import schedules
from swarmd.cluster.model.jobs import store_size
from swarmd.cluster.model.schedules import HISTORIES, History
from swarmd.cluster.model.waitingjobs import conflict_warnings
from swarmd.engineapi.authorization import acting_for, require_deployable
from swarmd.engineapi.call import RestCall, subject_of
from swarmd.engineapi.context import Context
from swarmd.engineapi.convert.common import Json
from swarmd.engineapi.convert.schedule import schedule_json
from swarmd.engineapi.errors import HTTPError, bad_request, unavailable
from swarmd.engineapi.lookups import RESOURCE, SERVICE, find
from swarmd.engineapi.routes import Table

START_SECONDS_MAX = 15.0
POLL_SECONDS = 0.05
_DOCKER_LEADER = "the leader, node {}, is a Docker Engine"
_PAUSED_WARNING = f"{_DOCKER_LEADER}: scheduled jobs do not run until a swarmd manager leads"


async def schedules_of(context: Context, services: Sequence[api.Service]) -> dict[str, Json]:
    """Return the schedules of those `services` that have one, by service id."""
    jobs = [service for service in services if schedules.is_scheduled(service.spec)]
    if not jobs:
        return {}
    stored = await context.control().resources(HISTORIES).list(*(job.id for job in jobs))
    histories = {HISTORIES.key_of(resource): HISTORIES.value_of(resource) for resource in stored}
    now = context.clock.now()
    return {job.id: schedule_json(job, histories.get(job.id) or History(), now) for job in jobs}


async def prepare(context: Context, spec: api.ServiceSpec) -> list[str]:
    """Validate a spec's schedule, and make the spec safe for a Docker Engine leader to store.

    Returns warnings for the client. Raises `HTTPError`.
    """
    try:
        schedules.check_schedule(spec)
    except InvalidArgument as error:
        raise bad_request(error.message) from None
    store_size(spec)
    if not schedules.is_scheduled(spec):
        return []
    leader = await context.backend.leader_without(HISTORIES.name)
    if leader and spec.HasField("global_job"):
        raise unavailable(
            f"{_DOCKER_LEADER.format(leader)}, and would run this global job at once, not at its "
            "time. Use a replicated job, or demote the Docker Engine managers"
        )
    return [_PAUSED_WARNING.format(leader)] if leader else []


async def check_update(context: Context, old: api.ServiceSpec, new: api.ServiceSpec) -> None:
    """Raise a 503 `HTTPError` if the leader would start a run for a change of a job's schedule."""
    is_scheduled = schedules.is_scheduled
    would_run = new.HasField("global_job") if is_scheduled(new) else is_scheduled(old)
    if would_run and (leader := await context.backend.leader_without(HISTORIES.name)):
        raise unavailable(
            f"{_DOCKER_LEADER.format(leader)}, and would run this job at once. Remove the job, or "
            "demote the Docker Engine managers"
        )


def info_warnings(context: Context, nodes: Sequence[api.Node]) -> list[str]:
    """Return a warning for /info if one of `nodes` would run a waiting job as the leader."""
    with suppress(SwarmError):  # the manager is stopping
        return context.backend.read(lambda view: conflict_warnings(view.all(api.Service), nodes))
    return []


async def list_schedules(context: Context, call: RestCall) -> web.StreamResponse:
    """Return the schedules of all scheduled jobs, sorted by name."""
    services = (await context.control().list_services()).services
    found = sorted(
        (await schedules_of(context, services)).values(), key=lambda schedule: schedule["Name"]
    )
    leader = await context.backend.leader_without(HISTORIES.name) if found else ""
    warnings = [_PAUSED_WARNING.format(leader)] if leader else []
    return call.replies.json({"Schedules": found, "Warnings": warnings})


async def run_service(context: Context, call: RestCall) -> web.StreamResponse:
    """Start a run of a job, and return its iteration. With `force`, it replaces one in progress.

    Raises `HTTPError`: 400 unless it is a job, 409 while a run is in progress, 503 under a Docker
    Engine leader.
    """
    force = call.checked_flag("force")
    service = await find(context.control(), SERVICE, call.ident)
    name, call.subject = service.spec.annotations.name, subject_of(service)
    await require_deployable(context, service)
    context = acting_for(context, call, service)
    if not service.HasField("job_status"):
        raise bad_request(
            f"service {name} is not a job: to restart its tasks, use "
            f"`swarmctl service update --force {name}`"
        )
    if leader := await context.backend.leader_without(HISTORIES.name):
        raise unavailable(f"{_DOCKER_LEADER.format(leader)}, which cannot start a run on request")
    await _request_run(context, service.id, force)
    reply = await context.control().get_service(service_id=service.id)
    iteration = reply.service.job_status.job_iteration.index
    if iteration == service.job_status.job_iteration.index:
        raise HTTPError(
            409,
            f"the last run of {name} is still in progress: wait for it, or replace it with "
            f"`swarmctl service run --force {name}`",
        )
    call.audit.detail = f"run {iteration}{', forced' if force else ''}"
    return call.replies.json({"Iteration": iteration})


async def _request_run(context: Context, service_id: str, force: bool) -> None:
    """Ask the leader's `cron` loop for a run, and wait until it has decided."""
    control = context.control()
    await control.resources(HISTORIES).register()
    labels = {schedules.FORCE_LABEL: ""} if force else {}
    request = api.Annotations(name=schedules.request_name(service_id), labels=labels)
    with suppress(AlreadyExists):  # another client is asking for the same
        await control.create_resource(annotations=request, kind=HISTORIES.name)
    deadline = context.clock.monotonic() + START_SECONDS_MAX
    while waiting := await RESOURCE.list(control, {"names": [request.name]}):
        if context.clock.monotonic() > deadline:
            with suppress(NotFound):
                await control.remove_resource(resource_id=waiting[0].id)
                raise unavailable("the leader has not started the run in time: try again")
        await asyncio.sleep(POLL_SECONDS)


ROUTES: Table = {
    ("GET", "/swarmd/schedules"): list_schedules,
    ("POST", "/swarmd/services/{id}/run"): run_service,
}
