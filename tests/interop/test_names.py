"""Names, and the ways into a network, on one node whose engine has DNS servers of its own."""

from __future__ import annotations

import asyncio
import socket
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

import dns.message
import dns.rdatatype
import dns.rrset
import pytest

from swarmd.transport.http.errors import HTTPError
from swarmd.worker.engine import helper
from swarmd.worker.engine.client import EngineConnector
from tests.harness.lab.engines import Engine, require_engine, wait_until
from tests.harness.lab.lan import Host
from tests.harness.lab.overlay import PROGRAMS, WEB, Lab

pytestmark = [pytest.mark.engine, pytest.mark.timeout(400)]

OUTSIDE = "192.0.2.53"  # what the engine's DNS server gives for every name
SERVER = ("--stop-timeout=0", "busybox", "sh", "-c", WEB)
SYSCTLS = "com.docker.network.endpoint.sysctls"


@contextmanager
def outside_server(host: Host) -> Iterator[None]:
    """Run a DNS server on `host` that gives `OUTSIDE` for every name."""
    with host.inside():
        sock = socket.socket(type=socket.SOCK_DGRAM)
    stop = threading.Event()

    def serve() -> None:
        while not stop.is_set():
            try:
                data, sender = sock.recvfrom(4096)
            except TimeoutError:
                continue
            response = dns.message.make_response(dns.message.from_wire(data), True)
            question = response.question[0]
            if question.rdtype == dns.rdatatype.A:
                response.answer.append(dns.rrset.from_text(question.name, 1, "IN", "A", OUTSIDE))
            sock.sendto(response.to_wire(), sender)

    with sock:
        sock.bind((host.ip, 53))
        sock.settimeout(0.2)
        thread = threading.Thread(target=serve)
        thread.start()
        try:
            yield
        finally:
            stop.set()
            thread.join()


def populate(lab: Lab) -> None:
    """Create the overlay `a` with the service `web`, and the bridge `own` with `neighbour`."""
    docker = lab.manager.docker
    docker("network", "create", "--driver=overlay", "--attachable", "a")  # sorts before "bridge"
    docker("network", "create", "own")
    lab.service("web", "--network=a", "--hostname=web-task")
    docker("run", "-d", "--name=neighbour", "--hostname=neighbour", "--network=own", *SERVER)
    lab.wait_running("web")


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    require_engine(*PROGRAMS)
    with Lab() as made:
        server = made.lan.host("outside")
        made.enter_context(outside_server(server))

        class EngineWithDns(Engine):
            def command(self) -> Sequence[str]:
                return [*super().command(), f"--dns={server.ip}"]

        made.start_engines("m", kind=EngineWithDns)
        made.node("m", manager=True)
        populate(made)
        yield made


def inside(lab: Lab, container: str, script: str) -> str:
    return lab.manager.docker("exec", container, "sh", "-c", script, check=False).stdout.strip()


def lookup(lab: Lab, container: str, name: str) -> str:
    addresses = "awk '/^Name:/ {n=1} n && /^Address/ {print $2}'"
    return inside(lab, container, f"nslookup -type=a {name}. | {addresses}")


def wait_reaches(lab: Lab, container: str, name: str, hostname: str) -> None:
    script = f"timeout 3 wget -qO- {name}"
    wait_until(f"{container} reaches {name}", lambda: inside(lab, container, script) == hostname)


def test_a_task_asks_the_servers_of_the_engine(lab: Lab) -> None:
    assert lookup(lab, lab.container("m", "web"), "db.corp.test") == OUTSIDE
    listings = (("ps", "--all"), ("images",))
    assert all("helper" not in lab.manager.docker(*words).stdout for words in listings)


@pytest.mark.parametrize("ndots", [0, 2])
def test_short_names_resolve_at_once_with_the_option_ndots(lab: Lab, ndots: int) -> None:
    docker, options = lab.manager.docker, ("--network=a", f"--dns-option=ndots:{ndots}")
    assert docker("run", "--rm", *options, "busybox", "wget", "-qO-", "web").stdout == "web-task\n"
    docker("run", "-d", "--name=dots", *options, *SERVER)
    assert lookup(lab, "dots", "web").startswith("10.0."), "also without a search domain"
    docker("rm", "-f", "dots")


