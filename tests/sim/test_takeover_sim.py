"""A leader dies during unfinished work, and the next one continues from the store."""

from __future__ import annotations

import asyncio
from collections import Counter
from itertools import pairwise
from typing import Any

import pytest

from swarmd import api
from swarmd.cluster.model.states import reported_at
from tests.harness.services.simservice import ELECTION_SECONDS, Watched, begin, fail_over, played
from tests.harness.services.simswarm import SimSwarm

_State = api.TaskState
_Action = api.UpdateConfig.FailureAction
_Condition = api.RestartPolicy.RestartCondition

NEW = {"image": "app:2", "start": 1.0, "stop": 0.5}
BROKEN = {"image": "app:2", "run": 0.5, "exit": 1}


def web(**update: Any) -> api.ServiceSpec:
    """Return a service with five replicas, updated one by one with two seconds between them."""
    spec = api.ServiceSpec(annotations=api.Annotations(name="web"))
    spec.task.container.image = "app:1"
    spec.task.restart.condition = _Condition.ANY
    spec.task.restart.delay.seconds = 8
    spec.replicated.replicas = 5
    config = api.UpdateConfig(parallelism=1, **update)
    config.delay.seconds, config.monitor.seconds = 2, 1
    spec.update.CopyFrom(config)
    spec.rollback.CopyFrom(config)
    return spec


def updated(spec: api.ServiceSpec, after: float, *rules: dict[str, Any]) -> Watched:
    """Update the image, and change the leader `after` seconds later."""

    async def script(swarm: SimSwarm) -> Watched:
        watched = await begin(swarm, spec)
        await watched.change(lambda spec: spec.task.container.MergeFrom(image("app:2")))
        await fail_over(swarm, after)
        await asyncio.sleep(60)
        return watched

    return played(script, *rules)


def image(name: str) -> api.ContainerSpec:
    return api.ContainerSpec(image=name)


MOMENTS = [0.0, 0.3, 0.9, 1.6, 2.5, 3.4, 4.3, 6.8, 12.0, 14.1, 15.5]


@pytest.mark.parametrize("after", MOMENTS)
def test_a_rolling_update_keeps_its_timing(after: float) -> None:
    watched = updated(web(), after, NEW)
    assert watched.states[-2:] == ["UPDATING", "COMPLETED"]
    assert watched.fewest == 4, "one at a time"
    assert Counter(name for _, name, _ in watched.starts) == {"app:2": 5}, "each slot once"
    times = [at for at, _, _ in watched.starts]
    assert all(later - earlier >= 3.0 for earlier, later in pairwise(times))
    assert times[-1] < 15 + ELECTION_SECONDS + 2, "no restart delay is served"


@pytest.mark.parametrize("after", MOMENTS)
def test_an_update_that_starts_first_never_has_a_task_too_few(after: float) -> None:
    order = api.UpdateConfig.UpdateOrder.START_FIRST
    watched = updated(web(order=order), after, NEW | {"start": 4.0})
    assert watched.states[-1] == "COMPLETED"
    assert (watched.fewest, watched.running_max) == (5, 6)
    assert Counter(name for _, name, _ in watched.starts) == {"app:2": 5}


@pytest.mark.parametrize("after", [0.0, 0.3, 0.6, 0.9, 1.5, 4.0])
def test_a_failing_update_pauses_and_stays_paused(after: float) -> None:
    watched = updated(web(), after, BROKEN)
    assert watched.states[-1] == "PAUSED"
    assert {slot for _, _, slot in watched.starts} == {5}, "the other slots are left alone"
    assert watched.service.update_status.message.startswith("update paused due to failure")


@pytest.mark.parametrize("after", [0.3, 3.0, 4.0, 4.4, 5.0, 6.5, 9.0])
def test_a_way_back_ends_with_the_former_spec(after: float) -> None:
    """One of five tasks may fail. The second failure starts the rollback."""
    spec = web(failure_action=_Action.ROLLBACK, max_failure_ratio=0.2)
    watched = updated(spec, after, BROKEN | {"slot": [3, 4]}, NEW)
    assert watched.states[-2:] == ["ROLLBACK_STARTED", "ROLLBACK_COMPLETED"]
    assert watched.fewest >= 2, "the two that failed, and one at a time"
    running = [task for task in watched.tasks if task.status.state == _State.RUNNING]
    assert [task.spec.container.image for task in running] == ["app:1"] * 5


@pytest.mark.parametrize("after", [3.0, 9.0, 14.0])
def test_a_failure_counts_after_its_slot_has_failed_many_times(after: float) -> None:
    """The history of a slot is short: the task that the update replaced may be deleted by then."""
    spec = web(failure_action=_Action.ROLLBACK, max_failure_ratio=0.25)
    spec.update.delay.seconds = 15
    spec.task.restart.delay.seconds = 1
    watched = updated(spec, after, BROKEN | {"slot": [4, 5]}, NEW)
    assert watched.states[-2:] == ["ROLLBACK_STARTED", "ROLLBACK_COMPLETED"]
    assert {slot for _, name, slot in watched.starts if name == "app:2"} == {4, 5}


