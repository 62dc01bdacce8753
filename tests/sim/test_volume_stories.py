"""Services with a bound volume through partitions, new deploys and scaling, in virtual time."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from swarmd import api
from swarmd.cluster.controllers.volumes import volumes
from swarmd.cluster.controllers.volumes.bindingreaper import KEEP_SECONDS
from swarmd.cluster.model.volumes import BINDINGS, LOCAL_VOLUMES_LABEL
from swarmd.cluster.scheduler.handover import STOP_MARGIN_SECONDS
from swarmd.cluster.store import edit
from tests.harness.services import simswarm
from tests.harness.services.layouts import a_service
from tests.harness.services.simservice import begin
from tests.harness.services.simswarm import SimSwarm
from tests.harness.virtual import run_virtual

State = api.TaskState


class Story:
    """A swarm of the nodes n0 to n2, whose services mount the volume `data`."""

    def __init__(self, swarm: SimSwarm) -> None:
        self.swarm = swarm

    def service(self, name: str) -> api.Service:
        found = self.swarm.store.view().named(api.Service, name)
        assert found is not None
        return found

    def tasks(self, state: api.TaskState) -> list[api.Task]:
        return [
            task for task in self.swarm.store.view().all(api.Task) if task.status.state == state
        ]

    def nodes(self) -> list[str]:
        return sorted(task.node_id for task in self.tasks(State.RUNNING))

    def errors(self) -> list[str]:
        return [task.status.err for task in self.tasks(State.PENDING)]

    async def create(
        self, name: str, seconds: float, replicas: int = 1, on: str = "", volume: str = "data"
    ) -> None:
        spec = a_service(name, replicas).spec
        spec.task.container.mounts.add(type="VOLUME", source=volume, target="/data")
        spec.task.placement.constraints.extend([f"node.hostname=={on}"] if on else [])
        await self.swarm.control.create_service(api.CreateServiceRequest(spec=spec), None)
        await asyncio.sleep(seconds)

    async def update(self, name: str, seconds: float, replicas: int = 1, force: int = 0) -> None:
        old = self.service(name)
        request = api.UpdateServiceRequest(
            service_id=old.id, service_version=old.meta.version, spec=old.spec
        )
        request.spec.replicated.replicas = replicas
        request.spec.task.force_update += force
        await self.swarm.control.update_service(request, None)
        await asyncio.sleep(seconds)

    async def remove(self, name: str, seconds: float) -> None:
        request = api.RemoveServiceRequest(service_id=self.service(name).id)
        await self.swarm.control.remove_service(request, None)
        await asyncio.sleep(seconds)


def play(script: Callable[[Story], Awaitable[None]], *rules: dict[str, Any], seed: int = 1) -> None:
    async def run() -> None:
        async with simswarm.running(simswarm.Behaviour(rules), seed) as swarm:
            await begin(swarm, a_service("idle", 0).spec, 0)
            await script(Story(swarm))

    run_virtual(run())


@pytest.mark.parametrize("cause", ["partition", "removal"])
@pytest.mark.parametrize("stop_seconds", [8, 10**6])
def test_task_waits_for_the_earlier_one_but_not_for_ever(cause: str, stop_seconds: int) -> None:
    async def script(story: Story) -> None:
        await story.create("db", 10)
        [old] = story.tasks(State.RUNNING)
        if cause == "partition":
            await story.swarm.lose(story.swarm.workers[old.node_id])
            await asyncio.sleep(600)
            await story.swarm.connect(story.swarm.workers[old.node_id])
        else:
            await story.remove("db", 0)
            await story.create("postgres", 0)
        await asyncio.sleep(min(stop_seconds, STOP_MARGIN_SECONDS) - 1)
        assert story.errors() == [
            "waiting for an earlier task, db.1, to stop: it still has the volume data on node "
            + old.node_id
        ]
        await asyncio.sleep(3)
        assert [t.node_id for t in story.tasks(State.RUNNING) if t.id != old.id] == [old.node_id]

    play(script, {"stop": stop_seconds})


@pytest.mark.parametrize("updated", [["db"], ["db", "backup"]])
def test_updates_of_sharers_take_no_longer_than_a_stop(updated: list[str]) -> None:
    async def script(story: Story) -> None:
        await story.create("db", 5)
        await story.create("backup", 5)
        nodes = story.nodes()
        for name in updated:
            await story.update(name, 0, force=1)
        await asyncio.sleep(10)
        running = story.tasks(State.RUNNING)
        assert story.nodes() == nodes and sum(t.spec.force_update for t in running) == len(updated)

    play(script, {"stop": 8})


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("event", ["none", "update", "lost", "still lost"])
def test_service_returns_to_its_copy_after_scaling_out_and_in(event: str, seed: int) -> None:
    async def script(story: Story) -> None:
        await story.create("db", 10)
        [home] = story.nodes()
        await story.update("db", 30, replicas=2, force=event == "update")
        if "lost" in event:
            await story.swarm.lose(story.swarm.workers[home], with_tasks=event == "still lost")
            await asyncio.sleep(20)
        if event == "lost":
            await story.swarm.connect(story.swarm.workers[home])
        scaled_in = edit(story.service("db"))
        scaled_in.spec.replicated.replicas = 1
        [warning] = volumes.deploy_warnings(story.swarm.store.view(), scaled_in)
        assert "db returns to its data, and its tasks elsewhere stop" in warning
        await story.update("db", 20, replicas=1)
        if event == "still lost":
            assert [error.split(".")[0] for error in story.errors()] == [
                f"volume data is on node {home}, which is down"
            ]
        else:
            assert story.nodes() == [home]
        copies = volumes.inventory(story.swarm.store.view())["data"]
        assert [copy.node_id for copy in copies if copy.is_bound] == [home]

    play(script, seed=seed)


def test_scaling_down_keeps_the_slots_whose_volumes_a_new_deploy_gets() -> None:
    async def script(story: Story) -> None:
        await story.create("db", 10, replicas=3, volume="data-{{.Task.Slot}}")
        [first] = (task for task in story.tasks(State.RUNNING) if task.slot == 1)
        await story.swarm.lose(story.swarm.workers[first.node_id])
        await asyncio.sleep(20)
        await story.update("db", 10, replicas=2)
        await story.swarm.connect(story.swarm.workers[first.node_id])
        await asyncio.sleep(20)
        assert sorted(task.slot for task in story.tasks(State.RUNNING)) == [1, 2]

    play(script)


def test_operator_chooses_among_the_copies_of_former_replicas() -> None:
    async def script(story: Story) -> None:
        await story.create("db", 10, replicas=2)
        nodes = ", ".join(story.nodes())
        for node in map(edit, story.swarm.store.view().all(api.Node)):
            node.description.engine.labels[LOCAL_VOLUMES_LABEL] = "data" * (node.id in nodes)
            story.swarm.committer.now(lambda tx, node=node: tx.update(node))
        await story.update("db", 10, replicas=0)
        await story.update("db", 10, replicas=1)
        [error] = story.errors()
        assert error.startswith(f"volume data exists on the nodes {nodes}. Choose")

    play(script)


def test_volume_that_never_held_data_stays_free_when_its_tasks_are_deleted() -> None:
    async def script(story: Story) -> None:
        await story.create("db", 22, on="n0")
        await story.remove("db", 10)
        await story.create("db", 10, on="n2")
        assert story.nodes() == ["n2"]

    play(script, {"node": "n0", "reject": "No such image"})


def test_binding_goes_after_its_service_and_its_volume() -> None:
    async def script(story: Story) -> None:
        await story.create("db", 10, on="n0")
        for report, count in (("data", 1), ("", 0)):
            node = edit(next(n for n in story.swarm.store.view().all(api.Node) if n.id == "n0"))
            node.description.engine.labels[LOCAL_VOLUMES_LABEL] = report
            story.swarm.committer.now(lambda tx, node=node: tx.update(node))
            if report:
                await story.remove("db", 2 * KEEP_SECONDS)
            await asyncio.sleep(10)
            assert len(BINDINGS.all(story.swarm.store.view())) == count

    play(script)
