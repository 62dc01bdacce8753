"""Drains and rebalances in virtual time: each rule by itself, then all under random faults."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from swarmd import api
from swarmd.cluster.controllers.moves import drain, moving, rebalance
from swarmd.cluster.model import moves
from swarmd.cluster.model.moves import REBALANCES
from swarmd.cluster.model.names import slot_name
from swarmd.cluster.orchestrator import changes
from swarmd.cluster.orchestrator import moves as replacing
from swarmd.cluster.store import Batch, Transaction, edit
from tests.harness.services import simswarm
from tests.harness.services.moves import set_availability, start_drain, start_rebalance
from tests.harness.services.servicechaos import MOVES, run
from tests.harness.services.serviceinvariants import Broken, Invariants
from tests.harness.services.simservice import Watched, fail_over
from tests.harness.services.simswarm import Behaviour, SimSwarm
from tests.harness.virtual import run_virtual

_State = api.TaskState
ORDERS = ["STOP_FIRST", "START_FIRST"]


def spec_of(
    replicas: int = 6, order: str = "START_FIRST", name: str = "web", parallelism: int = 1
) -> api.ServiceSpec:
    spec = api.ServiceSpec(annotations=api.Annotations(name=name))
    spec.task.container.image = "app:1"
    spec.task.restart.condition = api.RestartPolicy.RestartCondition.ANY
    spec.task.restart.delay.seconds = 5
    spec.replicated.replicas = replicas
    spec.update.CopyFrom(api.UpdateConfig(parallelism=parallelism, order=order))
    return spec


class World:
    """A simulated swarm with the nodes n0, n1, ..., and what its operator can see."""

    def __init__(self, swarm: SimSwarm, rules: list[dict[str, Any]]) -> None:
        self.swarm = swarm
        self.rules = rules
        """How tasks behave that start from now on; see `Behaviour`."""

    async def add_node(self, id: str, zone: str = "") -> None:
        node = api.Node(id=id, role=api.NodeRole.WORKER)
        node.description.hostname = id
        node.description.engine.SetInParent()
        node.description.resources.nano_cpus = 4 * 10**9
        node.spec.annotations.labels["zone"] = zone
        await self.swarm.add_node(node, id)

    async def create(self, spec: api.ServiceSpec) -> Watched:
        request = api.CreateServiceRequest(spec=spec)
        id = (await self.swarm.control.create_service(request, None)).service.id
        await asyncio.sleep(10)
        return Watched(self.swarm, id)

    def spread(self, name: str = "") -> dict[str, int]:
        """Return how many tasks, of all services or of one, run on each node."""
        tasks = self.swarm.store.view().all(api.Task)
        own = (task for task in tasks if name in ("", task.service_annotations.name))
        return dict(Counter(task.node_id for task in own if task.status.state == _State.RUNNING))

    def left(self) -> dict[str, tuple[str, str]]:
        """Return step and reason of each task that a drain waits for."""
        found = drain.drains(self.swarm.store.view(), self.swarm.clock.now())
        return {slot_name(t.task): (t.step, t.reason) for each in found for t in each.tasks}

    def availability(self, id: str) -> str:
        """Return the availability of a node, with a `*` while it has the label of a drain."""
        node = self.swarm.store.view().get(api.Node, id)
        assert node is not None
        star = "*" if "swarmd.drain" in node.spec.annotations.labels else ""
        return api.NodeSpec.Availability.Name(node.spec.availability).lower() + star

    def rebalances(self) -> list[moves.Rebalance]:
        return [each for _, each in REBALANCES.all(self.swarm.store.view())]

    def planned(self, *, force: bool = False) -> list[rebalance.Preview]:
        view = self.swarm.store.view()
        ids = [service.id for service in view.all(api.Service)]
        return rebalance.preview(view, ids, self.swarm.clock.now(), force=force)


def simulate(script: Callable[[World], Awaitable[None]], nodes: int = 3) -> None:
    async def main() -> None:
        rules: list[dict[str, Any]] = []
        async with simswarm.running(Behaviour(rules), twice=True) as swarm:
            invariants = Invariants(swarm)
            world = World(swarm, rules)
            for number in range(nodes):
                await world.add_node(f"n{number}")
            await script(world)
            invariants.check()

    try:
        run_virtual(main())
    except BaseExceptionGroup as group:
        raise group.exceptions[0] from None


@pytest.mark.parametrize("leader_dies_after", [None, 0.15, 0.5, 3.0, 9.0])
@pytest.mark.parametrize(
    ("order", "fewest", "most"), [("STOP_FIRST", 7, 9), ("START_FIRST", 9, 11)]
)
def test_two_drains_share_the_parallelism_of_a_service(
    order: str, fewest: int, most: int, leader_dies_after: float | None
) -> None:
    async def script(world: World) -> None:
        await world.swarm.set_history_limit(1)
        web = await world.create(spec_of(9, order, parallelism=2))
        world.rules.append({"health": 3})
        await start_drain(world.swarm, "n0")
        await start_drain(world.swarm, "n1")
        if leader_dies_after is not None:
            await fail_over(world.swarm, leader_dies_after)
        await asyncio.sleep(40)
        assert world.spread() == {"n2": 9}
        assert (world.availability("n0"), world.availability("n1")) == ("drain", "drain")
        assert (web.fewest, web.running_max, len(web.starts)) == (fewest, most, 6)
        assert not web.service.HasField("update_status")

    simulate(script)


def test_a_plain_drain_keeps_all_replicas_of_a_start_first_service_running() -> None:
    async def script(world: World) -> None:
        web = await world.create(spec_of(9))
        world.rules.append({"health": 9})
        await set_availability(world.swarm, "n0", "drain")
        await asyncio.sleep(16)  # enough only if all move at once, as with Docker
        assert "n0" not in world.spread()
        assert (web.fewest, world.left()) == (9, {})

    simulate(script)


def test_the_update_delay_passes_between_two_moves() -> None:
    async def script(world: World) -> None:
        spec = spec_of(6)
        spec.update.delay.seconds = 30
        web = await world.create(spec)
        await start_drain(world.swarm, "n0")
        await asyncio.sleep(40)
        (first, *_), (second, *_) = web.starts
        assert 30 <= second - first < 32
        assert world.availability("n0") == "drain"  # it does not wait for the last delay

    simulate(script)


def pinned(spec: api.ServiceSpec) -> None:
    spec.task.placement.constraints.append("node.hostname==n0")


def one_per_node(spec: api.ServiceSpec) -> None:
    spec.task.placement.max_replicas = 1


def host_port(spec: api.ServiceSpec) -> None:
    spec.endpoint.ports.add(target_port=80, published_port=80, publish_mode="HOST")


def whole_node(spec: api.ServiceSpec) -> None:
    spec.task.resources.reservations.nano_cpus = 4 * 10**9


LIMITS = {
    "scheduling constraints not satisfied": pinned,
    "max replicas per node": one_per_node,
    "host-mode port already in use": host_port,
    "insufficient resources": whole_node,
}


@pytest.mark.parametrize("order", ORDERS)
@pytest.mark.parametrize("reason", LIMITS)
def test_a_task_with_nowhere_to_go_is_named_and_stays_until_the_timeout(
    reason: str, order: str
) -> None:
    async def script(world: World) -> None:
        spec = spec_of(3, order)
        LIMITS[reason](spec)
        web = await world.create(spec)
        await start_drain(world.swarm, "n0", 60)
        await asyncio.sleep(58)
        assert world.left()
        assert all(step == "blocked" and reason in text for step, text in world.left().values())
        assert (web.fewest, len(web.tasks), world.availability("n0")) == (3, 3, "pause*")
        await asyncio.sleep(5)
        assert ("n0" in world.spread(), world.availability("n0")) == (False, "drain")
        await set_availability(world.swarm, "n0", "active")
        await asyncio.sleep(2)
        assert sum(world.spread().values()) == 3

    simulate(script)


@pytest.mark.parametrize(
    ("why", "stops"), [("pinned", True), ("paused", True), ("never healthy", True), ("0", False)]
)
def test_a_plain_drain_has_the_default_timeout(why: str, stops: bool) -> None:
    async def script(world: World) -> None:
        spec = spec_of(3)
        if why in ("pinned", "0"):
            pinned(spec)
        web = await world.create(spec)
        world.rules.append({"fail": "broken"} if why == "paused" else {"health": 10**6})
        if why == "paused":
            await web.change(lambda spec: setattr(spec.task.container, "image", "app:2"))
            await asyncio.sleep(10)
        await set_availability(world.swarm, "n0", "drain")
        if why == "0":
            await start_drain(world.swarm, "n0")
        await asyncio.sleep(moves.DRAIN_TIMEOUT_SECONDS - 5)
        assert web.fewest == 3
        await asyncio.sleep(10)
        assert ("n0" not in world.spread()) == stops

    simulate(script)


def test_a_blocked_task_moves_when_another_service_makes_room() -> None:
    async def script(world: World) -> None:
        specs = [spec_of(1), spec_of(2, name="other")]
        for spec in specs:
            whole_node(spec)
        web, other = [await world.create(spec) for spec in specs]
        await set_availability(world.swarm, "n0", "drain")
        await asyncio.sleep(600)
        assert world.left()["web.1"][0] == "blocked"
        await other.change(lambda spec: setattr(spec.replicated, "replicas", 1))
        await asyncio.sleep(10)
        assert (world.left(), web.fewest) == ({}, 1)

    simulate(script)


@pytest.mark.parametrize(
    ("order", "rule", "fewest", "text"),
    [
        ("START_FIRST", {"fail": "unhealthy container"}, 6, "failed: unhealthy container"),
        ("START_FIRST", {"run": 1, "exit": 3}, 6, "failed: task: non-zero exit (3)"),
        ("START_FIRST", {"health": 10**6}, 6, "not healthy yet"),
        ("STOP_FIRST", {"reject": "no such image"}, 6, "failed: no such image"),
        ("STOP_FIRST", {"fail": "unhealthy container"}, 5, "failed: unhealthy container"),
        ("STOP_FIRST", {"health": 10**6}, 5, "not healthy yet"),
    ],
)
def test_a_replacement_that_never_gets_healthy_holds_the_drain(
    order: str, rule: dict[str, Any], fewest: int, text: str
) -> None:
    async def script(world: World) -> None:
        web = await world.create(spec_of(6, order))
        world.rules.append(rule)
        created = set()
        world.swarm.store.subscribe(lambda batch: created.update(e.object.id for e in batch.events))
        await start_drain(world.swarm, "n0")
        await asyncio.sleep(100)
        assert any(text in reason for _, reason in world.left().values()), world.left()
        assert (web.fewest, len(world.left())) == (fewest, 2)
        assert len(created) < 25  # no busy loop
        world.rules.clear()
        await asyncio.sleep(80)
        assert world.availability("n0") == ("pause*" if "health" in rule else "drain")

    simulate(script)


@pytest.mark.parametrize("condition", ["NONE", "ON_FAILURE"])
@pytest.mark.parametrize(
    ("order", "starts", "node"), [("STOP_FIRST", 2, "drain"), ("START_FIRST", 1, "pause*")]
)
def test_a_replacement_that_completes_is_neither_repeated_nor_awaited(
    order: str, starts: int, node: str, condition: str
) -> None:
    async def script(world: World) -> None:
        spec = spec_of(6, order)
        spec.task.restart.condition = getattr(api.RestartPolicy.RestartCondition, condition)
        web = await world.create(spec)
        world.rules.append({"run": 1, "exit": 0})
        await start_drain(world.swarm, "n0")
        await asyncio.sleep(100)
        assert (len(web.starts), world.availability("n0")) == (starts, node)

    simulate(script)


def test_a_service_that_keeps_failing_anyway_does_not_hold_the_drain() -> None:
    async def script(world: World) -> None:
        world.rules.append({"run": 1, "exit": 1})
        await world.create(spec_of(3, "STOP_FIRST"))
        await start_drain(world.swarm, "n0")
        await asyncio.sleep(10)
        assert world.availability("n0") == "drain"

    simulate(script)


@pytest.mark.parametrize("order", ORDERS)
def test_making_the_node_active_cancels_the_drain(order: str) -> None:
    async def script(world: World) -> None:
        web = await world.create(spec_of(6, order))
        before = [task.id for task in web.tasks]
        world.rules.append({"health": 20} if order == "START_FIRST" else {"reject": "slow"})
        await start_drain(world.swarm, "n0", 30)
        await asyncio.sleep(5)
        await set_availability(world.swarm, "n0", "active")
        assert world.availability("n0") == "active"
        await set_availability(world.swarm, "n0", "pause")  # does not bring the drain back
        await asyncio.sleep(60)
        assert [task.id for task in web.tasks if moving.is_live(task)] == before
        assert not any(map(moves.mark_of, web.tasks))

    simulate(script)


def test_a_cancelled_drain_keeps_a_replacement_that_has_overtaken_its_task() -> None:
    async def script(world: World) -> None:
        world.rules.append({"node": "n0", "start": 100})
        await world.create(spec_of(1))
        await start_drain(world.swarm, "n0")
        await asyncio.sleep(2)
        await set_availability(world.swarm, "n0", "active")
        await asyncio.sleep(10)
        assert world.spread() == {"n1": 1}

    simulate(script)


@pytest.mark.parametrize("timeout", [5.0, 1000.0])
def test_global_services_stop_after_all_other_tasks_have(timeout: float) -> None:
    async def script(world: World) -> None:
        world.rules.append({"stop": 8})
        agent = spec_of(name="agent")
        getattr(agent, "global").SetInParent()
        await world.create(agent)
        await world.create(spec_of(6))
        order = []

        def note(batch: Batch) -> None:
            for task in (event.object for event in batch.events):
                if isinstance(task, api.Task) and task.node_id == "n0":
                    name = task.service_annotations.name
                    order.append((name, task.status.state == _State.SHUTDOWN))

        world.swarm.store.subscribe(note)
        await start_drain(world.swarm, "n0", timeout)
        await asyncio.sleep(60)
        assert order[-3:] == [("web", True), ("agent", False), ("agent", True)]

    simulate(script)


@pytest.mark.parametrize("mode", ["replicated_job", "global_job"])
@pytest.mark.parametrize(("timeout", "completed"), [(100.0, True), (5.0, False)])
def test_a_job_may_complete_until_the_timeout(mode: str, timeout: float, completed: bool) -> None:
    async def script(world: World) -> None:
        world.rules.append({"run": 40})
        spec = spec_of(name="job")
        spec.ClearField("update")
        spec.task.restart.condition = api.RestartPolicy.RestartCondition.ON_FAILURE
        getattr(spec, mode).SetInParent()
        if mode == "replicated_job":
            spec.replicated_job.max_concurrent = spec.replicated_job.total_completions = 3
        job = await world.create(spec)
        await start_drain(world.swarm, "n0", timeout)
        await asyncio.sleep(2)
        assert [step for step, _ in world.left().values()] == ["blocked"]
        await asyncio.sleep(60)
        done = [task.node_id for task in job.tasks if task.status.state == _State.COMPLETE]
        assert ("n0" in done, world.availability("n0")) == (completed, "drain")
        assert len(done) == (3 if completed or mode == "replicated_job" else 2)

    simulate(script)


@pytest.mark.parametrize("order", ORDERS)
@pytest.mark.parametrize("after", [0.0, 0.2, 1.0, 7.0])
def test_an_update_during_a_drain_takes_no_more_tasks_down(order: str, after: float) -> None:
    async def script(world: World) -> None:
        web = await world.create(spec_of(6, order))
        await start_drain(world.swarm, "n0")
        await asyncio.sleep(after)
        await web.change(lambda spec: setattr(spec.task.container, "image", "app:2"))
        await asyncio.sleep(90)
        assert (world.spread(), world.availability("n0")) == ({"n1": 3, "n2": 3}, "drain")
        assert web.states[-1] == "COMPLETED"
        assert web.fewest == (6 if order == "START_FIRST" else 5)

    simulate(script)


def test_a_paused_update_is_named_and_its_spec_is_not_tried_again() -> None:
    async def script(world: World) -> None:
        web = await world.create(spec_of(6))
        world.rules.append({"image": "app:2", "fail": "broken"})
        await web.change(lambda spec: setattr(spec.task.container, "image", "app:2"))
        await asyncio.sleep(10)
        await start_drain(world.swarm, "n0")
        await asyncio.sleep(30)
        assert all("paused" in reason for _, reason in world.left().values())
        assert len(world.left()) == 2
        await web.change_back()
        await asyncio.sleep(30)
        assert (world.availability("n0"), web.fewest) == ("drain", 6)

    simulate(script)


def test_a_stop_first_replacement_waits_for_the_old_task_even_if_it_came_long_before() -> None:
    async def script(world: World) -> None:
        world.rules.append({"stop": 20})
        web = await world.create(spec_of(1, "STOP_FIRST"))
        await start_drain(world.swarm, "n0")
        await asyncio.sleep(0.15)
        assert [task.desired_state for task in web.tasks].count(_State.READY) == 1
        await world.swarm.kill_leader()
        await asyncio.sleep(300)
        await world.swarm.take_over()
        await asyncio.sleep(40)
        assert (world.spread(), web.running_max) == ({"n1": 1}, 1)

    simulate(script)


def test_a_node_that_dies_during_its_drain_ends_up_drained() -> None:
    async def script(world: World) -> None:
        await world.create(spec_of(9))
        await start_drain(world.swarm, "n0")
        await asyncio.sleep(1)
        await world.swarm.lose(world.swarm.workers["n0"], with_tasks=True)
        await asyncio.sleep(20)
        assert (world.availability("n0"), world.left()) == ("drain", {})

    simulate(script)


async def crowded(world: World, *specs: api.ServiceSpec) -> list[Watched]:
    """Start services while the last of three nodes is drained, then make it active."""
    await set_availability(world.swarm, "n2", "drain")
    watched = [await world.create(spec) for spec in specs]
    await set_availability(world.swarm, "n2", "active")
    return watched


@pytest.mark.parametrize("leader_dies_after", [None, 0.15, 3.0])
@pytest.mark.parametrize(("order", "fewest"), [("STOP_FIRST", 8), ("START_FIRST", 9)])
def test_a_rebalance_makes_the_moves_of_its_dry_run(
    order: str, fewest: int, leader_dies_after: float | None
) -> None:
    async def script(world: World) -> None:
        [web] = await crowded(world, spec_of(9, order))
        [planned] = world.planned()
        totals = set()
        world.swarm.store.subscribe(
            lambda batch: totals.update(len(one.moved) + one.left for one in world.rebalances())
        )
        await start_rebalance(world.swarm)
        if leader_dies_after is not None:
            await fail_over(world.swarm, leader_dies_after)
        await asyncio.sleep(30)
        assert (world.spread(), web.fewest) == ({"n0": 3, "n1": 3, "n2": 3}, fewest)
        assert sorted(slot for *_, slot in web.starts) == sorted(m.task.slot for m in planned.moves)
        [result] = world.rebalances()
        assert (result.state, len(result.moved), result.left) == ("completed", 3, 0)
        assert totals == {0, 3}

    simulate(script)


def test_services_with_one_replica_are_spread_too() -> None:
    async def script(world: World) -> None:
        specs = [spec_of(1, name=f"s{number}") for number in range(6)]
        watched = await crowded(world, *specs, spec_of(6))
        await start_rebalance(world.swarm)
        await asyncio.sleep(30)
        assert world.spread() == {"n0": 4, "n1": 4, "n2": 4}
        assert world.spread("web") == {"n0": 2, "n1": 2, "n2": 2}
        assert sum(len(each.starts) for each in watched) == 4

    simulate(script)


def test_a_rebalance_follows_placement_preferences() -> None:
    async def script(world: World) -> None:
        await world.add_node("a1", "a")
        await world.add_node("b1", "b")
        spec = spec_of(8)
        spec.task.placement.preferences.add().spread.spread_descriptor = "node.labels.zone"
        web = await world.create(spec)
        await world.add_node("b2", "b")
        await start_rebalance(world.swarm)
        await asyncio.sleep(30)
        assert (world.spread(), len(web.starts)) == ({"a1": 4, "b1": 2, "b2": 2}, 2)

    simulate(script, nodes=0)


@pytest.mark.parametrize(("force", "moved"), [(False, 0), (True, 2)])
def test_tasks_with_local_volumes_stay_unless_forced(force: bool, moved: int) -> None:
    async def script(world: World) -> None:
        spec = spec_of(6, "STOP_FIRST")
        spec.task.container.mounts.add(type="VOLUME", source="data", target="/data")
        [web] = await crowded(world, spec)
        assert ("local volume data" in world.planned(force=force)[0].skipped) == (not force)
        await start_rebalance(world.swarm, force=force)
        await asyncio.sleep(30)
        assert (len(web.starts), world.rebalances()[0].state) == (moved, "completed")

    simulate(script)


@pytest.mark.parametrize(("force", "moved"), [(False, 0), (True, 2)])
def test_a_task_that_is_to_run_once_stays_unless_forced(force: bool, moved: int) -> None:
    async def script(world: World) -> None:
        spec = spec_of(6, "STOP_FIRST")
        spec.task.restart.condition = api.RestartPolicy.RestartCondition.NONE
        [web] = await crowded(world, spec)
        await start_rebalance(world.swarm, force=force)
        await asyncio.sleep(30)
        assert (len(web.starts), world.rebalances()[0].state) == (moved, "completed")

    simulate(script)


@pytest.mark.parametrize(
    ("rule", "text"),
    [({"fail": "unhealthy"}, "failed on n2: unhealthy"), ({"health": 10**6}, "not healthy yet")],
)
def test_a_rebalance_ends_when_a_replacement_does_not_get_healthy(
    rule: dict[str, Any], text: str
) -> None:
    async def script(world: World) -> None:
        [web] = await crowded(world, spec_of(6))
        world.rules.append({"node": "n2", **rule})
        await start_rebalance(world.swarm)
        await asyncio.sleep(rebalance.STALL_SECONDS + 10)
        [result] = world.rebalances()
        assert result.state == "failed" and text in result.message
        assert (world.spread(), web.fewest, len(web.tasks)) == ({"n0": 3, "n1": 3}, 6, 7)
        assert sum(map(moving.is_live, web.tasks)) == 6

    simulate(script)


def test_the_rebalance_of_a_removed_service_is_deleted() -> None:
    async def script(world: World) -> None:
        [web] = await crowded(world, spec_of(6))
        await start_rebalance(world.swarm)
        await asyncio.sleep(30)
        request = api.RemoveServiceRequest(service_id=web.service.id)
        await world.swarm.control.remove_service(request, None)
        await asyncio.sleep(5)
        assert world.rebalances() == []

    simulate(script)


def automatic(wait: str = "auto") -> api.ServiceSpec:
    spec = spec_of(6)
    spec.annotations.labels["swarmd.rebalance"] = wait
    return spec


def test_the_label_rebalances_when_a_node_has_been_back_for_a_while() -> None:
    async def script(world: World) -> None:
        await crowded(world, automatic(), spec_of(6, name="other"))
        await asyncio.sleep(295)
        assert "n2" not in world.spread()
        await asyncio.sleep(25)
        assert world.spread("web") == {"n0": 2, "n1": 2, "n2": 2}
        assert world.spread("other") == {"n0": 3, "n1": 3}

    simulate(script)


@pytest.mark.parametrize(("up_seconds", "returns_with_moves"), [(50, 0), (100, 1)])
def test_a_node_that_comes_and_goes_causes_no_churn(
    up_seconds: int, returns_with_moves: int
) -> None:
    async def script(world: World) -> None:
        await world.create(automatic("1m"))
        worker, got_tasks = world.swarm.workers["n2"], 0
        for _ in range(10):
            await world.swarm.lose(worker)
            await asyncio.sleep(10)
            await world.swarm.connect(worker)
            await asyncio.sleep(up_seconds)
            got_tasks += "n2" in world.spread()
        assert got_tasks == returns_with_moves

    simulate(script)


def test_nodes_that_find_a_new_leader_one_after_the_other_cause_no_moves() -> None:
    async def script(world: World) -> None:
        for id in ("a1", "b1", "b2"):
            await world.add_node(id, id[0])
        spec = automatic("1m")
        spec.replicated.replicas = 8
        spec.task.placement.preferences.add().spread.spread_descriptor = "node.labels.zone"
        web = await world.create(spec)
        await fail_over(world.swarm, 0)
        await set_availability(world.swarm, "b2", "pause")
        await asyncio.sleep(50)
        await set_availability(world.swarm, "b2", "active")
        await asyncio.sleep(100)
        assert (web.starts, world.rebalances()[0].state) == ([], "completed")

    simulate(script, nodes=0)


def test_a_label_that_a_stock_leader_has_left_on_an_active_node_is_removed() -> None:
    def label(tx: Transaction) -> None:
        node = edit(tx.all(api.Node)[0])
        node.spec.annotations.labels["swarmd.drain"] = "2001-01-01T00:00:00Z"
        tx.update(node)

    async def script(world: World) -> None:
        web = await world.create(spec_of(6))
        await world.swarm.committer.update(label)
        await asyncio.sleep(10)
        assert (world.availability("n0"), len(web.tasks)) == ("active", 6)

    simulate(script)


@pytest.mark.parametrize("first", range(0, 40, 20))
def test_under_faults_a_drain_ends_or_names_its_blocker_and_a_rebalance_ends(first: int) -> None:
    for seed in range(first, first + 20):
        try:
            run(seed, MOVES)
        except Exception as error:
            raise AssertionError(f"seed {seed}: {error}") from error


PLANTED: dict[str, tuple[Any, str, Callable[..., Any]]] = {
    "parallelism is ignored": (moving.ServiceMoves, "may_begin", lambda *_: True),
    "a replacement starts beside a stop-first task": (replacing, "must_wait", lambda *_: False),
    "marked tasks are not replaced": (replacing, "_replace", lambda *_: None),
    "a plain drain stops start-first tasks": (changes, "is_start_first", lambda service: False),
}


@pytest.mark.parametrize("fault", PLANTED)
def test_a_planted_fault_is_found(fault: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(*PLANTED[fault])
    with pytest.raises(Broken):
        for seed in range(60):
            run(seed, MOVES)
