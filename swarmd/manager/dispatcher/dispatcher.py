"""The service Dispatcher: sessions, heartbeats, assignments and reports of the nodes.

Only the leader responds. On other managers, and while a leadership begins, every call fails with
Aborted, `dispatcher is stopped`. One `LeaderState` object holds the state of one leadership.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import contextmanager

from swarmd import api
from swarmd.base.aio import Tasks
from swarmd.base.clock import Clock
from swarmd.base.entropy import Entropy
from swarmd.base.errors import Aborted, PermissionDenied
from swarmd.base.timestamps import duration
from swarmd.cluster.model.networkkeys import KeyTimes
from swarmd.cluster.model.nodes import is_docker_engine
from swarmd.cluster.store import Store
from swarmd.manager.dispatcher.assignments import AssignmentSet
from swarmd.manager.dispatcher.hub import Listener
from swarmd.manager.dispatcher.keys import Keys
from swarmd.manager.dispatcher.leaderstate import STOPPED, LeaderState, OnRefused
from swarmd.manager.dispatcher.writes import check_description, is_published, shortened
from swarmd.manager.interfaces import StoreWriter
from swarmd.manager.raft.node import RaftNode
from swarmd.transport.rpc.peer import Peer

MUST_DISCONNECT = "node must disconnect"
FOREIGN_TASK = "cannot update a task not assigned this node"

MANAGER_WEIGHT = 10
# Changes are sent after this many seconds without a further change, or when this many changes have
# been collected. Both are as in SwarmKit.
QUIET_SECONDS = 0.1
MODIFICATIONS_MAX = 100


def ip_of(remote_addr: str) -> str:
    """Return the IP of `ip:port` or `[ip]:port`; empty for any other text."""
    host, colon, port = remote_addr.rpartition(":")
    if not colon or not port.isdigit():
        return ""
    if host.startswith("[") and host.endswith("]"):
        return host[1:-1]
    return "" if ":" in host else host


def ends_with_its_daemon(node: api.Node) -> bool:
    """Whether the tasks of a node end with its daemon: true for Docker Engines.

    Containers of swarmd workers continue.
    """
    return is_docker_engine(node)


class Dispatcher:
    """The gRPC service Dispatcher: sessions, heartbeats, assignments and reports of all nodes."""

    SERVICE = "docker.swarmkit.v1.Dispatcher"

    def __init__(
        self,
        store: Store,
        committer: StoreWriter,
        members: RaftNode,
        clock: Clock,
        entropy: Entropy,
        node_id: str,
        on_refused: OnRefused = lambda node, hostname, addr: None,
    ) -> None:
        """`node_id`: this manager's id, which is stored with the task states that it writes.

        `on_refused` is called if a node's join token does not allow its host name.
        """
        self._on_refused = on_refused
        self._store = store
        self._committer = committer
        self._members = members
        self._clock = clock
        self._entropy = entropy
        self._node_id = node_id
        self._leader_state: LeaderState | None = None
        self._managers: list[tuple[str, str]] = []

    @property
    def leader_state(self) -> LeaderState | None:
        """The state of the current leadership; None if this manager does not lead."""
        return self._leader_state

    def received_keys(self) -> Mapping[str, KeyTimes]:
        """Return the network keys that Docker Engine nodes are known to have, by node id."""
        return {} if self._leader_state is None else self._leader_state.keys.received

    async def run(self, ready: asyncio.Event) -> None:
        """Serve the nodes while this manager leads; cancel this when it loses leadership.

        Sets `ready` once nodes can register.
        """
        leader_state = LeaderState(
            self._store,
            self._committer,
            self._clock,
            self._entropy,
            self._node_id,
            self._on_refused,
        )
        unsubscribe = [self._store.subscribe(leader_state.on_batch)]
        try:
            await leader_state.take_over()
            self._managers = self._list_managers()
            unsubscribe.append(self._members.subscribe(self._on_members))
            self._leader_state = leader_state
            async with Tasks() as tasks:
                tasks.spawn(leader_state.watch_timers(), "dispatcher-timers")
                tasks.spawn(leader_state.watch_queues(), "dispatcher-queues")
                ready.set()
                await asyncio.Event().wait()
        finally:
            for stop in unsubscribe:
                stop()
            self._leader_state = None
            leader_state.close()

    def disconnect(self, node_id: str) -> bool:
        """Make a node connect to another manager; False when it has no session here.

        The node gets one last message, then the error `node must disconnect`. It is DISCONNECTED
        until it has found another manager.
        """
        leader_state = self._require()
        found = leader_state.table.disconnect(node_id)
        leader_state.hub.wake_node(node_id)
        return found

    # The service ------------------------------------------------------------------

    async def session(
        self, request: api.SessionRequest, peer: Peer
    ) -> AsyncIterator[api.SessionMessage]:
        """Register the node, then send it changes of its node object and the list of managers.

        Raises `Aborted` when the node must disconnect.
        """
        leader_state = self._require()
        node_id = peer.node_id
        session_id = await self._enter(leader_state, request, peer)
        with (
            leader_state.hub.sessions.listen(node_id) as listener,
            self._tracking_stream_end(leader_state, session_id, peer),
        ):
            # An engine names its previous session for as long as its process lives.
            restarted = not request.session_id
            leader_state.keys.open_stream(self._store.view(), node_id, restarted=restarted)
            for keys in leader_state.keys.next_keys(self._store.view(), node_id):
                yield self._message(node_id, session_id, keys)
            while True:
                await listener.wait()
                leaving = leader_state.closed
                if not leaving:
                    leaving = leader_state.table.check(node_id, session_id).disconnect
                for keys in leader_state.keys.next_keys(self._store.view(), node_id):
                    yield self._message(node_id, session_id, keys)
                if leaving:
                    if not leader_state.closed and leader_state.table.is_current(
                        node_id, session_id
                    ):
                        leader_state.disconnect_node(node_id)
                    raise Aborted(MUST_DISCONNECT)

    @contextmanager
    def _tracking_stream_end(
        self, leader_state: LeaderState, session_id: str, peer: Peer
    ) -> Iterator[None]:
        """If the node's connection ends within the `with` block, let the node expire sooner.

        This is only done for nodes whose tasks end with their daemon, and not for forwarded calls.
        """
        try:
            yield
        except (asyncio.CancelledError, GeneratorExit):
            # Where a manager forwarded the call, that manager may have ended instead of the node.
            node = self._store.view().get(api.Node, peer.node_id)
            if not peer.forwarded_by and node is not None and ends_with_its_daemon(node):
                leader_state.table.hung_up(peer.node_id, session_id, self._clock.monotonic())
            raise

    async def heartbeat(self, request: api.HeartbeatRequest, peer: Peer) -> api.HeartbeatResponse:
        """Note that the node is alive; answer with the seconds until its next heartbeat."""
        leader_state, now = self._require(), self._clock.monotonic()
        period = leader_state.table.heartbeat(peer.node_id, request.session_id, now)
        leader_state.keys.note_heartbeat(peer.node_id)
        return api.HeartbeatResponse(period=duration(round(period * 1e9)))

    async def update_task_status(
        self, request: api.UpdateTaskStatusRequest, peer: Peer
    ) -> api.UpdateTaskStatusResponse:
        """Receive a node's reports on its tasks. The response is sent before they are written.

        Raises `PermissionDenied` for a task of another node.
        """
        leader_state = self._require()
        leader_state.table.check(peer.node_id, request.session_id)
        leader_state.admit_updates(peer.node_id, len(request.updates))
        view = self._store.view()
        reports: list[tuple[str, api.TaskStatus]] = []
        for update in request.updates:
            if not update.HasField("status"):
                continue
            task = view.get(api.Task, update.task_id)
            if task is None:
                continue  # deleted meanwhile
            if task.node_id != peer.node_id:
                raise PermissionDenied(FOREIGN_TASK)
            reports.append((update.task_id, shortened(update.status)))
        leader_state.queue_statuses(reports)
        return api.UpdateTaskStatusResponse()

    async def update_volume_status(
        self, request: api.UpdateVolumeStatusRequest, peer: Peer
    ) -> api.UpdateVolumeStatusResponse:
        """Receive the names of CSI volumes that the node has released."""
        leader_state = self._require()
        leader_state.table.check(peer.node_id, request.session_id)
        leader_state.admit_updates(peer.node_id, len(request.updates))
        view = self._store.view()
        gone = [
            update.id
            for update in request.updates
            # Only volumes that are published to this node; otherwise it could queue any number of
            # names.
            if update.unpublished and is_published(view, update.id, peer.node_id)
        ]
        leader_state.queue_unpublished(peer.node_id, gone)
        return api.UpdateVolumeStatusResponse()

    async def assignments(
        self, request: api.AssignmentsRequest, peer: Peer
    ) -> AsyncIterator[api.AssignmentsMessage]:
        """Stream the node's assignments: first all of them, then the changes."""
        leader_state = self._require()
        node_id, session_id = peer.node_id, request.session_id
        leader_state.table.check(node_id, session_id)
        assignment_set = AssignmentSet(node_id)
        with leader_state.hub.assignments.listen(node_id) as listener:
            assignment_set.load(self._store.view())
            yield api.AssignmentsMessage(
                type=api.AssignmentsMessage.COMPLETE, results_in="1", changes=assignment_set.take()
            )
            sequence = 1
            while True:
                await self._gather(leader_state, assignment_set, listener, session_id)
                if leader_state.table.is_crowded and assignment_set.task_updates:
                    await leader_state.wait_to_send()
                    self._refresh_assignments(leader_state, assignment_set, listener, session_id)
                    leader_state.note_sent(assignment_set.task_updates)
                yield api.AssignmentsMessage(
                    type=api.AssignmentsMessage.INCREMENTAL,
                    applies_to=str(sequence),
                    results_in=str(sequence + 1),
                    changes=assignment_set.take(),
                )
                sequence += 1

    async def tasks(self, request: api.TasksRequest, peer: Peer) -> AsyncIterator[api.TasksMessage]:
        """Send all tasks of a node after each change. Newer nodes call `assignments` instead."""
        leader_state = self._require()
        node_id, session_id = peer.node_id, request.session_id
        leader_state.table.check(node_id, session_id)
        assignment_set = AssignmentSet(node_id)
        with leader_state.hub.assignments.listen(node_id) as listener:
            assignment_set.load(self._store.view())
            while True:
                assignment_set.take()
                yield api.TasksMessage(tasks=assignment_set.tasks(self._store.view()))
                await self._gather(leader_state, assignment_set, listener, session_id)

    # Internal ---------------------------------------------------------------------

    def _require(self) -> LeaderState:
        if self._leader_state is None:
            raise Aborted(STOPPED)
        return self._leader_state

    async def _enter(
        self, leader_state: LeaderState, request: api.SessionRequest, peer: Peer
    ) -> str:
        description = request.description if request.HasField("description") else None
        if description is not None:
            check_description(description)
        addr = ip_of(peer.remote_addr)
        if leader_state.table.is_current(peer.node_id, request.session_id):
            await leader_state.resume(peer.node_id, description, addr)
            leader_state.table.check(peer.node_id, request.session_id)
            return str(request.session_id)
        return await leader_state.register(peer.node_id, description, addr)

    def _message(self, node_id: str, session_id: str, keys: Keys) -> api.SessionMessage:
        view = self._store.view()
        cluster = view.cluster()
        message = api.SessionMessage(session_id=session_id, network_bootstrap_keys=keys)
        if (node := view.get(api.Node, node_id)) is not None:
            message.node.CopyFrom(node)  # takes half the time of the constructor
        for manager_id, addr in self._managers:
            peer = message.managers.add(weight=MANAGER_WEIGHT).peer
            peer.node_id, peer.addr = manager_id, addr
        if cluster is not None:
            message.RootCA = cluster.root_ca.ca_cert
        return message

    def _list_managers(self) -> list[tuple[str, str]]:
        # An agent forgets managers that are missing in this list, and cannot use one without an
        # address.
        return [(m.node_id, m.addr) for m in self._members.members() if m.addr]

    def _on_members(self) -> None:
        managers = self._list_managers()
        if managers != self._managers and self._leader_state is not None:
            self._managers = managers
            self._leader_state.hub.sessions.wake_all()

    async def _gather(
        self,
        leader_state: LeaderState,
        assignment_set: AssignmentSet,
        listener: Listener,
        session_id: str,
    ) -> None:
        """Wait until the node's assignments have changed, and no more changes come for a moment.

        Raises Aborted, NotFound or InvalidArgument when the session has ended.
        """
        loop = asyncio.get_running_loop()
        modified = 0
        quiet_at: float | None = None  # only real changes extend the wait
        while modified < MODIFICATIONS_MAX:
            if not await listener.wait(None if quiet_at is None else quiet_at - loop.time()):
                break
            if fresh := self._refresh_assignments(
                leader_state, assignment_set, listener, session_id
            ):
                modified += fresh
                quiet_at = loop.time() + QUIET_SECONDS

    def _refresh_assignments(
        self,
        leader_state: LeaderState,
        assignment_set: AssignmentSet,
        listener: Listener,
        session_id: str,
    ) -> int:
        """Compare what has changed with what the node was told; return the number of changes.

        Raises Aborted, NotFound or InvalidArgument when the session has ended.
        """
        leader_state.require_open()
        leader_state.table.check(assignment_set.node_id, session_id)
        view = self._store.view()
        tasks, listener.tasks = listener.tasks, {}
        volumes, listener.volumes = listener.volumes, {}
        fresh = sum(assignment_set.refresh_task(view, task_id) for task_id in tasks)
        return fresh + sum(assignment_set.refresh_volume(view, volume_id) for volume_id in volumes)
