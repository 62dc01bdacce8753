"""The plan of a standalone container, for each combination of networks, ports and state."""

from __future__ import annotations

from ipaddress import IPv4Address, IPv4Network
from typing import Any

import pytest
from msgspec.structs import replace

from swarmd import api
from swarmd.cluster.model.networks import OVERLAY_PREFIX, engine_name
from swarmd.dataplane.protocol import TaskState
from swarmd.worker.networks.containerrules import NO_RULES, script
from swarmd.worker.networks.inspection import Endpoint, EndpointSettings, Inspection, PortBindings
from swarmd.worker.networks.overlay import VNI_OPTION
from swarmd.worker.networks.records import AttachmentRecord
from swarmd.worker.networks.standalone import (
    Change,
    Connection,
    DnsPath,
    Host,
    Loss,
    Publisher,
    plan,
    ports_of,
    warnings_of,
)

# The third byte of each network's subnet. `bridge` is the engine's own, the others the swarm's.
NUMBERS = {"front": 1, "back": 2, "swarm-bridge": 3, "bridge": 4}
OVERLAYS = ("front", "back")
GATEWAY, OUTSIDE = IPv4Address("10.0.1.1"), IPv4Address("192.0.2.53")
HOST = Host(servers=("127.0.0.53", "2001:db8::53", str(OUTSIDE)))
BINDINGS: PortBindings = {"53/udp": [{"HostPort": "8053"}]}
UNCHANGED = AttachmentRecord("c1", "c1")
STATES: dict[str, dict[str, Any]] = {
    "created": {"Status": "created"},
    "starting": {"Status": "created"},  # with a request to start it
    "running": {"Status": "running", "Running": True},
    "paused": {"Status": "paused", "Running": True},
    "restarting": {"Status": "restarting", "Running": True, "Restarting": True},
    "stopping": {"Status": "stopping"},
    "exited": {"Status": "exited"},
}
NETWORKS = {
    "": "no overlay",
    "bridge": "no overlay",
    "swarm-bridge": "no overlay",
    "front": "only overlays",
    "front back": "only overlays",
    "front bridge": "mixed",
    "front swarm-bridge": "mixed",
    "front back swarm-bridge bridge": "mixed",
}
# Ports are withheld from the engine, or it knows them, and has bound them or not.
PORTS = ("none", "withheld", "bound", "unbound", "publish-all")
# Who publishes in each of the STATES: nobody (-), the Engine or Swarmd.
PUBLISHERS = {
    #                 none       withheld   bound      unbound    publish-all
    "no overlay":    ("-------", "-------", "-EEEE--", "-EEEE--", "-EEEE--"),
    "only overlays": ("-------", "-SSSS--", "-SSSS--", "-SSSS--", "-SSSS--"),
    "mixed":         ("-------", "-SSSS--", "-EEEE--", "-ESSE--", "-ESSE--"),
}  # fmt: skip
LETTERS = {"-": Publisher.NOBODY, "E": Publisher.ENGINE, "S": Publisher.SWARMD}
# By whether it was created with the resolver as its server, and whether it has an overlay address.
DNS_PATHS = {
    (True, True): DnsPath.GATEWAY,
    (True, False): DnsPath.FALLBACK,
    (False, True): DnsPath.INTERCEPTED,
    (False, False): DnsPath.ENGINE,
}


def on_engine(network: str) -> str:
    name = network if network == "bridge" else engine_name(network, f"{NUMBERS[network]:025}")
    return OVERLAY_PREFIX + name if network in OVERLAYS else name


def attachment(name: str, last_byte: int = 5) -> api.Task:
    number, task = NUMBERS[name], api.Task(id=f"{name}-{last_byte}")
    network = task.networks.add(addresses=[f"10.0.{number}.{last_byte}/24"]).network
    network.id = f"{number:025}"
    network.driver_state.name = "overlay" if name in OVERLAYS else "bridge"
    network.driver_state.options[VNI_OPTION] = f"{4096 + number},5000"
    network.ipam.configs.add(subnet=f"10.0.{number}.0/24", gateway=f"10.0.{number}.1")
    return task


def attachments(networks: str) -> list[api.Task]:
    return [attachment(name) for name in networks.split() if name != "bridge"]


def joins(networks: str) -> tuple[Connection, ...]:
    return tuple(Connection(task, EndpointSettings()) for task in attachments(networks))


def container(networks: str, ports: str = "none", state: str = "running") -> Inspection:
    endpoints = {
        on_engine(name): {"IPAddress": f"10.0.{NUMBERS[name]}.5", "IPPrefixLen": 24}
        for name in networks.split()
    }
    bound = BINDINGS if ports == "bound" else {"53/udp": None}
    return Inspection.parse(
        {
            "Id": "c1",
            "Name": "/web",
            "State": STATES[state],
            "Config": {"ExposedPorts": {"53/udp": {}}},
            "HostConfig": {
                "PortBindings": BINDINGS if ports in ("bound", "unbound") else None,
                "PublishAllPorts": ports == "publish-all",
            },
            "NetworkSettings": {"Networks": endpoints, "Ports": bound},
        }
    )


