"""The services TaskControl, which managers call for their clients, and AgentBroker, for nodes."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Collection

from swarmd import api
from swarmd.base.aio import ChannelClosed
from swarmd.base.entropy import Entropy, new_id
from swarmd.base.errors import (
    FailedPrecondition,
    InvalidArgument,
    NotFound,
    PermissionDenied,
    Unavailable,
)
from swarmd.cluster.model.names import node_name, slot_name
from swarmd.cluster.store import Action, Batch, Store, View
from swarmd.manager.agentbroker.agents import Agents, not_listening, why_unreachable
from swarmd.manager.agentbroker.execs import Exec, Execs
from swarmd.manager.agentbroker.notices import Notices
from swarmd.manager.agentbroker.operations import Operations
from swarmd.transport.rpc.peer import Peer

# How long an exec waits for a node that reconnects, as all do after a change of leader.
RECONNECT_TIMEOUT_SECONDS = 3.0
START_TIMEOUT_SECONDS = 30.0
NOT_LEADING = "the leader of the swarm has changed"
NODE_LOST = "the connection to the task's node was lost"


class _LeaderState:
    """The listening nodes and the commands in progress, during one leadership."""

    def __init__(self, store: Store) -> None:
        self.notices = Notices(store)
        self.agents = Agents()
        self.execs = Execs()
        self.operations = Operations()
        self.closed = asyncio.Event()

    def on_batch(self, batch: Batch) -> None:
        """End the commands on nodes that are down.

        A stream to a dead host can appear open for a long time.
        """
        self.notices.on_batch(batch)
        if not (self.execs.by_id or self.operations.by_id) or api.Node not in batch.kinds:
            return
        for event in batch.events:
            node = event.object
            if isinstance(node, api.Node) and (
                event.action is Action.DELETE or node.status.state == api.NodeStatus.State.DOWN
            ):
                for command in self.execs.by_id.values():
                    if node.id in (command.node_id, command.caller_id):
                        command.end(Unavailable(f"node {node_name(node)} is down"))
                for operation in self.operations.by_id.values():
                    if operation.request.node_id == node.id:
                        operation.end(Unavailable(f"node {node_name(node)} is down"))

    def close(self) -> None:
        self.closed.set()
        self.notices.close()
        for operation in self.operations.by_id.values():
            operation.end(Unavailable(NOT_LEADING))
        for command in self.execs.by_id.values():
            command.end(Unavailable(NOT_LEADING))
        for agent in self.agents.by_node.values():
            agent.requests.close()


class AgentBroker:
    """The gRPC service AgentBroker. All calls raise `Unavailable` unless `run` is running."""

    SERVICE = "swarmd.v1.AgentBroker"

    def __init__(self, store: Store) -> None:
        self.store = store
        self._state: _LeaderState | None = None

    async def run(self, ready: asyncio.Event) -> None:
        """Serve while this manager leads; cancel this when it loses leadership."""
        state = self._state = _LeaderState(self.store)
        unsubscribe = self.store.subscribe(state.on_batch)
        try:
            ready.set()
            await asyncio.Event().wait()
        finally:
            self._state = None
            unsubscribe()
            state.close()

    @property
    def state(self) -> _LeaderState:
        """The state of this leadership. Raises `Unavailable` without one."""
        if self._state is None:
            raise Unavailable(NOT_LEADING)
        return self._state

    async def listen_requests(
        self, request: api.ListenRequestsRequest, peer: Peer
    ) -> AsyncIterator[api.AgentRequest]:
        """Stream the requests for the caller's node, until it opens a newer stream."""
        with self.state.agents.listening(peer.node_id) as agent:
            try:
                while True:
                    yield await agent.requests.get()
            except ChannelClosed:
                return

    async def watch_notices(
        self, request: api.WatchNoticesRequest, peer: Peer
    ) -> AsyncIterator[api.WatchNoticesResponse]:
        """Stream the notices for the caller's node, until this leadership ends."""
        async for message in self.state.notices.watch(peer.node_id):
            yield message

    async def accept_exec(
        self, request: api.AcceptExecRequest, peer: Peer
    ) -> AsyncIterator[api.ExecInput]:
        """Stream the spec and the input of a command. Raises `NotFound` for other nodes."""
        command = self.state.execs.open(request.exec_id, "AcceptExec", peer.node_id)
        try:
            yield api.ExecInput(spec=command.spec)
            while (message := await command.input.get()) is not None:
                yield message
        finally:
            command.end(Unavailable(NODE_LOST))

    async def publish_exec_output(
        self, requests: AsyncIterator[api.ExecOutput], peer: Peer
    ) -> api.PublishExecOutputResponse:
        """Receive the output of a command. Raises `NotFound` for other nodes."""
        first = await anext(requests, api.ExecOutput())
        command = self.state.execs.open(first.exec_id, "PublishExecOutput", peer.node_id)
        try:
            async for message in requests:
                if command.output.finished:
                    break
                await command.output.put(message)
        finally:
            command.end(Unavailable(NODE_LOST))
        return api.PublishExecOutputResponse()

    async def accept_volume_operation(
        self, request: api.AcceptVolumeOperationRequest, peer: Peer
    ) -> AsyncIterator[api.VolumeInput]:
        """Stream an operation on a volume, and its input. Raises `NotFound` for other nodes."""
        operations = self.state.operations
        operation = operations.open(request.operation_id, "AcceptVolumeOperation", peer.node_id)
        try:
            operation.accepted.set()
            yield api.VolumeInput(operation=operation.request)
            while (message := await operation.input.get()) is not None:
                yield message
        finally:
            operation.end()

    async def publish_volume_output(
        self, requests: AsyncIterator[api.VolumeOutput], peer: Peer
    ) -> api.PublishVolumeOutputResponse:
        """Receive the output of an operation on a volume. Raises `NotFound` for other nodes."""
        id = (await anext(requests, api.VolumeOutput())).operation_id
        operation = self.state.operations.open(id, "PublishVolumeOutput", peer.node_id)
        try:
            async for message in requests:
                if operation.output.finished:
                    break
                await operation.output.put(message)
        finally:
            operation.end()
        return api.PublishVolumeOutputResponse()

    async def report_stats(
        self, request: api.ReportStatsRequest, peer: Peer
    ) -> api.ReportStatsResponse:
        """Take a node's stats, if they were asked for.

        Raises `PermissionDenied`, and takes nothing, if they name a task of another node.
        """
        agent = self.state.agents.by_node.get(peer.node_id)
        if agent is None or not agent.owes_stats:
            return api.ReportStatsResponse()
        view, report = self.store.view(), api.ReportStatsRequest(host=_known(request.host))
        for task_id, usage in request.tasks.items():
            task = view.get(api.Task, task_id)
            if task is None:  # removed since the node measured it
                continue
            if task.node_id != peer.node_id:
                raise PermissionDenied("cannot report stats of a task not assigned to this node")
            report.tasks[task_id].CopyFrom(_known(usage))
        agent.on_stats(report)
        return api.ReportStatsResponse()


