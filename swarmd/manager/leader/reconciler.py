"""Runs all control loops: watches the store, plans, commits, retries.

What planners can rely on: Each key is planned on a current view, and nothing else runs meanwhile. A
key is not planned while its last plan is being carried out. A change is left out if its object has
changed since, and the key is planned again. Many events in a short time lead to one plan. An error
delays only its own key, but a broken invariant ends everything. Keys are planned in the order in
which they became dirty.

Planners do not hold each other up: each plans only a few keys in a row, and has its own limits of
plans in progress and of changes per second. Timers use the monotonic clock, so that nothing is
delayed when the wall clock is set back.

Start reading at `Reconciler.run`; `_PlannerQueue` has the state of one planner.
"""

from __future__ import annotations

import asyncio
import logging
from collections import OrderedDict, deque
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from heapq import heapify, heappop, heappush
from itertools import count
from typing import Any, TypeAlias

from msgspec import Struct

from swarmd import api
from swarmd.base import metrics
from swarmd.base.aio import Tasks, until
from swarmd.base.backoff import Backoff
from swarmd.base.clock import Clock
from swarmd.base.entropy import Entropy, new_id
from swarmd.base.errors import (
    AlreadyExists,
    Conflict,
    InvariantViolation,
    NotFound,
    NotLeader,
    SwarmError,
    invariant,
)
from swarmd.base.limits import WATCH_EVENTS_MAX
from swarmd.base.ratelimit import TokenBucket
from swarmd.cluster.planning import (
    CHANGES_PER_PLAN_MAX,
    Change,
    Effect,
    Key,
    Plan,
    PlanContext,
    Planner,
    check_ownership,
    make_where_possible,
    raise_failure,
    size_of,
)
from swarmd.cluster.store import Batch, Store, View
from swarmd.manager.batches import batched
from swarmd.manager.interfaces import StoreWriter

log = logging.getLogger(__name__)

EffectHandler: TypeAlias = Callable[[Any], Awaitable[None]]

# Maximum plans of one planner that are being carried out. At the limit its other keys wait.
PLANS_IN_FLIGHT_MAX = 256
# Maximum keys that one planner plans before the other planners and tasks of the loop have a turn.
KEYS_PER_ITERATION_MAX = 16
# Changes that one planner makes at once, and per second after that. Each takes about 0.1 ms. gRPC
# accepts one call in several iterations of the event loop, so while planners keep it busy, only
# some 20 calls a second get through, and the heartbeats of a large swarm time out.
CHANGES_BURST, CHANGES_PER_SECOND = 6000, 1000
# If the wall clock has moved this many seconds more or less than the monotonic clock, it was set.
# Then every key that waits for a time is planned again. The clocks are compared at least every
# `CLOCK_CHECK_SECONDS`.
CLOCK_STEP_SECONDS = 1.0
CLOCK_CHECK_SECONDS = 60.0
# Minimum seconds until a planner is woken, so that a time in the past does not cause a busy loop.
WAKE_SECONDS_MIN = 0.01
# Seconds added to each requested time, so that rounding does not wake a planner too early.
WAKE_SECONDS_LATE = 0.001

RETRY = Backoff(base_seconds=0.1, cap_seconds=30.0)
# After a conflict the other writer has already finished, so the pauses are short.
AFTER_CONFLICT = Backoff(base_seconds=0.01, cap_seconds=1.0)
# A control loop counts as failing after this many unexpected exceptions in a row for one key.
FAILING_AFTER = 3

_plans = metrics.counter("plans_total", "Plans that changed something.", "planner")
_failures = metrics.counter("plan_failures_total", "Plans that failed.", "planner")
_failing = metrics.gauge("control_loop_failing", "1 while a control loop keeps failing.", "planner")


