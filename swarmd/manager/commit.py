"""Group commit: merges the writes of many callers into one log entry at a time.

`Committer` is the only way to write to the store. Callers queue a synchronous change. While one
entry is being committed, new changes wait. When it is applied, the waiting changes run in one
transaction, in order of arrival and up to its limits, and become the next entry: one proposal and
one fsync for all callers. With only one entry in flight, every change is checked against the state
after the previous entry, and its version stamp is the commit index of that moment.

Control loops may want thousands of changes in a row. They have a queue of their own, and each entry
has room for both queues, so that neither waits until the other is empty.

See docs/reference/protocol.md#store-rules.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from typing import Any, TypeVar

from msgspec import Struct, field

from swarmd import api
from swarmd.base import metrics
from swarmd.base.clock import Clock
from swarmd.base.errors import Conflict, NotLeader, SwarmError, invariant
from swarmd.base.limits import BATCH_BYTES_MAX, CHANGES_PER_ENTRY_MAX, ENTRY_BYTES_MAX
from swarmd.cluster.store import Store, Transaction
from swarmd.manager.raft.node import (
    Confirmation,
    Proposal,
    RaftNode,
    RequestTooLarge,
    encode_action,
)

T = TypeVar("T")

# Maximum size in bytes of the request number, which precedes the actions of an entry.
_ENTRY_FRAME_BYTES = 16

# Maximum seconds to wait for more callers before an entry is begun. The wait normally depends on
# how long the last entry took, so this limit matters only on slow disks.
GATHER_SECONDS_MAX = 0.02
# Seconds after which no further change is added to a transaction; the others wait for the next
# entry. Changes that are refused take time, too, but never fill an entry.
TRANSACTION_SECONDS_MAX = 0.015

_changes = metrics.counter("commit_changes", "Changes combined into Raft log entries")
_entries = metrics.counter("commit_entries", "Raft log entries proposed")
_entry_seconds = metrics.stock_histogram(
    "swarm_raft_transaction_latency_seconds", "Time from the proposal of an entry to its commit"
)
_batch_seconds = metrics.stock_histogram(
    "swarm_store_write_tx_latency_seconds", "Time of one write transaction, its entries included"
)
_loop_seconds = metrics.stock_histogram(
    "swarm_store_batch_latency_seconds", "Time of a write transaction with changes of control loops"
)


class _Call(Struct):
    """One caller's change, and its result or error."""

    change: Callable[[Transaction], Any]
    response: asyncio.Future[Any]
    of_loop: bool
    result: Any = None
    error: Exception | None = None

    def settle(self) -> None:
        """Give the caller its result or error, unless the caller was cancelled."""
        if self.response.done():
            return
        if self.error is not None:
            self.response.set_exception(self.error)
        else:
            self.response.set_result(self.result)

    def fail(self, error: Exception) -> None:
        """Give the caller `error`, because the entry was not committed."""
        if not self.response.done():
            self.response.set_exception(error)


class _Batch(Struct):
    """Changes that share one transaction.

    If they do not fit into one log entry, the actions from index `split` on form a second one.
    """

    tx: Transaction
    calls: list[_Call] = field(default_factory=list)
    encoded: list[bytes] = field(default_factory=list)  # the actions of `tx`
    size: int = _ENTRY_FRAME_BYTES
    split: int | None = None

    def fills(self, share: float) -> bool:
        """True when the batch has used a `share` (0 to 1) of a log entry's limits, or is full."""
        return (
            self.split is not None
            or self.size >= share * BATCH_BYTES_MAX
            or len(self.tx.actions) >= share * CHANGES_PER_ENTRY_MAX
        )


class LoopWrites:
    """A writer for control loops. It works like `Committer`, but uses a separate queue."""

    def __init__(self, enqueue: Callable[[Callable[[Transaction], Any], bool], Any]) -> None:
        self._enqueue = enqueue

    async def update(self, change: Callable[[Transaction], T]) -> T:
        """Run `change` as `Committer.update` does, but in the queue of the control loops."""
        result: T = await self._enqueue(change, True)
        return result


