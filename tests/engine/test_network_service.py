"""The network service against the real kernel: three nodes, and namespaces for containers."""

from __future__ import annotations

import asyncio
import json
import os
import re
import signal
import socket
import struct
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import closing, suppress
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path

import pytest
from msgspec.structs import replace

from swarmd.base.errors import InvalidArgument, Unavailable
from swarmd.dataplane.kernel.announcements import Announcements
from swarmd.dataplane.kernel.namespaces import NetworkNamespace
from swarmd.dataplane.protocol import (
    AllocatedNetwork,
    AttachedNode,
    Network,
    NodeAttachment,
    Port,
    Subnet,
    TaskConfig,
    TaskState,
    mac_of,
    socket_path,
)
from swarmd.dataplane.requirements import command_line
from tests.harness.lab.dataplane import (
    INGRESS,
    PORT,
    Responder,
    ServiceLab,
    ServiceNode,
    ask,
    at,
    exchange,
    frame,
    open_socket,
    overlay,
    service_lab,
    task,
    udp_packet,
    who,
)
from tests.harness.lab.lan import Host, wait_until
from tests.harness.lab.neighbour import forged_arp, known_mac, send_frames, vxlan

pytestmark = pytest.mark.netns

FRONT = overlay("front", 1)
BACK = overlay("back", 2)
CLOSED = overlay("closed", 3, internal=True)
WIDE = overlay("wide", 4, 5, underlay_mtu=1300)
SECRET = overlay("secret", 6, encrypted=True)
VIP = "10.0.1.100"
PUBLISHED = (Port("tcp", PORT, 8080), Port("udp", PORT, 8080))
REPAIR_SECONDS = 30  # on a busy machine; bench/ measures it


@pytest.fixture(scope="module")
def shared_lab() -> Iterator[ServiceLab]:
    with service_lab(INGRESS, FRONT, BACK, CLOSED, WIDE, SECRET) as lab:
        for name in "abc":
            # As on a host with Docker.
            lab.lan.host(name).run(["iptables", "-P", "FORWARD", "DROP"])
        lab.add_nodes(*"abc")
        with closing(Responder(lab.lan.host("outside"))):
            yield lab


@pytest.fixture
def lab(shared_lab: ServiceLab) -> Iterator[ServiceLab]:
    yield shared_lab
    for node in shared_lab.nodes:
        node.remove_all()
    for node in shared_lab.nodes:
        wait_until("the records are gone", lambda node=node: not backends(node))
        assert node.status().problems == ()


@pytest.fixture
def outside(lab: ServiceLab) -> Host:
    return lab.lan.host("outside")


def backends(node: ServiceNode) -> set[str]:
    networks = node.status().networks.values()
    return {t.name for n in networks for service in n.services.values() for t in service.tasks}


def web(number: int, **fields: object) -> TaskConfig:
    attachments = at(INGRESS, f"10.0.0.1{number}"), at(FRONT, f"10.0.1.1{number}", VIP)
    return task(f"web.{number}", *attachments, **({"ports": PUBLISHED} | fields))


def wait_for_answers(names: set[str], client: Host, address: str, port: int = PORT) -> None:
    """Wait until two rounds of connections are answered by exactly `names`."""
    wait_until(
        f"{names} answer at {address}",
        lambda: {who(client, address, port) for _ in range(2 * len(names) + 1)} == names,
        REPAIR_SECONDS,
    )


def leave(node: ServiceNode) -> None:
    """Leave as swarmd does, among the host's mounts."""
    script = (
        "import asyncio, pathlib, sys;"
        "from swarmd.worker.networks.netservice import ServiceProcess;"
        "asyncio.run(ServiceProcess(pathlib.Path(sys.argv[1])).leave())"
    )
    node.host.run([sys.executable, "-c", script, str(node.run_dir)])


def wrapped_frame(payload: bytes) -> bytes:
    """Return a VXLAN packet's content, for 10.0.2.21 in `BACK`."""
    packet = udp_packet("10.0.2.11", "10.0.2.21", payload)
    header = struct.pack("!II", 0x08000000, BACK.subnets[0].vni << 8)
    return header + frame("02:42:0a:00:02:0b", "02:42:0a:00:02:15", packet)


def send_as_peer(lab: ServiceLab, payload: bytes, node: ServiceNode) -> None:
    """Send `wrapped_frame` from outside with the address of the third node, once it is admitted."""
    peer = re.compile(rf"\b{re.escape(lab.nodes[2].host.ip)}\b")
    sets = ["nft", "list", "sets"]
    wait_until("the peer is admitted", lambda: peer.search(node.host.run(sets).stdout), 90)
    with open_socket(lab.lan.host("outside"), socket.SOCK_DGRAM) as udp:
        udp.setsockopt(socket.SOL_IP, socket.IP_TRANSPARENT, True)
        udp.bind((lab.nodes[2].host.ip, 0))
        udp.sendto(wrapped_frame(payload), (node.host.ip, 4789))


