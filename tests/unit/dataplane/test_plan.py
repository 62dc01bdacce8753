"""The pure part of the network service: from tasks and records to commands."""

from __future__ import annotations

import subprocess
from ipaddress import IPv4Address, IPv4Interface, IPv4Network, IPv6Address
from pathlib import Path

import pytest
from msgspec.structs import replace

from swarmd import api
from swarmd.api import networkdb
from swarmd.base.errors import InvalidArgument, Unavailable
from swarmd.dataplane import protocol, validation
from swarmd.dataplane.plan import listings
from swarmd.dataplane.plan.balancing import (
    HostPort,
    bound_numbers,
    published_ports,
    router_ports,
    virtual_services,
)
from swarmd.dataplane.plan.changes import entry_changes, table_script
from swarmd.dataplane.plan.ipsec import spi
from swarmd.dataplane.plan.layout import Layout
from swarmd.dataplane.plan.objects import (
    ForwardingEntry,
    KernelState,
    Neighbour,
    SecurityAssociation,
    SecurityPolicy,
    Translation,
)
from swarmd.dataplane.plan.plan import container_interfaces, plan
from swarmd.dataplane.plan.topology import Overlay, container_mtu, overlays
from swarmd.dataplane.protocol import (
    IngressPort,
    NodeAttachment,
    NodeConfig,
    Port,
    TaskConfig,
    TaskState,
    mac_of,
)
from swarmd.dataplane.records import (
    ENDPOINT_TABLE,
    EndpointRecord,
    NetworkRecords,
    PeerRecord,
    encode_endpoint,
    parse_record,
)
from swarmd.dataplane.requirements import command_line
from swarmd.worker.networks.overlay import MTU_OPTION, VNI_OPTION, node_attachment
from tests.harness.lab.dataplane import INGRESS, at, keys, overlay, task

IP = IPv4Address
FRONT, SECRET = overlay("front", 1), overlay("secret", 2, encrypted=True)
LAYOUT = Layout.of("/run/swarmd")
NODE = NodeConfig(
    "node",
    IP("192.0.2.1"),
    IP("192.0.2.1"),
    ipsec_keys=keys(6, 4, 5),
    attachments=tuple(
        NodeAttachment(n, n.subnets[0].gateway + 1) for n in (INGRESS, FRONT, SECRET)
    ),
)
LOCAL = task("local", at(FRONT, "10.0.1.9"), at(SECRET, "10.0.2.9"))
VIP = IP("10.0.1.100")


def peer(address: str, host: str = "192.0.2.2") -> PeerRecord:
    return PeerRecord(IP(address), mac_of(IP(address)), IP(host))


def endpoint(address: str, **fields: object) -> EndpointRecord:
    return EndpointRecord("name", IP(address), "web", "id", **{"virtual_ip": VIP, **fields})


def views(tasks: list[TaskConfig], **records: NetworkRecords) -> list[Overlay]:
    return overlays(NODE, tasks, records)


def planned(node: NodeConfig = NODE, **records: NetworkRecords) -> KernelState:
    found = overlays(node, [LOCAL], records)
    return plan(LAYOUT, node, [LOCAL], found, published_ports(found, [LOCAL]))


@pytest.mark.parametrize(
    ("underlay", "encrypted", "mtu"),
    [(1500, False, 1450), (1500, True, 1424), (9000, False, 8950), (1450, True, 1372)],
)
def test_mtu_is_that_of_the_stock_driver(underlay: int, encrypted: bool, mtu: int) -> None:
    assert container_mtu(overlay("n", 1, underlay_mtu=underlay, encrypted=encrypted)) == mtu


@pytest.mark.parametrize(
    ("default", "own", "mtu"),
    [(1400, None, 1400), (1400, "1300", 1300), (0, None, 1500)],
)
def test_engine_sets_the_default_mtu(default: int, own: str | None, mtu: int) -> None:
    attachment = api.NetworkAttachment(addresses=["10.0.1.2/24"])
    attachment.network.id = "front"
    attachment.network.ipam.configs.add(subnet="10.0.1.0/24", gateway="10.0.1.1")
    options = {VNI_OPTION: "4097"} | ({MTU_OPTION: own} if own else {})
    attachment.network.driver_state.options.update(options)
    assert node_attachment(attachment, default).network.underlay_mtu == mtu


