"""Overlay networks, names and the routing mesh on two swarmd nodes beside a stock worker."""

from __future__ import annotations

import json
import re
import shutil
import sys
from collections.abc import Iterator
from typing import Any

import pytest

from tests.harness.lab.engines import require_engine, wait_until
from tests.harness.lab.intruder import Intruder, addresses_of
from tests.harness.lab.overlay import CASES, PROGRAMS, WEB, Lab

pytestmark = [pytest.mark.engine, pytest.mark.timeout(400)]


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    """Run the manager m, the worker w and the stock worker s, with `web` on each of them."""
    require_engine(*PROGRAMS)
    with Lab() as made:
        made.start_engines("m", "w", "s")
        manager = made.node("m", manager=True)
        made.node("w")
        made.stock("s")
        for name in ("edge", "back"):
            manager.docker("network", "create", "--driver=overlay", "--attachable", name)
        for name in ("left", "right"):
            manager.docker("network", "create", "-d=bridge", "--scope=swarm", "--attachable", name)
        names = ("--hostname={{.Node.Hostname}}-task", "--network=name=back,alias=shop")
        made.service("web", "--mode=global", "--publish=8080:80", *names)
        made.wait_running("web", 3)
        yield made


@pytest.fixture(autouse=True)
def remove_other_nodes(lab: Lab) -> Iterator[None]:
    """Remove the nodes that a test has added, also if it fails."""
    yield
    for node in lab.get("/nodes"):
        if node["Description"].get("Hostname") not in ("m", "w", "s"):
            lab.remove_node(node["ID"])


def fetch(lab: Lab, host: str, url: str) -> str:
    command = ["busybox", "timeout", "3", "busybox", "wget", "-qO-", url]
    return lab.lan.host(host).run(command, check=False).stdout.strip()


def inspect(lab: Lab, host: str, *words: str) -> Any:
    return lab.nodes[host].json(*words)[0]


def attachments(lab: Lab) -> list[Any]:
    filters = json.dumps({"runtime": ["attachment"]}, separators=(",", ":"))
    return list(lab.get(f"/tasks?filters={filters}"))


def test_published_stack_files_run_as_they_are(lab: Lab) -> None:
    lab.manager.docker("node", "update", "--availability=pause", "s")  # it cannot balance here
    try:
        for case in CASES:
            lab.deploy(case)
        assert {case: lab.verdict(case) for case in CASES} == dict.fromkeys(CASES, "PASS")
    finally:
        lab.manager.docker("stack", "rm", *CASES)
        lab.manager.docker("node", "update", "--availability=active", "s")


@pytest.mark.parametrize("name", ["web", "shop", "web.back"])
def test_a_virtual_ip_leads_to_the_tasks_on_all_kinds_of_node(lab: Lab, name: str) -> None:
    script = f"for i in 1 2 3 4 5 6; do timeout 3 wget -qO- {name}; done"
    wanted = {"m-task", "w-task", "s-task"}
    wait_until("all respond", lambda: set(lab.inside("w", "web", script).stdout.split()) == wanted)


def test_a_task_in_two_networks_is_reached_in_both(lab: Lab) -> None:
    """Engine 28 draws a random MAC address, which no peer knows, unless it gets one at creation."""
    lab.service("both", "--network=back", "--network=edge", "--hostname=both", on="w")
    lab.wait_running("both")

    def responds(network: str) -> bool:
        client = ("busybox", "sh", "-c", "timeout 3 wget -qO- both || true")
        return lab.manager.docker("run", "--rm", f"--network={network}", *client).stdout == "both\n"

    wait_until("it responds in both", lambda: responds("back") and responds("edge"))
    lab.manager.docker("service", "rm", "both")


def test_a_stock_task_reaches_ours_by_its_host_name(lab: Lab) -> None:
    script = "timeout 3 wget -qO- w-task"
    wait_until("it responds", lambda: lab.inside("s", "web", script).stdout == "w-task\n")


def test_our_tasks_see_the_client_through_the_mesh(lab: Lab) -> None:
    client = lab.lan.host("client")
    url = f"http://{lab.manager.ip}:8080"
    wanted = {"m-task", "w-task", "s-task"}
    wait_until("all respond", lambda: {fetch(lab, "client", url) for _ in range(3)} == wanted)
    seen = [fetch(lab, "client", f"{url}/cgi-bin/peer") for _ in range(3)]
    assert seen.count(client.ip) == 2, "the stock task sees the entry node"