class Committer:
    """Writes changes to a store through its Raft log, many in one entry (group commit).

    It needs no task of its own. Its callers may be cancelled.
    """

    def __init__(self, store: Store, log: RaftNode, clock: Clock) -> None:
        self._store = store
        self._log = log
        self._clock = clock
        self._queue: deque[_Call] = deque()
        self._loop_queue: deque[_Call] = deque()
        self._loops_first = True
        self.for_loops = LoopWrites(self._enqueue)
        """The writer for control loops, which has a queue of its own."""
        self._batch: _Batch | None = None  # the batch that is being committed
        self._scheduled = False
        self._gathering: asyncio.TimerHandle | None = None
        # When the last entry was proposed, and the seconds until it was committed. `_expected` is
        # the number of callers that are likely to write again soon.
        self._proposed = 0.0
        self._took = 0.0
        self._begun = 0.0  # when the current batch was begun
        self._expected = 0

    async def update(self, change: Callable[[Transaction], T]) -> T:
        """Run `change` in the next entry's transaction; return its result once that is applied.

        `change` is synchronous and runs exactly once, on the newest applied state, after the
        changes queued before it. `Transaction` stamps and checks what it writes. An exception of
        `change` is raised here and undoes only its own edits. If it writes nothing, nothing is
        proposed for it, but a quorum first confirms that this member still leads.

        Raises `NotLeader` when this member does not lead, or loses leadership before the commit:
        the entry may then still be applied. Raises `RequestTooLarge` for a change that does not fit
        in one entry.
        """
        result: T = await self._enqueue(change, False)
        return result

    def _enqueue(self, change: Callable[[Transaction], Any], of_loop: bool) -> asyncio.Future[Any]:
        if not self._log.is_leader():
            raise NotLeader
        loop = asyncio.get_running_loop()
        response: asyncio.Future[Any] = loop.create_future()
        queue = self._loop_queue if of_loop else self._queue
        queue.append(_Call(change, response, of_loop))
        self._schedule(loop)
        return response

    def _schedule(self, loop: asyncio.AbstractEventLoop) -> None:
        """Let the next batch begin soon, unless one is being committed.

        If `_gather` is waiting for more callers, the batch begins as soon as all expected callers
        have queued a change.
        """
        if self._batch is not None:
            return
        if not self._scheduled:
            self._scheduled = True
            loop.call_soon(self._gather, loop, self._clock.monotonic(), 0)
        elif self._gathering is not None and len(self._queue) >= self._expected:
            self._gathering.cancel()
            self._gathering = None
            loop.call_soon(self._begin)

    def _gather(self, loop: asyncio.AbstractEventLoop, since: float, seen: int) -> None:
        """Begin a batch, or first wait for callers that are likely to queue another change soon.

        An entry costs every member far more than one more change in it. So a batch waits until as
        many changes are queued as the last entry had. Those callers need some time to receive their
        responses and to write again. The wait ends early if no change arrives for as long as the
        last entry took. It never exceeds twice that time, or `GATHER_SECONDS_MAX`.

        `since`: when the wait began, in monotonic seconds. `seen`: how many changes were queued at
        the previous call.
        """
        self._gathering = None
        queued = len(self._queue)
        left = since + min(2 * self._took, GATHER_SECONDS_MAX) - self._clock.monotonic()
        if seen < queued < self._expected and left > 0:
            pause = min(left, self._took)
            self._gathering = loop.call_later(pause, self._gather, loop, since, queued)
        else:
            self._begin()

    def _begin(self) -> None:
        self._scheduled = False
        if not self._log.is_leader():
            for queue in (self._queue, self._loop_queue):
                while queue:
                    queue.popleft().fail(NotLeader())
            return
        batch = _Batch(self._store.begin(self._log.commit_index(), self._clock.now()))
        # The queues take turns at being first, because one large change may fill an entry.
        self._loops_first = not self._loops_first
        first, second = self._queue, self._loop_queue
        if self._loops_first:
            first, second = second, first
        monotonic = self._clock.monotonic
        begun = monotonic()
        for queue, share in ((first, 0.5), (second, 1.0), (first, 1.0)):
            while queue and not batch.fills(share):
                if batch.calls and monotonic() - begun > share * TRANSACTION_SECONDS_MAX:
                    break
                call = queue.popleft()
                if not call.response.done():  # a cancelled caller changes nothing
                    _run(batch, call)
        self._batch, self._begun = batch, self._clock.monotonic()
        if batch.tx.actions:
            self._propose(batch.encoded[: batch.split], self._committed)
        else:
            self._batch = None
            self._respond_to_unwritten(batch.calls)
            self._schedule_if_queued()

    def _respond_to_unwritten(self, calls: Sequence[_Call]) -> None:
        """Answer calls that wrote nothing, once a quorum confirms that this member leads.

        Without the confirmation, a leader that was replaced would respond from old state. Where an
        entry is written, its commit is the confirmation.
        """

        def confirmed() -> None:
            for call in calls:
                call.settle()

        def failed(error: Exception) -> None:
            for call in calls:
                call.fail(error)

        try:
            self._log.confirm(Confirmation(confirmed, failed))
        except SwarmError as error:
            failed(error)

    def _propose(self, actions: Sequence[bytes], then: Callable[[int], None]) -> None:
        _entries.inc()
        self._proposed = self._clock.monotonic()
        try:
            self._log.submit(actions, Proposal(then, self._failed))
        except SwarmError as error:
            self._failed(error)

    def _committed(self, index: int) -> None:
        """Apply the committed entry `index`, and answer the callers whose changes it contains.

        Called after all earlier entries of the log were applied.
        """
        self._took = self._clock.monotonic() - self._proposed
        batch = self._batch
        invariant(batch is not None, "an entry was committed that nobody proposed")
        assert batch is not None
        if batch.split is None:
            # Answer the callers first: their tasks then run before those that watch the store.
            self._settle(batch.calls)
            self._store.commit(batch.tx, index)
            self._finish(batch.calls)
            return
        # The batch needs a second entry. Drop the transaction, and apply both entries in the way a
        # follower does. That creates the same objects with the same version stamps.
        self._store.apply(batch.tx.actions[: batch.split], index)
        *first, last = batch.calls
        batch.calls = [last]
        for call in first:
            call.settle()
        self._propose(batch.encoded[batch.split :], self._committed_rest)

    def _committed_rest(self, index: int) -> None:
        batch = self._batch
        invariant(batch is not None, "an entry was committed that nobody proposed")
        assert batch is not None
        self._store.apply(batch.tx.actions[batch.split :], index)
        self._settle(batch.calls)
        self._finish(batch.calls)

    def _failed(self, error: Exception) -> None:
        batch, self._batch = self._batch, None
        for call in batch.calls if batch is not None else ():
            call.fail(error)
        self._schedule_if_queued()

    def _finish(self, calls: Sequence[_Call]) -> None:
        self._batch = None
        self._expected = sum(not call.of_loop for call in calls) + len(self._queue)
        took = self._clock.monotonic() - self._begun
        asyncio.get_running_loop().call_soon(_count, calls, self._took, took)  # after the callers
        self._schedule_if_queued()

    def _settle(self, calls: Sequence[_Call]) -> None:
        for call in calls:
            call.settle()

    def _schedule_if_queued(self) -> None:
        if self._queue or self._loop_queue:
            self._schedule(asyncio.get_running_loop())


