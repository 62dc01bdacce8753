"""The phases of a slot in an update, and the example of docs/design/updates.md."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from swarmd import api
from swarmd.cluster.model.states import WAITS_FOR_PREDECESSOR
from swarmd.cluster.orchestrator import Orchestrator
from swarmd.cluster.store import edit
from tests.harness.services.planners import a_context, carry_out, store_of
from tests.harness.services.simservice import Watched, begin, played
from tests.harness.services.simswarm import SimSwarm
from tests.sim.test_slot_rules_sim import change_node
from tests.sim.test_update_rules_sim import images, updated, web
from tests.sim.test_updates_sim import NOW, a_running_task, second_image

_State = api.TaskState


@pytest.mark.parametrize(
    ("action", "monitor", "fault", "states", "starts", "left"),
    [
        ("ROLLBACK", 5, {"run": 1}, ["ROLLBACK_STARTED", "ROLLBACK_COMPLETED"], ["2"], "1"),
        ("PAUSE", 5, {"run": 1}, ["PAUSED"], ["2"], "1"),
        ("PAUSE", 1, {"run": 1.5}, ["PAUSED"], ["2"], "1"),
        ("ROLLBACK", 20, {"run": 7}, ["ROLLBACK_STARTED", "ROLLBACK_COMPLETED"], ["2", "1"], "1"),
        ("ROLLBACK", 5, {"run": 7, "attempt": [1]}, ["COMPLETED"], ["2", "2"], "2"),
    ],
    ids=[
        "in probation",
        "paused",
        "monitor is shorter than probation",
        "after probation",
        "after monitoring",
    ],
)
def test_a_start_first_update_whose_tasks_exit(
    action: str,
    monitor: int,
    fault: dict[str, Any],
    states: list[str],
    starts: list[str],
    left: str,
) -> None:
    spec = web(order="START_FIRST", failure_action=action)
    spec.update.monitor.seconds = monitor
    watched = updated(spec, {"image": "app:2", "exit": 1} | fault)
    assert watched.states[watched.states.index("UPDATING") + 1 :] == states
    assert [image for _, image, slot in watched.starts if slot == 3] == [f"app:{n}" for n in starts]
    assert images(watched) == [f"app:{left}"] * 3
    if fault["run"] < 2:
        assert (len(watched.starts), watched.fewest) == (1, 3)


def test_the_update_delay_also_follows_an_overlap() -> None:
    spec = web(order="START_FIRST")
    spec.update.delay.seconds = 20
    first, second, third = (at for at, _, _ in updated(spec).starts)
    assert 20 <= second - first < 21
    assert 20 <= third - second < 21


def test_a_global_update_does_not_wait_for_a_node_that_was_paused() -> None:
    def pause(node: api.Node) -> None:
        node.spec.availability = api.NodeSpec.Availability.PAUSE

    async def script(swarm: SimSwarm) -> Watched:
        watched = await begin(swarm, web("global"))
        await watched.change(second_image)
        await asyncio.sleep(5)
        await change_node(swarm, "n0", pause)
        await asyncio.sleep(30)
        return watched

    watched = played(script, {"image": "app:2", "node": "n0", "start": 10**6})
    assert (watched.states[-1], images(watched)) == ("COMPLETED", ["app:2"] * 2)


def two_versions(state: str) -> tuple[api.Service, api.Service]:
    """Return a start-first service before an update, and in the given state of that update."""
    spec = web(replicas=1, order="START_FIRST")
    before = api.Service(id="web", spec=spec, spec_version=api.Version(index=1))
    after = edit(before)
    second_image(after.spec)
    after.spec_version.index = 2
    after.update_status.CopyFrom(api.UpdateStatus(state=state))
    return before, after


@pytest.mark.parametrize(("state", "stopped"), [("UPDATING", "old"), ("PAUSED", "new")])
def test_a_paused_update_stops_no_task_to_make_room(state: str, stopped: str) -> None:
    before, after = two_versions(state)
    old, new = a_running_task(before, 1), a_running_task(after, 1)
    old.id, new.id, new.node_id = "old", "new", ""
    new.status.state, new.status.err = _State.PENDING, "no suitable node"
    new.status.message = WAITS_FOR_PREDECESSOR
    store = store_of(after, api.Node(id="n"), old, new)
    carry_out(store, Orchestrator().plan(store.view(), "web", a_context(NOW)), 100)
    tasks = store.view().all(api.Task)
    assert [task.id for task in tasks if task.desired_state == _State.SHUTDOWN] == [stopped]


def test_a_plan_leaves_the_progress_of_the_previous_plan_unchanged() -> None:
    before, after = two_versions("UPDATING")
    view = store_of(after, api.Node(id="n"), a_running_task(before, 1)).view()
    memo = Orchestrator().plan(view, "web", a_context(NOW)).memo
    progress = repr(memo)
    # The first plan was not committed, so the second one creates another task.
    assert Orchestrator().plan(view, "web", a_context(NOW, seed=99, memo=memo)).memo != memo
    assert repr(memo) == progress