def test_container_is_in_the_ingress_network_only_for_lack_of_another() -> None:
    ingress, front = at(INGRESS, "10.0.0.9"), at(FRONT, "10.0.1.9")
    for attachments, expected in (
        ((ingress, front), [("front", "vepa")]),
        ((ingress,), [("ingress", "private")]),
    ):
        interfaces = container_interfaces(LAYOUT, task("t", *attachments), {})
        assert [(i.network_id, i.macvlan_mode) for i in interfaces] == expected


@pytest.mark.parametrize(
    ("peers", "hosts"),
    [
        ([peer("10.0.1.10")], ["192.0.2.2"]),
        ([peer("10.0.1.10"), peer("10.0.1.10", "192.0.2.3")], ["192.0.2.3"]),
        ([peer("10.0.1.10", "192.0.2.1")], []),  # this host
        ([peer("10.0.1.9")], []),  # a local task has the address
        ([peer("10.0.1.1"), peer("10.0.1.2")], []),  # the gateway, and our balancer
        ([peer("10.9.9.9")], []),
        ([replace(peer("10.0.1.10"), host=IPv6Address("2001:db8::1"))], []),
    ],
)
def test_which_peer_records_count(peers: list[PeerRecord], hosts: list[str]) -> None:
    entries = planned(front=NetworkRecords(tuple(peers))).host.entries
    assert [entry.host for entry in entries if isinstance(entry, ForwardingEntry)] == hosts


@pytest.mark.parametrize(
    ("endpoints", "expected"),
    [
        ([endpoint("10.0.1.10"), endpoint("10.0.1.9")], {VIP: ["10.0.1.10", "10.0.1.9"]}),
        ([endpoint("10.0.1.10", disabled=True)], {VIP: []}),
        ([endpoint("10.0.1.10"), endpoint("10.0.1.10", disabled=True)], {VIP: ["10.0.1.10"]}),
        ([endpoint("10.0.1.77")], {VIP: []}),  # its host is not known yet
        ([endpoint("10.0.2.9")], {VIP: []}),  # in another network
        ([endpoint("10.0.1.10", virtual_ip=None)], {}),
        ([endpoint("10.0.1.10", virtual_ip=IP("10.0.2.100"))], {}),
        ([endpoint("10.0.1.10", virtual_ip=IP("10.0.1.1"))], {}),
        (
            [endpoint("10.0.1.10"), endpoint("10.0.1.10", virtual_ip=VIP + 1)],
            {VIP: [], VIP + 1: ["10.0.1.10"]},
        ),
    ],
)
def test_backends_of_a_virtual_ip(endpoints: list[EndpointRecord], expected: object) -> None:
    front = views([LOCAL], front=NetworkRecords((peer("10.0.1.10"),), tuple(endpoints)))[1]
    assert {ip: one.backends for ip, one in virtual_services(front).items()} == expected


def test_mesh_sends_to_the_published_port_of_other_nodes_and_the_target_port_of_its_own() -> None:
    own = task("web.1", at(INGRESS, "10.0.0.9"), at(FRONT, "10.0.1.9"))
    ports = (IngressPort("tcp", 80, 8080),)
    records = NetworkRecords(
        (peer("10.0.0.10"), peer("10.0.0.11")),
        (
            endpoint("10.0.0.9", ports=ports),
            endpoint("10.0.0.10", ports=ports),
            endpoint("10.0.0.11", ports=ports, disabled=True),
        ),
    )
    assert published_ports(views([own], ingress=records), [own]) == {
        HostPort("tcp", 8080): [("10.0.1.9", 80), ("10.0.0.10", 8080)]
    }


def test_port_on_one_address_is_hidden_from_docker_engines() -> None:
    ports = (IngressPort("tcp", 80, 8080), IngressPort("tcp", 81, 8081, "2001:db8::1"))
    record = endpoint("10.0.0.10", ports=ports)
    data = encode_endpoint(record)
    known_to_docker = networkdb.EndpointRecord.FromString(data).ingress_ports
    assert [port.published_port for port in known_to_docker] == [8080]
    assert parse_record(ENDPOINT_TABLE, "", "", data) == record
    assert parse_record(ENDPOINT_TABLE, "", "", data.replace(b"db8::1", b":1%a b")) is None


