"""The service Audit, by which managers read each other's logs, and the search in all of them."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence

from swarmd import api
from swarmd.base.aio import Tasks
from swarmd.base.errors import SwarmError, Unavailable, Unimplemented
from swarmd.cluster.audit import SWARM_LOG
from swarmd.cluster.audit.search import NodeLogs, changes_in
from swarmd.cluster.model.quorum import Member
from swarmd.cluster.store import Store
from swarmd.manager.audit.auditlog import AuditLog
from swarmd.manager.audit.requestlog import RequestLog
from swarmd.transport.rpc.peer import RpcClient

SEARCH_TIMEOUT_SECONDS = 10.0
# Timeout for connecting to a manager that Raft considers unreachable. It may just have returned.
UNREACHABLE_TIMEOUT_SECONDS = 0.5
# Maximum concurrent search connections to each manager. A manager accepts only a few connections
# from one node, and Raft needs some of them.
SEARCHES_MAX = 4
STOCK_MANAGER = "is a Docker Engine, or an older swarmd: requests to its API are in no log"


class AuditService:
    """Serves searches of this manager's audit logs, and searches the logs of other managers."""

    SERVICE = "swarmd.v1.Audit"

    def __init__(
        self,
        node_id: str,
        store: Store,
        changes: AuditLog,
        requests: RequestLog | None,
        dial: Callable[[str, str], Awaitable[RpcClient]],
    ) -> None:
        """`dial(addr, node_id)` connects to another manager."""
        self._node_id = node_id
        self._store = store
        self._changes = changes
        self._requests = requests
        self._dial = dial
        self._searches = asyncio.Semaphore(SEARCHES_MAX)

    async def search(self, request: api.AuditQuery, peer: object) -> api.AuditResponse:
        """Return what this manager's logs have for the query. Raises `Unavailable`."""
        found = await self._requests.search(request, self._node_id) if self._requests else []
        if request.changed_service:
            return api.AuditResponse(excerpts=found)
        caused = changes_in(found[0]) if found else frozenset()
        try:
            changes = await self._changes.search(request, self._node_id, caused)
        except Unavailable as error:
            changes = api.AuditExcerpt(log=SWARM_LOG, error=f"cannot be read ({error.message})")
        return api.AuditResponse(excerpts=[changes, *found])

    async def search_all(self, query: api.AuditQuery, members: Sequence[Member]) -> list[NodeLogs]:
        """Ask all `members` at once. One that fails is in the result with its `error`."""
        view = self._store.view()
        names = {node.id: node.description.hostname for node in view.all(api.Node)}
        # Changes of the store name a node only by its id.
        query.objects.extend([id for id, name in names.items() if name in query.objects])
        async with self._searches, Tasks() as tasks:
            asked = [
                tasks.spawn(
                    self._ask(member, names.get(member.node_id) or member.node_id, query), "audit"
                )
                for member in members
            ]
            return [await task for task in asked]

    async def _ask(self, member: Member, hostname: str, query: api.AuditQuery) -> NodeLogs:
        try:
            if member.node_id == self._node_id:
                response = await self.search(query, None)
            else:
                response = await self._call(member, query)
        except Unimplemented:
            return NodeLogs(member.node_id, hostname, error=STOCK_MANAGER)
        except (SwarmError, TimeoutError) as error:
            reason = error.message if isinstance(error, SwarmError) else "timeout"
            text = f"did not respond, so the requests to its API are missing ({reason})"
            return NodeLogs(member.node_id, hostname, error=text)
        return NodeLogs(member.node_id, hostname, response.excerpts)

    async def _call(self, member: Member, query: api.AuditQuery) -> api.AuditResponse:
        async with asyncio.timeout(None if member.reachable else UNREACHABLE_TIMEOUT_SECONDS):
            client = await self._dial(member.addr, member.node_id)
        try:
            response: api.AuditResponse = await client.unary(
                "Audit/Search", query, timeout=SEARCH_TIMEOUT_SECONDS
            )
        finally:
            await client.close()
        return response
