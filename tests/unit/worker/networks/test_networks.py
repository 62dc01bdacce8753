"""How a container gets into the engine networks."""

from __future__ import annotations

from ipaddress import IPv4Address, IPv4Network

import pytest

from swarmd import api
from swarmd.cluster.model.networks import OVERLAY_PREFIX, engine_name, original_of
from swarmd.dataplane import protocol
from swarmd.worker.engine.base import TaskFailed
from swarmd.worker.engine.dialect import Dialect, PodmanDialect
from swarmd.worker.networks import requests
from swarmd.worker.networks.inspection import Endpoint, Inspection, RunState
from swarmd.worker.networks.networks import (
    LocalEndpoint,
    interface_fault,
    overlay_endpoints,
    with_options,
)

ID, OTHER_ID, MAC = "db" + "n" * 23, "o" * 25, "02:42:0a:00:01:05"
SUBNET = protocol.Subnet(IPv4Network("10.0.1.0/24"), IPv4Address("10.0.1.1"), 4097)
IFNAME = "com.docker.network.endpoint.ifname"


def endpoint() -> LocalEndpoint:
    address = IPv4Address("10.0.1.5")
    attachment = protocol.Attachment(protocol.Network(ID, "a", (SUBNET,)), address)
    config = protocol.TaskConfig("t1", protocol.TaskState.PREPARED, "web.1", (attachment,))
    interface = protocol.ContainerInterface(
        ID, "parent", "bridge", SUBNET.cidr, SUBNET.gateway, 1450, address, MAC
    )
    [found] = overlay_endpoints(config, protocol.TaskResult((interface,)), Dialect((1, 51)))
    return found


def test_an_overlay_sorts_last() -> None:
    assert endpoint().name > "zoo_default"
    assert original_of(endpoint().name) == ("a", ID)


@pytest.mark.parametrize(
    ("running", "address", "mac", "fault"),
    [
        (True, "10.0.1.5", MAC, ""),
        (False, "", "", ""),
        (True, "10.0.1.6", MAC, "address 10.0.1.6 instead of 10.0.1.5 in the network a,"),
        (True, "10.0.1.5", "de:ad:00:00:00:01", f"MAC address de:ad:00:00:00:01 instead of {MAC}"),
        (True, "", "", "address (none)"),
    ],
)
def test_interfaces_are_verified(running: bool, address: str, mac: str, fault: str) -> None:
    networks = {endpoint().name: {"IPAddress": address, "MacAddress": mac}}
    info = {"State": {"Running": running}, "NetworkSettings": {"Networks": networks}}
    found = interface_fault(info, filter(None, [endpoint().interface]))
    assert fault in found and bool(found) == bool(fault)


def test_a_container_that_waits_for_its_restart_needs_no_address() -> None:
    info = {
        "State": {"Running": True, "Restarting": True},
        "NetworkSettings": {"Networks": {endpoint().name: {"IPAddress": ""}}},
    }
    assert not interface_fault(info, filter(None, [endpoint().interface]))


@pytest.mark.parametrize(
    ("dialect", "works"),
    [(Dialect((1, 51)), True), (Dialect((1, 45)), False), (PodmanDialect((1, 51)), False)],
)
def test_an_option_of_an_attachment_is_passed_on_or_refused(dialect: Dialect, works: bool) -> None:
    network = {"spec": {"annotations": {"name": "a"}}}
    task = api.Task(networks=[{"network": network, "driver_attachment_opts": {IFNAME: "lan0"}}])
    if works:
        assert with_options(endpoint(), task, dialect).settings["DriverOpts"] == {IFNAME: "lan0"}
    else:
        with pytest.raises(TaskFailed, match="needs Docker Engine 28"):
            with_options(endpoint(), task, dialect)


@pytest.mark.parametrize(
    ("name", "targets"),
    [
        ("db", ["db"]),  # also begins the id of an engine network, and the swarm's id of a network
        ("cafecafecafe", ["cafecafecafe"]),  # also begins the id of a local network
        ("own", []),
        ("cafe" * 16, []),
        (ID[:12], [ID[:12], ID]),
        (OVERLAY_PREFIX + engine_name("a", ID), [ID]),
    ],
)
def test_the_managers_are_asked_for_an_exact_name_first(name: str, targets: list[str]) -> None:
    local = [
        {"Name": OVERLAY_PREFIX + engine_name("a", ID), "Id": "db" * 32},
        {"Name": "own", "Id": "cafe" * 16},
    ]
    assert requests.swarm_targets(name, local) == targets


def test_a_container_leaves_the_network_of_the_exact_name() -> None:
    a, db = Endpoint(engine_name("a", ID)), Endpoint(engine_name("db", OTHER_ID))
    container = Inspection("c1", "web", RunState.RUNNING, (a, db))
    assert requests.find_endpoint(container, "db") == db
    assert requests.find_endpoint(container, ID[:12]) == a
