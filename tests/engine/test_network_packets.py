"""The way of packets against the real kernel: IPv6 clients, addresses, hops, resets and faults."""

from __future__ import annotations

import asyncio
import hashlib
import os
import re
import socket
import threading
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from ipaddress import IPv4Address

import pytest

from swarmd.base.errors import InvalidArgument
from swarmd.dataplane.plan.balancing import HostPort, bound_numbers
from swarmd.dataplane.protocol import CheckRequest, Finding, Port, TaskConfig, TaskState, mac_of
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

pytestmark = pytest.mark.netns

FRONT = overlay("front", 1)
CLOSED = overlay("closed", 3, internal=True)
WIDE = overlay("wide", 4, 5)
VIP = "10.0.1.100"
PUBLISHED = (Port("tcp", PORT, 8080), Port("udp", PORT, 8080))
# Each host has two addresses of either family; the LAN gives the first one of IPv4.
ADDRESSES = {
    "a": ("192.168.50.2", "fd77::2", "fd77::22"),
    "b": ("192.168.50.3", "fd77::3", "fd77::33"),
    "outside": ("192.168.50.9", "fd77::9"),
}
_IP_RECVTTL, _IP_MTU = 12, 14


@pytest.fixture(scope="module")
def shared_lab() -> Iterator[ServiceLab]:
    with service_lab(INGRESS, FRONT, CLOSED, WIDE) as lab:
        for name, (ipv4, *ipv6) in ADDRESSES.items():
            lines = [f"address add {ipv4}/24 dev eth0"]
            lines += [f"address add {address}/64 dev eth0 nodad" for address in ipv6]
            lab.lan.host(name).run(["ip", "-batch", "-"], stdin="\n".join(lines) + "\n")
            lab.lan.host(name).run(["iptables", "-P", "FORWARD", "DROP"])  # as with Docker
        lab.lan.host("ipv4-only").run(["sysctl", "-qw", "net.ipv6.conf.all.disable_ipv6=1"])
        lab.add_nodes("a", "b", "ipv4-only")
        with closing(Responder(lab.lan.host("outside"))):
            yield lab


@pytest.fixture
def lab(shared_lab: ServiceLab) -> Iterator[ServiceLab]:
    yield shared_lab
    for node in shared_lab.nodes:
        node.remove_all()
    for node in shared_lab.nodes:
        wait_until("the records are gone", lambda node=node: not has_services(node))
        assert node.status().problems == ()


@pytest.fixture
def outside(lab: ServiceLab) -> Host:
    return lab.lan.host("outside")


def has_services(node: ServiceNode) -> bool:
    return any(network.services for network in node.status().networks.values())


def web(number: int, **fields: object) -> TaskConfig:
    attachments = at(INGRESS, f"10.0.0.1{number}"), at(FRONT, f"10.0.1.1{number}", VIP)
    return task(f"web.{number}", *attachments, **({"ports": PUBLISHED} | fields))


def wait_for(name: str, client: Host, address: str, port: int = PORT) -> None:
    wait_until(f"{name} answers at {address}", lambda: who(client, address, port) == name)


def is_refused(client: Host, address: str, port: int, udp: bool = False) -> bool:
    try:
        ask(client, address, port, udp)
    except ConnectionRefusedError:
        return True
    except OSError:
        pass
    return False


def on_address(address: str | None, number: int, mode: str = "host") -> tuple[Port, ...]:
    return tuple(Port(protocol, PORT, number, mode, "", address) for protocol in ("tcp", "udp"))


