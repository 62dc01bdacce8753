"""Replacing all network keys among swarmd nodes and Docker Engines, with real containers."""

from __future__ import annotations

import time
from collections.abc import Iterator

import pytest

from tests.harness.lab.engines import require_engine, wait_until
from tests.harness.lab.intruder import Intruder, addresses_of, no_packet_lost, saved_config
from tests.harness.lab.overlay import PROGRAMS, Lab
from tests.harness.lab.swarmds import Swarmd

pytestmark = [pytest.mark.engine, pytest.mark.timeout(400)]
HOSTS = ("m", "w", "s")


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    """Run the manager m, the worker w and the Docker Engine s, with `web` on each of them."""
    require_engine(*PROGRAMS)
    with Lab() as made:
        made.start_engines(*HOSTS, "x")
        made.node("m", manager=True)
        made.node("w")
        made.stock("s")
        made.manager.docker("network", "create", "--driver=overlay", "--attachable", "back")
        names = ("--hostname={{.Node.Hostname}}-task", "--network=back")
        made.service("web", "--mode=global", "--publish=8080:80", *names)
        made.wait_running("web", 3)
        wait_connected(made)
        yield made


def wait_connected(lab: Lab) -> None:
    script = " && ".join(f"timeout 3 wget -qO- {host}-task" for host in HOSTS)
    for host in HOSTS:
        wait_until(
            f"{host} reaches all", lambda h=host: not lab.inside(h, "web", script).returncode, 120
        )


def wait_new_name_spreads(lab: Lab, name: str) -> None:
    """Start a container on w and on s, so that each can only know the other's by fresh gossip."""
    for host in ("w", "s"):
        options = ("--detach", "--network=back", f"--name={name}-{host}")
        lab.nodes[host].docker("run", *options, "busybox", "sleep", "600")
    wait_until("w hears s", lambda: addresses_of(lab, "w", "web", f"{name}-s"), 90)
    wait_until("s hears w", lambda: addresses_of(lab, "s", "web", f"{name}-w"), 90)


def test_a_removed_node_is_not_believed_after_25_seconds_and_no_packet_is_lost(lab: Lab) -> None:
    intruder = Intruder(lab, "x")
    address = intruder.pose_as("web", "back", "example.com", 5000)
    wait_until("s believes it", lambda: address in addresses_of(lab, "s", "web", "tasks.web"))
    assert all(map(intruder.is_heard_by, HOSTS))
    with no_packet_lost(lab, "w", "web", "s-task", seconds=40):
        lab.manager.docker("node", "rm", "--force", "x")
        time.sleep(25)
        believed = [
            host for host in HOSTS if address in addresses_of(lab, host, "web", "tasks.web")
        ]
        assert (believed, list(filter(intruder.is_heard_by, HOSTS))) == ([], [])
    old, new = intruder.config, saved_config(lab, "w")
    assert not {*old.gossip_keys, *old.ipsec_keys} & {*new.gossip_keys, *new.ipsec_keys}
    wait_new_name_spreads(lab, "after-removal")


def test_nodes_that_were_away_come_back_after_a_change_of_leader(lab: Lab) -> None:
    before = saved_config(lab, "m").gossip_keys
    for host in ("w", "s"):
        lab.lan.host(host).unplug()
    manager = lab.manager
    assert isinstance(manager, Swarmd)
    manager.ctl("network", "rotate-keys", "--detach")
    wait_until("the first step is taken", lambda: saved_config(lab, "m").gossip_keys != before)
    manager.restart()
    wait_until("it leads again", lambda: not manager.docker("node", "ls", check=False).returncode)
    wait_until("it ends", lambda: not lab.get("/swarmd/network/rotation")["StepsLeft"], 90)
    wait_until("all are new", lambda: set(before).isdisjoint(saved_config(lab, "m").gossip_keys))
    for host in ("w", "s"):
        lab.lan.host(host).plug()
    wait_until("all are back", lambda: set(manager.node_states().values()) == {"Ready"}, 150)
    wait_until("all gossip", lambda: len(lab.get("/swarmd/gossip")) == len(HOSTS), 120)
    lab.wait_running("web", 3)
    wait_connected(lab)
    wait_new_name_spreads(lab, "after-absence")
    assert "Failed to update datapath keys" not in lab.engines["s"].log
    assert "All network keys were replaced" in manager.ctl("network", "rotate-keys").stdout
    assert "network-keys-rotate" in manager.ctl("audit").stdout
    wait_new_name_spreads(lab, "after-request")
