"""The use of each node: free resources, used host ports, tasks of each service, recent failures."""

from __future__ import annotations

from bisect import bisect_left, insort
from collections import Counter, deque
from collections.abc import Iterable, Mapping, Set
from functools import lru_cache
from typing import TypeAlias

from swarmd import api
from swarmd.base.timestamps import seconds
from swarmd.cluster.model.ports import host_addresses
from swarmd.cluster.model.resources import Free, HostPort
from swarmd.cluster.model.states import is_wanted
from swarmd.cluster.store import View

# Number of failed tasks of one service and spec, within `FAILURE_SECONDS`, that make a node the
# last choice for further tasks of that spec.
FAILURES_MAX = 5
FAILURE_SECONDS = 300.0

_State = api.TaskState
_HOST = api.PortConfig.PublishMode.HOST
_FAILED = (_State.FAILED, _State.REJECTED)

Version: TypeAlias = tuple[str, int]  # a service and the version of its spec
Joined: TypeAlias = tuple[float, str]  # when a node was created, and its id


def host_ports(task: api.Task) -> list[HostPort]:
    """The ports that a task occupies on its node: those published there with a fixed number."""
    if not (ports := task.endpoint.ports):
        return []
    return [
        (port.protocol, port.published_port, address)
        for port in ports
        if port.publish_mode == _HOST and port.published_port
        for address in host_addresses(port, task.spec, task.endpoint.spec) or [""]
    ]


def version_of(task: api.Task) -> Version:
    """Return the task's service and the version of its spec. Failures are counted for each pair."""
    return task.service_id, task.spec_version.index


def _weight(task: api.Task) -> tuple[bool, bool]:
    """Return whether a task uses its node's resources, and whether it should run there.

    It uses them from its assignment until it has ended, whatever its desired state is. A task of a
    global service has a node even before its assignment, but uses nothing there yet.
    """
    uses = _State.ASSIGNED <= task.status.state <= _State.RUNNING
    return uses, uses and is_wanted(task)


@lru_cache(maxsize=16)  # most nodes have the same plugins, and share the result
def _by_type(plugins: tuple[tuple[str, str], ...]) -> Mapping[str, Set[str]]:
    names: dict[str, set[str]] = {}
    for kind, name in plugins:
        names.setdefault(kind, set()).add(name)
    return names


class NodeInfo:
    """One node with its free resources and ports, its numbers of tasks, and its recent failures."""

    __slots__ = (
        "_failures",
        "_tasks",
        "active",
        "by_service",
        "free",
        "joined",
        "node",
        "plugins",
        "ports",
    )

    def __init__(self, node: api.Node, former: NodeInfo | None = None) -> None:
        """Start without tasks; `put` counts them.

        Recent failures are taken from `former`, the node's previous object.
        """
        self.node = node
        self.joined: Joined = (seconds(node.meta.created_at), node.id)
        """Decides between nodes that are equal otherwise: the oldest is first."""
        self._tasks: dict[str, api.Task] = {}
        self.free = Free(node.description.resources)
        self.plugins = _by_type(tuple((p.type, p.name) for p in node.description.engine.plugins))
        """Names of the engine's plugins, by their type."""
        self.active = 0
        self.by_service: Counter[str] = Counter()
        self.ports: Counter[HostPort] = Counter()
        self._failures: dict[Version, deque[float]] = former._failures if former else {}

    def put(self, task: api.Task) -> bool:
        """Count a task of this node, or count it anew after a change.

        Returns False if that changes neither the free resources nor the numbers of tasks.
        """
        known = self._tasks.get(task.id)
        self._tasks[task.id] = task
        if known is not None:
            if _weight(known) == _weight(task):
                return False
            self._count(known, -1)
        self._count(task, +1)
        return True

    def drop(self, task_id: str) -> None:
        """Stop counting a task, if it was counted."""
        known = self._tasks.pop(task_id, None)
        if known is not None:
            self._count(known, -1)

    def _count(self, task: api.Task, by: int) -> None:
        uses, wanted = _weight(task)
        if uses:
            (self.free.take if by > 0 else self.free.release)(task)
            for port in host_ports(task):
                self.ports[port] += by
        if wanted:
            self.active += by
            self.by_service[task.service_id] += by

    def holders(self, port: HostPort) -> list[api.Task]:
        """Return the tasks that occupy a port of this node."""
        return [t for t in self._tasks.values() if _weight(t)[0] and port in host_ports(t)]

    def note_failure(self, task: api.Task) -> None:
        """Remember the time of the task's failure, if it failed."""
        if task.status.state in _FAILED and task.slot:
            found = self._failures.setdefault(version_of(task), deque(maxlen=FAILURES_MAX))
            found.append(seconds(task.status.applied_at))

    def failures(self, version: Version, now: float) -> int:
        """Return how many tasks of this service and spec version have failed here recently.

        The result is 0 if they are too few to avoid the node.
        """
        found = self._failures.get(version, ())
        recent = sum(at > now - FAILURE_SECONDS for at in found) if found else 0
        return recent if recent >= FAILURES_MAX else 0


class Occupancy:
    """The free resources and the tasks of all nodes, kept up to date with the store's events."""

    def __init__(self, view: View) -> None:
        self.nodes: dict[str, NodeInfo] = {}
        for node in view.all(api.Node):
            self.set_node(node, view)

    def set_node(self, node: api.Node, view: View) -> None:
        """Add a node, or update it after a change."""
        known = self.nodes.get(node.id)
        if known is not None and known.node.description == node.description:
            known.node = node
            return
        info = NodeInfo(node, known)
        for task in view.by(api.Task, "node", node.id):
            info.put(task)
        self.nodes[node.id] = info

    def drop_node(self, node: api.Node) -> None:
        """Remove a node."""
        self.nodes.pop(node.id, None)

    def set_task(self, task: api.Task) -> bool:
        """Count a task on its node, or count it anew. Returns whether the node's usage has changed.

        This may be an older state of the task than the one that `set_node` has counted. Then the
        event of the newer state follows, and corrects the count.
        """
        info = self.nodes.get(task.node_id)
        if info is None or not info.put(task):
            return False
        info.note_failure(task)
        return True

    def drop_task(self, task: api.Task) -> bool:
        """Stop counting a task on its node. Returns False if it has no node."""
        info = self.nodes.get(task.node_id)
        if info is not None:
            info.drop(task.id)
        return info is not None

    def all(self) -> Iterable[NodeInfo]:
        """Every node, in the order of their ids."""
        return (self.nodes[id] for id in sorted(self.nodes))


class Order:
    """Nodes sorted by the number of their active tasks, then by when they joined."""

    def __init__(self, infos: Iterable[NodeInfo]) -> None:
        self._entries = sorted((info.active, info.joined, info) for info in infos)

    def get(self, at: int) -> NodeInfo | None:
        """The node at position `at`, where 0 is the least busy one; None after the last."""
        return self._entries[at][2] if at < len(self._entries) else None

    def move(self, info: NodeInfo, before: int) -> None:
        """Move a node to its new position; `before` is its former number of active tasks."""
        del self._entries[bisect_left(self._entries, (before, info.joined))]
        insort(self._entries, (info.active, info.joined, info))
