"""The audit logs of the requests to this node's REST API.

They belong to the daemon, not to its manager: a worker has them too, and they outlast `leave`.
See docs/decisions/0061-audit-log-per-manager.md.
"""

from __future__ import annotations

import asyncio
import logging
from pathlib import Path

from swarmd import api
from swarmd.base.aio import SerialExecutor, until
from swarmd.base.clock import Clock
from swarmd.base.errors import Unavailable
from swarmd.base.ratelimit import LogThrottle
from swarmd.cluster.audit import FAILED, LOG_GAP, REFUSAL_LOG, REQUEST_LOG, Entry
from swarmd.manager.audit.files import AuditFiles
from swarmd.manager.audit.ratelimit import EntryRate

log = logging.getLogger(__name__)
log.addFilter(LogThrottle())

REQUEST_SEGMENTS_MAX = 32
# Minimum seconds between two writes. Their flushes slow down those of the Raft log.
GAP_SECONDS = 0.1
RETRY_SECONDS = 10.0
# Maximum entries of each log that wait in memory while the disk refuses them.
PENDING_MAX = 10_000
# The burst of one user's refused requests, or reads of one kind, that are logged individually.
# After that, one is logged per `LIMITED_SECONDS`, with an entry that counts the rest.
LIMITED_BURST = 1000
LIMITED_SECONDS = 60.0


class _Chain:
    """One log. The event loop adds entries; the other methods run in the log's thread."""

    def __init__(self, name: str, files: AuditFiles) -> None:
        self.name = name
        self.pending: list[Entry] = []  # the loop only appends, the thread only deletes
        self.error = ""  # of the last write
        self._files = files
        self._is_open = False
        self._lost = 0

    def add(self, entry: Entry) -> None:
        """Keep an entry for the next write, or count it if too many wait."""
        if len(self.pending) >= PENDING_MAX:
            self._lost += 1
        else:
            self.mark_gap(entry.time)
            self.pending.append(entry)

    def mark_gap(self, now: float) -> None:
        """Add an entry for those that were only counted, if there is space again."""
        if self._lost and len(self.pending) < PENDING_MAX:
            detail = f"{self._lost} requests were not recorded: the log could not be written"
            self.pending.append(Entry(now, LOG_GAP, detail=detail))
            self._lost = 0

    def write(self, now: float) -> None:
        """Write the pending entries. If that fails they stay, and `error` says why."""
        try:
            if not self._is_open:
                if failure := self._files.open():
                    self.pending.append(Entry(now, "log-repair", detail=failure))
                self._is_open = True
            if entries := self.pending[:]:
                self._files.append(entries, 0)
                del self.pending[: len(entries)]
        except OSError as error:
            self.error = f"cannot be written ({error.strerror or error})"
            log.error("the audit log %s, and new entries are only in memory", self.error)
        else:
            self.error = ""

    def search(self, query: api.AuditQuery, node_id: str) -> api.AuditExcerpt:
        """Return the matching entries, also those that are not on disk yet."""
        # Before the files are open, the numbers of pending entries are not known.
        excerpt = self._files.search(
            self.name, query, node_id, self.pending[:] if self._is_open else ()
        )
        excerpt.error = self.error or excerpt.error
        return excerpt


class RequestLog:
    """Keeps `REQUEST_LOG` and `REFUSAL_LOG` in two directories below `directory`."""

    def __init__(self, directory: Path, clock: Clock) -> None:
        self._clock = clock
        files = AuditFiles(directory / REQUEST_LOG, REQUEST_SEGMENTS_MAX)
        self._requests = _Chain(REQUEST_LOG, files)
        self._refusals = _Chain(REFUSAL_LOG, AuditFiles(directory / REFUSAL_LOG))
        self._chains = (self._requests, self._refusals)
        self._executor: SerialExecutor | None = None  # while `run` runs
        self._more = asyncio.Event()
        self._searching = asyncio.Lock()  # so that a write waits for one search at most
        self._rate = EntryRate(LIMITED_BURST, LIMITED_SECONDS)
        self._left_out: dict[str, tuple[_Chain, Entry]] = {}  # the last one of each kind
        self._next_count = 0.0  # monotonic seconds

    @property
    def is_full(self) -> bool:
        """Whether the next entry for a change would be lost, because writes to disk fail."""
        return len(self._requests.pending) >= PENDING_MAX

    @property
    def warning(self) -> str:
        """A sentence for operators while entries cannot be written; else ""."""
        error = self._requests.error or self._refusals.error
        return error and f"The audit log {error}. New entries are lost when swarmd stops."

    def add_change(self, entry: Entry) -> None:
        """Add a request that has changed something, or may have. It is never left out."""
        self._requests.add(entry)
        self._more.set()

    def add_read(self, entry: Entry) -> None:
        """Record a read of a token or key. Reads above the rate limit are only counted."""
        self._add_limited(self._requests, entry, f"{entry.action} {entry.user}")

    def add_refusal(self, entry: Entry) -> None:
        """Record a refused or failed request. Requests above the rate limit are only counted."""
        # Ordinary errors have a separate limit, so that they cannot hide a denied request.
        self._add_limited(self._refusals, entry, f"{entry.result == FAILED} {entry.user}")

    def _add_limited(self, chain: _Chain, entry: Entry, kind: str) -> None:
        now = self._clock.monotonic()
        if self._rate.allows(kind, now, entry.address):
            chain.add(entry)
            self._more.set()
            return
        if not self._left_out:
            self._next_count = now + LIMITED_SECONDS
            self._more.set()
        self._left_out[kind] = (chain, entry)

    def _count_left_out(self) -> None:
        left_out, self._left_out = self._left_out, {}
        for kind, (chain, last) in left_out.items():
            detail = self._rate.summary(kind)
            chain.add(Entry(last.time, "log-limit", "", detail, result=last.result, user=last.user))

    async def run(self, ready: asyncio.Event) -> None:
        """Write entries until cancelled, then flush the rest. Disk errors do not end the loop."""
        executor = self._executor = SerialExecutor("request-log")
        ready.set()
        try:
            while True:
                self._more.clear()
                if self._clock.monotonic() >= self._next_count:
                    self._count_left_out()
                await executor.run(self._write)
                for chain in self._chains:
                    chain.mark_gap(self._clock.now())
                await asyncio.sleep(RETRY_SECONDS if self.warning else GAP_SECONDS)
                if self._left_out:
                    await until(self._more, RETRY_SECONDS)
                elif not any(chain.pending for chain in self._chains):
                    await self._more.wait()
        finally:
            self._executor = None
            executor.close()
            self._count_left_out()
            self._write()
            for chain in self._chains:
                chain.mark_gap(self._clock.now())
            self._write()

    def _write(self) -> None:
        for chain in self._chains:
            chain.write(self._clock.now())

    async def search(self, query: api.AuditQuery, node_id: str) -> list[api.AuditExcerpt]:
        """Return what both logs have for `query`, `REQUEST_LOG` first. Raises `Unavailable`.

        `node_id` is this node's name in `query.after`.
        """
        chains = self._chains[:1] if query.changed_service else self._chains

        def work() -> list[api.AuditExcerpt]:
            self._write()
            return [chain.search(query, node_id) for chain in chains]

        async with self._searching:
            if self._executor is None:
                raise Unavailable("the audit log is closed")
            return await self._executor.run(work)