def test_containers_reach_each_other_across_hosts_and_subnets(lab: ServiceLab) -> None:
    a, b, _ = lab.nodes
    one = a.start(task("one", at(FRONT, "10.0.1.10"), at(WIDE, "10.0.4.10")))
    own_mac = replace(at(FRONT, "10.0.1.11"), mac="06:00:00:00:00:01")
    b.start(task("two", own_mac))
    three = b.start(task("three", at(WIDE, "10.0.5.10", "10.0.4.100")))
    four = a.start(task("four", at(WIDE, "10.0.5.11")))
    wait_for_answers({"two"}, one, "10.0.1.11")
    wait_for_answers({"three"}, four, "10.0.4.100")
    for udp in (False, True):
        assert ask(one, "10.0.1.11", udp=udp) == ("two", "10.0.1.10")
        assert ask(four, "10.0.5.10", udp=udp) == ("three", "10.0.5.11")
    one.run(["ip", "route", "replace", "default", "via", "10.0.4.1"])
    for udp in (False, True):
        assert ask(three, "10.0.4.10", udp=udp) == ("one", "10.0.5.10")
        assert ask(four, "10.0.4.10", udp=udp) == ("one", "10.0.5.11")
    assert re.findall(r"eth\d.* mtu (\d+)", one.run(["ip", "link"]).stdout) == ["1450", "1250"]


def test_egress_except_from_an_internal_network(lab: ServiceLab, outside: Host) -> None:
    a = lab.nodes[0]
    free = a.start(task("free", at(FRONT, "10.0.1.10")))
    kept = a.start(task("kept", at(CLOSED, "10.0.3.10")))
    assert ask(free, outside.ip) == ask(free, outside.ip, udp=True) == ("outside", a.host.ip)
    with pytest.raises(OSError, match="Network is unreachable"):
        ask(kept, outside.ip)


def test_hosts_outside_may_have_addresses_of_an_overlay(lab: ServiceLab, outside: Host) -> None:
    a = lab.nodes[0]
    container = a.start(web(1))
    a.start(task("other", at(BACK, "10.0.2.10")))
    outside.run(["ip", "address", "add", "10.0.2.1/32", "dev", "eth0"])
    a.host.run(["ip", "route", "add", "10.0.2.1/32", "dev", "eth0"])
    try:
        assert ask(container, "10.0.2.1") == ("outside", a.host.ip)
        with open_socket(outside, socket.SOCK_STREAM) as connection:
            connection.bind(("10.0.2.1", 0))
            connection.connect((a.host.ip, 8080))
            assert exchange(connection) == ("web.1", "10.0.1.2")
    finally:
        outside.run(["ip", "address", "delete", "10.0.2.1/32", "dev", "eth0"])
        a.host.run(["ip", "route", "delete", "10.0.2.1/32"])


def test_virtual_ip_and_mesh_take_turns(lab: ServiceLab, outside: Host) -> None:
    a, b, c = lab.nodes
    first = a.start(web(1))
    a.start(web(2))
    b.start(web(3))
    names = {"web.1", "web.2", "web.3"}
    ways = [(first, VIP, PORT), *((outside, node.host.ip, 8080) for node in lab.nodes)]
    ways += [(a.host, "127.0.0.1", 8080), (c.host, c.host.ip, 8080), (first, a.host.ip, 8080)]
    for client, address, port in ways:
        wait_for_answers(names, client, address, port)
        for udp in (False, True):
            counts = Counter(ask(client, address, port, udp)[0] for _ in range(30))
            assert counts.keys() == names, (address, udp)
            # A UDP client may draw a port again, and then stays with its task.
            assert udp or set(counts.values()) == {10}, address
    first.run(["busybox", "ping", "-c", "1", VIP])
    # The resolver asks a task's own DNS server from the router.
    for address in (VIP, VIP, VIP, "10.0.1.13"):
        assert a.in_router(f"echo | busybox nc {address} {PORT}").endswith(" 10.0.1.2")


def test_task_sees_the_client_unless_the_label_forbids_it(lab: ServiceLab, outside: Host) -> None:
    a, b, c = lab.nodes
    a.start(web(1))
    a.start(task("bare", at(INGRESS, "10.0.0.20"), ports=(Port("tcp", PORT, 8081),)))
    a.start(web(2, ports=(Port("tcp", PORT, 8082),), client_address=False))
    for node in lab.nodes:
        for name, port in (("web.1", 8080), ("bare", 8081), ("web.2", 8082)):
            wait_for_answers({name}, outside, node.host.ip, port)
        assert ask(outside, node.host.ip, 8080) == ("web.1", outside.ip)
        assert ask(outside, node.host.ip, 8080, udp=True) == ("web.1", outside.ip)
        assert ask(outside, node.host.ip, 8081) == ("bare", outside.ip)
        assert ask(outside, node.host.ip, 8082) == ("web.2", "10.0.1.2")
    with open_socket(outside, socket.SOCK_DGRAM) as client:
        for node in (a, b, c, b, a):
            client.sendto(b"one port, every node", (node.host.ip, 8080))
            assert client.recvfrom(100)[1] == (node.host.ip, 8080)


