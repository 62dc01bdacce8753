"""What the network service is told of a task, and that it catches up after it was away."""

from __future__ import annotations

import asyncio
from ipaddress import IPv4Address
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import AsyncMock, Mock

import pytest

from swarmd import api
from swarmd.base.errors import InvalidArgument, SwarmError, Unavailable
from swarmd.base.labels import CLIENT_ADDRESS_LABEL, NAMESPACE_LABEL
from swarmd.dataplane.dns.names import scope_of
from swarmd.dataplane.dns.resolvconf import ResolvConf
from swarmd.dataplane.protocol import TaskConfig, TaskResult, TaskState
from swarmd.worker.executor import Container, Health, Phase, TaskFailed
from swarmd.worker.networks.endpoints import DRAIN_SECONDS, Endpoints
from swarmd.worker.networks.networks import LocalEndpoint, with_networks
from swarmd.worker.networks.overlay import MTU_OPTION, VNI_OPTION, network_of, task_config
from swarmd.worker.networks.tasknetworks import TaskNetworks
from tests.harness.virtual import run_virtual

S = api.TaskState
SPEC = api.ContainerSpec()


def a_task(state: api.TaskState = S.RUNNING, desired: api.TaskState = S.RUNNING) -> api.Task:
    task = api.Task(id="t1", service_id="s1", desired_state=desired)
    task.status.state = state
    network = task.networks.add(addresses=["fd00::5/64", "10.0.1.5/24"]).network
    network.id, network.driver_state.name = "n1", "overlay"
    network.driver_state.options[VNI_OPTION] = "4097"
    network.ipam.configs.add(subnet="fd00::/64", gateway="fd00::1")
    network.ipam.configs.add(subnet="10.0.1.0/24", gateway="10.0.1.1")
    task.endpoint.virtual_ips.add(network_id="n1", addr="10.0.1.2/24")
    task.endpoint.ports.add(target_port=80, publish_mode=api.PortConfig.PublishMode.HOST)
    return task


class FakeService:
    """Holds tasks as the network service does, or fails every call with `error`."""

    def __init__(self) -> None:
        self.held: dict[str, TaskConfig] = {}
        self.error: SwarmError | None = None
        self.endpoints = Endpoints(cast(Any, self), lambda: "")

    async def put_task(self, task: TaskConfig) -> TaskResult:
        if self.error:
            raise self.error
        self.held[task.id] = task
        return TaskResult(())

    async def delete_task(self, task_id: str) -> None:
        if isinstance(self.error, Unavailable):
            raise self.error
        self.held.pop(task_id, None)

    async def tasks(self) -> dict[str, TaskConfig]:
        return dict(self.held)

    async def get(self, path: str) -> list[Any]:
        """Stand in for an engine without networks, too."""
        return []

    def states(self) -> list[TaskState]:
        return [task.state for task in self.held.values()]


@pytest.mark.parametrize(
    ("stack", "order"),
    [("shop", ["shop", "", "other"]), ("", ["", "other", "shop"]), ("x", ["", "other", "shop"])],
)
def test_names_are_looked_up_in_the_own_stack_first(stack: str, order: list[str]) -> None:
    task = a_task()
    task.service_annotations.labels[NAMESPACE_LABEL] = stack
    model = task.networks.pop()
    for owner in ("other", "", "shop"):
        task.networks.append(model)
        annotations = task.networks[-1].network.spec.annotations
        annotations.name = annotations.labels[NAMESPACE_LABEL] = owner
    scope = scope_of(task_config(task, SPEC, TaskState.SERVING))
    assert [name for _, name in scope.networks] == order


def test_only_the_ipv4_part_of_a_network_is_passed_on() -> None:
    [attachment] = task_config(a_task(), SPEC, TaskState.SERVING).attachments
    assert [(str(one.cidr), one.vni) for one in attachment.network.subnets] == [
        ("10.0.1.0/24", 4097)
    ]
    assert attachment.address == IPv4Address("10.0.1.5")
    assert attachment.virtual_ip == IPv4Address("10.0.1.2")


@pytest.mark.parametrize(
    ("option", "value"), [(VNI_OPTION, ""), (VNI_OPTION, "0"), (MTU_OPTION, "large")]
)
def test_an_unusable_network_is_named(option: str, value: str) -> None:
    network = a_task().networks[0].network
    network.spec.annotations.name, network.driver_state.options[option] = "odd", value
    with pytest.raises(ValueError, match="the network odd has"):
        network_of(network)


@pytest.mark.parametrize(
    ("host", "forwarding"),
    [
        ({}, "0"),
        ({"CapAdd": ["CAP_NET_ADMIN"]}, None),
        ({"Privileged": True}, None),
        ({"Sysctls": {"net.ipv4.ip_forward": "1"}}, "1"),
    ],
)
def test_a_container_is_no_router_between_its_networks(host: Any, forwarding: str | None) -> None:
    interface = cast(Any, SimpleNamespace(gateway="10.0.1.1"))
    endpoints = [LocalEndpoint(name, interface=interface) for name in ("front", "back")]
    sysctls = with_networks({"HostConfig": host}, endpoints)["HostConfig"]["Sysctls"]
    assert sysctls.get("net.ipv4.ip_forward") == forwarding


