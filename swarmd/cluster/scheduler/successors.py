"""Places a task that replaces another one as if that one were gone already.

The predecessor still uses its node: a host port, reserved resources, a volume, one of the replicas
that the node may have. If it counted, each update would push tasks to other nodes, or find none.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence

from swarmd import api
from swarmd.cluster.model.moves import origin_of
from swarmd.cluster.model.states import is_wanted
from swarmd.cluster.scheduler.csi import Volumes
from swarmd.cluster.scheduler.draft import Draft
from swarmd.cluster.scheduler.explanations import no_node
from swarmd.cluster.scheduler.filters import demands_of, filters_for, first_failing_filter
from swarmd.cluster.scheduler.nodes import NodeInfo, version_of
from swarmd.cluster.store import View, slot_key

_State = api.TaskState


class Successors:
    """Places, in one plan, the tasks of updates whose predecessors still use a node."""

    def __init__(self, draft: Draft) -> None:
        self._draft = draft
        self._fits: dict[object, bool] = {}

    def place(self, group: Sequence[api.Task]) -> list[api.Task]:
        """Place those of the equal tasks in `group` that have a predecessor; return the others."""
        updated = (task for task in group if origin_of(task) is None)
        pairs = [(task, old) for task in updated if (old := predecessor_of(self._draft.view, task))]
        if pairs:
            self._place_pairs(group[0], pairs)
        placed = {task.id for task, _ in pairs}
        return [task for task in group if task.id not in placed]

    def is_blocked_by_predecessor(self, task: api.Task) -> bool:
        """True if a task that does not fit its given node would fit once its predecessor stops."""
        old = predecessor_of(self._draft.view, task) if task.service_id else None
        return old is not None and is_wanted(old) and self._fits_instead_of(task, old)

    def _place_pairs(self, example: api.Task, pairs: Sequence[tuple[api.Task, api.Task]]) -> None:
        """Place the new task of each pair of a new task and its predecessor.

        The nodes are ranked without the outgoing tasks. If the best node has no room while a
        predecessor is there, that predecessor's new task waits for this node.
        """
        draft = self._draft
        waiting = {task.id: task for task, _ in pairs}
        # The pairs on each node form a stack, with the predecessors that are stopping on top.
        by_node: defaultdict[str, list[tuple[api.Task, api.Task]]] = defaultdict(list)
        for task, old in sorted(pairs, key=lambda pair: not is_wanted(pair[1])):
            by_node[old.node_id].append((task, old))
        filters = draft.filters_for(example)
        fitting, rejections = draft.check_nodes(filters)
        candidates = {info.node.id: info for info in fitting}
        candidates |= {id: draft.nodes[id] for id in by_node if id in draft.nodes}
        tasks = draft.view.by(api.Task, "service", example.service_id)
        leaving = Counter(task.node_id for task in outgoing(tasks))
        # While a task is stopping, it is too early to stop another one for lack of room.
        settled = not any(map(self._is_stopping, tasks))
        spread = draft.rank(list(candidates.values()), example, leaving, filters)
        while waiting and not draft.is_full and (info := spread.pick()) is not None:
            local = by_node[info.node.id]
            while local and local[-1][0].id not in waiting:
                local.pop()
            rejection = first_failing_filter(filters, info)
            if rejection is None:
                task = local.pop()[0] if local else next(iter(waiting.values()))
                draft.assign(task, info)
            elif local and self._fits_instead_of(*local[-1]):
                task, old = local.pop()
                reason = no_node(filters, rejections or Counter([rejection]))
                draft.explain([task], reason, stop_predecessor=settled and is_wanted(old))
                leaving[info.node.id] -= 1  # The new task will take the place of the old one.
            else:
                continue
            del waiting[task.id]
            spread.reinsert(info)
        if waiting:
            draft.explain(waiting.values(), no_node(filters, draft.check_nodes(filters)[1]))

    def _fits_instead_of(self, task: api.Task, old: api.Task) -> bool:
        """Call `fits_instead_of` once for equal tasks, because it reads all tasks of the node."""
        key = (version_of(task), version_of(old), old.node_id, *(use.id for use in old.volumes))
        key += tuple(self._draft.bindings.volumes_of(task))
        if key not in self._fits:
            self._fits[key] = fits_instead_of(self._draft.view, task, old)
        return self._fits[key]

    def _is_stopping(self, task: api.Task) -> bool:
        info = self._draft.nodes.get(task.node_id)
        ready = info is not None and info.node.status.state == api.NodeStatus.State.READY
        return ready and uses_node(task) and not is_wanted(task)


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
    for neighbour in view.by(api.Task, "node", node.id):
        if neighbour.id != other.id:
            info.put(neighbour)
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
