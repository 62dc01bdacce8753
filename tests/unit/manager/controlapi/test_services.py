"""Existing services: data about updates, reads, task counts.

See docs/reference/behaviour.md#service-updates.
"""

from __future__ import annotations

from typing import Any, cast

import pytest

from swarmd import api
from swarmd.base.errors import SwarmError
from swarmd.base.timestamps import seconds
from swarmd.cluster.model import constraints
from tests.harness.manager.controlapi import (
    PEER,
    ControlHarness,
    a_port,
    a_service_spec,
    an_ingress,
    told,
)
from tests.harness.manager.controlservices import create, ports, update, update_of, update_refused

INVALID, UNKNOWN = "INVALID_ARGUMENT", "UNKNOWN"
DNS_TEXT = "name must be valid as a DNS name component"


# -- updates ---------------------------------------------------------------------------


async def test_update_keeps_the_previous_spec_and_takes_the_callers_version() -> None:
    harness = ControlHarness()
    made = await create(harness, a_service_spec())
    harness.committer.write(lambda tx: tx.update(with_status(harness, made.id)))
    message = update_of(harness, made.id)
    message.spec.replicated.replicas = 7
    seen = message.service_version.index
    updated = await update(harness, message)
    assert updated == harness.there(api.Service, made.id)
    assert updated.spec.replicated.replicas == 7
    assert updated.spec_version.index == seen < updated.meta.version.index
    assert updated.previous_spec == made.spec and updated.previous_spec_version.index == 0
    assert updated.HasField("previous_spec_version")
    assert not updated.HasField("update_status")


def with_status(harness: ControlHarness, id: str) -> api.Service:
    service = api.Service()
    service.CopyFrom(harness.there(api.Service, id))
    service.update_status.state = api.UpdateStatus.UpdateState.PAUSED
    return service


async def test_rollback_swaps_both_ways() -> None:
    harness = ControlHarness()
    made = await create(harness, a_service_spec())
    message = update_of(harness, made.id)
    message.spec.replicated.replicas = 7
    second = await update(harness, message)
    service = second
    for expected in (1, 7, 1):
        message = update_of(harness, made.id)
        message.rollback = api.UpdateServiceRequest.Rollback.PREVIOUS
        message.spec.replicated.replicas = 99  # valid, but not used in another way
        before, service = service, await update(harness, message)
        assert service.spec.replicated.replicas == expected
        assert service.previous_spec.replicated.replicas == 8 - expected
        assert service.spec_version == before.previous_spec_version
        assert service.previous_spec_version == before.meta.version
        status = service.update_status
        assert status.state == api.UpdateStatus.UpdateState.ROLLBACK_STARTED
        assert status.message == "manually requested rollback"
        assert seconds(status.started_at) == pytest.approx(harness.clock.now())


async def test_a_placement_never_goes_missing_again() -> None:
    """A stock manager of 20.10 that leads later would crash on tasks of a service without one."""
    harness = ControlHarness()
    made = await create(harness, a_service_spec())
    assert not made.spec.task.HasField("placement"), "none is made up"
    message = update_of(harness, made.id)
    message.spec.task.placement.constraints.append("node.role==worker")
    await update(harness, message)
    message = update_of(harness, made.id)
    message.spec.task.ClearField("placement")
    service = await update(harness, message)
    assert service.spec.task.HasField("placement")
    assert not service.spec.task.placement.constraints


async def test_rollback_without_a_previous_spec() -> None:
    harness = ControlHarness()
    made = await create(harness, a_service_spec())
    message = update_of(harness, made.id)
    message.rollback = api.UpdateServiceRequest.Rollback.PREVIOUS
    assert await update_refused(harness, message) == (
        "FAILED_PRECONDITION",
        f"service {made.id} does not have a previous spec",
    )
    message.spec.annotations.name = "a b"
    assert await update_refused(harness, message) == (INVALID, DNS_TEXT)