def test_ports_answer_on_every_address_of_both_families(lab: ServiceLab, outside: Host) -> None:
    a, b, ipv4_only = lab.nodes
    a.start(web(1, ports=(*PUBLISHED, *on_address(None, 9000))))
    ways = [(outside, address, port) for address in ADDRESSES["a"] for port in (8080, 9000)]
    ways += [(outside, address, 8080) for address in (*ADDRESSES["b"], ipv4_only.host.ip)]
    ways += [(a.host, "::1", 9000), (b.host, "::1", 8080), (b.host, "fd77::3", 8080)]
    for way in ways:
        wait_for("web.1", *way)
        # The socket is connected, so it takes a reply only from the address that it has asked.
        assert ask(*way, udp=True)[0] == "web.1"
    a.put(web(1, state=TaskState.DRAINING))
    wait_until("no task, no connection", lambda: is_refused(outside, "fd77::3", 8080))
    with b.host.inside(), pytest.raises(OSError, match="in use"):
        socket.create_server(("::", 8080), family=socket.AF_INET6)
    a.start(web(2))
    wait_for("web.2", outside, "fd77::3", 8080)
    with a.host.inside():
        socket.create_server(("::", 9000), family=socket.AF_INET6).close()


def test_ipv6_stream_keeps_greeting_bulk_and_half_close(lab: ServiceLab, outside: Host) -> None:
    ports = (Port("tcp", 81, 9000, "host"),)
    container = lab.nodes[0].start(task("one", at(FRONT, "10.0.1.10"), ports=ports))
    data = os.urandom(16 << 20)
    with (
        open_socket(container, socket.SOCK_STREAM) as server,
        open_socket(outside, socket.SOCK_STREAM, ipv6=True) as client,
    ):
        server.bind(("", 81))
        server.listen()
        client.connect(("fd77::2", 9000))
        with server.accept()[0] as accepted, accepted.makefile("rb") as received:
            accepted.sendall(b"hello")
            assert client.recv(5) == b"hello"

            def upload() -> None:
                client.sendall(data)
                client.shutdown(socket.SHUT_WR)

            sender = threading.Thread(target=upload)
            sender.start()
            accepted.sendall(hashlib.sha256(received.read()).digest())
            sender.join()
        with client.makefile("rb") as response:
            assert response.read() == hashlib.sha256(data).digest()


def test_program_that_has_a_port_for_ipv6_keeps_only_that(lab: ServiceLab, outside: Host) -> None:
    b = lab.nodes[1]
    with b.host.inside():
        other = socket.create_server(("::", 8080), family=socket.AF_INET6)
    with other:
        b.start(web(1))
        wait_for("web.1", outside, b.host.ip, 8080)
        assert "[::]:8080/tcp is already in use" in str(b.status().problems)
    wait_for("web.1", outside, "fd77::3", 8080)


def test_one_number_on_several_addresses(lab: ServiceLab, outside: Host) -> None:
    a = lab.nodes[0]
    bound = {"first": a.host.ip, "second": "192.168.50.2", "third": "fd77::22"}
    for number, (name, address) in enumerate(bound.items()):
        a.start(task(name, at(FRONT, f"10.0.1.2{number}"), ports=on_address(address, 9000)))
    a.start(task("four", at(FRONT, "10.0.1.24"), ports=on_address("0.0.0.0", 9001)))
    a.start(task("six", at(FRONT, "10.0.1.26"), ports=on_address("::", 9002)))
    for udp in (False, True):
        for name, address in bound.items():
            assert ask(outside, address, 9000, udp)[0] == name
        assert ask(outside, a.host.ip, 9001, udp)[0] == "four"
        assert ask(outside, "fd77::2", 9002, udp)[0] == "six"
        for address, port in (("::1", 9000), ("127.0.0.1", 9000), ("::1", 9001), (a.host.ip, 9002)):
            assert is_refused(a.host, address, port, udp)
    for address, text in (
        (None, "already in use by first"),
        ("::", "already in use by third"),
        ("192.168.50.3", "this host does not have that address"),
    ):
        with pytest.raises(InvalidArgument, match=text):
            a.put(task("x", at(FRONT, "10.0.1.30"), ports=on_address(address, 9000)))