class TaskControl:
    """The gRPC service TaskControl."""

    SERVICE = "swarmd.v1.TaskControl"

    def __init__(self, broker: AgentBroker, entropy: Entropy) -> None:
        self._broker = broker
        self._entropy = entropy

    async def exec(self, request: api.ExecSpec, peer: Peer) -> AsyncIterator[api.ExecOutput]:
        """Run a command in a task: stream the exec's id, the output, and at last the result.

        Raises `InvalidArgument`, `NotFound`, `FailedPrecondition` for a task that does not run,
        `Unimplemented` for one on a Docker Engine node, `ResourceExhausted`, and at any time
        `Unavailable`.
        """
        state = self._broker.state
        node = _node_for(request, self._broker.store.view())
        agent = await state.agents.wait_for(node.id, RECONNECT_TIMEOUT_SECONDS)
        if agent is None:
            raise not_listening(node)
        id, command = new_id(self._entropy), Exec(request, peer.node_id, node.id)
        late = Unavailable(f"node {node_name(node)} did not start the command in time")
        with state.execs.running(id, command):
            agent.requests.put_nowait(api.AgentRequest(exec_id=id))
            yield api.ExecOutput(exec_id=id)
            try:
                async with asyncio.timeout(START_TIMEOUT_SECONDS):
                    message = await command.output.get()
            except TimeoutError:
                raise late from None
            while message is not None:
                yield message
                if message.WhichOneof("output") in ("exit_code", "error"):
                    return
                message = await command.output.get()
            raise command.error or Unavailable(NODE_LOST)

    async def send_exec_input(
        self, requests: AsyncIterator[api.ExecInput], peer: Peer
    ) -> api.SendExecInputResponse:
        """Receive the input of a command. Raises `NotFound` unless the caller has started it."""
        first = await anext(requests, api.ExecInput())
        command = self._broker.state.execs.open(first.exec_id, "SendExecInput", peer.node_id)
        try:
            async for message in requests:
                await command.input.put(message)
        finally:
            command.end(Unavailable("the input of the command was interrupted"))
        return api.SendExecInputResponse()

    async def get_stats(self, request: api.GetStatsRequest, peer: Peer) -> api.GetStatsResponse:
        """Ask the selected nodes concurrently for their resource usage and that of their tasks."""
        listening, store = self._broker.state.agents.by_node, self._broker.store
        nodes = _selected(request, store.view())
        agents = {
            node.id: listening[node.id]
            for node in nodes
            if node.id in listening and why_unreachable(node) is None
        }
        for agent in agents.values():
            agent.ask_for_stats()
        response, service_ids = api.GetStatsResponse(), set(request.service_ids)
        for node in nodes:
            stats = response.nodes.add(
                node_id=node.id,
                hostname=node.description.hostname,
                capacity=_as_usage(node.description.resources),
            )
            if node.id not in agents:
                stats.error = (why_unreachable(node) or not_listening(node)).message
            elif (report := await agents[node.id].stats()) is None:
                stats.error = f"node {node_name(node)} did not report in time"
            else:
                _add_report(stats, report, store.view(), service_ids)
        return response


