"""`swarmctl join` warns of closed ports and of a wrong address, and of nothing in a sound swarm."""

from __future__ import annotations

import time
from collections.abc import Iterator

import pytest

from tests.harness.lab.engines import require_engine
from tests.harness.lab.lan import Lan
from tests.harness.lab.overlay import PROGRAMS, Lab
from tests.harness.lab.swarmds import Swarmd
from tests.interop.test_join_errors import PICKY, REASON, warnings
from tests.interop.test_network_check import dropping

pytestmark = [pytest.mark.engine, pytest.mark.timeout(600)]


@pytest.fixture(scope="module", params=["swarmd", "docker"])
def lab(request: pytest.FixtureRequest) -> Iterator[Lab]:
    """Return a manager m of either kind, and a swarmd worker w."""
    require_engine(*PROGRAMS)
    with Lab() as made:
        made.start_engines("m", "w")
        (made.node if request.param == "swarmd" else made.stock)("m", manager=True)
        made.node("w")
        yield made


def join_again(lab: Lab, *options: str) -> list[str]:
    """Let w leave and join. Returns the warnings."""
    worker = lab.nodes["w"]
    assert isinstance(worker, Swarmd)
    token = lab.manager.docker("swarm", "join-token", "-q", "worker").stdout.strip()
    worker.docker("swarm", "leave")
    began = time.monotonic()
    shown = worker.ctl("join", *options, "--token", token, f"{lab.manager.ip}:2377").stderr
    print(f"joined in {time.monotonic() - began:.1f} s\n{shown}")
    return [line for line in shown.splitlines() if line.startswith("WARNING")]


def test_no_warning_in_a_sound_swarm(lab: Lab) -> None:
    for _ in range(4):
        assert not join_again(lab)


@pytest.mark.parametrize(
    ("host", "match", "remedy"),
    [
        ("m", "udp dport 4789", "allow 4789/udp between all nodes"),
        ("m", "meta l4proto { 6, 17 } th dport 7946", "allow 7946/tcp and 7946/udp between all"),
        ("w", "tcp dport 7946", "allow 7946/tcp in this host's firewall"),
    ],
)
def test_a_closed_port(lab: Lab, host: str, match: str, remedy: str) -> None:
    with dropping(lab, host, match):
        assert remedy in join_again(lab)[0]


def test_an_address_that_others_cannot_reach(lab: Lab) -> None:
    address = lab.lan.spare_ip()
    [first, *_] = join_again(lab, "--advertise-addr", address)
    assert f"cannot reach this one at {address}" in first and "advertise an address" in first


def test_a_manager_whose_handshake_is_refused() -> None:
    require_engine()
    with Lan() as lan, Swarmd("m", lan=lan, program=PICKY) as first, Swarmd("n", lan=lan) as second:
        first.docker("swarm", "init", "--advertise-addr", first.ip)
        token = first.token("manager")
        error = second.ctl("join", "--token", token, f"{first.ip}:2377", check=False).stderr
        assert REASON in error and REASON in warnings(second) and REASON in warnings(first)
