"""The runner of planners: each of its guarantees, in virtual time."""

from __future__ import annotations

import asyncio
import gc
import weakref
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass, field

import pytest

from swarmd import api
from swarmd.base.aio import Tasks
from swarmd.base.clock import ManualClock
from swarmd.base.entropy import SeededEntropy
from swarmd.base.errors import Conflict, InvariantViolation, NotLeader, Unavailable
from swarmd.cluster.model import schedules
from swarmd.cluster.model.transfers import TRANSFERS, Transfer
from swarmd.cluster.planning import (
    CHANGES_PER_PLAN_MAX,
    Create,
    Delete,
    Effect,
    Key,
    Plan,
    PlanContext,
    Planner,
    Together,
    Update,
)
from swarmd.cluster.store import Action, Event, Store, Transaction, View, edit
from swarmd.manager.leader.loops import control_loops
from swarmd.manager.leader.reconciler import (
    CHANGES_BURST,
    CHANGES_PER_SECOND,
    CLOCK_CHECK_SECONDS,
    Reconciler,
)
from tests.harness.manager.localstore import LocalCommitter
from tests.harness.services.planners import StoreCommitter, a_context, store_of
from tests.harness.virtual import LoopClock, VirtualLoop, run_virtual


class Notify(Effect, frozen=True):
    """An effect for tests."""

    who: str


class Scripted(Planner):
    """Plans nodes with a function, and records when each key was planned."""

    owns = {"Node", "Node.status", "Task"}

    def __init__(
        self,
        decide: Callable[[View, Key, PlanContext], Plan],
        quiet: float = 0.0,
        name: str = "test",
    ) -> None:
        self.name = name
        self.quiet_seconds = quiet
        self.decide = decide
        self.looks: list[tuple[float, Key]] = []

    def all_keys(self, view: View) -> Iterable[Key]:
        return [node.id for node in view.all(api.Node)]

    def keys_for(self, event: Event, view: View) -> Iterable[Key]:
        return [event.object.id] if isinstance(event.object, api.Node) else []

    def plan(self, view: View, key: Key, context: PlanContext) -> Plan:
        self.looks.append((round(asyncio.get_running_loop().time(), 6), key))
        return self.decide(view, key, context)


async def assert_at_rest(planner: Scripted) -> None:
    """No key is planned any more. One that waits, or whose plan is carried out, would be."""
    looks = len(planner.looks)
    await wait(120)
    assert len(planner.looks) == looks


def nothing(view: View, key: Key, context: PlanContext) -> Plan:
    return Plan()


def address(view: View, key: Key, context: PlanContext) -> Plan:
    """Return a plan that gives every node an address."""
    node = view.get(api.Node, key)
    if node is None or node.status.addr:
        return Plan()
    draft = edit(node)
    draft.status.addr = "here"
    return Plan((Update(draft),), reason="no address")


class OneKey(Planner):
    """Gives every node an address, in one plan for all nodes."""

    name = "one-key"
    owns = {"Node.status"}
    quiet_seconds = 0.0

    def all_keys(self, view: View) -> Iterable[Key]:
        return ["all"]

    def keys_for(self, event: Event, view: View) -> Iterable[Key]:
        return ["all"]

    def plan(self, view: View, key: Key, context: PlanContext) -> Plan:
        plans = [address(view, node.id, context) for node in view.all(api.Node)]
        changes = [change for plan in plans for change in plan.changes]
        return Plan(tuple(changes[:CHANGES_PER_PLAN_MAX]))


@dataclass
class Rig:
    """A store with its committer, and the runner under test."""

    store: Store
    committer: StoreCommitter
    reconciler: Reconciler
    clock: LoopClock
    notified: list[str] = field(default_factory=list)

    def put(self, *ids: str) -> None:
        """Create nodes in one entry, as another writer."""
        self.committer.now(lambda tx: [tx.create(api.Node(id=id)) for id in ids])

    def touch(self, id: str) -> None:
        """Update a node, as another writer."""

        def change(tx: Transaction) -> None:
            node = tx.get(api.Node, id)
            assert node is not None
            draft = edit(node)
            draft.status.message += "."
            tx.update(draft)

        self.committer.now(change)


