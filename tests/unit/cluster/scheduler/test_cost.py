"""Services that wait cost little: a plan does not check every node for each of them."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from swarmd import api
from swarmd.cluster.planning import Plan
from swarmd.cluster.scheduler import Scheduler, draft, placement, planner
from swarmd.cluster.scheduler.filters import Filter, first_failing_filter
from swarmd.cluster.scheduler.nodes import NodeInfo
from swarmd.cluster.store import Object, Store, edit
from tests.harness.services.planners import a_context, carry_out, store_of

NODES = 20
S = api.TaskState


def a_node(number: int) -> api.Node:
    node = api.Node(id=f"n{number:02}")
    node.status.state = api.NodeStatus.State.READY
    node.description.resources.nano_cpus = 10**9
    node.description.engine.SetInParent()
    return node


def waiting(number: int, constraint: str = "", cpus: int = 0) -> list[Object]:
    """Return a service with one task that waits for a node."""
    service = api.Service(id=f"s{number:02}")
    service.spec.annotations.name = service.id
    task = api.Task(id=f"t{number:02}", service_id=service.id, slot=1, desired_state=S.RUNNING)
    task.status.state = S.PENDING
    task.spec_version.index = 1
    task.spec.placement.constraints.extend([constraint] if constraint else [])
    task.spec.resources.reservations.nano_cpus = cpus
    return [service, task]


class Lab:
    """A scheduler on a store, which counts how often it checks whether a node fits a task."""

    def __init__(
        self, monkeypatch: pytest.MonkeyPatch, *objects: Object, nodes: int = NODES
    ) -> None:
        self.store: Store = store_of(*map(a_node, range(nodes)), *objects)
        self.scheduler = Scheduler()
        self.scheduler.all_keys(self.store.view())
        self.store.subscribe(
            lambda batch: [
                self.scheduler.keys_for(event, self.store.view()) for event in batch.events
            ]
        )
        self.checks = 0

        def counted(filters: list[Filter], info: NodeInfo) -> object:
            self.checks += 1
            return first_failing_filter(filters, info)

        for module in (draft, placement):
            monkeypatch.setattr(module, "first_failing_filter", counted)
        self.memo: object | None = None
        self.version = 100

    def plan(self) -> Plan:
        """Make and carry out one plan. `checks` counts those of this plan."""
        self.checks = 0
        context = a_context(memo=self.memo)
        plan = self.scheduler.plan(self.store.view(), planner.KEY, context)
        self.memo = plan.memo
        self.version += 10
        carry_out(self.store, plan, self.version)
        return plan

    def change(self, kind: type[Object], id: str, change: Callable[[Object], None]) -> None:
        """Change a stored object."""
        held = self.store.view().get(kind, id)
        assert held is not None
        changed = edit(held)
        change(changed)
        self.version += 10
        tx = self.store.begin(self.version, 0.0)
        tx.update(changed)
        self.store.commit(tx, self.version + 1)

    def tasks(self) -> list[api.Task]:
        return list(self.store.view().all(api.Task))


def test_services_with_equal_demands_are_checked_once(monkeypatch: pytest.MonkeyPatch) -> None:
    services = [each for n in range(30) for each in waiting(n, "node.labels.zone==a")]
    lab = Lab(monkeypatch, *services)
    assert len(lab.plan().changes) == 30
    assert lab.checks == 2 * NODES
    reason = f"no suitable node (scheduling constraints not satisfied on {NODES} nodes)"
    assert {task.status.err for task in lab.tasks()} == {reason}


def test_what_fits_no_node_is_checked_again_when_a_node_changes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    services = [each for n in range(9) for each in waiting(n, f"node.labels.zone=={n}")]
    lab = Lab(monkeypatch, *services)
    lab.plan()
    assert lab.checks == 9 * 2 * NODES
    lab.plan()
    assert lab.checks == 0
    lab.change(api.Node, "n03", lambda node: node.spec.annotations.labels.update(zone="5"))
    lab.plan()
    assert [task.id for task in lab.tasks() if task.node_id == "n03"] == ["t05"]


def test_resources_that_a_task_frees_are_given_to_the_next(monkeypatch: pytest.MonkeyPatch) -> None:
    services = [each for n in range(NODES + 2) for each in waiting(n, cpus=10**9)]
    lab = Lab(monkeypatch, *services)
    lab.plan()
    lab.plan()
    lab.plan()
    assert lab.checks == 0
    assert [task.id for task in lab.tasks() if not task.node_id] == ["t20", "t21"]

    def end(task: api.Task) -> None:
        task.status.state = S.COMPLETE

    lab.change(api.Task, "t07", end)
    lab.plan()
    assert [task.id for task in lab.tasks() if not task.node_id] == ["t21"]


def test_a_plan_has_a_limit_and_the_next_goes_on(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(planner, "CHECKS_PER_PLAN_MAX", 3 * 2 * NODES)
    services = [each for n in range(8) for each in waiting(n, f"node.labels.zone=={n}")]
    lab = Lab(monkeypatch, *services)
    context = a_context().now
    for explained, wake_at in ((3, context), (6, context), (8, None)):
        assert lab.plan().wake_at == wake_at
        assert lab.checks <= 3 * 2 * NODES
        assert sum(bool(task.status.err) for task in lab.tasks()) == explained


@pytest.mark.parametrize("preferences", [0, 1])
def test_among_equal_nodes_the_oldest_gets_the_task(preferences: int) -> None:
    nodes = [a_node(number) for number in range(3)]
    for node, joined in zip(nodes, (20, 10, 30), strict=True):
        node.meta.created_at.seconds = joined
    service, task = waiting(1)
    for _ in range(preferences):
        task.spec.placement.preferences.add().spread.spread_descriptor = "node.labels.zone"
    plan = Scheduler().plan(store_of(*nodes, service, task).view(), planner.KEY, a_context())
    assert [change.object.node_id for change in plan.changes] == ["n01"]


def test_the_example_of_the_design_note(monkeypatch: pytest.MonkeyPatch) -> None:
    """See docs/design/scheduler.md."""
    a, b, c = map(a_node, range(3))
    a.description.resources.nano_cpus, c.description.resources.nano_cpus = 2 * 10**9, 4 * 10**9
    c.spec.availability = api.NodeSpec.Availability.DRAIN
    other = api.Task(id="x", service_id="other", node_id=a.id, desired_state=S.RUNNING)
    other.status.state = S.RUNNING
    tasks = [waiting(1, cpus=10**9)[1] for _ in range(4)]
    for slot, task in enumerate(tasks, 1):
        task.id, task.slot = f"web.{slot}", slot
    lab = Lab(monkeypatch, a, b, c, other, waiting(1)[0], *tasks, nodes=0)

    def planned() -> list[str]:
        return [change.object.node_id or change.object.status.err for change in lab.plan().changes]

    full = "no suitable node (insufficient resources on 2 nodes"
    assert planned() == [b.id, a.id, a.id, f"{full})"]
    assert planned() == [f"{full}; 1 node not available for new tasks)"]
    assert (planned(), lab.checks) == ([], 0)
    lab.change(api.Node, c.id, lambda node: node.spec.ClearField("availability"))
    assert planned() == [c.id]
