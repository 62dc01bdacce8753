"""Which gossip records a node believes, given what the managers have allocated."""

from __future__ import annotations

from ipaddress import IPv4Address
from typing import Any

import pytest
from msgspec.structs import replace

from swarmd.dataplane.dns.names import Zone
from swarmd.dataplane.gossip.limits import ENTRY_MAX_BYTES
from swarmd.dataplane.protocol import (
    AllocatedNetwork,
    AttachedNode,
    IngressPort,
    NamedService,
    NodeConfig,
)
from swarmd.dataplane.records import (
    EndpointRecord,
    NetworkRecords,
    PeerRecord,
    encode_endpoint,
    own_records,
)
from swarmd.dataplane.trust import Allocation, Verdict, verify
from tests.harness.lab.dataplane import at, overlay, task

BACK = overlay("back", 1)
NODE_IP, TASK_IP, VIRTUAL_IP = (
    IPv4Address("10.0.1.2"),
    IPv4Address("10.0.1.10"),
    IPv4Address("10.0.1.100"),
)
HOST, OTHER_HOST = IPv4Address("192.0.2.1"), IPv4Address("192.0.2.66")
HTTP, SSH = IngressPort("tcp", 80, 8080), IngressPort("tcp", 22, 22)
WEB = NamedService("back", ("web", "xmpp.meet.jitsi"), VIRTUAL_IP, "web-id", ports=(HTTP,))
DB = NamedService("back", ("db",), IPv4Address("10.0.1.101"), "db-id")
ALLOCATED = AllocatedNetwork("back", attachable=True, nodes=(AttachedNode(NODE_IP, HOST),))
ALLOCATION = Allocation(BACK, ALLOCATED, (WEB, DB), ())
TASK = EndpointRecord(f"web.1.{'a' * 25}", TASK_IP, "web", "web-id", VIRTUAL_IP, owner="a")


def peer(ip: IPv4Address, host: IPv4Address = HOST, owner: str = "a") -> PeerRecord:
    return PeerRecord(ip, "02:42:00:00:00:01", host, owner=owner)


def verdict(record: EndpointRecord, **changes: Any) -> Verdict:
    records = NetworkRecords((peer(TASK_IP),), (record,))
    return verify(records, replace(ALLOCATION, **changes), "own", {})


@pytest.mark.parametrize(
    "changes",
    [
        {"service_id": "invented"},
        {"service_name": "db"},
        {"virtual_ip": DB.virtual_ip},
        {"virtual_ip": None},
        {"name": "example.com"},
        {"name": "web.example.com"},
        {"ip": IPv4Address("10.0.1.11")},
        {"owner": "another"},
    ],
)
def test_a_task_that_does_not_fit_its_service_is_ignored(changes: dict[str, Any]) -> None:
    assert verdict(TASK).records.endpoints == (TASK,)
    assert verdict(replace(TASK, **changes)).records.endpoints == ()


def test_a_task_has_only_the_names_and_ports_that_the_managers_know() -> None:
    names = ("example.com", "db", "invented", "xmpp.meet.jitsi")
    lying = replace(TASK, ports=(HTTP, SSH), aliases=names, task_aliases=(*names, "0123456789ab"))
    [kept] = verdict(lying).records.endpoints
    assert (kept.ports, kept.aliases) == ((HTTP,), ("xmpp.meet.jitsi",))
    assert kept.task_aliases == ("xmpp.meet.jitsi", "0123456789ab")


def test_a_task_from_before_an_update_keeps_its_names_and_ports() -> None:
    old = replace(TASK, ports=(HTTP,), aliases=("xmpp.meet.jitsi",))
    assert verdict(old, services=(), former_services=(WEB,)).records.endpoints == (old,)


@pytest.mark.parametrize(
    ("template", "name", "believed"),
    [
        ("mail.example.com", "mail.example.com", True),
        ("mail", "post", False),
        ("{{.Node.Hostname}}", "node1", True),
        ("{{.Node.Hostname}}", "example.com", False),
        ("{{.Node.Hostname}}", "db", False),
        ("{{.Service.Name}}.{{.Task.Slot}}", "web.1", True),
        ("{{.Service.Name}}.{{.Task.Slot}}", "example.com", False),
        ("kafka-{{.Task.Slot}}.example.com", "kafka-1.example.com", True),
        ("kafka-{{.Task.Slot}}.example.com", "www.example.com", False),
    ],
)
def test_a_host_name_must_fit_the_spec(template: str, name: str, believed: bool) -> None:
    services = (replace(WEB, hostname=template), DB)
    [kept] = verdict(replace(TASK, task_aliases=(name,)), services=services).records.endpoints
    assert (name in kept.task_aliases) is believed


