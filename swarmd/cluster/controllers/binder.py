"""Binds local volumes to the nodes on which their tasks already run.

The scheduler stores a binding with each assignment. This planner covers the tasks that got their
node in another way: from an older swarmd, from a Docker Engine leader, or while binding was off.
It also notes that a task has started with a new volume. See docs/design/volumes.md.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable

from swarmd import api
from swarmd.cluster.model.states import was_rejected_by_node
from swarmd.cluster.model.volumes import BINDINGS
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
from swarmd.cluster.scheduler.bindings import Bindings, holds_node, local_sources
from swarmd.cluster.store import Event, View


class VolumeBinder(Planner):
    """Stores the bindings that the tasks of one service show. A key is a service's id."""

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
        if service is None:
            return Plan()
        users: defaultdict[str, list[api.Task]] = defaultdict(list)
        for task in view.by(api.Task, "service", key):
            for volume in bindings.volumes_of(task) if task.node_id else ():
                users[volume].append(task)
        changes: list[Change] = []
        for volume, tasks in users.items():
            nodes = {task.node_id for task in tasks if holds_node(task)} or {
                copy.node_id
                for copy in bindings.get(volume).copies
                if service.spec.annotations.name in copy.services
            }
            if len(nodes) != 1 or bindings.is_shared(volume, node_id := nodes.pop()):
                continue
            started = any(task.node_id == node_id and _may_have_started(task) for task in tasks)
            binding = bindings.bind(volume, service, node_id, has_started=started)
            changes += store_binding(view, binding, context.new_id)
        if changes and (registration := BINDINGS.registration(view, context.new_id)):
            changes = [Create(registration)]  # Its event causes the next plan.
        return Plan(tuple(changes[:CHANGES_PER_PLAN_MAX]), reason="tasks use local volumes")


def _may_have_started(task: api.Task) -> bool:
    return task.status.state >= api.TaskState.STARTING and not was_rejected_by_node(task)
