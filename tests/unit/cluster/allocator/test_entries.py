"""The allocator's plans fit into log entries, however large the nodes are."""

from __future__ import annotations

import asyncio
import sys
from types import FrameType

import pytest

from swarmd import api
from swarmd.base.aio import Tasks
from swarmd.base.clock import ManualClock
from swarmd.base.entropy import SeededEntropy
from swarmd.base.limits import BATCH_BYTES_MAX, ENTRY_BYTES_MAX
from swarmd.cluster.allocator import Allocator
from swarmd.cluster.allocator.planner import KEY
from swarmd.manager.leader.reconciler import Reconciler
from tests.harness.manager.localstore import LocalCommitter
from tests.harness.services.planners import a_context
from tests.harness.virtual import LoopClock, run_virtual
from tests.unit.cluster.allocator.test_allocator import NOW, Lab, an_overlay


@pytest.fixture
def lab() -> Lab:
    lab = Lab()
    lab.settle()
    return lab


def add_nodes(lab: Lab, count: int, size: int) -> None:
    for number in range(count):
        node = api.Node(id=f"node{number:03}")
        node.description.hostname = "h" * size
        lab.change(lambda tx, node=node: tx.create(node))


@pytest.mark.parametrize(("count", "size"), [(150, 12_000), (8, 250_000), (3, 1_000_000)])
def test_many_nodes_are_attached_in_several_entries(lab: Lab, count: int, size: int) -> None:
    add_nodes(lab, count, size)
    committer = LocalCommitter(lab.store, ManualClock(), index=1000)  # refuses too large ones

    async def main() -> None:
        runner = Reconciler([Allocator()], lab.store, committer, LoopClock(), SeededEntropy(1))
        async with Tasks() as tasks:
            tasks.spawn(runner.run(asyncio.Event()), "reconciler")
            await asyncio.sleep(0.05)

    run_virtual(main())
    assert committer.commits > 1
    addresses = {lab.addresses(f"node{number:03}")["ingress"][0] for number in range(count)}
    assert len(addresses) == count


def test_a_node_too_large_for_any_entry_does_not_hold_up_the_others(
    lab: Lab, caplog: pytest.LogCaptureFixture
) -> None:
    add_nodes(lab, 1, ENTRY_BYTES_MAX - 100)
    lab.change(lambda tx: tx.create(api.Node(id="zz")))
    last = lab.settle()
    assert lab.addresses("zz")["ingress"] and not lab.addresses("node000")
    assert last.wake_at is not None
    assert "too large to be written" in caplog.text
    caplog.clear()
    lab.plan()
    assert not caplog.messages, "said once"


def test_a_task_too_large_for_its_reports_waits_and_says_why(lab: Lab) -> None:
    task = api.Task(id="t", desired_state=api.TaskState.RUNNING)
    task.spec.container.env.append("x" * BATCH_BYTES_MAX)
    lab.change(lambda tx: tx.create(task))
    lab.settle()
    [stored] = lab.store.view().all(api.Task)
    assert stored.status.state == api.TaskState.NEW and "too large" in stored.status.err


def test_a_network_costs_the_same_however_many_there_are(lab: Lab) -> None:
    def add(*names: str) -> None:
        lab.change(lambda tx: [tx.create(an_overlay(name)) for name in names])

    def calls_of_a_plan() -> int:
        calls = 0

        def count(frame: FrameType, event: str, arg: object) -> None:
            nonlocal calls
            calls += 1

        context = a_context(NOW, memo=lab.memo)
        sys.setprofile(count)
        try:
            plan = lab.allocator.plan(lab.store.view(), KEY, context)
        finally:
            sys.setprofile(None)
        assert len(plan.changes) == 1
        return calls

    add("first")
    few = calls_of_a_plan()
    add(*(f"n{number:04}" for number in range(1000)))
    lab.settle()
    add("last")
    assert calls_of_a_plan() < 2 * few
