"""An admin's task with raw sockets against its neighbours and its host, with real engines.

The stack `shop` has `web` on m, in its own network and in `proxy`, and `db` on w. `evil` is in
`proxy` on m.
"""

from __future__ import annotations

import re
import socket
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from tests.harness.lab.dataplane import PORT, Responder, frame, open_socket, udp_packet, who
from tests.harness.lab.engines import require_engine
from tests.harness.lab.lan import Host, wait_until
from tests.harness.lab.neighbour import forged_arp, known_mac, open_flows, send_frames, vxlan
from tests.harness.lab.overlay import PROGRAMS, Lab

pytestmark = [pytest.mark.engine, pytest.mark.timeout(300)]

SHOP = "--label=com.docker.stack.namespace=shop"
BOTH = (SHOP, "--network=proxy", "--network=shop_default")
IDLE = "sleep 9999"
PROXY_GATEWAY = "10.7.1.1"


class Container(Host):
    """The network namespace of a service's container."""

    def __init__(self, lab: Lab, host: str, service: str) -> None:
        super().__init__(service)
        lab.wait_running(service)
        (info,) = lab.engines[host].json("inspect", lab.container(host, service))
        self.holder = info["State"]["Pid"]
        self._networks: dict[str, Any] = info["NetworkSettings"]["Networks"]

    def enter(self, *, cwd: object = None) -> list[str]:
        """Return the prefix that runs a program of this machine in the container's network."""
        return ["nsenter", "-t", str(self.holder), "-n", "--"]

    def endpoint(self, network: str) -> tuple[str, str]:
        """Return the address and the MAC in a network."""
        (found,) = (value for name, value in self._networks.items() if network in name)
        return found["IPAddress"], found["MacAddress"]


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    require_engine(*PROGRAMS)
    with Lab() as made:
        made.start_engines("m", "w")
        manager = made.node("m", manager=True)
        made.node("w")
        create = ("network", "create", "-d=overlay", "--attachable")
        manager.docker(*create, "--subnet=10.7.1.0/24", "proxy")
        manager.docker(*create, "--subnet=10.7.2.0/24", SHOP, "shop_default")
        made.service(
            "shop_db", SHOP, "--network=name=shop_default,alias=db", "--hostname=real", on="w"
        )
        made.service("shop_web", *BOTH, on="m", script=IDLE)
        made.service("evil", "--network=proxy", on="m", script=IDLE)
        made.wait_running("shop_web")
        wait_until("web reaches db", lambda: fetch(made, "db") == "real", 60)
        yield made


def fetch(lab: Lab, name: str) -> str:
    return lab.inside("m", "shop_web", f"timeout 5 wget -qO- http://{name}").stdout.strip()


def test_neighbour_takes_no_name_of_the_stack(lab: Lab) -> None:
    names = ("db", "shop_db", "tasks.db", "db.shop_default")
    lab.service("squatter", "--network=name=proxy,alias=db.shop_default", "--hostname=db", on="m")
    run = ("run", "-d", "--network=proxy", "--name=shop_db", "--network-alias=tasks.db")
    lab.manager.docker(*run, "busybox", "sleep", "9999")
    lab.service("reserved", "--network=proxy", "--hostname=db.swarmd.internal", on="m")
    lab.wait_running("squatter")
    wait_until("the squatter is known", lambda: fetch(lab, "squatter") == "db", 60)
    lab.service(
        "shop_first", *BOTH, on="m", script=f"timeout 9 wget -qO- http://db || echo failed; {IDLE}"
    )
    logs = ("service", "logs", "--raw", "shop_first")
    first = wait_until("its first look-up", lambda: lab.manager.docker(*logs).stdout.strip(), 60)
    found = {name: fetch(lab, name) for name in names}
    lab.manager.docker("rm", "-f", "shop_db")
    error = lab.error_of("reserved", "rejected")
    lab.manager.docker("service", "rm", "squatter", "shop_first", "reserved")
    assert (first, found) == ("real", dict.fromkeys(names, "real"))
    assert "reserved domain" in error


def test_neighbour_does_not_answer_for_the_gateway_or_the_resolver(lab: Lab) -> None:
    web, evil = Container(lab, "m", "shop_web"), Container(lab, "m", "evil")
    (address, mac), (evil_address, evil_mac) = web.endpoint("proxy"), evil.endpoint("proxy")
    web.run(["busybox", "ping", "-c1", PROXY_GATEWAY])
    gateway_mac = known_mac(web, PROXY_GATEWAY)
    with closing(Responder(web)) as responder:
        send_frames(evil, forged_arp(PROXY_GATEWAY, evil_mac, address, mac))
        for source in (PROXY_GATEWAY, "10.7.2.1", evil_address):
            packet = udp_packet(source, address, source.encode(), source_port=53)
            send_frames(evil, [frame(evil_mac, mac, packet)])
        wait_until("the control", lambda: evil_address.encode() in responder.datagrams)
        learnt = known_mac(web, PROXY_GATEWAY)
        web.run(["ip", "neighbour", "flush", "all"])
        assert (learnt, responder.datagrams) == (gateway_mac, [evil_address.encode()])


def test_neighbour_does_not_send_as_another_task_through_the_router(lab: Lab) -> None:
    web, evil = Container(lab, "m", "shop_web"), Container(lab, "m", "evil")
    outside, (address, mac) = lab.lan.host("outside"), web.endpoint("proxy")
    evil.run(["busybox", "ping", "-c1", PROXY_GATEWAY])
    routers = [known_mac(evil, PROXY_GATEWAY), *(f"02:42:0a:07:01:{n:02x}" for n in range(1, 32))]
    with closing(Responder(outside)) as responder:
        packet = udp_packet(address, outside.ip, b"forged")
        send_frames(evil, (frame(mac, router, packet) for router in routers))
        assert who(evil, outside.ip, udp=True) == who(web, outside.ip, udp=True) == "outside"
        assert b"forged" not in responder.datagrams


