"""Managers and nodes refuse ports that would be open wider than their label says."""

from __future__ import annotations

import pytest

from swarmd import api
from swarmd.base.errors import InvalidArgument
from swarmd.base.labels import PORT_ADDRESSES_CONSTRAINT, PORT_ADDRESSES_LABEL
from swarmd.cluster.model.ports import host_addresses
from swarmd.dataplane.protocol import TaskState
from swarmd.manager.controlapi.validate_service import check_service_spec
from swarmd.worker.engine.container import unsupported
from swarmd.worker.networks.overlay import task_config
from tests.harness.manager.controlapi import a_service_spec
from tests.unit.worker.networks.test_endpoints import SPEC, a_task

DB, WEB, ADMIN = "127.0.0.1:5432:80/tcp", "192.168.50.3:8080:80/tcp", "127.0.0.1:8080:81/tcp"


def port(published: int, target: int, mode: str = "INGRESS") -> api.PortConfig:
    return api.PortConfig(published_port=published, target_port=target, publish_mode=mode)


def service_spec(label: str, ports: list[api.PortConfig]) -> api.ServiceSpec:
    spec = a_service_spec()
    spec.task.container.labels[PORT_ADDRESSES_LABEL] = label
    spec.task.placement.constraints.append(PORT_ADDRESSES_CONSTRAINT)
    spec.endpoint.ports.extend(ports)
    return spec


def task_of(spec: api.ServiceSpec) -> api.Task:
    task = a_task()
    task.spec.CopyFrom(spec.task)
    task.endpoint.CopyFrom(api.Endpoint(spec=spec.endpoint, ports=spec.endpoint.ports))
    return task


@pytest.mark.parametrize(
    ("label", "ports", "text"),
    [
        (f"{WEB},{ADMIN}", [port(8080, 80), port(8080, 81)], "leads to both 80 and 81"),
        (DB, [port(5433, 80)], f"--container-label-rm {PORT_ADDRESSES_LABEL}"),
        (DB, [port(5432, 81, "HOST")], f"names {DB}"),
        (f"{DB},{WEB}", [port(8080, 80)], f"--container-label-add {PORT_ADDRESSES_LABEL}={WEB}"),
        ("5432", [port(5432, 80)], "invalid label"),
    ],
)
def test_managers_and_nodes_refuse(label: str, ports: list[api.PortConfig], text: str) -> None:
    spec = service_spec(label, ports)
    with pytest.raises(InvalidArgument, match=text):
        check_service_spec(spec)
    assert text in unsupported(task_of(spec))
    assert task_config(task_of(spec), SPEC, TaskState.SERVING).ports == ()


@pytest.mark.parametrize(
    ("label", "ports"),
    [
        (f"{WEB},{ADMIN}", [port(8080, 80), port(8080, 81, "HOST")]),
        (f"{WEB},127.0.0.1:8080:80/tcp", [port(8080, 80), port(9000, 81)]),
        ("127.0.0.1:0:80/tcp,127.0.0.1:0:81/tcp", [port(0, 80), port(0, 81)]),
        ("", []),
    ],
)
def test_managers_and_nodes_accept(label: str, ports: list[api.PortConfig]) -> None:
    spec = service_spec(label, ports)
    check_service_spec(spec)
    assert unsupported(task_of(spec)) == ""


def test_label_without_ports_is_refused_but_a_task_from_before_an_update_runs() -> None:
    spec = service_spec(DB, [])
    with pytest.raises(InvalidArgument, match="--container-label-rm"):
        check_service_spec(spec)
    assert unsupported(task_of(spec)) == ""


def test_chosen_number_keeps_its_address_when_another_port_names_that_number() -> None:
    spec = service_spec("127.0.0.1:0:80/tcp", [port(0, 80), port(30000, 81, "HOST")])
    assert host_addresses(port(30000, 80), spec.task, spec.endpoint) == ["127.0.0.1"]
