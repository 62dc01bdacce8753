"""Updates and restarts of services in virtual time, for cases without a recorded scenario."""

from __future__ import annotations

import asyncio
from collections import Counter
from typing import Any

import pytest

from swarmd import api
from swarmd.cluster.orchestrator.planner import Orchestrator
from swarmd.cluster.planning import make_where_possible
from swarmd.cluster.store import Transaction, edit
from tests.harness.services import simswarm
from tests.harness.services.planners import a_context, store_of
from tests.harness.services.simservice import Watched, begin, fail_over, played
from tests.harness.services.simswarm import SimSwarm
from tests.harness.virtual import LoopClock, run_virtual

_State = api.TaskState
_Action = api.UpdateConfig.FailureAction
_Condition = api.RestartPolicy.RestartCondition
_Availability = api.NodeSpec.Availability
NOW = 1_700_000_000.0


def service(replicas: int = 3, **update: Any) -> api.ServiceSpec:
    """Return a service that never restarts tasks and updates them one by one."""
    spec = api.ServiceSpec(annotations=api.Annotations(name="web"))
    spec.task.container.image = "app:1"
    spec.task.restart.condition = _Condition.NONE
    spec.replicated.replicas = replicas
    spec.update.CopyFrom(api.UpdateConfig(**({"parallelism": 1} | update)))
    spec.update.monitor.seconds = 1
    return spec


def second_image(spec: api.ServiceSpec) -> None:
    spec.task.container.image = "app:2"


def test_as_many_failures_as_the_ratio_allows_do_not_stop_an_update() -> None:
    """As a float, seven of ten are more than the stored 0.7."""

    async def script(swarm: SimSwarm) -> Watched:
        watched = await begin(swarm, service(10, parallelism=0, max_failure_ratio=0.7))
        await watched.change(second_image)
        await asyncio.sleep(20)
        return watched

    broken = {"image": "app:2", "slot": [1, 2, 3, 4, 5, 6, 7], "run": 0.2, "exit": 1}
    assert played(script, broken).states[-1] == "COMPLETED"


@pytest.mark.parametrize("action", ["CONTINUE", "PAUSE", "ROLLBACK"])
@pytest.mark.parametrize("restart", [_Condition.NONE, _Condition.ANY])
@pytest.mark.parametrize("mode", ["replicated", "global"])
def test_start_first_stops_no_task_for_one_that_never_runs(
    mode: str, restart: api.RestartPolicy.RestartCondition, action: str
) -> None:
    async def script(swarm: SimSwarm) -> Watched:
        spec = service(order="START_FIRST", failure_action=action, max_failure_ratio=0.5)
        spec.task.restart.condition = restart
        getattr(spec, mode).SetInParent()
        watched = await begin(swarm, spec)
        await watched.change(second_image)
        await asyncio.sleep(20)
        return watched

    assert played(script, {"image": "app:2", "reject": "no such image"}).fewest == 3


def test_start_first_stops_the_old_tasks_when_new_ones_run_after_the_update() -> None:
    """The update is called complete before the restarted tasks run."""

    async def script(swarm: SimSwarm) -> Watched:
        spec = service(order="START_FIRST", failure_action=_Action.CONTINUE)
        spec.task.restart.condition = _Condition.ANY
        spec.task.restart.delay.seconds = 2
        watched = await begin(swarm, spec)
        await watched.change(second_image)
        await fail_over(swarm, 2.1)
        await asyncio.sleep(20)
        return watched

    watched = played(script, {"image": "app:2", "attempt": [1], "reject": "no such image"})
    running = [task for task in watched.tasks if task.status.state == _State.RUNNING]
    assert [task.spec.container.image for task in running] == ["app:2"] * 3


def test_update_ends_if_a_starting_task_loses_its_node_and_may_not_be_restarted() -> None:
    async def script(swarm: SimSwarm) -> Watched:
        watched = await begin(swarm, service())
        await watched.change(second_image)
        await asyncio.sleep(1)
        [new] = [task for task in watched.tasks if task.spec.container.image == "app:2"]
        await swarm.lose(swarm.workers[new.node_id])
        await asyncio.sleep(30)
        return watched

    assert played(script, {"image": "app:2", "start": 5}).states[-1] == "COMPLETED"


def test_tasks_that_a_paused_update_did_not_reach_keep_their_restart_policy() -> None:
    async def script(swarm: SimSwarm) -> Watched:
        watched = await begin(swarm, service())

        def alter(spec: api.ServiceSpec) -> None:
            second_image(spec)
            spec.task.restart.condition = _Condition.ANY

        await watched.change(alter)
        await asyncio.sleep(30)
        return watched

    watched = played(
        script,
        {"image": "app:2", "run": 0.2, "exit": 1},
        {"slot": 1, "run": 20},  # ends while the update is paused
    )
    assert watched.states[-1] == "PAUSED"
    assert [task.status.state for task in watched.tasks if task.slot == 1] == [_State.COMPLETE]


