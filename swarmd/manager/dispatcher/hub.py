"""Passes store events on to the streams of the nodes that they concern.

A thousand nodes have two thousand streams. With one subscription for all, a commit costs one
dictionary lookup per event, not one callback per stream. A listener does not get the event, only
the id of the object that has changed.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from swarmd import api
from swarmd.base.aio import until
from swarmd.base.errors import InvalidArgument, ResourceExhausted
from swarmd.cluster.store import Action, Batch, Event
from swarmd.manager.dispatcher.assignments import is_own_report
from swarmd.manager.dispatcher.sessions import SESSION_INVALID

# Minimum seconds between messages that only carry changed labels or names. Scripts may change the
# labels of a node again and again, and to tell the node costs as much as the change itself.
IDLE_UPDATE_SECONDS = 10.0
# Maximum number of streams of one kind per node. A further one is refused. A new stream ends the
# older ones, but a stream that its node does not read keeps a whole assignments message in memory
# until the connection ends.
STREAMS_PER_NODE_MAX = 4
TOO_MANY_STREAMS = "too many streams from this node"


class Listener:
    """The ids of changed tasks and volumes that one stream has not looked at yet.

    Only one coroutine may wait for it.
    """

    __slots__ = ("_later", "_notified_at", "_replaced", "_wake", "tasks", "volumes")

    def __init__(self) -> None:
        self._wake = asyncio.Event()
        self._notified_at = -math.inf
        self._later: asyncio.TimerHandle | None = None
        self._replaced = False
        self.tasks: dict[str, None] = {}  # ids, in the order they changed
        self.volumes: dict[str, None] = {}

    def wake(self) -> None:
        """Let `wait` return, so that the stream checks what has changed."""
        self._wake.set()

    def replace(self) -> None:
        """End the stream, because its node has opened a newer one."""
        self._replaced = True
        self._wake.set()

    def wake_in_time(self) -> None:
        """Let `wait` return, but not sooner than `IDLE_UPDATE_SECONDS` after its last return."""
        if self._later is not None or self._wake.is_set():
            return
        loop = asyncio.get_running_loop()
        left = self._notified_at + IDLE_UPDATE_SECONDS - loop.time()
        if left > 0:
            self._later = loop.call_later(left, self._wake.set)
        else:
            self._wake.set()

    async def wait(self, seconds: float | None = None) -> bool:
        """Wait for a change since the last `wait`; False when `seconds` passed first.

        Raises InvalidArgument when a newer stream has replaced this one.
        """
        if seconds is None:
            await self._wake.wait()
        elif not await until(self._wake, seconds):
            return False
        self._wake.clear()
        self._notified_at = asyncio.get_running_loop().time()
        self.end()
        if self._replaced:
            raise InvalidArgument(SESSION_INVALID)
        return True

    def end(self) -> None:
        """Cancel a delayed wake-up."""
        if self._later is not None:
            self._later.cancel()
            self._later = None


class StreamListeners:
    """The listeners of one kind of stream (session or assignments), by node id.

    When a node opens a new stream, its older ones end.
    """

    def __init__(self) -> None:
        self._by_node: dict[str, dict[int, Listener]] = {}

    @contextmanager
    def listen(self, node_id: str) -> Iterator[Listener]:
        """Provide a listener for a new stream of a node, within a `with` block.

        The node's older streams end. Raises ResourceExhausted if it has too many.
        """
        older = self._by_node.setdefault(node_id, {})
        if len(older) >= STREAMS_PER_NODE_MAX:
            raise ResourceExhausted(TOO_MANY_STREAMS)
        for replaced in older.values():
            replaced.replace()
        listener = Listener()
        older[id(listener)] = listener
        try:
            yield listener
        finally:
            listener.end()
            listeners = self._by_node[node_id]
            del listeners[id(listener)]
            if not listeners:
                del self._by_node[node_id]

    def of(self, node_id: str) -> list[Listener]:
        """Return the listeners of one node's streams."""
        listeners = self._by_node.get(node_id)
        return list(listeners.values()) if listeners else []

    def wake(self, node_id: str) -> None:
        """Let the streams of one node check what has changed."""
        for listener in self.of(node_id):
            listener.wake()

    def wake_all(self) -> None:
        """Let the streams of all nodes check what has changed."""
        for listeners in self._by_node.values():
            for listener in listeners.values():
                listener.wake()


