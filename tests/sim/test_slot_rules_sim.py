"""The rules for updates also hold for scaling, jobs, full networks and nodes that come and go."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable
from typing import Any

import pytest

from swarmd import api
from swarmd.base.errors import SwarmError
from swarmd.cluster.model.nodes import STOPPING_LABEL, VERSION_LABEL
from swarmd.cluster.store import Transaction, edit
from tests.harness.services.simservice import Watched, begin, fail_over, played
from tests.harness.services.simswarm import SimSwarm
from tests.sim.test_update_rules_sim import MODES, ORDERS, force, host_port, images, running, web
from tests.sim.test_updates_sim import second_image

_State = api.TaskState
_Node = api.NodeStatus.State
JOBS = ["replicated_job", "global_job"]


async def change_node(swarm: SimSwarm, id: str, alter: Callable[[api.Node], None]) -> None:
    def change(tx: Transaction) -> None:
        (draft,) = (edit(node) for node in tx.all(api.Node) if node.id == id)
        alter(draft)
        tx.update(draft)

    await swarm.committer.update(change)


async def set_availability(swarm: SimSwarm, id: str, availability: str) -> None:
    await change_node(swarm, id, lambda node: setattr(node.spec, "availability", availability))


async def scale(watched: Watched, replicas: int) -> None:
    await watched.change(lambda spec: setattr(spec.replicated, "replicas", replicas))


def completed(watched: Watched) -> list[api.Task]:
    return [task for task in watched.tasks if task.status.state == _State.COMPLETE]


async def down_and_up(swarm: SimSwarm, watched: Watched) -> None:
    await scale(watched, 0)
    await asyncio.sleep(1)
    await scale(watched, 3)


async def down_update_and_up(swarm: SimSwarm, watched: Watched) -> None:
    await scale(watched, 0)
    await asyncio.sleep(0.5)
    await watched.change(second_image)
    await asyncio.sleep(0.5)
    await scale(watched, 3)


async def drain_and_activate(swarm: SimSwarm, watched: Watched) -> None:
    await set_availability(swarm, "n0", "DRAIN")
    await asyncio.sleep(1)
    await set_availability(swarm, "n0", "ACTIVE")


async def rerun(swarm: SimSwarm, watched: Watched) -> None:
    await watched.change(force)


@pytest.mark.parametrize(
    ("mode", "act"),
    [
        ("replicated", down_and_up),
        ("replicated", down_update_and_up),
        ("global", drain_and_activate),
        ("replicated_job", rerun),
        ("global_job", rerun),
    ],
)
@pytest.mark.parametrize("after", [None, 5])
def test_a_new_task_starts_when_the_former_one_has_stopped(
    mode: str, act: Any, after: float | None
) -> None:
    spec = web(mode)
    spec.task.container.stop_grace_period.seconds = 120
    spec.task.restart.delay.seconds = 300

    async def script(swarm: SimSwarm) -> Watched:
        watched = await begin(swarm, spec)
        await act(swarm, watched)
        if after is not None:
            await fail_over(swarm, after)
        await asyncio.sleep(120)
        return watched

    watched = played(script, {"stop": 100})
    assert (len(running(watched)), watched.running_max) == (3, 3)
    assert all(100 <= at < 102 for at, *_ in watched.starts)


def test_with_start_first_scaling_up_waits_for_no_former_task() -> None:
    async def script(swarm: SimSwarm) -> Watched:
        watched = await begin(swarm, web(order="START_FIRST"))
        await down_and_up(swarm, watched)
        await asyncio.sleep(2)
        return watched

    assert len(played(script, {"stop": 100}).starts) == 3


@pytest.mark.parametrize("attempts", [1, 3])
def test_drains_do_not_use_up_the_restarts_of_a_global_service(attempts: int) -> None:
    spec = web("global")
    spec.task.restart.max_attempts = attempts

    async def script(swarm: SimSwarm) -> Watched:
        watched = await begin(swarm, spec)
        for _ in range(5):
            await drain_and_activate(swarm, watched)
            await asyncio.sleep(5)
        return watched

    assert len(running(played(script))) == 3


@pytest.mark.parametrize("returns", [False, True])
@pytest.mark.parametrize("after", [None, 0.0])
def test_a_replicated_job_ends_although_a_node_is_down(returns: bool, after: float | None) -> None:
    spec = web("replicated_job")
    spec.replicated_job.total_completions = 7

    async def script(swarm: SimSwarm) -> Watched:
        watched = await begin(swarm, spec, 2)
        await swarm.lose(swarm.workers["n0"])
        if after is not None:
            await fail_over(swarm, after)
        await asyncio.sleep(18)
        if returns:  # and says that its task has completed, too
            await swarm.connect(swarm.workers["n0"])
        await asyncio.sleep(100)
        return watched

    watched = played(script, {"run": 20})
    assert {task.slot for task in completed(watched)} == set(range(7))
    # Docker's client waits for every task that still seems to run, unless it is to be removed.
    assert all(task.desired_state == _State.REMOVE for task in running(watched))


def test_a_global_job_gives_up_the_task_of_a_node_that_is_down() -> None:
    async def script(swarm: SimSwarm) -> Watched:
        watched = await begin(swarm, web("global_job"))
        await swarm.lose(swarm.workers["n0"])
        await asyncio.sleep(1)
        return watched

    watched = played(script, {"node": "n0"}, {"run": 1})
    assert [task.desired_state for task in running(watched)] == [_State.SHUTDOWN]


def stop_daemon(node: api.Node) -> None:
    node.status.state = _Node.DISCONNECTED
    node.description.engine.labels[STOPPING_LABEL] = "true"


def lose_engine(node: api.Node) -> None:
    node.description.engine.Clear()
    node.description.engine.labels[VERSION_LABEL] = "1"
    node.description.resources.ClearField("generic")


def be_sound(node: api.Node) -> None:
    lose_engine(node)
    node.status.state = _Node.READY
    node.description.engine.engine_version = "20"
    node.description.engine.labels["disk"] = "ssd"
    node.description.engine.plugins.add(type="Network", name="overlay")
    gpu = node.description.resources.generic.add().discrete_resource_spec
    gpu.kind, gpu.value = "gpu", 4


@pytest.mark.parametrize("absence", [stop_daemon, lose_engine])
def test_a_global_job_reaches_a_node_that_was_away(absence: Callable[[api.Node], None]) -> None:
    async def script(swarm: SimSwarm) -> Watched:
        watched = await begin(swarm, web("global_job"))
        await change_node(swarm, "n0", absence)
        await watched.change(force)
        await asyncio.sleep(30)
        await change_node(swarm, "n0", be_sound)
        await asyncio.sleep(5)
        return watched

    assert len(completed(played(script, {"run": 1}))) == 3


@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize("need", ["label", "gpu"])
def test_an_engine_that_does_not_respond_for_a_moment_costs_no_task(mode: str, need: str) -> None:
    spec = web(mode)
    if need == "label":
        spec.task.placement.constraints.append("engine.labels.disk==ssd")
    else:
        gpu = spec.task.resources.reservations.generic.add().discrete_resource_spec
        gpu.kind, gpu.value = "gpu", 4

    async def script(swarm: SimSwarm) -> Watched:
        watched = await begin_sound(swarm, spec)
        for alter in (stop_daemon, lose_engine, be_sound):
            await change_node(swarm, "n0", alter)
            await asyncio.sleep(5)
        return watched

    watched = played(script)
    assert (watched.fewest, watched.starts) == (3, [])


@pytest.mark.parametrize("event", ["restart", "election"])
def test_an_update_that_fits_nowhere_keeps_its_old_tasks_through(event: str) -> None:
    async def script(swarm: SimSwarm) -> Watched:
        watched = await begin(swarm, web(order="START_FIRST"))
        await watched.change(lambda spec: spec.task.placement.constraints.append("node.id==typo"))
        await asyncio.sleep(5)
        await (change_node(swarm, "n0", stop_daemon) if event == "restart" else fail_over(swarm, 0))
        await asyncio.sleep(5)
        return watched

    assert played(script).fewest == 3


async def begin_sound(swarm: SimSwarm, spec: api.ServiceSpec) -> Watched:
    id = (await begin(swarm, spec, 0)).service.id
    for node in swarm.workers:
        await change_node(swarm, node, be_sound)
    await asyncio.sleep(5)
    return Watched(swarm, id)


@pytest.mark.parametrize(
    ("mode", "replicas"),
    # Beside the tasks, the gateway, the service and the node have an address.
    [("replicated", 3), ("replicated", 5), ("global", 1)],
)
@pytest.mark.parametrize("order", ORDERS)
@pytest.mark.parametrize("after", [None, 1.0])
def test_an_update_ends_in_a_network_without_a_free_address(
    mode: str, replicas: int, order: str, after: float | None
) -> None:
    async def script(swarm: SimSwarm) -> Watched:
        network = api.NetworkSpec(annotations=api.Annotations(name="small"))
        network.ipam.configs.add(subnet="10.9.0.0/29")
        made = await swarm.control.create_network(api.CreateNetworkRequest(spec=network), None)
        spec = web(mode, min(replicas, 3), order=order)
        spec.task.networks.add(target=made.network.id)
        spec.task.placement.constraints.append("node.id==n0")
        watched = await begin_sound(swarm, spec)
        if mode == "replicated":
            await scale(watched, replicas)
        else:
            other = web(replicas=1)
            other.annotations.name = "other"
            other.task.CopyFrom(spec.task)
            await swarm.control.create_service(api.CreateServiceRequest(spec=other), None)
        await asyncio.sleep(5)
        watched = Watched(swarm, watched.service.id)
        await watched.change(second_image)
        if after is not None:
            await fail_over(swarm, after)
        await asyncio.sleep(100)
        return watched

    watched, count = played(script, {"stop": 3}), min(replicas, 3)
    assert (watched.states[-1], images(watched)) == ("COMPLETED", ["app:2"] * count)
    assert watched.fewest == count - 1


@pytest.mark.parametrize("taken", ["port", "ingress"])
@pytest.mark.parametrize("by_hand", [False, True])
def test_no_rollback_to_a_port_that_cannot_be_published(taken: str, by_hand: bool) -> None:
    spec = web(failure_action="PAUSE" if by_hand else "ROLLBACK")
    spec.endpoint.ports.add(target_port=80, published_port=80)

    def unpublish(spec: api.ServiceSpec) -> None:
        second_image(spec)
        spec.endpoint.ClearField("ports")

    async def script(swarm: SimSwarm) -> Watched:
        watched = await begin_sound(swarm, spec)
        await watched.change(unpublish)
        await asyncio.sleep(1)
        if taken == "port":
            spec.annotations.name = "other"
            await swarm.control.create_service(api.CreateServiceRequest(spec=spec), None)
        else:
            await swarm.committer.update(lambda tx: tx.delete(api.Network, "ingress"))
        await asyncio.sleep(30)
        if by_hand:
            with pytest.raises(SwarmError, match=taken):
                await watched.change_back()
        return watched

    watched = played(script, {"image": "app:2", "start": 5, "fail": "no"})
    assert (watched.states[-1], watched.fewest) == ("PAUSED", 2)
    assert by_hand or taken in watched.service.update_status.message.partition("roll back")[2]


@pytest.mark.parametrize("order", ORDERS)
@pytest.mark.parametrize("parallelism", [0, 1, 2])
@pytest.mark.parametrize("replicas", [2, 4, 8])
def test_an_update_keeps_the_spread_over_zones(order: str, parallelism: int, replicas: int) -> None:
    spec = web(replicas=0, order=order, parallelism=parallelism)
    spec.task.placement.preferences.add().spread.spread_descriptor = "node.labels.zone"

    async def script(swarm: SimSwarm) -> Watched:
        watched = await begin(swarm, spec)
        await change_node(swarm, "n0", lambda node: node.spec.annotations.labels.update(zone="a"))
        await scale(watched, replicas)
        await asyncio.sleep(5)
        await watched.change(second_image)
        await asyncio.sleep(100)
        return watched

    on_node = Counter(task.node_id for task in running(played(script, {"stop": 2})))
    assert on_node["n0"] == on_node["n1"] + on_node["n2"] == replicas // 2
    assert abs(on_node["n1"] - on_node["n2"]) <= 1


@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize("second", ["update", "rollback", "label"])
@pytest.mark.parametrize("after", [1, 4, 6, 9])
@pytest.mark.parametrize("per_node", [False, True], ids=["room", "host port"])
def test_a_change_during_an_update_takes_down_no_further_task(
    mode: str, second: str, after: float, per_node: bool
) -> None:
    spec = web(mode)
    if per_node:
        host_port(spec)

    async def script(swarm: SimSwarm) -> Watched:
        watched = await begin(swarm, spec)
        await watched.change(second_image)
        await asyncio.sleep(after)
        if second == "rollback":
            await watched.change_back()
        else:
            await watched.change(force if second == "update" else label)
        await asyncio.sleep(60)
        return watched

    def label(spec: api.ServiceSpec) -> None:
        spec.annotations.labels["a"] = "b"

    watched = played(script, {"stop": 2, "start": 3})
    assert (watched.fewest, len(running(watched))) == (2, 3)
    assert watched.states[-1].endswith("COMPLETED")