@pytest.mark.parametrize("state", STATES)
@pytest.mark.parametrize("ports", PORTS)
@pytest.mark.parametrize("networks", NETWORKS)
def test_each_combination(networks: str, ports: str, state: str) -> None:
    kind, held = NETWORKS[networks], attachments(networks)
    publisher = LETTERS[PUBLISHERS[kind][PORTS.index(ports)][list(STATES).index(state)]]
    has_address = kind != "no overlay" and state != "exited"
    change = Change(joins=joins(networks), starts=True) if state == "starting" else Change()
    for gateway in (str(GATEWAY), ""):
        record = AttachmentRecord("key", "c1", BINDINGS if ports == "withheld" else {}, gateway)
        found = plan(container(networks, ports, state), record, held, HOST, change)
        assert list(found.kept) == ([] if state == "exited" else held)
        assert found.publisher is publisher
        assert not found.lacks_attachment
        assert found.dns is DNS_PATHS[bool(gateway), has_address]
        assert found.rules.interceptor == (GATEWAY if found.dns is DnsPath.INTERCEPTED else None)
        assert (found.rules.fallback == (GATEWAY, OUTSIDE)) == (found.dns is DnsPath.FALLBACK)
        assert bool(found.rules.replies) == (kind == "mixed" and publisher is Publisher.SWARMD)
        has_left = kind == "no overlay" and state not in ("created", "starting")
        assert (Loss.DNS in found.losses) == (has_left and bool(gateway))
        assert (Loss.PORTS in found.losses) == (has_left and ports == "withheld")
        assert (found.config is not None) == has_address
        if found.config:
            assert bool(found.config.ports) == (publisher is Publisher.SWARMD)
            assert (found.config.state is TaskState.SERVING) == (state in ("running", "paused"))
            assert found.config.client_address == (kind == "only overlays")


@pytest.mark.parametrize(
    ("networks", "ports", "change", "publisher"),
    [
        ("front", "unbound", Change(joins_local=Endpoint("bridge")), "E"),
        ("front", "unbound", Change(joins=joins("swarm-bridge")), "E"),
        ("front", "unbound", Change(joins=joins("back")), "S"),
        ("bridge", "bound", Change(joins=joins("front")), "E"),
        ("front bridge", "unbound", Change(leaves=(on_engine("front"),)), "E"),
        ("front back bridge", "unbound", Change(leaves=(on_engine("front"),)), "S"),
        ("front swarm-bridge", "bound", Change(leaves=(on_engine("swarm-bridge"),)), "E"),
    ],
)
def test_ports_are_free_whenever_the_engine_may_bind_them(
    networks: str, ports: str, change: Change, publisher: str
) -> None:
    found = plan(container(networks, ports), UNCHANGED, attachments(networks), HOST, change)
    assert found.publisher is LETTERS[publisher]
    assert all(task in found.kept for task in attachments(networks)), "until it has really left"


def test_a_container_that_does_not_exist_keeps_only_what_its_creation_needs() -> None:
    held = attachments("front back")
    removed = plan(None, UNCHANGED, held, HOST)
    assert (removed.kept, removed.config) == ((), None)
    assert plan(None, UNCHANGED, held, HOST, Change(joins=joins("back"))).kept == (held[1],)


def test_only_the_attachment_with_the_present_address_is_kept() -> None:
    held = [attachment("front", 9), attachment("front"), attachment("back")]
    assert plan(container("front"), UNCHANGED, held, HOST).kept == (held[1],)


@pytest.mark.parametrize("has_failed", [True, False])
@pytest.mark.parametrize("reason", ["static address", "restart policy"])
def test_a_stopped_container_keeps_its_address_for_a_reason(reason: str, has_failed: bool) -> None:
    task, has_policy = attachment("front"), reason == "restart policy"
    task.spec.networks.add(addresses=[] if has_policy else ["10.0.1.5"])
    stopped = container("front", state="exited")
    stopped = replace(stopped, has_restart_policy=has_policy, failed_on_network=has_failed)
    found = plan(stopped, UNCHANGED, [task], HOST)
    assert (found.kept, found.needs_start) == ((task,), has_policy and has_failed)


def test_rules_lead_past_a_former_gateway_and_to_other_subnets() -> None:
    record, wide = AttachmentRecord("key", "c1", BINDINGS, str(GATEWAY)), attachment("back")
    assert plan(container("front"), record, attachments("front"), HOST).rules == NO_RULES
    wide.networks[0].network.ipam.configs.add(subnet="10.0.9.0/24", gateway="10.0.9.1")
    rules = plan(container("back bridge"), record, [wide], HOST).rules
    assert [route.subnet for route in rules.routes] == [IPv4Network("10.0.9.0/24")]
    assert script(rules, None).partition("\nbegin\n")[2].splitlines() == [
        "redirect 10.0.1.1 10.0.2.1",
        "add_route 10.0.9.0/24 10.0.2.1",
        "route_replies 10.0.2.5 10.0.2.0/24 10.0.2.1",
        "route_udp_replies 10.0.2.5 10.0.2.0/24,10.0.9.0/24 53 "
        "10.0.2.0/24=10.0.2.5 10.0.4.0/24=10.0.4.5",
        "commit",
        "delete_translated_flows",
        "delete_early_flows 10.0.2.5",
    ]


@pytest.mark.parametrize(("name", "port"), [("80/icmp", "80"), ("80", "70000"), ("web", "80")])
def test_a_malformed_port_is_refused(name: str, port: str) -> None:
    with pytest.raises(ValueError, match=name):
        ports_of({name: [{"HostPort": port}]})


@pytest.mark.parametrize("held", ["", "front"])
@pytest.mark.parametrize("state", STATES)
def test_a_running_container_without_its_attachment_is_reported(state: str, held: str) -> None:
    found = plan(container("front back", state=state), UNCHANGED, attachments(held), HOST)
    is_reported = any("web must be restarted" in text for text in warnings_of("web", found))
    assert is_reported == (state in ("running", "paused"))