def test_first_reply_may_leave_through_another_network(lab: ServiceLab, outside: Host) -> None:
    """The container then asks for its gateway's MAC with the address of the first network."""
    a = lab.nodes[0]
    ports = (Port("tcp", PORT, 8090, "host"),)
    both = a.start(task("both", at(FRONT, "10.0.1.30"), at(BACK, "10.0.2.30"), ports=ports))
    both.run(["ip", "route", "replace", "default", "via", "10.0.2.1"])  # as an engine may choose
    wait_for_answers({"both"}, outside, a.host.ip, 8090)


def test_draining_keeps_connections_and_moves_udp(lab: ServiceLab, outside: Host) -> None:
    a, b, c = lab.nodes
    client = c.start(task("client", at(FRONT, "10.0.1.50")))
    a.start(web(1))
    ways = [(client, VIP, PORT), (outside, c.host.ip, 8080), (outside, a.host.ip, 8080)]
    streams, flows = [], []
    for host, address, port in ways:
        wait_for_answers({"web.1"}, host, address, port)
        for kind, sockets in ((socket.SOCK_STREAM, streams), (socket.SOCK_DGRAM, flows)):
            sockets.append(open_socket(host, kind))
            sockets[-1].connect((address, port))
            assert exchange(sockets[-1])[0] == "web.1"
    b.start(web(2))
    for way in ways:
        wait_for_answers({"web.1", "web.2"}, *way)
    a.put(web(1, state=TaskState.DRAINING))
    for way, stream, flow in zip(ways, streams, flows, strict=True):
        with stream, flow:
            wait_for_answers({"web.2"}, *way)
            assert exchange(stream)[0] == "web.1"
            wait_until("the flow moves", lambda flow=flow: exchange(flow)[0] == "web.2")
    b.put(web(2, state=TaskState.DRAINING))
    for way in ways:
        wait_for_answers({""}, *way)
        with pytest.raises(ConnectionRefusedError):
            ask(*way)


def test_udp_client_that_began_before_the_port_was_published(
    lab: ServiceLab, outside: Host
) -> None:
    a = lab.nodes[0]
    with open_socket(outside, socket.SOCK_DGRAM) as client:
        client.sendto(b"too early", (a.host.ip, 8080))
        a.start(web(1))
        client.sendto(b"now", (a.host.ip, 8080))
        assert client.recv(100).startswith(b"web.1 ")


def test_host_mode_ports(lab: ServiceLab, outside: Host) -> None:
    a, b, _ = lab.nodes
    ports = (
        Port("tcp", PORT, 0, "host"),
        Port("udp", PORT, 9000, "host"),
        Port("tcp", PORT, 9001, "host", host_address="127.0.0.1"),
    )
    config = task("one", at(FRONT, "10.0.1.10"), ports=ports)
    a.start(config)
    chosen = a.put(config).host_ports[0].published
    assert a.put(config).host_ports[0].published == chosen != 0
    assert ask(outside, a.host.ip, chosen) == ("one", outside.ip)
    assert ask(outside, a.host.ip, 9000, udp=True) == ("one", outside.ip)
    assert ask(a.host, "127.0.0.1", 9001)[0] == "one"
    for address, port in ((a.host.ip, 9001), (b.host.ip, chosen)):
        with pytest.raises(ConnectionRefusedError):
            ask(outside, address, port)
    with a.host.inside(), pytest.raises(OSError, match="in use"):
        socket.create_server(("", chosen))
    a.remove("one")
    with a.host.inside():
        socket.create_server(("", chosen)).close()


def test_spec_that_cannot_work_is_rejected_and_harms_nobody(lab: ServiceLab, outside: Host) -> None:
    a, b, _ = lab.nodes
    a.start(web(1))
    lan = IPv4Network(f"{lab.lan.prefix}.128/25")
    clash = Network("clash", "clash", (Subnet(lan, lan[1], 5000),))
    taken = overlay("taken", 9)
    a.host.run(["ip", "link", "add", "foreign", "type", "vxlan", "id", "4105", "dstport", "4789"])
    before = a.config.attachments
    a.configure(attachments=(*before, NodeAttachment(taken, IPv4Address("10.0.9.2"))))
    front, ingress = at(FRONT, "10.0.1.20"), at(INGRESS, "10.0.0.20")
    cases = {
        "overlaps .* on this host's eth0": task("x", at(clash, str(lan[5]))),
        "option dsr": task("x", at(replace(BACK, dsr=True), "10.0.2.20")),
        "uses its VXLAN id": task("x", at(taken, "10.0.9.20")),
        "8080/tcp .* routing mesh": task("x", front, ports=(Port("tcp", 1, 8080, "host"),)),
        "2222/tcp .* another program": task("x", front, ports=(Port("tcp", 1, 2222, "host"),)),
        "2222/udp .* another program": task("x", ingress, ports=(Port("udp", 1, 2222),)),
    }
    with closing(Responder(a.host, 2222)):
        for text, config in cases.items():
            with pytest.raises(InvalidArgument, match=text):
                a.put(config)
        assert list(asyncio.run(a.client.tasks())) == ["web.1"]
        assert ask(outside, a.host.ip, 8080)[0] == "web.1"
        # Another node's task does not take the port from the program either.
        b.start(task("late", ingress, ports=(Port("tcp", PORT, 2222),)))
        wait_until("a problem", lambda: "2222/tcp is already in use" in str(a.status().problems))
        assert ask(outside, a.host.ip, 2222)[0] == "a"
    a.host.run(["ip", "link", "delete", "foreign"])
    a.configure(attachments=before)
    wait_for_answers({"late"}, outside, a.host.ip, 2222)
    with pytest.raises(Unavailable, match="no address in the network taken yet"):
        a.put(task("x", at(taken, "10.0.9.20")))


