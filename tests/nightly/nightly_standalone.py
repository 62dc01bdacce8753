"""The ports and names of containers of `docker run` in swarm networks, on two nodes."""

from __future__ import annotations

import json
import shutil
import socket
import time
from collections.abc import Iterator

import pytest

from tests.harness.lab.engines import require_engine, wait_until
from tests.harness.lab.overlay import PROGRAMS, WEB, Lab
from tests.harness.probe.sockets import open_socket

pytestmark = [pytest.mark.engine, pytest.mark.timeout(400)]

SERVER = ("--stop-timeout=0", "busybox", "sh", "-c", WEB)


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    require_engine(*PROGRAMS)
    with Lab() as made:
        made.start_engines("m", "w")
        made.node("m", manager=True)
        made.node("w")
        label = "--label=swarmd.container-domains=other.test, Shop.Test"
        made.manager.docker("network", "create", "--driver=overlay", "--attachable", label, "back")
        create_bridge = ("network", "create", "--scope=swarm", "--attachable")
        made.manager.docker(*create_bridge, "swarm-bridge")
        made.manager.docker(*create_bridge, "--internal", "swarm-closed")
        made.manager.docker("network", "create", "own")
        yield made


def test_ps_finds_published_and_exposed_ports(lab: Lab) -> None:
    docker = lab.manager.docker
    for network, port in (("back", 8001), ("own", 8002)):
        ports = (f"--publish={port}:81", "--expose=82/udp")
        docker("run", "-d", f"--name=in-{network}", f"--network={network}", *ports, *SERVER)

    def listed(*options: str) -> list[str]:
        return sorted(docker("ps", "--format={{.Names}}", *options).stdout.split())

    assert listed("--filter=publish=8001", "--last=1") == ["in-back"]
    for term in ("publish=8001-8002", "expose=81", "expose=82/udp"):
        assert listed(f"--filter={term}") == ["in-back", "in-own"]
    docker("stop", "in-back", "in-own")
    wait_until("they have no ports", lambda: not listed("--all", "--filter=expose=82/udp"))


def test_a_container_is_reported_while_it_has_no_overlay_network(lab: Lab) -> None:
    docker, problem = lab.manager.docker, "it lacks its DNS server and its published ports"

    def is_reported() -> bool:
        return problem in docker("info", "--format={{json .}}").stdout

    docker("create", "--name=leaver", "--network=back", "--publish=8003:80", *SERVER)
    docker("network", "disconnect", "back", "leaver")
    docker("network", "connect", "own", "leaver")
    assert problem in docker("start", "leaver", check=False).stderr
    docker("network", "connect", "back", "leaver")
    docker("start", "leaver")
    fetch = ("exec", "leaver", "timeout", "3", "wget", "-qO-", f"{lab.manager.ip}:8003")
    for networks in (["back"], ["own", "back"]):
        for network in networks:
            docker("network", "disconnect", network, "leaver")
        wait_until("it is reported", is_reported)
        for network in networks:
            docker("network", "connect", "--alias=new", network, "leaver")
        wait_until("the warning is gone", lambda: not is_reported())
        wait_until("its port responds", lambda: docker(*fetch, check=False).stdout)
    docker("stop", "leaver")
    docker("network", "disconnect", "back", "leaver")
    wait_until("it is reported", is_reported)
    docker("rm", "leaver")
    wait_until("the warning is gone", lambda: not is_reported())


@pytest.mark.parametrize("target", ["own", "back"])
def test_a_container_is_connected_after_it_has_left_its_first_network(
    lab: Lab, target: str
) -> None:
    docker, first, name = lab.manager.docker, f"before-{target}", f"to-{target}"
    docker("network", "create", "--driver=overlay", "--attachable", first)
    docker("run", "-d", f"--name={name}", "--hostname=moved", f"--network={first}", *SERVER)
    docker("network", "disconnect", first, name)
    docker("network", "connect", "--alias=second", target, name)
    fetched = docker("run", "--rm", f"--network={target}", "busybox", "wget", "-qO-", "second")
    assert fetched.stdout.strip() == "moved"
    docker("rm", "--force", name)


def test_an_alias_in_a_listed_domain_resolves_on_other_nodes(lab: Lab) -> None:
    names = ("--hostname=db", "--network-alias=db.shop.test", "--network-alias=db.bank.test")
    started = lab.nodes["w"].docker("run", "-d", "--network=back", *names, *SERVER)
    assert "do not resolve db.bank.test, because" in started.stderr
    lab.manager.docker("run", "-d", "--name=client", "--network=back", *SERVER)

    def fetch(name: str) -> str:
        script = f"timeout 3 wget -qO- {name}"
        return lab.manager.docker("exec", "client", "sh", "-c", script, check=False).stdout.strip()

    wait_until("the alias resolves", lambda: fetch("db.shop.test") == "db")
    assert fetch("db.bank.test") == ""