def _node_for(spec: api.ExecSpec, view: View) -> api.Node:
    if not spec.command:
        raise InvalidArgument("No exec command specified")
    task = view.get(api.Task, spec.task_id)
    if task is None:
        raise NotFound(f"task {spec.task_id} not found")
    if not task.spec.HasField("container"):
        raise FailedPrecondition(f"task {task.id} runs no container")
    node = view.get(api.Node, task.node_id)
    if node is None or not _has_process(task):
        state = api.TaskState.Name(task.status.state).lower()
        raise FailedPrecondition(f"task {task.id} is not running: its state is {state}")
    if (error := why_unreachable(node)) is not None:
        raise error
    return node


def _has_process(task: api.Task) -> bool:
    """True also while the task waits for its first health check, when a shell is most needed."""
    return task.status.state in (api.TaskState.STARTING, api.TaskState.RUNNING)


def _selected(request: api.GetStatsRequest, view: View) -> list[api.Node]:
    nodes = view.all(api.Node)
    if request.node_ids:
        nodes = [node for node in nodes if node.id in request.node_ids]
    if request.service_ids:
        tasks = (task for id in request.service_ids for task in view.by(api.Task, "service", id))
        busy = {task.node_id for task in tasks if _has_process(task)}
        nodes = [node for node in nodes if node.id in busy]
    return nodes


def _add_report(
    stats: api.NodeStats, report: api.ReportStatsRequest, view: View, service_ids: Collection[str]
) -> None:
    stats.usage.CopyFrom(report.host)
    for task_id in sorted(report.tasks):
        task = view.get(api.Task, task_id)
        if task is None or (service_ids and task.service_id not in service_ids):
            continue
        stats.tasks.add(
            task_id=task.id,
            name=slot_name(task),
            service_id=task.service_id,
            usage=report.tasks[task_id],
            limits=_as_usage(task.spec.resources.limits),
        )


def _as_usage(resources: api.Resources) -> api.Usage:
    return api.Usage(
        nano_cpus=max(0, resources.nano_cpus), memory_bytes=max(0, resources.memory_bytes)
    )


def _known(usage: api.Usage) -> api.Usage:
    """Return a copy without unknown fields, which a node could use to fill the leader's memory."""
    return api.Usage(nano_cpus=usage.nano_cpus, memory_bytes=usage.memory_bytes, pids=usage.pids)
