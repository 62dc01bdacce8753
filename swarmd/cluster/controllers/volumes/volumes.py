"""Local volumes as operators see them: the list, waiting tasks, and warnings."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping

from msgspec import Struct

from swarmd import api
from swarmd.base.labels import VOLUME_BINDING_LABEL
from swarmd.cluster.model import volumes
from swarmd.cluster.model.copies import PathKind, RecordState
from swarmd.cluster.model.states import Obstacle, is_wanted, obstacle_of
from swarmd.cluster.model.volumes import BINDINGS, Binding, is_path
from swarmd.cluster.scheduler import mounts, pathrules, volumerules
from swarmd.cluster.scheduler.bindings import Bindings, holds_node
from swarmd.cluster.scheduler.requirements import Requirement
from swarmd.cluster.store import View
from swarmd.cluster.store.kinds import number


class CopyStatus(Struct, frozen=True):
    """A volume on one node.

    `services` are the existing services that are bound to it, and `tasks` those that have it now.
    `state` is one of the words in docs/guide/volumes.md, such as "current" or "outdated".
    `used_at` is when a task last had it, in seconds since the epoch; 0 if unknown.
    """

    node_id: str
    hostname: str
    node_state: str
    is_bound: bool
    services: list[str]
    tasks: list[api.Task]
    state: str
    used_at: int


def inventory(
    view: View, listed: Mapping[str, Collection[str]] | None = None
) -> dict[str, list[CopyStatus]]:
    """Return the copies of all local volumes that are bound or reported, by the volume's name.

    `listed` has, by a node's id, the names of its volumes if they are newer than its report.
    """
    bindings = Bindings(view)
    reported: defaultdict[str, list[str]] = defaultdict(list)
    in_use: defaultdict[str, list[str]] = defaultdict(list)
    users: defaultdict[tuple[str, str], list[api.Task]] = defaultdict(list)
    for node in view.all(api.Node):
        own = volumes.reported_volumes(node, volumes.LOCAL_VOLUMES_LABEL)
        for name in (listed or {}).get(node.id, own):
            reported[name].append(node.id)
        for task in filter(holds_node, view.by(api.Task, "node", node.id)):
            for name in bindings.mounted_volumes(task):
                users[name, node.id].append(task)
                in_use[name] += [] if bindings.is_shared(name, node.id) else [node.id]
    found = {}
    stored = (binding.volume for _, binding in BINDINGS.all(view) if not is_path(binding.volume))
    for name in sorted({*reported, *stored, *in_use}):
        binding = bindings.get(name)
        bound = {copy.node_id: copy.services for copy in binding.copies if copy.node_id}
        found[name] = [
            CopyStatus(
                id,
                bindings.hostname(name, id),
                bindings.node_state(id),
                bindings.is_enabled and id in bound,
                [user for user in bound.get(id, ()) if _is_bound_to(view, bindings, user, name)],
                users[name, id],
                _state(bindings, binding, id, is_listed=id in reported[name]),
                record.used_at if (record := bindings.record(name, id)) else 0,
            )
            for id in dict.fromkeys((*bound, *reported[name], *in_use[name]))
        ]
    return {name: copies for name, copies in found.items() if copies}


def _state(bindings: Bindings, binding: Binding, node_id: str, *, is_listed: bool) -> str:
    volume, record = binding.volume, bindings.record(binding.volume, node_id)
    if copy := binding.copy_on(node_id):
        if not is_listed and copy.state.has_data and bindings.lacks(volume, node_id):
            return "missing"
        if not bindings.is_enabled:
            return "not bound"
        if bindings.is_outdated(volume, node_id) and bindings.newest_copy(volume, node_id) not in (
            "",
            node_id,
        ):
            return "outdated"
        return (
            "in doubt"
            if volumerules.doubt(bindings, volume, _rivals(binding, node_id))
            else "current"
        )
    for bound in binding.copies if record and record.state is not RecordState.MOVED else ():
        if record and record.data_id == bound.data_id:
            if bindings.newest_copy(volume, bound.node_id) == node_id:
                return "newest"
            if record.state is RecordState.CURRENT:
                return "outdated" if record.generation < bound.generation else "in doubt"
    if record and record.state is not RecordState.CURRENT:
        return "outdated" if record.state is RecordState.MOVED else "spare"
    return "outdated" if node_id in binding.abandoned else "not bound"


def _rivals(binding: Binding, node_id: str) -> list[str]:
    """Return a node and those on which one of its copy's services has written, too."""
    names = {name for copy in binding.copies if copy.node_id == node_id for name in copy.services}
    return [c.node_id for c in binding.copies if c.node_id == node_id or names & set(c.services)]