def test_ordinary_port_never_leads_to_a_port_on_one_address(lab: ServiceLab, outside: Host) -> None:
    a, ports = lab.nodes[0], on_address("127.0.0.1", 5432)
    a.start(task("private", at(FRONT, "10.0.1.10"), ports=ports))
    (number,) = bound_numbers([HostPort.of(ports[0])], {}).values()
    seen, done = set(), threading.Event()

    def probe() -> None:
        while not done.wait(0.002):
            with suppress(OSError, ValueError):
                seen.add(ask(outside, a.host.ip, number, timeout=0.05)[0])

    prober = threading.Thread(target=probe)
    prober.start()
    try:
        for _ in range(4):
            a.start(task("other", at(FRONT, "10.0.1.11"), ports=on_address(None, number)))
            wait_for("other", outside, a.host.ip, number)
            assert who(a.host, "127.0.0.1", 5432) == "private"
            a.remove("other")
    finally:
        done.set()
        prober.join()
    assert "private" not in seen


def test_mesh_port_is_open_only_where_its_address_is(lab: ServiceLab, outside: Host) -> None:
    a, b, _ = lab.nodes
    a.start(web(1))
    wait_for("web.1", outside, b.host.ip, 8080)
    # As in a rolling update that adds the address.
    a.start(web(2, ports=on_address("192.168.50.3", 8080, "ingress")))
    wait_for("web.2", outside, "192.168.50.3", 8080)
    assert ask(outside, "192.168.50.3", 8080, udp=True) == ("web.2", "192.168.50.9")
    for address in (a.host.ip, b.host.ip, "192.168.50.2", "fd77::3"):
        assert is_refused(outside, address, 8080)


def test_router_is_no_hop(lab: ServiceLab, outside: Host) -> None:
    a = lab.nodes[0]
    container = a.start(task("one", at(FRONT, "10.0.1.10")))
    with (
        open_socket(outside, socket.SOCK_DGRAM) as server,
        open_socket(container, socket.SOCK_DGRAM) as client,
    ):
        server.bind(("", 81))
        for ttl in (2, 15, 16, 64, 254):
            peer = (outside.ip, 81)
            for sender, receiver in ((client, server), (server, client)):
                sender.setsockopt(socket.SOL_IP, socket.IP_TTL, ttl)
                receiver.setsockopt(socket.SOL_IP, _IP_RECVTTL, True)
                sender.sendto(b"?", peer)
                _, control, _, peer = receiver.recvmsg(10, 100)
                assert int.from_bytes(control[0][2], "little") == ttl - 1
        # A datagram that is too large for the container teaches its sender the path's MTU.
        client.sendto(b"?", (outside.ip, 81))
        server.connect(server.recvfrom(10)[1])
        server.send(bytes(1472))
        wait_until("ICMP arrives", lambda: server.getsockopt(socket.SOL_IP, _IP_MTU) == 1450)
        server.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
        server.send(bytes(1472))
        assert len(client.recv(2000)) == 1472
    route = container.run(["busybox", "traceroute", "-n", "-q1", "-m4", outside.ip]).stdout
    assert re.findall(r"(?m)^ *\d+ +(\S+)", route) == ["10.0.1.1", outside.ip]


def test_segments_fit_a_host_with_a_small_mtu(lab: ServiceLab, outside: Host) -> None:
    a = lab.nodes[0]
    container = a.start(task("one", at(FRONT, "10.0.1.10")))
    a.host.run(["ip", "link", "set", "eth0", "mtu", "1300"])
    try:
        with open_socket(container, socket.SOCK_STREAM) as client:
            client.connect((outside.ip, PORT))
            assert client.getsockopt(socket.SOL_TCP, socket.TCP_MAXSEG) <= 1260
    finally:
        a.host.run(["ip", "link", "set", "eth0", "mtu", "1500"])


