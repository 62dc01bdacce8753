"""The REST paths /services and /tasks."""

from __future__ import annotations

from aiohttp import web

from swarmd import api
from swarmd.base.entropy import base36
from swarmd.base.errors import NotFound, SwarmError
from swarmd.base.images import registry_of
from swarmd.base.labels import NAMESPACE_LABEL
from swarmd.cluster.access.policy import may_keep_credentials
from swarmd.cluster.audit.specs import describe_change
from swarmd.cluster.model.jobs import normalized
from swarmd.cluster.model.logins import login_of, share_login
from swarmd.cluster.model.networks import names_warnings
from swarmd.cluster.model.schedules import was_restored
from swarmd.cluster.model.tasksocket import apply_socket_label, check_socket_label
from swarmd.cluster.scheduler.why import Verdict, verdicts
from swarmd.cluster.store.view import View
from swarmd.engineapi.authorization import apply_profile, network_warnings, update_warnings
from swarmd.engineapi.call import RestCall, Subject, subject_of
from swarmd.engineapi.context import Context, why_no_manager
from swarmd.engineapi.control import ControlClient
from swarmd.engineapi.convert.common import Json
from swarmd.engineapi.convert.fields import Fields
from swarmd.engineapi.convert.service import (
    mode_word,
    service_json,
    service_spec,
    status_json,
)
from swarmd.engineapi.convert.task import task_json
from swarmd.engineapi.errors import HTTPError, plain
from swarmd.engineapi.filters import SERVICE_KEYS, TASK_KEYS, task_filters
from swarmd.engineapi.lookups import NETWORK, NODE, SERVICE, TASK, find, only_match
from swarmd.engineapi.registry import has_login
from swarmd.engineapi.routes import Table, schedules, volumes
from swarmd.engineapi.routes.distribution import AUTH_HEADER, pinned

_STATUS_SINCE = (1, 41)
_TEMPLATE_NETWORKS_SINCE = (1, 25)
_CLIENTS_PIN_SINCE = (1, 30)
_LOCAL_NETWORK = (
    "The network {name} cannot be used with services. Only networks scoped to the swarm can be "
    "used, such as those created with the overlay driver."
)
_NO_NONE = "could not find the corresponding predefined swarm network: network none not found"
_LOGIN_KEPT = "service {name} keeps its stored login for {registry}: --with-registry-auth sent none"
_UNPINNED = (
    "image {image} could not be accessed on a registry to record\nits digest. Each node will "
    "access {image} independently,\npossibly leading to different nodes running different\n"
    "versions of the image.\n"
)


async def list_services(context: Context, call: RestCall) -> web.StreamResponse:
    """Return the services that pass the filters, with their task counts if asked for."""
    filters = call.filters(old_status=400)
    filters.check(SERVICE_KEYS)
    asked = api.ListServicesRequest.Filters(
        name_prefixes=filters.get("name"),
        id_prefixes=filters.get("id"),
        labels=filters.labels("label"),
        runtimes=filters.get("runtime") or ["container"],
    )
    reply = await context.control().list_services(filters=asked)
    services = [item for item in reply.services if filters.exact("mode", mode_word(item.spec))]
    statuses = await _statuses(context, call, [service.id for service in services])
    scheduled = await schedules.schedules_of(context, services)
    out = []
    for service in services:
        shown = _shown(call, service, scheduled)
        if service.id in statuses:
            shown["ServiceStatus"] = statuses[service.id]
        out.append(shown)
    return call.replies.json(out)


def _shown(call: RestCall, service: api.Service, scheduled: dict[str, Json]) -> Json:
    """Return a service as a client of `call`'s API version expects it.

    Old clients expect the networks outside of the task template. They send back what they have
    read, so if no networks were there, their next update would remove the service from all.
    """
    shown = service_json(service)
    if service.id in scheduled:
        shown["Schedule"] = scheduled[service.id]
        # A Docker Engine leader does not store this, and docker would wait for the first run.
        shown["UpdateStatus"] = shown.get("UpdateStatus", {}) | {"State": "completed"}
    if call.version < _TEMPLATE_NETWORKS_SINCE:
        for spec in filter(None, (shown["Spec"], shown.get("PreviousSpec"))):
            if networks := spec["TaskTemplate"].get("Networks"):
                spec["Networks"] = networks
    return shown


