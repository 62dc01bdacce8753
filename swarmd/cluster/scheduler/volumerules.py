"""The rules that keep a task on the node that has its local volumes.

`locate` says where a service finds one volume, and `requirement` what follows for a task. The
numbers of the rules are those in docs/design/volumes.md.
"""

from __future__ import annotations

from collections.abc import Iterable

from msgspec import Struct

from swarmd import api
from swarmd.base.labels import VOLUME_CONSTRAINTS_LABEL
from swarmd.cluster.model import constraints
from swarmd.cluster.model.resources import HostPort
from swarmd.cluster.model.states import has_ended, was_rejected_by_node
from swarmd.cluster.model.volumes import EXCLUSIVE_VOLUMES_LABEL, EXISTING_VOLUMES_LABEL, Binding
from swarmd.cluster.scheduler.bindings import Bindings, holds_node
from swarmd.cluster.scheduler.mounts import bound_volumes
from swarmd.cluster.scheduler.nodes import host_ports


class Requirement(Struct, frozen=True):
    """The ids of the only nodes that may run a task; none if the operator has to decide.

    `reason` names the volume and its node. `advice` says what to do if the task has to wait.
    """

    volume: str
    nodes: frozenset[str]
    reason: str
    advice: str


def requirement(bindings: Bindings, task: api.Task) -> Requirement | None:
    """Return where `task` must run because of its volumes; None if it may run anywhere."""
    names = bindings.volumes_of(task)
    service = bindings.view.get(api.Service, task.service_id) if names else None
    return None if service is None else requirement_of(bindings, service, names, task.slot)


def requirement_of(
    bindings: Bindings, service: api.Service, names: list[str], slot: int
) -> Requirement | None:
    """Return the `requirement` of a task in `slot` of `service`, with the volumes `names`."""
    for name in names:
        if wait := wait_after_restore(bindings, bindings.get(name)):
            return wait
    located = {name: ids for name in names if (ids := locate(bindings, name, service, slot))}
    if not located:
        return _beside_companions(bindings, service, names)
    volume, nodes = max(located.items(), key=lambda item: len(item[1]))
    if len(nodes) > 1:
        hostnames = ", ".join(sorted(bindings.hostname(volume, id) for id in nodes))
        reason = f"volume {volume} exists on the nodes {hostnames}"
        advice = f"Choose the copy to use with `swarmctl volume release {volume} --node NODE`"
        return Requirement(volume, frozenset(), reason, advice)
    if apart := [name for name in located if located[name] != nodes]:
        places = (_where(bindings, name, located[name][0]) for name in (volume, apart[0]))
        advice = (
            "Bring them to one node with `swarmctl volume move VOLUME NODE`. To continue without "
            "the data of one, run `swarmctl volume release VOLUME`"
        )
        return Requirement(volume, frozenset(), " but ".join(places), advice)
    return _on_node(bindings, volume, nodes[0])


def wait_after_restore(bindings: Bindings, binding: Binding) -> Requirement | None:
    """Return a requirement that no node meets, if a restored binding may name an outdated copy."""
    volume = binding.volume
    if newer := bindings.copies_since_backup(binding):
        hostnames = ", ".join(sorted(bindings.hostname(volume, id) for id in newer))
        reason = f"volume {volume} has a copy on {hostnames} that the restored backup does not know"
        advice = f"Choose the copy to use with `swarmctl volume release {volume} --node NODE`"
    elif binding.known_at_backup and bindings.awaits_reports:
        reason = f"volume {volume} may have moved since the restored backup"
        advice = "The task waits until each node has reconnected or is down"
    else:
        return None
    return Requirement(volume, frozenset(), reason, advice)