@pytest.mark.parametrize("after", [0.0, 3.0, 7.0])
def test_a_restart_delay_goes_on(after: float) -> None:
    async def script(swarm: SimSwarm) -> Watched:
        watched = await begin(swarm, web(), settle=4.0)
        [failed] = [task for task in watched.tasks if task.status.state == _State.FAILED]
        watched.begun = reported_at(failed) - swarm.clock.start
        await fail_over(swarm, after)
        await asyncio.sleep(20)
        return watched

    watched = played(script, {"slot": 2, "attempt": [1], "run": 3, "exit": 1})
    [(at, _, slot)] = watched.starts
    assert slot == 2
    assert 8.0 <= at < 8.0 + ELECTION_SECONDS + 1.0


def test_a_leader_whose_clock_was_ahead_holds_no_task_back() -> None:
    async def script(swarm: SimSwarm) -> Watched:
        watched = await begin(swarm, web(), settle=4.0)
        await swarm.kill_leader()
        swarm.clock.start -= 3600
        await swarm.take_over()
        await asyncio.sleep(20)
        return watched

    watched = played(script, {"slot": 2, "attempt": [1], "run": 3, "exit": 1})
    assert [slot for _, _, slot in watched.starts] == [2]


def test_tasks_that_are_still_stopping_are_not_forgotten() -> None:
    """Otherwise their addresses and ports would be given to other tasks."""

    async def script(swarm: SimSwarm) -> Watched:
        watched = await begin(swarm, web())
        await watched.change(
            lambda spec: spec.replicated.CopyFrom(api.ReplicatedService(replicas=2))
        )
        await fail_over(swarm, 1.0)
        await asyncio.sleep(1)
        return watched

    watched = played(script, {"stop": 9})
    assert Counter(task.desired_state for task in watched.tasks) == {
        _State.RUNNING: 2,
        _State.REMOVE: 3,
    }


def job(name: str = "replicated") -> api.ServiceSpec:
    """Return a job with six completions, two at a time, or one on each node."""
    spec = api.ServiceSpec(annotations=api.Annotations(name="job"))
    spec.task.container.image = "app:1"
    spec.task.restart.condition = _Condition.ON_FAILURE
    spec.task.restart.delay.seconds = 1
    if name == "replicated":
        spec.replicated_job.total_completions, spec.replicated_job.max_concurrent = 6, 2
    else:
        spec.global_job.SetInParent()
    return spec


@pytest.mark.parametrize("after", [0.0, 0.2, 0.9, 1.3, 2.0, 3.5, 5.0])
def test_a_job_goes_on(after: float) -> None:
    async def script(swarm: SimSwarm) -> Watched:
        watched = await begin(swarm, job(), settle=0.0)
        await fail_over(swarm, after)
        await asyncio.sleep(30)
        return watched

    fails = {"slot": 3, "attempt": [1], "run": 0.5, "exit": 1}
    watched = played(script, fails, {"run": 1.0})
    complete = [task.slot for task in watched.tasks if task.status.state == _State.COMPLETE]
    assert sorted(complete) == [0, 1, 2, 3, 4, 5]
    assert len(watched.tasks) == 7, "one failed once"
    assert watched.running_max <= 2


def test_a_global_job_that_its_leader_did_not_live_to_start() -> None:
    async def script(swarm: SimSwarm) -> Watched:
        former = await begin(swarm, web())
        await swarm.kill_leader()
        request = api.CreateServiceRequest(spec=job("global"))
        id = (await swarm.control.create_service(request, None)).service.id
        await swarm.take_over()
        await asyncio.sleep(10)
        assert former.fewest == 5
        return Watched(swarm, id)

    watched = played(script, {"service": "job", "run": 1.0})
    assert sorted(task.node_id for task in watched.tasks) == ["n0", "n1", "n2"]


def test_a_new_leader_runs_no_finished_job_on_new_nodes() -> None:
    async def script(swarm: SimSwarm) -> Watched:
        watched = await begin(swarm, job("global"))
        await swarm.add_node(api.Node(id="late", role=api.NodeRole.WORKER), "late")
        await fail_over(swarm, 1.0)
        await asyncio.sleep(10)
        return watched

    watched = played(script, {"run": 1.0})
    assert sorted(task.node_id for task in watched.tasks) == ["n0", "n1", "n2"]


@pytest.mark.parametrize("after", [0.3, 1.6, 3.4, 5.0])
def test_a_global_service_is_updated_one_by_one(after: float) -> None:
    spec = web()
    getattr(spec, "global").SetInParent()
    watched = updated(spec, after, NEW)
    assert watched.states[-1] == "COMPLETED"
    assert Counter(name for _, name, _ in watched.starts) == {"app:2": 3}
    times = [at for at, _, _ in watched.starts]
    assert all(later - earlier >= 3.0 for earlier, later in pairwise(times))
