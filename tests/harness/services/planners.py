"""Helpers for tests of planners, the control loops that compute changes of the store."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from typing import TypeVar

from msgspec.structs import replace

from swarmd.base.entropy import SeededEntropy, new_id
from swarmd.cluster.planning import Key, Plan, PlanContext, Planner, check_ownership, make
from swarmd.cluster.store import Object, Store, Transaction

T = TypeVar("T")


class StoreCommitter:
    """Commits changes without Raft, `delay` seconds after each request.

    `entries` has the events of each change that had an effect.
    """

    def __init__(self, store: Store, delay: float = 0.001) -> None:
        self.store = store
        self.delay = delay
        self.version = 10
        self.errors: list[Exception] = []  # raised before the next calls, one per call
        self.entries: list[list[str]] = []

    async def update(self, change: Callable[[Transaction], T]) -> T:
        """Wait, run the change on the newest state, and commit it."""
        await asyncio.sleep(self.delay)
        if self.errors:
            raise self.errors.pop(0)
        return self.now(change)

    def now(self, change: Callable[[Transaction], T]) -> T:
        """Run and commit a change immediately, as another writer would."""
        self.version += 1
        tx = self.store.begin(self.version, float(self.version))
        result = change(tx)
        if tx.actions:
            self.entries.append([f"{event.action.name} {event.object.id}" for event in tx.events])
            self.store.commit(tx, self.version + 1)
        return result


def a_context(
    now: float = 1_700_000_000.0, seed: int = 1, memo: object | None = None
) -> PlanContext:
    """Return a planner's inputs besides the store: the time, a source of ids, and `memo`.

    `memo` is what the planner has kept from its last plan for the same key.
    """
    entropy = SeededEntropy(seed)
    return PlanContext(now, partial(new_id, entropy), memo, entropy.token, uptime=now)


def store_of(*objects: Object) -> Store:
    """Return a store with these objects. It detects objects that are edited in place."""
    store = Store(strict=True)
    tx = store.begin(5, 1000.0)
    for obj in objects:
        tx.create(obj)
    store.commit(tx, 6)
    return store


def plan_twice(planner: Planner, store: Store, key: Key, context: PlanContext) -> Plan:
    """Let a planner compute the changes for `key` twice, and return them.

    Fails if the two results differ, or if they write fields that the planner does not own.
    """
    seeded = replace(context)
    first = planner.plan(store.view(), key, seeded)
    again = planner.plan(store.view(), key, replace(a_context(context.now), memo=context.memo))
    assert first == again, "planning twice on the same view gave two plans"
    check_ownership(planner, first, store.view())
    store.verify()
    return first


def carry_out(store: Store, plan: Plan, version: int = 50) -> None:
    """Commit the changes of a plan to the store. Changed objects get this `version`."""
    tx = store.begin(version, 2000.0)
    make(plan.changes, tx)
    store.commit(tx, version + 1)


def settle(planner: Planner, store: Store, now: float, rounds_max: int = 10) -> list[Plan]:
    """Run a planner until it has nothing left to change. Returns the plans with changes.

    Fails when that takes more than `rounds_max` rounds.
    """
    memos: dict[Key, object | None] = {}
    acted: list[Plan] = []
    for number in range(rounds_max):
        changed = False
        for key in list(planner.all_keys(store.view())):
            plan = plan_twice(planner, store, key, a_context(now, memo=memos.get(key)))
            memos[key] = plan.memo
            if plan.changes:
                carry_out(store, plan, 100 + number)
                acted.append(plan)
                changed = True
        if not changed:
            return acted
    raise AssertionError(f"{planner.name} is not at rest after {rounds_max} rounds")
