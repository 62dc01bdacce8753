"""Gossiped records, and the names that containers get from them."""

from __future__ import annotations

from ipaddress import IPv4Address, IPv4Network

import dns.flags
import dns.message
import dns.rcode
import dns.reversename
import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from swarmd.api import networkdb
from swarmd.base.entropy import SeededEntropy
from swarmd.dataplane import records
from swarmd.dataplane.dns import names
from swarmd.dataplane.dns.names import Forward, LocalResponse, Upstream, Zone
from swarmd.dataplane.protocol import (
    Attachment,
    NamedService,
    Network,
    NodeAttachment,
    NodeConfig,
    Port,
    Subnet,
    TaskConfig,
    TaskState,
)


def network(name: str, number: int, **options: bool) -> Network:
    subnet = Subnet(IPv4Network(f"10.0.{number}.0/24"), IPv4Address(f"10.0.{number}.1"), number + 1)
    return Network(f"id{number}", name, (subnet,), **options)


INGRESS = network("ingress", 0, ingress=True)
FRONT, BACK = network("Front", 1), network("shop.back", 2, internal=True)
HOST = IPv4Address("192.0.2.1")
NODE = NodeConfig("n1", HOST, HOST, attachments=(NodeAttachment(FRONT, IPv4Address("10.0.1.2")),))


def task(name: str, last: int, *networks: Network, vip: int = 0, **fields: object) -> TaskConfig:
    """Return a task of the service before the first dot in `name`; without one, a container."""
    service = name.partition(".")[0] if "." in name else ""
    attachments = tuple(
        Attachment(
            one,
            one.subnets[0].cidr[last],
            (f"{service or name}-alias",),
            one.subnets[0].cidr[vip] if vip else None,
        )
        for one in networks
    )
    made = TaskConfig(f"t{last}", TaskState.SERVING, name, attachments, service, service)
    return replace(made, **fields)


PORTS = (Port("udp", 53, 5353), Port("tcp", 80, 8080, "host"))
WEB = task("web.1.a", 11, INGRESS, FRONT, BACK, vip=100, task_aliases=("c0ffee",), ports=PORTS)
DB = task("db.1.a", 21, BACK)
BOX = task("box", 31, FRONT)
TASKS = [
    *(WEB, DB, BOX),
    task("web.2.b", 12, FRONT, vip=100),
    task("web.3.c", 13, FRONT, vip=100, state=TaskState.DRAINING),
    task("web.4.d", 14, FRONT, vip=100, state=TaskState.PREPARED),
    task("db.2.b", 22, BACK),
    task("example.org", 41, FRONT, service_id="", service_name=""),
]
RECORDS = records.own_records(NODE, TASKS, "owner")
SERVICES = (
    NamedService(FRONT.id, ("Idle", "idle.example.org", "web-alias"), IPv4Address("10.0.1.101")),
    NamedService(FRONT.id, ("idle-dnsrr",)),
    NamedService(FRONT.id, ("web", "web-alias"), IPv4Address("10.0.1.100")),
)
ZONES = {id: Zone(one, SERVICES if id == FRONT.id else ()) for id, one in RECORDS.items()}
ENTROPY = SeededEntropy(1)


def ask(asker: TaskConfig, name: str, kind: str = "A") -> list[str] | str:
    """Return the sorted answers, the name of an error, or "forward"."""
    query = dns.message.make_query(name, kind)
    result = names.respond(query.to_wire(), names.scope_of(asker), ZONES, tcp=False)
    if isinstance(result, Forward):
        return "forward"
    response = dns.message.from_wire(result.encode(query.to_wire(), ENTROPY))
    assert query.is_response(response)
    if response.rcode():
        return dns.rcode.to_text(response.rcode())
    return sorted(str(one) for rrset in response.answer for one in rrset)


def reverse(address: str) -> str:
    return str(dns.reversename.from_address(address))


