"""The agent: keeps this node registered with a manager, and runs the assigned tasks.

It opens one session after another. The node chooses the manager (`connect`). What managers say
about the node, other managers and keys is passed to it through the `Host`.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from copy import deepcopy
from functools import partial
from typing import Any, Protocol

from google.protobuf.message import Message

from swarmd import api
from swarmd.base.aio import Tasks, first_of, until
from swarmd.base.clock import Clock
from swarmd.base.entropy import Entropy
from swarmd.base.errors import SwarmError, Unavailable
from swarmd.cluster.model.nodes import STOPPING_LABEL, is_stopping
from swarmd.cluster.model.states import has_ended
from swarmd.transport.rpc.peer import RpcClient
from swarmd.worker.agent.logs import LogBatcher, collect
from swarmd.worker.agent.requests import Requests
from swarmd.worker.agent.session import CALL_SECONDS, Session
from swarmd.worker.agent.tasks import AssignedTasks
from swarmd.worker.agent.worker import Worker
from swarmd.worker.engine.base import Executor, NoExecutor

log = logging.getLogger(__name__)

BACKOFF_SECONDS_FIRST = 0.1
BACKOFF_SECONDS_MAX = 8.0
DESCRIBE_SECONDS = 20.0
ANNOUNCE_SECONDS = 3.0

Connect = Callable[[], Awaitable[RpcClient]]
SessionWork = Callable[[RpcClient], Coroutine[Any, Any, None]]
Describe = Callable[[], Awaitable[api.NodeDescription]]


class Host(Protocol):
    """The node that this agent works for. Its methods must return soon and not raise."""

    def on_managers(self, managers: Sequence[api.WeightedPeer]) -> None:
        """Called with all managers of the cluster. Managers not in the list should be forgotten."""
        ...

    def on_node(self, node: api.Node) -> None:
        """Called when this node's object in the store changed: role, certificate status, spec."""
        ...

    def on_network_keys(self, keys: Sequence[api.EncryptionKey]) -> None:
        """Called with all gossip and IPsec keys when there is a new one."""
        ...

    def on_root_ca(self, pem: bytes) -> None:
        """Called with the cluster's root certificates when they differ from the trusted ones."""
        ...

    def on_session(self, error: SwarmError | None) -> None:
        """Called when a session was opened (`error` is None) or failed.

        The host can use this to rate the manager that it connected to last.
        """
        ...


def next_backoff(seconds: float) -> float:
    """Return the maximum pause after one more failure; `seconds` is the last one, at first 0.

    It is twice as long plus 0.1 s, but at most 8 s.
    """
    return min(BACKOFF_SECONDS_FIRST + 2 * seconds, BACKOFF_SECONDS_MAX)


def _without_labels(description: api.NodeDescription) -> api.NodeDescription:
    """Leave out the reports of volumes and subnets, whose changes must not end `task exec`."""
    rest = deepcopy(description)
    rest.engine.labels.clear()
    rest.engine.SetInParent()
    return rest


