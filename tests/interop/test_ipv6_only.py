"""Hosts without an IPv4 address on their network: `init` without options, and joins."""

from __future__ import annotations

import pytest

from tests.harness.lab.engines import require_netns
from tests.harness.lab.lan import Host, Lan, wait_until
from tests.harness.lab.swarmds import Swarmd

pytestmark = [pytest.mark.netns, pytest.mark.timeout(200)]


def only_ipv6(host: Host, ip: str) -> None:
    """Replace the address of a host with an IPv6 address."""
    host.run(["ip", "addr", "add", f"{ip}/64", "dev", "eth0", "nodad"])
    host.drop_ip(host.ip)
    host.ip = ip


def test_a_swarm_of_hosts_with_nothing_but_ipv6() -> None:
    require_netns()
    with Lan() as lan:
        for number, name in enumerate(("m1", "m2", "w1"), 1):
            only_ipv6(lan.host(name), f"fd00:77::{number}")
        with (
            Swarmd("m1", lan=lan) as first,
            Swarmd("m2", lan=lan) as second,
            Swarmd("w1", lan=lan) as worker,
        ):
            said = first.ctl("init").stdout
            assert "[fd00:77::1]:2377" in said
            second.ctl("join", "--token", first.token("manager"), "[fd00:77::1]:2377")
            worker.ctl("join", "--token", first.token(), "[fd00:77::2]:2377")
            everybody = dict.fromkeys(("m1", "m2", "w1"), "Ready")
            for at in (first, second):
                wait_until("all are ready", lambda at=at: at.node_states() == everybody, 60)
            peers = ("network", "peers", "--format", "{{.Hostname}}={{.State}}")
            wait_until(
                "the managers gossip",
                lambda: second.ctl(*peers, check=False).stdout.split() == ["m1=alive", "m2=alive"],
                30,
            )
