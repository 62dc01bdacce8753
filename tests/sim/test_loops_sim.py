"""S3: random control loops on the real `Reconciler`, with objects whose fault never ends."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Iterable

import pytest

from swarmd import api
from swarmd.base.aio import Tasks
from swarmd.base.entropy import SeededEntropy
from swarmd.base.errors import Unavailable
from swarmd.cluster.planning import (
    Effect,
    Key,
    Plan,
    PlanContext,
    Planner,
    Update,
    make_where_possible,
)
from swarmd.cluster.store import Event, Store, View, edit
from swarmd.manager.leader import reconciler
from tests.harness.raft.checks import Broken, first_failure
from tests.harness.services.planners import StoreCommitter
from tests.harness.virtual import LoopClock, run_virtual

SEEDS = 20
ROUNDS = 4
FAULTS = ("conflicts", "raises", "sleeps", "hangs", "fails")
BURST_SECONDS = 0.1
COMMIT_SECONDS = 0.01
BOUND_SECONDS = BURST_SECONDS + 3 * COMMIT_SECONDS


class Call(Effect, frozen=True):
    hangs: bool


async def call(effect: Call) -> None:
    if effect.hangs:
        await asyncio.Event().wait()
    raise Unavailable("no response")


class Echo(Planner):
    """Copies the message of each of its nodes to the address. Ids are "loop/key/number/fault"."""

    owns = {"Node.status"}
    burst_seconds = BURST_SECONDS

    def __init__(self, name: str, rng: random.Random, committer: StoreCommitter) -> None:
        self.name, self._committer = name, committer
        self.quiet_seconds = rng.choice((0, BURST_SECONDS / 2))
        faults = rng.choices(("", *rng.sample(FAULTS, 2)), k=rng.randint(1, 20))
        if rng.random() < 0.1:  # this loop is stuck altogether
            faults = ["hangs"] * (reconciler.PLANS_IN_FLIGHT_MAX + 1)
        self.ids = {str(key): [f"{name}/{key}/0/{one}"] for key, one in enumerate(faults)}
        if "" in faults:  # one plan for several objects, as the scheduler makes
            self.ids["both"] = [f"{name}/both/0/conflicts", f"{name}/both/1/"]

    def all_keys(self, view: View) -> Iterable[Key]:
        return self.ids

    def keys_for(self, event: Event, view: View) -> Iterable[Key]:
        name, key, *_ = event.object.id.split("/")
        return [key] if name == self.name else []

    def plan(self, view: View, key: Key, context: PlanContext) -> Plan:
        first = self.ids[key][0]
        match error := first.rpartition("/")[2]:
            case "raises":
                raise ValueError(first)
            case "sleeps":
                return Plan(wake_at=context.now + 3600)
            case "hangs" | "fails":
                return Plan(effects=(Call(error == "hangs"),))
            case "conflicts":
                asyncio.get_running_loop().call_soon(touch, self._committer, first)
        drafts = [edit(node(view, id)) for id in self.ids[key] if not is_done(view, id)]
        for draft in drafts:
            draft.status.addr = draft.status.message
        return Plan(tuple(map(Update, drafts)))


def node(view: View, id: str) -> api.Node:
    found = view.get(api.Node, id)
    assert found is not None
    return found


def is_done(view: View, id: str) -> bool:
    status = node(view, id).status
    return status.addr == status.message


def touch(committer: StoreCommitter, id: str) -> None:
    draft = edit(node(committer.store.view(), id))
    draft.status.message = str(committer.version)
    committer.now(lambda tx: tx.update(draft))


async def scenario(seed: int) -> list[str]:
    """Keep changing nodes. Return the first ones without a fault that were not done in time."""
    rng, store = random.Random(seed), Store()
    committer = StoreCommitter(store, COMMIT_SECONDS)
    loops = [Echo(name, rng, committer) for name in "abcd"]
    ids = [id for loop in loops for ids in loop.ids.values() for id in ids]
    committer.now(lambda tx: [tx.create(api.Node(id=id)) for id in ids])
    runner = reconciler.Reconciler(
        loops, store, committer, LoopClock(), SeededEntropy(seed), {Call: call}
    )
    async with Tasks() as tasks:
        tasks.spawn(runner.run(asyncio.Event()), "reconciler")
        for _ in range(ROUNDS):
            await asyncio.sleep(rng.random())
            for id in rng.sample(ids, len(ids) // 2):
                touch(committer, id)
            # Objects of one plan share its pause after a conflict.
            for shared, seconds in (
                (False, BOUND_SECONDS),
                (True, reconciler.AFTER_CONFLICT.cap_seconds),
            ):
                await asyncio.sleep(seconds)
                owed = [id for id in ids if id.endswith("/") and ("both" in id) == shared]
                if late := [id for id in owed if not is_done(store.view(), id)]:
                    return late
    return []


def run_seed(seed: int) -> None:
    if late := run_virtual(scenario(seed)):
        raise Broken(f"seed {seed}: S3: {late} are held up")


@pytest.mark.parametrize("seed", range(SEEDS))
def test_an_error_with_one_object_holds_up_no_other(seed):
    run_seed(seed)


def pause_all_keys(self, queue, key, entry, *rule, back_off=reconciler.Reconciler._back_off):
    for other in queue.planner.ids:
        back_off(self, queue, other, queue.entry(other), *rule)


def share_the_limit(self, queue, tasks, plan_due=reconciler.Reconciler._plan_due):
    if sum(one.in_flight for one in self._queues) >= reconciler.PLANS_IN_FLIGHT_MAX:
        queue.due = self._now() + 1
    plan_due(self, queue, tasks)


def all_or_nothing(changes, tx):
    if refused := make_where_possible(changes, tx):
        raise refused[0]
    return []


PLANTED = {
    "PLANS_IN_FLIGHT_MAX": 1,
    "Reconciler._back_off": pause_all_keys,
    "Reconciler._plan_due": share_the_limit,
    "make_where_possible": all_or_nothing,
}


@pytest.mark.parametrize("name", PLANTED)
def test_a_planted_fault_is_found(name, monkeypatch):
    monkeypatch.setattr(f"{reconciler.__name__}.{name}", PLANTED[name])
    assert ": S3: " in first_failure(run_seed, range(SEEDS))