def test_gateway_leads_to_the_host_except_from_an_internal_network(
    lab: ServiceLab, outside: Host
) -> None:
    a = lab.nodes[0]
    free = a.start(task("free", at(FRONT, "10.0.1.10")))
    kept = a.start(task("kept", at(INGRESS, "10.0.0.20"), at(CLOSED, "10.0.3.10"), ports=PUBLISHED))
    with closing(Responder(a.host)):
        for udp in (False, True):
            assert ask(free, "10.0.1.1", udp=udp)[0] == "a"
            assert ask(free, "10.0.1.1", 8080, udp)[0] == "kept"
            assert ask(outside, a.host.ip, 8080, udp)[0] == "kept"
            for address in ("10.0.3.1", "10.0.1.1", a.host.ip, outside.ip):
                assert who(kept, address, udp=udp) == ""
        for address in ("192.168.50.2", "172.18.0.1"):  # any of the host's, and docker_gwbridge's
            assert ask(free, address)[0] == "a"


@pytest.mark.parametrize("destination", ["10.0.5.20", "10.0.5.100"])
def test_forged_sender_does_not_lead_into_its_other_network(
    lab: ServiceLab, destination: str
) -> None:
    a = lab.nodes[0]
    a.start(task("client", at(FRONT, "10.0.1.10"), at(WIDE, "10.0.4.10")))
    stranger = a.start(task("stranger", at(FRONT, "10.0.1.11")))
    member = a.start(task("member", at(WIDE, "10.0.4.11")))
    db = a.start(task("db", at(WIDE, "10.0.5.20", "10.0.5.100")))
    wait_for("db", member, destination)
    client_mac, router_mac = (mac_of(IPv4Address(ip)) for ip in ("10.0.1.10", "10.0.1.2"))
    with stranger.inside(), socket.socket(socket.AF_PACKET, socket.SOCK_RAW) as raw:
        raw.bind(("eth0", 0))
        for source in ("10.0.1.10", "10.0.4.10"):
            raw.send(frame(client_mac, router_mac, udp_packet(source, destination, b"forged")))
    assert ask(member, destination, udp=True)[0] == "db"  # sent later, through the same router
    assert b"forged" not in db.responder.datagrams


@pytest.mark.parametrize("is_replaced", [False, True])
def test_connections_to_a_task_that_is_gone_are_reset(
    lab: ServiceLab, outside: Host, is_replaced: bool
) -> None:
    a, b, _ = lab.nodes
    client = b.start(task("client", at(FRONT, "10.0.1.50")))
    container = a.start(web(1))
    ways = [(client, VIP, PORT), (outside, b.host.ip, 8080), (outside, "fd77::3", 8080)]
    with ExitStack() as stack:
        streams = []
        for host, address, port in ways:
            wait_for("web.1", host, address, port)
            stream = open_socket(host, socket.SOCK_STREAM, 30, ":" in address)
            streams.append(stack.enter_context(stream))
            stream.connect((address, port))
            assert exchange(stream)[0] == "web.1"
        if is_replaced:
            b.start(web(2))
        a.put(web(1, state=TaskState.DRAINING))
        wait_until("it drains", lambda: "web.1" not in {who(client, VIP) for _ in range(3)})
        assert {exchange(stream)[0] for stream in streams} == {"web.1"}
        container.run(["ip", "link", "delete", "eth0"])  # as at a power loss, it sends nothing more
        client.run(["ip", "neighbour", "flush", "all"])
        a.remove("web.1")
        with pytest.raises(ConnectionResetError):
            streams[0].recv(1)  # it has only waited
        for stream in streams[1:]:
            with pytest.raises(ConnectionResetError):
                exchange(stream)


def test_server_is_reset_when_its_client_is_gone(lab: ServiceLab) -> None:
    a, b, _ = lab.nodes
    b.put(task("bystander", at(FRONT, "10.0.1.51")))
    client, server = b.start(task("client", at(FRONT, "10.0.1.50"))), a.start(web(1))
    wait_for("web.1", client, VIP)
    with open_socket(client, socket.SOCK_STREAM) as stream:
        stream.connect((VIP, PORT))
        assert exchange(stream)[0] == "web.1"
        b.remove("client")  # its interface goes first, so it sends nothing more
        sessions = ["ss", "-Htn", "state", "established"]
        wait_until("the server has no session", lambda: not server.run(sessions).stdout)