def test_run_warns_of_names_in_a_macvlan_network(lab: Lab) -> None:
    docker = lab.manager.docker
    docker("network", "create", "--config-only", "--subnet=10.77.0.0/24", "-o=parent=eth0", "vlan")
    options = ("--driver=macvlan", "--scope=swarm", "--attachable", "--config-from=vlan")
    docker("network", "create", *options, "lan")
    assert "names resolve only between" in docker("create", "--network=lan", *SERVER).stderr


def test_a_udp_flow_keeps_its_address_while_a_bridge_comes_and_goes(lab: Lab) -> None:
    docker, outside = lab.manager.docker, lab.lan.host("outside")
    docker("run", "-d", "--name=udp", "--network=back", "--publish=8004:514/udp", *SERVER)
    pid = int(docker("inspect", "--format={{.State.Pid}}", "udp").stdout)

    def exchange(client: socket.socket) -> None:
        for connects in (False, True):
            with open_socket(pid, "0.0.0.0", socket.SOCK_DGRAM) as server:
                server.settimeout(20)
                server.bind(("0.0.0.0", 514))
                if connects:  # as DTLS servers do
                    server.connect(client.getsockname())
                for size in (1, 1460, 4000):
                    client.send(b"?")
                    assert server.recvfrom(1) == (b"?", client.getsockname())
                    server.sendto(bytes(size), client.getsockname())
                    assert len(client.recv(5000)) == size

    for steps in (("connect", "disconnect", "connect"), ("disconnect",)):
        with open_socket(outside.holder, lab.manager.ip, socket.SOCK_DGRAM) as client:
            client.settimeout(20)
            client.connect((lab.manager.ip, 8004))
            exchange(client)
            for step in steps:
                docker("network", step, "own", "udp")
                docker("start", "udp")  # returns when swarmd has followed the change
                exchange(client)


def test_a_udp_client_is_served_after_a_datagram_to_it_has_taken_the_bridge(lab: Lab) -> None:
    """That happens to a reply just after the container's start, before it has its rules."""
    docker, outside = lab.manager.docker, lab.lan.host("outside")
    docker("create", "--name=early", "--network=back", "--publish=8005:53/udp", *SERVER)
    docker("network", "connect", "own", "early")
    docker("start", "early")
    pid = int(docker("inspect", "--format={{.State.Pid}}", "early").stdout)
    with (
        open_socket(pid, "0.0.0.0", socket.SOCK_DGRAM) as server,
        open_socket(outside.holder, lab.manager.ip, socket.SOCK_DGRAM) as client,
    ):
        server.bind(("0.0.0.0", 53))
        client.connect((lab.manager.ip, 8005))
        server.sendto(b"early", client.getsockname())
        client.send(b"?")
        _, sender = server.recvfrom(1)
        server.sendto(b"reply", sender)
        assert (sender[0], client.recv(10)) == (outside.ip, b"reply")


def wait_for_port(lab: Lab, port: int) -> None:
    command = ["busybox", "timeout", "3", "busybox", "wget", "-qO-", f"{lab.manager.ip}:{port}"]
    outside = lab.lan.host("outside")
    wait_until(f"port {port} responds", lambda: outside.run(command, check=False).stdout)


def test_a_container_of_a_committed_image_is_not_taken_for_the_original(lab: Lab) -> None:
    docker, image = lab.manager.docker, "shop/committed:1"
    docker("run", "-d", "--name=original", "--network=back", "--publish=8006:80", *SERVER)
    docker("commit", "original", image)
    docker("run", "-d", "--name=clone", "--stop-timeout=0", image)
    assert docker("port", "clone").stdout == ""
    docker("network", "connect", "back", "clone")
    lab.engines["m"].docker("create", "--name=direct", image)
    docker("network", "connect", "back", "direct")
    docker("start", "direct")
    assert docker("port", "direct").stdout == ""
    assert docker("exec", "clone", "wget", "-qO-", "original").stdout
    wait_for_port(lab, 8006)