@pytest.mark.parametrize(
    ("asker", "name", "kind", "expected"),
    [
        (BOX, "web", "A", ["10.0.1.100"]),
        (BOX, "WEB.front", "A", ["10.0.1.100"]),
        (BOX, "web-alias", "A", ["10.0.1.100"]),
        (BOX, "tasks.web", "A", ["10.0.1.11", "10.0.1.12"]),
        (BOX, "tasks.web-alias.front", "A", ["10.0.1.11", "10.0.1.12"]),
        (BOX, "web.2.b", "A", ["10.0.1.12"]),
        (BOX, "c0ffee", "A", ["10.0.1.11"]),
        (BOX, "box-alias", "A", ["10.0.1.31"]),
        (BOX, "web", "AAAA", []),
        (BOX, "web", "TXT", []),
        (BOX, "example.org", "AAAA", []),
        (BOX, "example.org", "TXT", "forward"),
        (BOX, "idle", "A", ["10.0.1.101"]),
        (BOX, "idle.front", "A", ["10.0.1.101"]),
        (BOX, "idle.example.org", "A", ["10.0.1.101"]),
        (BOX, "idle", "AAAA", []),
        (BOX, "idle.front", "SRV", []),
        (BOX, "tasks.web", "SRV", []),
        (BOX, "tasks.idle", "A", "NXDOMAIN"),
        (BOX, "idle-dnsrr", "A", "NXDOMAIN"),
        (DB, "idle", "A", "NXDOMAIN"),
        (BOX, "web.swarmd.internal", "A", ["10.0.1.100"]),
        (BOX, "db.swarmd.internal", "A", "NXDOMAIN"),
        (task("both", 51, BACK, FRONT), "web", "A", ["10.0.1.100"]),
        (BOX, f"web.2.b.zzz-overlay.front.swarmd-{'n' * 25}", "A", ["10.0.1.12"]),
        (BOX, "tasks.box", "A", "forward"),
        (BOX, "web.3.c", "A", "forward"),
        (BOX, "web.4.d", "A", "forward"),
        (BOX, "db", "A", "forward"),
        (BOX, "web.shop.back", "A", "forward"),
        (BOX, reverse("10.0.1.12"), "PTR", ["web.2.b.Front."]),
        (BOX, reverse("10.0.1.99"), "PTR", "NXDOMAIN"),
        (BOX, reverse("10.0.2.21"), "PTR", "forward"),
        (WEB, "web", "A", ["10.0.1.100"]),
        (WEB, "web.shop.back", "A", ["10.0.2.100"]),
        (WEB, "db", "A", ["10.0.2.21", "10.0.2.22"]),
        (WEB, "web.ingress", "A", "forward"),
        (DB, "web", "A", ["10.0.2.100"]),
        (DB, "box", "A", "NXDOMAIN"),
        (DB, "example.com", "A", "NXDOMAIN"),
    ],
)
def test_names(asker: TaskConfig, name: str, kind: str, expected: list[str] | str) -> None:
    assert ask(asker, name, kind) == expected


@pytest.mark.parametrize(
    ("asker", "servers", "expected"),
    [
        (BOX, (), None),
        (BOX, ("127.0.0.11", "no address"), None),
        (BOX, ("192.0.2.9", "10.0.1.9"), (Upstream("192.0.2.9"), Upstream("10.0.1.9", True))),
        (BOX, ("0.0.0.0", "::ffff:127.0.0.1", "fe80::1%" + "a" * 70), None),
        (DB, ("192.0.2.9",), ()),
        (DB, ("192.0.2.9", "127.0.0.1"), (Upstream(str(DB.connected[0].address), True, 15354),)),
        (replace(DB, other_egress=True), (), None),
        (replace(DB, engine_dns_servers=("192.0.2.8",)), (), ()),
        (replace(BOX, engine_dns_servers=("192.0.2.8",)), (), (Upstream("192.0.2.8"),)),
        (replace(BOX, engine_dns_servers=("192.0.2.8",)), ("192.0.2.9",), (Upstream("192.0.2.9"),)),
        (DB, ("192.0.2.9", "10.0.2.9"), (Upstream("10.0.2.9", True),)),
    ],
)
def test_upstreams(asker: TaskConfig, servers: tuple[str, ...], expected: object) -> None:
    assert names.scope_of(replace(asker, dns_servers=servers)).upstreams == expected


