"""Handles the leader's requests for execs, stats and volumes. Only swarmd leaders send them."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable

from swarmd import api
from swarmd.base.aio import Tasks
from swarmd.base.backoff import Backoff
from swarmd.base.errors import SwarmError, Unimplemented
from swarmd.transport.rpc.peer import RpcClient
from swarmd.worker.agent.execs import serve_exec
from swarmd.worker.agent.session import CALL_SECONDS, opened
from swarmd.worker.agent.stats import StatsCollector
from swarmd.worker.agent.volumes import serve_volume_operation
from swarmd.worker.agent.worker import Worker

log = logging.getLogger(__name__)

RETRY = Backoff(base_seconds=0.5, cap_seconds=30.0)


class Requests:
    """Serves requests in `tasks`, a group that outlasts sessions.

    So a new session does not have to wait until the previous session's commands have ended.
    """

    def __init__(self, worker: Worker, tasks: Tasks) -> None:
        self._worker = worker
        self._tasks = tasks
        self._stats = StatsCollector(worker)
        self._reporting: asyncio.Task[None] | None = None

    async def listen(self, client: RpcClient) -> None:
        """Take requests during one session. No failure here ends the session.

        Returns if the manager does not know the service. Another leader means another session.
        """
        attempt, clock = 0, self._worker.clock
        while True:
            began = clock.monotonic()
            stream = client.server_stream("AgentBroker/ListenRequests", api.ListenRequestsRequest())
            try:
                async with opened(stream):
                    async for request in stream:
                        self._on_request(client, request)
            except Unimplemented:
                log.debug("agent: this manager has neither exec nor stats")
                return
            except SwarmError as error:
                log.debug("agent: the stream of requests failed: %s", error)
            attempt = 0 if clock.monotonic() - began > RETRY.cap_seconds else attempt + 1
            await asyncio.sleep(RETRY.delay(attempt, self._worker.entropy))

    def _on_request(self, client: RpcClient, request: api.AgentRequest) -> None:
        if request.exec_id:
            work = serve_exec(client, self._worker, request.exec_id)
            self._tasks.spawn(_logged("a command in a task", work), "agent-exec")
        elif request.volume_operation_id:
            work = serve_volume_operation(
                client, self._worker.executor, request.volume_operation_id
            )
            self._tasks.spawn(_logged("an operation on a volume", work), "agent-volume")
        elif request.stats and (self._reporting is None or self._reporting.done()):
            work = _logged("a report of stats", self._report(client))
            self._reporting = self._tasks.spawn(work, "agent-stats")

    async def _report(self, client: RpcClient) -> None:
        report = await self._stats.report()
        await client.unary("AgentBroker/ReportStats", report, timeout=CALL_SECONDS)


async def _logged(what: str, work: Awaitable[None]) -> None:
    try:
        await work
    except* SwarmError as group:
        log.debug("agent: %s was interrupted: %r", what, group)
    except* Exception:  # no request may end the daemon
        log.exception("agent: %s failed", what)