def test_a_task_asks_the_resolver_directly_unless_it_is_in_a_bridge(lab: Lab) -> None:
    docker = lab.manager.docker
    lab.service("direct", "--network=a", "--mount=dst=/data", script=f"echo row >/data/db; {WEB}")
    lab.wait_running("direct")
    task = lab.container("m", "direct")

    def asks_gateway() -> bool:
        return "nameserver 10.0." in inside(lab, task, "cat /etc/resolv.conf")

    assert asks_gateway()
    assert "Address: 10.0." in inside(lab, task, "nslookup -type=a web. 127.0.0.11")
    docker("network", "connect", "own", task)
    wait_reaches(lab, task, "neighbour", "neighbour")
    wait_reaches(lab, task, "web", "web-task")
    docker("network", "disconnect", "own", task)
    wait_until("it asks the gateway again", asks_gateway)
    docker("network", "create", "--driver=overlay", "--attachable", "added")
    docker("network", "connect", "--alias=itself", "added", task)
    wait_reaches(lab, task, "itself.added", task)
    wait_reaches(lab, task, "web", "web-task")

    # Neither scripts nor a backup's container get the file.
    assert docker("inspect", "--format={{len .Mounts}}", task).stdout == "1\n"
    script = "cat /data/db; nslookup -type=a backups.test."
    backup = docker("run", "--rm", f"--volumes-from={task}:ro", "busybox", "sh", "-c", script)
    assert backup.stdout.startswith("row") and OUTSIDE in backup.stdout
    docker("service", "rm", "direct")


def test_a_task_that_loses_its_network_fails(lab: Lab) -> None:
    lab.service("cut", "--network=a", "--restart-condition=none")
    lab.wait_running("cut")
    container = lab.container("m", "cut")
    lab.manager.docker("network", "disconnect", "a", container)
    # The signal causes an event, so that the node need not wait for its next round.
    lab.manager.docker("kill", "--signal=CONT", container, check=False)
    assert "is not connected" in wait_until("it fails", lambda: lab.error_of("cut", "failed"), 90)
    lab.manager.docker("service", "rm", "cut")


def test_a_service_without_tasks_has_its_virtual_ip(lab: Lab) -> None:
    lab.service("idle", "--replicas=0", "--network=name=a,alias=resting")
    [virtual_ip] = wait_until(
        "it has one", lambda: lab.get("/services/idle")["Endpoint"].get("VirtualIPs")
    )
    web, address = lab.container("m", "web"), virtual_ip["Addr"].partition("/")[0]
    wait_until("it has its name", lambda: lookup(lab, web, "idle") == address)
    assert lookup(lab, web, "resting") == address
    assert lookup(lab, web, "tasks.idle") == ""
    assert "refused" in inside(lab, web, "timeout 10 wget -qO- idle 2>&1")
    lab.manager.docker("service", "rm", "idle")
    wait_until("it has lost its name", lambda: lookup(lab, web, "idle") == OUTSIDE)


@pytest.mark.parametrize(("first", "running"), [("bridge", True), ("own", True), ("own", False)])
def test_network_connect_gives_names_and_takes_nothing(lab: Lab, first: str, running: bool) -> None:
    docker, name = lab.manager.docker, f"late-{first}-{running}".lower()
    options = (f"--name={name}", f"--hostname={name}", f"--network={first}", "--publish=8092:80")
    docker(*(("run", "-d") if running else ("create",)), *options, *SERVER)
    try:
        docker("network", "connect", f"--alias={name}-alias", "a", name)
        docker("start", name)
        wait_reaches(lab, name, "web", "web-task")
        wait_reaches(lab, lab.container("m", "web"), f"{name}-alias", name)
        wait_until("outside names resolve", lambda: lookup(lab, name, "db.corp.test") == OUTSIDE)
        if first == "own":
            wait_reaches(lab, name, "neighbour", "neighbour")
        fetch = ["busybox", "timeout", "10", "busybox", "wget", "-qO-", f"{lab.manager.ip}:8092"]
        assert lab.lan.host("outside").run(fetch).stdout.strip() == name
        assert " via 10.0." not in inside(lab, name, "ip route get 192.0.2.1")
        again = docker("network", "connect", "a", name, check=False)
        assert f"{name} is already attached to network a" in again.stderr
        docker("restart", name)
        wait_reaches(lab, name, "web", "web-task")
        docker("network", "disconnect", "a", name)
        wait_until("the engine responds again", lambda: lookup(lab, name, "web") == OUTSIDE)
    finally:
        docker("rm", "-f", name)


