"""Behind real firewalld and ufw, a task on swarmd has all that one on Docker Engine has.

nightly_firewalls.py runs this module with Debian 13's programs. The manager m is a swarmd and the
worker s a Docker Engine, both behind the firewall; `outside` is a host without one.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

import pytest

from tests.harness.lab.engines import require_engine, wait_until
from tests.harness.lab.firewalls import Firewall, Firewalld, Ufw
from tests.harness.lab.lan import Host
from tests.harness.lab.overlay import PROGRAMS, Lab
from tests.interop.test_network_check import faults

pytestmark = [pytest.mark.engine, pytest.mark.timeout(900)]

MESH_PORT, HOST_PORT, CLOSED_PORT = 8080, 8081, 8082
UPLINK = "ip -brief link | grep -o '^sw....up'"
DNS_SERVER = """
import socket, dns.message, dns.rrset
with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as server:
    server.bind(("", 53))
    while True:
        query, client = server.recvfrom(4096)
        response = dns.message.make_response(dns.message.from_wire(query))
        name = response.question[0].name
        response.answer.append(dns.rrset.from_text(name, 0, "IN", "A", "192.0.2.7"))
        server.sendto(response.to_wire(), client)
"""
# Docker Engine needs IPVS for these, which not every kernel has.
BALANCED = {"mesh from outside", "mesh from the task"}


@dataclass
class Site:
    lab: Lab
    outside: Host
    firewalls: dict[str, Firewall]


@pytest.fixture(scope="module", params=[Firewalld, Ufw], ids=["firewalld", "ufw"])
def site(request: pytest.FixtureRequest) -> Iterator[Site]:
    require_engine(*PROGRAMS, "firewalld", "ufw", "dbus-daemon")
    with Lab() as lab:
        firewalls = {name: request.param(lab.lan.host(name)) for name in ("m", "s")}
        outside = lab.lan.host("outside")
        outside.popen([sys.executable, "-c", DNS_SERVER])
        for host in (outside, *(firewall.host for firewall in firewalls.values())):
            host.popen(["busybox", "httpd", "-f", "-p", str(CLOSED_PORT), "-h", "/etc"])
        for firewall in firewalls.values():
            firewall.start()
        lab.start_engines("m", "s")
        manager = lab.node("m", manager=True)
        lab.stock("s")
        wait_until(
            "the Docker Engine is in the ingress network",
            lambda: "records of 2" in manager.ctl("network", "check", check=False).stdout,
            90,
        )
        lab.manager.docker("network", "create", "-d", "overlay", "back")
        for name in firewalls:
            options = ("--network=back", "--endpoint-mode=dnsrr", f"--dns={outside.ip}")
            port = f"--publish=mode=host,published={HOST_PORT},target=80"
            lab.service(f"on-{name}", *options, port, on=name)
        lab.service("mesh", f"--publish={MESH_PORT}:80", on="m")
        for service in ("on-m", "on-s", "mesh"):
            lab.wait_running(service)
        yield Site(lab, outside, firewalls)


def abilities(site: Site, node: str) -> set[str]:
    """Return what works for the task on a node."""
    lab, own, other = site.lab, site.lab.lan.host(node).ip, "s" if node == "m" else "m"
    get, gateway = "timeout 3 wget -qO-", "$(ip route | awk '/^default/ {print $3}')"
    from_task = {
        "way out": f"{get} {site.outside.ip}:{CLOSED_PORT}/passwd",
        "outside names": "timeout 3 nslookup -type=a example.test | grep 192.0.2.7",
        "overlay by name": f"{get} on-{other}",
        "ping the gateway": f"ping -c 1 -W 3 {gateway}",
        "a port of the host at the gateway": f"{get} {gateway}:{CLOSED_PORT}/passwd",
        "host mode at the gateway": f"{get} {gateway}:{HOST_PORT}",
        "host mode from the task": f"{get} {own}:{HOST_PORT}",
        "mesh from the task": f"{get} {own}:{MESH_PORT}",
    }
    from_outside = {
        "host mode from outside": f"{own}:{HOST_PORT}",
        "mesh from outside": f"{own}:{MESH_PORT}",
        "a closed port from outside": f"{own}:{CLOSED_PORT}/passwd",
    }

    def works(name: str) -> bool:
        if name in from_task:
            return not lab.inside(node, f"on-{node}", from_task[name]).returncode
        command = ["timeout", "3", "busybox", "wget", "-qO-", from_outside[name]]
        return not site.outside.run(command, check=False).returncode

    names = [*from_task, *from_outside]
    with ThreadPoolExecutor(4) as pool:
        return {name for name, ok in zip(names, pool.map(works, names), strict=True) if ok}


def check_abilities(site: Site) -> None:
    needed = BALANCED | {"way out", "outside names", "overlay by name", "host mode from outside"}
    found: dict[str, set[str]] = {}

    def complete() -> bool:
        found.update({node: abilities(site, node) for node in ("s", "m")})
        print(*(f"{node}: {sorted(able)}" for node, able in found.items()), sep="\n")
        return found["m"] >= needed | found["s"]

    wait_until("the task on swarmd has everything", complete, 30)
    assert "overlay by name" in found["s"], "the comparison is with a task that runs"
    assert "a closed port from outside" not in found["m"], "the firewall is on"


def test_a_task_has_what_it_has_on_docker_engine(site: Site) -> None:
    check_abilities(site)
    assert not faults(site.lab, "m")


def test_after_a_reload(site: Site) -> None:
    for firewall in site.firewalls.values():
        firewall.reload()
    check_abilities(site)


def test_after_a_restart(site: Site) -> None:
    for firewall in site.firewalls.values():
        firewall.stop()
        firewall.start()
    check_abilities(site)


def test_a_firewall_that_does_not_know_the_uplink_is_told(site: Site) -> None:
    """As when it is installed after swarmd."""
    firewall = site.firewalls["m"]
    forget = "iptables -D FORWARD -i $uplink -j ACCEPT"
    if isinstance(firewall, Firewalld):
        forget = "firewall-cmd --permanent --zone=docker --remove-interface=$uplink"
    firewall.shell(f"uplink=$({UPLINK}); {forget}")
    firewall.reload()
    check_abilities(site)


def test_network_check_names_the_rule_that_drops(site: Site) -> None:
    firewall = site.firewalls["m"]
    if isinstance(firewall, Firewalld):
        rule = "inet firewalld"
        make = (
            "firewall-cmd --permanent --new-policy=closed; firewall-cmd --permanent "
            "--policy=closed --add-ingress-zone=docker; "
            "firewall-cmd --permanent --policy=closed --add-egress-zone=ANY; "
            "firewall-cmd --permanent --policy=closed --set-target=REJECT; firewall-cmd --reload"
        )
        undo = "firewall-cmd --permanent --delete-policy=closed; firewall-cmd --reload"
    else:
        rule = "chain ufw-reject-forward in the table ip filter"
        make, undo = (f"iptables -{action} DOCKER-USER -j ufw-reject-forward" for action in "ID")
    firewall.shell(make)
    try:
        [fault] = faults(site.lab, "m")
    finally:
        firewall.shell(undo)
    assert "no outbound connectivity" in fault and rule in fault


def test_cleanup_leaves_no_setting_and_no_rule(site: Site) -> None:
    firewall, daemon = site.firewalls["m"], site.lab.manager
    uplink = firewall.shell(UPLINK).strip()
    everything = "nft list ruleset 2>&1; grep -r '' /etc/firewalld --include '*.xml' || :"
    assert uplink in firewall.shell(everything)
    daemon.stop()
    daemon.run([*daemon.command(), "--cleanup"], timeout=120)
    assert uplink not in firewall.shell(everything)
