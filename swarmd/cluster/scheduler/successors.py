"""Places a task that replaces another one as if that one were gone already.

The predecessor still uses its node: a host port, reserved resources, a volume, one of the replicas
that the node may have. If it counted, each update would push tasks to other nodes, or find none.
"""

from __future__ import annotations

from collections.abc import Iterable

from swarmd import api
from swarmd.cluster.model.states import is_wanted
from swarmd.cluster.scheduler.filters import demands_of, filters_for, first_failing_filter
from swarmd.cluster.scheduler.nodes import NodeInfo
from swarmd.cluster.scheduler.volumes import Volumes
from swarmd.cluster.store import View, slot_key

_State = api.TaskState


def predecessor_of(view: View, task: api.Task) -> api.Task | None:
    """Return the task that still uses a node in the slot of the waiting `task`, or on its node.

    One that takes so long to stop that `task` was started anyway does not count.
    """
    if task.node_id:
        there = view.by(api.Task, "node", task.node_id)
    else:
        there = view.by(api.Task, "slot", slot_key(task.service_id, task.slot))
    waits = task.desired_state < _State.RUNNING
    found = (
        other
        for other in there
        if other.service_id == task.service_id and uses_node(other) and (waits or is_wanted(other))
    )
    return max(found, key=is_wanted, default=None) if is_wanted(task) else None


def outgoing(tasks: Iterable[api.Task]) -> list[api.Task]:
    """Return those tasks of a replicated service that run only until a newer one takes over."""
    found = []
    newest: dict[int, api.Task] = {}
    for task in tasks:
        if is_wanted(task) and (other := newest.setdefault(task.slot, task)) is not task:
            older, newest[task.slot] = sorted((task, other), key=_creation_time)
            if uses_node(older):
                found.append(older)
    return found


def fits_instead_of(view: View, task: api.Task, other: api.Task) -> bool:
    """True if the node of `other` could run the waiting `task` once `other` has ended."""
    node = view.get(api.Node, other.node_id)
    if node is None:
        return False
    info = NodeInfo(node)
    for each in view.by(api.Task, "node", node.id):
        if each.id != other.id:
            info.put(each)
    return first_failing_filter(filters_for(task, Volumes(view, without=other.id)), info) is None


def needs_capacity(task: api.Task) -> bool:
    """True if other tasks can keep this one from a node. Its ports need not be allocated yet."""
    host = api.PortConfig.PublishMode.HOST
    ports = any(port.publish_mode == host for port in task.endpoint.spec.ports)
    return ports or demands_of(task).depends_on_tasks


def uses_node(task: api.Task) -> bool:
    """True from a task's assignment until it has ended."""
    return _State.ASSIGNED <= task.status.state <= _State.RUNNING


def _creation_time(task: api.Task) -> tuple[int, int]:
    return task.meta.created_at.seconds, task.meta.created_at.nanos
