"""Scheduled jobs with all control loops and simulated workers, in virtual time."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

import pytest

from swarmd import api
from swarmd.base.errors import InvalidArgument
from swarmd.base.labels import SCHEDULE_LABEL
from swarmd.cluster.model import schedules
from swarmd.cluster.orchestrator import Orchestrator, TaskReaper
from swarmd.daemon.objectmetrics import schedule_metrics
from tests.harness.services import simswarm
from tests.harness.services.planners import a_context, plan_twice, settle, store_of
from tests.harness.services.simservice import Watched, fail_over
from tests.harness.services.simswarm import Behaviour, SimSwarm
from tests.harness.virtual import run_virtual

MINUTE = 60
HOUR_BEGINS = 1_800_000_000.0
MODES = pytest.mark.parametrize("mode", ["replicated_job", "global_job"])


def play(script: Callable[[SimSwarm], Coroutine[Any, Any, None]], **rule: Any) -> None:
    """Run `script` with two nodes. It begins a second after a full hour."""

    async def run() -> None:
        async with simswarm.running(Behaviour([{"run": 5} | rule]), twice=True) as swarm:
            for name in ("n0", "n1"):
                await add_node(swarm, name)
            swarm.clock.start = HOUR_BEGINS + 1 - swarm.clock.monotonic()
            await script(swarm)

    run_virtual(run())


async def add_node(swarm: SimSwarm, name: str) -> None:
    node = api.Node(id=name, role=api.NodeRole.WORKER)
    node.description.hostname = name
    node.description.engine.SetInParent()
    await swarm.add_node(node, name)


async def until(swarm: SimSwarm, minute: float) -> None:
    await asyncio.sleep(HOUR_BEGINS + minute * MINUTE - swarm.clock.now())


async def create(
    swarm: SimSwarm, mode: str, expression: str | None = "*/10 * * * *", **settings: str
) -> Watched:
    """Create a service with two tasks in each run."""
    spec = api.ServiceSpec(annotations=api.Annotations(name="job"))
    labels = spec.annotations.labels
    labels.update({f"{SCHEDULE_LABEL}-{k.replace('_', '-')}": v for k, v in settings.items()})
    if expression is not None:
        labels[SCHEDULE_LABEL] = expression
    spec.task.container.image = "one"
    getattr(spec, mode).SetInParent()
    if mode == "replicated_job":
        spec.replicated_job.max_concurrent = spec.replicated_job.total_completions = 2
    response = await swarm.control.create_service(api.CreateServiceRequest(spec=spec), None)
    return Watched(swarm, response.service.id)


def history(swarm: SimSwarm, job: Watched) -> schedules.History:
    return schedules.history_of(swarm.store.view(), job.service.id)


def results(swarm: SimSwarm, job: Watched) -> list[str]:
    return [run.result for run in reversed(history(swarm, job).runs)]


def minutes(job: Watched) -> list[int]:
    """Return the minute in which each task has started."""
    return [int((at + 1) // MINUTE) for at, _, _ in job.starts]


@MODES
def test_a_job_runs_at_its_times_only(mode: str) -> None:
    async def script(swarm: SimSwarm) -> None:
        job = await create(swarm, mode)
        await until(swarm, 5)
        read = job.service
        await until(swarm, 12)
        assert (job.service.spec, job.service.spec_version) == (read.spec, read.spec_version)
        # The version is from before the run, which is no conflict.
        request = api.UpdateServiceRequest(
            service_id=read.id, service_version=read.meta.version, spec=read.spec
        )
        request.spec.task.container.image = "two"
        if mode == "replicated_job":
            request.spec.replicated_job.total_completions = 3
        await swarm.control.update_service(request, None)
        await add_node(swarm, "n2")
        await until(swarm, 22)
        await job.change_back()
        await until(swarm, 25)
        await job.change(lambda spec: spec.annotations.labels.pop(SCHEDULE_LABEL) and None)
        await until(swarm, 45)
        assert minutes(job) == [10, 10, 20, 20, 20]
        assert [image for _, image, _ in job.starts] == 2 * ["one"] + 3 * ["two"]
        assert results(swarm, job) == ["complete", "complete"]
        await job.change(lambda spec: None)  # now it is an ordinary job
        await until(swarm, 46)
        assert minutes(job)[5:7] == [45, 45]
        assert not swarm.store.view().all(api.Resource)

    play(script)


@MODES
@pytest.mark.parametrize(
    ("overlap", "started", "ended", "at_once"),
    [
        ("skip", [10, 30], ["complete", "running"], 2),
        ("replace", [10, 20, 30], ["replaced", "replaced", "running"], 2),
        ("allow", [10, 20, 30], ["complete", "running", "running"], 4),
    ],
)
def test_a_time_comes_during_a_run(
    mode: str, overlap: str, started: list[int], ended: list[str], at_once: int
) -> None:
    async def script(swarm: SimSwarm) -> None:
        job = await create(swarm, mode, overlap=overlap)
        await until(swarm, 12)
        await job.change(lambda spec: setattr(spec.task.container, "image", "two"))
        await until(swarm, 32)
        assert minutes(job) == sorted(2 * started)
        assert (results(swarm, job), job.running_max) == (ended, at_once)
        skipped = HOUR_BEGINS + 20 * MINUTE if overlap == "skip" else None
        assert history(swarm, job).skipped_at == skipped

    play(script, run=15 * MINUTE)


@MODES
@pytest.mark.parametrize("attempts", [0, 2])
def test_a_failed_run_ends_and_the_next_begins(mode: str, attempts: int) -> None:
    def restart(spec: api.ServiceSpec) -> None:
        spec.task.restart.condition = api.RestartPolicy.RestartCondition.ON_FAILURE
        spec.task.restart.max_attempts = attempts

    async def script(swarm: SimSwarm) -> None:
        job = await create(swarm, mode)
        if attempts:
            await job.change(restart)
        await until(swarm, 25)
        assert minutes(job) == sorted([10, 20] * 2 * (1 + attempts))
        assert results(swarm, job) == ["failed", "failed"]
        assert "non-zero exit (3)" in history(swarm, job).runs[0].error

    play(script, exit=3)


@MODES
def test_a_run_ends_when_its_nodes_are_lost(mode: str) -> None:
    async def script(swarm: SimSwarm) -> None:
        job = await create(swarm, mode)
        await until(swarm, 11)
        await swarm.lose(*swarm.workers.values(), with_tasks=True)
        await until(swarm, 12)
        assert results(swarm, job) == ["failed"]

    play(script, run=5 * MINUTE)


@MODES
@pytest.mark.parametrize("dies_at", [-1, 0.0015, 0.003, 0.06, 0.2, 3, 5.2, 5.3])
def test_a_change_of_leader_neither_doubles_nor_loses_a_run(mode: str, dies_at: float) -> None:
    async def script(swarm: SimSwarm) -> None:
        job = await create(swarm, mode, catch_up="0")
        await until(swarm, 9)
        await fail_over(swarm, MINUTE + dies_at)
        await until(swarm, 15)
        assert (minutes(job), results(swarm, job)) == ([10, 10], ["complete"])

    play(script)


@pytest.mark.parametrize(("limit", "started"), [("1h", [35, 40]), ("4m", [40])])
def test_one_missed_run_is_made_up_within_the_limit(limit: str, started: list[int]) -> None:
    async def script(swarm: SimSwarm) -> None:
        job = await create(swarm, "replicated_job", catch_up=limit)
        await swarm.kill_leader()
        await until(swarm, 35)
        await swarm.take_over()
        await until(swarm, 45)
        assert minutes(job) == sorted(2 * started)

    play(script)


@MODES
def test_a_job_that_gets_a_schedule_finishes_its_run(mode: str) -> None:
    async def script(swarm: SimSwarm) -> None:
        job = await create(swarm, mode, None)
        await until(swarm, 1)
        await job.change(lambda spec: spec.annotations.labels.update({SCHEDULE_LABEL: "@hourly"}))
        await until(swarm, 59)
        assert (minutes(job), results(swarm, job)) == ([0, 0], ["complete"])
        request = api.RemoveServiceRequest(service_id=job.service.id)
        await swarm.control.remove_service(request, None)
        await asyncio.sleep(1)
        assert not swarm.store.view().all(api.Resource)

    play(script, run=5 * MINUTE)


@pytest.mark.parametrize(
    ("mode", "expression", "settings", "shown"),
    [
        ("replicated_job", "0 25 * * *", {}, "0 3 * * *"),
        ("replicated_job", "", {}, "0 3 * * *"),
        ("global_job", "@daily", {"timezone": "Berlin"}, "Europe/Berlin"),
        ("global_job", "@daily", {"timezone": "CEST"}, "Europe/Berlin"),  # not EST
        ("global_job", "@daily", {"timezone": "utc"}, '"UTC"'),
        ("global_job", "@daily", {"zone": "UTC"}, "swarmd.schedule-timezone"),
        ("global_job", "@daily", {"overlap": "yes"}, "skip, replace or allow"),
        ("global_job", "@daily", {"catch_up": "5"}, "1h30m"),
        ("replicated", "@daily", {}, "--mode replicated-job"),
    ],
)
def test_a_bad_schedule_is_refused(
    mode: str, expression: str, settings: dict[str, str], shown: str
) -> None:
    async def script(swarm: SimSwarm) -> None:
        with pytest.raises(InvalidArgument) as refused:
            await create(swarm, mode, expression, **settings)
        assert shown in refused.value.message
        assert not swarm.store.view().all(api.Service)

    play(script)


@pytest.mark.parametrize(
    ("of_container", "label", "shown"),
    [
        (True, SCHEDULE_LABEL, "deploy.labels"),
        (False, "swarmd.shedule", "swarmd.schedule,"),
        (False, "Swarmd.Schedule", "swarmd.schedule,"),
        (False, "swarmd.cron", "swarmd.schedule,"),
        (False, "swarmd.timezone", "swarmd.schedule-timezone"),
        (False, "swarmd.shedule-overlap", "swarmd.schedule-overlap"),
    ],
)
def test_a_label_that_would_be_ignored_is_refused(
    of_container: bool, label: str, shown: str
) -> None:
    """Else the job would run at once, and never again."""
    spec = api.ServiceSpec(global_job=api.GlobalJob())
    spec.annotations.labels.update({"swarmd.socket": "viewer", "other.schedule": "x"})
    schedules.check_schedule(spec)
    (spec.task.container if of_container else spec.annotations).labels[label] = "@daily"
    with pytest.raises(InvalidArgument, match=shown):
        schedules.check_schedule(spec)


@MODES
def test_overlapping_runs_keep_their_results_beyond_the_task_history(mode: str) -> None:
    job, cluster = api.Service(id="job"), api.Cluster(id="c")
    getattr(job.spec, mode).SetInParent()
    job.spec.annotations.name, cluster.spec.annotations.name = "job", "default"
    job.spec.annotations.labels[SCHEDULE_LABEL] = "@hourly"
    cluster.spec.orchestration.task_history_retention_limit = 1
    job.job_status.job_iteration.index = 3
    kind = api.Extension(id="e", annotations=api.Annotations(name=schedules.HISTORIES.name))
    runs = tuple(schedules.Run(iteration, "schedule", 0) for iteration in (3, 2))
    stored = api.Resource(id="h", kind=schedules.HISTORIES.name)
    stored.annotations.name = schedules.HISTORIES.resource_name("job")
    stored.payload.CopyFrom(schedules.HISTORIES.encode(schedules.History(runs=runs)))
    tasks = [api.Task(id=f"t{number}", service_id="job", node_id="n") for number in range(4)]
    for number, task in enumerate(tasks):
        task.job_iteration.index = number
        task.desired_state = task.status.state = api.TaskState.COMPLETE
    store = store_of(cluster, api.Node(id="n"), job, kind, stored, *tasks)
    settle(TaskReaper(), store, 0)
    assert {task.id for task in store.view().all(api.Task)} == {"t2", "t3"}


@pytest.mark.parametrize(("overlap", "overrun"), [("skip", 1), ("replace", 1), ("allow", 0)])
def test_a_metric_shows_a_run_that_outlasts_the_next_time(overlap: str, overrun: int) -> None:
    async def script(swarm: SimSwarm) -> None:
        def value() -> float:
            samples = (s for family in schedule_metrics(swarm.store.view()) for s in family.samples)
            return next(s.value for s in samples if s.name == "swarmd_schedule_overrun")

        job = await create(swarm, "replicated_job", overlap=overlap)
        await until(swarm, 19)
        assert value() == 0
        await until(swarm, 21)
        assert value() == overrun
        await job.change(lambda spec: spec.annotations.labels.update({SCHEDULE_LABEL: "@yearly"}))
        await until(swarm, 40)
        assert value() == 0

    play(script, run=15 * MINUTE)


@MODES
def test_a_run_waits_for_the_last_one_also_if_stopping_that_met_a_conflict(mode: str) -> None:
    job, state = api.Service(id="job"), api.TaskState
    getattr(job.spec, mode).SetInParent()
    job.job_status.job_iteration.index = 1
    old = api.Task(id="old", service_id="job", node_id="n", desired_state=state.COMPLETE)
    old.status.state = state.RUNNING
    new = api.Task(id="new", service_id="job", node_id="n", desired_state=state.READY)
    new.job_iteration.index = 1
    store = store_of(job, old, new, api.Node(id="n"))
    [change] = plan_twice(Orchestrator(), store, "job", a_context()).changes
    assert (change.object.id, change.object.desired_state) == ("old", state.REMOVE)
