"""Networks on swarmd nodes under load and failures, with other leaders, engines and programs.

Also needs podman, docker-compose, and traefik and promtool (conda-forge).
"""

from __future__ import annotations

import json
import re
import shutil
import socket
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from http.client import HTTPConnection, HTTPException
from itertools import takewhile
from pathlib import Path

import pytest

from tests.harness.lab.engines import require_engine, wait_until
from tests.harness.lab.lan import Host
from tests.harness.lab.overlay import CASES, PROGRAMS, WEB, Lab

pytestmark = [pytest.mark.engine, pytest.mark.timeout(900)]

REQUESTS = 10_000
REQUESTS_MAX = 200_000
CLIENTS = 4
RECOVERY_SECONDS = 10
HEALTH = ("--health-cmd=wget -qO- 127.0.0.1", "--health-interval=1s", "--health-timeout=10s")


@pytest.fixture
def lab() -> Iterator[Lab]:
    require_engine(*PROGRAMS)
    with Lab() as made:
        yield made


def pair(lab: Lab) -> None:
    """Start the manager m and the worker w, with the attachable overlay network `back`."""
    lab.start_engines("m", "w")
    lab.node("m", manager=True).docker("network", "create", "-d=overlay", "--attachable", "back")
    lab.node("w")


def get(client: Host, address: str, port: int, path: str = "/", host: str = "x") -> str:
    """Return the body of a response with status 200 on a new connection, else "!" and the error."""
    try:
        with client.inside():
            connection = socket.socket()
        with connection:
            connection.settimeout(10)
            connection.connect((address, port))
            connection.sendall(f"GET {path} HTTP/1.0\r\nHost: {host}\r\n\r\n".encode())
            head, _, body = connection.makefile().read().partition("\n\n")
    except OSError as error:
        return f"!{error}"
    return body.strip() if " 200 " in head.partition("\n")[0] else f"!{head[:30]}"


def responders(client: Host, address: str, port: int, host: str = "x") -> set[str]:
    return {get(client, address, port, host=host) for _ in range(8)}


def all_respond(client: Host, address: str, port: int, count: int, host: str = "x") -> None:
    """Wait until exactly `count` tasks respond at this address."""

    def respond() -> bool:
        found = responders(client, address, port, host)
        return len(found) == count and not any(one.startswith("!") for one in found)

    wait_until(f"{count} tasks respond at {address}:{port}", respond, 90)


def run_cases(lab: Lab, cases: tuple[str, ...] = CASES) -> None:
    lab.manager.docker("network", "create", "-d=overlay", "--attachable", "edge")
    for name in ("left", "right"):
        lab.manager.docker("network", "create", "-d=bridge", "--scope=swarm", name)
    for case in cases:
        lab.deploy(case)
    assert {case: lab.verdict(case) for case in cases} == dict.fromkeys(cases, "PASS")


def test_stack_files_on_swarmd_nodes_alone(lab: Lab) -> None:
    pair(lab)
    run_cases(lab)


def test_stack_files_whose_worker_is_stock(lab: Lab) -> None:
    lab.start_engines("m", "s")
    lab.node("m", manager=True)
    lab.stock("s")
    run_cases(lab)


def test_a_stock_worker_that_came_before_the_managers_gossip_port_is_contacted(lab: Lab) -> None:
    lab.start_engines("m", "s")
    manager = lab.node("m", manager=True)
    lab.lan.host("m").run(
        ["iptables", "-A", "INPUT", "-p", "tcp", "--dport", "7946", "-j", "REJECT"]
    )
    lab.stock("s")
    # The command fails until the manager's network service has started.
    peers = partial(manager.ctl, "network", "peers", check=False)
    wait_until("it is in the gossip", lambda: lab.nodes["s"].ip in peers().stdout, 30)