async def _statuses(context: Context, call: RestCall, ids: list[str]) -> dict[str, Json]:
    if call.version < _STATUS_SINCE or not call.checked_flag("status"):
        return {}
    reply = await context.control().list_service_statuses(services=ids)
    return {status.service_id: status_json(status) for status in reply.statuses}


async def get_service(context: Context, call: RestCall) -> web.StreamResponse:
    """Return one service, with the manager's defaults filled in if asked for."""
    defaults = call.checked_flag("insertDefaults")
    control = context.control()
    try:
        reply = await control.get_service(service_id=call.ident, insert_defaults=defaults)
        service = reply.service
    except SwarmError:
        service = await find(control, SERVICE, call.ident)
        if defaults:
            reply = await control.get_service(service_id=service.id, insert_defaults=True)
            service = reply.service
    scheduled = await schedules.schedules_of(context, [service])
    return call.replies.json(_shown(call, service, scheduled))


async def create_service(context: Context, call: RestCall) -> web.StreamResponse:
    """Create a service. Returns its id."""
    fields = await call.fields("swarm.ServiceSpec")
    control = context.control()
    # 40 random bits are enough: a name that is taken is refused like any other.
    spare_name = "service-" + base36(int.from_bytes(context.entropy.token(5), "big"))
    spec = service_spec(fields, call.version, spare_name)
    call.subject = Subject("service", name=spec.annotations.name)
    _limit_socket(spec, None)
    networks = await _resolve_networks(context, control, spec)
    auth = call.request.headers.get(AUTH_HEADER, "")
    if has_login(auth):
        spec.task.container.pull_options.registry_auth = auth
    warnings = [*await schedules.prepare(context, spec), *await _pin(context, call, spec)]
    warnings += apply_profile(call, spec, networks)
    reply = await control.create_service(spec=spec)
    call.subject = subject_of(reply.service)
    warnings += await volumes.deploy_warnings(context, spec, reply.service.id)
    warnings += network_warnings(context, call, spec, networks)
    warnings += names_warnings(networks.values())
    out: Json = {"ID": reply.service.id}
    if warnings:
        out["Warnings"] = warnings
    return call.replies.json(out, 201)


def _limit_socket(spec: api.ServiceSpec, stored: api.ServiceSpec | None) -> None:
    """Apply the socket label here, because a Docker Engine leader would not."""
    apply_socket_label(spec, stored)
    check_socket_label(spec)


async def _pin(context: Context, call: RestCall, spec: api.ServiceSpec) -> list[str]:
    """For clients before API 1.30, add the image's digest to the spec; newer ones do it themselves.

    Returns a warning if the digest cannot be found.
    """
    if call.version >= _CLIENTS_PIN_SINCE or not spec.task.HasField("container"):
        return []
    container = spec.task.container
    try:
        container.image = await pinned(
            context, container.image, container.pull_options.registry_auth
        )
    except HTTPError:
        return [_UNPINNED.format(image=container.image)]
    return []


async def _resolve_networks(
    context: Context, control: ControlClient, spec: api.ServiceSpec
) -> dict[str, api.Network]:
    """Replace names of networks by ids, and return the networks by id.

    Networks that only the local engine has are refused.
    """
    networks = {}
    for item in spec.task.networks:
        try:
            network = await find(control, NETWORK, item.target)
        except (HTTPError, NotFound) as error:
            name = await _local_network(context, item.target)
            if "none" in (name, item.target):  # every engine has it, but no swarm does
                raise HTTPError(404, _NO_NONE) from error
            if name is None:
                if isinstance(error, HTTPError) and error.status == 404:
                    error.status = 500  # Docker Engine answers 500 instead of 404 here
                raise
            if name not in ("bridge", "host"):
                raise HTTPError(403, _LOCAL_NETWORK.format(name=name)) from error
            # The cluster has an object that represents this network on every engine.
            network = await find(control, NETWORK, name)
        item.target, networks[network.id] = network.id, network
    return networks


