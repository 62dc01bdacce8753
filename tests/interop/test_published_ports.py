"""Published ports and lost devices with real engines: two swarmd nodes and a Docker Engine."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from swarmd.base.labels import PORT_ADDRESSES_LABEL
from tests.harness.lab.compose import require_compose
from tests.harness.lab.engines import require_engine, wait_until
from tests.harness.lab.overlay import PROGRAMS, WEB, Lab

pytestmark = [pytest.mark.engine, pytest.mark.timeout(400)]

NUMBERS = {"m": 2, "w": 3, "s": 4, "client": 9}  # in 192.168.50.0/24 and fd77::/64
STACK = """
x-web: &web
  image: busybox
  command: [sh, -c, "hostname > /tmp/index.html; exec httpd -f -p 80 -h /tmp"]
  stop_grace_period: 1s
  deploy: {placement: {constraints: [node.hostname==m]}}
services:
  near: {<<: *web, hostname: near, ports: ["192.168.50.2:8081:80", "127.0.0.1:8082:80"]}
  far: {<<: *web, hostname: far, ports: ["192.168.50.3:8081:80"]}
  four:
    <<: *web
    hostname: four
    ports: [{mode: host, host_ip: 192.168.50.2, published: "8083", target: 80}]
  six:
    <<: *web
    hostname: six
    ports: [{mode: host, host_ip: "fd77::2", published: "8083", target: 80}]
"""


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    """Return a manager m, a worker w and a stock worker s. The service web runs on m."""
    require_engine(*PROGRAMS, "curl")
    with Lab() as made:
        for name, number in NUMBERS.items():
            add = f"ip address add 192.168.50.{number}/24 dev eth0"
            add += f"; ip address add fd77::{number}/64 dev eth0 nodad"
            made.lan.host(name).run(["sh", "-ec", add])
        made.start_engines("m", "w", "s")
        made.node("m", manager=True)
        made.node("w")
        made.stock("s")
        made.manager.docker("network", "create", "-d", "overlay", "--attachable", "back")
        ports = ("-p=8080:80", "-p=mode=host,published=9000,target=80")
        made.service("web", "--network=back", "--hostname=web", *ports, on="m")
        made.wait_running("web")
        yield made


def get(lab: Lab, address: str, client: str = "client") -> str:
    command = ["curl", "-gsm", "3", "--noproxy", "*", f"http://{address}/"]
    return lab.lan.host(client).run(command, check=False).stdout.strip()


def wait_for(lab: Lab, name: str, address: str, client: str = "client") -> None:
    wait_until(f"{name} answers at {address}", lambda: get(lab, address, client) == name, 60)


def test_ipv6_clients_also_of_drained_and_paused_nodes(lab: Lab) -> None:
    wait_for(lab, "web", "[fd77::2]:9000")
    for availability in ("drain", "pause", "active"):
        lab.manager.docker("node", "update", "--availability", availability, "w")
        for address in ("[fd77::3]:8080", "192.168.50.3:8080"):
            wait_for(lab, "web", address)


def test_plain_container_with_explicit_bindings(lab: Lab) -> None:
    ports = ("-p=9001:80", "-p=[fd77::2]:9002:80", "-p=0.0.0.0:9003:80", "-p=[::]:9003:80")
    options = ("-d", "--name=plain", "--hostname=plain", "--network=back", *ports)
    lab.manager.docker("run", *options, "busybox", "sh", "-c", WEB)
    for address in ("[fd77::2]:9001", "[fd77::2]:9002", "[fd77::2]:9003", "192.168.50.2:9003"):
        wait_for(lab, "plain", address)
    assert get(lab, "192.168.50.2:9002") == get(lab, "[::1]:9002", "m") == ""
    lab.manager.docker("rm", "-f", "plain")


def test_container_reaches_the_host_at_its_gateway_and_at_docker0(lab: Lab) -> None:
    lab.lan.host("m").popen(["busybox", "nc", "-ll", "-p", "7000", "-e", "echo", "host"])
    gateway = lab.inside("m", "web", "ip route").stdout.split()[2]
    docker0 = lab.lan.host("m").run(["ip", "-4", "-brief", "address", "show", "docker0"]).stdout
    for address in (gateway, docker0.split()[2].partition("/")[0]):
        script = f"sleep 1 | nc -w 3 {address} 7000"
        wait_until(script, lambda script=script: "host" in lab.inside("m", "web", script).stdout)


def test_stack_opens_ports_only_on_their_addresses(lab: Lab, tmp_path: Path) -> None:
    require_compose()
    (tmp_path / "stack.yml").write_text(STACK)
    file = str(tmp_path / "stack.yml")
    lab.manager.ctl("stack", "deploy", "-d", "--resolve-image=never", "-c", file, "shop")
    wait_for(lab, "near", "192.168.50.2:8081")
    wait_for(lab, "far", "192.168.50.3:8081")
    wait_for(lab, "near", "127.0.0.1:8082", "w")
    wait_for(lab, "four", "192.168.50.2:8083")
    wait_for(lab, "six", "[fd77::2]:8083")
    for node in lab.nodes.values():
        for port in (8081, 8082, 8083):
            assert get(lab, f"{node.ip}:{port}") == ""
    assert "8081" not in lab.lan.host("s").run(["iptables-save"]).stdout
    create = ("service", "create", "-d", "--no-resolve-image", "-p=8081:80")
    label = f"--container-label={PORT_ADDRESSES_LABEL}=192.168.50.4:8081:80/tcp"
    for options, text in (((), "already in use"), ((label,), "needs the constraint")):
        assert text in lab.manager.docker(*create, *options, "busybox", check=False).stderr
    update = ("service", "update", "-d", "--publish-rm=80")
    moved = lab.manager.docker(*update, "--publish-add=8084:80", "shop_far", check=False)
    assert f"--container-label-rm {PORT_ADDRESSES_LABEL}" in moved.stderr
    lab.manager.docker(*update, "--container-label-rm", PORT_ADDRESSES_LABEL, "shop_far")
    lab.manager.ctl("stack", "rm", "shop")


def test_task_that_loses_its_device_fails_and_is_replaced(lab: Lab) -> None:
    host = lab.lan.host("m")
    listed = host.run(["ip", "-brief", "link", "show", "type", "vxlan"]).stdout
    for line in listed.splitlines():
        host.run(["ip", "link", "delete", line.split()[0]])
    error = wait_until("the task fails", lambda: lab.error_of("web", "failed"), 60)
    assert "lost its interface in the network back" in error
    wait_for(lab, "web", "[fd77::3]:8080")