def test_extra_address_works_between_containers(lab: Lab) -> None:
    web, evil = Container(lab, "m", "shop_web"), Container(lab, "m", "evil")
    evil.run(["ip", "address", "add", "10.7.1.250/24", "dev", "eth0"])
    with closing(Responder(evil)):
        assert who(web, "10.7.1.250") == "evil"


@pytest.mark.parametrize("sender", ["stranger", "port proxy"])
def test_only_nodes_send_to_the_vxlan_port(lab: Lab, sender: str) -> None:
    db, web = Container(lab, "w", "shop_db"), Container(lab, "m", "shop_web")
    (address, mac), worker = db.endpoint("shop_default"), (lab.nodes["w"].ip, 4789)
    vni = int(*lab.get("/networks/shop_default")["Options"].values())
    wrapped = vxlan(vni, mac, udp_packet("10.7.2.200", address, b"wrapped"))
    with open_socket(db, socket.SOCK_DGRAM) as server:
        server.bind(("", PORT))
        if sender == "stranger":
            with open_socket(lab.lan.host("outside"), socket.SOCK_DGRAM) as udp:
                udp.sendto(wrapped, worker)
        else:
            port = "-p=mode=host,published=7000,target=7000,protocol=udp"
            lab.service("relay", port, on="m", script=IDLE)
            relay = Container(lab, "m", "relay")
            with (
                open_socket(relay, socket.SOCK_DGRAM) as target,
                open_socket(relay, socket.SOCK_DGRAM) as forger,
            ):
                target.bind(("", 7000))
                forger.setsockopt(socket.SOL_IP, socket.IP_TRANSPARENT, True)
                forger.bind(worker)
                forger.sendto(b"open", (lab.manager.ip, 7000))
                target.sendto(wrapped, target.recvfrom(10)[1])
            lab.manager.docker("service", "rm", "relay")
        with open_socket(web, socket.SOCK_DGRAM) as udp:
            udp.sendto(b"control", (address, PORT))
        assert server.recv(100) == b"control"


def test_look_ups_use_none_of_a_containers_flows(lab: Lab) -> None:
    (router,) = lab.manager.root.rglob("router.ns")
    assert fetch(lab, "db") == "real"
    flows = lab.lan.host("m").run(["nsenter", f"--net={router}", "conntrack", "-L"]).stdout
    assert "dport=80 " in flows
    assert not re.findall(r"udp .* dst=10\.7\.2\.1 sport=\d+ dport=53 ", flows)


def test_container_does_not_fill_the_routers_conntrack_table(lab: Lab) -> None:
    evil, host = Container(lab, "m", "evil"), lab.lan.host("m")
    size = int(Path("/proc/sys/net/netfilter/nf_conntrack_max").read_text())
    virtual_ip = lab.get("/services/evil")["Endpoint"]["VirtualIPs"][0]["Addr"].partition("/")[0]
    open_flows(evil, virtual_ip, min(size + 10_000, 1_000_000))
    (router,) = lab.manager.root.rglob("router.ns")
    count = int(host.run(["nsenter", f"--net={router}", "conntrack", "-C"]).stdout)
    assert 1_000 < count < size / 3
    assert fetch(lab, "db") == "real"


def test_tasks_without_a_node_leave_addresses_for_others(lab: Lab) -> None:
    lab.service("nowhere", "--replicas=300", "-p=8081:80", on="nowhere")

    def explained() -> bool:
        return sum(bool(task["Status"].get("Err")) for task in lab.tasks("nowhere")) == 300

    try:
        wait_until("all tasks wait", explained, 60, pause=0.5)
        lab.service("late", "-p=8082:80", on="m")
        lab.wait_running("late", timeout=30)
    finally:
        lab.manager.docker("service", "rm", "nowhere", "late", check=False)


def test_service_does_not_take_the_source_ports(lab: Lab) -> None:
    host = lab.lan.host("w")
    host.run(["sysctl", "-qw", "net.ipv4.ip_local_port_range=51700 51999"])
    lab.service("greedy", "-p=51700-51819:51700-51819", "-p=51821-51999:51821-51999", on="m")
    lab.service("single", "--hostname=single", "-p=51820:80", "-p=80", on="m")
    lab.wait_running("greedy")
    lab.wait_running("single")

    def get(port: int) -> str:
        url = f"http://{host.ip}:{port}"
        command = ["busybox", "timeout", "3", "busybox", "wget", "-qO-", "-Y", "off", url]
        return lab.lan.host("outside").run(command, check=False).stdout.strip()

    ports = [port["PublishedPort"] for port in lab.get("/services/single")["Endpoint"]["Ports"]]
    wait_until("its ports work", lambda: {get(port) for port in ports} == {"single"}, 60)
    with host.inside():
        socket.create_connection((lab.manager.ip, 2377), 10).close()
    wait_until("info says so", lambda: "ports are closed" in str(lab.nodes["w"].docker("info")), 60)
    lab.service("local", "-p=51700-51999:51700-51999/udp", on="w")
    error = wait_until("it is rejected", lambda: lab.error_of("local", "rejected"), 60)
    assert "at most 150 of the ports 51700-51999" in error