def test_a_plain_container_has_names_in_the_domains_of_its_network() -> None:
    good = ("app.example.com", "example.com", "web.meet.jitsi")
    bad = ("badexample.com", "example.com.org", "tasks.xmpp.meet.jitsi", "xmpp.meet.jitsi")
    plain = replace(TASK, name="tool", service_id="", task_aliases=(*good, *bad))
    found = verdict(plain, network=replace(BACK, domains=("example.com", "meet.jitsi")))
    assert (set(Zone(found.records).addresses), found.ignored_names) == ({"tool", *good}, bad)


def test_a_plain_container_hides_no_service_and_no_outside_name() -> None:
    bad = ("DB.", "db.back", "example.com", "tasks.db")
    plain = replace(TASK, name="example.com", service_id="", task_aliases=("tool", *bad))
    found = verdict(replace(plain, ports=(SSH,)))
    assert (Zone(found.records).addresses, found.ignored_names) == ({"tool": {TASK_IP}}, bad)
    assert [(kept.ports, kept.virtual_ip) for kept in found.records.endpoints] == [((), None)]
    assert verdict(plain, allocated=replace(ALLOCATED, attachable=False)).records.endpoints == ()


@pytest.mark.parametrize(
    ("peers", "members", "believed"),
    [
        pytest.param([peer(TASK_IP, OTHER_HOST)], {}, 0, id="no node"),
        pytest.param(
            [peer(IPv4Address("10.0.2.10")), peer(VIRTUAL_IP)], {}, 0, id="no task's address"
        ),
        pytest.param([peer(NODE_IP, OTHER_HOST), peer(TASK_IP, OTHER_HOST)], {}, 2, id="NAT"),
        pytest.param(
            [peer(NODE_IP), peer(NODE_IP, OTHER_HOST, "b"), peer(TASK_IP, OTHER_HOST, "b")],
            {},
            1,
            id="impostor",
        ),
        pytest.param(
            [peer(NODE_IP, IPv4Address("198.51.100.1")), peer(NODE_IP, OTHER_HOST, "b")],
            {"a": str(HOST), "b": str(OTHER_HOST)},
            1,
            id="impostor of a node with a data path address",
        ),
    ],
)
def test_addresses_lead_only_to_the_nodes_of_the_network(
    peers: list[PeerRecord], members: dict[str, str], believed: int
) -> None:
    found = verify(NetworkRecords(tuple(peers)), ALLOCATION, "own", members)
    assert list(found.records.peers) == peers[:believed]


@pytest.mark.parametrize(
    ("address", "node_record_owners", "nodes", "believed"),
    [
        pytest.param(HOST, "", ALLOCATED.nodes, True, id="a node before its own record"),
        pytest.param(OTHER_HOST, "a", ALLOCATED.nodes, True, id="another advertised address"),
        pytest.param(OTHER_HOST, "", (), True, id="no list of nodes"),
        pytest.param(OTHER_HOST, "", ALLOCATED.nodes, False, id="no node"),
        pytest.param(OTHER_HOST, "ab", ALLOCATED.nodes, False, id="a copy of a node's record"),
    ],
)
def test_a_member_that_is_no_node_is_ignored_even_if_its_records_fit(
    address: IPv4Address, node_record_owners: str, nodes: tuple[AttachedNode, ...], believed: bool
) -> None:
    peers = (peer(TASK_IP), *(peer(NODE_IP, owner=owner) for owner in node_record_owners))
    allocation = replace(ALLOCATION, allocated=replace(ALLOCATED, nodes=nodes))
    members = {"a": str(address), "b": str(HOST)}
    found = verify(NetworkRecords(peers, (TASK,)), allocation, "own", members)
    assert (TASK in found.records.endpoints, peers[0] in found.records.peers) == (believed,) * 2
    assert found.ignored_members == (set() if believed else {"a"})


def test_very_many_aliases_do_not_cost_a_container_its_record() -> None:
    aliases = tuple(f"{number:063}" for number in range(5000))
    crowded = task("web.1", replace(at(BACK, "10.0.1.10"), aliases=aliases), task_aliases=aliases)
    [record] = own_records(NodeConfig("n", HOST, HOST), [crowded])["back"].endpoints
    assert len(encode_endpoint(record)) < ENTRY_MAX_BYTES * 0.6
    assert record.aliases[:200] == aliases[:200]