class _Entry(Struct):
    """The state of one key of a control loop: timer, errors, and whether a plan is in progress."""

    memo: object | None = None
    effects: tuple[Effect, ...] = ()  # of the last plan that had any
    wake_at: float | None = None  # seconds since the epoch, as the planner requested
    timer: int = 0  # number of the only valid timer; 0 if none
    not_before: float = 0.0  # loop seconds; not planned earlier after an error
    failures: int = 0
    in_flight: bool = False  # its plan is being committed or carried out
    again: bool = False  # became dirty while its plan was being executed

    @property
    def blank(self) -> bool:
        return self.memo is None and not (
            self.in_flight or self.failures or self.effects or self.timer
        )


class _PlannerQueue:
    """The "dirty" keys of one planner, which need a plan, and the state of each of its keys."""

    def __init__(self, planner: Planner) -> None:
        self.planner = planner
        self.quiet = planner.quiet_seconds
        self.burst = planner.burst_seconds
        self.entries: dict[Key, _Entry] = {}
        # In the order in which they became dirty. In a plain dict, finding the first key takes
        # longer the more keys were removed before it.
        self.dirty: OrderedDict[Key, None] = OrderedDict()
        self.exceptions: dict[Key, int] = {}  # unexpected ones in a row
        self.left_out: dict[Key, set[str]] = {}  # ids of the objects that failed in the last plan
        self.in_flight = 0  # number of plans in progress
        self.changes = TokenBucket(CHANGES_BURST, CHANGES_PER_SECOND)
        self.first = 0.0  # loop seconds: when the oldest dirty key was marked
        self.due = 0.0  # loop seconds: when the dirty keys are planned

    def mark(self, key: Key, now: float, urgent: bool) -> None:
        """Mark a key as dirty: it must be planned. If `urgent`, that happens now.

        Otherwise it happens when no key was marked for `quiet` seconds, and at the latest `burst`
        seconds after the first one.
        """
        if not self.dirty:
            self.first = now
            self.due = now if urgent else now + self.quiet
        elif urgent:
            self.due = min(self.due, now)
        elif self.due > now:  # already waiting for a pause: start that again
            self.due = min(now + self.quiet, self.first + self.burst)
        self.dirty.setdefault(key, None)

    @property
    def is_failing(self) -> bool:
        """True if a key keeps raising exceptions, or an exception made its plan skip an object."""
        return bool(self.left_out) or any(n >= FAILING_AFTER for n in self.exceptions.values())

    def entry(self, key: Key) -> _Entry:
        """Return the state of a key; create it if it is missing."""
        return self.entries.setdefault(key, _Entry())

    def prune(self, key: Key) -> None:
        """Delete the state of a key if nothing in it must be remembered."""
        entry = self.entries.get(key)
        if entry is not None and entry.blank:
            del self.entries[key]


Timer: TypeAlias = tuple[float, int, _PlannerQueue, Key]