def test_stack_files_under_a_stock_leader(lab: Lab) -> None:
    lab.start_engines("s", "m", "w")
    leader = lab.stock("s", manager=True)
    leader.docker("node", "update", "--availability=drain", "s")
    lab.node("m", manager=True)
    lab.node("w")
    run_cases(lab)
    assert leader.json("node", "inspect", "s")[0]["ManagerStatus"]["Leader"]
    ping = ("run", "--rm", "--network=edge", "busybox", "ping", "-c1", "-W3", "app")
    lab.nodes["w"].docker(*ping)


def test_stack_files_and_the_mesh_with_podman(lab: Lab) -> None:
    require_engine("podman")
    manager = lab.node("m", manager=True, podman=True)
    lab.node("w", podman=True)
    run_cases(lab)
    client = lab.lan.host("client")
    lab.service("web", "--publish=8080:80", "--network=edge", "--mode=global")
    all_respond(client, manager.ip, 8080, 2)
    assert {get(client, manager.ip, 8080, "/cgi-bin/peer") for _ in range(4)} == {client.ip}
    assert manager.docker("run", "--rm", "--network=edge", "busybox", "wget", "-qO-", "web").stdout
    manager.docker(
        "run", "-d", "--name=plain", "--network=edge", "-p=8099:80", "busybox", "sh", "-c", WEB
    )
    manager.docker("stop", "-t=0", "plain")
    manager.docker("run", "--rm", "--network=edge", "busybox", "true")
    manager.docker("start", "plain")
    wait_until("it is found", lambda: lab.inside("w", "web", "timeout 2 wget -qO- plain").stdout)
    all_respond(client, manager.ip, 8099, 1)
    manager.docker("rm", "-f", "plain")
    socket_mount = "--mount=type=bind,src=/var/run/docker.sock,dst=/var/run/docker.sock"
    program = f"--mount=type=bind,src={shutil.which('docker')},dst=/bin/docker"
    lab.service("dash", socket_mount, program, on="m", script="sleep 999")
    lab.wait_running("dash")
    manager.kill()
    manager.start()
    wait_until(
        "the socket works", lambda: "dash" in lab.inside("m", "dash", "docker service ls").stdout
    )
    manager.docker("stack", "rm", *CASES)
    manager.docker("service", "rm", "web")
    for engine in lab.engines.values():
        listing = lambda engine=engine: engine.docker("network", "ls").stdout  # noqa: E731
        wait_until(
            "no engine network is left", lambda listing=listing: ".swarmd-" not in listing(), 60
        )


@pytest.mark.parametrize("limit", [(), ("--label=swarmd.socket=viewer",)], ids=["admin", "viewer"])
def test_traefik_routes_to_another_node_and_follows_scaling(
    lab: Lab, limit: tuple[str, ...]
) -> None:
    require_engine("traefik")
    pair(lab)
    labels = ("traefik.enable=true", "traefik.http.routers.web.rule=Host(`shop`)")
    port = "traefik.http.services.web.loadbalancer.server.port=80"
    lab.service("web", "--network=back", *(f"--label={one}" for one in (*labels, port)), on="w")
    lab.service(
        "traefik",
        *limit,
        *("--network=back", "--publish=80:80", "--cap-drop=ALL", "--cap-add=NET_BIND_SERVICE"),
        "--mount=type=bind,src=/var/run/docker.sock,dst=/var/run/docker.sock,readonly",
        f"--mount=type=bind,src={shutil.which('traefik')},dst=/bin/traefik",
        on="m",
        script="exec /bin/traefik --providers.swarm.exposedbydefault=false "
        "--providers.swarm.refreshseconds=1s --entrypoints.web.address=:80 "
        "--global.checknewversion=false",
    )
    client, address = lab.lan.host("client"), lab.nodes["w"].ip
    all_respond(client, address, 80, 1, "shop")
    lab.manager.docker("service", "scale", "--detach", "web=3")
    all_respond(client, address, 80, 3, "shop")
    [proxy] = lab.wait_running("traefik")
    lab.manager.kill()
    lab.manager.start()
    lab.manager.docker("service", "scale", "--detach", "web=2")
    all_respond(client, address, 80, 2, "shop")
    assert lab.wait_running("traefik")[0]["ID"] == proxy["ID"]