def locate(bindings: Bindings, volume: str, service: api.Service, slot: int) -> list[str]:
    """Return the ids of the nodes that have the data of `volume` for a task of `service`.

    No node means that the volume is new. Several nodes mean that the operator has to choose.
    """
    binding, name = bindings.get(volume), service.spec.annotations.name
    own = binding.node_of(name)
    # 1. A task that runs has the newest data, even if a Docker Engine leader has placed it.
    running = {t.node_id for t in bindings.tasks_with(volume, service, slot) if holds_node(t)}
    if len(running) == 1 and not (own and name in binding.scaled_out):
        return list(running)
    # 2. A service keeps its copy, whatever its constraints have become.
    return [own] if own else _first_copy(bindings, binding, service, slot)


def _first_copy(bindings: Bindings, binding: Binding, service: api.Service, slot: int) -> list[str]:
    """Apply the rules of `locate` for a service that has no running task and is not bound."""
    volume, copies = binding.volume, binding.copies
    own_tasks = bindings.tasks_with(volume, service, slot)
    users = bindings.users_of(volume) or [service]
    all_tasks = [task for user in users for task in bindings.tasks_with(volume, user, slot)]
    occupied = nodes_with_port_conflict(bindings, service, volume)
    of_replicas = binding.scaled_out.get(service.spec.annotations.name, ())

    def known(ids: Iterable[str]) -> list[str]:
        """Leave out removed nodes, and those whose copy was given up."""
        kept = set(ids).difference(binding.abandoned)
        return sorted(id for id in kept if bindings.view.get(api.Node, id))

    def allowed(ids: Iterable[str]) -> list[str]:
        return [id for id in ids if allows(bindings, service, id) and id not in occupied]

    own = known(_nodes_in_use(own_tasks) or [*_nodes_used(own_tasks), *of_replicas])
    taken = [copy.node_id for copy in copies] or known(_nodes_in_use(all_tasks))
    reported = known(bindings.reporting(volume))
    # 3. Its own earlier tasks come before the copies of other services.
    if own and taken:
        return allowed(own) or own
    # 4. The service shares the oldest copy that its constraints allow, unless another copy may be
    # its own.
    if shareable := allowed(taken):
        may_be_renamed = any(len(bindings.services_of(c)) < len(c.services) for c in copies)
        after_renaming = shareable if may_be_renamed else []
        after_upgrade = allowed(reported) if bindings.predates(service, volume) else []
        return sorted({shareable[0], *after_renaming, *after_upgrade})
    # 5. If its constraints allow no copy, the service gets a new one, provided that another copy
    # belongs to a service that still exists.
    if copies and not any(map(bindings.services_of, copies)):
        return taken[:1]
    # 6. Tasks and the nodes' reports say where else the volume exists.
    found = known([*own, *reported, *_nodes_used(all_tasks)])
    return allowed(found) or ([] if copies else found)


def allows(bindings: Bindings, service: api.Service, node_id: str) -> bool:
    """False if a service's constraints exclude a node. A removed node is not excluded."""
    node = bindings.view.get(api.Node, node_id)
    wanted = constraints.readable(service.spec.task.placement)
    return node is None or constraints.node_matches(wanted, node)


def nodes_with_port_conflict(bindings: Bindings, service: api.Service, volume: str) -> set[str]:
    """Return the nodes whose copy of `volume` has another service with a host port of `service`.

    The two cannot run on one node, so they count as pinned to different ones.
    """
    ports, name = _host_ports(service), service.spec.annotations.name
    return {
        copy.node_id
        for copy in (bindings.get(volume).copies if ports else ())
        for other in bindings.services_of(copy)
        if other.spec.annotations.name != name and ports & _host_ports(other)
    }