def test_encrypted_network_works_or_is_rejected_with_the_reason(lab: ServiceLab) -> None:
    a = lab.nodes[0]
    state = "src 192.0.2.1 dst 192.0.2.2 proto esp spi 256 aead rfc4106(gcm(aes)) 0x" + "00" * 20
    config = task("one", at(SECRET, "10.0.6.10"))
    with Host("probe") as probe:
        has_esp = probe.run(f"ip xfrm state add {state} 64".split(), check=False).returncode == 0
    if has_esp:
        assert a.put(config).interfaces[0].mtu == 1424
    else:
        with pytest.raises(InvalidArgument, match="secret is encrypted, but this host's kernel"):
            a.put(config)


def test_ipsec_policies_come_and_go_with_an_encrypted_ingress(lab: ServiceLab) -> None:
    """Policies load also where the kernel has no ESP."""
    a = lab.nodes[0]
    before = a.config.attachments
    encrypted = NodeAttachment(replace(INGRESS, encrypted=True), before[0].address)
    a.configure(attachments=(encrypted, *before[1:]))
    wait_until("one for each peer", lambda: a.kernel_state()[0].count("tmpl src") == 2)
    assert "action block" in a.kernel_state()[0]
    a.configure(attachments=before)
    assert a.host.run(["ip", "xfrm", "policy"]).stdout == ""


def test_forged_sources_reach_no_other_network(lab: ServiceLab, outside: Host) -> None:
    a, b, _ = lab.nodes
    attacker = a.start(task("attacker", at(FRONT, "10.0.1.10")))
    both = a.start(task("both", at(FRONT, "10.0.1.11"), at(BACK, "10.0.2.11")))
    near = a.start(task("db.1", at(BACK, "10.0.2.20", "10.0.2.100")))
    far = b.start(task("db.2", at(BACK, "10.0.2.21", "10.0.2.100")))
    bare = a.start(task("bare", at(INGRESS, "10.0.0.20"), ports=PUBLISHED))
    other_bare = a.start(task("other", at(INGRESS, "10.0.0.21")))
    wait_for_answers({"db.1", "db.2"}, both, "10.0.2.100")
    macs = [mac_of(IPv4Address(ip)) for ip in ("10.0.1.10", "10.0.1.11", "10.0.2.11")]
    router = mac_of(IPv4Address("10.0.1.2"))
    targets = ("10.0.2.20", "10.0.2.21", "10.0.2.100", "10.0.0.20")
    with attacker.inside(), socket.socket(socket.AF_PACKET, socket.SOCK_RAW) as raw:
        raw.bind(("eth0", 0))
        for mac in macs:
            for source in ("10.0.1.10", "10.0.1.11", "10.0.2.11", "10.0.2.2", outside.ip):
                for target in targets:
                    packet = udp_packet(source, target, b"forged")
                    raw.send(frame(mac, router, packet))
                    raw.send(frame(mac, mac_of(IPv4Address(target)), packet))
        # The same frames do arrive where they may.
        raw.send(frame(macs[0], macs[1], udp_packet("10.0.1.10", "10.0.1.11", b"allowed")))
    with open_socket(attacker, socket.SOCK_DGRAM) as udp:
        udp.sendto(wrapped_frame(b"wrapped"), (b.host.ip, 4789))
    for sender in (outside, a.host, b.host):  # a stranger, and processes of nodes
        with open_socket(sender, socket.SOCK_DGRAM) as udp, suppress(PermissionError):
            udp.sendto(wrapped_frame(b"wrapped"), (b.host.ip, 4789))
    send_as_peer(lab, b"control", b)
    wait_until("the controls", lambda: both.responder.datagrams and far.responder.datagrams)
    assert who(other_bare, "10.0.0.20") == who(other_bare, "10.0.0.20", 8080) == ""
    assert who(attacker, "10.0.2.100") == who(bare, "10.0.1.10") == ""
    assert near.responder.datagrams == bare.responder.datagrams == []
    assert far.responder.datagrams == [b"control"]