class Reconciler:
    """Runs control loops on a store until cancelled. Use one object per leadership.

    A planner is the decision part of one control loop: for a key, such as a service id, it returns
    changes of the store, and effects outside it. `effects` has the function that carries out each
    type of effect. These functions must be idempotent and limit their own time. While one runs, its
    key is not planned. With `contain_failures`, a planner may leave out an object whose planning
    raises an exception (`PlanContext.contain`). Without it, as in simulations, the plan fails.
    """

    def __init__(
        self,
        planners: Sequence[Planner],
        store: Store,
        committer: StoreWriter,
        clock: Clock,
        entropy: Entropy,
        effects: Mapping[type[Effect], EffectHandler] | None = None,
        *,
        contain_failures: bool = False,
    ) -> None:
        self._contain_failures = contain_failures
        names = [planner.name for planner in planners]
        invariant(len(set(names)) == len(names), f"two planners share a name: {names}")
        self._queues = [_PlannerQueue(planner) for planner in planners]
        self._running: list[_PlannerQueue] = []  # those of `_queues` whose planners have started
        self._store = store
        self._committer = committer
        self._clock = clock
        self._entropy = entropy
        self._effects = dict(effects or {})
        self._batches: deque[Batch] = deque()
        self._queued = 0  # events in `_batches`
        self._lost = False  # events were dropped: plan everything
        self._timers: list[Timer] = []  # loop seconds
        self._numbers = count(1)
        self._ahead = 0.0  # seconds the wall clock is ahead of the loop's
        self._wakeup = asyncio.Event()

    def failing(self) -> list[str]:
        """Return the names of the control loops that keep failing with unexpected exceptions."""
        return [queue.planner.name for queue in self._running if queue.is_failing]

    def replan(self, name: str, key: Key | None = None) -> None:
        """After a change outside the store, let the planner `name` plan `key` again.

        If `key` is None, it plans all its keys. Raises `InvariantViolation` for an unknown `name`.
        """
        queue = next((queue for queue in self._queues if queue.planner.name == name), None)
        if queue is None:
            raise InvariantViolation(f"there is no planner {name}")
        if key is None:
            self._mark_all(queue)
        else:
            queue.mark(key, self._now(), urgent=False)
        self._wakeup.set()

    async def run(self, ready: asyncio.Event) -> None:
        """Plan until cancelled; set `ready` after everything was planned once.

        Raises an exception group with `InvariantViolation` when an invariant is broken.
        """
        unsubscribe = self._store.subscribe(self._on_events)
        self._ahead = self._clock.now() - self._now()
        for queue in self._queues:
            _failing.labels(queue.planner.name).set_function(partial(getattr, queue, "is_failing"))
        try:
            async with Tasks() as tasks:
                await self._start(tasks)
                while True:
                    for queue in self._queues:
                        if queue.dirty:
                            self._plan_due(queue, tasks)
                    if self._pause() > 0:
                        ready.set()
                    await self._wait_for_work()
                    self._take_batches()
                    self._take_timers()
        finally:
            unsubscribe()
            self._running.clear()
            for queue in self._queues:
                _failing.labels(queue.planner.name).set_function(lambda: 0)

    async def _start(self, tasks: Tasks) -> None:
        """Start one planner after another.

        The first plans read all objects. After each one, the runner pauses for as long as the plan
        took, so that a new leader answers calls soon.
        """
        for queue in self._queues:
            begun = self._now()
            self._take_batches()
            self._running.append(queue)
            self._mark_all(queue, urgent=True)
            self._plan_due(queue, tasks)
            await asyncio.sleep(self._now() - begun)
        self._take_batches()

    def _now(self) -> float:
        return asyncio.get_running_loop().time()

    def _on_events(self, batch: Batch) -> None:
        """Queue a batch of store events. Called by the store."""
        self._queued += len(batch.events)
        if batch.restored or self._queued > WATCH_EVENTS_MAX:
            self._lost = True
            self._batches.clear()
            self._queued = 0
        elif not self._lost:
            self._batches.append(batch)
        self._wakeup.set()

    def _take_batches(self) -> None:
        if self._lost:
            self._lost, self._queued = False, 0
            self._batches.clear()
            for queue in self._running:
                self._mark_all(queue)
        view, now = self._store.view(), self._now()
        while self._batches:
            batch = self._batches.popleft()
            only_tasks = batch.kinds == {api.Task}
            for queue in self._running:
                if queue.planner.sees_tasks or not only_tasks:
                    self._mark_for(queue, batch, view, now)
        self._queued = 0

    def _mark_for(self, queue: _PlannerQueue, batch: Batch, view: View, now: float) -> None:
        try:
            keys_for = queue.planner.keys_for
            for key in {key: None for event in batch.events for key in keys_for(event, view)}:
                queue.mark(key, now, urgent=False)
        except InvariantViolation:
            raise
        except Exception:
            # The events would have named the keys to plan. Without them, plan all keys.
            self._note_failure(queue, "keys_for")
            self._mark_all(queue)

    def _mark_all(self, queue: _PlannerQueue, urgent: bool = False) -> None:
        now = self._now()
        for key in queue.planner.all_keys(self._store.view()):
            queue.mark(key, now, urgent)
        for key in queue.entries:  # deleted keys may still have timers or memos
            queue.mark(key, now, urgent)

    def _take_timers(self) -> None:
        now = self._now()
        ahead = self._clock.now() - now
        if abs(ahead - self._ahead) > CLOCK_STEP_SECONDS:
            self._ahead = ahead
            for queue in self._queues:
                for key, entry in queue.entries.items():
                    if entry.wake_at is not None:
                        entry.wake_at, entry.timer = None, 0
                        queue.mark(key, now, urgent=True)
        while self._timers and self._timers[0][0] <= now:
            timer = heappop(self._timers)
            if self._is_live(timer):
                _, _, queue, key = timer
                entry = queue.entry(key)
                entry.wake_at, entry.timer = None, 0
                queue.mark(key, now, urgent=True)

    async def _wait_for_work(self) -> None:
        """Wait for something to do: an event, a finished plan, or the next timer."""
        pause = self._pause()
        if pause > 0:
            await until(self._wakeup, pause)
        else:
            await asyncio.sleep(0)
        self._wakeup.clear()

    def _pause(self) -> float:
        now = self._now()
        pauses = [CLOCK_CHECK_SECONDS]
        pauses += [
            queue.due - now
            for queue in self._queues
            if queue.dirty and queue.in_flight < PLANS_IN_FLIGHT_MAX
        ]
        if self._timers:
            pauses.append(self._timers[0][0] - now)
        return min(pauses)

    def _plan_due(self, queue: _PlannerQueue, tasks: Tasks) -> None:
        """Plan a few of a planner's waiting keys; then it is the turn of the next planner."""
        now = self._now()
        if queue.due > now:
            return
        for _ in range(min(len(queue.dirty), KEYS_PER_ITERATION_MAX)):
            if queue.in_flight >= PLANS_IN_FLIGHT_MAX:
                return  # the end of a plan wakes us
            if wait := queue.changes.wait_seconds(now):
                queue.due = now + wait + WAKE_SECONDS_LATE
                return
            key, _ = queue.dirty.popitem(last=False)
            entry = queue.entry(key)
            if entry.in_flight:
                entry.again = True  # marked again when its plan ends
            elif entry.not_before <= now:  # otherwise its timer marks it again
                self._plan(queue, key, entry, tasks)

    def _plan(self, queue: _PlannerQueue, key: Key, entry: _Entry, tasks: Tasks) -> None:
        known, left_out = queue.left_out.pop(key, set()), set[str]()

        def on_failure(subject: str, error: Exception) -> None:
            if subject not in known and subject not in left_out:  # each plan would log it again
                self._note_failure(queue, subject)
            left_out.add(subject)
            queue.left_out[key] = left_out

        context = PlanContext(
            now=self._clock.now(),
            new_id=partial(new_id, self._entropy),
            memo=entry.memo,
            token=self._entropy.token,
            uptime=self._now(),
            on_failure=on_failure if self._contain_failures else raise_failure,
        )
        try:
            view = self._store.view()
            plan = queue.planner.plan(view, key, context)
            if view.strict:
                check_ownership(queue.planner, plan, view)
        except InvariantViolation:
            raise
        except Exception:
            self._note_failure(queue, key)
            queue.exceptions[key] = queue.exceptions.get(key, 0) + 1
            self._back_off(queue, key, entry)
            return
        if not plan.acts:
            queue.exceptions.pop(key, None)
            entry.failures, entry.effects = 0, ()
            self._settle(queue, key, entry, plan)
            return
        if plan.reason:
            log.debug("%s %s: %s", queue.planner.name, key, plan.reason)
        queue.changes.take(self._now(), amount=len(plan.changes))
        entry.in_flight = True
        entry.again = len(plan.changes) == CHANGES_PER_PLAN_MAX  # there may be more to do
        queue.in_flight += 1
        tasks.spawn(self._execute(queue, key, entry, plan), f"{queue.planner.name}-{key}")

    async def _execute(self, queue: _PlannerQueue, key: Key, entry: _Entry, plan: Plan) -> None:
        """Commit a plan, then run its effects. The key is not planned meanwhile."""
        try:
            complete = await self._commit(plan.changes)
            self._settle(queue, key, entry, plan)
            if complete:
                for effect in plan.effects:
                    await self._handler_for(effect)(effect)
            else:
                entry.again = True
        except InvariantViolation:
            raise
        except (Conflict, AlreadyExists, NotFound) as error:
            log.debug("%s %s: planned again after a conflict: %s", queue.planner.name, key, error)
            self._back_off(queue, key, entry, AFTER_CONFLICT)
        except NotLeader as error:
            # Leadership is lost, so this task group will soon be cancelled. Do not retry quickly
            # until then.
            log.debug("%s %s: %s", queue.planner.name, key, error)
            self._back_off(queue, key, entry)
        except SwarmError as error:  # an expected error needs no traceback
            _failures.labels(queue.planner.name).inc()
            log.warning("planner %s on %s: %s", queue.planner.name, key, error)
            self._back_off(queue, key, entry)
        except Exception:
            self._note_failure(queue, key)
            queue.exceptions[key] = queue.exceptions.get(key, 0) + 1
            self._back_off(queue, key, entry)
        else:
            queue.exceptions.pop(key, None)
            entry.failures = 0
            _plans.labels(queue.planner.name).inc()
            if complete:
                if plan.effects and plan.effects != entry.effects:
                    entry.again = True  # something has changed: plan the next step
                entry.effects = plan.effects
        finally:
            entry.in_flight = False
            queue.in_flight -= 1
            if entry.again:
                entry.again = False
                queue.mark(key, self._now(), urgent=True)
            queue.prune(key)
            self._wakeup.set()

    async def _commit(self, changes: Sequence[Change]) -> bool:
        """Commit the changes that are still possible, in as many entries as their size requires.

        Returns False if some were left out. Raises the first error if all were.
        """
        view = self._store.view()
        refused: list[SwarmError] = []
        for batch in batched([(change, size_of(change, view)) for change in changes]):
            try:
                refused += await self._committer.update(partial(make_where_possible, batch))
            except NotLeader:
                raise
            except SwarmError as error:  # for example, one change that is too large for an entry
                refused += [error] * len(batch)
        if refused and len(refused) == len(changes):
            raise refused[0]
        return not refused

    def _handler_for(self, effect: Effect) -> EffectHandler:
        handler = self._effects.get(type(effect))
        if handler is None:
            raise InvariantViolation(f"nobody does {type(effect).__name__}")
        return handler

    def _settle(self, queue: _PlannerQueue, key: Key, entry: _Entry, plan: Plan) -> None:
        entry.memo = plan.memo
        if plan.wake_at is None:
            entry.wake_at, entry.timer = None, 0
        elif plan.wake_at != entry.wake_at:  # otherwise its timer is already running
            delay = plan.wake_at - self._clock.now() + WAKE_SECONDS_LATE
            self._arm(queue, key, entry, max(delay, WAKE_SECONDS_MIN))
            entry.wake_at = plan.wake_at
        queue.prune(key)

    def _arm(self, queue: _PlannerQueue, key: Key, entry: _Entry, delay: float) -> None:
        """Plan a key after `delay` seconds; this replaces its earlier timer."""
        entry.timer = next(self._numbers)
        heappush(self._timers, (self._now() + delay, entry.timer, queue, key))
        live = sum(len(queue.entries) for queue in self._queues)
        if len(self._timers) > 2 * live + 64:
            self._timers = [timer for timer in self._timers if self._is_live(timer)]
            heapify(self._timers)

    @staticmethod
    def _is_live(timer: Timer) -> bool:
        _, number, queue, key = timer
        entry = queue.entries.get(key)
        return entry is not None and entry.timer == number

    def _back_off(
        self, queue: _PlannerQueue, key: Key, entry: _Entry, rule: Backoff = RETRY
    ) -> None:
        delay = rule.delay(entry.failures, self._entropy)
        entry.failures += 1
        entry.not_before = self._now() + delay
        entry.wake_at = None
        self._arm(queue, key, entry, delay)

    @staticmethod
    def _note_failure(queue: _PlannerQueue, key: Key) -> None:
        _failures.labels(queue.planner.name).inc()
        log.exception("planner %s failed on %s", queue.planner.name, key)