# Keeps connections open as application servers do, and ends without finishing its requests.
KEEP_ALIVE = (
    "echo 'while read -r line; do [ ${#line} -gt 1 ] && continue; usleep 50000; "
    'printf "HTTP/1.1 200 OK\\r\\nContent-Length: 12\\r\\n\\r\\n$HOSTNAME"; done\' > /tmp/serve; '
    "exec nc -ll -p 80 -e sh /tmp/serve"
)


def start_traefik(lab: Lab) -> None:
    """Start Traefik on m as docs/guide/access.md sets it up."""
    lab.service(
        "traefik",
        *("--label=swarmd.socket=viewer", "--network=back", "--publish=80:80"),
        "--mount=type=bind,src=/var/run/docker.sock,dst=/var/run/docker.sock",
        f"--mount=type=bind,src={shutil.which('traefik')},dst=/bin/traefik",
        on="m",
        script="exec /bin/traefik --providers.swarm.exposedbydefault=false "
        "--providers.swarm.refreshseconds=5s --entrypoints.web.address=:80 "
        "--global.checknewversion=false",
    )


def responses_in_an_update(lab: Lab, name: str, *options: str) -> Counter[str]:
    """Update a new service behind Traefik under load. Counts the responses by status or error."""
    labels = (
        "traefik.enable=true",
        f"traefik.http.routers.{name}.rule=Host(`{name}`)",
        f"traefik.http.services.{name}.loadbalancer.server.port=80",
    )
    fixed = ("--network=back", "--replicas=3", "--update-order=start-first")
    health = ("--health-cmd=netstat -ltn | grep -q :80", "--health-interval=1s")
    routed = (f"--label={label}" for label in labels)
    lab.service(name, *fixed, *health, *routed, *options, script=KEEP_ALIVE)
    old = {task["ID"] for task in lab.wait_running(name, 3)}
    client, is_over = lab.lan.host("client"), threading.Event()

    def post() -> str:
        """Traefik sends a failed GET again by itself, but no POST."""
        with closing(HTTPConnection(lab.manager.ip, 80, timeout=30)) as connection:
            try:
                with client.inside():
                    connection.connect()
                connection.request("POST", "/", headers={"Host": name})
                return str(connection.getresponse().status)
            except (OSError, HTTPException) as error:
                return repr(error)

    def load() -> Counter[str]:
        return Counter(post() for _ in takewhile(lambda _: not is_over.is_set(), range(REQUESTS)))

    def is_replaced() -> bool:
        running = {task["ID"] for task in lab.tasks(name) if task["Status"]["State"] == "running"}
        return not running & old

    wait_until("Traefik has the route", lambda: post() == "200", 90, pause=0.5)
    with ThreadPoolExecutor(CLIENTS) as pool:
        loads = [pool.submit(load) for _ in range(CLIENTS)]
        try:
            lab.manager.docker("service", "update", "--detach", "--force", name)
            wait_until("the old tasks have stopped", is_replaced, 180, pause=0.5)
        finally:
            is_over.set()
    return sum((future.result() for future in loads), Counter())


def test_update_behind_traefik_loses_no_request(lab: Lab) -> None:
    require_engine("traefik")
    pair(lab)
    start_traefik(lab)
    responses = responses_in_an_update(lab, "web", "--container-label=swarmd.stop-delay=15s")
    assert responses.keys() == {"200"} and responses.total() > 100, responses


