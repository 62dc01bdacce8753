"""How many tasks the orchestrator makes for a service, whatever number is stored."""

from __future__ import annotations

import pytest

from swarmd import api
from swarmd.base import limits
from swarmd.cluster.orchestrator import Orchestrator, replicated
from swarmd.cluster.planning import Plan, Update
from swarmd.cluster.store import Event, edit
from tests.harness.services.planners import a_context, carry_out, store_of

FAR_TOO_MANY = 2**62


@pytest.mark.parametrize(
    "mode",
    [
        {"replicated": {"replicas": FAR_TOO_MANY}},
        {"replicated_job": {"max_concurrent": FAR_TOO_MANY, "total_completions": FAR_TOO_MANY}},
    ],
    ids=["replicated", "job"],
)
def test_a_number_that_a_stock_manager_stored_does_not_fill_the_memory(
    mode: dict[str, dict[str, int]], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "TASKS_PER_SERVICE_MAX", 700)
    store, planner = store_of(api.Service(id="web", spec=api.ServiceSpec(**mode))), Orchestrator()
    made = []
    for version in range(50, 100, 10):
        plan = planner.plan(store.view(), "web", a_context(seed=version))
        carry_out(store, plan, version)
        made.append(len(store.view().by(api.Task, "service", "web")))
    assert made[-1] == made[-2] == 700


def test_further_tasks_are_created_when_the_first_have_a_node(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(replicated, "UNASSIGNED_MAX", 3)
    spec = api.ServiceSpec(replicated=api.ReplicatedService(replicas=5))
    store, planner = store_of(api.Service(id="web", spec=spec)), Orchestrator()
    carry_out(store, planner.plan(store.view(), "web", a_context()))
    first = store.view().by(api.Task, "service", "web")
    waits = planner.plan(store.view(), "web", a_context())
    assert (len(first), waits.changes) == (3, ())
    assert waits.wake_at == a_context().now + replicated.RECHECK_SECONDS
    for task in first:
        assigned = edit(task)
        assigned.status.state = api.TaskState.ASSIGNED
        carry_out(store, Plan((Update(assigned),)), version=int(task.slot) * 10 + 60)
    last = planner.plan(store.view(), "web", a_context(seed=2))
    assert (len(last.changes), last.wake_at) == (2, None)


def test_nodes_that_register_with_a_new_leader_cause_no_plans() -> None:
    """Each plan of a global service reads all nodes, and there may be thousands."""
    spec = api.ServiceSpec()
    getattr(spec, "global").SetInParent()
    states = api.NodeStatus.State
    store = store_of(api.Service(id="all", spec=spec), api.Node(id="n"))
    heard: list[Event] = []
    store.subscribe(lambda batch: heard.extend(batch.events))
    for version, state in enumerate((states.READY, states.DOWN, states.READY), 5):
        node = store.view().get(api.Node, "n")
        assert node is not None
        draft = edit(node)
        draft.status.state = state
        carry_out(store, Plan((Update(draft),)), version * 10)
    keys = [list(Orchestrator().keys_for(event, store.view())) for event in heard]
    assert keys == [[], ["all"], ["all"]]