async def _local_network(context: Context, term: str) -> str | None:
    """Return the full name of a network of the local engine, or None if it has no such network.

    `term` is the network's name or the beginning of its id.
    """
    if context.engine is None:
        return None
    try:
        networks = await context.engine.get_json("/networks") or []
    except HTTPError:
        return None
    for network in networks:
        scoped = network.get("Scope") == "swarm"
        if not scoped and (network["Name"] == term or network["Id"].startswith(term)):
            return str(network["Name"])
    return None


async def update_service(context: Context, call: RestCall) -> web.StreamResponse:
    """Replace a service's spec, or return to the previous one."""
    fields = await call.fields("swarm.ServiceSpec")
    version = call.object_version("service")
    control = context.control()
    spec = service_spec(fields, call.version, "")
    networks = await _resolve_networks(context, control, spec)
    service = call.target or await find(control, SERVICE, call.ident)
    call.subject = subject_of(service)
    _limit_socket(spec, service.spec)
    _keep_scale(fields, spec, service.spec)
    warnings = _set_registry_auth(call, spec, service)
    warnings += [*await schedules.prepare(context, spec), *await _pin(context, call, spec)]
    warnings += apply_profile(call, spec, networks)
    rollback = _rollback(call.query.get("rollback", ""))
    await schedules.check_update(context, service.spec, service.previous_spec if rollback else spec)
    call.audit.detail = "rollback" if rollback else ""
    reply = await control.update_service(
        service_id=service.id,
        service_version=api.Version(index=version),
        spec=spec,
        rollback=rollback,
    )
    _note_change(call, service, reply.service)
    warnings += update_warnings(control)
    if not rollback:
        warnings += await volumes.deploy_warnings(context, spec, service.id)
        warnings += network_warnings(context, call, spec, networks)
        joined = networks.keys() - {item.target for item in service.spec.task.networks}
        warnings += names_warnings(networks[id] for id in sorted(joined))
    return call.replies.json({"Warnings": warnings or None})


def _note_change(call: RestCall, old: api.Service, new: api.Service) -> None:
    """Tell the audit log what an update changed, or that it had no effect."""
    changed = describe_change(normalized(old.spec), normalized(new.spec))
    if not changed and old.job_status != new.job_status:
        changed = "run ended" if was_restored(new) else "new run"
    call.audit.detail = ": ".join(filter(None, (call.audit.detail, changed)))
    call.audit.skipped = not call.audit.detail and old.spec_version == new.spec_version


def _keep_scale(fields: Fields, spec: api.ServiceSpec, current: api.ServiceSpec) -> None:
    """Keep the scale of a stack's service if the request has none, as for a file without one."""
    stated = fields.child("Mode").child("Replicated").maybe_number("Replicas", "uint64")
    is_replicated = spec.HasField("replicated") and current.HasField("replicated")
    if stated is None and is_replicated and NAMESPACE_LABEL in spec.annotations.labels:
        spec.replicated.replicas = current.replicated.replicas


