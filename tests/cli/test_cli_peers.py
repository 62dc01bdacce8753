"""`network peers`, which docker does not have."""

from __future__ import annotations

from tests.cli.conftest import Run
from tests.harness.fakes.fakedaemon import FakeDaemon, Reply

PEERS = [
    {"Hostname": "w10", "Addr": "10.0.0.10", "State": "alive", "Networks": ["n1", "n2"]},
    {"Hostname": "w2", "Addr": "10.0.0.2", "State": "suspect", "Networks": []},
]


def test_all_nodes(run: Run, daemon: FakeDaemon) -> None:
    daemon.on("GET", "/swarmd/gossip", PEERS)
    assert run("network", "peers").out == (
        "HOSTNAME   ADDRESS     STATE     NETWORKS\n"
        "w2         10.0.0.2    suspect   0\n"
        "w10        10.0.0.10   alive     2\n"
    )


def test_the_nodes_on_a_network(run: Run, daemon: FakeDaemon) -> None:
    daemon.on("GET", "/swarmd/gossip", PEERS)
    daemon.on("GET", "/networks/back", {"Id": "n2", "Name": "back"})
    assert run("network", "peers", "--format", "{{.Hostname}}", "back").out == "w10\n"


def test_a_stock_engine_has_another_way(run: Run, daemon: FakeDaemon) -> None:
    daemon.on("GET", "/swarmd/gossip", Reply.error(404, "page not found"))
    ran = run("network", "peers")
    assert (ran.exit, "network inspect --verbose" in ran.err) == (1, True)
