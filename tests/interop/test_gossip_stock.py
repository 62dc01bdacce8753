"""Overlay networks between stock workers, with swarmd as the only manager."""

from __future__ import annotations

import json
import re
import subprocess
from collections.abc import Iterator

import pytest

from tests.harness.lab.engines import Engine, Lan, import_busybox, wait_until
from tests.harness.lab.quorum import join
from tests.harness.lab.swarmds import Swarmd
from tests.interop.test_gossip_managers import peers

pytestmark = [pytest.mark.engine, pytest.mark.timeout(400)]

BOX = "/bin/busybox"
WAIT = (BOX, "sh", "-c", f"trap 'exit 0' TERM; while :; do {BOX} sleep 0.2; done")
# Keys are replaced every few seconds instead of every 12 hours.
HASTY = (
    "from swarmd.__main__ import main\n"
    "from swarmd.cluster.controllers import keymanager\n"
    "keymanager.ROTATION_SECONDS = 8.0\n"
    "main()"
)


@pytest.fixture
def workers(lan: Lan) -> Iterator[tuple[Engine, Engine]]:
    with (
        Engine("e1", lan=lan, args=("--iptables=false",)) as one,
        Engine("e2", lan=lan, args=("--iptables=false",)) as two,
    ):
        for engine in (one, two):
            import_busybox(engine)
        yield one, two


def begin(manager: Swarmd, *workers: Engine) -> None:
    """Start a swarm with an attachable overlay network."""
    manager.ctl("init", "--advertise-addr", manager.ip)
    for engine in workers:
        engine.docker("swarm", "join", "--token", manager.token(), f"{manager.ip}:2377")
    manager.ctl("network", "create", "-d", "overlay", "--attachable", "back")


def reaches(engine: Engine, container: str, target: str) -> bool:
    """Whether one packet is answered."""
    ping = ("exec", container, BOX, "ping", "-c", "1", "-W", "1", target)
    return engine.docker(*ping, check=False).returncode == 0


def pinging(
    engine: Engine, container: str, ip: str, seconds: int, pause: float = 0.2
) -> subprocess.Popen[str]:
    """Send packets to `ip` for some time. `lost` waits for the end."""
    script = f"{BOX} ping -i {pause} -w {seconds} {ip} | {BOX} tail -2"
    command = ["docker", "-H", f"unix://{engine.socket}", "exec", container]
    return engine.host.popen([*command, BOX, "sh", "-c", script], stdout=-1, text=True)


def lost(ping: subprocess.Popen[str]) -> int:
    """Return how many packets were lost. The percentage that ping shows is rounded."""
    out, _ = ping.communicate(timeout=120)
    print(out)
    sent, received = map(int, re.findall(r"(\d+) packets", out))
    assert received
    return sent - received


def address(engine: Engine, container: str) -> str:
    found = json.loads(engine.docker("inspect", container).stdout)
    return str(found[0]["NetworkSettings"]["Networks"]["back"]["IPAddress"])


def test_containers_and_services_reach_each_other(lan: Lan, workers: tuple[Engine, Engine]) -> None:
    one, two = workers
    with Swarmd("m1", lan=lan) as manager:
        begin(manager, one)
        # Not a virtual address, because that needs IPVS, which some kernels lack.
        create = ("service", "create", "--no-resolve-image", "--name", "web", "--mode", "global")
        options = ("--network", "back", "--endpoint-mode", "dnsrr")
        manager.docker(*create, *options, "box:latest", *WAIT)
        join(two, manager, "worker")
        # If an engine did not know the new worker in time, its task would wait for 30 s.
        wait_until("the new worker runs its task", lambda: two.docker("ps", "-q").stdout, 20)
        for engine, name in ((one, "c1"), (two, "c2")):
            engine.docker("run", "-d", "--name", name, "--network", "back", "box:latest", *WAIT)
        for engine, name, other, peer in ((one, "c1", two, "c2"), (two, "c2", one, "c1")):
            wait_until(
                f"{name} reaches {peer} by address",
                lambda e=engine, n=name, a=address(other, peer): reaches(e, n, a),
                10,
            )
            for target in (peer, "web", "tasks.web"):
                assert reaches(engine, name, target), "by name"
        found = one.docker("exec", "c1", BOX, "nslookup", "tasks.web", check=False).stdout
        assert found.count("Name:\ttasks.web") == 2, found
        shown = manager.ctl("network", "peers", "--format", "{{.Hostname}}", "back").stdout
        assert shown.split() == ["e1", "e2"]


def test_restarts_and_new_keys_lose_no_packet(lan: Lan, workers: tuple[Engine, Engine]) -> None:
    one, two = workers
    args = ("--engine", "none", "--log-level", "debug")
    with Swarmd("m1", lan=lan, program=("-c", HASTY), args=args) as manager:
        begin(manager, one, two)
        for engine, name in ((one, "c1"), (two, "c2")):
            engine.docker("run", "-d", "--name", name, "--network", "back", "box:latest", *WAIT)
        wait_until("they reach each other", lambda: reaches(one, "c1", "c2"), 10)
        ping = pinging(one, "c1", address(two, "c2"), 30)
        manager.restart()
        assert lost(ping) == 0
        assert reaches(one, "c1", "c2"), "by name"
        two.docker("run", "-d", "--name", "c3", "--network", "back", "box:latest", *WAIT)
        wait_until("a new container is found", lambda: reaches(one, "c1", "c3"), 10)
        alive = {"e1": "alive", "e2": "alive", "m1": "alive"}
        wait_until("the manager is back in the gossip", lambda: peers(manager) == alive, 10)
        assert manager.log.count("network keys are due") >= 2
        assert "No installed keys" not in one.log + two.log


def test_a_worker_that_was_cut_off_in_a_mixed_swarm(
    lan: Lan, workers: tuple[Engine, Engine]
) -> None:
    one, two = workers
    stock = Engine("e0", lan=lan, args=("--iptables=false",))
    with stock, Swarmd("m1", lan=lan) as manager:
        stock.docker("swarm", "init", "--advertise-addr", stock.ip)
        join(manager, stock, "manager")
        join(one, manager, "worker")  # each one enters the gossip through another manager
        join(two, stock, "worker")
        manager.ctl("network", "create", "-d", "overlay", "--attachable", "back")
        for engine, name in ((one, "c1"), (two, "c2")):
            engine.docker("run", "-d", "--name", name, "--network", "back", "box:latest", *WAIT)
        wait_until("they reach each other", lambda: reaches(one, "c1", "c2"), 10)
        two.host.unplug()
        wait_until("it is forgotten", lambda: "e2" not in peers(manager), 90)
        two.host.plug()
        wait_until("they reach each other again", lambda: reaches(one, "c1", "c2"), 60)