def test_a_way_back_starts_global_tasks_again_that_had_ended() -> None:
    async def script(swarm: SimSwarm) -> Watched:
        spec = service(failure_action=_Action.ROLLBACK)
        getattr(spec, "global").SetInParent()
        watched = await begin(swarm, spec)
        await watched.change(second_image)
        await asyncio.sleep(20)
        return watched

    watched = played(
        script,
        {"image": "app:2", "run": 0.2, "exit": 1},
        {"node": "n2", "attempt": [1], "run": 2},
    )
    assert watched.states[-1] == "ROLLBACK_COMPLETED"
    running = [task for task in watched.tasks if task.status.state == _State.RUNNING]
    assert sorted(task.node_id for task in running) == ["n0", "n1", "n2"]


def test_a_way_back_that_fails_is_not_called_complete() -> None:
    """A stock manager would write `update completed` after these states.

    See docs/reference/control-loops.md.
    """

    async def script(swarm: SimSwarm) -> Watched:
        spec = service(failure_action=_Action.ROLLBACK)
        spec.rollback.CopyFrom(spec.update)
        watched = await begin(swarm, spec)
        await watched.change(second_image)
        await asyncio.sleep(20)
        return watched

    broken = {"run": 0.2, "exit": 1}
    watched = played(script, {"image": "app:2"} | broken, {"attempt": [2]} | broken)
    assert watched.states[-2:] == ["ROLLBACK_STARTED", "ROLLBACK_PAUSED"]
    assert watched.service.update_status.message.startswith("rollback paused due to failure")


def test_the_way_back_takes_no_restart_delay_and_is_watched() -> None:
    """The only task of the service failed: every second until the former spec runs is an outage."""

    async def script(swarm: SimSwarm) -> Watched:
        spec = service(1, failure_action=_Action.ROLLBACK)
        spec.task.restart.condition = _Condition.ANY
        spec.task.restart.delay.seconds = 30
        spec.rollback.CopyFrom(spec.update)
        watched = await begin(swarm, spec)
        await watched.change(second_image)
        await asyncio.sleep(20)
        return watched

    broken = {"image": "app:2", "run": 0.2, "exit": 1}
    watched = played(script, broken)
    assert watched.states[-1] == "ROLLBACK_COMPLETED"
    assert watched.starts[-1][1] == "app:1" and watched.starts[-1][0] < 5
    # The former spec fails now, too.
    watched = played(script, broken, {"image": "app:1", "attempt": [2], "run": 0.2, "exit": 1})
    assert watched.states[-1] == "ROLLBACK_PAUSED"


@pytest.mark.parametrize("delay", [0, 5])
def test_a_removed_node_keeps_no_global_task(delay: int) -> None:
    """Without a restart delay, a replacement must not be started, given up and replaced again."""

    async def script(swarm: SimSwarm) -> Watched:
        spec = service()
        getattr(spec, "global").SetInParent()
        spec.task.restart.condition = _Condition.ANY
        spec.task.restart.delay.seconds = delay
        watched = await begin(swarm, spec)
        await swarm.control.remove_node(api.RemoveNodeRequest(node_id="n0", force=True), None)
        await asyncio.sleep(0.1)
        return watched

    assert sorted(task.node_id for task in played(script).tasks) == ["n1", "n2"]


@pytest.mark.parametrize(
    ("delay", "commit_seconds", "after"),
    [(5, 0.001, 0.42), (0, 0.01, 0.105)],
    ids=["its replacement", "the failed task"],
)
def test_a_rollback_goes_on_if_the_reaper_deletes_a_task_at_once(
    monkeypatch: pytest.MonkeyPatch, delay: int, commit_seconds: float, after: float
) -> None:
    """The task fails `after` seconds after another service has started the reaper's pause."""
    monkeypatch.setattr(simswarm, "COMMIT_SECONDS", commit_seconds)

    def keep_no_history(tx: Transaction) -> None:
        cluster = edit(tx.all(api.Cluster)[0])
        cluster.spec.orchestration.task_history_retention_limit = 1
        tx.update(cluster)

    async def main() -> list[str]:
        async with simswarm.running(committer=simswarm.MergingCommitter) as swarm:
            await swarm.committer.update(keep_no_history)
            spec = service(1, failure_action="ROLLBACK")
            spec.update.monitor.seconds = 10
            spec.task.restart.condition = _Condition.ANY
            spec.task.restart.delay.seconds = delay
            watched = await begin(swarm, spec, 3)
            await watched.change(second_image)
            await asyncio.sleep(4)
            [new] = [task for task in watched.tasks if task.status.state == _State.RUNNING]
            other = service(1)
            other.annotations.name = "other"
            await swarm.control.create_service(api.CreateServiceRequest(spec=other), None)
            await asyncio.sleep(after)
            await swarm.workers[new.node_id].finish(new.id, 1)
            await asyncio.sleep(25)
            return watched.states

    assert run_virtual(main())[-1] == "ROLLBACK_COMPLETED"


