"""An unexpected exception in the plan for one service affects only it, and is reported."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest
from msgspec.structs import replace

from swarmd import api
from swarmd.base import metrics
from swarmd.base.aio import Tasks
from swarmd.base.entropy import SeededEntropy
from swarmd.cluster.allocator import planner as allocator
from swarmd.cluster.model.volumes import BINDINGS
from swarmd.cluster.scheduler import Scheduler
from swarmd.cluster.scheduler.draft import Draft
from swarmd.cluster.store import Store
from swarmd.manager.leader.reconciler import Reconciler
from tests.harness.services.layouts import a_node, a_service
from tests.harness.services.planners import StoreCommitter, a_context, carry_out, store_of
from tests.harness.virtual import LoopClock, run_virtual

State = api.TaskState
ERROR = "internal error of swarmd (KeyError); see the log of the leader"
LOOPS = [
    (Scheduler, Draft, "assign", State.PENDING, State.ASSIGNED),
    (allocator.Allocator, allocator, "admit", State.NEW, State.PENDING),
]


def two_services(state: api.TaskState) -> Store:
    """Return the services "bad" and "good". Both want one volume and all memory of the node."""
    node = a_node("n")
    node.description.resources.memory_bytes = 1 << 30
    objects: list[Any] = [node, BINDINGS.registration(store_of().view(), lambda: "kind")]
    for name in ("bad", "good"):
        service = a_service(name, 1)
        service.spec.task.container.mounts.add(type="VOLUME", source="data", target="/data")
        service.spec.task.resources.reservations.memory_bytes = 1 << 30
        task = api.Task(id=name, service_id=service.id, slot=1, spec=service.spec.task)
        task.desired_state, task.status.state = State.RUNNING, state
        objects += [service, task]
    return store_of(*objects)


def break_after(monkeypatch: pytest.MonkeyPatch, owner: object, name: str) -> None:
    """Let a function raise for the task "bad", after it has done its work."""
    original = getattr(owner, name)

    def broken(*arguments: Any) -> Any:
        result = original(*arguments)
        if any(isinstance(task, api.Task) and task.id == "bad" for task in arguments):
            raise KeyError("planted")
        return result

    monkeypatch.setattr(owner, name, broken)


@pytest.mark.parametrize(("planner", "owner", "function", "before", "after"), LOOPS)
def test_an_exception_affects_one_service(
    monkeypatch: pytest.MonkeyPatch,
    planner: Any,
    owner: Any,
    function: str,
    before: Any,
    after: Any,
) -> None:
    store = two_services(before)
    break_after(monkeypatch, owner, function)
    with pytest.raises(KeyError, match="planted"):  # tests and simulations do not contain it
        planner().plan(store.view(), "cluster", a_context())
    context = replace(a_context(), on_failure=lambda subject, error: None)
    carry_out(store, planner().plan(store.view(), "cluster", context))
    found = {task.id: (task.status.state, task.status.err) for task in store.view().all(api.Task)}
    assert found == {"bad": (before, ERROR), "good": (after, "")}
    assert not any(b"bad" in binding.payload.value for binding in store.view().all(api.Resource))


@pytest.mark.parametrize("contain", [True, False])
def test_a_loop_is_named_while_it_fails(monkeypatch: pytest.MonkeyPatch, contain: bool) -> None:
    def gauge() -> float | None:
        labels = {"planner": "scheduler"}
        return metrics.registry.get_sample_value("swarmd_control_loop_failing", labels)

    async def main() -> None:
        store = two_services(State.PENDING)
        committer, entropy = StoreCommitter(store), SeededEntropy(1)
        loops = Reconciler(
            [Scheduler()], store, committer, LoopClock(), entropy, contain_failures=contain
        )
        original = Draft.filters_for

        def filters_for(draft: Draft, task: api.Task) -> Any:
            if task.id == "bad":
                raise KeyError("planted")
            return original(draft, task)

        monkeypatch.setattr(Draft, "filters_for", filters_for)
        async with Tasks() as tasks:
            tasks.spawn(loops.run(asyncio.Event()), "loops")
            await asyncio.sleep(10)
            assert (loops.failing(), gauge()) == (["scheduler"], 1)
            monkeypatch.undo()
            await asyncio.sleep(60)
            assert (loops.failing(), gauge()) == ([], 0)

    run_virtual(main())
