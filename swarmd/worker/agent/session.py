"""One session with a manager. Any failure ends it, and the agent opens another.

Uses the Dispatcher and LogBroker services as a SwarmKit agent does (agent/session.go).
The Session call comes first, and its first message must arrive within five seconds. Then
heartbeats, assignments and log subscriptions run concurrently on the same connection.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from typing import Any, Protocol

from swarmd import api
from swarmd.base.aio import Tasks, first_of
from swarmd.base.errors import DeadlineExceeded, SwarmError, Unavailable, Unimplemented
from swarmd.base.timestamps import seconds
from swarmd.transport.rpc.peer import RpcClient
from swarmd.worker.agent.logs import LogBatcher

log = logging.getLogger(__name__)

CALL_SECONDS = 5.0
# Heartbeat interval in seconds if the manager sends none. With 0, we would send without a pause.
HEARTBEAT_SECONDS_DEFAULT = 5.0
REPORTS_PER_CALL_MAX = 1024
# Maximum log subscriptions remembered, including finished ones. When full, the oldest finished one
# is forgotten. Only if all are still running is the oldest cancelled.
SUBSCRIPTIONS_MAX = 1000

INITIATION_TIMED_OUT = "session initiation timed out"
NO_BEGINNING = "the manager's assignments begin in the middle"
STREAM_ENDED = "the manager ended the {} stream"

OnRegistered = Callable[[api.NodeDescription], None]


@asynccontextmanager
async def opened(stream: AsyncIterator[Any]) -> AsyncIterator[AsyncIterator[Any]]:
    """Provide `stream` within a `with` block, and cancel it at the end."""
    try:
        yield stream
    finally:
        if isinstance(stream, AsyncGenerator):
            await stream.aclose()


class SessionHandler(Protocol):
    """Receives what a manager sends in a session."""

    async def on_message(self, message: api.SessionMessage) -> None:
        """Handle what a manager says about this node, the managers and the keys."""

    async def on_assignments(self, message: api.AssignmentsMessage) -> None:
        """Handle the complete assignments of this node, or their changes."""

    async def collect_logs(
        self, subscription: api.SubscriptionMessage, batcher: LogBatcher, /
    ) -> None:
        """Put the log lines that `subscription` asks for into `batcher`."""


class Session:
    """One registration with a manager. Pass the `id` of an older session to continue it."""

    def __init__(self, client: RpcClient, owner: SessionHandler, id: str) -> None:
        self.id = id
        self._client = client
        self._owner = owner
        self._sending: dict[str, asyncio.Task[None]] = {}  # by log subscription
        self._registered = asyncio.Event()
        self._descriptions: asyncio.Queue[api.NodeDescription] = asyncio.Queue()

    async def run(self, description: api.NodeDescription, on_registered: OnRegistered) -> None:
        """Register, and serve until something fails; never returns normally.

        `on_registered` is called with each description that the manager has stored. Raises the
        first SwarmError of any of its calls.
        """
        try:
            async with Tasks() as tasks:
                listening = tasks.spawn(self._listen(description, on_registered), "agent-session")
                await self._registered.wait()
                tasks.spawn(self._heartbeats(), "agent-heartbeat")
                tasks.spawn(self._assignments(), "agent-assignments")
                tasks.spawn(self._subscriptions(), "agent-subscriptions")
                while True:
                    changed = await self._descriptions.get()
                    listening.cancel()
                    await asyncio.wait([listening])
                    listening = tasks.spawn(self._listen(changed, on_registered), "agent-session")
        except BaseExceptionGroup as group:
            _, others = group.split(SwarmError)
            raise first_of(others if others is not None else group) from None

    def update_description(self, description: api.NodeDescription) -> None:
        """Send another description, by repeating the Session call. All other calls continue."""
        self._descriptions.put_nowait(description)

    async def report(self, statuses: Sequence[tuple[str, api.TaskStatus]]) -> None:
        """Send task statuses, in several calls if there are many."""
        for start in range(0, len(statuses), REPORTS_PER_CALL_MAX):
            request = api.UpdateTaskStatusRequest(session_id=self.id)
            for task_id, status in statuses[start : start + REPORTS_PER_CALL_MAX]:
                request.updates.add(task_id=task_id, status=status)
            await self._client.unary("Dispatcher/UpdateTaskStatus", request, timeout=CALL_SECONDS)

    async def report_unpublished(self, volume_ids: Sequence[str]) -> None:
        """Report that these CSI volumes are not mounted on this node."""
        request = api.UpdateVolumeStatusRequest(session_id=self.id)
        for volume_id in volume_ids:
            request.updates.add(id=volume_id, unpublished=True)
        await self._client.unary("Dispatcher/UpdateVolumeStatus", request, timeout=CALL_SECONDS)

    async def _first(self, stream: AsyncIterator[Any]) -> api.SessionMessage:
        try:
            async with asyncio.timeout(CALL_SECONDS):
                message: api.SessionMessage = await anext(stream)
        except TimeoutError:
            raise DeadlineExceeded(INITIATION_TIMED_OUT) from None
        except StopAsyncIteration:
            raise Unavailable(STREAM_ENDED.format("session")) from None
        return message

    async def _listen(self, description: api.NodeDescription, on_registered: OnRegistered) -> None:
        request = api.SessionRequest(description=description, session_id=self.id)
        async with opened(self._client.server_stream("Dispatcher/Session", request)) as stream:
            first = await self._first(stream)
            self.id = first.session_id
            await self._owner.on_message(first)
            on_registered(description)
            self._registered.set()
            async for message in stream:
                await self._owner.on_message(message)
        raise Unavailable(STREAM_ENDED.format("session"))

    async def _heartbeats(self) -> None:
        request = api.HeartbeatRequest(session_id=self.id)
        while True:
            response: api.HeartbeatResponse = await self._client.unary(
                "Dispatcher/Heartbeat", request, timeout=CALL_SECONDS
            )
            period = seconds(response.period)
            await asyncio.sleep(period if period > 0 else HEARTBEAT_SECONDS_DEFAULT)

    async def _assignments(self) -> None:
        """Receive assignments. After a gap, request the complete set again."""
        while True:
            await self._follow_assignments()
            log.warning("gap in the assignments, asking for all of them again")

    async def _follow_assignments(self) -> None:
        """Pass the assignments of one stream to the agent. Returns when a message is missing."""
        request = api.AssignmentsRequest(session_id=self.id)
        reference = ""
        async with opened(self._client.server_stream("Dispatcher/Assignments", request)) as stream:
            async for message in stream:
                if message.type == api.AssignmentsMessage.INCREMENTAL:
                    if not reference:
                        raise Unavailable(NO_BEGINNING)  # a new request would not help
                    if message.applies_to != reference:
                        return
                reference = message.results_in
                await self._owner.on_assignments(message)
        raise Unavailable(STREAM_ENDED.format("assignments"))

    async def _subscriptions(self) -> None:
        """Send the logs that clients ask for."""
        request = api.ListenSubscriptionsRequest()
        stream = self._client.server_stream("LogBroker/ListenSubscriptions", request)
        async with Tasks() as tasks:
            try:
                async with opened(stream):
                    async for message in stream:
                        self._on_subscription(tasks, message)
            except Unimplemented:
                log.warning("the manager does not support log subscriptions")
                await asyncio.Event().wait()
            raise Unavailable(STREAM_ENDED.format("subscriptions"))

    def _on_subscription(self, tasks: Tasks, message: api.SubscriptionMessage) -> None:
        sending = self._sending.get(message.id)
        if message.close:
            if sending is not None:
                sending.cancel()
                del self._sending[message.id]
            return
        if sending is not None:
            return  # managers may send it twice
        if len(self._sending) >= SUBSCRIPTIONS_MAX:
            finished = (id for id, task in self._sending.items() if task.done())
            self._sending.pop(next(finished, next(iter(self._sending)))).cancel()
        work = self._publish(message)
        self._sending[message.id] = tasks.spawn(work, f"agent-logs-{message.id}")

    async def _publish(self, message: api.SubscriptionMessage) -> None:
        batcher = LogBatcher(message.id)
        try:
            async with Tasks() as tasks:
                tasks.spawn(self._owner.collect_logs(message, batcher), "agent-collect")
                await self._client.client_stream("LogBroker/PublishLogs", batcher.messages())
        except* SwarmError as group:
            # Two harmless errors: SwarmKit managers end this call without a response, and the
            # client may have disconnected. The session continues.
            log.debug("log subscription %s: %s", message.id, first_of(group))