def test_limited_socket_serves_prometheus_and_stays_off_stock_nodes(
    lab: Lab, tmp_path: Path
) -> None:
    require_engine("promtool")
    lab.start_engines("m", "s")
    lab.node("m", manager=True).docker("network", "create", "-d=overlay", "back")
    lab.stock("s")
    mount = "--mount=type=bind,src=/var/run/docker.sock,dst=/run/docker.sock"
    options = ("--label=swarmd.socket=viewer", mount, "--publish=8080:80", "--network=back")
    lab.service("prom", "--mode=global", *options)
    lab.service("astray", *options[:2], on="s")
    [task] = lab.wait_running("prom")
    assert len(lab.tasks("prom")) == 1
    assert "constraints" in wait_until("it waits", lambda: lab.error_of("astray", "pending"), 60)
    host = f"unix:///proc/{task['Status']['ContainerStatus']['PID']}/root/run/docker.sock"
    found = [{"host": host, "role": role} for role in ("nodes", "services", "tasks")]
    config = tmp_path / "prometheus.yml"
    job = {"job_name": "swarm", "dockerswarm_sd_configs": found}
    config.write_text(json.dumps({"scrape_configs": [job]}))
    command = ["promtool", "check", "service-discovery", "--timeout=5s", str(config), "swarm"]
    targets = lab.manager.run(command).stdout
    assert task["ID"] in targets and '"__meta_dockerswarm_node_hostname": "s"' in targets
    assert "__meta_dockerswarm_service_endpoint_port_publish_mode" in targets


def test_stock_leader_keeps_the_limited_socket_off_stock_nodes(lab: Lab) -> None:
    lab.start_engines("s", "m")
    lab.stock("s")
    mount = "--mount=type=bind,src=/var/run/docker.sock,dst=/run/docker.sock"
    options = ("-d", "--no-resolve-image", "--label=swarmd.socket=viewer", mount, "--replicas=3")
    node = lab.node("m", manager=True)
    node.docker("service", "create", "--name=dash", *options, "busybox", "sleep", "999")
    own = node.docker("info", "--format={{.Swarm.NodeID}}").stdout.strip()
    assert {task["NodeID"] for task in lab.wait_running("dash", 3)} == {own}


def test_compose_in_an_attachable_network(lab: Lab, tmp_path: Path) -> None:
    require_engine("docker-compose")
    pair(lab)
    lab.service("web", "--network=back", on="w")
    lab.wait_running("web")
    common = {
        "image": "busybox",
        "stop_grace_period": "0s",
        "command": ["sh", "-c", WEB.replace("$", "$$")],
    }
    model = {
        "services": {
            "app": common | {"networks": ["own", "back"], "ports": ["8088:80"]},
            "db": common | {"networks": ["own"], "hostname": "store"},
        },
        "networks": {"back": {"external": True}, "own": {"driver": "overlay", "attachable": True}},
    }
    (tmp_path / "compose.yml").write_text(json.dumps(model))

    def compose(*words: str) -> str:
        target = ["-H", f"unix://{lab.manager.socket}", "-p", "c", "-f", f"{tmp_path}/compose.yml"]
        return lab.manager.run(["env", "--chdir=/", "docker-compose", *target, *words]).stdout

    compose("up", "--detach", "--wait")
    assert compose("exec", "-T", "app", "wget", "-qO-", "db") == "store\n"
    assert compose("exec", "-T", "app", "wget", "-qO-", "web")
    all_respond(lab.lan.host("w"), lab.manager.ip, 8088, 1)
    before = compose("ps", "-q")
    compose("up", "--detach")
    assert compose("ps", "-q") == before, "nothing is created anew"
    compose("restart")
    assert compose("exec", "-T", "app", "wget", "-qO-", "db") == "store\n"
    compose("down")
    assert "c_own" not in lab.manager.docker("network", "ls").stdout


def test_names_resolve_at_the_first_instruction_on_a_node_new_to_the_network(lab: Lab) -> None:
    pair(lab)
    for number in range(5):
        lab.manager.docker("network", "create", "-d=overlay", "--attachable", f"net{number}")
        lab.service(f"web{number}", f"--network=net{number}", on="w")
    for number in range(5):
        lab.wait_running(f"web{number}")
        fetch = ("busybox", "timeout", "5", "wget", "-qO-", f"web{number}")
        assert lab.manager.docker("run", "--rm", f"--network=net{number}", *fetch).stdout