class Hub:
    """Tells the streams of nodes which tasks and volumes have changed in the store."""

    def __init__(
        self,
        on_cluster: Callable[[], None],
        on_node_created: Callable[[str], None],
        on_node_deleted: Callable[[str], None],
    ) -> None:
        self.sessions = StreamListeners()
        self.assignments = StreamListeners()
        self._on_cluster = on_cluster
        self._on_node_created = on_node_created
        self._on_node_deleted = on_node_deleted

    def on_batch(self, batch: Batch) -> None:
        """Handle the events of one commit (called synchronously by the store)."""
        for event in batch.events:
            match event.object:
                case api.Task():
                    self._on_task(event, event.object)
                case api.Node():
                    self._on_node(event, event.object)
                case api.Cluster():
                    self._on_cluster()
                    self.sessions.wake_all()
                case api.Volume():
                    self._on_volume(event, event.object)
                case _:
                    pass

    def wake_all(self) -> None:
        """Let the session and assignment streams of all nodes check what has changed."""
        self.sessions.wake_all()
        self.assignments.wake_all()

    def wake_node(self, node_id: str) -> None:
        """Let the session and assignment streams of one node check what has changed."""
        self.sessions.wake(node_id)
        self.assignments.wake(node_id)

    def _on_task(self, event: Event, task: api.Task) -> None:
        node_ids = {task.node_id: None}
        if isinstance(event.old, api.Task):
            if event.action is Action.UPDATE and is_own_report(event.old, task):
                return
            node_ids[event.old.node_id] = None
        for node_id in node_ids:
            for listener in self.assignments.of(node_id):
                listener.tasks[task.id] = None
                listener.wake()

    def _on_node(self, event: Event, node: api.Node) -> None:
        if event.action is Action.CREATE:
            self._on_node_created(node.id)
        elif event.action is Action.DELETE:
            self._on_node_deleted(node.id)
        listeners = self.sessions.of(node.id)
        if not listeners:
            return
        idle = _only_annotations_changed(event, node)
        for listener in listeners:
            if idle:
                listener.wake_in_time()
            else:
                listener.wake()

    def _on_volume(self, event: Event, volume: api.Volume) -> None:
        node_ids = {status.node_id: None for status in volume.publish_status}
        if isinstance(event.old, api.Volume):
            node_ids.update({status.node_id: None for status in event.old.publish_status})
        for node_id in node_ids:
            for listener in self.assignments.of(node_id):
                listener.volumes[volume.id] = None
                listener.wake()


def _only_annotations_changed(event: Event, new: api.Node) -> bool:
    """Whether only labels or the name of a node have changed, which the node itself ignores."""
    old = event.old
    if not isinstance(old, api.Node):
        return False
    before, after = old.spec, new.spec
    return (
        before.annotations != after.annotations
        and before.desired_role == after.desired_role
        and before.membership == after.membership
        and before.availability == after.availability
        and (event.only_spec or _fields_used_by_agent(old) == _fields_used_by_agent(new))
    )


def _fields_used_by_agent(node: api.Node) -> tuple[object, ...]:
    """Return the parts of a node object that the node acts upon, except its spec.

    Whenever a Docker Engine node gets its object, it sets up the networks of `attachments` (or of
    the older `attachment`, if ingress is not among those) and the VXLAN port (swarmkit `node.run`,
    moby `executor.Configure`). The description is left out, because the node itself has sent it and
    only checks whether it is still the same.
    """
    return (
        node.certificate,
        node.status,
        node.role,
        list(node.attachments),
        node.attachment,
        node.VXLANUDPPort,
    )