async def test_every_update_of_a_job_is_a_new_iteration() -> None:
    harness = ControlHarness()
    made = await create(harness, a_service_spec(global_job={}))
    harness.clock.advance(60)
    for iteration in (1, 2):
        service = await update(harness, update_of(harness, made.id))
        assert service.job_status.job_iteration.index == iteration
        assert seconds(service.job_status.last_execution) == pytest.approx(harness.clock.now())


async def test_update_rejections() -> None:
    harness = ControlHarness()
    made = await create(harness, a_service_spec())
    for field in ("service_id", "service_version", "spec"):
        message = update_of(harness, made.id)
        message.ClearField(field)
        assert await update_refused(harness, message) == (INVALID, "invalid argument")
    message = update_of(harness, made.id)
    message.service_id = "x"
    assert await update_refused(harness, message) == ("NOT_FOUND", "service x not found")
    message = update_of(harness, made.id)
    message.service_version.index += 1
    assert await update_refused(harness, message) == (UNKNOWN, "update out of sequence")
    message = update_of(harness, made.id)
    message.spec.annotations.name = "other"
    response = ("UNIMPLEMENTED", "renaming services is not supported")
    assert await update_refused(harness, message) == response
    getattr(message.spec, "global").SetInParent()
    response = ("UNIMPLEMENTED", "service mode change is not allowed")
    assert await update_refused(harness, message) == response
    message = update_of(harness, made.id)
    message.spec.task.container.secrets.add(secret_id="x", secret_name="y").file.name = "f"
    assert await update_refused(harness, message) == (INVALID, "secret not found: y")
    message = update_of(harness, made.id)
    message.spec.endpoint.ports.append(a_port(80))
    text = "service needs ingress network, but no ingress network is present"
    assert await update_refused(harness, message) == ("FAILED_PRECONDITION", text)


async def test_old_networks_move_only_with_the_tasks() -> None:
    harness = ControlHarness()
    spec = a_service_spec()
    spec.networks.add().target = "n1"
    made = await create(harness, spec)
    message = update_of(harness, made.id)
    message.spec.networks[0].target = "n2"
    response = ("UNIMPLEMENTED", "networks must be migrated to TaskSpec before being changed")
    assert await update_refused(harness, message) == response
    message.spec.ClearField("networks")
    assert await update_refused(harness, message) == response
    message.spec.task.networks.add().target = "n1"
    await update(harness, message)


async def test_own_ports_are_no_conflict_and_foreign_ones_are() -> None:
    harness = ControlHarness()
    an_ingress(harness)
    made = await create(harness, a_service_spec("one", **ports(a_port(80))))
    await create(harness, a_service_spec("two", **ports(a_port(81))))
    message = update_of(harness, made.id)
    message.spec.endpoint.ports.append(a_port(82))
    await update(harness, message)
    message = update_of(harness, made.id)
    message.spec.endpoint.ports.append(a_port(81))
    assert (await update_refused(harness, message))[1].startswith("port '81' is already in use")
    message = update_of(harness, made.id)
    message.spec.task.networks.add().target = "ingress1"
    assert (await update_refused(harness, message))[1].startswith("Service cannot be explicitly")


async def test_ports_are_not_looked_at_again_when_they_stay() -> None:
    """Two services may already have the same port. An unrelated update must still work."""
    harness = ControlHarness()
    an_ingress(harness)
    for name in ("one", "two"):
        harness.add(api.Service(id=name, spec=a_service_spec(name, **ports(a_port(80)))))
    message = update_of(harness, "one")
    message.spec.replicated.replicas = 3
    await update(harness, message)


# -- reading and removing --------------------------------------------------------------