def doubts(view: View) -> list[Requirement]:
    """Return the bound volumes whose newest copy is in doubt, even if a task runs with one."""
    bindings, found = Bindings(view), {}
    for _, stored in BINDINGS.all(view) if bindings.is_enabled else ():
        binding = bindings.get(stored.volume)
        for id in (copy.node_id for copy in binding.copies if copy.node_id):
            if doubt := volumerules.doubt(bindings, binding.volume, _rivals(binding, id)):
                found[binding.volume] = doubt
    return list(found.values())


def awaits_paths(view: View, service: api.Service) -> bool:
    """True while nodes have yet to report on a path on which `deploy_warnings` depend."""
    bindings, paths = Bindings(view), mounts.host_paths(service, service.spec.task, 1)
    written = (mount.path for mount in paths if mount.writes or mount.is_device)
    return bindings.is_enabled and any(map(bindings.is_unanswered, written))


def paths_only_on(view: View, node_id: str) -> dict[str, str]:
    """Return, by a task's id, the host path that keeps it from running on any other node."""
    bindings, found = Bindings(view), {}
    for task in filter(holds_node, view.by(api.Task, "node", node_id)):
        need = volumerules.requirement(bindings, task)
        if need and is_path(need.volume) and need.nodes <= {node_id}:
            found[task.id] = need.volume
    return found


def _is_bound_to(view: View, bindings: Bindings, service_name: str, volume: str) -> bool:
    service = view.named(api.Service, service_name)
    if service is None or not bindings.is_enabled:
        return False
    tasks = view.by(api.Task, "service", service.id)
    return volume in bindings.bound_volumes(service, service.spec.task, 0) or any(
        is_wanted(task) and volume in bindings.volumes_of(task) for task in tasks
    )


def waiting_tasks(view: View) -> list[tuple[api.Task, Requirement]]:
    """Return the tasks for which the scheduler has found no node because of a volume."""
    bindings, found = Bindings(view), []
    for task in view.by(api.Task, "waiting", number(api.TaskState.PENDING)):
        if not is_wanted(task) or obstacle_of(task, ()) is not Obstacle.OTHER:
            continue
        requirement = volumerules.requirement(bindings, task)
        if requirement is not None and task.status.err.startswith(requirement.reason):
            found.append((task, requirement))
    return found