def _count(calls: Sequence[_Call], entry_seconds: float, batch_seconds: float) -> None:
    """Update the metrics for one committed batch."""
    _changes.inc(len(calls))
    _entry_seconds.observe(entry_seconds)
    _batch_seconds.observe(batch_seconds)
    if any(call.of_loop for call in calls):
        _loop_seconds.observe(batch_seconds)


def _run(batch: _Batch, call: _Call) -> None:
    """Run one change on the batch's transaction; if it fails, undo its edits."""
    tx = batch.tx
    before = tx.savepoint()
    begun = len(tx.actions)
    batch.calls.append(call)
    try:
        call.result = call.change(tx)
        encoded = list(map(encode_action, tx.actions[begun:]))
        size = sum(map(len, encoded))
        _split_if_full(batch, begun, size)
    except Exception as error:
        tx.rollback(before)
        call.result, call.error = None, error
    else:
        batch.encoded += encoded
        batch.size += size


def _split_if_full(batch: _Batch, begun: int, size: int) -> None:
    """If a change does not fit into the batch's first log entry, put it into a second one.

    `begun`: index of the change's first action in the transaction; `size`: the change in bytes.
    Both entries have the version stamps of the first. That is correct only if no object is in both;
    otherwise this raises `Conflict`, as for a change that came too late.
    """
    if size + _ENTRY_FRAME_BYTES > ENTRY_BYTES_MAX:
        raise RequestTooLarge
    if batch.size + size <= ENTRY_BYTES_MAX:
        return
    touched = {_object_id(action) for action in batch.tx.actions[:begun]}
    if any(_object_id(action) in touched for action in batch.tx.actions[begun:]):
        raise Conflict
    batch.split = begun


def _object_id(action: api.StoreAction) -> str:
    obj: Any = getattr(action, action.WhichOneof("target") or "")
    return str(obj.id)