def with_rig(
    planners: Sequence[Planner],
    script: Callable[[Rig], Awaitable[None]],
    nodes: Iterable[str] = (),
    delay: float = 0.001,
) -> Rig:
    """Run the reconciler until `script` ends."""

    async def main() -> Rig:
        store = store_of(*(api.Node(id=id) for id in nodes))
        committer = StoreCommitter(store, delay)
        notified: list[str] = []

        async def notify(effect: Notify) -> None:
            await asyncio.sleep(0.5)
            notified.append(effect.who)

        clock = LoopClock()
        reconciler = Reconciler(
            planners, store, committer, clock, SeededEntropy(7), {Notify: notify}
        )
        rig = Rig(store, committer, reconciler, clock, notified)
        async with Tasks() as tasks:
            ready = asyncio.Event()
            tasks.spawn(reconciler.run(ready), "reconciler")
            await ready.wait()
            await script(rig)
        return rig

    return run_virtual(main())


async def wait(seconds: float) -> None:
    await asyncio.sleep(seconds)


class TestLooking:
    def test_all_keys_are_looked_at_first_in_order_then_those_of_events(self) -> None:
        planner = Scripted(nothing)

        async def script(rig: Rig) -> None:
            assert [key for _, key in planner.looks] == ["a", "b", "c"]
            rig.touch("b")
            await wait(1)
            assert [key for _, key in planner.looks[3:]] == ["b"]
            await assert_at_rest(planner)

        with_rig([planner], script, nodes="cab")

    def test_others_get_as_much_time_as_the_first_plans_of_each_planner(self) -> None:
        def decide(view: View, key: Key, context: PlanContext) -> Plan:
            loop = asyncio.get_running_loop()
            assert isinstance(loop, VirtualLoop)
            loop.passed += 0.1  # planning takes this long
            return Plan()

        first, second = Scripted(decide, name="first"), Scripted(decide, name="second")

        async def script(rig: Rig) -> None:
            assert first.looks == [(0.0, "a"), (0.1, "b")]
            assert second.looks == [(0.4, "a"), (0.5, "b")]

        with_rig([first, second], script, nodes="ab")

    @pytest.mark.parametrize("sees_tasks", [True, False])
    def test_changes_of_tasks_are_shown_to_the_planners_that_need_them(
        self, sees_tasks: bool
    ) -> None:
        class Curious(Scripted):
            def keys_for(self, event: Event, view: View) -> Iterable[Key]:
                return [event.object.id]

        planner = Curious(nothing)
        planner.sees_tasks = sees_tasks

        async def script(rig: Rig) -> None:
            rig.committer.now(lambda tx: tx.create(api.Task(id="t")))
            await wait(1)
            rig.put("a")
            await wait(1)
            assert [key for _, key in planner.looks] == (["t", "a"] if sees_tasks else ["a"])

        with_rig([planner], script)

    def test_zero_quiet_acts_on_the_next_turn(self) -> None:
        planner = Scripted(nothing, quiet=0)

        async def script(rig: Rig) -> None:
            rig.put("a")
            await wait(0)
            await wait(0)
            await wait(0)
            assert planner.looks == [(0.0, "a")]

        with_rig([planner], script)

    def test_bursts_are_merged_until_quiet(self) -> None:
        planner = Scripted(nothing, quiet=0.05)

        async def script(rig: Rig) -> None:
            rig.put("b")
            for _ in range(4):
                await wait(0.03)
                rig.touch("b")
            rig.put("a")
            await wait(1)
            assert planner.looks == [(0.17, "b"), (0.17, "a")]

        with_rig([planner], script)

    def test_a_burst_without_pause_is_cut_after_a_second(self) -> None:
        planner = Scripted(nothing, quiet=0.05)

        async def script(rig: Rig) -> None:
            rig.put("a")
            for _ in range(60):
                await wait(0.03)
                rig.touch("a")
            await wait(1)
            assert [time for time, _ in planner.looks] == pytest.approx([1.0, 1.85], abs=0.04)

        with_rig([planner], script)

    def test_planners_have_their_own_pauses(self) -> None:
        slow, fast = Scripted(nothing, 0.5, "slow"), Scripted(nothing, 0.0, "fast")

        async def script(rig: Rig) -> None:
            rig.put("a")
            await wait(1)
            assert slow.looks == [(0.5, "a")]
            assert fast.looks == [(0.0, "a")]

        with_rig([slow, fast], script)

    def test_look_again_on_request(self) -> None:
        planner = Scripted(nothing)

        async def script(rig: Rig) -> None:
            planner.looks.clear()
            rig.reconciler.replan("test", "b")
            await wait(0.1)
            assert [key for _, key in planner.looks] == ["b"]
            rig.reconciler.replan("test")
            await wait(0.1)
            assert [key for _, key in planner.looks] == ["b", "a", "b"]
            with pytest.raises(InvariantViolation):
                rig.reconciler.replan("nobody")

        with_rig([planner], script, nodes="ab")

    def test_a_restore_has_everything_looked_at(self) -> None:
        planner = Scripted(nothing)

        async def script(rig: Rig) -> None:
            snapshot = rig.store.save()
            snapshot.nodes.add(id="c")
            planner.looks.clear()
            rig.store.restore(snapshot)
            await wait(0.1)
            assert [key for _, key in planner.looks] == ["a", "b", "c"]

        with_rig([planner], script, nodes="ab")

    def test_more_events_than_are_kept_have_everything_looked_at(
        self, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        monkeypatch.setattr("swarmd.manager.leader.reconciler.WATCH_EVENTS_MAX", 3)
        planner = Scripted(nothing)

        async def script(rig: Rig) -> None:
            planner.looks.clear()
            for _ in range(5):
                rig.touch("b")
            await wait(0.1)
            assert [key for _, key in planner.looks] == ["a", "b"]
            rig.touch("b")
            await wait(0.1)
            assert [key for _, key in planner.looks[2:]] == ["b"]

        with_rig([planner], script, nodes="ab")

    def test_many_keys_let_others_run(self) -> None:
        planner = Scripted(nothing)
        turns = 0

        async def script(rig: Rig) -> None:
            nonlocal turns
            rig.put(*(f"n{number:03}" for number in range(200)))
            while len(planner.looks) < 200:
                turns += 1
                await wait(0)

        with_rig([planner], script)
        assert turns >= 3


class TestCommitting:
    def test_plans_are_committed_and_then_at_rest(self) -> None:
        planner = Scripted(address)

        async def script(rig: Rig) -> None:
            await wait(1)
            assert [n.status.addr for n in rig.store.view().all(api.Node)] == ["here"] * 3
            assert sorted(rig.committer.entries) == [["UPDATE a"], ["UPDATE b"], ["UPDATE c"]]
            await assert_at_rest(planner)
            assert len(planner.looks) == 6  # once to act, once to check that it is done

        with_rig([planner], script, nodes="abc")

    def test_a_key_in_flight_is_not_planned(self) -> None:
        planner = Scripted(address)

        async def script(rig: Rig) -> None:
            rig.touch("a")
            await wait(0.5)
            rig.touch("a")
            await wait(0.4)
            assert len(planner.looks) == 1  # its commit takes a second
            await wait(5)
            node = rig.store.view().get(api.Node, "a")
            assert node is not None and node.status.addr == "here"
            await assert_at_rest(planner)

        with_rig([planner], script, nodes="a", delay=1.0)

    def test_creates_do_not_double(self) -> None:
        def one_task_each(view: View, key: Key, context: PlanContext) -> Plan:
            if view.by(api.Task, "node", key):
                return Plan()
            return Plan((Create(api.Task(id=context.new_id(), node_id=key)),))

        planner = Scripted(one_task_each)

        async def script(rig: Rig) -> None:
            for _ in range(5):
                rig.touch("a")
                await wait(0.2)
            await wait(3)
            assert len(rig.store.view().all(api.Task)) == 1

        with_rig([planner], script, nodes="a", delay=1.0)

    def test_changes_that_belong_together_are_made_together_or_not_at_all(self) -> None:
        def both(view: View, key: Key, context: PlanContext) -> Plan:
            node = view.get(api.Node, key)
            if node is None or node.status.addr:
                return Plan()
            draft = edit(node)
            draft.status.addr = "here"
            return Plan((Together((Create(api.Task(id=context.new_id())), Update(draft))),))

        planner = Scripted(both)

        async def script(rig: Rig) -> None:
            rig.touch("a")
            await wait(1.05)
            assert rig.store.view().all(api.Task) == []  # the first plan was outdated
            await wait(2)
            assert len(rig.store.view().all(api.Task)) == 1
            assert len([1 for entry in rig.committer.entries if "CREATE" in entry[0]]) == 1

        with_rig([planner], script, nodes="a", delay=1.0)

    def test_an_object_that_changes_all_the_time_does_not_hold_up_the_others(self) -> None:
        planner = OneKey()

        async def script(rig: Rig) -> None:
            async with asyncio.timeout(60):
                while "here" not in [n.status.addr for n in rig.store.view().all(api.Node)]:
                    rig.touch("a")
                    await wait(0.005)
            rig.put("c")
            for _ in range(400):
                rig.touch("a")
                await wait(0.005)
            assert [n.status.addr for n in rig.store.view().all(api.Node)] == ["", "here", "here"]
            await wait(2)
            assert [n.status.addr for n in rig.store.view().all(api.Node)] == ["here"] * 3
            entries = len(rig.committer.entries)
            await wait(120)
            assert len(rig.committer.entries) == entries

        with_rig([planner], script, nodes="ab", delay=0.01)

    def test_a_plan_that_is_larger_than_an_entry_is_cut(self) -> None:
        """The third node is too large for an entry. It does not delay the others."""
        planner = OneKey()

        async def main() -> None:
            store = Store(strict=True)
            tx = store.begin(5, 1000.0)
            for id, size in (("a", 700_000), ("b", 700_000), ("c", 1_600_000), ("d", 10)):
                node = api.Node(id=id)
                node.description.hostname = "x" * size
                tx.create(node)
            store.commit(tx, 6)
            committer = LocalCommitter(store, ManualClock())
            reconciler = Reconciler([planner], store, committer, LoopClock(), SeededEntropy(7))
            async with Tasks() as tasks:
                tasks.spawn(reconciler.run(asyncio.Event()), "reconciler")
                await wait(1)
            given = [node.status.addr for node in store.view().all(api.Node)]
            assert given == ["here", "here", "", "here"]

        run_virtual(main())

    def test_a_full_plan_is_followed_by_another_without_an_event(self) -> None:
        class Deaf(OneKey):
            def keys_for(self, event: Event, view: View) -> Iterable[Key]:
                return []

        async def script(rig: Rig) -> None:
            await wait(1)
            assert {node.status.addr for node in rig.store.view().all(api.Node)} == {"here"}

        nodes = [f"n{number}" for number in range(2 * CHANGES_PER_PLAN_MAX + 1)]
        with_rig([Deaf()], script, nodes=nodes)

    def test_a_delete_minds_the_version(self) -> None:
        def remove(view: View, key: Key, context: PlanContext) -> Plan:
            node = view.get(api.Node, key)
            if node is None or node.status.message == "..":
                return Plan()
            return Plan((Delete(api.Node, key, node.meta.version.index),))

        planner = Scripted(remove)

        async def script(rig: Rig) -> None:
            rig.touch("a")
            rig.touch("a")
            await wait(5)
            assert rig.store.view().get(api.Node, "a") is not None

        with_rig([planner], script, nodes="a", delay=1.0)

    def test_flights_are_limited(self, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr("swarmd.manager.leader.reconciler.PLANS_IN_FLIGHT_MAX", 2)
        planner = Scripted(address)

        async def script(rig: Rig) -> None:
            assert [key for _, key in planner.looks] == ["a", "b"]
            await wait(1.5)
            assert [key for _, key in planner.looks[2:4]] == ["c", "d"]
            await wait(5)
            assert len(rig.committer.entries) == 5

        with_rig([planner], script, nodes="edcba", delay=1.0)

    def test_a_planner_whose_plans_wait_does_not_hold_up_another(
        self, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        monkeypatch.setattr("swarmd.manager.leader.reconciler.PLANS_IN_FLIGHT_MAX", 2)
        waits = Scripted(lambda view, key, context: Plan(effects=(Notify(key),)), name="waits")
        planner = Scripted(address)

        async def script(rig: Rig) -> None:
            await wait(0.1)
            assert len(waits.looks) == 2
            assert [n.status.addr for n in rig.store.view().all(api.Node)] == ["here"] * 5

        with_rig([waits, planner], script, nodes="abcde")

    def test_a_planner_with_many_keys_does_not_hold_up_another(self) -> None:
        nodes = Scripted(nothing, name="crowd")
        planner = Scripted(address)

        async def script(rig: Rig) -> None:
            rig.put(*(f"n{number:04}" for number in range(5000)))
            while not planner.looks:
                await wait(0)
            assert len(nodes.looks) < 100

        with_rig([nodes, planner], script)


class TestFailing:
    def test_an_error_backs_one_key_off_and_others_go_on(
        self, caplog: pytest.LogCaptureFixture
    ) -> None:
        broken = True

        def sometimes(view: View, key: Key, context: PlanContext) -> Plan:
            if key == "a" and broken:
                raise ValueError("no")
            return address(view, key, context)

        planner = Scripted(sometimes)

        async def script(rig: Rig) -> None:
            nonlocal broken
            for _ in range(20):
                await wait(1)
                rig.touch("a")  # events do not shorten the pause
            looks = [time for time, key in planner.looks if key == "a"]
            assert 4 <= len(looks) <= 12
            assert [n.status.addr for n in rig.store.view().all(api.Node)] == ["", "here"]
            broken = False
            await wait(60)
            assert [n.status.addr for n in rig.store.view().all(api.Node)] == ["here", "here"]
            await assert_at_rest(planner)

        with_rig([planner], script, nodes="ab")
        assert "planner test failed on a" in caplog.text

    @pytest.mark.parametrize(
        ("error", "told"),
        [
            (NotLeader(), False),
            (Conflict(), False),
            (Unavailable("later"), True),
            (OSError("disk"), True),
        ],
    )
    def test_a_failed_commit_is_tried_again(
        self, error: Exception, told: bool, caplog: pytest.LogCaptureFixture
    ) -> None:
        planner = Scripted(address)

        async def script(rig: Rig) -> None:
            rig.committer.errors.append(error)
            await wait(5)
            node = rig.store.view().get(api.Node, "a")
            assert node is not None and node.status.addr == "here"
            await assert_at_rest(planner)

        with_rig([planner], script, nodes="a")
        assert bool(caplog.records) is told
        assert ("Traceback" in caplog.text) is isinstance(error, OSError)

    def test_an_error_in_keys_for_means_looking_everywhere(self) -> None:
        planner = Scripted(nothing)

        async def script(rig: Rig) -> None:
            planner.looks.clear()

            def fail(event: Event, view: View) -> Iterable[Key]:
                raise ValueError("no")

            planner.keys_for = fail
            rig.touch("b")
            await wait(1)
            assert [key for _, key in planner.looks] == ["a", "b"]

        with_rig([planner], script, nodes="ab")

    def test_a_broken_invariant_ends_the_run(self) -> None:
        def broken(view: View, key: Key, context: PlanContext) -> Plan:
            raise InvariantViolation("impossible")

        async def never(rig: Rig) -> None:
            await wait(1000)

        with pytest.raises(ExceptionGroup) as caught:
            with_rig([Scripted(broken)], never, nodes="a")
        assert caught.group_contains(InvariantViolation, match="impossible", depth=None)

    def test_a_plan_that_writes_a_field_of_another_loop_is_a_bug(self) -> None:
        def promote(view: View, key: Key, context: PlanContext) -> Plan:
            draft = edit(view.get(api.Node, key) or api.Node())
            draft.role = api.NodeRole.MANAGER
            return Plan((Together((Update(draft),)),))

        async def never(rig: Rig) -> None:
            await wait(1000)

        with pytest.raises(ExceptionGroup) as caught:
            with_rig([Scripted(promote)], never, nodes="a")
        text = r"test does not own \['Node.role'\]"
        assert caught.group_contains(InvariantViolation, match=text, depth=None)

    def test_an_effect_nobody_does_is_a_bug(self) -> None:
        class Unknown(Effect):
            pass

        async def never(rig: Rig) -> None:
            await wait(1000)

        with pytest.raises(ExceptionGroup) as caught:
            with_rig(
                [Scripted(lambda view, key, context: Plan(effects=(Unknown(),)))], never, nodes="a"
            )
        assert caught.group_contains(InvariantViolation, match="nobody does Unknown", depth=None)

    def test_two_planners_with_one_name_are_a_bug(self) -> None:
        async def never(rig: Rig) -> None:
            return None

        with pytest.raises(InvariantViolation, match="two planners share a name"):
            with_rig([Scripted(nothing), Scripted(nothing)], never)


class TestTimers:
    def test_a_planner_is_woken_when_it_asked(self) -> None:
        def daily(view: View, key: Key, context: PlanContext) -> Plan:
            return Plan(wake_at=context.now + 86_400)

        planner = Scripted(daily)

        async def script(rig: Rig) -> None:
            await wait(3 * 86_400 + 1)
            assert [time for time, _ in planner.looks] == pytest.approx(
                [0, 86_400, 172_800, 259_200]
            )

        with_rig([planner], script, nodes="a")

    @pytest.mark.parametrize("step", [-86_400.0, -60.0, 0.0])
    def test_a_clock_that_is_set_back_puts_nothing_off(self, step: float) -> None:
        planner = Scripted(lambda view, key, context: Plan(wake_at=context.now + 5))

        async def script(rig: Rig) -> None:
            await wait(7)
            rig.clock.start += step
            await wait(10)
            looks = [time for time, _ in planner.looks]
            assert looks == pytest.approx([0, 5, 10, 15], abs=0.1)

        with_rig([planner], script, nodes="a")

    def test_a_clock_that_is_set_forward_brings_wakeups_forward(self) -> None:
        def until_tomorrow(view: View, key: Key, context: PlanContext) -> Plan:
            return Plan(wake_at=LoopClock().start + 86_400)

        planner = Scripted(until_tomorrow)

        async def script(rig: Rig) -> None:
            await wait(7)
            rig.clock.start += 86_400
            await wait(CLOCK_CHECK_SECONDS)
            assert len(planner.looks) > 1

        with_rig([planner], script, nodes="a")

    def test_the_last_request_counts(self) -> None:
        options = iter((100.0, 50.0, None, None))

        def decide(view: View, key: Key, context: PlanContext) -> Plan:
            request = next(options)
            return Plan(wake_at=None if request is None else context.now + request)

        planner = Scripted(decide)

        async def script(rig: Rig) -> None:
            await wait(10)
            rig.touch("a")
            await wait(10)
            rig.touch("a")
            await wait(1000)
            assert [time for time, _ in planner.looks] == pytest.approx([0, 10, 20])

        with_rig([planner], script, nodes="a")

    def test_a_wakeup_in_the_past_does_not_spin(self) -> None:
        planner = Scripted(lambda view, key, context: Plan(wake_at=context.now - 5))

        async def script(rig: Rig) -> None:
            await wait(1)
            assert 50 <= len(planner.looks) <= 101

        with_rig([planner], script, nodes="a")

    def test_old_timers_do_not_pile_up(self) -> None:
        planner = Scripted(lambda view, key, context: Plan(wake_at=context.now + 1000))

        async def script(rig: Rig) -> None:
            for _ in range(300):
                rig.touch("a")
                await wait(0.01)
            assert len(planner.looks) == 301
            assert len(rig.reconciler._timers) < 100
            await wait(1000)
            assert len(planner.looks) == 302

        with_rig([planner], script, nodes="a")

    def test_memos_come_back_once_committed(self) -> None:
        memos: list[object] = []

        def remember(view: View, key: Key, context: PlanContext) -> Plan:
            memos.append(context.memo)
            count = context.memo if isinstance(context.memo, int) else 0
            plan = address(view, key, context)
            return Plan(plan.changes, memo=count + 1)

        planner = Scripted(remember)

        async def script(rig: Rig) -> None:
            rig.committer.errors.append(OSError("disk"))
            await wait(5)
            rig.touch("a")
            await wait(1)
            # refused: no memo; committed: 1; nothing left to do: 2
            assert memos == [None, None, 1, 2]

        with_rig([planner], script, nodes="a")

    def test_nothing_is_kept_for_keys_that_are_gone(self) -> None:
        def woken(view: View, key: Key, context: PlanContext) -> Plan:
            there = view.get(api.Node, key) is not None
            return Plan(wake_at=context.now + 9) if there else Plan()

        planner = Scripted(woken)

        async def script(rig: Rig) -> None:
            rig.committer.now(lambda tx: tx.delete(api.Node, "a"))
            await wait(100)
            assert rig.reconciler._queues[0].entries == {}

        with_rig([planner], script, nodes="a")


class TestEffects:
    def test_effects_run_after_the_commit_and_once(self) -> None:
        def decide(view: View, key: Key, context: PlanContext) -> Plan:
            plan = address(view, key, context)
            return Plan(plan.changes, (Notify(key),) if plan.changes else ())

        planner = Scripted(decide)

        async def script(rig: Rig) -> None:
            await wait(0.3)
            node = rig.store.view().get(api.Node, "a")
            assert node is not None and node.status.addr == "here"
            assert rig.notified == [] and len(planner.looks) == 1  # the key pauses in the meantime
            await wait(5)
            assert rig.notified == ["a"]
            await assert_at_rest(planner)

        with_rig([planner], script, nodes="a")

    def test_the_key_is_looked_at_again_after_an_effect_but_not_for_ever(self) -> None:
        planner = Scripted(
            lambda view, key, context: Plan(effects=(Notify(key),), wake_at=context.now + 100)
        )

        async def script(rig: Rig) -> None:
            await wait(90)
            assert rig.notified == ["a", "a"]
            await wait(100)
            assert rig.notified == ["a", "a", "a"]

        with_rig([planner], script, nodes="a")

    def test_a_failing_effect_is_tried_again(self) -> None:
        tries: list[float] = []

        async def main() -> None:
            async def notify(effect: Notify) -> None:
                tries.append(asyncio.get_running_loop().time())
                if len(tries) < 4:
                    raise OSError("no bell")

            store = store_of(api.Node(id="a"))
            planner = Scripted(
                lambda view, key, context: (
                    Plan() if len(tries) > 3 else Plan(effects=(Notify(key),))
                )
            )
            reconciler = Reconciler(
                [planner],
                store,
                StoreCommitter(store),
                LoopClock(),
                SeededEntropy(1),
                {Notify: notify},
            )
            async with Tasks() as tasks:
                tasks.spawn(reconciler.run(asyncio.Event()), "reconciler")
                await wait(30)
                assert len(tries) == 4
                assert tries == sorted(set(tries))
                await assert_at_rest(planner)

        run_virtual(main())


def test_a_planner_with_endless_work_is_slowed_down_and_others_are_not() -> None:
    def flood(view: View, key: Key, context: PlanContext) -> Plan:
        tasks = (api.Task(id=context.new_id()) for _ in range(CHANGES_PER_PLAN_MAX))
        return Plan(tuple(map(Create, tasks))) if key == "a" else Plan()

    async def script(rig: Rig) -> None:
        await wait(0.2)
        early = len(list(rig.store.view().all(api.Task)))
        assert CHANGES_BURST <= early <= CHANGES_BURST + 2 * CHANGES_PER_PLAN_MAX
        rig.put("b")
        await wait(0.05)
        node = rig.store.view().get(api.Node, "b")
        assert node is not None and node.status.addr
        await wait(3)
        later = len(list(rig.store.view().all(api.Task))) - early
        assert later == pytest.approx(3 * CHANGES_PER_SECOND, abs=CHANGES_PER_PLAN_MAX)

    with_rig([Scripted(flood), Scripted(address, name="other")], script, nodes=["a"])


def test_a_run_is_the_same_every_time() -> None:
    def trace() -> list[tuple[float, Key]]:
        def shaky(view: View, key: Key, context: PlanContext) -> Plan:
            if context.token(1)[0] < 60:
                raise ValueError("unlucky")
            return address(view, key, context)

        planner = Scripted(shaky, quiet=0.05)

        async def script(rig: Rig) -> None:
            for number in range(20):
                rig.put(f"x{number}")
                await wait(0.02 * (number % 5))
            await wait(60)
            assert all(node.status.addr for node in rig.store.view().all(api.Node))

        with_rig([planner], script, nodes="abc")
        return planner.looks

    assert trace() == trace()


def test_the_subscription_ends_with_the_run() -> None:
    planner = Scripted(nothing)

    async def script(rig: Rig) -> None:
        rig.put("a")

    rig = with_rig([planner], script)
    store, reconciler = rig.store, weakref.ref(rig.reconciler)
    del rig
    gc.collect()
    assert store.view().get(api.Node, "a") and reconciler() is None, "the store would hold it"


@pytest.mark.parametrize("planner", control_loops(list), ids=lambda planner: planner.name)
def test_loops_that_do_not_see_tasks_have_nothing_to_do_for_them(planner: Planner) -> None:
    cluster = api.Cluster(id="c")
    cluster.spec.annotations.name = "default"
    cluster.root_ca.root_rotation.SetInParent()
    task = api.Task(id="t", service_id="s", node_id="n", desired_state=api.TaskState.REMOVE)
    # Some loops follow only tasks with volumes, perhaps only during a transfer, the tasks of a job
    # with a history, or those of a service on a draining node.
    task.spec.container.mounts.add(type="VOLUME", source="data", target="/data")
    extension = api.Extension(id="e", annotations=api.Annotations(name=schedules.HISTORIES.name))
    history = api.Resource(id="h", kind=schedules.HISTORIES.name)
    history.annotations.name = schedules.HISTORIES.resource_name("s")
    service = api.Service(
        id="s", spec=api.ServiceSpec(replicated=api.ReplicatedService(replicas=1))
    )
    service.spec.annotations.name = "web"
    node = api.Node(id="d", spec=api.NodeSpec(availability=api.NodeSpec.Availability.DRAIN))
    node.status.state = api.NodeStatus.State.READY
    running = api.Task(id="r", service_id="s", slot=1, node_id="d")
    running.desired_state = running.status.state = api.TaskState.RUNNING
    transfers = api.Extension(id="x", annotations=api.Annotations(name=TRANSFERS.name))
    transfer = TRANSFERS.new("m", "move", Transfer("move", ("data",), "n", ("d",)))
    objects = (cluster, task, extension, history, service, node, running, transfers, transfer)
    view = store_of(*objects).view()
    for key in list(planner.all_keys(view)):
        if planner.name == "mover":
            planner.plan(view, key, a_context())
    events = [Event(Action.CREATE, task), Event(Action.UPDATE, task, api.Task(id="t"))]
    events.append(Event(Action.DELETE, task, task))
    found = [key for event in events for key in planner.keys_for(event, view)]
    assert bool(found) == planner.sees_tasks
