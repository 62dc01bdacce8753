"""The tasks of removed nodes are marked as orphaned, however many and large they are."""

from __future__ import annotations

import asyncio

import pytest
from msgspec.structs import replace

from swarmd import api
from swarmd.base.aio import Tasks
from swarmd.base.entropy import SeededEntropy
from swarmd.base.errors import NotLeader
from swarmd.base.timestamps import seconds
from swarmd.cluster.controllers.orphans import ORPHANED_MESSAGE, Orphans
from swarmd.cluster.planning import CHANGES_PER_PLAN_MAX
from swarmd.cluster.store import Batch, Store
from swarmd.manager.controlapi import Control
from swarmd.manager.leader.reconciler import Reconciler
from tests.harness.manager.controlapi import PEER, ControlHarness, a_cluster, a_node
from tests.harness.manager.localstore import LocalCommitter
from tests.harness.services.planners import settle, store_of
from tests.harness.virtual import LoopClock, run_virtual

S = api.TaskState
NOW = 1_700_000_000.0


def a_task(id: str, node_id: str, state: int = S.RUNNING, size: int = 0) -> api.Task:
    task = api.Task(id=id, node_id=node_id, status=api.TaskStatus(state=state))
    task.spec.attachment.container_id = "c" * size
    return task


def states(store: Store) -> dict[str, int]:
    return {task.id: task.status.state for task in store.view().all(api.Task)}


def test_unfinished_tasks_of_missing_nodes_are_given_up() -> None:
    store = store_of(
        api.Node(id="here"),
        a_task("new", "gone", S.NEW),
        a_task("running", "gone"),
        a_task("failed", "gone", S.FAILED),
        a_task("other", "here"),
        a_task("waits", "", S.PENDING),
    )
    (plan,) = settle(Orphans(), store, NOW)
    assert len(plan.changes) == 2
    assert states(store) == {
        "new": S.ORPHANED,
        "running": S.ORPHANED,
        "failed": S.FAILED,
        "other": S.RUNNING,
        "waits": S.PENDING,
    }
    task = store.view().get(api.Task, "new")
    assert task is not None and task.status.message == ORPHANED_MESSAGE
    assert seconds(task.status.timestamp) == NOW


def test_a_new_replacement_on_a_missing_node_is_left_to_the_orchestrator() -> None:
    task = a_task("replacement", "gone", S.NEW)
    task.desired_state = S.READY
    assert not settle(Orphans(), store_of(task), NOW)


@pytest.mark.parametrize(("count", "size"), [(4, 800_000), (CHANGES_PER_PLAN_MAX + 10, 10)])
def test_a_node_is_removed_however_many_tasks_it_had(count: int, size: int) -> None:
    """The first leader ends after the first part of the tasks. The next leader does the rest."""
    harness = ControlHarness()
    a_cluster(harness)
    a_node(harness, "w1")
    for number in range(count):
        harness.add(a_task(f"t{number:04}", "w1", size=size))
    committer = LocalCommitter(
        harness.store, harness.clock, index=10_000
    )  # refuses too large entries
    control = Control(replace(harness.control.needs, committer=committer))

    async def lead(seconds: float) -> None:
        runner = Reconciler([Orphans()], harness.store, committer, LoopClock(), SeededEntropy(1))
        async with Tasks() as tasks:
            tasks.spawn(runner.run(asyncio.Event()), "reconciler")
            await asyncio.sleep(seconds)

    def depose(_: Batch) -> None:
        committer.failure = NotLeader()

    async def main() -> None:
        await control.remove_node(api.RemoveNodeRequest(node_id="w1", force=True), PEER)
        assert harness.get(api.Node, "w1") is None
        assert "w1" in harness.there(api.Cluster, "cluster1").blacklisted_certificates
        unsubscribe = harness.store.subscribe(depose)
        await lead(seconds=1)
        assert set(states(harness.store).values()) == {S.RUNNING, S.ORPHANED}
        unsubscribe()
        committer.failure = None
        await lead(seconds=1)
        assert set(states(harness.store).values()) == {S.ORPHANED}

    run_virtual(main())
