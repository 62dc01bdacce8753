"""Decides what `volume release` changes: an admin chooses a copy, or asks for an empty one."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from swarmd import api
from swarmd.base.errors import FailedPrecondition
from swarmd.cluster.controllers.volumes.volumes import waiting_tasks
from swarmd.cluster.model.copies import next_generation
from swarmd.cluster.model.transfers import lock_reason
from swarmd.cluster.model.volumes import Binding, Copy, CopyState
from swarmd.cluster.scheduler import mounts, volumerules
from swarmd.cluster.scheduler.bindings import Bindings, holds_node
from swarmd.cluster.store import View


def release(
    view: View, volume: str, node_id: str, now: float, *, empty: bool = False
) -> tuple[Binding, list[Copy]]:
    """Return the binding after an admin's request, and the copies that it gives up.

    The services of these copies get the one on `node_id`, or with `empty` a new one, for which
    `node_id` may be "". No data is deleted. Raises `FailedPrecondition` with what to do instead.
    """
    bindings = Bindings(view)
    _check_request(bindings, volume, node_id, empty=empty)
    binding, undecided = bindings.get(volume), []
    for name, ids in sorted(_unbound_services(bindings, volume).items()):
        if len(ids) == 1 or empty:
            for id in ids:
                binding = binding.with_copy(replace(bindings.copy_on(volume, id), services=(name,)))
        elif node_id in ids or not binding.copies:
            undecided.append(name)
    kept = None if empty else binding.copy_on(node_id)
    released = [] if undecided else _given_up(bindings, binding, kept)
    new = successor(bindings, volume, [*released, *filter(None, [kept])], node_id, now)
    new = replace(new, services=(*new.services, *undecided))
    binding = binding.without(*(copy.node_id for copy in released))
    if empty:  # Nor may the task find the copy of a former replica.
        unbound = (id for id in bindings.reporting(volume) if not binding.copy_on(id))
        binding, new = binding.without(*unbound), replace(new, state=CopyState.NEW)
    return binding.with_copy(new), [copy for copy in released if copy.node_id]


def successor(
    bindings: Bindings, volume: str, former: Sequence[Copy], node_id: str, now: float
) -> Copy:
    """Return the chosen copy on a node that replaces the `former` ones, with all their services."""
    copies = [*former, bindings.copy_on(volume, node_id)]
    known = (number for copy in copies for number in bindings.generations(volume, copy, node_id))
    return Copy(
        node_id,
        bindings.hostname(volume, node_id),
        tuple(dict.fromkeys(name for copy in former for name in copy.services)),
        CopyState.CHOSEN,
        next((copy.data_id for copy in copies if copy.data_id), ""),
        next_generation(now, *known),
    )


def _check_request(bindings: Bindings, volume: str, node_id: str, *, empty: bool) -> None:
    host, having = bindings.hostname(volume, node_id), bindings.reporting(volume)
    if not node_id and not empty:
        raise FailedPrecondition(
            f"say how the tasks of volume {volume} go on: --node NODE uses the copy on that node "
            "(see `swarmctl volume ls`), and --empty starts without the data"
        )
    if lock_reason(bindings.view, [volume]):
        raise FailedPrecondition(f"volume {volume} is being moved or imported: wait for the end")
    if empty and set(having).issuperset([node_id] if node_id else bindings.node_ids):
        raise FailedPrecondition(
            f"{f'node {host}' if node_id else 'every node'} has a copy of volume {volume}, which "
            "this command does not delete. To start empty there, use a volume with another name"
        )
    has_device = any(volume in mounts.devices(u.spec.task) for u in bindings.users_of(volume))
    if not empty and bindings.lacks(volume, node_id) and not has_device:
        raise FailedPrecondition(
            f"node {host} has no copy of volume {volume}. To bring the data there, run `swarmctl "
            f"volume move {volume} {host}`. To start without the data, add --empty"
        )


def _given_up(bindings: Bindings, binding: Binding, kept: Copy | None) -> list[Copy]:
    """Return the copies in doubt, or those on nodes that take no tasks, or else all unused ones."""
    volume, others = binding.volume, [copy for copy in binding.copies if copy != kept]
    names = set(kept.services if kept else ())
    doubtful = [
        copy
        for copy in others
        if names.intersection(copy.services) or bindings.is_outdated(volume, copy.node_id)
    ]
    if doubtful or (kept and volumerules.doubt(bindings, volume, [kept.node_id])):
        return doubtful  # The orchestrator stops their tasks.
    idle = [copy for copy in others if not _is_in_use(bindings, volume, copy)]
    if others and not idle:
        raise FailedPrecondition(
            f"volume {volume} is in use on node {others[0].hostname}. Scale "
            f"{', '.join(others[0].services)} to 0 first"
        )
    return [copy for copy in idle if bindings.node_state(copy.node_id) != "ready"] or idle


def _unbound_services(bindings: Bindings, volume: str) -> dict[str, list[str]]:
    """Return, by name, the users that have no copy yet, and the nodes that may have their data."""
    view, binding = bindings.view, bindings.get(volume)
    users = [(service, 0) for service in bindings.users_of(volume)]
    for task, requirement in waiting_tasks(view):
        if requirement.volume == volume and (service := view.get(api.Service, task.service_id)):
            users.append((service, task.slot))
    return {
        service.spec.annotations.name: volumerules.locate(bindings, volume, service, slot)
        for service, slot in users
        if not binding.node_of(service.spec.annotations.name)
    }


def _is_in_use(bindings: Bindings, source: str, copy: Copy) -> bool:
    """A task on a node that lacks the copy is about to be rejected, so it does not count."""
    if not copy.node_id or (copy.state.has_data and bindings.lacks(source, copy.node_id)):
        return False
    return any(
        source in volumerules.bound_sources(bindings, service, task.spec, task.slot)
        for task in filter(holds_node, bindings.view.by(api.Task, "node", copy.node_id))
        if (service := bindings.service_of(task))
    )
