"""Deletes the bindings of volumes that no longer exist. See docs/design/volumes.md."""

from __future__ import annotations

from collections.abc import Iterable

from swarmd import api
from swarmd.base.timestamps import seconds
from swarmd.cluster.model.volumes import BINDINGS, Binding
from swarmd.cluster.planning import CHANGES_PER_PLAN_MAX, Delete, Key, Plan, PlanContext, Planner
from swarmd.cluster.scheduler.bindings import Bindings
from swarmd.cluster.store import Action, Event, View

KEY = "cluster"
# A binding stays this long after its last change, because a report may predate its new volume.
KEEP_SECONDS = 600.0


class BindingReaper(Planner):
    """Deletes a binding when its services and tasks are gone, and so are the volume's copies."""

    name = "binding-reaper"
    owns = {"Resource"}
    quiet_seconds = 5.0
    burst_seconds = 30.0

    def all_keys(self, view: View) -> Iterable[Key]:
        """Return the planner's only key, which stands for all bindings."""
        return [KEY]

    def keys_for(self, event: Event, view: View) -> Iterable[Key]:
        """Return the key if a binding or a report has changed, or a user of volumes is deleted."""
        is_deleted = event.action is Action.DELETE
        match event.object:
            case api.Task() as task:
                is_due = is_deleted and bool(task.spec.container.mounts)
            case api.Node() as node if isinstance(event.old, api.Node) and not is_deleted:
                is_due = _report(node) != _report(event.old)
            case api.Service() | api.Node():
                is_due = is_deleted
            case other:
                is_due = BINDINGS.includes(other)
        return [KEY] if is_due else []

    def plan(self, view: View, key: Key, context: PlanContext) -> Plan:
        """Delete the bindings that protect nothing, and have not changed for `KEEP_SECONDS`."""
        bindings = Bindings(view)
        unused = [pair for pair in BINDINGS.all(view) if _is_unused(bindings, pair[1])]
        tasks = (
            (task for task in view.all(api.Task) if task.spec.container.mounts) if unused else ()
        )
        mounted = {volume for task in tasks for volume in bindings.mounted_volumes(task)}
        changes, later = [], []
        for resource, binding in unused:
            if binding.volume in mounted:
                continue
            if (due_at := seconds(resource.meta.updated_at) + KEEP_SECONDS) > context.now:
                later.append(due_at)
            else:
                changes.append(Delete(api.Resource, resource.id, resource.meta.version.index))
        return Plan(
            tuple(changes[:CHANGES_PER_PLAN_MAX]),
            wake_at=min(later, default=None),
            reason="volumes no longer exist",
        )


def _is_unused(bindings: Bindings, binding: Binding) -> bool:
    """True if a binding has no service, and no node that it names still has the volume.

    Removed nodes and Docker Engine nodes do not report their volumes. A copy on such a node is
    assumed to exist until an operator releases it.
    """
    volume = binding.volume
    copies = [copy for copy in bindings.get(volume).copies if copy.node_id]
    if any(map(bindings.services_of, binding.copies)) or bindings.users_of(volume):
        return False
    if not all(
        bindings.is_connected(c.node_id) and bindings.lacks(volume, c.node_id) for c in copies
    ):
        return False
    return not any(volume in bindings.local_volumes(id) for id in binding.abandoned)


def _report(node: api.Node) -> tuple[int, api.EngineDescription]:
    return node.status.state, node.description.engine