def test_unusual_combinations_of_networks_and_ports(lab: Lab) -> None:
    pair(lab)
    create, client = ("network", "create", "-d=overlay"), lab.lan.host("client")
    lab.manager.docker(*create, "--subnet=192.168.50.0/29", "--subnet=192.168.51.0/29", "Split_Net")
    lab.manager.docker(*create, "--opt=com.docker.network.driver.mtu=1400", "small")
    lab.manager.docker("network", "create", "-d=bridge", "--scope=swarm", "local")
    ports = {
        8001: ("--publish=8001:80",),
        8002: ("--publish=8002:80", "--network=bridge"),
        8003: ("--publish=8003:80", "--network=local", "--network=back"),
        8004: ("--publish=mode=host,published=8004,target=80", "--network=small", "--network=back"),
        8005: ("--publish=mode=host,published=8005,target=80", "--network=local", "--network=back"),
        8006: ("--publish=mode=host,published=8006,target=80", "--publish=8106:80"),
    }
    for port, options in ports.items():
        lab.service(f"s{port}", *options, on="w")
    lab.service("split", "--network=Split_Net", "--replicas=4", "--publish=8007:80")
    for port in (*ports, 8106):
        all_respond(client, lab.nodes["w"].ip, port, 1)
    for port in (8001, 8002, 8003, 8106):
        all_respond(client, lab.manager.ip, port, 1)
    all_respond(client, lab.manager.ip, 8007, 4)
    script = "for i in 1 2 3 4; do timeout 3 wget -qO- split; done"
    assert len(set(lab.inside("m", "split", script).stdout.split())) == 4
    assert "mtu 1350" in lab.inside("w", "s8004", "ip link").stdout
    assert lab.inside("w", "s8003", "timeout 3 wget -qO- s8004").stdout
    # The successor is prepared while the old task has the host's port.
    lab.manager.docker(
        "service", "update", "--force", "--no-resolve-image", "--update-monitor=1s", "s8004"
    )
    assert len(lab.tasks("s8004")) == 2
    all_respond(client, lab.nodes["w"].ip, 8004, 1)


def failures_during(lab: Lab, action: Callable[[], object]) -> Counter[str]:
    """Send requests to both nodes from before `action` until after it; count the failed ones."""
    client, addresses = lab.lan.host("client"), [lab.nodes[name].ip for name in ("m", "w")]
    results: list[str] = []
    done = False

    def send(address: str) -> None:
        while len(results) < (REQUESTS if done else REQUESTS_MAX):
            results.append(get(client, address, 8080))

    with ThreadPoolExecutor(CLIENTS) as pool:
        sending = [pool.submit(send, addresses[number % 2]) for number in range(CLIENTS)]
        try:
            wait_until("requests flow", lambda: len(results) > 100)
            action()
            after = len(results) + 500
            wait_until("requests still flow", lambda: len(results) > after, 60)
        finally:
            done = True
        for future in sending:
            future.result()
    print(len(results), "requests")
    return Counter(one for one in results if one.startswith("!"))


@pytest.mark.parametrize("event", ["update", "drain", "kill"])
def test_no_request_is_lost(lab: Lab, event: str) -> None:
    pair(lab)
    manager, worker = lab.manager, lab.nodes["w"]
    options = ("--network=back", "--publish=8080:80", "--replicas=4", "--update-monitor=1s")
    lab.service("web", *options, *HEALTH)
    for node in (manager, worker):
        all_respond(lab.lan.host("client"), node.ip, 8080, 4)
    first = {task["ID"] for task in lab.wait_running("web", 4)}

    def update() -> None:
        manager.docker("service", "update", "--force", "--no-resolve-image", "web", timeout=240)

    def drain() -> None:
        manager.docker("node", "update", "--availability=drain", "w")
        wait_until("w is empty", lambda: not lab.engines["w"].docker("ps", "-q").stdout, 120)
        lab.wait_running("web", 4)

    def kill() -> None:
        for node in (worker, manager):
            node.kill()
            node.start()
        lab.wait_running("web", 4)

    assert not failures_during(lab, {"update": update, "drain": drain, "kill": kill}[event])
    kept = first & {task["ID"] for task in lab.wait_running("web", 4)}
    assert len(kept) == {"update": 0, "drain": 2, "kill": 4}[event]


