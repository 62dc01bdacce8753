"""Where updates, scaling and history are meant to end better than under a stock manager."""

from __future__ import annotations

import asyncio
import re
from collections import Counter
from collections.abc import Callable
from typing import Any

import pytest

from swarmd import api
from swarmd.base.errors import Conflict, FailedPrecondition
from swarmd.cluster.store import Batch, Transaction, edit
from tests.harness.services import simswarm
from tests.harness.services.simservice import Watched, begin, fail_over, played
from tests.harness.services.simswarm import SimSwarm
from tests.harness.virtual import run_virtual
from tests.sim.test_updates_sim import second_image, service

_State = api.TaskState
_Condition = api.RestartPolicy.RestartCondition
MODES = ["replicated", "global"]
ORDERS = ["STOP_FIRST", "START_FIRST"]
NODE_CPUS = 4 * 10**9


def web(mode: str = "replicated", replicas: int = 3, **update: Any) -> api.ServiceSpec:
    """Return a service or job whose tasks are restarted after a second."""
    spec = service(replicas, **update)
    spec.task.restart.condition, spec.task.restart.delay.seconds = _Condition.ANY, 1
    getattr(spec, mode).SetInParent()
    if mode.endswith("job"):
        spec.ClearField("update")
    if mode == "replicated_job":
        spec.replicated_job.max_concurrent = spec.replicated_job.total_completions = replicas
    return spec


def running(watched: Watched) -> list[api.Task]:
    return [task for task in watched.tasks if task.status.state == _State.RUNNING]


def images(watched: Watched) -> list[str]:
    return [task.spec.container.image for task in running(watched)]


def force(spec: api.ServiceSpec) -> None:
    spec.task.force_update += 1


async def begin_with_cpus(swarm: SimSwarm, spec: api.ServiceSpec) -> Watched:
    watched = await begin(swarm, spec, 0)

    def describe(tx: Transaction) -> None:
        for node in map(edit, tx.all(api.Node)):
            node.description.resources.nano_cpus = NODE_CPUS
            tx.update(node)

    await swarm.committer.update(describe)
    await asyncio.sleep(10)
    return Watched(swarm, watched.service.id)


def host_port(spec: api.ServiceSpec) -> None:
    spec.endpoint.ports.add(target_port=80, published_port=80, publish_mode="HOST")


def whole_node(spec: api.ServiceSpec) -> None:
    spec.task.resources.reservations.nano_cpus = NODE_CPUS


def one_replica(spec: api.ServiceSpec) -> None:
    spec.task.placement.max_replicas = 1


Limit = Callable[[api.ServiceSpec], None]
ONE_PER_NODE = [host_port, whole_node, one_replica]


def updated(
    spec: api.ServiceSpec,
    *rules: dict[str, Any],
    alter: Limit = second_image,
    after: float | None = None,
) -> Watched:
    """Update a service. `after`: the leader changes so many seconds later."""

    async def script(swarm: SimSwarm) -> Watched:
        watched = await begin_with_cpus(swarm, spec)
        await watched.change(alter)
        if after is not None:
            await fail_over(swarm, after)
        await asyncio.sleep(200)
        return watched

    return played(script, *rules)


@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize("back", ORDERS)
@pytest.mark.parametrize("parallelism", [1, 2])
@pytest.mark.parametrize("fault", [{"reject": "no image"}, {"run": 0.1, "exit": 3}, {"run": 4}])
@pytest.mark.parametrize("after", [None, 0.3])
def test_a_failed_start_first_update_leaves_the_old_tasks_alone(
    mode: str, back: str, parallelism: int, fault: dict[str, Any], after: float | None
) -> None:
    spec = web(mode, order="START_FIRST", failure_action="ROLLBACK", parallelism=parallelism)
    spec.update.monitor.seconds = 10
    spec.rollback.CopyFrom(api.UpdateConfig(parallelism=1, order=back))
    watched = updated(spec, {"image": "app:2"} | fault, after=after)
    assert watched.states[-1] == "ROLLBACK_COMPLETED"
    assert images(watched) == ["app:1"] * 3
    assert "app:1" not in [image for _, image, _ in watched.starts]