def test_neighbour_sends_only_as_itself(lab: ServiceLab, outside: Host) -> None:
    a, b, _ = lab.nodes
    victim = a.start(web(1))
    near = a.start(task("near", at(FRONT, "10.0.1.20")))
    far = b.start(task("far", at(FRONT, "10.0.1.21")))
    wait_for_answers({"web.1"}, far, "10.0.1.11")
    owned = ("10.0.1.1", VIP, "10.0.1.21")
    assert [ask(victim, address)[0] for address in (outside.ip, *owned[1:])] == [
        "outside",
        "web.1",
        "far",
    ]
    known = [known_mac(victim, address) for address in owned]
    mac, router, accomplice = (mac_of(IPv4Address(f"10.0.1.{n}")) for n in (11, 2, 20))
    with closing(Responder(lab.lan.host("server"))) as server:
        forged = udp_packet("10.0.1.11", lab.lan.host("server").ip, b"forged")
        response = udp_packet("10.0.1.1", "10.0.1.11", b"forged", source_port=53)
        for attacker in (near, far):
            for address in owned:
                frames = list(forged_arp(address, accomplice, "10.0.1.11", mac))
                send_frames(attacker, frames)
                send_frames(attacker, [f[:12] + b"\x08\0" + f[14:] for f in frames], protocol=0x806)
            send_frames(attacker, [frame(mac, router, forged), frame(router, mac, response)])
            assert ask(attacker, "10.0.1.11", udp=True)[0] == "web.1"  # it arrives after those
        assert [known_mac(victim, address) for address in owned] == known
        assert ask(victim, lab.lan.host("server").ip, udp=True)[0] == "server"
        assert b"forged" not in server.datagrams + victim.responder.datagrams
    near.run(["ip", "address", "add", "10.0.1.250/24", "dev", "eth0"])  # as keepalived does
    assert ask(victim, "10.0.1.250")[0] == "near"


def test_task_in_the_ingress_network_sends_only_as_itself(lab: ServiceLab) -> None:
    victim, attacker = (
        lab.nodes[0].start(task(f"t{n}", at(INGRESS, f"10.0.0.{n}"))) for n in (20, 21)
    )
    server = lab.lan.host("server")
    with closing(Responder(server)) as responder:
        assert ask(attacker, server.ip)[0] == "server"
        mac, real = (mac_of(IPv4Address(ip)) for ip in ("10.0.0.20", "10.0.0.1"))
        packet = udp_packet("10.0.0.20", server.ip, b"forged")
        routers = (real, known_mac(attacker, "10.0.0.1"))
        send_frames(attacker, [frame(mac, router, packet) for router in routers])
        assert ask(victim, server.ip, udp=True)[0] == "server"
        assert b"forged" not in responder.datagrams


def test_nodes_may_send_from_other_addresses_and_have_their_own_tunnels() -> None:
    with service_lab(FRONT) as lab:
        first, second = lab.lan.host("a"), lab.lan.host("b")
        floating = IPv4Address(second.ip) + 100
        (device,) = json.loads(second.run(["ip", "-json", "route", "get", first.ip]).stdout)
        second.run(["ip", "address", "add", f"{floating}/32", "dev", device["dev"]])
        (a,), (b,) = lab.add_nodes("a"), lab.add_nodes("b", data_path_address=floating)
        one = a.start(task("one", at(FRONT, "10.0.1.10")))
        b.start(task("two", at(FRONT, "10.0.1.11")))
        wait_for_answers({"two"}, one, "10.0.1.11")

        # A Docker Engine goes by the route, and only the managers know that address.
        engine = lab.lan.host("engine")
        hosts = (first.ip, second.ip, engine.ip)
        nodes = (
            AttachedNode(IPv4Address(f"10.0.1.{n}"), IPv4Address(ip))
            for n, ip in enumerate(hosts, 2)
        )
        a.configure(networks=(AllocatedNetwork(FRONT.id, nodes=tuple(nodes)),))
        packet = udp_packet("10.0.1.12", "10.0.1.10", b"from the engine")
        with open_socket(engine, socket.SOCK_DGRAM) as udp:
            udp.sendto(vxlan(4097, "02:42:0a:00:01:0a", packet), (first.ip, 4789))
        wait_until("it arrives", lambda: b"from the engine" in one.responder.datagrams)

        for number, (host, peer) in enumerate(((first, second), (second, first)), 1):
            script = (
                f"ip link add own type vxlan id 42 dstport 4789 remote {peer.ip}; "
                f"ip address add 192.0.2.{number}/24 dev own; ip link set own up"
            )
            host.run(["sh", "-ec", script])
        with closing(Responder(second)):
            assert ask(first, "192.0.2.2")[0] == "b"


def test_a_reply_cannot_carry_vxlan(lab: ServiceLab) -> None:
    a, b, _ = lab.nodes
    victim = b.start(task("victim", at(BACK, "10.0.2.21")))
    helper = b.start(task("helper", at(FRONT, "10.0.1.11")))
    ports = (Port("udp", 81, 9000, "host"),)
    attacker = a.start(task("attacker", at(FRONT, "10.0.1.10"), ports=ports))
    with (
        open_socket(attacker, socket.SOCK_DGRAM) as server,
        open_socket(helper, socket.SOCK_DGRAM) as client,
    ):
        server.bind(("", 81))
        client.bind(("", 4789))
        client.sendto(b"open", (a.host.ip, 9000))
        assert server.recvfrom(10)[1] == (b.host.ip, 4789)
        b.host.run(["conntrack", "-D", "-p", "udp", "--dport", "9000"])  # as after 30 s
        server.sendto(wrapped_frame(b"wrapped"), (b.host.ip, 4789))
    send_as_peer(lab, b"control", b)
    wait_until("the control", lambda: victim.responder.datagrams)
    assert victim.responder.datagrams == [b"control"]


