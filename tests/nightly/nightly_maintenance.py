"""Drains and rebalances with real containers: under load, beside a stock swarm, and mixed with one.

Run with `-s` to see the figures.
"""

from __future__ import annotations

import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import count, pairwise

import pytest

from tests.harness.lab.engines import require_engine, wait_until
from tests.harness.lab.overlay import PROGRAMS, WEB, Lab
from tests.harness.lab.swarmds import Swarmd
from tests.nightly.nightly_overlay import HEALTH, all_respond, get

pytestmark = [pytest.mark.engine, pytest.mark.timeout(900)]

HOSTS = ("a", "b", "c")
REQUESTS = 10_000
CLIENTS = 3
PAUSE_SECONDS = 0.01
START_FIRST = ("--update-order=start-first", *HEALTH, "--health-start-period=60s")
SLOW_WEB = f"sleep 2; {WEB}"


@pytest.fixture
def lab() -> Iterator[Lab]:
    require_engine(*PROGRAMS)
    with Lab() as made:
        yield made


def spread(lab: Lab, service: str, replicas: int) -> dict[str, int]:
    names = {node["ID"]: node["Description"]["Hostname"] for node in lab.get("/nodes")}
    return Counter(names[task["NodeID"]] for task in lab.wait_running(service, replicas))


@contextmanager
def repeating(step: Callable[[int], None], threads: int = 1) -> Iterator[None]:
    """Call `step` with 0, 1, 2, ... until the block ends."""
    stop, numbers = threading.Event(), count()

    def repeat() -> None:
        while not stop.wait(PAUSE_SECONDS):
            step(next(numbers))

    with ThreadPoolExecutor(threads) as pool:
        running = [pool.submit(repeat) for _ in range(threads)]
        try:
            yield
        finally:
            stop.set()
        for each in running:
            each.result()


def reboot(lab: Lab, node: Swarmd) -> None:
    """Restart swarmd, its network service and the engine of a host."""
    node.stop()
    if lab.network_services(node.name):
        lab.kill_network_service(node.name)
    lab.engines[node.name].restart()
    node.start()


def test_no_request_fails_while_each_node_is_drained_restarted_and_rebalanced(lab: Lab) -> None:
    lab.start_engines(*HOSTS)
    nodes = [lab.node(name, manager=True) for name in HOSTS]
    services = {"web": (8080, 6), "solo": (8081, 1), "plain": (8082, 3)}
    for name, (port, replicas) in services.items():
        order = HEALTH if name == "plain" else START_FIRST
        lab.service(name, f"--publish={port}:80", f"--replicas={replicas}", *order)
    lab.service("agent", "--mode=global", script="sleep 9999")
    client = lab.lan.host("client")

    def wait_for_mesh(node: Swarmd) -> None:
        for port, replicas in services.values():
            all_respond(client, node.ip, port, replicas)

    for node in nodes:
        wait_for_mesh(node)
    # As behind a load balancer, no request goes to a host while it restarts.
    entries, in_use = list(nodes), [threading.Lock() for _ in nodes]
    sent: list[str] = []
    failed: list[tuple[str, str, int, str]] = []
    phase = ["start"]

    def request(number: int) -> None:
        node, port = nodes[number % 3], 8080 + number // 3 % 3
        with in_use[number % 3]:
            if node in entries:
                sent.append(body := get(client, node.ip, port))
                if body.startswith("!"):
                    failed.append((phase[0], node.name, port, body))

    with repeating(request, CLIENTS):
        for at, node in enumerate(nodes):
            other = nodes[at - 1]
            phase[0] = f"drain {node.name}"
            print(other.ctl("node", "drain", node.name, timeout=300).stdout)
            assert lab.engines[node.name].docker("ps", "-q").stdout == ""
            phase[0] = f"restart {node.name}"
            with in_use[at]:
                entries.remove(node)
            reboot(lab, node)
            wait_for_mesh(node)
            entries.append(node)
            wait_until("it is ready", lambda o=other: set(o.node_states().values()) == {"Ready"})
            other.ctl("node", "update", "--availability=active", node.name)
            phase[0] = f"rebalance {node.name}"
            print(other.ctl("service", "rebalance", timeout=300).stdout)
            assert spread(lab, "web", 6) == dict.fromkeys(HOSTS, 2)
            assert spread(lab, "plain", 3) == dict.fromkeys(HOSTS, 1)
        print(f"{len(sent)} requests during the maintenance")
        wait_until("enough requests", lambda: len(sent) >= REQUESTS, 300)
    print(f"{len(failed)} of {len(sent)} requests failed")
    assert failed == []


