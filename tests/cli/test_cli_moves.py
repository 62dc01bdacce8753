"""`node drain` and `service rebalance` against a scripted daemon: output and exit status."""

from __future__ import annotations

from typing import Any

import pytest

from swarmctl import polling
from tests.cli.conftest import Run
from tests.harness.fakes.fakedaemon import FakeDaemon, Reply

HOUR = 3600 * 10**9
PLAN = {"TaskID": "t", "Name": "web.2", "From": "n0", "To": "n1"}
SERVICES = [
    {"ID": "w", "Name": "web", "Skipped": "", "Moves": [PLAN]},
    {"ID": "d", "Name": "db", "Skipped": "it has a volume", "Moves": []},
]


@pytest.fixture(autouse=True)
def without_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(polling, "POLL_SECONDS", 0.0)


def node(availability: str, *labels: str) -> dict[str, Any]:
    spec = {"Availability": availability, "Labels": dict.fromkeys(labels, "x")}
    return {"ID": "n", "Spec": spec, "Status": {"State": "ready"}}


def drains(state: str = "", reason: str = "", time_left: int | None = HOUR) -> dict[str, Any]:
    tasks = [{"Name": "web.1", "State": state, "Reason": reason}]
    drain = {"NodeID": "n", "TimeLeft": time_left, "TimedOut": False, "Tasks": tasks}
    return {"Drains": [drain] if state else [], "Warnings": []}


def draining(daemon: FakeDaemon, time_left: int, *nodes: Any) -> FakeDaemon:
    daemon.on(
        "POST", "/swarmd/nodes/w1/drain", {"NodeID": "n", "TimeLeft": time_left, "Warnings": []}
    )
    return daemon.on("GET", "/nodes/n", *nodes)


def test_drain_outlasts_an_election_and_returns_when_no_task_is_left(
    run: Run, daemon: FakeDaemon
) -> None:
    paused, election = node("pause", "swarmd.drain"), Reply.error(503, "no leader")
    draining(daemon, HOUR, paused, election, paused, node("drain"))
    daemon.on("GET", "/swarmd/drains", drains("moving", "soon"), drains("moving", "soon"), drains())
    stopping = {"ServiceID": "s", "Status": {"State": "running"}}
    daemon.on("GET", "/tasks", [stopping], [])
    ran = run("node", "drain", "w1")
    assert (ran.exit, ran.err) == (0, "")
    assert ran.out.splitlines() == [
        "web.1: moving: soon",
        "w1: 1 task left",
        "web.1: done",
        "w1: 0 tasks left",
        "Node w1 is drained.",
    ]
    assert sum("/tasks" in asked for asked in daemon.asked()) == 2


@pytest.mark.parametrize("global_task", [[], [drains("stopping")]])
def test_drain_fails_and_names_what_the_timeout_has_stopped(
    run: Run, daemon: FakeDaemon, global_task: list[Any]
) -> None:
    draining(daemon, 1, node("pause", "swarmd.drain"), node("drain")).on("GET", "/tasks", [])
    blocked = drains("blocked", "no suitable node", 1)
    daemon.on("GET", "/swarmd/drains", blocked, *global_task, drains())
    ran = run("node", "drain", "--timeout", "1ns", "w1")
    assert (ran.exit, daemon.bodies()) == (1, [{"Timeout": 1}])
    assert "web.1: no suitable node" in ran.err


@pytest.mark.parametrize(("first", "later", "status"), [(1, HOUR, 0), (1, None, 0), (HOUR, 1, 1)])
def test_drain_follows_a_timeout_that_another_client_has_set(
    run: Run, daemon: FakeDaemon, first: int, later: int | None, status: int
) -> None:
    draining(daemon, first, node("pause", "swarmd.drain"), node("drain")).on("GET", "/tasks", [])
    daemon.on("GET", "/swarmd/drains", drains("moving", "soon", later), drains())
    assert run("node", "drain", "w1").exit == status


def test_drain_fails_when_it_is_cancelled(run: Run, daemon: FakeDaemon) -> None:
    draining(daemon, HOUR, node("active")).on("GET", "/swarmd/drains", drains())
    ran = run("node", "drain", "w1")
    assert ran.exit == 1 and "was cancelled" in ran.err


def test_an_interrupted_drain_says_how_to_cancel_it(
    run: Run, daemon: FakeDaemon, monkeypatch: pytest.MonkeyPatch
) -> None:
    def interrupt(seconds: float) -> None:
        raise KeyboardInterrupt

    draining(daemon, HOUR, node("pause", "swarmd.drain")).on("GET", "/swarmd/drains", drains())
    monkeypatch.setattr(polling.time, "sleep", interrupt)
    ran = run("node", "drain", "w1")
    assert ran.exit == 130 and "--availability active w1" in ran.err


@pytest.mark.parametrize("words", [("node", "drain", "w1"), ("service", "rebalance")])
def test_a_stock_engine_cannot_do_it(run: Run, daemon: FakeDaemon, words: tuple[str, ...]) -> None:
    for path in ("/swarmd/nodes/w1/drain", "/swarmd/rebalances"):
        daemon.on("POST", path, Reply.error(404, "page not found"))
    ran = run(*words)
    assert ran.exit == 1 and "only swarmd can" in ran.err


def test_a_dry_run_lists_the_moves_and_what_stays(run: Run, daemon: FakeDaemon) -> None:
    daemon.on("POST", "/swarmd/rebalances", {"Services": SERVICES, "Warnings": []})
    ran = run("service", "rebalance", "--dry-run")
    assert ran.out == "TASK      FROM      TO\nweb.2     n0        n1\n1 task would move.\n"
    assert ran.err == "WARNING: db stays: it has a volume\n"
    assert daemon.bodies() == [{"Services": [], "Force": False, "DryRun": True}]


@pytest.mark.parametrize(
    ("state", "status", "text"),
    [("completed", 0, "1 task moved."), ("failed", 1, "stopped: why"), ("", 1, "was cancelled")],
)
def test_rebalance_waits_for_its_end(
    run: Run, daemon: FakeDaemon, state: str, status: int, text: str
) -> None:
    def listed(state: str) -> dict[str, Any]:
        one = {"ServiceID": "w", "State": state, "Moved": 1, "Left": 0, "Message": "why"}
        return {"Rebalances": [one] if state else [], "Warnings": []}

    daemon.on("POST", "/swarmd/rebalances", {"Services": SERVICES, "Warnings": []})
    daemon.on("GET", "/swarmd/rebalances", listed("running"), listed(state))
    ran = run("service", "rebalance")
    assert ran.exit == status and text in ran.out + ran.err
