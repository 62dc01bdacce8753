"""The rules that keep a task with the newest copy of its data, and make it wait in any doubt.

`locate` says where a service finds one volume, `requirement` what follows for a task from all its
mounts, and `assign` what is stored when the task gets its node. See docs/design/volumes.md.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator

import msgspec
from msgspec.structs import replace

from swarmd import api
from swarmd.base.labels import VOLUME_CONSTRAINTS_LABEL
from swarmd.cluster.model import constraints
from swarmd.cluster.model.copies import CLAIMS_LABEL, Claim, next_generation
from swarmd.cluster.model.states import was_rejected_by_node
from swarmd.cluster.model.volumes import (
    EXCLUSIVE_VOLUMES_LABEL,
    EXISTING_VOLUMES_LABEL,
    Binding,
    Copy,
    CopyState,
    is_path,
)
from swarmd.cluster.scheduler import mounts, pathrules
from swarmd.cluster.scheduler.bindings import Bindings, holds_node
from swarmd.cluster.scheduler.requirements import Requirement, combined


def requirement(bindings: Bindings, task: api.Task) -> Requirement | None:
    """Return where `task` must run because of its mounts; None if it may run anywhere."""
    service = bindings.service_of(task)
    return None if service is None else requirement_of(bindings, service, task.spec, task.slot)


def requirement_of(
    bindings: Bindings, service: api.Service, spec: api.TaskSpec, slot: int
) -> Requirement | None:
    """Return the `requirement` of a task with `spec` in `slot` of `service`."""
    result = combined(list(filter(None, _requirements(bindings, service, spec, slot))))
    sources, name = bound_sources(bindings, service, spec, slot), service.spec.annotations.name
    if not sources or any(bindings.get(source).node_of(name) for source in sources):
        return result
    if result and len(result.nodes) <= 1:  # No choice is left, and asking all companions is slow.
        return result
    # New data is put where the services that share it can run too, as far as that is possible.
    possible = bindings.allowed_nodes(service)
    for wish in _wishes_of_companions(bindings, service, sources):
        narrowed = combined([result, wish] if result else [wish])
        if narrowed and not narrowed.nodes.isdisjoint(possible):
            result = narrowed
    return result


def bound_sources(
    bindings: Bindings, service: api.Service, spec: api.TaskSpec, slot: int
) -> list[str]:
    """Return the volumes and host directories that a task binds to the node that it gets."""
    paths = mounts.host_paths(service, spec, slot)
    directories = [mount.path for mount in paths if pathrules.binds(bindings, service, mount)]
    return [*bindings.bound_volumes(service, spec, slot), *directories]


def locate(bindings: Bindings, volume: str, service: api.Service, slot: int) -> list[str]:
    """Return the ids of the nodes that have the data of `volume` for a task of `service`.

    No node means that the volume is new. Several nodes mean that the operator has to choose.
    """
    binding, name = bindings.get(volume), service.spec.annotations.name
    # 1. A bound service uses its copy, whatever its constraints have become.
    if own := [copy.node_id for copy in binding.copies if name in copy.services]:
        return sorted({*own, *bindings.forks(volume, service, slot)} - {""})
    # 2. A service that ran before it was bound, as under Docker Engine, stays where it ran.
    is_alone = bindings.is_exclusive(volume, service, slot)
    if is_alone and (ran := _nodes_used(bindings, volume, [service], slot)):
        return [id for id in ran if bindings.allows(service, id)] or ran
    # 3. Any other service shares a copy that exists. Reports count only if none is bound, because a
    # node must not claim another's volume, or if the service is old enough to have its own.
    used = [] if binding.copies else _nodes_used(bindings, volume, bindings.users_of(volume), slot)
    copies = binding.copies or [Copy(id, "") for id in used]
    found = {copy.node_id for copy in copies if bindings.can_share(service, copy)}
    if not found or ("" not in found and is_alone and bindings.predates(service, volume)):
        reported = bindings.reported_copies(volume).keys() - {copy.node_id for copy in copies}
        found |= {id for id in reported if bindings.allows(service, id)}
        if not found and not any(map(bindings.services_of, copies)):
            found = {copy.node_id for copy in copies} or reported  # Nobody else wants that data.
    return sorted(found - {""})


def doubt(bindings: Bindings, volume: str, nodes: list[str]) -> Requirement | None:
    """Return a requirement that no node meets, unless `nodes` is one node with the newest copy."""
    if len(nodes) > 1:
        reason = f"volume {volume} exists on {bindings.describe_nodes(volume, nodes)}"
    elif nodes and bindings.is_outdated(volume, nodes[0]):
        reason = f"volume {volume} has a newer copy than that on node "
        reason += bindings.hostname(volume, nodes[0])
    elif nodes and bindings.is_unverifiable(volume, nodes[0]):
        reason = (
            f"node {bindings.hostname(volume, nodes[0])} has lost its record of volume {volume}"
        )
        advice = (
            "A host that is away may have a newer copy: let it join again. If the volume has not "
            f"been moved, run {_choice(bindings, volume, nodes[0])}"
        )
        return Requirement(volume, frozenset(), reason, advice)
    else:
        return None
    if len(nodes) == 1 and (newest := bindings.newest_copy(volume, nodes[0])):
        advice = f"To use the newest copy, run {_choice(bindings, volume, newest)}"
    else:
        advice = (
            f"Choose the copy to use with `swarmctl volume release {volume} --node NODE`, which "
            "keeps the others. `swarmctl volume ls` shows when each was last used"
        )
    return Requirement(volume, frozenset(), reason, advice)


def assign(
    bindings: Bindings, service: api.Service, task: api.Task, now: float, new_id: Callable[[], str]
) -> tuple[list[Binding], dict[str, str]]:
    """Return the bindings after `task` has got its node, and the labels that the node checks."""
    changed, claims, node_id = [], {}, task.node_id
    for source in bound_sources(bindings, service, task.spec, task.slot):
        if bindings.is_shared(source, node_id):
            continue
        copy, services = bindings.copy_on(source, node_id), [service]
        is_bound = bindings.get(source).copy_on(node_id) is not None
        if is_path(source):
            if former := pathrules.copy_for(bindings, service, source):
                others = pathrules.sharers(bindings, service, former)
                services += [other for other in others if bindings.allows(other, node_id)]
            elif not is_bound:
                copy = replace(copy, state=CopyState.NEW, generation=next_generation(now))
        elif not is_bound and not locate(bindings, source, service, task.slot):
            former = bindings.get(source).copy_on("") or Copy("", "")
            generation = next_generation(now, *bindings.generations(source, former, node_id))
            data_id = (former.data_id or new_id()) if bindings.report(node_id) else ""
            copy = replace(copy, state=CopyState.NEW, data_id=data_id, generation=generation)
        changed.append(bindings.bind(source, copy, services))
        claims[source] = Claim(copy.state, copy.data_id, copy.generation)
    local = [source for source in claims if not is_path(source)]
    may_overlap = service.spec.update.order == api.UpdateConfig.UpdateOrder.START_FIRST
    exclusive = [v for v in local if bindings.is_exclusive(v, service, task.slot)]
    labels = {
        EXCLUSIVE_VOLUMES_LABEL: "" if may_overlap else ",".join(exclusive),
        EXISTING_VOLUMES_LABEL: ",".join(v for v in local if claims[v].state.has_data),
    }
    if claims or mounts.scaled_out_volumes(service, task.spec):
        labels[CLAIMS_LABEL] = msgspec.json.encode(claims).decode()
    return changed, {label: value for label, value in labels.items() if value}


def strays(bindings: Bindings, service: api.Service) -> list[api.Task]:
    """Return the tasks that have another copy than the bound one, as after scaling in."""
    name, found = service.spec.annotations.name, {}
    if not mounts.bound_volumes(service, service.spec.task, 1) or not bindings.is_enabled:
        return []
    for task in filter(holds_node, bindings.view.by(api.Task, "service", service.id)):
        for volume in mounts.bound_volumes(service, task.spec, task.slot):
            own = bindings.get(volume).node_of(name)
            if own in ("", task.node_id) or bindings.is_shared(volume, task.node_id):
                continue
            if task.node_id not in locate(bindings, volume, service, task.slot):
                found[task.id] = task
    return list(found.values())


def _requirements(
    bindings: Bindings, service: api.Service, spec: api.TaskSpec, slot: int
) -> Iterator[Requirement | None]:
    """Yield what each mount of a task demands."""
    bound, external = bindings.bound_volumes(service, spec, slot), mounts.external(service, spec)
    for volume in sorted({*bound, *external, *mounts.scaled_out_volumes(service, spec)}):
        nodes = locate(bindings, volume, service, slot) if volume in bound else []
        if len(nodes) > 1 and not bindings.is_exclusive(volume, service, slot):
            reason = f"volume {volume} exists on {bindings.describe_nodes(volume, nodes)}"
            yield Requirement(volume, frozenset(nodes), reason, "The task waits for such a node")
        elif nodes:
            yield doubt(bindings, volume, nodes) or _on_node(bindings, volume, nodes[0])
        else:
            yield _without_old_copy(bindings, service, volume, is_bound=volume in bound)
            if volume in external and bindings.get(volume).copy_on("") is None:
                yield _where_it_exists(bindings, service, volume)
    for mount in mounts.host_paths(service, spec, slot):
        yield pathrules.requirement(bindings, service, mount)


def _on_node(bindings: Bindings, volume: str, node_id: str) -> Requirement:
    state = bindings.node_state(node_id)
    if state in ("down", "removed") and (newest := bindings.newest_copy(volume, node_id)):
        advice = (
            f"Node {bindings.hostname(volume, newest)} reports the same copy. If that is the host, "
            f"which has joined again, run {_choice(bindings, volume, newest)}"
        )
    else:
        advice = "The task starts when that node can run it"
        if state == "removed":
            advice = "If its host joins again, this message names the command that keeps the data"
        elif state in ("ready", "paused", "drained"):
            advice += f", or after `swarmctl volume move {volume} NODE`"
        advice += (
            f". To continue without the data there, run `swarmctl volume release {volume} --empty`"
        )
    reason = f"volume {volume} is on {bindings.describe_nodes(volume, [node_id])}"
    return Requirement(volume, frozenset([node_id]), reason, advice)


def _where_it_exists(bindings: Bindings, service: api.Service, volume: str) -> Requirement:
    """An external volume is never created, but a Docker Engine does not say whether it has one."""
    nodes = bindings.allowed_nodes(service) - bindings.old_copies(volume)
    found = frozenset(id for id in nodes if not bindings.lacks(volume, id))
    where = f"only on {bindings.describe_nodes(volume, found)}" if found else "on no suitable node"
    advice = f"Correct its name, or run `docker volume create {volume}` where the task is to run"
    return Requirement(volume, found, f"external volume {volume} exists {where}", advice)


def _without_old_copy(
    bindings: Bindings, service: api.Service, volume: str, *, is_bound: bool
) -> Requirement | None:
    """A task that is to get a new volume must not find an outdated one in its place."""
    old = bindings.old_copies(volume, with_abandoned=is_bound) & bindings.allowed_nodes(service)
    if not old:
        return None
    reason = f"volume {volume} has an outdated copy on {bindings.describe_nodes(volume, old)}"
    advice = (
        "Let the task run on another node, or give it a volume with another name. To go back to "
        f"such a copy, run `swarmctl volume release {volume} --node NODE`"
    )
    return Requirement(volume, bindings.allowed_nodes(service) - old, reason, advice)


def _wishes_of_companions(
    bindings: Bindings, service: api.Service, sources: list[str]
) -> Iterator[Requirement]:
    """Yield what the services that share `sources` need, also those that do not exist yet."""
    companions = bindings.companions(sources)
    others = {u.id: u for users in companions.values() for u in users if u.id != service.id}
    copies = (copy for source in companions for copy in bindings.get(source).copies)
    occupied = {copy.node_id for copy in copies if not bindings.can_share(service, copy)}
    needs = [n for u in others.values() for n in _requirements(bindings, u, u.spec.task, 0)]
    for path in filter(is_path, mounts.announced_sources(service)):
        needs.append(pathrules.requirement(bindings, service, mounts.HostPath(path)))
    for need in sorted(filter(None, needs), key=lambda need: len(need.nodes)):
        yield replace(need, nodes=need.nodes - occupied)
    wanted = [text for other in others.values() for text in other.spec.task.placement.constraints]
    if announced := service.spec.annotations.labels.get(VOLUME_CONSTRAINTS_LABEL):
        wanted += announced.split(",")
    if parsed := constraints.readable(api.Placement(constraints=wanted)):
        nodes = {n.id for n in bindings.view.all(api.Node) if constraints.node_matches(parsed, n)}
        reason = f"volume {sources[0]} must be on a node with {', '.join(sorted(set(wanted)))}"
        advice = "Make room on such a node, or change the constraints of the services that share it"
        yield Requirement(sources[0], frozenset(nodes - occupied), reason, advice)


def _nodes_used(
    bindings: Bindings, volume: str, services: Iterable[api.Service], slot: int
) -> list[str]:
    """Return the nodes on which the tasks of `services` have a volume, or else have had it."""
    tasks = [task for service in services for task in bindings.tasks_with(volume, service, slot)]
    ended = {task.node_id for task in tasks if not was_rejected_by_node(task)}
    ended = {id for id in ended if bindings.view.get(api.Node, id)}
    ids = {task.node_id for task in tasks if holds_node(task)}
    ids = ids or ended.difference(bindings.get(volume).abandoned)
    return sorted(ids - bindings.old_copies(volume)) if ids else []


def _choice(bindings: Bindings, volume: str, node_id: str) -> str:
    """Return the command that chooses a copy. A host that has joined again has its name twice."""
    name = bindings.hostname(volume, node_id)
    namesakes = sum(node.description.hostname == name for node in bindings.view.all(api.Node))
    is_usable = namesakes == 1 and name.replace("-", "").replace(".", "").isalnum()
    return f"`swarmctl volume release {volume} --node {name if is_usable else node_id}`"
