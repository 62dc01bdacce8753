"""Services that wait for others, and tasks with privileges, in virtual time."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

import pytest

from swarmd import api
from swarmd.base.errors import InvalidArgument
from swarmd.base.labels import DEPENDS_ON_LABEL
from tests.harness.services import simswarm
from tests.harness.services.simservice import Watched, fail_over
from tests.harness.services.simswarm import Behaviour, SimSwarm
from tests.harness.virtual import run_virtual

_Condition = api.RestartPolicy.RestartCondition


def play(script: Callable[[SimSwarm], Coroutine[Any, Any, None]], *rules: dict[str, Any]) -> None:
    """Run `script` with two nodes, of which `n1` allows devices."""

    async def run() -> None:
        async with simswarm.running(Behaviour(rules), twice=True) as swarm:
            for name, allowed in (("n0", "gpus"), ("n1", "devices")):
                node = api.Node(id=name, role=api.NodeRole.WORKER)
                node.description.hostname = name
                node.description.engine.labels[f"swarmd.allow.{allowed}"] = "true"
                await swarm.add_node(node, name)
            await script(swarm)

    run_virtual(run())


async def create(
    swarm: SimSwarm, name: str, needs: str = "", mode: str = "replicated", **labels: str
) -> Watched:
    spec = api.ServiceSpec(annotations=api.Annotations(name=name, labels={DEPENDS_ON_LABEL: needs}))
    spec.task.container.image = name
    spec.task.container.labels.update({f"swarmd.{key}": text for key, text in labels.items()})
    spec.task.restart.condition = _Condition.NONE
    getattr(spec, mode).SetInParent()
    if mode == "replicated":
        spec.replicated.replicas = 2
    elif mode == "replicated_job":
        spec.replicated_job.max_concurrent, spec.replicated_job.total_completions = 1, 2
    response = await swarm.control.create_service(api.CreateServiceRequest(spec=spec), None)
    return Watched(swarm, response.service.id)


def errors(service: Watched) -> set[str]:
    return {task.status.err for task in service.tasks if task.status.state == api.TaskState.PENDING}


@pytest.mark.parametrize("leader_dies_at", [None, 0.0, 5.0, 19.5])
@pytest.mark.parametrize("mode", ["replicated", "global", "replicated_job", "global_job"])
def test_a_task_waits_until_its_dependency_is_healthy(
    mode: str, leader_dies_at: float | None
) -> None:
    async def script(swarm: SimSwarm) -> None:
        web, db = await create(swarm, "web", "db:healthy", mode), await create(swarm, "db")
        change = leader_dies_at is not None and asyncio.create_task(
            fail_over(swarm, leader_dies_at)
        )
        await asyncio.sleep(15)
        assert errors(web) == {"waiting for db to be healthy"}
        await asyncio.sleep(15)
        assert db.starts[0][0] <= web.starts[0][0]
        assert not errors(web)
        assert not change or change.done()

    play(script, {"service": "db", "health": 20})


def test_started_does_not_wait_for_the_health_check() -> None:
    async def script(swarm: SimSwarm) -> None:
        web = await create(swarm, "web", "db")
        await asyncio.sleep(5)
        assert errors(web) == {"waiting for db to start (there is no such service)"}
        db = await create(swarm, "db")
        await asyncio.sleep(5)
        assert (len(web.starts), db.starts) == (2, [])

    play(script, {"service": "db", "health": 20})


@pytest.mark.parametrize("mode", ["replicated_job", "global_job"])
def test_each_run_of_a_job_is_waited_for_to_its_end(mode: str) -> None:
    async def script(swarm: SimSwarm) -> None:
        job, web = (
            await create(swarm, "job", mode=mode),
            await create(swarm, "web", "job:completed"),
        )
        for starts in (2, 4):
            await asyncio.sleep(5)
            said = {*errors(web), web.service.update_status.message.partition("; ")[2]}
            assert "waiting for job to complete" in said
            await asyncio.sleep(35)
            assert len(web.starts) == len(job.starts) == starts
            assert web.starts[starts - 2][0] >= job.starts[-1][0] + 9.9
            await job.change(lambda spec: None)
            await web.change(lambda spec: spec.task.container.env.append("NEW=1"))

    play(script, {"service": "job", "run": 10})


def test_a_failed_job_holds_back_all_but_optional_dependents() -> None:
    async def script(swarm: SimSwarm) -> None:
        await create(swarm, "job", mode="replicated_job")
        web = await create(swarm, "web", "job:completed")
        easy = await create(swarm, "easy", "job:completed:optional,absent:optional")
        await asyncio.sleep(30)
        assert (errors(web), len(easy.starts)) == ({"waiting for job to complete"}, 2)
        await web.change(lambda spec: spec.annotations.labels.clear())
        await asyncio.sleep(5)
        assert len(web.starts) == 2

    play(script, {"service": "job", "run": 1, "exit": 1})


def test_a_dependency_that_fails_later_stops_nothing_not_even_by_an_update() -> None:
    async def script(swarm: SimSwarm) -> None:
        db, web = await create(swarm, "db"), await create(swarm, "web", "db:healthy")
        await asyncio.sleep(60)
        assert {task.status.state for task in db.tasks} == {api.TaskState.FAILED}
        await web.change(lambda spec: spec.task.container.env.append("NEW=1"))
        await fail_over(swarm, 10)
        await asyncio.sleep(30)
        assert [task.status.state for task in web.tasks] == [api.TaskState.RUNNING] * 2
        assert web.service.update_status.message.endswith("; waiting for db to be healthy")
        await db.change(lambda spec: setattr(spec.task.container, "image", "mended"))
        await asyncio.sleep(30)
        assert (web.states[-1], len(web.starts)) == ("COMPLETED", 4)

    play(script, {"image": "db", "run": 10, "exit": 1})


def test_cycles_and_malformed_labels_are_refused() -> None:
    async def script(swarm: SimSwarm) -> None:
        await create(swarm, "a", "b")
        b = await create(swarm, "b", "c")
        for needs, text in (
            ("A", "cycle: c -> a -> b -> c"),
            ("c", "c -> c"),
            ("a:soon", "invalid"),
        ):
            with pytest.raises(InvalidArgument, match=text):
                await create(swarm, "c", needs)
        with pytest.raises(InvalidArgument, match="cycle"):
            await b.change(lambda spec: spec.annotations.labels.update({DEPENDS_ON_LABEL: "a"}))
        with pytest.raises(InvalidArgument, match=r"invalid label swarmd\.pid"):
            await create(swarm, "c", pid="container:other")
        await b.change(lambda spec: spec.annotations.labels.clear())
        await create(swarm, "c", "a")
        with pytest.raises(InvalidArgument, match="cycle"):
            await b.change_back()

    play(script)


def test_privileged_tasks_go_only_to_nodes_that_allow_all_they_need() -> None:
    async def script(swarm: SimSwarm) -> None:
        reader = await create(swarm, "reader", devices='["/dev/zero"]')
        root = await create(swarm, "root", devices='["/dev/zero"]', privileged="true")
        await asyncio.sleep(5)
        assert [task.node_id for task in reader.tasks] == ["n1", "n1"]
        [error] = errors(root)
        assert "devices, privileged not allowed on 2 nodes" in error
        assert "--allow-privileges devices,privileged" in error

    play(script)
