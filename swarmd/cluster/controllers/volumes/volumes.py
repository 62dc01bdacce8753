"""Local volumes as operators see them: the list, waiting tasks, warnings, and a release."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping

from msgspec import Struct
from msgspec.structs import replace

from swarmd import api
from swarmd.base.errors import FailedPrecondition
from swarmd.base.labels import VOLUME_BINDING_LABEL
from swarmd.cluster.model import volumes
from swarmd.cluster.model.states import Obstacle, is_wanted, obstacle_of
from swarmd.cluster.model.volumes import BINDINGS, Binding, Copy
from swarmd.cluster.orchestrator.tasks import is_start_first
from swarmd.cluster.scheduler import volumerules
from swarmd.cluster.scheduler.bindings import Bindings, holds_node
from swarmd.cluster.scheduler.mounts import bound_volumes, concurrency, is_per_slot, local_sources
from swarmd.cluster.scheduler.volumerules import Requirement
from swarmd.cluster.store import View
from swarmd.cluster.store.kinds import number


class CopyStatus(Struct, frozen=True):
    """A volume on one node.

    `services` are the existing services that are bound to it, and `tasks` those that have it now.
    """

    node_id: str
    hostname: str
    node_state: str
    is_bound: bool
    services: list[str]
    tasks: list[api.Task]


def inventory(
    view: View, listed: Mapping[str, Collection[str]] | None = None
) -> dict[str, list[CopyStatus]]:
    """Return the copies of all local volumes that are bound or reported, by the volume's name.

    `listed` has, by a node's id, the names of its volumes if they are newer than its report.
    """
    bindings = Bindings(view)
    reported: defaultdict[str, list[str]] = defaultdict(list)
    users: defaultdict[tuple[str, str], list[api.Task]] = defaultdict(list)
    for node in view.all(api.Node):
        own = volumes.reported_volumes(node, volumes.LOCAL_VOLUMES_LABEL)
        for name in (listed or {}).get(node.id, own):
            reported[name].append(node.id)
        for task in filter(holds_node, view.by(api.Task, "node", node.id)):
            for name in {*bindings.volumes_of(task), *local_sources(task.spec)}:
                users[name, node.id].append(task)
    found = {}
    for name in sorted({*reported, *(binding.volume for _, binding in BINDINGS.all(view))}):
        binding = bindings.get(name)
        bound = {copy.node_id: copy.services for copy in binding.copies}
        used = [id for ids in binding.scaled_out.values() for id in ids if view.get(api.Node, id)]
        found[name] = [
            CopyStatus(
                id,
                bindings.hostname(name, id),
                bindings.node_state(id),
                bindings.is_enabled and id in bound,
                [user for user in bound.get(id, ()) if _is_bound_to(view, bindings, user, name)],
                users[name, id],
            )
            for id in dict.fromkeys((*bound, *reported[name], *used))
        ]
    return {name: copies for name, copies in found.items() if copies}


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
    for source in local_sources(spec.task):
        if concurrency(spec) > 1 and not is_per_slot(source):
            yield (
                f"{name} has several replicas, so each node has its own copy of the volume "
                f"{source}, and a task that moves leaves its data behind. Put {{{{.Task.Slot}}}} "
                f"into the volume's name, or set the label {VOLUME_BINDING_LABEL}=off if the data "
                "may be lost"
            )
    names = bound_volumes(service, spec.task, 1)
    if names and is_start_first(service):
        yield (
            f"{name} is updated start-first, so two tasks have the volume {names[0]} at once. That "
            "can damage a database: use the update order stop-first"
        )
    requirement = volumerules.requirement_of(bindings, service, names, 1) if names else None
    if requirement and not any(
        volumerules.allows(bindings, service, id) for id in requirement.nodes
    ):
        excluded = ", which its constraints exclude" if requirement.nodes else ""
        yield f"{name} will wait: {requirement.reason}{excluded}. {requirement.advice}"
    if requirement and volumerules.strays(bindings, service):
        yield f"{name} returns to its data, and its tasks elsewhere stop: {requirement.reason}"
    for volume in names:
        yield from _sharing_warnings(view, bindings, service, volume)


def _sharing_warnings(
    view: View, bindings: Bindings, service: api.Service, volume: str
) -> Iterator[str]:
    """Yield the warnings for a service that is new to a volume which other services use."""
    binding, name = bindings.get(volume), service.spec.annotations.name
    if binding.node_of(name):
        return
    nodes = volumerules.locate(bindings, volume, service, 1)
    if binding.copies and not nodes:
        first = binding.copies[0]
        has_conflict = first.node_id in volumerules.nodes_with_port_conflict(
            bindings, service, volume
        )
        cause = "its ports in host mode" if has_conflict else "its constraints"
        yield (
            f"{name} gets an empty copy of the volume {volume}, because {cause} exclude the node "
            f"{first.hostname}, where other services use that volume"
        )
    allowed = [c for c in binding.copies if volumerules.allows(bindings, service, c.node_id)]
    if len(nodes) == 1 and len(allowed) > 1:
        yield (
            f"the volume {volume} has several copies, and {name} gets the one on node "
            f"{bindings.hostname(volume, nodes[0])}. To use another, create it with a constraint"
        )


def release(view: View, volume: str, target: api.Node | None) -> tuple[Binding, list[Copy]]:
    """Return the binding of a volume after a release, and the copies that it gives up.

    Those are the copies on nodes that take no tasks, or else all that no task uses. Their services
    are bound to `target`, if there is one. If services wait for a choice among copies, and `target`
    has one of these, only they are bound to it. Raises `FailedPrecondition` if nothing is possible.
    """
    bindings = Bindings(view)
    binding, target_id = bindings.get(volume), target.id if target else ""
    is_disputed = bool(bindings.copies_since_backup(binding))
    binding = replace(binding, known_at_backup=())
    if is_disputed and any(copy.node_id == target_id for copy in binding.copies):
        return binding, []  # The operator confirms a restored binding as it is.
    undecided = []
    for name, ids in sorted(_unbound_services(bindings, volume).items()):
        if len(ids) == 1:
            implied = Copy(ids[0], bindings.hostname(volume, ids[0]), (name,))
            binding = _with_copy(binding, implied)
        elif target_id in ids:
            undecided.append(name)
    others = [copy for copy in binding.copies if copy.node_id != target_id and not undecided]
    idle = [copy for copy in others if not _is_in_use(view, volume, copy)]
    released = [copy for copy in idle if bindings.node_state(copy.node_id) != "ready"] or idle
    if others and not released:
        raise FailedPrecondition(
            f"volume {volume} is in use on node {others[0].hostname}. Scale "
            f"{', '.join(others[0].services)} to 0 first"
        )
    if not released and target is None:
        raise FailedPrecondition(f"volume {volume} is not bound. To choose its node, use --node")
    copies = {copy.node_id: copy for copy in binding.copies if copy not in released}
    if target is not None:
        kept = copies.get(target.id, Copy(target.id, bindings.hostname(volume, target.id)))
        moved = (service for copy in released for service in copy.services)
        services = (*kept.services, *moved, *undecided)
        copies[target.id] = replace(kept, services=services, tentative=False)
    abandoned = {*binding.abandoned, *(copy.node_id for copy in released)} - {target_id}
    changed = replace(binding, copies=tuple(copies.values()), abandoned=tuple(sorted(abandoned)))
    return changed, released


def _with_copy(binding: Binding, new: Copy) -> Binding:
    """Add a copy to a binding, or only its services if the binding has a copy on that node."""
    copies = {copy.node_id: copy for copy in binding.copies}
    if old := copies.get(new.node_id):
        new = replace(old, services=(*old.services, *new.services))
    return replace(binding, copies=tuple((copies | {new.node_id: new}).values()))


def _unbound_services(bindings: Bindings, volume: str) -> dict[str, list[str]]:
    """Return, by name, the users that have no copy yet, and the nodes that may have their data."""
    view, binding = bindings.view, bindings.get(volume)
    users = [(service, 0) for service in bindings.users_of(volume)]
    for task, requirement in waiting_tasks(view):
        if requirement.volume == volume and (service := view.get(api.Service, task.service_id)):
            users.append((service, task.slot))
    # Once other services are bound, a release is about their copies, not about those of replicas.
    found = {} if binding.copies else {name: list(ids) for name, ids in binding.scaled_out.items()}
    for service, slot in users:
        found[service.spec.annotations.name] = volumerules.locate(bindings, volume, service, slot)
    return {name: ids for name, ids in found.items() if not binding.node_of(name)}


def _is_in_use(view: View, volume: str, copy: Copy) -> bool:
    bindings, tasks = Bindings(view), view.by(api.Task, "node", copy.node_id)
    return any(holds_node(task) and volume in bindings.volumes_of(task) for task in tasks)
