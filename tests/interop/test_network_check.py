"""`swarmctl network check` names each fault that is made in a real swarm, and no other."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from tests.harness.lab.engines import require_engine, wait_until
from tests.harness.lab.overlay import PROGRAMS, Lab

pytestmark = [pytest.mark.engine, pytest.mark.timeout(400)]

METRICS = "127.0.0.1:9323"  # in the manager's own namespace


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    """Return a manager m, a worker w and a stock worker s, each with a task in the network back."""
    require_engine(*PROGRAMS)
    with Lab() as made:
        made.start_engines("m", "w", "s")
        made.node("m", manager=True, args=("--metrics-addr", METRICS))
        made.node("w")
        made.stock("s")
        # An engine that joins two networks at the same moment may wait 30 s for one of them.
        wait_until(
            "the stock engine is in the ingress network",
            lambda: "records of 3" in made.manager.ctl("network", "check", check=False).stdout,
            90,
        )
        made.manager.docker("network", "create", "-d", "overlay", "back")
        made.service("web", "--network=back", "--mode=global", "--endpoint-mode=dnsrr")
        made.wait_running("web", 3)
        yield made


@pytest.fixture(autouse=True)
def healthy(lab: Lab) -> None:
    lab.wait_running("web", 3)
    wait_until("no fault is left", lambda: not faults(lab, "m"), 90)


def faults(lab: Lab, node: str, *network: str) -> list[str]:
    """Return the faults that a node finds, each as "NETWORK: TEXT"."""
    done = lab.nodes[node].ctl("network", "check", "--format=json", *network, check=False)
    findings = [json.loads(line) for line in done.stdout.splitlines()]
    found = [f"{one['Network']}: {one['Text']}" for one in findings if one["Level"] == "fault"]
    assert findings and done.returncode == bool(found), done.stderr
    print(node, *found, sep="\n  ")
    return found


def matches(found: list[str], *patterns: str) -> bool:
    return len(found) == len(patterns) and all(map(re.search, patterns, found))


@contextmanager
def dropping(lab: Lab, host: str, match: str) -> Iterator[None]:
    """Drop the packets that arrive at a host and fit an nftables expression."""
    chain = f"chain c {{ type filter hook prerouting priority -500; {match} drop; }}"
    lab.lan.host(host).run(["nft", f"table ip fault {{ {chain}; }}"])
    try:
        yield
    finally:
        lab.lan.host(host).run(["nft", "delete table ip fault"])


def test_a_healthy_swarm(lab: Lab) -> None:
    shown = lab.manager.ctl("network", "check").stdout
    print(shown)
    assert "ok      port 7946 is open for TCP and UDP to 2 nodes" in shown
    assert "network back: packets of 1450 bytes pass port 4789/udp to 2 nodes" in shown
    assert "network ingress: packets of 1450 bytes pass port 4789/udp to 2 nodes" in shown
    assert not faults(lab, "w", "back")
    for node in ("m", "w"):
        done = lab.nodes[node].ctl("network", "check", "nonesuch", check=False)
        assert done.returncode == 1 and "network nonesuch not found" in done.stderr


def test_metrics(lab: Lab) -> None:
    assert lab.inside("m", "web", "nslookup -type=a tasks.web").stdout.count("Name:") == 3
    lab.inside("m", "web", "nslookup -type=a example.com")
    page = lab.lan.host("m").run(["busybox", "wget", "-qO-", f"http://{METRICS}/metrics"]).stdout
    lines = [line.rsplit(" ", 1) for line in page.splitlines() if not line.startswith("#")]
    values = {name: float(value) for name, value in lines}
    assert len(values) == len(lines)
    assert values["swarmd_network_up"] == 1
    assert values['swarmd_gossip_members{state="alive"}'] == 3
    assert values['swarmd_network_dns_queries_total{result="local"}'] >= 1
    assert values['swarmd_network_dns_errors_total{reason="upstream"}'] >= 1
    assert values['swarmd_network_rules_applied_total{program="nft"}'] >= 1
    assert values["swarmd_network_process_resident_memory_bytes"] > 0


def test_closed_ports(lab: Lab) -> None:
    with dropping(lab, "w", "tcp dport 7946"), dropping(lab, "s", "udp dport { 7946, 4789 }"):
        assert matches(
            sorted(faults(lab, "m", "back")),
            r"^: s \(.*\) does not respond on port 7946/udp,",
            r"^: w \(.*\) does not respond on port 7946/tcp,",
            r"^back: no packet comes back from s \(.*allow 4789/udp",
        )
        assert any(re.search("reach this one .* 7946/tcp", one) for one in faults(lab, "w"))


def test_a_small_mtu(lab: Lab) -> None:
    with dropping(lab, "w", "ip length > 1400"):
        assert matches(faults(lab, "m", "back"), r"MTU on the way to w .* lost.*mtu=1400`")
    link = ["ip", "link", "set", "eth0", "mtu"]
    lab.lan.host("m").run([*link, "1460"])
    try:
        assert matches(faults(lab, "m", "back"), "mtu=1460`", "mtu=1460`")
    finally:
        lab.lan.host("m").run([*link, "1500"])


def test_missing_records_and_names(lab: Lab) -> None:
    with dropping(lab, "m", "meta l4proto { 6, 17 } th dport 7946"):
        lab.service("late", "--network=back", "--endpoint-mode=dnsrr", on="w")
        lab.service("stuck", "--network=back", on="nowhere")
        lab.wait_running("late")
        found = "\n".join(faults(lab, "m", "back"))
    lab.manager.docker("service", "rm", "late", "stuck")
    assert re.search(r"no records have come from w \(.*\) for its tasks of late", found)
    assert "the name late does not resolve here" in found
    assert "the name stuck does not resolve, since the service has no running task" in found


def test_join_names_a_closed_port(lab: Lab) -> None:
    worker = lab.nodes["w"]
    token = lab.manager.docker("swarm", "join-token", "-q", "worker").stdout.strip()
    worker.docker("swarm", "leave")
    lab.remove_node("w")
    with dropping(lab, "w", "udp dport 4789"):
        shown = worker.ctl("join", "--token", token, f"{lab.manager.ip}:2377").stderr
    [warning] = (line for line in shown.splitlines() if line.startswith("WARNING"))
    assert "allow 4789/udp between all nodes" in warning
