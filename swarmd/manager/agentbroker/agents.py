"""The nodes that listen for requests, and their latest stats."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from swarmd import api
from swarmd.base.aio import Channel
from swarmd.base.errors import SwarmError, Unavailable, Unimplemented
from swarmd.cluster.model.names import node_name
from swarmd.cluster.model.nodes import swarmd_version

REQUESTS_WAITING_MAX = 256
# A report is cached for this long, regardless of how many clients request it.
STATS_FRESH_SECONDS = 2.0
STATS_TIMEOUT_SECONDS = 6.0


class Agent:
    """One node's stream of requests. Times are those of the event loop."""

    def __init__(self) -> None:
        self.requests: Channel[api.AgentRequest] = Channel(REQUESTS_WAITING_MAX)
        self._report: api.ReportStatsRequest | None = None
        self._reported = asyncio.Event()
        self._asked_at = self._reported_at = -math.inf
        # When the oldest request without a report times out; None if there is no such request.
        self._deadline: float | None = None

    def ask_for_stats(self) -> None:
        """Ask the node for a report, unless it was asked or has reported a moment ago."""
        now = asyncio.get_running_loop().time()
        if now - max(self._asked_at, self._reported_at) < STATS_FRESH_SECONDS:
            return
        if self._deadline is None:
            self._deadline, self._report = now + STATS_TIMEOUT_SECONDS, None
            self._reported.clear()
        self._asked_at = now
        self.requests.put_nowait(api.AgentRequest(stats=True))

    async def stats(self) -> api.ReportStatsRequest | None:
        """Wait for the report that was asked for; None if it is late.

        A node that hangs delays only the first client that asks.
        """
        if self._deadline is not None:
            with suppress(TimeoutError):
                async with asyncio.timeout_at(self._deadline):
                    await self._reported.wait()
        return self._report

    @property
    def owes_stats(self) -> bool:
        """True while a request for stats is waiting for the node's report."""
        return self._deadline is not None

    def on_stats(self, report: api.ReportStatsRequest) -> None:
        """Keep a report, and wake those who wait for it."""
        self._report, self._deadline = report, None
        self._reported_at = asyncio.get_running_loop().time()
        self._reported.set()


class Agents:
    """The listening nodes by id. A node's new stream replaces its old one, which may be dead."""

    def __init__(self) -> None:
        self.by_node: dict[str, Agent] = {}
        self._changed = asyncio.Event()

    @contextmanager
    def listening(self, node_id: str) -> Iterator[Agent]:
        """Register a node's stream within a `with` block."""
        if (old := self.by_node.get(node_id)) is not None:
            old.requests.close()
        agent = self.by_node[node_id] = Agent()
        self._changed.set()
        try:
            yield agent
        finally:
            if self.by_node.get(node_id) is agent:
                del self.by_node[node_id]

    async def wait_for(self, node_id: str, seconds: float) -> Agent | None:
        """Return a node's stream as soon as there is one; None after `seconds`."""
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                while node_id not in self.by_node:
                    self._changed.clear()
                    await self._changed.wait()
        return self.by_node.get(node_id)


def why_unreachable(node: api.Node) -> SwarmError | None:
    """Return why a node cannot accept requests according to its stored state, or None."""
    if node.status.state == api.NodeStatus.State.DOWN:
        return Unavailable(f"node {node_name(node)} is down")
    if node.HasField("description") and not swarmd_version(node):
        return Unimplemented(f"node {node_name(node)} runs Docker Engine, not swarmd")
    return None


def not_listening(node: api.Node) -> SwarmError:
    """Return the error for a swarmd node without a stream of requests."""
    return Unavailable(
        f"node {node_name(node)} cannot accept requests now: it is reconnecting, runs an older "
        "swarmd, or is connected to a Docker Engine"
    )
