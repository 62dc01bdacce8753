"""Real engines and swarmd: cases that take a minute each and whose rules other tests show, too."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from tests.harness.lab.engines import Engine, Lan, wait_until
from tests.harness.lab.quorum import join, wait_leader, wait_listed
from tests.harness.lab.swarmds import Swarmd
from tests.interop.test_gossip_stock import (
    WAIT,
    address,
    begin,
    lost,
    pinging,
    reaches,
    workers,  # noqa: F401
)
from tests.interop.test_root_rotation import join as join_by_docker
from tests.interop.test_root_rotation import roots_on_disk, trusted, wait_ready

pytestmark = [pytest.mark.engine, pytest.mark.timeout(400)]


def test_changes_of_leader_lose_no_packet(
    lan: Lan,
    workers: tuple[Engine, Engine],  # noqa: F811
) -> None:
    """The leader is killed, then its successor is stopped, while containers send packets."""
    one, two = workers
    managers = {name: Swarmd(name, lan=lan) for name in ("m1", "m2", "m3")}
    m1, m2, m3 = managers.values()
    with m1, m2, m3:
        begin(m1, one, two)
        join(m2, m1, "manager")
        join(m3, m1, "manager")
        for engine, name in ((one, "c1"), (two, "c2")):
            engine.docker("run", "-d", "--name", name, "--network", "back", "box:latest", *WAIT)
        wait_until("they reach each other", lambda: reaches(one, "c1", "c2"), 10)
        ping = pinging(one, "c1", address(two, "c2"), 60, pause=0.02)
        m1.kill()
        second = wait_leader(m2, "m2", "m3")
        m1.start()
        wait_listed(m1, m1="Ready Reachable", e1="Ready", e2="Ready")
        managers[second].restart()
        wait_leader(m1, *managers.keys() - {second})
        assert ping.poll() is None, "the packets were sent all the time"
        assert lost(ping) == 0
        assert reaches(one, "c1", "c2"), "by name"


def test_a_rotation_to_a_root_that_openssl_made(lan: Lan, tmp_path: Path) -> None:
    """By default `openssl req -x509` makes roots that do not name their key usage."""
    cert, key = tmp_path / "ca.pem", tmp_path / "ca.key"
    make = "openssl req -x509 -days 3650 -nodes -subj /CN=ours -newkey ec"
    make += " -pkeyopt ec_paramgen_curve:prime256v1"
    subprocess.run([*make.split(), "-keyout", key, "-out", cert], check=True, capture_output=True)
    with (
        Swarmd("m1", lan=lan) as first,
        Swarmd("m2", lan=lan) as second,
        Engine("m3", lan=lan) as third,
        Swarmd("w", lan=lan) as worker,
    ):
        first.docker("swarm", "init", "--advertise-addr", first.ip)
        for node, role in ((second, "manager"), (third, "manager"), (worker, "worker")):
            assert join_by_docker(node, first.token(role), first).returncode == 0
        wait_ready(first, "m1", "m2", "m3", "w")
        rotate = ("swarm", "ca", "--rotate", "--ca-cert", str(cert), "--ca-key", str(key))
        first.docker(*rotate, timeout=60)
        assert trusted(first).strip() == cert.read_text().strip()
        for node in (first, second, third, worker):
            wait_until(
                "its root is the new one",
                lambda n=node: roots_on_disk(n) == cert.read_text().strip(),
            )
        wait_ready(first, "m1", "m2", "m3", "w")