@pytest.mark.parametrize("mode", MODES)
def test_a_paused_update_leaves_no_surplus_task(mode: str) -> None:
    spec = web(mode, order="START_FIRST", parallelism=0)
    watched = updated(spec, {"image": "app:2", "attempt": [1], "fail": "no"})
    assert (watched.states[-1], images(watched)) == ("PAUSED", ["app:1"] * 3)


def test_a_healthy_task_takes_over_at_once() -> None:
    spec = web(order="START_FIRST")
    spec.task.container.healthcheck.test.extend(["CMD", "true"])
    assert updated(spec).starts[-1][0] < 2


@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize("limit", ONE_PER_NODE)
@pytest.mark.parametrize("parallelism", [0, 1])
@pytest.mark.parametrize("after", [None, 0.03, 1.0])
def test_start_first_stops_first_where_both_do_not_fit(
    mode: str, limit: Limit, parallelism: int, after: float | None
) -> None:
    spec = web(mode, order="START_FIRST", parallelism=parallelism)
    limit(spec)
    watched = updated(spec, {"stop": 3}, after=after)
    assert (watched.states[-1], images(watched)) == ("COMPLETED", ["app:2"] * 3)
    assert (watched.fewest, watched.running_max) == (2 if parallelism else 0, 3)


@pytest.mark.parametrize("limit", ONE_PER_NODE)
def test_start_first_uses_a_free_node_even_if_it_must_wait_for_it(limit: Limit) -> None:
    spec = web(replicas=2, order="START_FIRST")
    limit(spec)
    watched = updated(spec, {"stop": 3})
    assert (watched.states[-1], watched.fewest) == ("COMPLETED", 2)


def fits_nowhere(spec: api.ServiceSpec) -> None:
    spec.task.resources.reservations.nano_cpus = 2 * NODE_CPUS


@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize(("order", "left"), [("START_FIRST", 3), ("STOP_FIRST", 2)])
def test_an_update_that_fits_nowhere_says_so_and_goes_no_further(
    mode: str, order: str, left: int
) -> None:
    async def script(swarm: SimSwarm) -> Watched:
        watched = await begin_with_cpus(swarm, web(mode, order=order))
        for alter in (fits_nowhere, force, force):
            await watched.change(alter)
            await asyncio.sleep(15)
        return watched

    watched = played(script)
    assert (watched.states[-1], watched.fewest) == ("UPDATING", left)
    message = watched.service.update_status.message
    assert re.match(r"update in progress; waiting for web(\.\d| on \S+): ", message)
    assert "insufficient resources" in message


@pytest.mark.parametrize("order", ORDERS)
@pytest.mark.parametrize("limit", ONE_PER_NODE)
@pytest.mark.parametrize("after", [None, 0.5, 2.0])
def test_slots_without_a_node_do_not_hold_up_an_update(
    order: str, limit: Limit, after: float | None
) -> None:
    spec = web(replicas=5, order=order)
    limit(spec)
    watched = updated(spec, {"start": 1}, after=after)
    assert (watched.states[-1], images(watched)) == ("COMPLETED", ["app:2"] * 3)
    assert watched.fewest == 2