def test_network_connect_reads_only_the_start_of_a_huge_resolv_conf(lab: Lab) -> None:
    docker = lab.manager.docker
    docker("run", "-d", "--name=huge", "--network=own", *SERVER)
    # 100 MB, which a shell reads byte by byte. No more, because the engine reads it into memory.
    docker("exec", "huge", "busybox", "dd", "if=/dev/null", "of=/etc/resolv.conf", "seek=200000")
    docker("network", "connect", "a", "huge")
    wait_reaches(lab, "huge", "web", "web-task")
    docker("rm", "-f", "huge")


def test_the_helper_has_limited_memory_and_time(lab: Lab, monkeypatch: pytest.MonkeyPatch) -> None:
    def run(script: str) -> None:
        engine = EngineConnector(lambda: str(lab.engines["m"].socket))
        asyncio.run(helper.HelperContainer(engine).run(script, "host"))

    with pytest.raises(HTTPError, match="memory exhausted"):
        run("dd if=/dev/zero of=/dev/null bs=300M count=1")
    monkeypatch.setattr(helper, "TIMEOUT_SECONDS", 0.5)
    with pytest.raises(HTTPError, match="did not end within"):
        run("sleep 60")
    assert helper.NAME not in lab.manager.docker("ps", "--all").stdout


def test_a_container_with_a_bridge_from_its_creation_has_all_names(lab: Lab) -> None:
    docker = lab.manager.docker
    docker("network", "create", "--driver=overlay", "--attachable", "--internal", "closed")
    docker("create", "--name=both", "--hostname=both", "--network=closed", *SERVER)
    docker("network", "connect", "--alias=renamed", "closed", "both")
    docker("start", "both")
    docker("run", "-d", "--name=shut-in", "--network=closed", *SERVER)
    wait_reaches(lab, "shut-in", "renamed", "both")
    assert lookup(lab, "shut-in", "db.corp.test") == ""
    docker("network", "connect", "own", "both")
    wait_until("it has a way out", lambda: lookup(lab, "both", "db.corp.test") == OUTSIDE)
    docker("rm", "-f", "both", "shut-in")


def test_names_outlast_a_restart_and_the_first_network(lab: Lab) -> None:
    docker = lab.manager.docker
    docker("network", "create", "--driver=overlay", "--attachable", "first")
    docker("run", "-d", "--name=mover", "--hostname=mover", "--network=first", *SERVER)
    docker("network", "connect", "a", "mover")
    docker("network", "disconnect", "first", "mover")
    wait_reaches(lab, "mover", "web", "web-task")
    docker("stop", "mover")
    docker("start", "mover")
    wait_reaches(lab, "mover", "web", "web-task")
    wait_reaches(lab, lab.container("m", "web"), "mover", "mover")
    docker("rm", "-f", "mover")