async def test_get_with_and_without_defaults() -> None:
    harness = ControlHarness()
    made = await create(harness, a_service_spec())
    request = api.GetServiceRequest(service_id=made.id)
    assert (await harness.control.get_service(request, PEER)).service == made
    request.insert_defaults = True
    spec = (await harness.control.get_service(request, PEER)).service.spec
    assert spec.task.container.stop_grace_period.seconds == 10
    assert spec.task.container.HasField("pull_options")
    assert spec.task.container.HasField("dns_config")
    assert spec.task.HasField("resources") and spec.task.HasField("placement")
    assert spec.task.restart.condition == api.RestartPolicy.RestartCondition.ANY
    assert spec.task.restart.delay.seconds == 5
    for update_config in (spec.update, spec.rollback):
        assert update_config.parallelism == 1 and update_config.monitor.seconds == 5
    assert harness.there(api.Service, made.id).spec == made.spec


async def test_defaults_fill_gaps_only() -> None:
    harness = ControlHarness()
    spec = a_service_spec()
    spec.task.restart.condition = api.RestartPolicy.RestartCondition.NONE
    spec.task.container.stop_grace_period.seconds = 3
    spec.update.parallelism = 0
    spec.update.SetInParent()
    spec.rollback.monitor.seconds = 9
    made = await create(harness, spec)
    request = api.GetServiceRequest(service_id=made.id, insert_defaults=True)
    shown = (await harness.control.get_service(request, PEER)).service.spec
    assert shown.task.restart.condition == api.RestartPolicy.RestartCondition.NONE
    assert shown.task.restart.delay.seconds == 5
    assert shown.task.container.stop_grace_period.seconds == 3
    assert shown.update.parallelism == 0 and shown.update.monitor.seconds == 5
    assert shown.rollback.parallelism == 0 and shown.rollback.monitor.seconds == 9


async def test_get_and_remove_rejections() -> None:
    harness = ControlHarness()
    for id, response in (
        ("", (INVALID, "invalid argument")),
        ("x", ("NOT_FOUND", "service x not found")),
    ):
        with pytest.raises(SwarmError) as caught:
            await harness.control.get_service(api.GetServiceRequest(service_id=id), PEER)
        assert told(caught.value) == response
        with pytest.raises(SwarmError) as caught:
            await harness.control.remove_service(api.RemoveServiceRequest(service_id=id), PEER)
        assert told(caught.value) == response


async def test_removal_leaves_the_tasks_to_the_orchestrator() -> None:
    harness = ControlHarness()
    made = await create(harness, a_service_spec())
    harness.add(api.Task(id="t1", service_id=made.id))
    await harness.control.remove_service(api.RemoveServiceRequest(service_id=made.id), PEER)
    assert harness.get(api.Service, made.id) is None
    assert harness.get(api.Task, "t1") is not None


@pytest.mark.parametrize(
    ("filters", "found"),
    [
        ({}, "api plug web"),
        ({"names": ["web"]}, "web"),
        ({"name_prefixes": ["a", "p"]}, "api plug"),
        ({"id_prefixes": ["w"]}, "web"),
        ({"labels": {"tier": "1"}}, "web"),
        ({"runtimes": ["container"]}, "api web"),
        ({"runtimes": ["plugin"]}, "plug"),
        ({"runtimes": ["container"], "names": ["plug"]}, ""),
    ],
)
async def test_list_filters(filters: dict[str, Any], found: str) -> None:
    harness = ControlHarness()
    harness.add(api.Service(id="w", spec=a_service_spec("web")))
    labelled = api.Service()
    labelled.CopyFrom(harness.there(api.Service, "w"))
    labelled.spec.annotations.labels["tier"] = "1"
    harness.committer.write(lambda tx: tx.update(labelled))
    harness.add(api.Service(id="a", spec=a_service_spec("api")))
    generic = api.TaskSpec(generic=api.GenericRuntimeSpec(kind="Plugin"))
    spec = api.ServiceSpec(annotations=api.Annotations(name="plug"), task=generic)
    harness.add(api.Service(id="p", spec=spec))
    message = api.ListServicesRequest(filters=api.ListServicesRequest.Filters(**filters))
    reply = await harness.control.list_services(message, PEER)
    assert " ".join(service.spec.annotations.name for service in reply.services) == found