def test_a_udp_port_leads_through_the_mesh_to_the_task(lab: Lab) -> None:
    lab.service("udp", "--network=back", "--publish=5300:53/udp", on="w")
    lab.wait_running("udp")
    query = f"busybox timeout 1 busybox nslookup anything {lab.manager.ip}:5300"
    # busybox has no UDP server, but the task's kernel counts datagrams to closed ports.
    counter = "awk '/^Udp: [0-9]/ { print $3 }' /proc/net/snmp"
    assert lab.inside("w", "udp", counter).stdout == "0\n"

    def arrived() -> bool:
        lab.lan.host("client").run(query.split(), check=False)
        return int(lab.inside("w", "udp", counter).stdout) > 0

    wait_until("a datagram has arrived", arrived)
    lab.manager.docker("service", "rm", "udp")


def test_a_host_port_is_chosen_and_reported(lab: Lab) -> None:
    lab.service("free", "--network=back", "--publish=mode=host,target=80", on="w")
    [task] = lab.wait_running("free")
    [port] = task["Status"]["PortStatus"]["Ports"]
    url = f"http://{lab.nodes['w'].ip}:{port['PublishedPort']}"
    wait_until("it responds", lambda: fetch(lab, "m", url))
    assert f":{port['PublishedPort']}->80/tcp" in lab.nodes["w"].docker("ps").stdout
    lab.manager.docker("service", "rm", "free")


def test_containers_and_networks_look_as_on_a_stock_node(lab: Lab) -> None:
    def view(host: str) -> dict[str, Any]:
        node, container = lab.nodes[host], lab.container(host, "web")
        networks = inspect(lab, host, "inspect", container)["NetworkSettings"]["Networks"]
        back = inspect(lab, host, "network", "inspect", "back")
        listed = node.docker("network", "ls", "--format={{.Name}} {{.ID}} {{.Driver}} {{.Scope}}")
        rows = [row for row in listed.stdout.splitlines() if row.startswith(("back", "ingress"))]
        shown = node.docker("ps", "-f=network=back", "-f=name=web", "--format={{.Networks}}").stdout
        return {
            "ids": {name: one["NetworkID"] for name, one in networks.items()},
            "network": [back[key] for key in ("Name", "Id", "Scope", "Driver", "Attachable")],
            "subnet": back["IPAM"]["Config"],
            "members": [
                any(id.startswith(x) for id in back["Containers"]) for x in (container, "lb-")
            ],
            "peers": sorted(peer["IP"] for peer in back["Peers"]),
            "ls": sorted(rows),
            "ps": sorted(shown.strip().split(",")),
        }

    def knows_all_peers(host: str) -> bool:
        peers = inspect(lab, host, "network", "inspect", "back").get("Peers", ())
        return sorted(peer["IP"] for peer in peers) == sorted(lab.nodes[name].ip for name in "mws")

    wait_until("the gossip has spread", lambda: all(map(knows_all_peers, "ws")), 90, 0.5)
    assert view("w") == view("s")
    assert ".swarmd-" not in lab.manager.docker("network", "ls").stdout


def test_docker_run_joins_an_attachable_network(lab: Lab) -> None:
    node = lab.nodes["w"]
    options = ("--network=back", "--network-alias=extra", "--hostname=solo", "--publish=8099:80")
    node.docker("run", "-d", "--name=one", *options, "busybox", "sh", "-c", WEB)
    assert "-task" in node.docker("exec", "one", "wget", "-qO-", "web").stdout

    def responds() -> bool:
        script = "timeout 3 wget -qO- one; timeout 3 wget -qO- extra"
        outside = fetch(lab, "m", f"http://{node.ip}:8099")
        return lab.inside("s", "web", script).stdout.split() == [outside] * 2 == ["solo"] * 2

    wait_until("a stock task and the host's port reach it", responds)
    listed = node.docker("port", "one").stdout.replace("[::]", "::").splitlines()
    assert listed == ["80/tcp -> 0.0.0.0:8099", "80/tcp -> :::8099"]
    node.docker("stop", "-t=0", "one")
    wait_until("its address is given back", lambda: not attachments(lab))
    node.docker("start", "one")
    wait_until("it is reached again", responds)

    node.docker("network", "connect", "edge", "one")
    networks = inspect(lab, "w", "inspect", "one")["NetworkSettings"]["Networks"]
    assert list(networks) == ["back", "edge"]
    ping = ("run", "--rm", "--network=edge", "busybox", "ping", "-c1", "-W2", "one")
    wait_until("it is in both", lambda: lab.manager.docker(*ping, check=False).returncode == 0)
    node.docker("network", "disconnect", "edge", "one")
    assert list(inspect(lab, "w", "inspect", "one")["NetworkSettings"]["Networks"]) == ["back"]
    node.docker("rm", "-f", "one")
    wait_until("no attachment is left", lambda: not attachments(lab))


def test_docker_run_is_told_what_is_wrong_with_a_network(lab: Lab) -> None:
    lab.manager.docker("network", "create", "--driver=overlay", "closed")
    for name, text in (("closed", "not manually attachable"), ("nowhere", "nowhere not found")):
        run = ("run", "--rm", f"--network={name}", "busybox", "true")
        assert text in lab.nodes["w"].docker(*run, check=False).stderr