def test_the_swarms_own_ports_are_never_published(lab: ServiceLab) -> None:
    a, b, _ = lab.nodes
    config = task("x", at(INGRESS, "10.0.0.20"), ports=(Port("tcp", PORT, 2377),))
    with pytest.raises(InvalidArgument, match=r"2377/tcp .* the swarm itself needs it"):
        a.put(config)
    b.configure(manager_port=2378)
    b.put(config)
    wait_until("a problem", lambda: "2377/tcp" in str(a.status().problems))
    with a.host.inside():  # as a manager that restarts
        socket.create_server(("", 2377)).close()
    b.remove("x")
    b.configure(manager_port=2377)
    for node in lab.nodes:
        wait_until("no problem", lambda node=node: not node.status().problems)


def test_taking_a_neighbours_address_gets_no_replies(lab: ServiceLab, outside: Host) -> None:
    a = lab.nodes[0]
    attacker = a.start(task("attacker", at(CLOSED, "10.0.3.10")))
    both = a.start(task("both", at(CLOSED, "10.0.3.11"), at(FRONT, "10.0.1.11")))
    attacker.run(["ip", "address", "replace", "10.0.3.11/24", "dev", "eth0"])
    attacker.run(["ip", "route", "replace", "default", "via", "10.0.3.1", "src", "10.0.3.11"])
    assert who(attacker, outside.ip) == who(attacker, outside.ip, udp=True) == ""
    assert attacker.run(["busybox", "ping", "-c1", "-W1", "10.0.1.1"], check=False).returncode
    assert who(both, outside.ip) == "outside"


def test_engine_bridge_networks_are_kept_apart(lab: ServiceLab) -> None:
    a, b, _ = lab.nodes
    container = a.start(task("one", at(FRONT, "10.0.1.10")))
    with Host("bridged") as bridged, closing(Responder(bridged)):
        veth = f"ip link add docker0 up type veth peer name eth0 netns {bridged.holder}"
        a.host.run(["sh", "-c", f"{veth}; ip address add 172.17.0.1/16 dev docker0"])
        setup = "ip address add 172.17.0.2/16 dev eth0; ip link set eth0 up"
        bridged.run(["sh", "-c", f"{setup}; ip route add default via 172.17.0.1"])
        wait_for_answers({"bridged"}, a.host, "172.17.0.2")
        wait_for_answers({""}, container, "172.17.0.2")
        # Nor can the bridged container wrap frames in VXLAN, even with a peer's address.
        bridged.run(["ip", "address", "add", f"{lab.nodes[2].host.ip}/32", "dev", "eth0"])
        a.host.run(["iptables", "-I", "FORWARD", "-i", "docker0", "-j", "ACCEPT"])
        for node in (a, b):
            victim = node.start(task("victim", at(BACK, "10.0.2.21")))
            for sender, source, payload in (
                (bridged, "", b"wrapped"),
                (bridged, lab.nodes[2].host.ip, b"forged"),
            ):
                with open_socket(sender, socket.SOCK_DGRAM) as udp:
                    udp.bind((source, 0))
                    udp.sendto(wrapped_frame(payload), (node.host.ip, 4789))
            send_as_peer(lab, b"control", node)
            wait_until("the control", lambda victim=victim: victim.responder.datagrams)
            assert victim.responder.datagrams == [b"control"]
            node.remove("victim")
        a.host.run(["iptables", "-D", "FORWARD", "-i", "docker0", "-j", "ACCEPT"])
        a.host.run(["ip", "link", "delete", "docker0"])


def test_damage_is_repaired_and_then_nothing_is_written(lab: ServiceLab, outside: Host) -> None:
    a, b, _ = lab.nodes
    a.start(web(1))
    client = b.start(task("client", at(FRONT, "10.0.1.50")))
    wait_for_answers({"web.1"}, client, VIP)
    for node in (a, b):
        node.host.run(["nft", "flush", "ruleset"])
        node.host.run(["iptables", "-P", "FORWARD", "DROP"])
        node.host.run(["ip", "link", "set", f"{node.layout.prefix}v4097", "down"])
        node.host.run(["tc", "qdisc", "delete", "dev", f"{node.layout.prefix}v4097", "clsact"])
        node.host.run(["sysctl", "-qw", "net.ipv4.ip_forward=0"])
    a.in_router("nft flush ruleset; ip link delete mesh4096; ip rule flush; ip route flush all")
    b.in_router("nft flush table ip swarmd; ip address flush dev gw4097")
    wait_for_answers({"web.1"}, client, VIP)
    for node in lab.nodes:
        wait_for_answers({"web.1"}, outside, node.host.ip, 8080)

    def counters() -> tuple[float, list[bytes]]:
        text = asyncio.run(b.client.metrics())
        passes = re.findall(rb"\nswarmd_network_apply_seconds_count (.*)", text)[0]
        # The page faults of its children count up with each program that the service starts.
        faults = Path(f"/proc/{b.process.pid}/stat").read_bytes().rpartition(b")")[2].split()[8]
        return float(passes), [faults, *re.findall(rb"\nswarmd_network_rules_applied_.*", text)]

    def next_repair_is_idle() -> bool:
        passes, applied = counters()
        wait_until("another repair", lambda: counters()[0] > passes)
        return counters()[1] == applied and len(applied) > 1

    wait_until("a repair starts no program", next_repair_is_idle, REPAIR_SECONDS)


