"""The dispatcher's state while this manager leads, and the writes that follow from it.

Most registrations are written immediately (the committer merges simultaneous ones into one entry).
Reports on tasks and volumes, and nodes that have fallen silent, are written every 100 ms.
Heartbeats are never written.
"""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from collections.abc import Callable, Iterable

from swarmd import api
from swarmd.base import metrics
from swarmd.base.aio import until
from swarmd.base.clock import Clock
from swarmd.base.entropy import Entropy
from swarmd.base.errors import Aborted, PermissionDenied, ResourceExhausted, SwarmError
from swarmd.base.ratelimit import TokenBucket
from swarmd.base.timestamps import seconds
from swarmd.cluster.jointokens import name_rejection
from swarmd.cluster.model.nodes import is_stopping
from swarmd.cluster.store import Batch, Store, Transaction, View
from swarmd.cluster.store.kinds import number
from swarmd.manager.batches import batched
from swarmd.manager.dispatcher import budgets, writes
from swarmd.manager.dispatcher.hub import Hub
from swarmd.manager.dispatcher.keys import KeyDelivery
from swarmd.manager.dispatcher.sessions import (
    GRACE_PERIODS,
    GRACE_PERIODS_UNKNOWN,
    HEARTBEAT_SECONDS_DEFAULT,
    NodeTable,
)
from swarmd.manager.interfaces import StoreWriter
from swarmd.transport.rpc.auth import GIVE_UP

log = logging.getLogger(__name__)

STOPPED = "dispatcher is stopped"

# Reports are written every `FLUSH_SECONDS`, counted from the last write, as in SwarmKit. When
# `REPORTS_MAX` are queued, they are written immediately.
REPORTS_MAX = 10_000
FLUSH_SECONDS = 0.1
IDLE_SECONDS = 1.0
RETRY_SECONDS = 1.0
# A leader that needs longer to hear from a quorum counts as having been cut off.
QUORUM_SECONDS_MAX = 2.0
# How long other nodes wait in a crowded swarm for each new or changed task that one is sent. A
# Docker Engine node makes five calls to report on it, of about 1 ms each, and heartbeats need time,
# too.
TASK_SECONDS = 0.008
TICK_SECONDS_MAX = 1.0
TICK_SECONDS_MIN = 0.02

# Called with a node that may not register, the host name that is the reason, and its IP address.
OnRefused = Callable[[api.Node, str, str], None]

REGISTERED = metrics.gauge("dispatcher_nodes", "Nodes registered with this manager")
_start_seconds = metrics.stock_histogram(
    "swarm_dispatcher_scheduling_delay_seconds", "Time from the creation of a task until it runs"
)


def until_next_write(written_at: float, changed_at: float, now: float) -> float:
    """Return the seconds that a report waits; none if no task has changed for `IDLE_SECONDS`.

    `written_at` is the end of the last write of reports, `changed_at` the last change of a task.
    """
    if now - changed_at > IDLE_SECONDS:
        return 0.0
    return FLUSH_SECONDS - (now - written_at) % FLUSH_SECONDS


def until_first_registration(view: View) -> float:
    """Return the seconds that the registration of a joining node waits; none if no task waits.

    In SwarmKit managers every registration waits for the next write of reports. Meanwhile the
    scheduler notes in waiting tasks that the joining node is not available yet.
    """
    states = (api.TaskState.NEW, api.TaskState.PENDING)
    waiting = any(view.has(api.Task, "waiting", number(state)) for state in states)
    return FLUSH_SECONDS if waiting else 0.0


