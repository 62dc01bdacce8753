"""Dashboards for stock engines work: metrics have the same names, labels and types."""

from __future__ import annotations

import re
import urllib.request

import pytest

from tests.harness.lab.engines import Engine, Lan, require_engine, wait_until
from tests.harness.lab.quorum import Node, init, join
from tests.harness.lab.swarmds import Swarmd

pytestmark = [pytest.mark.engine, pytest.mark.timeout(200)]

PORT = 9323
# Metrics without a counterpart in swarmd: locks and reads of the store.
ABSENT = {
    "swarm_store_lookup_latency_seconds",
    "swarm_store_memory_store_lock_duration_seconds",
    "swarm_store_read_tx_latency_seconds",
    "process_virtual_memory_max_bytes",
}


def page(at: Node) -> str:
    """Return the metrics page of a daemon."""
    assert at.host is not None
    with at.host.inside(), urllib.request.urlopen(f"http://{at.ip}:{PORT}/metrics") as found:
        text: str = found.read().decode()
        return text


def kinds(text: str) -> dict[str, str]:
    """Return name -> type for the metrics of swarm mode and of the process."""
    return dict(re.findall(r"^# TYPE ((?:swarm|process)_\S+) (\S+)$", text, re.M))


def series(text: str) -> set[str]:
    """Return names with labels, without ids, bucket limits ("1" or "1.0") and values."""
    found = re.findall(r"^(swarm_\S+) ", text, re.M)
    return {re.sub(r'(_id|le)="[^"]+"', r"\1", one) for one in found}


def test_metrics_are_those_of_a_stock_engine() -> None:
    require_engine()
    stock_args = ("--bridge=none", "--iptables=false", "--experimental")
    with (
        Lan() as lan,
        Engine("e1", lan=lan, args=(*stock_args, f"--metrics-addr=0.0.0.0:{PORT}")) as stock,
        Swarmd("m1", lan=lan, args=("--engine=none", f"--metrics-addr=0.0.0.0:{PORT}")) as ours,
    ):
        init(stock)
        join(ours, stock, "manager")
        wait_until("both are ready", lambda: 'nodes{state="ready"} 2' in page(ours), 60)
        theirs, own = page(stock), page(ours)
        wanted = {name: kind for name, kind in kinds(theirs).items() if name not in ABSENT}
        assert {name: kind for name, kind in kinds(own).items() if name in wanted} == wanted
        missing = {one for one in series(theirs) - series(own) if not one.startswith(tuple(ABSENT))}
        assert missing == set()
        for line in ("swarm_node_manager 1", "swarm_manager_leader 0"):
            assert f"\n{line}" in own
        networks = r"^swarm_manager_networks_total \d+"
        assert re.findall(networks, own, re.M) == re.findall(networks, theirs, re.M)
        assert "_created" not in own