@pytest.mark.parametrize("order", ORDERS)
@pytest.mark.parametrize("parallelism", [0, 1, 2])
@pytest.mark.parametrize("replicas", [3, 6])
@pytest.mark.parametrize("full", [False, True], ids=["room", "one node is full"])
def test_an_update_keeps_the_spread(
    order: str, parallelism: int, replicas: int, full: bool
) -> None:
    spec = web(replicas=replicas, order=order, parallelism=parallelism)
    spec.task.resources.reservations.nano_cpus = NODE_CPUS // 8

    async def script(swarm: SimSwarm) -> Watched:
        watched = await begin_with_cpus(swarm, spec)
        other = service(1)
        other.annotations.name = "other"
        other.task.placement.constraints.append("node.id==n1")
        other.task.resources.reservations.nano_cpus = full * NODE_CPUS * (8 - replicas // 3) // 8
        await swarm.control.create_service(api.CreateServiceRequest(spec=other), None)
        await asyncio.sleep(5)
        await watched.change(second_image)
        await asyncio.sleep(100)
        return watched

    watched = played(script, {"stop": 2})
    assert images(watched) == ["app:2"] * replicas
    assert set(Counter(task.node_id for task in running(watched)).values()) == {replicas // 3}


@pytest.mark.parametrize("mode", MODES)
def test_stop_first_waits_for_the_whole_grace_period(mode: str) -> None:
    spec = web(mode, parallelism=0)
    spec.task.container.stop_grace_period.seconds = 120
    watched = updated(spec, {"image": "app:1", "stop": 110})
    assert (watched.states[-1], watched.running_max) == ("COMPLETED", 3)


@pytest.mark.parametrize("kind", ["secret", "config", "network"])
@pytest.mark.parametrize("by_hand", [False, True])
def test_no_rollback_to_what_was_removed(kind: str, by_hand: bool) -> None:
    async def script(swarm: SimSwarm) -> Watched:
        spec = web(order="START_FIRST", failure_action="PAUSE" if by_hand else "ROLLBACK")
        watched = await begin(swarm, spec)
        await watched.change(second_image)

        def refer_to_removed(tx: Transaction) -> None:
            draft = edit(watched.service)
            task = draft.previous_spec.task
            if kind == "network":
                task.networks.add(target="old")
            else:
                names = {f"{kind}_id": "id", f"{kind}_name": "old"}
                getattr(task.container, f"{kind}s").add(**names)
            tx.update(draft)

        await swarm.committer.update(refer_to_removed)
        await asyncio.sleep(20)
        if by_hand:
            with pytest.raises(FailedPrecondition, match=f"removed: {kind} old"):
                await watched.change_back()
        return watched

    watched = played(script, {"image": "app:2", "fail": "no"})
    assert (watched.states[-1], watched.fewest) == ("PAUSED", 3)
    assert by_hand or watched.service.update_status.message.endswith(f"removed: {kind} old")


@pytest.mark.parametrize("history", ["created", "updated", "rolled back", "undone"])
def test_a_write_is_refused_only_if_the_spec_has_changed(history: str) -> None:
    async def script(swarm: SimSwarm) -> Watched:
        read: list[api.Service] = []

        def note(batch: Batch) -> None:
            read.extend(e.object for e in batch.events if isinstance(e.object, api.Service))

        async def write(seen: api.Service) -> None:
            request = api.UpdateServiceRequest(
                service_id=seen.id, service_version=seen.meta.version, spec=seen.spec
            )
            request.spec.annotations.labels["written"] = "yes"  # the same spec would be no update
            await swarm.control.update_service(request, None)

        swarm.store.subscribe(note)
        spec = web(failure_action="ROLLBACK")
        spec.endpoint.ports.add(target_port=80)  # so that the allocator writes, too
        watched = await begin(swarm, spec)
        if history != "created":
            await watched.change(second_image)
            await asyncio.sleep(20)
        if history == "rolled back":
            await watched.change_back()
            await asyncio.sleep(20)
        now = watched.service
        since = max((at + 1 for at, seen in enumerate(read) if seen.spec != now.spec), default=0)
        assert read[since].meta.version != now.meta.version
        for seen in read[:since]:
            with pytest.raises(Conflict):
                await write(seen)
        await write(read[since])
        with pytest.raises(Conflict):
            await write(read[since])
        return watched

    played(script, *[{"image": "app:2", "fail": "no"}] * (history == "undone"))


def test_an_update_that_shares_a_log_entry_with_a_status_keeps_spec_versions_apart() -> None:
    def note_status(tx: Transaction) -> None:
        draft = edit(tx.all(api.Service)[0])
        draft.update_status.state = api.UpdateStatus.UpdateState.COMPLETED
        tx.update(draft)

    def scale(spec: api.ServiceSpec) -> None:
        spec.replicated.replicas = 4

    async def main() -> list[str]:
        async with simswarm.running(committer=simswarm.MergingCommitter) as swarm:
            watched = await begin(swarm, web())
            await asyncio.gather(swarm.committer.update(note_status), watched.change(scale))
            await asyncio.sleep(5)
            await watched.change(second_image)
            await asyncio.sleep(20)
            return images(watched)

    assert run_virtual(main()) == ["app:2"] * 4


def test_scaling_down_keeps_the_tasks_that_run() -> None:
    def halve(spec: api.ServiceSpec) -> None:
        spec.replicated.replicas = 2

    watched = updated(web(replicas=6), {"node": ["n1", "n2"], "start": 10**6}, alter=halve)
    assert [task.node_id for task in watched.tasks] == ["n0", "n0"]


@pytest.mark.parametrize("mode", [*MODES, "replicated_job", "global_job"])
@pytest.mark.parametrize("window", [0, 3600])
def test_restarts_are_counted_beyond_the_history_limit(mode: str, window: int) -> None:
    spec = web(mode)
    spec.task.restart.max_attempts, spec.task.restart.window.seconds = 40, window

    async def script(swarm: SimSwarm) -> Watched:
        watched = await begin(swarm, spec, 0)
        for _ in range(10):
            await fail_over(swarm, 10)
            assert len(watched.tasks) <= 3 * 6
        return watched

    watched = played(script, {"run": 0.3, "exit": 1})
    assert len(watched.starts) == 3 * 41


def test_the_restarts_of_a_stock_leader_are_counted() -> None:
    spec = web(replicas=1)
    spec.task.restart.max_attempts = 12

    def forget_records(tx: Transaction) -> None:
        for task in map(edit, tx.all(api.Task)):
            task.ClearField("annotations")
            tx.update(task)

    async def script(swarm: SimSwarm) -> Watched:
        await swarm.set_history_limit(-1)
        watched = await begin(swarm, spec, 0)
        await asyncio.sleep(12)
        await swarm.kill_leader()
        await swarm.committer.update(forget_records)
        await swarm.set_history_limit(2)
        await swarm.take_over()
        await asyncio.sleep(60)
        return watched

    watched = played(script, {"run": 0.3, "exit": 1})
    assert (len(watched.starts), len(watched.tasks)) == (13, 2)


@pytest.mark.parametrize("mode", ["replicated", "replicated_job"])
def test_history_is_bounded_and_goes_with_its_slot(mode: str) -> None:
    def shrink(spec: api.ServiceSpec) -> None:
        getattr(spec, mode).CopyFrom(getattr(web(mode, 1), mode))

    async def script(swarm: SimSwarm) -> Watched:
        watched = await begin(swarm, web(mode, 4))
        for alter in (*[force] * 8, shrink):
            await watched.change(alter)
            await asyncio.sleep(10)
        assert len(watched.tasks) == 5
        await swarm.set_history_limit(2)
        await asyncio.sleep(1)
        return watched

    assert len(played(script, {"run": 1} if "job" in mode else {}).tasks) == 2


def test_a_global_job_keeps_no_task_of_a_removed_node() -> None:
    async def script(swarm: SimSwarm) -> Watched:
        watched = await begin(swarm, web("global_job"))
        await swarm.control.remove_node(api.RemoveNodeRequest(node_id="n0", force=True), None)
        await asyncio.sleep(5)
        return watched

    assert sorted(task.node_id for task in played(script, {"run": 1}).tasks) == ["n1", "n2"]