class Agent:
    """Keeps this node registered with a manager, and runs its tasks. Call `run` once.

    `node_id` comes from the node's certificate.
    """

    def __init__(
        self,
        connect: Connect,
        describe: Describe,
        host: Host,
        clock: Clock,
        entropy: Entropy,
        trusted_root: bytes = b"",
        executor: Executor | None = None,
    ) -> None:
        """`connect` opens a new connection to some manager; the agent closes it.

        `trusted_root` is the root PEM that the node trusts now. Without an executor every task is
        rejected.
        """
        self._connect = connect
        self._describe = describe
        self._host = host
        self._entropy = entropy
        self._root = trusted_root
        self._node: api.Node | None = None
        self._keys: list[api.EncryptionKey] = []
        self._assigned = AssignedTasks()
        self._swept = False
        self._reported: dict[str, api.TaskStatus] = {}  # sent in this session
        self._report_due = asyncio.Event()
        self._recheck = asyncio.Event()
        self._worker = Worker(
            self._assigned,
            executor or NoExecutor(),
            clock,
            entropy,
            self._report_due.set,
            self._recheck.set,  # managers give a node no tasks until they know of its engine
        )
        self._client: RpcClient | None = None
        self._session_work: list[SessionWork] = []
        self._reopen = False
        self._stopping = False
        self._announced = asyncio.Event()
        self._published: api.NodeDescription | None = None  # of the last registration
        self._registered = asyncio.Event()
        self._session_id = ""
        self._backoff = 0.0
        self._error = ""  # error text of the last session; empty after a session was opened

    @property
    def assigned(self) -> AssignedTasks:
        """The tasks, secrets and configs assigned to this node."""
        return self._assigned

    def tls_changed(self, trusted_root: bytes) -> None:
        """Called when the node's certificate or the roots that it trusts have changed.

        Opens a new session if this changes what the node reports about itself.
        """
        self._root = trusted_root
        self._recheck.set()

    def redescribe(self) -> None:
        """Describe the node again, and send the description if it has changed."""
        self._recheck.set()

    async def publish_description(self) -> None:
        """Describe the node again, and wait until a manager has stored that description.

        Gives up after `ANNOUNCE_SECONDS`, and at once if the last session has failed.
        """
        if await self._description() != self._published and not self._error:
            self._registered.clear()
            self.redescribe()
            await until(self._registered, ANNOUNCE_SECONDS)

    async def call(self, method: str, request: Message) -> Any:
        """Call the manager of the current session. Raises `SwarmError`, also if there is none."""
        if self._client is None:
            raise Unavailable("this node is not connected to a manager")
        return await self._client.unary(method, request, timeout=CALL_SECONDS)

    def run_in_sessions(self, work: SessionWork) -> None:
        """Run `work` with the connection of each later session, and cancel it when that ends."""
        self._session_work.append(work)

    def remove_tasks(self, node_id: str) -> None:
        """Remove all tasks, because this node, `node_id`, was removed from the swarm."""
        self._assigned.assign([])
        self._worker.sync()
        self._sweep(node_id)

    def reopen(self) -> None:
        """Open a new session, for example because this node's address has changed.

        Managers derive the address from the connection.
        """
        self._reopen = True
        self._recheck.set()

    async def announce_stop(self) -> None:
        """Tell the leader that this daemon stops while its containers go on.

        A swarmd leader then keeps the tasks here for the time of a restart. Does nothing on a node
        without tasks, and gives up after `ANNOUNCE_SECONDS`.
        """
        if all(has_ended(task) for task in self._assigned.tasks.values()):
            return
        self._stopping = True
        self.reopen()
        if not await until(self._announced, ANNOUNCE_SECONDS):
            log.warning(
                "agent: the leader was not notified of this shutdown, so it may replace the tasks "
                "soon"
            )

    async def _description(self) -> api.NodeDescription:
        description = await self._describe()
        if self._stopping:
            description.engine.labels[STOPPING_LABEL] = "true"
        return description

    async def run(self, ready: asyncio.Event) -> None:
        """Stay registered until cancelled. `ready` is set by the first session.

        Containers keep running afterwards.
        """
        async with Tasks() as tasks:
            tasks.spawn(self._worker.run(), "agent-worker")
            await self._keep_sessions(ready, Requests(self._worker, tasks))

    async def _keep_sessions(self, ready: asyncio.Event, requests: Requests) -> None:
        while True:
            try:
                await self._one_session(ready, requests)
            except (SwarmError, OSError) as error:
                failure = error if isinstance(error, SwarmError) else SwarmError(str(error))
                self._backoff = next_backoff(self._backoff)
                # Warn only when the reason changes or a session was opened before.
                level = logging.DEBUG if failure.message == self._error else logging.WARNING
                log.log(level, "agent: session failed: %s", failure)
                self._error = failure.message
                self._host.on_session(failure)
                await asyncio.sleep(self._entropy.uniform(0, self._backoff))

    async def _one_session(self, ready: asyncio.Event, requests: Requests) -> None:
        """Open a session and serve it. Returns when a new session must be opened."""
        self._recheck.clear()
        self._reopen = False
        description = await self._description()
        client = self._client = await self._connect()
        try:
            session = Session(client, self, self._session_id)
            streams = [partial(work, client) for work in (requests.listen, *self._session_work)]
            await self._serve(session, description, ready, streams)
        finally:
            self._client = None
            try:
                async with asyncio.timeout(CALL_SECONDS):
                    await client.close()
            except (SwarmError, OSError, TimeoutError) as error:
                log.debug("closing the connection: %s", error)

    async def _serve(
        self,
        session: Session,
        description: api.NodeDescription,
        ready: asyncio.Event,
        streams: Sequence[Callable[[], Coroutine[Any, Any, None]]],
    ) -> None:
        self._reported = {}

        def registered(stored: api.NodeDescription) -> None:
            self._session_id = session.id
            self._backoff, self._error = 0.0, ""
            self._report_due.set()  # a new leader may not have our former reports
            self._host.on_session(None)
            ready.set()
            opened.set()
            self._published = stored
            self._registered.set()
            if is_stopping(stored):
                self._announced.set()

        opened = asyncio.Event()
        try:
            async with Tasks() as tasks:
                tasks.spawn(session.run(description, registered), "agent-run")
                await opened.wait()
                tasks.spawn(self._report(session), "agent-reports")
                for stream in streams:
                    tasks.spawn(stream(), "agent-stream")
                await self._keep_described(session, description)
        except BaseExceptionGroup as group:
            _, others = group.split(SwarmError)
            if others is not None:
                raise
            raise first_of(group) from None

    async def _keep_described(self, session: Session, description: api.NodeDescription) -> None:
        """Send the changes of the engine's labels. Returns when a new session must be opened."""
        while True:
            try:
                async with asyncio.timeout(DESCRIBE_SECONDS):
                    await self._recheck.wait()
            except TimeoutError:
                pass
            self._recheck.clear()
            if self._reopen:
                log.info("agent: opening a new session")
                return
            if self._node is not None and self._node.status.state == api.NodeStatus.DOWN:
                # A Docker Engine leader can overlook a registration that comes when the node's last
                # session expires. It then accepts the heartbeats, but lists the node as down.
                log.warning("agent: listed as down during a session, opening a new one")
                return
            current = await self._description()
            if _without_labels(current) != _without_labels(description):
                log.info("agent: this node's description changed, opening a new session")
                return
            if current != description:
                description = current
                session.update_description(description)

    async def _report(self, session: Session) -> None:
        """Send new task statuses to the manager, whenever there are some."""
        while True:
            await self._report_due.wait()
            self._report_due.clear()
            statuses = self._assigned.statuses()
            for task_id in sorted(self._reported.keys() - statuses.keys()):
                del self._reported[task_id]
            fresh = [
                (task_id, status)
                for task_id, status in statuses.items()
                if self._reported.get(task_id) is not status
            ]
            await session.report(fresh)
            self._reported.update(fresh)
            unpublished = self._assigned.take_unpublished()
            if unpublished:
                await session.report_unpublished(unpublished)

    # What the session brings ----------------------------------------------------------

    async def on_message(self, message: api.SessionMessage) -> None:
        """Tell `host` what a manager's message says about this node, the managers and keys."""
        managers = [m for m in message.managers if m.peer.addr]
        if managers:
            self._host.on_managers(managers)
        if message.HasField("node") and message.node != self._node:
            self._node = message.node
            self._host.on_node(message.node)
        if message.RootCA and message.RootCA != self._root:
            self._host.on_root_ca(message.RootCA)
        known = {key.lamport_time for key in self._keys}
        if any(key.lamport_time not in known for key in message.network_bootstrap_keys):
            self._keys = list(message.network_bootstrap_keys)
            self._host.on_network_keys(self._keys)

    async def on_assignments(self, message: api.AssignmentsMessage) -> None:
        """Handle new assignments: store them and let the worker act on them."""
        if message.type == api.AssignmentsMessage.COMPLETE:
            self._assigned.assign(message.changes)
        else:
            self._assigned.update(message.changes)
        self._worker.sync()
        self._report_due.set()
        if self._node is not None:
            self._sweep(self._node.id)

    def _sweep(self, node_id: str) -> None:
        if not self._swept:
            self._swept = True
            self._worker.sweep(node_id)

    async def collect_logs(
        self, subscription: api.SubscriptionMessage, batcher: LogBatcher
    ) -> None:
        """Read the logs that a client asked for, and put their lines into `batcher`."""
        await collect(self._worker, subscription, batcher)
