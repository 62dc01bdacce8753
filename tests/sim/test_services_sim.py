"""Services during failures, updates, drains and changes of leader, in virtual time."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest

from swarmd import api
from swarmd.cluster.allocator import allocations, reservations
from swarmd.cluster.model import states
from swarmd.cluster.orchestrator import (
    attempts,
    changes,
    overlap,
    planner,
    reaper,
    replicated,
    restart,
)
from swarmd.cluster.scheduler import Scheduler, filters, nodes
from swarmd.cluster.store import Batch, Transaction, edit
from tests.harness.services import simswarm
from tests.harness.services.servicechaos import MIDDLE, Size, run
from tests.harness.services.serviceinvariants import Broken
from tests.harness.virtual import run_virtual

SMALL = Size(nodes=4, services=3, replicas=6, steps=16)
BATCH = 20


@pytest.mark.parametrize("first", range(0, 200, BATCH))
def test_services_keep_their_promises_and_come_to_rest(first: int) -> None:
    for seed in range(first, first + BATCH):
        try:
            run(seed, SMALL)
        except Exception as error:
            raise AssertionError(f"seed {seed}: {error}") from error


def test_plans_with_few_changes_lead_to_the_same_end(monkeypatch: pytest.MonkeyPatch) -> None:
    """Updates of large services need several plans for each step."""
    limit = "CHANGES_PER_PLAN_MAX"
    modules = [module for name, module in sys.modules.items() if name.startswith("swarmd.")]
    for module in modules:
        if hasattr(module, limit):
            monkeypatch.setattr(module, limit, 6)
    for seed in range(15):
        run(seed, replace(SMALL, replicas=12, parallelism=20))


@pytest.mark.timeout(600)  # half a minute of processor time, which a busy machine stretches
def test_two_thousand_tasks_keep_their_promises_and_come_to_rest() -> None:
    run(1, MIDDLE)


PLANTED: dict[str, tuple[Any, str, Callable[..., Any]]] = {
    "a task starts before its predecessor stopped": (
        restart,
        "still_stopping",
        lambda task, view: False,
    ),
    "a free slot is filled before it is empty": (restart, "uses_node", lambda task: False),
    "an address is given twice": (allocations.Allocations, "holders", lambda self, network_id: {}),
    "a port is given twice": (
        reservations.Reservations,
        "_is_port_taken",
        lambda self, protocol, number: False,
    ),
    "resources of ended tasks stay taken": (nodes.Free, "release", lambda self, task: None),
    "the limit of replicas per node is ignored": (filters, "_replicas", lambda task: None),
    "constraints are ignored": (filters, "_constraints", lambda task: None),
    "replacements are never started": (planner, "_start_when_due", lambda *_: None),
    "surplus tasks stay": (replicated, "_keep", lambda live, wanted: live),
    "tasks on lost nodes count as running": (
        changes,
        "is_lost",
        lambda node: False,
    ),
    "a failed task is restarted beside a sound one": (planner, "_is_superseded", lambda *_: False),
    "a sound task is replaced": (changes, "is_up_to_date", lambda *_: False),
    "a new task need not prove itself": (overlap, "_has_passed_probation", lambda *_: True),
    "start-first never falls back": (states, "WAITS_FOR_PREDECESSOR", "never said"),
    "running tasks are scaled down first": (
        replicated,
        "_distance_from_running",
        lambda task: task.status.state,
    ),
    "restarts are not counted": (attempts, "count", lambda *_: 0),
    "history has no limit": (reaper, "_surplus", lambda *_: []),
    "tasks of removed services stay": (
        planner,
        "_remove_all",
        lambda key, tasks, view, moment: planner.Plan(),
    ),
}

# Tried first, for a fault that few seeds show. If one no longer does, the test only takes longer.
LIKELY_SEEDS = {"a failed task is restarted beside a sound one": (55,)}


@pytest.mark.parametrize("fault", PLANTED)
def test_a_planted_fault_is_found(fault: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(*PLANTED[fault])
    with pytest.raises(Broken):
        for seed in (*LIKELY_SEEDS.get(fault, ()), *range(60)):
            run(seed)


def _drain(node: api.Node) -> None:
    node.spec.availability = api.NodeSpec.Availability.DRAIN


def _lose(node: api.Node) -> None:
    node.status.state = api.NodeStatus.State.DOWN


def _label(node: api.Node) -> None:
    node.spec.annotations.labels["zone"] = "b"


@pytest.mark.parametrize("change", [_drain, _lose, _label])
def test_a_task_does_not_stay_on_a_node_that_changed_while_it_was_assigned(
    change: Callable[[api.Node], None],
) -> None:
    spec = api.ServiceSpec(annotations=api.Annotations(name="web"))
    spec.task.container.image = "app:1"
    spec.task.placement.constraints.append("node.labels.zone==a")
    spec.replicated.replicas = 1

    async def main() -> list[str]:
        async with simswarm.running() as swarm:
            for id in ("n0", "n1"):
                node = api.Node(id=id, role=api.NodeRole.WORKER)
                node.spec.annotations.labels["zone"] = "a"
                await swarm.add_node(node, id)
            await asyncio.sleep(Scheduler.burst_seconds)  # so that the task starts a new pause

            def write(tx: Transaction) -> None:
                node = tx.get(api.Node, "n0")
                assert node is not None
                draft = edit(node)
                change(draft)
                tx.update(draft)

            def look(batch: Batch) -> None:
                """Change the node between the scheduler's plan for the task and its commit."""
                (event,) = batch.events
                task = event.object
                if isinstance(task, api.Task) and task.status.state == api.TaskState.PENDING:
                    unsubscribe()
                    planned = Scheduler.quiet_seconds
                    moment = planned + simswarm.COMMIT_SECONDS / 2
                    asyncio.get_running_loop().call_later(moment, swarm.committer.now, write)

            unsubscribe = swarm.store.subscribe(look)
            await swarm.control.create_service(api.CreateServiceRequest(spec=spec), None)
            await asyncio.sleep(5)
            return [task.node_id for task in swarm.store.view().all(api.Task)]

    assert run_virtual(main()) == ["n1"]