@pytest.mark.parametrize(
    ("payload", "tcp", "count"), [(None, False, 30), (1232, False, 75), (None, True, 200)]
)
def test_a_long_response_holds_what_fits(payload: int | None, tcp: bool, count: int) -> None:
    many = [task(f"big.{number}.x", number, FRONT) for number in range(10, 210)]
    zones = {FRONT.id: Zone(records.own_records(NODE, many)[FRONT.id])}
    query = dns.message.make_query("big", "A", payload=payload).to_wire()
    result = names.respond(query, names.scope_of(BOX), zones, tcp=tcp)
    entropy = SeededEntropy(1)
    first, second = (result.encode(query, entropy) for _ in range(2))
    response = dns.message.from_wire(first)
    assert len(response.answer[0]) == count
    assert bool(response.flags & dns.flags.TC) == (count < 200)
    assert tcp or len(first) <= (payload or 512)
    assert first != second


@given(st.lists(st.tuples(st.integers(0, 60), st.integers(0, 255)), max_size=4), st.binary())
def test_a_damaged_query_gets_a_valid_response_or_none(
    damage: list[tuple[int, int]], tail: bytes
) -> None:
    data = bytearray(dns.message.make_query("tasks.web", "A", use_edns=0).to_wire() + tail)
    for at, byte in damage:
        data[at % len(data)] = byte
    result = names.respond(bytes(data), names.scope_of(BOX), ZONES, tcp=False)
    if result is not None:
        response = result.head if isinstance(result, LocalResponse) else result.failure
        assert response[:2] == data[:2] and response[2] & 0x80


def test_own_records_read_back_the_same() -> None:
    for one in (INGRESS, FRONT, BACK):
        for peer in RECORDS[one.id].peers:
            data = records.encode_peer(peer, one)
            assert records.parse_record(records.PEER_TABLE, peer.key, "owner", data) == peer
        for end in RECORDS[one.id].endpoints:
            data = records.encode_endpoint(end)
            assert records.parse_record(records.ENDPOINT_TABLE, end.key, "owner", data) == end
    assert [one.ports for one in RECORDS[INGRESS.id].endpoints] == [
        (records.IngressPort("udp", 53, 5353),)
    ]
    assert not any(one.ports for one in RECORDS[FRONT.id].endpoints)
    assert IPv4Address("10.0.1.14") in {one.ip for one in RECORDS[FRONT.id].peers}


PEER = {
    "endpoint_ip": "10.0.1.5/24",
    "endpoint_mac": "02:42:0A:00:01:05",
    "tunnel_endpoint_ip": "192.0.2.2",
}
ENDPOINT = {"name": "a", "endpoint_ip": "10.0.1.5", "virtual_ip": "<nil>"}


@pytest.mark.parametrize(
    "wrong",
    [
        {"endpoint_ip": "10.0.1.5\nlink del eth0"},
        {"endpoint_ip": "224.0.0.1/24"},
        {"endpoint_mac": "02:42:0a:00:01:05\n"},
        {"endpoint_mac": "ff:ff:ff:ff:ff:ff"},
        {"endpoint_mac": "00:00:00:00:00:00"},
        {"tunnel_endpoint_ip": "fe80::1%x\nlink del eth0"},
        {"tunnel_endpoint_ip": "0.0.0.0"},
        {"name": ""},
        {"name": "a\x1b[2J"},
        {"service_id": "a } flush ruleset", "service_name": "a"},
        {"virtual_ip": "10.0.1.256"},
    ],
    ids=str,
)
def test_a_record_with_a_bad_value_is_dropped(wrong: dict[str, str]) -> None:
    table, kind, good = records.ENDPOINT_TABLE, networkdb.EndpointRecord, ENDPOINT
    if wrong.keys() <= PEER.keys():
        table, kind, good = records.PEER_TABLE, networkdb.PeerRecord, PEER
    assert records.parse_record(table, "k", "o", kind(**good).SerializeToString())
    assert records.parse_record(table, "k", "o", kind(**good | wrong).SerializeToString()) is None


def test_alias_of_a_link_resolves_only_for_its_container() -> None:
    query = dns.message.make_query("Site", "A").to_wire()
    zones = {FRONT.id: Zone(RECORDS[FRONT.id])}
    linked = names.scope_of(replace(BOX, links=(("site", "web"),)))
    response = names.respond(query, linked, zones, tcp=False)
    assert isinstance(response, LocalResponse)
    assert [IPv4Address(record[-4:]) for record in response.records] == [IPv4Address("10.0.1.100")]
    assert isinstance(names.respond(query, names.scope_of(BOX), zones, tcp=False), Forward)