class LeaderState:
    """The dispatcher's sessions, queues and timers during one leadership."""

    def __init__(
        self,
        store: Store,
        committer: StoreWriter,
        clock: Clock,
        entropy: Entropy,
        leader_id: str,
        on_refused: OnRefused,
    ) -> None:
        self._store = store
        self._on_refused = on_refused
        self._committer = committer
        self._clock = clock
        self._leader_id = leader_id
        self.table = NodeTable(entropy)
        self.keys = KeyDelivery(entropy)
        self.hub = Hub(
            self._read_period, on_node_created=self._expect, on_node_deleted=self._forget
        )
        self.closed = False
        self._registering: dict[str, int] = {}  # registrations being written, per node
        self._statuses: dict[str, api.TaskStatus] = {}
        self._task_changed_at = float("-inf")
        self._held = 0  # how many of them wait because their nodes have used up their limit
        self._updates = TokenBucket(budgets.UPDATES_BURST, budgets.UPDATES_PER_SECOND)
        self._bytes = TokenBucket(budgets.REPORT_BYTES_BURST, budgets.REPORT_BYTES_PER_SECOND)
        self._descriptions = TokenBucket(
            budgets.DESCRIPTIONS_BURST, budgets.DESCRIPTIONS_PER_SECOND
        )
        self._unpublished: dict[tuple[str, str], None] = {}  # (volume id, node id)
        self._marks: dict[str, tuple[api.NodeStatus.State, str]] = {}
        self._marked_at = 0.0  # monotonic seconds, of the oldest of `_marks`
        self._excused: set[str] = set()  # since their last registration: see `_confirm_marks`
        self._orphans: dict[str, None] = {}  # node ids
        self._sending = asyncio.Lock()
        self._send_at = 0.0  # monotonic seconds; see `wait_to_send`
        self._pending = asyncio.Event()
        self._full = asyncio.Event()

    def on_batch(self, batch: Batch) -> None:
        """Handle the events of one commit (called synchronously by the store)."""
        if api.Task in batch.kinds:
            self._task_changed_at = asyncio.get_running_loop().time()
        self.hub.on_batch(batch)

    def close(self) -> None:
        """End all streams with a last message, because the leadership is over."""
        self.closed = True
        self.hub.wake_all()

    def require_open(self) -> None:
        """Raise Aborted if the leadership has ended meanwhile."""
        if self.closed:
            raise Aborted(STOPPED)

    # Taking over ------------------------------------------------------------------

    async def take_over(self) -> None:
        """At the start of a leadership, give all nodes that are not down time to register here.

        Until they have registered, their state is UNKNOWN, unless they have announced a stop.
        """
        self._read_period()
        view = self._store.view()
        now = self._clock.monotonic()
        others: list[str] = []
        stopping = {node.id for node in view.all(api.Node) if is_stopping(node.description)}
        for node in view.all(api.Node):
            if node.status.state == writes.DOWN:
                self.table.add_down(node.id, now)
            else:
                others.append(node.id)
        unknown = [id for id in others if id not in stopping]
        for batch in list(writes.node_batches(view, unknown)):
            await self._committer.update(self._unknown(batch))
        now = self._clock.monotonic()
        for node_id in others:
            self.table.expect(node_id, now, GRACE_PERIODS_UNKNOWN)
            self._note_stop(node_id)

    def _unknown(self, node_ids: list[str]) -> Callable[[Transaction], None]:
        def change(tx: Transaction) -> None:
            writes.mark_nodes(tx, node_ids, writes.UNKNOWN, writes.MOVED_TO_UNKNOWN)

        return change

    def _read_period(self) -> None:
        cluster = self._store.view().cluster()
        period = 0.0
        if cluster is not None:
            period = seconds(cluster.spec.dispatcher.heartbeat_period)
        self.table.period = period if period > 0 else HEARTBEAT_SECONDS_DEFAULT

    def _expect(self, node_id: str) -> None:
        """Give a new node time to register; if it does not, `tick` marks it as down."""
        if node_id not in self.table:
            self.table.expect_new(node_id, self._clock.monotonic())

    def _forget(self, node_id: str) -> None:
        """Forget a deleted node, and end its streams."""
        self.table.forget(node_id)
        self.keys.forget(node_id)
        self._marks.pop(node_id, None)
        self._excused.discard(node_id)
        self._updates.forget(node_id)
        self._bytes.forget(node_id)
        self.hub.assignments.wake(node_id)

    # Registration -------------------------------------------------------------------

    async def register(
        self, node_id: str, description: api.NodeDescription | None, addr: str
    ) -> str:
        """Open a session; returns its id once the node is READY in the store.

        Raises Unavailable (rate limit), PermissionDenied (host name), SwarmError `node not found`,
        Aborted, NotLeader.
        """
        now = self._clock.monotonic()
        self.table.admit(node_id, now)
        if node_id not in self.table:
            # If the registration fails, READY may be committed all the same. Then the node expires.
            self.table.expect(node_id, now, GRACE_PERIODS)
        self._registering[node_id] = self._registering.get(node_id, 0) + 1
        try:
            node = self._store.view().get(api.Node, node_id)
            if node is not None and not node.HasField("description"):
                await asyncio.sleep(until_first_registration(self._store.view()))
            await self.write_ready(node_id, description, addr)
        finally:
            self._registering[node_id] -= 1
            if not self._registering[node_id]:
                del self._registering[node_id]
        session_id = self.table.register(node_id, self._clock.monotonic())
        self._note_stop(node_id)
        self.hub.wake_node(node_id)  # streams of an older session end
        log.info("node %s registered from %s", node_id, addr or "an unknown address")
        return session_id

    async def resume(
        self, node_id: str, description: api.NodeDescription | None, addr: str
    ) -> None:
        """Let a registered node continue its session on a new stream.

        A node that changes its description all the time has to wait. It is not refused: each root
        rotation changes the description twice. Raises the errors of the write.
        """
        node = self._store.view().get(api.Node, node_id)
        if node is not None and writes.as_ready(node, description, addr) != node:
            while not self._descriptions.take(self._clock.monotonic(), node_id):
                pause = self._descriptions.wait_seconds(self._clock.monotonic(), node_id)
                await asyncio.sleep(pause)
        await self.write_ready(node_id, description, addr)
        self._note_stop(node_id)

    def _note_stop(self, node_id: str) -> None:
        """If a node has announced that its daemon stops, wait longer for it."""
        node = self._store.view().get(api.Node, node_id)
        if node is not None and is_stopping(node.description) and node_id in self.table:
            self.table.expect_restart(node_id, self._clock.monotonic())

    async def write_ready(
        self, node_id: str, description: api.NodeDescription | None, addr: str
    ) -> None:
        """Write READY, description and address; returns when they are committed."""
        self._marks.pop(node_id, None)
        self._excused.discard(node_id)
        await self._check_name(node_id, description or api.NodeDescription(), addr)
        await self._committer.update(lambda tx: writes.mark_ready(tx, node_id, description, addr))
        self.require_open()

    async def _check_name(self, node_id: str, description: api.NodeDescription, addr: str) -> None:
        """Refuse a host name that the node's join token does not admit.

        The reason is written to the node object before PermissionDenied is raised, so that
        operators see it, too.
        """
        node = self._store.view().get(api.Node, node_id)
        if node is None or not (reason := name_rejection(node, description)):
            return
        if await self._committer.update(lambda tx: writes.mark_refused(tx, node_id, reason, addr)):
            log.warning("node %s from %s is refused: %s", node_id, addr, reason)
            self._on_refused(node, description.hostname, addr)
        raise PermissionDenied(reason + GIVE_UP)

    def disconnect_node(self, node_id: str) -> None:
        """End the session of a node that was told to connect to another manager."""
        self._mark_lost(node_id, writes.DISCONNECTED, writes.FINDING_MANAGER)

    # Timers ------------------------------------------------------------------------

    def tick(self, now: float) -> None:
        """Mark silent nodes as down, and give up the tasks of nodes that were down for a day.

        `now` in monotonic seconds. `flush` writes the results later.
        """
        for node_id in self.table.expired(now):
            if node_id in self._registering:
                self.table.extend(node_id, now)
                continue
            node = self._store.view().get(api.Node, node_id)
            text = writes.HEARTBEAT_FAILURE
            if node is not None and node.status.state == writes.UNKNOWN:
                text = writes.UNKNOWN_HEARTBEAT_FAILURE
            log.info("node %s: %s", node_id, text)
            self._mark_lost(node_id, writes.DOWN, text)
        for node_id in self.table.orphaned(now):
            log.info("node %s has been down for a day, giving up its tasks", node_id)
            self._orphans[node_id] = None
            self._pending.set()
        REGISTERED.set(len(self.table))

    def _mark_lost(self, node_id: str, state: api.NodeStatus.State, text: str) -> None:
        self.table.remove(node_id)
        if self._store.view().get(api.Node, node_id) is not None:
            self.table.add_down(node_id, self._clock.monotonic())
            if not self._marks:
                self._marked_at = self._clock.monotonic()
            self._marks[node_id] = (state, text)
            self._pending.set()
        self.hub.wake_node(node_id)

    async def watch_timers(self) -> None:
        """Call `tick` until cancelled, as often as the deadlines require."""
        while True:
            now = self._clock.monotonic()
            self.tick(now)
            deadline = self.table.next_deadline()
            wait = TICK_SECONDS_MAX if deadline is None else deadline - now
            await asyncio.sleep(min(TICK_SECONDS_MAX, max(TICK_SECONDS_MIN, wait)))

    async def wait_to_send(self) -> None:
        """Wait until a node of a very large swarm may be sent tasks. Then call `note_sent`.

        If thousands of nodes started tasks at once, their reports would delay the heartbeats so
        much that all sessions end.
        """
        async with self._sending:
            await asyncio.sleep(0 if self.closed else self._send_at - self._clock.monotonic())

    def note_sent(self, tasks: int) -> None:
        """Delay the next node until the reports on this many new or changed tasks are handled."""
        self._send_at = self._clock.monotonic() + tasks * TASK_SECONDS

    # Queues ------------------------------------------------------------------------

    def admit_updates(self, node_id: str, count: int) -> None:
        """Count status updates that a node sends. Raises ResourceExhausted if they are too many."""
        if count > budgets.UPDATES_PER_CALL_MAX:
            raise ResourceExhausted(f"more than {budgets.UPDATES_PER_CALL_MAX} updates in one call")
        if not self._updates.take(self._clock.monotonic(), node_id, max(count, 1)):
            raise ResourceExhausted("too many updates from this node")

    def queue_statuses(self, reports: Iterable[tuple[str, api.TaskStatus]]) -> None:
        """Queue reports on tasks; `flush` writes them to the store.

        A later report on a task replaces an earlier one, unless the state would go back: reports
        that pass through different managers can overtake each other.
        """
        for task_id, status in reports:
            held = self._statuses.get(task_id)
            if held is None or held.state <= status.state:
                self._statuses[task_id] = status
        if self._statuses:
            self._pending.set()
        if len(self._statuses) >= self._held + REPORTS_MAX:
            self._full.set()

    def queue_unpublished(self, node_id: str, volume_ids: Iterable[str]) -> None:
        """Queue reports that a node has released CSI volumes; `flush` writes them to the store."""
        for volume_id in volume_ids:
            self._unpublished[volume_id, node_id] = None
        if self._unpublished:
            self._pending.set()

    async def watch_queues(self) -> None:
        """Write queued reports until cancelled."""
        loop = asyncio.get_running_loop()
        while True:
            written_at = loop.time()
            await self._pending.wait()
            pause = until_next_write(written_at, self._task_changed_at, loop.time())
            # The limit of a node is meant for writes at the usual intervals.
            await until(self._full, FLUSH_SECONDS if self._held else pause)
            try:
                await self.flush()
            except SwarmError as error:
                # What was not written is queued again. After a loss of leadership, this loop is
                # cancelled before it tries again.
                log.warning("could not write node and task reports: %s", error)
                await asyncio.sleep(RETRY_SECONDS)

    async def flush(self) -> None:
        """Write queued reports to the store, and mark nodes that fell silent as down.

        What cannot be written stays queued.
        """
        self._pending.clear()
        self._full.clear()
        try:
            await self._flush_marks()
            await self._flush_statuses()
            await self._flush_unpublished()
            await self._flush_orphans()
        except SwarmError:
            self._pending.set()
            raise

    async def _confirm_marks(self) -> None:
        """Wait for a quorum, and drop the queued DOWN marks if that was out of reach.

        To a leader that is cut off, all nodes are silent. Its marks would be committed after the
        outage, and end sound tasks. A node is excused only once, so that a slow leader acts too.
        """
        await self._committer.update(lambda tx: None)  # leaves nothing in the log
        now = self._clock.monotonic()
        down = {
            id for id, (state, _) in self._marks.items() if state == writes.DOWN
        } - self._excused
        if down and now > self._marked_at + QUORUM_SECONDS_MAX:
            log.info("the other managers were out of reach: silent nodes get more time")
            self._excused |= down
            self._marks = {id: mark for id, mark in self._marks.items() if id not in down}
            self.table.excuse(sorted(down), now)

    async def _flush_marks(self) -> None:
        if self._marks:
            await self._confirm_marks()
        batched = list(writes.node_batches(self._store.view(), list(self._marks)))
        written = {node_id for batch in batched for node_id in batch}
        self._marks = {id: mark for id, mark in self._marks.items() if id in written}
        for batch in batched:
            marks = {id: self._marks[id] for id in batch if id in self._marks}
            await self._committer.update(self._mark(marks))
            for node_id, mark in marks.items():
                if self._marks.get(node_id) == mark:
                    del self._marks[node_id]

    def _mark(
        self, marks: dict[str, tuple[api.NodeStatus.State, str]]
    ) -> Callable[[Transaction], None]:
        def change(tx: Transaction) -> None:
            for node_id, (state, text) in marks.items():
                # The node may have come back since. Then READY was written or soon will be.
                if node_id not in self.table and node_id not in self._registering:
                    writes.mark_nodes(tx, (node_id,), state, text)

        return change

    async def _flush_statuses(self) -> None:
        statuses, self._statuses = self._statuses, {}
        view = self._store.view()
        fresh, left = self._split_by_rate_limit(statuses)
        self._held = len(left)
        batched = list(writes.task_batches(view, fresh, lambda id: statuses[id].ByteSize()))
        try:
            while batched:
                reports = [(id, statuses[id]) for id in batched[0]]
                for created_at in await self._committer.update(self._report(reports)):
                    _start_seconds.observe(max(0.0, self._clock.now() - created_at))
                batched.pop(0)
        finally:
            left += [id for batch in batched for id in batch]
            if left:
                newer, self._statuses = self._statuses, {id: statuses[id] for id in left}
                self.queue_statuses(newer.items())
                self._pending.set()

    def _split_by_rate_limit(
        self, statuses: dict[str, api.TaskStatus]
    ) -> tuple[list[str], list[str]]:
        """Return the ids of tasks whose reports can be written now, and of those that must wait.

        Reports wait while their node has used up its limit of bytes, or its share of one write.
        """
        view, now = self._store.view(), self._clock.monotonic()
        fresh: list[str] = []
        waiting: list[str] = []
        spent: set[str] = set()  # nodes at either limit
        weights: Counter[str] = Counter()
        for task_id, status in statuses.items():
            task = view.get(api.Task, task_id)
            if task is None:
                continue
            if task.node_id in spent:
                waiting.append(task_id)
            elif writes.has_new_information(task, status):
                if self._bytes.take(now, task.node_id, task.ByteSize() + status.ByteSize()):
                    fresh.append(task_id)
                    weights[task.node_id] += (
                        1 + len(status.port_status.ports) // budgets.PORTS_PER_REPORT
                    )
                    if weights[task.node_id] >= budgets.REPORTS_PER_WRITE_MAX:
                        spent.add(task.node_id)
                else:
                    spent.add(task.node_id)
                    waiting.append(task_id)
        return fresh, waiting

    def _report(
        self, reports: list[tuple[str, api.TaskStatus]]
    ) -> Callable[[Transaction], list[float]]:
        return lambda tx: writes.set_statuses(tx, reports, self._leader_id, self._clock.now())

    async def _flush_unpublished(self) -> None:
        sized = [(pair, 0) for pair in self._unpublished]
        for pairs in list(batched(sized)):
            await self._committer.update(self._unpublish(pairs))
            for pair in pairs:
                self._unpublished.pop(pair, None)

    def _unpublish(self, pairs: list[tuple[str, str]]) -> Callable[[Transaction], None]:
        return lambda tx: writes.mark_unpublished(tx, pairs)

    async def _flush_orphans(self) -> None:
        for node_id in list(self._orphans):
            if node_id not in self.table:
                view = self._store.view()
                tasks = [t.id for t in view.by(api.Task, "node", node_id) if writes.may_progress(t)]
                for batch in list(writes.task_batches(view, tasks, lambda _: 0)):
                    await self._committer.update(self._orphan(batch))
            self._orphans.pop(node_id, None)

    def _orphan(self, task_ids: list[str]) -> Callable[[Transaction], None]:
        return lambda tx: writes.orphan_tasks(tx, task_ids)