def test_a_service_of_another_version_is_replaced(lab: Lab) -> None:
    node = lab.node("m", manager=True)
    lab.service("web", "--publish=8080:80")
    all_respond(lab.lan.host("client"), node.ip, 8080, 1)
    [task] = lab.wait_running("web")
    node.stop()
    lab.kill_network_service("m")
    wait_until("it has ended", lambda: not lab.network_services("m"))
    code = (
        "from swarmd.dataplane import protocol; protocol.SERVICE_VERSION = 'old'; "
        "from swarmd.dataplane.__main__ import main; main()"
    )
    command = [sys.executable, "-c", code, "--run-dir", str(node.socket.parent)]
    old = lab.lan.host("m").popen(
        command, env=node.environment(), stderr=subprocess.PIPE, text=True
    )
    assert old.stderr is not None and any("is ready" in line for line in old.stderr)
    node.start()
    assert old.wait(30) == 0
    wait_until("another runs", lambda: lab.network_services("m"))
    all_respond(lab.lan.host("client"), node.ip, 8080, 1)
    assert lab.wait_running("web")[0]["ID"] == task["ID"]


@pytest.mark.parametrize("event", ["reboot", "engine", "service", "flush"])
def test_traffic_returns_by_itself(lab: Lab, event: str) -> None:
    pair(lab)
    worker, client = lab.nodes["w"], lab.lan.host("client")
    lab.service("web", "--network=back", "--publish=8080:80", on="w")
    lab.service("user", "--network=back", on="m")
    plain = ("run", "-d", "--name=plain", "--restart=always", "--stop-timeout=0", "--network=back")
    worker.docker(*plain, "busybox", "sh", "-c", WEB)
    lab.wait_running("user")

    def works() -> bool:
        urls = [f"http://{node.ip}:8080" for node in lab.nodes.values()]
        each = "for url in {}; do busybox timeout 1 busybox wget -qO- $url || exit 1; done"
        outside = client.run(["sh", "-c", each.format(" ".join(urls))], check=False)
        return not (
            outside.returncode or lab.inside("m", "user", each.format("web plain")).returncode
        )

    wait_until("traffic flows", works, 90)
    if event == "reboot":
        lab.power_off("w")
        lab.engines["w"].start()
        worker.start()
    elif event == "engine":
        lab.engines["w"].restart()
    elif event == "service":
        lab.kill_network_service("w")
    else:
        lab.lan.host("w").run(["nft", "flush", "ruleset"])
    began = time.monotonic()
    wait_until("traffic returns", works, 90)
    print(f"{event}: traffic returned after {time.monotonic() - began:.1f} s")
    assert time.monotonic() - began < RECOVERY_SECONDS


def test_a_stack_is_deployed_again_at_once_and_leaves_nothing(lab: Lab) -> None:
    pair(lab)

    def made() -> list[str]:
        script = "ip -br link | cut -d' ' -f1; nft -s list ruleset"
        listings = [engine.docker("network", "ls").stdout for engine in lab.engines.values()]
        return listings + [
            lab.lan.host(name).run(["sh", "-c", script]).stdout for name in lab.nodes
        ]

    lab.deploy("routing-mesh")
    assert lab.verdict("routing-mesh") == "PASS"
    lab.manager.docker("stack", "rm", "routing-mesh")
    wait_until("it is gone", lambda: not any(".swarmd-" in x or "18080" in x for x in made()), 60)
    for _ in range(3):
        lab.deploy("two-networks")
        assert lab.verdict("two-networks") == "PASS"
        lab.manager.docker("stack", "rm", "two-networks")
    wait_until("no engine network is left", lambda: not any(".swarmd-" in x for x in made()), 60)
    device = re.compile(r"^sw....v[0-9]+", re.MULTILINE)
    wait_until("only ingress is left", lambda: not any(map(device.search, made())), 30)