# -- statuses --------------------------------------------------------------------------

S = api.TaskState
MODES: list[tuple[dict[str, Any], list[tuple[int, int]], tuple[int, int, int]]] = [
    (
        {"replicated": {"replicas": 3}},
        [(S.RUNNING, S.RUNNING), (S.RUNNING, S.STARTING), (S.SHUTDOWN, S.RUNNING)],
        (3, 2, 0),
    ),
    (
        {"global": {}},
        [(S.RUNNING, S.RUNNING), (S.RUNNING, S.NEW), (S.SHUTDOWN, S.SHUTDOWN)],
        (2, 1, 0),
    ),
    (
        {"replicated_job": {"max_concurrent": 2, "total_completions": 3}},
        [(S.COMPLETE, S.COMPLETE), (S.COMPLETE, S.COMPLETE), (S.COMPLETE, S.RUNNING)],
        (2, 1, 2),
    ),
    (
        {"global_job": {}},
        [(S.COMPLETE, S.COMPLETE), (S.COMPLETE, S.RUNNING), (S.SHUTDOWN, S.FAILED)],
        (1, 1, 1),
    ),
]


@pytest.mark.parametrize(("mode", "tasks", "counts"), MODES)
async def test_statuses(
    mode: dict[str, Any], tasks: list[tuple[int, int]], counts: tuple[int, int, int]
) -> None:
    harness = ControlHarness()
    service = await create(harness, a_service_spec(**mode))
    if service.HasField("job_status"):
        service = await update(harness, update_of(harness, service.id))
    job = service.HasField("job_status")
    for number, (desired, state) in enumerate(tasks):
        task = api.Task(id=f"t{number}", service_id=service.id, desired_state=desired)
        task.status.state = state
        if job:
            task.job_iteration.index = 1
        harness.add(task)
    old = api.Task(id="old", service_id=service.id, desired_state=S.COMPLETE)
    if job:
        old.status.state = S.COMPLETE
        harness.add(old)
        old.id, old.job_iteration.index = "older", 0
        harness.add(old)
    request = api.ListServiceStatusesRequest(services=[service.id, "unknown"])
    found, unknown = (await harness.control.list_service_statuses(request, PEER)).statuses
    assert (found.desired_tasks, found.running_tasks, found.completed_tasks) == counts
    assert unknown == api.ListServiceStatusesResponse.ServiceStatus(service_id="unknown")


async def test_tasks_of_nodes_that_are_down_or_removed_do_not_run() -> None:
    harness = ControlHarness()
    service = await create(harness, a_service_spec(replicated={"replicas": 4}))
    for state in ("READY", "UNKNOWN", "DOWN"):
        harness.add(api.Node(id=state, status={"state": state}))
    for node in ("READY", "UNKNOWN", "DOWN", "removed"):
        harness.add(
            api.Task(id=node, service_id=service.id, node_id=node, status={"state": "RUNNING"})
        )
    request = api.ListServiceStatusesRequest(services=[service.id])
    [found] = (await harness.control.list_service_statuses(request, PEER)).statuses
    assert found.running_tasks == 2


async def test_a_removed_service_wants_nothing_but_may_still_run() -> None:
    harness = ControlHarness()
    task = api.Task(id="t", service_id="gone", desired_state=S.RUNNING)
    task.status.state = S.RUNNING
    harness.add(task)
    request = api.ListServiceStatusesRequest(services=["gone"])
    (status,) = (await harness.control.list_service_statuses(request, PEER)).statuses
    assert (status.desired_tasks, status.running_tasks) == (0, 1)


def test_a_role_of_a_newer_swarm_fits_no_constraint_of_ours() -> None:
    node = api.Node(id="n", role=cast("Any", 7))
    assert not constraints.node_matches(constraints.parse(["node.role==manager"]), node)
    assert constraints.node_matches(constraints.parse(["node.role!=manager"]), node)