def test_other_subnets_are_reached_whatever_the_default_route(lab: Lab) -> None:
    docker, create = lab.manager.docker, ("network", "create", "--driver=overlay", "--attachable")
    # The network is internal, so that no engine chooses it for the default route.
    docker(*create, "--internal", "--subnet=10.8.4.0/24", "--subnet=10.8.5.0/24", "wide")
    lab.service("split", "--network=a", "--network=wide", "--hostname=split")
    plain = {"near": ("10.8.4.200", "a"), "far": ("10.8.5.200", "own")}
    for name, (address, other_network) in plain.items():
        options = (f"--name={name}", f"--hostname={name}", "--network=wide", f"--ip={address}")
        docker("run", "-d", *options, *SERVER)
        docker("network", "connect", other_network, name)
    lab.wait_running("split")
    docker("restart", "far")
    task = lab.container("m", "split")
    for name, (address, _) in plain.items():
        wait_reaches(lab, task, address, name)
        wait_reaches(lab, name, "split", "split")  # its virtual IP
    wait_reaches(lab, "near", "10.8.5.200", "far")
    wait_reaches(lab, "far", "10.8.4.200", "near")
    for container in (task, *plain):
        assert " via 10.8." not in inside(lab, container, "ip route get 192.0.2.1")
    docker("rm", "-f", *plain)
    docker("service", "rm", "split")


def test_a_task_in_a_bridge_sees_its_client_also_after_a_crash(lab: Lab) -> None:
    docker, host = lab.manager.docker, lab.lan.host("m")
    docker("network", "create", "--driver=bridge", "--scope=swarm", "perhost")
    port = "--publish=mode=host,published=8099,target=80"
    lab.service("edge", "--network=a", "--network=perhost", port)
    lab.wait_running("edge")
    outside, url = lab.lan.host("outside"), f"http://{host.ip}:8099/cgi-bin/peer"

    def sees_client() -> bool:
        fetch = ["timeout", "3", "busybox", "wget", "-qO-", url]
        return outside.run(fetch, check=False).stdout.strip() == outside.ip

    wait_until("the task sees the client", sees_client)
    pid = docker("inspect", "--format={{.State.Pid}}", lab.container("m", "edge")).stdout.strip()
    lab.manager.kill()
    # This is how the container is left if swarmd ends just after it has started it.
    host.run(["nsenter", "-t", pid, "-n", "ip", "rule", "delete", "table", "15353"])
    lab.manager.start()
    wait_until("the task sees the client again", sees_client)
    docker("service", "rm", "edge")


def test_an_option_of_an_attachment_takes_effect_or_rejects_the_task(lab: Lab) -> None:
    option = f"{SYSCTLS}=net.ipv4.conf.IFNAME.log_martians=1"
    lab.service("tuned", f"--network=name=a,driver-opt={option}")
    if int(lab.engines["m"].docker("version", "-f={{.Server.Version}}").stdout.split(".")[0]) < 27:
        error = wait_until("it is rejected", lambda: lab.error_of("tuned", "rejected"))
        assert f"{SYSCTLS} needs Docker Engine 27" in error
    else:
        lab.wait_running("tuned")
        setting = lab.inside("m", "tuned", "cat /proc/sys/net/ipv4/conf/eth0/log_martians")
        assert setting.stdout == "1\n"
    lab.manager.docker("service", "rm", "tuned")


def test_services_and_containers_run_in_a_macvlan_network(lab: Lab) -> None:
    docker = lab.manager.docker
    lab.lan.host("m").run(
        ["ip", "link", "add", "lan0", "up", "type", "veth", "peer", "name", "lan1"]
    )
    lab.lan.host("m").run(["ip", "link", "set", "lan1", "up"])
    config = ("--subnet=198.51.100.0/24", "--opt=parent=lan0")
    docker("network", "create", "--config-only", *config, "here")
    options = ("--scope=swarm", "--attachable", "--config-from=here", "--label=stack=x")
    docker("network", "create", "--driver=macvlan", *options, "lan")
    lab.service("site", "--network=lan", "--hostname=site")
    lab.wait_running("site")
    script = "until timeout 3 wget -qO- 198.51.100.2; do sleep 0.2; done; wget -qO- site"
    pages = docker("run", "--rm", "--network=lan", "busybox", "sh", "-c", script).stdout
    assert pages == "site\nsite\n"
    update = ("service", "update", "--detach", "--no-resolve-image", "--network-add=lan")
    lab.service("later", "--replicas=0")
    assert "only to its tasks on the same swarmd node" in docker(*update, "later").stderr
    docker("service", "rm", "site", "later")