def task_labels(bindings: Bindings, service: api.Service, task: api.Task) -> dict[str, str]:
    """Return the labels that tell a node what to check before it starts the assigned `task`.

    The keys are `EXCLUSIVE_VOLUMES_LABEL` and `EXISTING_VOLUMES_LABEL`. Each value is a
    comma-separated list of volume names. A label without names is omitted.
    """
    local = [v for v in bindings.volumes_of(task) if not bindings.is_shared(v, task.node_id)]
    may_overlap = service.spec.update.order == api.UpdateConfig.UpdateOrder.START_FIRST
    names = {
        EXCLUSIVE_VOLUMES_LABEL: [] if may_overlap else local,
        EXISTING_VOLUMES_LABEL: [v for v in local if bindings.must_exist(v, task.node_id)],
    }
    return {label: ",".join(volumes) for label, volumes in names.items() if volumes}


def strays(bindings: Bindings, service: api.Service) -> list[api.Task]:
    """Return the replicas that are left on other copies than the bound one after scaling in."""
    name, found = service.spec.annotations.name, {}
    for volume in bound_volumes(service, service.spec.task, 0) if bindings.is_enabled else ():
        binding = bindings.get(volume)
        if name in binding.scaled_out and (own := binding.node_of(name)):
            for task in filter(holds_node, bindings.view.by(api.Task, "service", service.id)):
                if task.node_id != own and volume in bindings.mounted_volumes(task):
                    found[task.id] = task
    return list(found.values())


def _beside_companions(
    bindings: Bindings, service: api.Service, names: list[str]
) -> Requirement | None:
    """Put new volumes where the services that share them can run, too, if that is possible."""
    companions = bindings.companions(names)
    occupied = {id for v in companions for id in nodes_with_port_conflict(bindings, service, v)}

    def fits(node_id: str) -> bool:
        return node_id not in occupied and allows(bindings, service, node_id)

    for volume, users in companions.items():
        for user in users:
            nodes = locate(bindings, volume, user, 0)
            if len(nodes) == 1 and fits(nodes[0]):
                return _on_node(bindings, volume, nodes[0])
    others = [user for users in companions.values() for user in users if user.id != service.id]
    wanted = [text for other in others for text in other.spec.task.placement.constraints]
    if announced := service.spec.annotations.labels.get(VOLUME_CONSTRAINTS_LABEL):
        wanted += announced.split(",")  # Those services may not exist yet.
    parsed = constraints.readable(api.Placement(constraints=wanted))
    matching = (n.id for n in bindings.view.all(api.Node) if constraints.node_matches(parsed, n))
    if not parsed or not (common := list(filter(fits, matching))):
        return None
    reason = f"volume {names[0]} must be on a node with {', '.join(sorted(set(wanted)))}"
    advice = "Make room on such a node, or change the constraints of the services that share it"
    return Requirement(names[0], frozenset(common), reason, advice)


def _on_node(bindings: Bindings, volume: str, node_id: str) -> Requirement:
    state = bindings.node_state(node_id)
    reason = _where(bindings, volume, node_id) + ("" if state == "ready" else f", which is {state}")
    release = f"swarmctl volume release {volume}"
    if state == "removed":
        advice = f"If the host has joined again, run `{release} --node NODE`"
    else:
        advice = "The task starts when that node can run it"
    if state in ("ready", "paused", "drained"):
        advice += f", or after `swarmctl volume move {volume} NODE`"
    advice += f". To continue without the data there, run `{release}`"
    return Requirement(volume, frozenset([node_id]), reason, advice)


def _host_ports(service: api.Service) -> set[HostPort]:
    endpoint = api.Endpoint(spec=service.spec.endpoint, ports=service.spec.endpoint.ports)
    return set(host_ports(api.Task(spec=service.spec.task, endpoint=endpoint)))


def _where(bindings: Bindings, volume: str, node_id: str) -> str:
    return f"volume {volume} is on node {bindings.hostname(volume, node_id)}"


def _nodes_in_use(tasks: list[api.Task]) -> list[str]:
    return [task.node_id for task in tasks if not has_ended(task)]


def _nodes_used(tasks: list[api.Task]) -> list[str]:
    return [task.node_id for task in tasks if not was_rejected_by_node(task)]
