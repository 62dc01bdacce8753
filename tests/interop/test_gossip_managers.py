"""Managers on their own hosts gossip with each other, or report why they cannot."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator

import pytest

from tests.harness.lab.engines import require_netns
from tests.harness.lab.lan import Lan, wait_until
from tests.harness.lab.swarmds import Swarmd

pytestmark = [pytest.mark.netns, pytest.mark.timeout(200)]

HOLD_PORT = """
import socket, sys
holder = socket.create_server(("", 7946))
print(flush=True)
sys.stdin.read()
"""


@pytest.fixture
def lan() -> Iterator[Lan]:
    require_netns()
    with Lan() as made:
        yield made


def peers(manager: Swarmd) -> dict[str, str]:
    """Return host names and states in the gossip cluster; none before the network service runs."""
    shown = manager.ctl("network", "peers", "--format", "{{.Hostname}}={{.State}}", check=False)
    return dict(line.split("=") for line in shown.stdout.split())


def warnings(manager: Swarmd) -> str:
    return manager.ctl("info", "--format", "{{json .Warnings}}").stdout


def test_managers_find_each_other_and_announce_their_leave(lan: Lan) -> None:
    with Swarmd("m1", lan=lan) as one, Swarmd("m2", lan=lan) as two:
        one.ctl("init", "--advertise-addr", one.ip)
        two.ctl("join", "--token", one.token("manager"), f"{one.ip}:2377")
        alive = {"m1": "alive", "m2": "alive"}
        for manager in (one, two):
            wait_until("both are in the gossip", lambda at=manager: peers(at) == alive, 30)
        two.stop()
        wait_until("the other one left", lambda: peers(one) == alive | {"m2": "left"}, 5)
        assert "key" not in one.log


def test_a_taken_port_is_left_alone_and_told_of(lan: Lan) -> None:
    with Swarmd("m1", lan=lan) as manager:
        assert manager.host is not None
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        other = manager.host.popen([sys.executable, "-c", HOLD_PORT], **pipes)
        assert other.stdout is not None and other.stdin is not None
        other.stdout.readline()
        manager.ctl("init", "--advertise-addr", manager.ip)
        assert "gossip" not in warnings(manager), "no overlay network is used"
        manager.ctl("network", "create", "-d", "overlay", "back")
        wait_until("info warns", lambda: "port 7946 is used" in warnings(manager), 20)
        refused = manager.ctl("network", "peers", check=False)
        assert "port 7946 is used by another program" in refused.stderr
        other.stdin.close()
        wait_until("it takes part", lambda: "gossip" not in warnings(manager), 20)
        assert peers(manager) == {"m1": "alive"}


def test_gossip_can_be_switched_off(lan: Lan) -> None:
    with Swarmd("m1", lan=lan, args=("--engine", "none", "--gossip-listen", "none")) as manager:
        manager.ctl("init", "--advertise-addr", manager.ip)
        manager.ctl("network", "create", "-d", "overlay", "back")
        wait_until("info warns", lambda: "No manager takes part" in warnings(manager), 20)
