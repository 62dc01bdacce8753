"""Counts refused joins, writes them to the audit log, and delays responses to wrong tokens."""

from __future__ import annotations

import asyncio

from swarmd import api
from swarmd.base import metrics
from swarmd.base.ratelimit import TokenBucket
from swarmd.cluster.audit import REFUSED
from swarmd.cluster.jointokens.nodes import TOKEN_LABEL
from swarmd.manager.audit.auditlog import AuditLog
from swarmd.manager.audit.ratelimit import EntryRate
from swarmd.manager.caserver.jointokens import OTHER_HOST, WRONG, JoinRefused
from swarmd.transport.connections.limits import network_of

_joins = metrics.counter("joins", "Nodes that asked to join the swarm", "result", "reason")

# Wrong join tokens from one address that are answered at once; then one per `GUESS_SECONDS`. Above
# the limit the response is delayed by `GUESS_WAIT_SECONDS`. Valid tokens are never delayed.
GUESSES_BURST = 20
GUESS_SECONDS = 10.0
GUESS_WAIT_SECONDS = 3.0
# Maximum delayed responses at the same time. Above the limit, responses are not delayed.
WAITING_MAX = 1000
# Refused joins that get an entry in the audit log at once; after these, one per `ENTRY_SECONDS`.
# Above the limit they are counted in the next entry, so that they do not displace other entries.
ENTRIES_BURST = 100
ENTRY_SECONDS = 3600.0


def admitted() -> None:
    """Count a node that has joined, for the metrics."""
    _joins.labels("admitted", "").inc()


class RejectedJoins:
    """Records the joins that were refused since this manager started."""

    def __init__(self, audit: AuditLog) -> None:
        self._audit = audit
        self._guesses = TokenBucket(GUESSES_BURST, 1 / GUESS_SECONDS)
        self._entries = EntryRate(ENTRIES_BURST, ENTRY_SECONDS)
        self._waiting = 0

    async def take(self, error: JoinRefused, address: str) -> None:
        """Record a refused join, and wait before the response if `address` guesses tokens."""
        now = asyncio.get_running_loop().time()
        self._record(error.reason, f"{error.reason} {error.token}".rstrip(), address)
        if error.reason != WRONG:
            return
        too_many = not self._guesses.take(now, network_of(address))
        if too_many and self._waiting < WAITING_MAX:
            self._waiting += 1
            try:
                await asyncio.sleep(GUESS_WAIT_SECONDS)
            finally:
                self._waiting -= 1

    def note_host_name(self, node: api.Node, hostname: str, address: str) -> None:
        """Record a node that got a certificate, but may not register under its host name."""
        token = node.spec.annotations.labels.get(TOKEN_LABEL, "")
        detail = f"{OTHER_HOST} {hostname} {token}".rstrip()
        self._record(OTHER_HOST, detail, address, node.id)

    def _record(self, reason: str, detail: str, address: str, node_id: str = "") -> None:
        _joins.labels("refused", reason).inc()
        # Unauthenticated clients cannot use up the budget of nodes that had a valid token.
        kind, now = "node" if node_id else "unauthenticated", asyncio.get_running_loop().time()
        taken = self._entries.take(kind, detail, now, address)
        if taken is not None:
            self._audit.note("node-join", taken, node=node_id, address=address, result=REFUSED)