def test_one_task_among_many_services_changes_one_chain() -> None:
    peers = tuple(peer(f"10.0.1.{n}") for n in range(10, 99))
    services = [endpoint(f"10.0.1.{n}", virtual_ip=VIP + n) for n in range(10, 98)]
    old = planned(front=NetworkRecords(peers[:-1], tuple(services)))
    new = planned(
        front=NetworkRecords(peers, (*services, endpoint("10.0.1.98", virtual_ip=VIP + 10)))
    )
    script = table_script(old.router.tables["ip swarmd"], new.router.tables["ip swarmd"])
    assert script.splitlines() == [
        "flush chain ip swarmd vip-10.0.1.110",
        "add rule ip swarmd vip-10.0.1.110 numgen inc mod 2 == 0 dnat to 10.0.1.10",
        "add rule ip swarmd vip-10.0.1.110 dnat to 10.0.1.98",
    ]
    added, deleted = entry_changes(old.host.entries, new.host.entries)
    assert ([type(entry) for entry in added], deleted) == ([ForwardingEntry, Neighbour], [])


def test_spi_hashes_addresses_in_their_long_form() -> None:
    data = b"".join(
        (
            IPv6Address("::ffff:192.0.2.1").packed,
            b"\0\0\0\5",
            IPv6Address("::ffff:192.0.2.2").packed,
        )
    )
    digest = 2166136261
    for byte in data:
        digest = (digest ^ byte) * 16777619 & 0xFFFFFFFF
    assert spi(IP("192.0.2.1"), IP("192.0.2.2"), 2**32 + 5) == digest


def test_key_rotation_adds_states_then_switches_the_policy_then_deletes() -> None:
    records = NetworkRecords((peer("10.0.2.10"),))
    old = planned(secret=records)
    new = planned(replace(NODE, ipsec_keys=keys(5, 6, 7)), secret=records)
    us, them = IP("192.0.2.1"), IP("192.0.2.2")
    added, deleted = entry_changes(old.host.entries, new.host.entries)
    *states, policy = added
    assert {state.spi for state in states} == {spi(them, us, 7), spi(us, them, 6)}
    assert policy.state.spi == spi(us, them, 6)
    assert new.keys[policy.state] == keys(6)[0].key
    assert {state.spi for state in deleted} == {spi(them, us, 4), spi(us, them, 5)}


def test_without_keys_an_encrypted_network_is_blocked() -> None:
    state = planned(replace(NODE, ipsec_keys=()), secret=NetworkRecords((peer("10.0.2.10"),)))
    (policy,) = (entry for entry in state.host.entries if isinstance(entry, SecurityPolicy))
    assert policy.add().endswith("action block")
    assert (
        f"srcport {policy.source_port} " in state.host.devices[f"{LAYOUT.prefix}v4098"].definition
    )
    assert "srcport" not in state.host.devices[f"{LAYOUT.prefix}v4097"].definition


def test_only_our_ipsec_entries_are_read() -> None:
    listing = (
        "src 192.0.2.1 dst 192.0.2.2\n\tproto esp spi 0x0000abcd reqid 40 mode transport\n"
        "src 192.0.2.1 dst 192.0.2.9\n\tproto esp spi 0x00000001 reqid 7 mode tunnel\n"
        "src 0.0.0.0/0 dst 192.0.2.2/32 proto udp sport 789 dport 4789 \n"
        "\tdir out priority 40 ptype main \n\ttmpl src 192.0.2.1 dst 192.0.2.2\n"
        "\t\tproto esp spi 0x0000abcd reqid 40 mode transport\n"
        "src 0.0.0.0/0 dst 0.0.0.0/0 proto udp sport 789 dport 4789 \n"
        "\tdir out action block priority 41 ptype main \n"
        "src 0.0.0.0/0 dst 0.0.0.0/0 proto udp sport 789 dport 4790 \n"
        "\tdir out action block priority 91 ptype main \n"
    )
    state = SecurityAssociation("192.0.2.1", "192.0.2.2", 0xABCD, 40)
    assert listings.parse_ipsec(listing, 40) == {
        state,
        SecurityPolicy("192.0.2.2/32", 789, 4789, 40, state),
        SecurityPolicy("0.0.0.0/0", 789, 4789, 41),
    }


def test_flows_are_read_with_and_without_replies() -> None:
    listing = (
        "udp 17 29 src=10.0.1.5 dst=10.0.1.100 sport=4 dport=53 [UNREPLIED] src=10.0.1.7 "
        "dst=10.0.1.2 sport=53 dport=4 mark=0 use=1\n"
        "udp 17 29 src=192.0.2.7 dst=10.0.0.9 sport=4 dport=8080 zone-orig=3 src=10.0.1.9 "
        "dst=192.0.2.7 sport=80 dport=4 [ASSURED] mark=65538 use=1\n"
    )
    assert listings.parse_flows(listing) == {
        Translation("10.0.1.100", 53, "10.0.1.7"),
        Translation("10.0.0.9", 8080, "10.0.1.9"),
    }