def test_a_bridge_network_of_the_swarm_goes_by_its_name(lab: Lab) -> None:
    node = lab.manager
    lab.service("local", "--network=left", on="m")
    lab.wait_running("local")
    container = lab.container("m", "local")
    assert node.docker("run", "--rm", "--network=left", "busybox", "wget", "-qO-", container).stdout
    left = inspect(lab, "m", "network", "inspect", "left")
    assert [id[:12] for id in left["Containers"]] == [container] and left["IPAM"]["Config"]
    assert node.docker("ps", "-q", "-f=network=left").stdout.split() == [container]
    networks = inspect(lab, "m", "inspect", container)["NetworkSettings"]["Networks"]
    assert networks["left"]["NetworkID"] == left["Id"]
    node.docker("service", "rm", "local")


def test_a_subnet_of_the_engine_rejects_the_task_with_the_reason(lab: Lab) -> None:
    lab.engines["w"].docker("network", "create", "--subnet=192.168.77.0/24", "mine")
    lab.manager.docker("network", "create", "-d=overlay", "--subnet=192.168.77.0/24", "clash")
    lab.service("clash", "--network=clash", "--restart-condition=none", on="w")
    error = wait_until("it is rejected", lambda: lab.error_of("clash", "rejected"))
    assert "192.168.77.0/24" in error
    lab.manager.docker("service", "rm", "clash")


@pytest.mark.extended
def test_a_worker_cannot_invent_names_or_ports_and_is_shut_out_by_its_removal(lab: Lab) -> None:
    intruder = Intruder(lab, "x")
    address = intruder.pose_as("web", "back", "example.com", 5000)

    def believes(host: str) -> bool:
        return address in addresses_of(lab, host, "web", "tasks.web")

    wait_until("the lie has spread, as a Docker Engine shows", lambda: believes("s"), 90)
    assert intruder.is_heard_by("s")
    for host in ("m", "w"):
        assert not believes(host)
        assert not addresses_of(lab, host, "web", "example.com")
        ports = re.findall(r"\d+", lab.lan.host(host).run(["nft", "list", "maps"]).stdout)
        assert ("8080" in ports, "5000" in ports) == (True, False)
    lab.manager.docker("node", "rm", "--force", "x")
    wait_until("no node has its keys", lambda: not any(map(intruder.is_heard_by, "mws")), 90)
    wait_until("the Docker Engine has dropped its records", lambda: not believes("s"), 90)


def test_the_service_outlives_swarmd_and_is_started_again(lab: Lab) -> None:
    node, tasks = lab.nodes["w"], {task["ID"] for task in lab.wait_running("web", 3)}
    [service] = lab.network_services("w")
    script = "timeout 3 wget -qO- m-task"
    wait_until("w knows m's task", lambda: lab.inside("w", "web", script).stdout == "m-task\n", 90)
    node.kill()
    assert lab.inside("w", "web", "timeout 5 wget -qO- m-task").stdout == "m-task\n"
    node.start()
    wait_until("it is in the swarm", lambda: "active" in node.docker("info").stdout)
    assert lab.network_services("w") == [service]
    lab.kill_network_service("w")
    wait_until("names are back", lambda: lab.inside("w", "web", script).stdout == "m-task\n")
    assert {task["ID"] for task in lab.wait_running("web", 3)} == tasks


@pytest.mark.extended
def test_a_node_says_what_to_install_and_removes_all_when_it_leaves(lab: Lab) -> None:
    host, program = lab.lan.host("last"), str(shutil.which("conntrack"))
    host.run(["mount", "--bind", "/dev/null", program])
    node = lab.node("last")
    assert "apt install conntrack" in node.ctl("info").stderr
    error = wait_until("its task waits", lambda: lab.error_of("web", "pending"))
    assert "no overlay networks on 1 node (they need root" in error
    why = [sys.executable, "-m", "swarmctl", "-H", f"unix://{lab.manager.socket}", "task", "why"]
    assert "apt install conntrack" in lab.manager.run([*why, "web"]).stdout
    check = lab.manager.run([*why[:-2], "network", "check", "ingress"], check=False)
    assert re.search("FAULT +node last: .*apt install conntrack", check.stdout)
    host.run(["umount", program])
    lab.wait_running("web", 4)

    node.docker("run", "-d", "--network=back", "busybox", "sleep", "999")
    node.docker("swarm", "leave")
    wait_until("the service has ended", lambda: not lab.network_services("last"))
    links = json.loads(host.run(["ip", "-j", "link"]).stdout)
    assert not [link["ifname"] for link in links if link["ifname"].startswith("sw")]
    assert "swarmd" not in host.run(["sh", "-c", "nft list ruleset; iptables-save"]).stdout
    assert ".swarmd-" not in lab.engines["last"].docker("network", "ls").stdout
