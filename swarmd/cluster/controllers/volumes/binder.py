"""Binds local volumes to the nodes on which their tasks already run.

The scheduler stores a binding with each assignment. This planner covers the tasks that got their
node in another way: from an older swarmd, from a Docker Engine leader, or while binding was off.
It also notes whether a task has started with a new volume, and where the replicas of a service that
is scaled out have had one. See docs/design/volumes.md.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence

from msgspec.structs import replace

from swarmd import api
from swarmd.cluster.model.states import was_rejected_by_node
from swarmd.cluster.model.volumes import BINDINGS, Binding
from swarmd.cluster.planning import (
    CHANGES_PER_PLAN_MAX,
    Change,
    Create,
    Key,
    Plan,
    PlanContext,
    Planner,
)
from swarmd.cluster.scheduler.bindingchanges import store_binding
from swarmd.cluster.scheduler.bindings import Bindings, holds_node
from swarmd.cluster.scheduler.mounts import local_sources, scaled_out_volumes
from swarmd.cluster.scheduler.volumerules import wait_after_restore
from swarmd.cluster.store import Event, View

# After a restore, the binder checks this often whether all nodes have reported their volumes.
RECHECK_SECONDS = 5.0


class VolumeBinder(Planner):
    """Derives bindings from the tasks of one service, and stores them. A key is a service's id."""

    name = "volume-binder"
    owns = {"Extension", "Resource", "Resource.payload"}

    def all_keys(self, view: View) -> Iterable[Key]:
        """Return the ids of the services with local volumes."""
        return [service.id for service in view.all(api.Service) if local_sources(service.spec.task)]

    def keys_for(self, event: Event, view: View) -> Iterable[Key]:
        """Return the service that has changed, or whose task has; all if the swarm's spec has."""
        match event.object:
            case api.Task() as task if task.spec.container.mounts:
                return [task.service_id] if local_sources(task.spec) else []
            case api.Service() as service if local_sources(service.spec.task):
                return [service.id]
            case api.Cluster() | api.Extension():
                return self.all_keys(view)
        return []

    def plan(self, view: View, key: Key, context: PlanContext) -> Plan:
        """Bind each volume that the tasks of the service `key` have on exactly one node."""
        service, bindings = view.get(api.Service, key), Bindings(view)
        if service is None or not bindings.is_enabled:
            return Plan()
        users: defaultdict[str, list[api.Task]] = defaultdict(list)
        tasks = [task for task in view.by(api.Task, "service", key) if task.node_id]
        for task in tasks:
            for volume in bindings.volumes_of(task):
                users[volume].append(task)
        wanted = [_bound(bindings, volume, service, own) for volume, own in users.items()]
        for volume in scaled_out_volumes(service):
            wanted.append(_scaled_out(view, bindings, volume, service, tasks))
        changes: list[Change] = []
        for binding in filter(None, wanted):
            changes += store_binding(view, binding, context.new_id)
        if changes and (registration := BINDINGS.registration(view, context.new_id)):
            changes = [Create(registration)]  # Its event causes the next plan.
        is_restored = any(binding.known_at_backup for binding in filter(None, wanted))
        wake_at = context.now + RECHECK_SECONDS if is_restored and bindings.awaits_reports else None
        batch = tuple(changes[:CHANGES_PER_PLAN_MAX])
        return Plan(batch, wake_at=wake_at, reason="tasks use local volumes")


def _bound(
    bindings: Bindings, volume: str, service: api.Service, tasks: Sequence[api.Task]
) -> Binding | None:
    """Return the binding that follows from the `tasks` of a single-replica service, if any."""
    binding, name = bindings.get(volume), service.spec.annotations.name
    own, running = binding.node_of(name), {task.node_id for task in tasks if holds_node(task)}
    if not own and binding.abandoned and all(map(was_rejected_by_node, tasks)):
        return binding  # It omits the copy without data, which only these tasks reveal.
    if len(running) > 1 or (own and name in binding.scaled_out and running != {own}):
        return None
    node_id = min(running, default=own)
    if not node_id or bindings.is_shared(volume, node_id):
        return None
    there = [task for task in tasks if task.node_id == node_id]
    binding = bindings.bind(
        volume, service, node_id, has_started=any(map(_may_have_started, there))
    )
    if any(task.status.container.container_id for task in there):
        binding = _used_by(bindings.view, binding, service, node_id)
    is_in_use = running and bindings.node_state(node_id) == "ready"
    if is_in_use and not wait_after_restore(bindings, binding):
        binding = replace(binding, known_at_backup=())
    scaled_out = {other: ids for other, ids in binding.scaled_out.items() if other != name}
    return replace(binding, scaled_out=scaled_out)


def _used_by(view: View, binding: Binding, service: api.Service, node_id: str) -> Binding:
    """Return the binding after `service` has had a container with the copy on a node."""
    copies = list(binding.copies)
    for index, copy in enumerate(copies):
        if copy.node_id == node_id and service.id not in copy.used_by:
            others = (id for id in copy.used_by if view.get(api.Service, id))
            copies[index] = replace(copy, used_by=(*others, service.id))
    return replace(binding, copies=tuple(copies))


def _scaled_out(
    view: View, bindings: Bindings, volume: str, service: api.Service, tasks: Sequence[api.Task]
) -> Binding | None:
    """Return the binding with the nodes of the `tasks` of a service with several replicas."""
    binding, name = bindings.get(volume), service.spec.annotations.name
    known = set(binding.scaled_out.get(name, ()))
    new = (task for task in tasks if task.node_id not in known and holds_node(task))
    ids = {task.node_id for task in new if volume in bindings.mounted_volumes(task)}
    if not (ids := {id for id in ids if not bindings.is_shared(volume, id)}):
        return None
    scaled_out = {
        other: nodes
        for other, nodes in binding.scaled_out.items()
        if view.named(api.Service, other) or binding.node_of(other)
    }
    scaled_out[name] = tuple(sorted(id for id in ids | known if view.get(api.Node, id)))
    return replace(binding, scaled_out=scaled_out)


def _may_have_started(task: api.Task) -> bool:
    return task.status.state >= api.TaskState.STARTING and not was_rejected_by_node(task)