def test_a_host_port_is_taken_at_the_start_and_keeps_its_reported_number() -> None:
    assert not task_config(a_task(S.PREPARING), SPEC, TaskState.PREPARED).ports
    task = a_task()
    task.status.port_status.ports.add(target_port=80, published_port=40000)
    assert [one.published for one in task_config(task, SPEC, TaskState.SERVING).ports] == [40000]


def test_a_label_or_a_bridge_hides_the_clients_address() -> None:
    plain, labelled, bridged = a_task(), a_task(), a_task()
    labelled.service_annotations.labels[CLIENT_ADDRESS_LABEL] = "false"
    bridged.networks.add().network.driver_state.name = "bridge"
    configs = [task_config(task, SPEC, TaskState.SERVING) for task in (plain, labelled, bridged)]
    assert [one.client_address for one in configs] == [True, False, False]


@pytest.mark.parametrize(
    ("task", "seen", "wanted"),
    [
        (a_task(S.READY), Container(Phase.CREATED), [TaskState.PREPARED]),
        (a_task(S.STARTING), Container(Phase.RUNNING, Health.PENDING), [TaskState.PREPARED]),
        (a_task(S.STARTING), Container(Phase.RUNNING, Health.UNHEALTHY), [TaskState.PREPARED]),
        (a_task(S.STARTING), Container(Phase.RUNNING, Health.HEALTHY), [TaskState.SERVING]),
        (a_task(S.STARTING), Container(Phase.RUNNING), [TaskState.SERVING]),
        (a_task(S.STARTING, S.SHUTDOWN), Container(Phase.RUNNING), [TaskState.PREPARED]),
        (a_task(), Container(Phase.ENDED), []),
        (a_task(S.READY, S.SHUTDOWN), Container(Phase.CREATED), []),
        (a_task(S.REJECTED), None, []),
    ],
)
async def test_a_task_serves_only_while_it_is_sound(
    task: api.Task, seen: Container | None, wanted: list[TaskState], tmp_path: Path
) -> None:
    async def spec() -> api.ContainerSpec:
        return SPEC

    service = FakeService()
    await service.endpoints.require(task_config(task, SPEC, TaskState.PREPARED))
    networks = TaskNetworks(cast(Any, Mock(calls=lambda: service)), service.endpoints, tmp_path)
    networks.dns = Mock(for_creation=AsyncMock(return_value=ResolvConf()))
    await networks.observe(task, spec, seen, None)
    assert service.states() == wanted


@pytest.mark.parametrize("has_network", [True, False])
def test_a_task_waits_for_its_stop_delay(has_network: bool, tmp_path: Path) -> None:
    async def scenario() -> None:
        service, loop = FakeService(), asyncio.get_running_loop()
        task = a_task() if has_network else api.Task(id="t1")
        task.status.state = api.TaskState.RUNNING
        task.spec.container.labels["swarmd.stop-delay"] = "1m5s"
        if has_network:
            await service.endpoints.update(task_config(task, SPEC, TaskState.SERVING))
        began = loop.time()
        await TaskNetworks(cast(Any, Mock()), service.endpoints, tmp_path).drain(task)
        assert loop.time() - began == pytest.approx(65)

    run_virtual(scenario())


def test_a_task_is_drained_once() -> None:
    async def scenario() -> None:
        service, loop = FakeService(), asyncio.get_running_loop()
        await service.endpoints.update(task_config(a_task(), SPEC, TaskState.SERVING))
        began = loop.time()
        for _ in range(2):
            await service.endpoints.drain("t1")
        assert service.states() == [TaskState.DRAINING]
        assert loop.time() - began == pytest.approx(DRAIN_SECONDS)

    run_virtual(scenario())


async def test_the_service_gets_what_it_has_missed_or_lost() -> None:
    service = FakeService()
    endpoints = service.endpoints
    service.error = Unavailable("away")
    await endpoints.update(task_config(a_task(), SPEC, TaskState.SERVING))
    service.error = None
    await endpoints.sync(restarted=True)
    assert service.states() == [TaskState.SERVING]
    service.held.clear()
    await endpoints.sync(restarted=True)
    assert service.states() == [TaskState.SERVING]
    service.error = Unavailable("away")
    await endpoints.delete("t1")
    service.error = None
    await endpoints.sync(restarted=True)
    assert not service.held and not endpoints.task_ids()


async def test_a_task_that_ends_before_the_first_contact_is_not_taken_over() -> None:
    service = FakeService()
    service.held["t1"] = task_config(a_task(), SPEC, TaskState.SERVING)
    await service.endpoints.delete("t1")
    await service.endpoints.sync(restarted=True)
    assert not service.held and not service.endpoints.task_ids()


async def test_tasks_of_an_earlier_run_are_found() -> None:
    service = FakeService()
    service.held["t1"] = task_config(a_task(), SPEC, TaskState.SERVING)
    await service.endpoints.sync(restarted=True)
    assert service.endpoints.task_ids() == ["t1"]


@pytest.mark.parametrize("error", [InvalidArgument("port in use"), Unavailable("no address yet")])
def test_a_task_that_the_service_does_not_take_fails_with_its_reason(error: SwarmError) -> None:
    async def scenario() -> None:
        service = FakeService()
        service.error = error
        with pytest.raises(TaskFailed, match=error.message):
            await service.endpoints.require(task_config(a_task(), SPEC, TaskState.PREPARED))
        assert not service.endpoints.task_ids()

    run_virtual(scenario())