def test_connections_outlast_a_network_service_that_the_gossip_gives_up(lab: ServiceLab) -> None:
    a, b, _ = lab.nodes
    client = b.start(task("client", at(FRONT, "10.0.1.50")))
    a.start(web(1))
    wait_for("web.1", client, VIP)
    with open_socket(client, socket.SOCK_STREAM, 60) as stream:
        stream.connect((VIP, PORT))
        assert exchange(stream)[0] == "web.1"
        a.kill()
        try:
            wait_until("b drops the task", lambda: not who(client, VIP), 90)
            wait_until("b drops the node", lambda: len(b.status().members) == 2, 90)
            assert exchange(stream)[0] == "web.1"
        finally:
            a.spawn()
            a.wait_ready()
        wait_for("web.1", client, VIP)
        assert exchange(stream)[0] == "web.1"


def test_a_parent_lasts_exactly_as_long_as_the_device_below_it(lab: ServiceLab) -> None:
    a = lab.nodes[0]
    config = task("both", at(WIDE, "10.0.4.10"), at(FRONT, "10.0.1.10"))
    sound, lost = (interface.parent for interface in a.put(config).interfaces)
    assert {sound, lost} <= a.status().parents
    a.host.run(["ip", "link", "delete", f"{a.layout.prefix}v4097"])
    wait_until("the loss is seen", lambda: lost not in a.status().parents)
    a.kill()
    a.spawn()
    a.wait_ready()
    same, new = (interface.parent for interface in a.put(config).interfaces)
    assert same == sound and new != lost
    assert {sound, lost, new} & a.status().parents == {sound, new}


def way_out(node: ServiceNode) -> Finding:
    findings = asyncio.run(node.client.check(CheckRequest()))
    (finding,) = (finding for finding in findings if re.search(r"\bout(bound)?\b", finding.text))
    return finding


FORWARD = "chain filter_FORWARD { type filter hook forward priority 10; "


@pytest.mark.parametrize(
    ("fault", "mend", "expected"),
    [
        (
            f"nft 'table inet firewalld {{ {FORWARD} reject with icmpx admin-prohibited; }}; }}'",
            "nft delete table inet firewalld",
            r"rule `reject .*` of the chain filter_FORWARD .* --change-interface=sw\w+up",
        ),
        (
            f"nft 'table inet own {{ {FORWARD} policy drop; }}; }}'",
            "nft delete table inet own",
            "the policy of the chain filter_FORWARD in the table inet own",
        ),
        (
            "iptables -N DOCKER-USER; iptables -I FORWARD -j DOCKER-USER;"
            "iptables -A DOCKER-USER -o eth0 -j DROP",
            "iptables -D FORWARD -j DOCKER-USER; iptables -F DOCKER-USER",
            'rule `oifname "eth0" drop` of the chain DOCKER-USER in the table ip filter',
        ),
    ],
    ids=["firewalld", "policy", "DOCKER-USER"],
)
def test_check_names_the_rule_that_drops_the_way_out(
    lab: ServiceLab, fault: str, mend: str, expected: str
) -> None:
    a = lab.nodes[0]
    a.host.run(["sh", "-c", fault])
    try:
        finding = way_out(a)
    finally:
        a.host.run(["sh", "-c", mend])
    assert finding.level == "fault" and re.search(expected, finding.text), finding.text


def test_check_of_the_way_out_sends_nothing_and_leaves_nothing(
    lab: ServiceLab, outside: Host
) -> None:
    a = lab.nodes[0]
    counting = "chain c { type filter hook prerouting priority -500; tcp dport 443 counter; }"
    outside.run(["nft", f"table ip seen {{ {counting}; }}"])
    a.host.run(["ip", "route", "add", "default", "via", outside.ip])
    try:
        assert way_out(a).level == "ok"
        assert "packets 0 " in outside.run(["nft", "list table ip seen"]).stdout
        assert "check" not in a.host.run(["nft", "list tables"]).stdout
    finally:
        a.host.run(["ip", "route", "delete", "default"])