def test_a_way_back_began_when_the_update_did() -> None:
    seen = []

    async def script(swarm: SimSwarm) -> Watched:
        watched = await begin(swarm, service(failure_action=_Action.ROLLBACK))
        await watched.change(second_image)
        for pause in (0.1, 20):
            await asyncio.sleep(pause)
            seen.append(watched.service.update_status)
        return watched

    played(script, {"image": "app:2", "run": 0.2, "exit": 1})
    assert [status.message for status in seen] == ["update in progress", "rollback completed"]
    assert seen[0].started_at == seen[1].started_at


def test_scaling_in_the_middle_of_an_update_does_not_delay_the_replaced_task() -> None:
    """The new task starts when the old one has stopped. The delay is only for tasks that failed."""

    async def script(swarm: SimSwarm) -> Watched:
        spec = service()
        spec.task.restart.condition = _Condition.ANY
        spec.task.restart.delay.seconds = 30
        watched = await begin(swarm, spec)
        await watched.change(second_image)
        await asyncio.sleep(1)  # the old one is stopping
        await watched.change(
            lambda spec: spec.replicated.MergeFrom(api.ReplicatedService(replicas=4))
        )
        await asyncio.sleep(20)
        return watched

    watched = played(script, {"image": "app:1", "stop": 2})
    assert watched.states[-1] == "COMPLETED"
    assert {slot for _, _, slot in watched.starts} == {1, 2, 3, 4}


def test_a_global_job_begins_again_on_a_node_that_was_drained_during_it() -> None:
    async def script(swarm: SimSwarm) -> Watched:
        spec = service()
        spec.global_job.SetInParent()
        spec.ClearField("update")
        watched = await begin(swarm, spec, settle=1.0)
        for availability, pause in ((_Availability.DRAIN, 9), (_Availability.ACTIVE, 20)):
            node = edit(swarm.store.view().get(api.Node, "n1"))
            node.spec.availability = availability
            await swarm.committer.update(lambda tx, node=node: tx.update(node))
            await asyncio.sleep(pause)
        return watched

    # Jobs do not react to changed nodes, but to tasks that end.
    watched = played(script, {"node": "n0", "run": 4}, {"node": "n2", "run": 15}, {"run": 6})
    complete = [task.node_id for task in watched.tasks if task.status.state == _State.COMPLETE]
    assert sorted(complete) == ["n0", "n1", "n2"]


def test_a_clock_that_is_set_back_does_not_hold_up_an_update() -> None:
    async def script(swarm: SimSwarm) -> Watched:
        spec = service(4)
        spec.update.delay.seconds = 5
        watched = await begin(swarm, spec)
        await watched.change(second_image)
        await asyncio.sleep(8)
        assert isinstance(swarm.clock, LoopClock)
        swarm.clock.start -= 3600
        await asyncio.sleep(120)
        return watched

    assert played(script).states[-1] == "COMPLETED"


def test_a_rollback_does_not_wait_for_tasks_that_never_ran() -> None:
    async def script(swarm: SimSwarm) -> Watched:
        spec = service(3, parallelism=0)
        spec.rollback.parallelism = 0
        watched = await begin(swarm, spec)

        def too_large(spec: api.ServiceSpec) -> None:
            spec.task.resources.reservations.memory_bytes = 1 << 40

        await watched.change(too_large)
        await asyncio.sleep(5)
        await watched.change_back()
        await asyncio.sleep(5)
        return watched

    watched = played(script)
    assert Counter(task.status.state for task in watched.tasks)[_State.RUNNING] == 3


def test_a_slot_whose_replacement_was_refused_is_updated_later() -> None:
    """The node reports on the old task after the plan was made, so the plan's change is refused."""
    spec = service(2)
    old = api.Service(id="web", spec=spec, spec_version=api.Version(index=1))
    new = edit(old)
    second_image(new.spec)
    new.spec_version.index = 2
    tasks = [a_running_task(old, slot) for slot in (1, 2)]
    store = store_of(new, api.Node(id="n"), *tasks)
    memo, updated = None, []
    for number in range(4):
        context = a_context(NOW + 10 * number, seed=number, memo=memo)
        plan = Orchestrator().plan(store.view(), "web", context)
        memo = plan.memo
        tx = store.begin(20 + 2 * number, NOW)
        if number == 1:  # the first plan only writes the status of the update
            for task in tasks:
                draft = edit(tx.get(api.Task, task.id) or task)
                draft.status.message = "still runs"
                tx.update(draft)
        make_where_possible(plan.changes, tx)
        for task in list(tx.all(api.Task)):  # new tasks start at once
            if task.spec_version.index == 2 and task.status.state != _State.RUNNING:
                draft = edit(task)
                draft.status.state = _State.RUNNING
                draft.desired_state = _State.RUNNING
                tx.update(draft)
                updated.append(task.slot)
        store.commit(tx, 21 + 2 * number)
    assert sorted(updated) == [1, 2]


def a_running_task(service: api.Service, slot: int) -> api.Task:
    task = api.Task(id=f"old{slot}", service_id=service.id, slot=slot, node_id="n")
    task.spec.CopyFrom(service.spec.task)
    task.spec_version.CopyFrom(service.spec_version)
    task.status.state = task.desired_state = _State.RUNNING
    return task