def _set_registry_auth(call: RestCall, spec: api.ServiceSpec, service: api.Service) -> list[str]:
    """Set the registry credentials in `spec`: those of the request, else those of `service`.

    The client chooses by `registryAuthFrom` whether these come from the current or the previous
    spec. Returns a warning if the request has an empty login, and the stored one stays.
    """
    options = spec.task.container.pull_options
    auth = call.request.headers.get(AUTH_HEADER, "")
    if has_login(auth):
        options.registry_auth = auth
        return []
    if auth:  # as clients send it with --with-registry-auth if they are not logged in
        share_login(service.spec, spec)
        name, registry = spec.annotations.name, registry_of(spec.task.container.image)
        kept = _LOGIN_KEPT.format(name=name, registry=registry)
        return [kept] if has_login(login_of(spec)) else []
    source = call.query.get("registryAuthFrom", "")
    if source not in ("", "spec", "previous-spec"):
        raise HTTPError(500, "unsupported registryAuthFrom value")
    before = service.spec
    if source == "previous-spec":
        if not service.HasField("previous_spec"):
            raise HTTPError(500, "service does not have a previous spec")
        before = service.previous_spec
    if not before.task.HasField("container"):
        raise HTTPError(500, "service does not use container tasks")
    former = before.task.container
    is_kept = may_keep_credentials(call.principal, spec.task.container, former.image)
    if former.HasField("pull_options") and is_kept:
        options.CopyFrom(former.pull_options)
    return []


def _rollback(text: str) -> api.UpdateServiceRequest.Rollback:
    if text in ("", "none"):
        return api.UpdateServiceRequest.Rollback.NONE
    if text == "previous":
        return api.UpdateServiceRequest.Rollback.PREVIOUS
    raise HTTPError(500, f"unrecognized rollback option {text}")


async def remove_service(context: Context, call: RestCall) -> web.StreamResponse:
    """Remove a service. Its tasks stop afterwards."""
    control = context.control()
    service = call.target or await find(control, SERVICE, call.ident)
    call.subject = subject_of(service)
    await control.remove_service(service_id=service.id)
    return call.replies.empty()


async def list_tasks(context: Context, call: RestCall) -> web.StreamResponse:
    """Return the tasks that pass the filters. Services and nodes may be given by name."""
    filters = call.filters()
    filters.check(TASK_KEYS)
    control = context.control()
    asked = task_filters(filters)
    for index, term in enumerate(filters.get("service")):
        asked.service_ids[index] = (await find(control, SERVICE, term)).id
    for index, term in enumerate(filters.get("node")):
        asked.node_ids[index] = (await find(control, NODE, term)).id
    if "runtime" not in filters:
        # Tasks that only attach a single container to a network are not shown.
        asked.runtimes.extend(["container", ""])
    reply = await control.list_tasks(filters=asked)
    pieces = await context.task_texts.of(reply.tasks, call.version, context.clock.monotonic())
    return call.replies.encoded(pieces)


async def get_task(context: Context, call: RestCall) -> web.StreamResponse:
    """Return one task by id, name or id prefix."""
    task = await find(context.control(), TASK, call.ident)
    return call.replies.json(task_json(task, call.version))


async def explain_task(context: Context, call: RestCall) -> web.StreamResponse:
    """Return, for each node, why a task cannot run there. Only swarmd has this route.

    Raises `HTTPError` if this node is not a manager, or the task does not exist.
    """
    local = context.backend.local()
    if not local.is_manager:
        raise why_no_manager(local)
    try:
        task, nodes = context.backend.read(lambda view: _explain(view, call.ident))
    except SwarmError as error:
        raise plain(error) from error
    shown = task_json(task, call.version)
    shown["Nodes"] = [
        {"ID": node.node_id, "Hostname": node.hostname, "Reason": node.reason} for node in nodes
    ]
    return call.replies.json(shown)


def _explain(view: View, reference: str) -> tuple[api.Task, list[Verdict]]:
    """Return the task whose id begins with `reference`, and why it cannot run on each node."""
    task = view.get(api.Task, reference)
    if task is None:
        found = [task for task in view.all(api.Task) if task.id.startswith(reference)]
        task = only_match(TASK, reference, found)
    return task, verdicts(view, task)


ROUTES: Table = {
    ("GET", "/services"): list_services,
    ("GET", "/services/{id}"): get_service,
    ("POST", "/services/create"): create_service,
    ("POST", "/services/{id}/update"): update_service,
    ("DELETE", "/services/{id}"): remove_service,
    ("GET", "/tasks"): list_tasks,
    ("GET", "/tasks/{id}"): get_task,
    ("GET", "/tasks/{id}/why"): explain_task,
}