@pytest.mark.parametrize("kind", ["stock", "swarmd"])
def test_the_gap_of_a_plain_drain(lab: Lab, kind: str) -> None:
    """A stock engine's mesh needs IPVS, so both kinds are asked at host-mode ports of all nodes."""
    lab.start_engines(*HOSTS)
    add = lab.stock if kind == "stock" else lab.node
    nodes = [add(name, manager=name == "a") for name in HOSTS]
    lab.service(
        "solo", "--publish=mode=host,published=8080,target=80", *START_FIRST, script=SLOW_WEB
    )
    lab.wait_running("solo")
    client = lab.lan.host("client")
    probes: list[tuple[float, bool]] = []

    def probe(number: int) -> None:
        up = any(not get(client, node.ip, 8080).startswith("!") for node in nodes)
        probes.append((time.monotonic(), up))

    def has_stopped(id: str) -> bool:
        return bool(lab.get(f"/tasks/{id}")["Status"]["State"] != "running")

    with repeating(probe):
        for _ in HOSTS:
            [task] = lab.wait_running("solo")
            lab.manager.docker("node", "update", "--availability=drain", task["NodeID"])
            wait_until("the old task has stopped", lambda t=task: has_stopped(t["ID"]), 90)
            lab.wait_running("solo")
            lab.manager.docker("node", "update", "--availability=active", task["NodeID"])
    gap = sum(end - start for (start, _), (end, up) in pairwise(probes) if not up)
    print(f"{kind}: no node responded for {gap / len(HOSTS):.1f} s per drain")
    assert (gap > 0) == (kind == "stock")


def test_a_stock_worker_is_drained_and_rebalanced_and_a_blocked_task_is_named(lab: Lab) -> None:
    lab.start_engines("m", "s")
    manager = lab.node("m", manager=True)
    lab.stock("s")
    lab.service("first", "--replicas=2", *START_FIRST)
    lab.service("plain", "--replicas=2")
    lab.service("pinned", on="s")
    assert spread(lab, "first", 2) == spread(lab, "plain", 2) == {"m": 1, "s": 1}
    lab.wait_running("pinned")
    manager.ctl("node", "drain", "--detach", "s")
    wait_until("only it is left", lambda: lab.get("/swarmd/drains")["Drains"][0]["Left"] == 1, 90)
    assert spread(lab, "pinned", 1) == {"s": 1}
    ended = manager.ctl("node", "drain", "--timeout=3s", "s", check=False)
    print(ended.stdout, ended.stderr)
    assert ended.returncode == 1
    assert "pinned.1: no suitable node" in ended.stderr
    assert lab.engines["s"].docker("ps", "-q").stdout == ""
    manager.ctl("node", "update", "--availability=active", "s")
    lab.wait_running("pinned")
    assert "2 tasks would move" in manager.ctl("service", "rebalance", "--dry-run").stdout
    assert "2 tasks moved" in manager.ctl("service", "rebalance", timeout=120).stdout
    assert spread(lab, "first", 2) == spread(lab, "plain", 2) == {"m": 1, "s": 1}


def test_a_stock_leader_that_takes_over_a_drain_stops_nothing(lab: Lab) -> None:
    lab.start_engines("m", "s", "t")
    manager = lab.node("m", manager=True)
    lab.service("pinned", *START_FIRST, on="m")
    [task] = lab.wait_running("pinned")
    stock = [lab.stock(name, manager=True) for name in ("s", "t")]
    manager.ctl("node", "drain", "--detach", "m")
    manager.kill()

    def stock_leads() -> bool:
        listing = ("node", "ls", "--format={{.Hostname}}={{.ManagerStatus}}")
        text = stock[0].docker(*listing, check=False).stdout
        return "=Leader" in text and "m=Leader" not in text

    wait_until("a Docker Engine leads", stock_leads, 90)
    manager.start()
    wait_until("info says so", lambda: "rebalancing" in str(lab.get("/info")["Warnings"]), 60)
    assert "no task moves" in lab.get("/swarmd/drains")["Warnings"][0]
    for command in (("node", "drain", "s"), ("service", "rebalance")):
        assert "is a Docker Engine" in manager.ctl(*command, check=False).stderr
    assert [each["ID"] for each in lab.wait_running("pinned")] == [task["ID"]]
    assert lab.get("/nodes/m")["Spec"]["Availability"] == "pause"