@pytest.mark.parametrize(
    ("host", "automatic", "rejected"),
    [
        ("10.0.1.5/24", False, True),
        ("10.0.9.5/16", False, True),
        ("10.0.1.200/30", False, True),
        ("10.0.2.5/24", False, False),
        ("10.0.1.5/24", True, False),
    ],
)
def test_chosen_subnet_must_not_overlap_the_hosts(
    host: str, automatic: bool, rejected: bool
) -> None:
    network = replace(FRONT, subnets=(replace(FRONT.subnets[0], automatic=automatic),))
    node = replace(NODE, attachments=(NodeAttachment(network, IP("10.0.1.2")),))
    arguments = task("t", at(network, "10.0.1.9")), node, [], [("eth0", IPv4Interface(host))]
    if rejected:
        with pytest.raises(InvalidArgument, match=r"10\.0\.1\.0/24 of the network front .* eth0"):
            validation.check_networks(*arguments)
    else:
        validation.check_networks(*arguments)


@pytest.mark.parametrize("text", ["169.254.0.0/16", "169.254.77.80/29"])
def test_reserved_subnets_are_rejected(text: str) -> None:
    cidr = IPv4Network(text)
    network = replace(FRONT, subnets=(protocol.Subnet(cidr, cidr[1], 5000),))
    node = replace(NODE, attachments=(NodeAttachment(network, cidr[2]),))
    with pytest.raises(InvalidArgument, match="which is reserved for"):
        validation.check_networks(task("t", at(network, str(cidr[3]))), node, [], [])


def test_the_service_imports_nothing_from_the_working_directory(tmp_path: Path) -> None:
    (tmp_path / "click.py").write_text("raise SystemExit('planted')")
    subprocess.run([*command_line(tmp_path), "--version"], cwd=tmp_path, check=True)


@pytest.mark.parametrize(
    ("state", "error"), [(TaskState.SERVING, InvalidArgument), (TaskState.DRAINING, Unavailable)]
)
def test_host_port_of_a_stopping_task_is_waited_for(state: TaskState, error: type) -> None:
    ports = (Port("tcp", 80, 8080, "host"),)
    holder = task("old", at(FRONT, "10.0.1.8"), ports=ports, state=state)
    with pytest.raises(error, match="8080/tcp is already in use by old"):
        validation.check_ports(replace(LOCAL, ports=ports), [holder], ())


@pytest.mark.parametrize(
    ("valid", "invalid"),
    [
        ('"id":"local"', '"id":"../x"'),
        ('"id":"local"', '"id":"x\\n"'),
        ('"10.0.1.9"', '"10.0.1.9; flush ruleset"'),
        ('"10.0.1.9"', '"10.0.7.9"'),
        ('"10.0.1.9"', "167772425"),
        ('"mac":null', '"mac":"02:42:00:00:00:01\\nlink del eth0"'),
        ('"vni":4097', '"vni":16777216'),
    ],
)
def test_values_are_checked_when_they_are_decoded(valid: str, invalid: str) -> None:
    text = protocol.encode(LOCAL).decode()
    assert protocol.decode(text.encode(), TaskConfig) == LOCAL
    with pytest.raises(InvalidArgument):
        protocol.decode(text.replace(valid, invalid).encode(), TaskConfig)


def test_uplink_avoids_addresses_that_the_host_has() -> None:
    moved = LAYOUT.avoiding({LAYOUT.host_address})
    assert moved.prefix == LAYOUT.prefix
    assert moved.host_address == IP((int(LAYOUT.host_address) | 7) + 2)  # in the next /29


def test_ports_never_share_a_place_in_the_router_not_even_one_after_the_other() -> None:
    by_number: dict[int, HostPort] = {}
    for late in (HostPort("tcp", n, IP(f"127.0.0.{n % 251 + 1}")) for n in range(9999, 999, -1)):
        (number,) = bound_numbers([late], {}).values()
        if (early := by_number.setdefault(number, late)) != late:
            break
    assert early != late, "two ports that would like the same number"
    plain = HostPort("tcp", number)
    for first, second in ((early, late), (late, early)):
        former = bound_numbers([first], {})
        place = router_ports(LAYOUT, [first], former)[first]
        for ports in ([first, second, plain], [second, plain]):
            places = router_ports(LAYOUT, ports, bound_numbers(ports, former))
            assert places.setdefault(first, place) == place
            assert len(set(places.values())) == 3