def deploy_warnings(view: View, service: api.Service) -> Iterator[str]:
    """Yield what the user should know about the local volumes of a service that is deployed."""
    bindings, spec = Bindings(view), service.spec
    name = spec.annotations.name
    if not bindings.is_enabled or volumes.is_binding_off(spec.annotations.labels):
        return
    names = bindings.bound_volumes(service, spec.task, 1)
    for source in mounts.scaled_out_volumes(service, spec.task):
        device = mounts.devices(spec.task).get(source, "")
        if source in names:
            yield (
                f"all replicas of {name} run on one node, because they share the volume {source} "
                f"with another service. To spread them, set the label {VOLUME_BINDING_LABEL}=off"
            )
        elif not bindings.nodes_with(device, PathKind.SHARED):
            yield (
                f"{name} has several replicas, so each node has its own copy of the volume "
                f"{source}, and a task that moves leaves its data behind. Put {{{{.Task.Slot}}}} "
                f"into the volume's name, or set the label {VOLUME_BINDING_LABEL}=off if the data "
                "may be lost"
            )
    own = [v for v in bindings.own_volumes(service, spec.task, 1) if mounts.writes(service, v)]
    written = [f"volume {volume}" for volume in own]
    for mount in mounts.host_paths(service, spec.task, 1):
        yield from _directory_warnings(bindings, service, mount)
        if mount.writes and mounts.is_single(service) and pathrules.binds(bindings, service, mount):
            written.append(f"directory {mount.path}")
    orders = {("updated", "update"): spec.update, ("rolled back", "rollback"): spec.rollback}
    for (verb, noun), config in orders.items():
        if written and config.order == api.UpdateConfig.UpdateOrder.START_FIRST:
            yield (
                f"{name} is {verb} start-first, so two tasks have the {written[0]} at once. That "
                f"can damage a database: use the {noun} order stop-first"
            )
    requirement = volumerules.requirement_of(bindings, service, spec.task, 1)
    if requirement and not any(bindings.allows(service, id) for id in requirement.nodes):
        excluded = ", which its constraints exclude" if requirement.nodes else ""
        yield f"{name} will wait: {requirement.reason}{excluded}. {requirement.advice}"
    if requirement and volumerules.strays(bindings, service):
        yield f"{name} returns to its data, and its tasks elsewhere stop: {requirement.reason}"
    for volume in names if requirement is None or requirement.nodes else ():
        yield from _sharing_warnings(bindings, service, volume)


def _directory_warnings(
    bindings: Bindings, service: api.Service, mount: mounts.HostPath
) -> Iterator[str]:
    name, path = service.spec.annotations.name, mount.path
    if bindings.nodes_with(path, PathKind.FILE, PathKind.SHARED):
        return
    everywhere = pathrules.provided_on(bindings, path, bindings.node_ids)
    provided = everywhere & bindings.allowed_nodes(service)
    has_replicas = not (mounts.is_single(service) or mount.is_per_slot)
    if has_replicas and pathrules.binds(bindings, service, mount):
        yield (
            f"all replicas of {name} run on one node, because they share the directory {path}. To "
            f"spread them, set the label {VOLUME_BINDING_LABEL}=off"
        )
    silent = [id for id in bindings.allowed_nodes(service) if bindings.report(id) is None]
    if len(silent) > 1 and mount.creates and pathrules.binds(bindings, service, mount):
        yield (
            f"{name} may have to stay on its first node, because "
            f"{bindings.describe_nodes(path, silent)} cannot say whether they have {path}. If that "
            "is on shared storage, mount it with `create_host_path: false`"
        )
    if mount.writes and len(provided) > 1:
        yield (
            f"{name} writes to {path}, which exists on {bindings.describe_nodes(path, provided)}. "
            "The contents do not follow a task that has to run on another of them"
        )
    elif mount.creates and not provided and not pathrules.copy_for(bindings, service, path):
        others = everywhere | {copy.node_id for copy in bindings.get(path).copies if copy.node_id}
        if others:
            where = bindings.describe_nodes(path, others)
            yield f"{name} may get an empty directory {path}, and not the one on {where}"


def _sharing_warnings(bindings: Bindings, service: api.Service, volume: str) -> Iterator[str]:
    """Yield the warning for a service that cannot have the copy which other services use."""
    name = service.spec.annotations.name
    copies = [copy for copy in bindings.get(volume).copies if copy.node_id]
    nodes = volumerules.locate(bindings, volume, service, 1)
    if copies and not any(c.node_id in nodes or bindings.can_share(service, c) for c in copies):
        is_allowed = bindings.allows(service, copies[0].node_id)
        cause = "its ports in host mode" if is_allowed else "its constraints"
        yield (
            f"{name} gets {'another' if nodes else 'an empty'} copy of the volume {volume}, "
            f"because {cause} exclude the node {copies[0].hostname}, where other services use "
            "that volume"
        )