@pytest.mark.parametrize(
    ("network", "port", "steps"),
    [
        ("plain", 8007, ["connect back", "disconnect plain", "connect plain"]),
        ("--internal closed", 8008, ["connect back", "connect own", "disconnect own"]),
        ("zzzz", 8009, ["connect back", "disconnect back"]),  # it sorts after the overlay
        ("first", 8010, ["connect back", "disconnect first", "connect swarm-bridge"]),
        ("zzzy", 8011, ["connect back", "connect swarm-closed", "disconnect back"]),
        ("zzzx", 8012, ["connect back", "connect swarm-bridge", "disconnect back"]),
    ],
)
def test_a_port_of_the_engine_responds_whichever_network_has_the_default_route(
    lab: Lab, network: str, port: int, steps: list[str]
) -> None:
    docker, name = lab.manager.docker, network.rpartition(" ")[2]
    docker("network", "create", *network.split())
    docker("run", "-d", f"--name={name}", f"--network={name}", f"--publish={port}:80", *SERVER)
    for step in steps:
        docker("network", *step.split(), name)
        wait_for_port(lab, port)
    docker("restart", name)
    wait_for_port(lab, port)


def test_outside_names_are_looked_up_after_the_last_overlay_network(lab: Lab) -> None:
    docker, outside = lab.manager.docker, lab.lan.host("outside")
    lab.nodes["w"].docker("run", "-d", "--name=remote", "--network=back", *SERVER)
    docker("run", "-d", "--name=asker", "--network=back", f"--dns={outside.ip}", *SERVER)
    docker("network", "connect", "own", "asker")
    with open_socket(outside.holder, outside.ip, socket.SOCK_DGRAM) as server:
        server.settimeout(60)
        server.bind((outside.ip, 53))

        def wait_for_query(name: str) -> None:
            script = f"while sleep 1; do timeout 1 nslookup {name}.test; done"
            docker("exec", "-d", "asker", "sh", "-c", script)
            wait_until("a query arrives", lambda: name.encode() in server.recv(512))

        docker("network", "disconnect", "back", "asker")
        wait_for_query("disconnected")
        docker("restart", "asker")
        wait_for_query("restarted")
        lab.manager.kill()
        lab.manager.start()
        warning = "asker was created in an overlay network"
        wait_until(
            "it is reported", lambda: warning in docker("info", "--format={{json .}}").stdout
        )
        docker("restart", "asker")
        wait_for_query("new-daemon")
    docker("network", "connect", "back", "asker")
    fetch = ("exec", "asker", "timeout", "3", "wget", "-qO-", "remote")
    wait_until("the overlay's names resolve", lambda: docker(*fetch, check=False).stdout)
    docker("rm", "--force", "asker")


def test_a_task_fails_when_it_is_disconnected_from_a_network_of_its_engine(lab: Lab) -> None:
    docker = lab.manager.docker
    docker("network", "create", "--driver=bridge", "--scope=swarm", "per-node")
    lab.service("cut", "--network=per-node", "--restart-condition=none", on="m")
    lab.wait_running("cut")
    docker("network", "disconnect", "per-node", lab.container("m", "cut"))
    error = wait_until("it fails", lambda: lab.error_of("cut", "failed"), 120)
    assert "is not connected to the network per-node" in error


def test_a_container_without_a_record_is_adopted(lab: Lab) -> None:
    """Version 0.2.0 leaves its containers so. Labels of an image or a task do not count."""
    docker, records = lab.manager.docker, lab.manager.root / "state/attachments"
    docker("run", "-d", "--name=elder", "--network=back", "--publish=8013:80", *SERVER)
    docker("commit", "elder", "shop/elder:1")
    docker("run", "-d", "--name=heir", "--stop-timeout=0", "shop/elder:1")
    docker("network", "connect", "back", "heir")
    label = "--container-label=swarmd.attachment"
    forged = (f"{label}={'k' * 25}", f"{label}.requested={'[' * 100_000}")
    lab.service("forger", "--network=back", *forged, on="m")
    lab.wait_running("forger")
    before = {path.name: path.read_text() for path in records.iterdir()}
    [key] = (key for key, text in before.items() if '"8013"' in text)
    lab.manager.kill()
    shutil.rmtree(records)
    lab.manager.start()
    wait_until("it has its port", lambda: ":8013" in docker("port", "elder").stdout)
    docker("restart", "elder", "heir")
    wait_for_port(lab, 8013)
    assert (records / key).read_text() == before[key]
    assert {path.name for path in records.iterdir()} <= before.keys()
    assert docker("port", "heir").stdout == "" and "forger" in docker("ps", "--all").stdout
    docker("service", "rm", "forger")
    docker("rm", "--force", "elder", "heir")
    wait_until("its record is gone", lambda: not (records / key).exists())


