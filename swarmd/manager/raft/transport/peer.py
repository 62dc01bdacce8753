"""The connection to one peer: its queue, and the task that sends the queued messages.

Messages are sent one after another, each as a call of its own, as SwarmKit managers do. Waiting
messages are joined where possible (`outbox`). Only snapshots are sent at the same time as other
messages: heartbeats after a big one would be late, and the order does not matter to Raft.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Callable, Iterator

from msgspec import Struct

from swarmd import api
from swarmd.api import raftpb
from swarmd.base import metrics
from swarmd.base.aio import Tasks, until
from swarmd.base.backoff import Backoff
from swarmd.base.entropy import Entropy
from swarmd.base.errors import DeadlineExceeded, NotFound, SwarmError, Unimplemented
from swarmd.manager.interfaces import Dial
from swarmd.manager.raft.transport.chunks import requests_for
from swarmd.manager.raft.transport.health import check_health
from swarmd.manager.raft.transport.outbox import Outbox
from swarmd.transport.rpc.peer import ClosedLocally, Disconnected, RpcClient

log = logging.getLogger(__name__)

# This text with code NotFound means that this member was removed
# (docs/reference/protocol.md#members).
REMOVED = "raft: member was removed from the cluster"

QUEUE_MESSAGES_MAX = 4096
SEND_SECONDS = 2.0  # limit without progress: per piece of a snapshot, and per response
# Maximum seconds that a new commit index is held back, so that it can be sent together with
# entries. Under load this halves the number of calls. When the leader is idle, followers learn of a
# commit this much later.
COMMIT_NOTICE_SECONDS = 0.05
IDLE_SECONDS = 5.0  # interval of checks for an unreachable peer without messages
REDIAL = Backoff(base_seconds=0.1, cap_seconds=1.0)


_sent = metrics.counter("raft_messages_sent", "Raft messages sent to other managers")
_lost = metrics.counter("raft_messages_lost", "Raft messages that could not be delivered")


class PeerCallbacks(Struct, frozen=True):
    """Callbacks for the results of a connection's messages; each gets the peer's raft id."""

    unreachable: Callable[[int], None]
    snapshot: Callable[[int, bool], None]
    removed: Callable[[int], None]
    """The peer has said that this member was removed."""


class PeerConnection:
    """Sends queued messages to one peer, while `run` runs.

    To stop it, cancel `run`; or call `retire`, and `run` first tries to send what is queued.
    """

    def __init__(
        self, raft_id: int, addr: str, dial: Dial, reports: PeerCallbacks, entropy: Entropy
    ) -> None:
        self.raft_id = raft_id
        self.addr = addr
        self.active = False
        """True if the last exchange worked."""
        self._dial = dial
        self._reports = reports
        self._entropy = entropy
        self._queue = Outbox(QUEUE_MESSAGES_MAX)
        self._wake = asyncio.Event()
        self._retired = False
        self._client: RpcClient | None = None
        self._unary_only = False
        self._failures = 0
        # Held during one connection attempt, which has a time limit and needs no other lock.
        self._dialling = asyncio.Lock()

    def put(self, message: raftpb.Message) -> bool:
        """Queue a message; False when the queue is full, or after `retire`."""
        if self._retired or not self._queue.put(message):
            return False
        self._wake.set()
        return True

    def retire(self) -> None:
        """Let `run` end after it has tried to send the queued messages.

        The last one may tell the peer that it was removed.
        """
        self._retired = True
        self._wake.set()

    async def refresh(self) -> None:
        """Close the connection, because the credentials have changed.

        The next message opens another.
        """
        await self._drop()

    async def check(self) -> None:
        """Ask the peer now whether it serves Raft. Raises `SwarmError` if not."""
        try:
            async with asyncio.timeout(SEND_SECONDS):
                await check_health(await self._connection(), SEND_SECONDS)
        except TimeoutError:
            raise DeadlineExceeded(f"{self.addr} did not answer in time") from None

    async def run(self) -> None:
        """Send the queued messages. Failures are reported, never raised."""
        try:
            async with Tasks() as tasks:
                await self.probe()
                while await self._wait_for_message():
                    message = self._queue.take()
                    if message.type == raftpb.MsgSnap:
                        tasks.spawn(self._deliver(message), f"raft-snapshot-{self.raft_id:x}")
                    elif not await self._deliver(message):
                        if self._retired:
                            return
                        await self._recover()
        finally:
            self.active = False
            self._lose_all()
            await self._drop()

    async def _wait_for_message(self) -> bool:
        """Wait for a message to send; False when `retire` was called and none is left."""
        while not self._queue:
            if self._retired:
                return False
            self._wake.clear()
            if self.active:
                await self._wake.wait()
            elif not await until(self._wake, IDLE_SECONDS):
                await self.probe()
        if self._queue.may_wait and not self._retired:
            self._wake.clear()
            await until(self._wake, COMMIT_NOTICE_SECONDS)
        return True

    async def probe(self) -> None:
        """Ask the peer, within 2 s, whether it serves Raft, and set `active` to the response."""
        try:
            await self.check()
        except SwarmError as error:
            self._mark_inactive(error)
            await self._drop()
        else:
            self._mark_active()

    async def _recover(self) -> None:
        """After a failure, drop the waiting messages, which are outdated; pause before dialling."""
        self._lose_all()
        if self._failures:
            await asyncio.sleep(REDIAL.delay(self._failures - 1, self._entropy))

    # Send a message

    async def _deliver(self, message: raftpb.Message) -> bool:
        snapshot = message.type == raftpb.MsgSnap
        try:
            await self._send(message)
        except (SwarmError, TimeoutError) as error:
            await self._failed(message, error)
            return False
        self._mark_active()
        _sent.inc()
        if snapshot:
            self._reports.snapshot(self.raft_id, True)
        return True

    async def _send(self, message: raftpb.Message) -> None:
        snapshot = message.type == raftpb.MsgSnap
        if self._client is not None and not snapshot:
            # The usual case, with no timer except that of the call.
            await _process(self._client, message, SEND_SECONDS)
            return
        async with asyncio.timeout(SEND_SECONDS) as limit:
            client = await self._connection()
            # Only snapshots are streamed. Every manager also supports the call for a whole message,
            # which costs half as much as a stream.
            if snapshot and not self._unary_only:
                try:
                    pieces = _timed(requests_for(message), limit)
                    await client.client_stream("Raft/StreamRaftMessage", pieces)
                    return
                except Unimplemented:
                    self._unary_only = True
            await _process(client, message, None)

    async def _failed(self, message: raftpb.Message, error: SwarmError | TimeoutError) -> None:
        log.debug("raft message to %x at %s is lost: %r", self.raft_id, self.addr, error)
        if isinstance(error, NotFound) and error.message == REMOVED:
            self._reports.removed(self.raft_id)
        if isinstance(error, Disconnected) or message.type != raftpb.MsgSnap:
            # A slow snapshot is no reason to close the connection, which other messages use, too.
            self._failures += 1
            await self._drop()
        if not isinstance(error, ClosedLocally):  # after `refresh`: it says nothing about the peer
            self._mark_inactive(error)
        self._report_lost(message)

    def _mark_inactive(self, error: SwarmError | TimeoutError) -> None:
        if self.active and not self._retired:
            log.warning("raft peer %x at %s is unreachable: %r", self.raft_id, self.addr, error)
        self.active = False

    def _mark_active(self) -> None:
        if not self.active:
            log.info("raft peer %x at %s is reachable", self.raft_id, self.addr)
        self.active = True
        self._failures = 0

    def _report_lost(self, message: raftpb.Message) -> None:
        _lost.inc()
        self._reports.unreachable(self.raft_id)
        if message.type == raftpb.MsgSnap:
            self._reports.snapshot(self.raft_id, False)

    def _lose_all(self) -> None:
        while self._queue:
            self._report_lost(self._queue.take())

    # The connection

    async def _connection(self) -> RpcClient:
        async with self._dialling:
            if self._client is None:
                self._unary_only = False
                self._client = await self._dial(self.addr)
            return self._client

    async def _drop(self) -> None:
        client, self._client = self._client, None
        if client is not None:
            await client.close()


async def _process(client: RpcClient, message: raftpb.Message, timeout: float | None) -> None:
    """Send one message in a single request, within `timeout` seconds; None: without a limit."""
    request = api.ProcessRaftMessageRequest(message=message)
    await client.unary("Raft/ProcessRaftMessage", request, timeout=timeout)


async def _timed(
    requests: Iterator[api.StreamRaftMessageRequest], limit: asyncio.Timeout
) -> AsyncIterator[api.StreamRaftMessageRequest]:
    """Yield `requests`, and postpone the deadline `limit` after each that was sent."""
    loop = asyncio.get_running_loop()
    for request in requests:
        yield request
        limit.reschedule(loop.time() + SEND_SECONDS)