def test_the_kernel_announces_each_kind_of_damage() -> None:
    peer = "10.9.0.2 lladdr 02:00:00:00:00:02 dev v"
    changes = (
        "ip link add v type vxlan id 1 dstport 4789; ip link set v addrgenmode none up",
        "ip link set v mtu 1300",
        "ip address add 10.9.0.1/24 dev v",
        f"ip neighbour add {peer} nud permanent",
        f"ip neighbour replace {peer} nud stale",
        f"ip neighbour delete {peer}",
        "bridge fdb add 02:00:00:00:00:02 dev v dst 10.8.0.2",
        "bridge fdb delete 02:00:00:00:00:02 dev v",
        "tc qdisc add dev v clsact",
        "tc qdisc delete dev v clsact",
        "ip route add 10.7.0.0/24 dev v table 7",
        "ip rule add fwmark 7 table 7",
        "ip xfrm policy add dst 10.8.0.2 dir out",
        "ip xfrm policy flush",
        "for n in $(seq 3000); do echo rule add fwmark $n; done | ip -batch -",  # overflows
    )
    with Host("alone") as host:
        with host.inside():
            announcements = Announcements(NetworkNamespace())
        for change in changes:
            wait_until("the kernel is silent", lambda: not asyncio.run(announcements.take()))
            host.run(["sh", "-ec", change])
            assert asyncio.run(announcements.take()), change


def test_udp_flows_that_began_without_rules_recover(lab: ServiceLab, outside: Host) -> None:
    a = lab.nodes[0]
    a.start(web(1))
    client = a.start(task("client", at(FRONT, "10.0.1.50")))
    # Another firewall takes over, so conntrack goes on.
    other = "nft 'flush ruleset; table ip other { chain c { ct state new accept; }; }'"
    with (
        open_socket(client, socket.SOCK_DGRAM, 0.2) as inner,
        open_socket(outside, socket.SOCK_DGRAM, 0.2) as outer,
    ):
        flows = {inner: (VIP, PORT), outer: (a.host.ip, 8080)}
        a.process.send_signal(signal.SIGSTOP)
        try:
            a.in_router(other)
            a.host.run(["sh", "-c", other])
            for flow, address in flows.items():
                flow.sendto(b"lost", address)
        finally:
            a.process.send_signal(signal.SIGCONT)

        def answered() -> bool:
            for flow, address in flows.items():
                flow.sendto(b"again", address)
            with suppress(TimeoutError):
                return all(flow.recv(100).startswith(b"web.1 ") for flow in flows)
            return False

        wait_until("both flows are answered", answered, REPAIR_SECONDS)


def test_traffic_goes_on_while_the_service_is_down(lab: ServiceLab, outside: Host) -> None:
    a, b, _ = lab.nodes
    a.start(web(1))
    client = b.start(task("client", at(FRONT, "10.0.1.50")))
    for way in ((client, VIP), (outside, a.host.ip, 8080), (outside, b.host.ip, 8080)):
        wait_for_answers({"web.1"}, *way)
    instance = a.status().instance
    a.kill()
    a.spawn()
    assert ask(client, VIP)[0] == ask(outside, a.host.ip, 8080)[0] == "web.1"
    a.wait_ready()
    assert a.status().instance == instance
    assert asyncio.run(a.client.tasks()) == {"web.1": web(1)}
    a.start(web(2))
    wait_for_answers({"web.1", "web.2"}, outside, b.host.ip, 8080)
    # A second process finds the first, and leaves it alone.
    a.host.run(command_line(a.run_dir))
    assert a.status().pid == a.process.pid


def test_dns_queries_are_not_refused_while_the_service_is_down(lab: ServiceLab) -> None:
    a = lab.nodes[0]
    client = a.start(task("client", at(FRONT, "10.0.1.50")))
    a.kill()
    try:
        with open_socket(client, socket.SOCK_DGRAM, timeout=0.3) as query:
            query.connect(("10.0.1.1", 53))
            with pytest.raises(TimeoutError):  # after which a resolver asks again
                exchange(query)
    finally:
        a.spawn()
        a.wait_ready()


def test_allocations_outlast_a_restart_without_managers(lab: ServiceLab) -> None:
    a, b, _ = lab.nodes
    b.start(web(1))

    def services() -> list[str]:
        return list(a.status().networks[INGRESS.id].services)

    wait_until("a believes b", services, REPAIR_SECONDS)
    a.configure(networks=(AllocatedNetwork(INGRESS.id),))
    assert not services()
    a.kill()
    a.spawn()
    a.wait_ready()
    a.configure(networks=None)  # as a swarmd that has not heard from a manager yet
    assert not services()
    a.configure(networks=())
    wait_until("a believes b again", services, REPAIR_SECONDS)