def test_a_container_in_a_restart_loop_is_connected(lab: Lab) -> None:
    docker = lab.manager.docker

    def endpoints() -> str:
        engine = lab.engines["m"].docker
        ids = engine("network", "ls", "-q").stdout.split()
        return engine("network", "inspect", *ids, check=False).stdout

    for _ in range(5):  # The request meets the loop at another point each time.
        docker("run", "-d", "--name=looping", "--restart=always", "busybox", "false")
        docker("network", "connect", "back", "looping")
        docker("rm", "--force", "looping")
        wait_until("its endpoint is gone", lambda: "looping" not in endpoints())


@pytest.mark.parametrize("host", ["m", "w"])
@pytest.mark.parametrize("driver", ["overlay", "bridge"])
def test_each_name_in_a_response_is_accepted(lab: Lab, host: str, driver: str) -> None:
    docker, name, since = lab.nodes[host].docker, f"shown-{driver}-{host}", time.time()
    create = ("network", "create", f"--driver={driver}", "--scope=swarm", "--attachable", name)
    id = lab.manager.docker(*create).stdout.strip()
    container = docker("run", "-d", f"--network={id[:12]}", *SERVER).stdout.strip()
    for term in (f"name=^{name}$", f"id={id[:12]}", f"driver={driver}", "scope=swarm"):
        assert id[:12] in docker("network", "ls", "-q", f"--filter={term}").stdout, term
    events = ("events", f"--since={since}", f"--until={time.time()}", "--filter=event=connect")
    for term in (name, id, id[:12]):
        by_network = f"--filter=network={term}"
        assert docker("ps", "-q", by_network).stdout.split() == [container[:12]]
        actor = json.loads(docker(*events, by_network, "--format={{json .Actor}}").stdout)
        attributes = {"container": container, "name": name, "type": driver}
        assert actor == {"ID": id, "Attributes": attributes}
    stranger = docker("create", *SERVER).stdout.strip()
    for other, error in ((stranger, "is not connected to"), ("nobody", "No such container")):
        assert error in docker("network", "disconnect", name, other, check=False).stderr
    [network] = json.loads(docker("network", "inspect", name).stdout)
    # Ansible does this before it removes a network. A worker forgets it with the last container.
    entries = list(network["Containers"].values())
    for entry in entries if host == "m" else reversed(entries):
        docker("network", "disconnect", "--force", name, entry["Name"])
    lab.manager.docker("network", "rm", name)
    docker("rm", "--force", container, stranger)


def test_ps_finds_a_task_by_the_ingress_network(lab: Lab) -> None:
    lab.service("meshed", "--network=back", "--publish=8014:80", on="m")
    lab.wait_running("meshed")
    listed = lab.manager.docker("ps", "-q", "--filter=network=ingress").stdout
    assert listed.split() == [lab.container("m", "meshed")]
    lab.manager.docker("service", "rm", "meshed")


@pytest.mark.parametrize("availability", ["pause", "drain"])
def test_a_container_starts_on_a_node_that_takes_no_tasks(lab: Lab, availability: str) -> None:
    docker, name = lab.manager.docker, f"during-{availability}"
    docker("network", "create", "--driver=overlay", "--attachable", name)
    lab.service(name, f"--network={name}", "--hostname=reached", on="w")
    lab.wait_running(name)
    docker("node", "update", f"--availability={availability}", "m")
    try:
        docker("run", "-d", "--name=visitor", f"--network={name}", *SERVER)
        fetch = ("exec", "visitor", "timeout", "3", "wget", "-qO-", name)
        wait_until("it reaches the service", lambda: docker(*fetch, check=False).stdout)
    finally:
        docker("node", "update", "--availability=active", "m")
        docker("rm", "--force", "visitor")
        docker("service", "rm", name)


@pytest.mark.parametrize(("mode", "port"), [("ingress", 8091), ("host", 8092)])
def test_a_task_keeps_its_port_when_it_is_connected_to_a_bridge(
    lab: Lab, mode: str, port: int
) -> None:
    name, docker = f"bridged-{mode}", lab.manager.docker
    publish = f"--publish=mode={mode},published={port},target=80"
    lab.service(name, "--network=back", "--constraint=node.hostname==m", publish)
    lab.wait_running(name)
    client = lab.lan.host("outside")
    fetch = ["timeout", "3", "busybox", "wget", "-qO-", f"http://{lab.manager.ip}:{port}"]
    for action in ("connect", "disconnect"):
        docker("network", action, "own", lab.container("m", name))
        wait_until(f"it responds after {action}", lambda: client.run(fetch, check=False).stdout)
    docker("service", "rm", name)
