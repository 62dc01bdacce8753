"""Restarts of swarmd cost no task, and nodes are active with or without an engine."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from swarmd import VERSION
from tests.harness.lab.engines import Engine, Lan, import_busybox, wait_until
from tests.harness.lab.quorum import (
    containers,
    init,
    join,
    join_body,
    leader,
    listed,
    rest,
    wait_listed,
)
from tests.harness.lab.swarmds import Swarmd

pytestmark = [pytest.mark.engine, pytest.mark.timeout(400)]

SLEEPER = (
    "--no-resolve-image",
    "--stop-signal",
    "KILL",
    "box:latest",
    "/bin/busybox",
    "sleep",
    "9999",
)


@pytest.fixture
def stack(lan: Lan) -> Iterator[ExitStack]:
    with ExitStack() as made:
        yield made


def availabilities(at: Engine | Swarmd) -> dict[str, str]:
    out = at.docker("node", "ls", "--format", "{{.Hostname}}={{.Availability}}").stdout
    return dict(line.split("=") for line in out.split())


def test_tasks_wait_for_an_engine_and_outlive_a_restart_of_the_leader(
    lan: Lan, stack: ExitStack
) -> None:
    engine = stack.enter_context(Engine("m1", lan=lan))
    import_busybox(engine)
    late = engine.root / "late.sock"
    m1 = stack.enter_context(Swarmd("m1", lan=lan, args=("--engine", f"unix://{late}")))
    m2, m3, w1 = (stack.enter_context(Swarmd(name, lan=lan)) for name in ("m2", "m3", "w1"))
    init(m1, "--dispatcher-heartbeat", "1s")
    for node, role in ((m2, "manager"), (m3, "manager"), (w1, "worker")):
        join(node, m1, role)
    wait_listed(m1, m1="Ready Leader", m2="Ready Reachable", m3="Ready Reachable", w1="Ready")
    assert set(availabilities(m1).values()) == {"Active"}
    for node in rest(m1, "GET", "/nodes"):
        assert node["Description"]["Engine"]["Labels"]["swarmd.version"] == VERSION

    def tasks() -> list[tuple[str, str, str]]:
        found = rest(m2, "GET", "/tasks")
        return [(t["ID"], t["Status"]["State"], t["Status"].get("Err", "")) for t in found]

    m1.docker("service", "create", "--detach", "--name", "keep", *SLEEPER)
    reason = "no suitable node (no container engine on 4 nodes)"
    wait_until("the task says why it waits", lambda: [t[2] for t in tasks()] == [reason])
    late.symlink_to(engine.socket)
    wait_until("the task runs", lambda: [t[1] for t in tasks()] == ["running"], 60)
    before = tasks(), containers(engine)

    m1.stop()
    wait_until("another manager leads", lambda: leader(m2) in ("m2", "m3"), 60)
    w1.stop()  # it has no task to keep, and shows that the usual time is over
    wait_listed(m2, w1="Down")
    assert listed(m2)["m1"][0] == "Disconnected"
    m1.start()
    assert len(rest(m1, "GET", "/nodes")) == 4, "the first call after the first ping is served"
    wait_listed(m2, m1="Ready Reachable")
    assert (tasks(), containers(engine)) == before


def test_without_an_engine_a_node_joins_a_stock_leader_drained_and_says_so(
    lan: Lan, stack: ExitStack
) -> None:
    manager = stack.enter_context(Engine("m", lan=lan))
    worker = stack.enter_context(Swarmd("w", lan=lan))
    init(manager)
    (warning,) = rest(worker, "POST", "/swarm/join", join_body(worker, manager, "Worker"))[
        "Warnings"
    ]
    wait_listed(manager, w="Ready")
    assert availabilities(manager) == {"m": "Active", "w": "Drain"}
    label = '{{index .Description.Engine.Labels "swarmd.version"}}'
    assert manager.docker("node", "inspect", "-f", label, "w").stdout.strip() == VERSION
    manager.docker(*warning.partition("swarmctl ")[2].split())
    assert availabilities(manager)["w"] == "Active"