def test_network_outlives_its_attachment_until_the_last_task_is_gone(lab: ServiceLab) -> None:
    a = lab.nodes[0]
    a.start(web(1))
    attachments = a.config.attachments
    a.configure(attachments=())
    assert ask(a.host, a.host.ip, 8080)[0] == "web.1"
    a.remove("web.1")
    assert a.devices() == ["eth0"]
    a.configure(attachments=attachments)


def test_service_is_not_root_and_has_three_capabilities(lab: ServiceLab) -> None:
    three = 1 << 10 | 1 << 12 | 1 << 21
    for thread in Path(f"/proc/{lab.nodes[0].process.pid}/task").iterdir():
        status = dict(re.findall(r"(\w+):\s(.*)", (thread / "status").read_text()))
        assert "0" not in status["Uid"].split() + status["Gid"].split()
        assert int(status["CapBnd"], 16) == three
        assert int(status["CapPrm"], 16) == three & ~(1 << 21)  # CAP_SYS_ADMIN was for the start
        assert status["NoNewPrivs"] == "1"


def test_only_the_owner_of_the_run_directory_may_connect(lab: ServiceLab) -> None:
    a = lab.nodes[0]
    os.chown(a.run_dir, 4242, 4242)
    a.kill()
    a.spawn()
    a.wait_ready()
    curl = ["curl", "-sf", "--unix-socket", socket_path(a.run_dir), "http://net/tasks"]
    for user, output in ((4242, b"{}"), (4243, b""), (65534, b"")):
        assert subprocess.run(curl, user=user, capture_output=True).stdout == output


def test_nothing_is_left_after_a_thousand_tasks(lab: ServiceLab) -> None:
    a, b, _ = lab.nodes
    cidr = IPv4Network("10.1.0.0/16")
    large = Network("large", "large", (Subnet(cidr, cidr[1], 5001),))
    own = [node.config.attachments for node in (a, b)]
    for number, node in enumerate((a, b)):
        node.configure(attachments=(*own[number], NodeAttachment(large, cidr[2 + number])))
    wait_until("the nodes know each other", lambda: b.kernel_state()[1].count(" dst ") == 2)
    wait_until("the nodes know each other", lambda: a.kernel_state()[1].count(" dst ") == 2)
    before = [sorted("".join(node.kernel_state()).splitlines()) for node in (a, b)]
    tasks = [
        task(
            f"s{n}.1",
            at(large, str(cidr[1000 + n]), str(cidr[3000 + n])),
            ports=(Port("udp", PORT, 20000 + n, "host"),),
        )
        for n in range(1000)
    ]

    async def in_batches(calls: list) -> None:
        for start in range(0, len(calls), 200):
            await asyncio.gather(*calls[start : start + 200])

    b.put(task("watcher", at(large, "10.1.0.9")))
    asyncio.run(in_batches([a.client.put_task(one) for one in tasks]))
    wait_until("all are balanced", lambda: b.kernel_state()[1].count("chain vip-") == 1000, 60, 0.5)
    asyncio.run(in_batches([a.client.delete_task(one.id) for one in tasks]))
    wait_until("only b's own record is left", lambda: backends(b) == {"watcher"}, 60, 0.5)
    assert not re.search(r"10\.1\.([3-9]|1\d)\.", "".join(b.kernel_state()))
    b.remove("watcher")
    for number, node in enumerate((a, b)):
        node.configure(attachments=own[number])
        assert sorted("".join(node.kernel_state()).splitlines()) == before[number]
    assert not list((a.run_dir / "net/state").glob("task-*"))


def test_two_nodes_share_a_host_and_leave_removes_all() -> None:
    with service_lab(INGRESS, FRONT) as lab:
        host = lab.lan.host("shared")
        (first,) = lab.add_nodes("shared")
        (second,) = lab.add_nodes("shared", vxlan_port=4790, gossip_port=7947, managers=())
        first.start(web(1))
        second.start(web(2, ports=(Port("tcp", PORT, 8081),)))
        assert (who(host, host.ip, 8080), who(host, host.ip, 8081)) == ("web.1", "web.2")
        leave(first)
        assert first.process.wait(30) == 0
        assert (who(host, host.ip, 8080), who(host, host.ip, 8081)) == ("", "web.2")

        # As after a reboot, the files are there and the kernel is empty.
        instance = second.status().instance
        second.kill()
        second.containers.pop("web.2").close()
        for device in second.devices():
            if device != "eth0":
                host.run(["ip", "link", "delete", device], check=False)
        host.run(["umount", str(second.run_dir / "net/state/router.ns")])
        host.run(["nft", "flush", "ruleset"])
        second.spawn()
        second.wait_ready()
        assert second.status().instance != instance
        assert asyncio.run(second.client.tasks()) == {}
        second.configure()
        second.start(web(3))
        assert who(host, host.ip, 8080) == "web.3"

        leave(second)
        assert second.process.wait(30) == 0
        assert second.devices() == ["eth0"]
        left = host.run(["sh", "-c", "nft list ruleset; cat /proc/mounts"]).stdout
        for node in (first, second):
            assert node.layout.prefix not in left
            assert str(node.run_dir) not in left
