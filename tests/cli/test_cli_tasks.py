"""`task ls` and `task why`, which docker does not have."""

from __future__ import annotations

import time
from typing import Any

import pytest

from tests.cli.conftest import Run
from tests.harness.fakedaemon import FakeDaemon, Reply

STAMP, NOW = "2026-11-21T16:26:30Z", 1795278390.0 + 5


def waiting(**more: Any) -> dict[str, Any]:
    """Return a task without a node."""
    status = {"State": "pending", "Timestamp": STAMP, "Err": "no suitable node"}
    return {
        "ID": "t" * 25,
        "ServiceID": "s",
        "Slot": 2,
        "DesiredState": "running",
        "Status": {**status, "Message": "pending task scheduling"},
        **more,
    }


@pytest.fixture(autouse=True)
def moment(daemon: FakeDaemon, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(time, "time", lambda: NOW)
    daemon.on("GET", "/services/s", {"Spec": {"Name": "web"}})


SUMMARY = (
    f"ID:      {'t' * 25}\nName:    web.2\nState:   pending (5 seconds ago)\n"
    "Message: pending task scheduling\nError:   no suitable node\n"
)


def test_why_lists_the_nodes(run: Run, daemon: FakeDaemon) -> None:
    nodes = [
        {"ID": "b", "Hostname": "n10", "Reason": ""},
        {"ID": "a", "Hostname": "n2\x1b", "Reason": "unsupported platform"},
    ]
    daemon.on("GET", "/tasks/ttt/why", waiting(Nodes=nodes))
    ran = run("task", "why", "ttt")
    assert ran.out == SUMMARY + (
        "\nNODE      REASON\nn2\\x1b    unsupported platform\nn10       fits\n"
    )
    assert ran.exit == 0


def test_why_of_a_stock_engine_shows_its_error(run: Run, daemon: FakeDaemon) -> None:
    daemon.on("GET", "/tasks/ttt/why", Reply.error(404, "page not found"))
    daemon.on("GET", "/tasks/ttt", waiting())
    assert run("task", "why", "ttt").out == SUMMARY


def test_why_of_a_task_that_does_not_exist(run: Run, daemon: FakeDaemon) -> None:
    daemon.on("GET", "/tasks/x/why", Reply.error(404, "task x not found"))
    ran = run("task", "why", "x")
    assert (ran.err, ran.exit) == ("Error response from daemon: task x not found\n", 1)


def test_ls_shows_the_tasks_of_all_services(run: Run, daemon: FakeDaemon) -> None:
    daemon.on(
        "GET", "/tasks", [waiting(Spec={"ContainerSpec": {"Image": "a:1@sha256:" + "0" * 64}})]
    )
    ran = run("task", "ls", "--format", "{{.Name}} {{.Image}} {{.CurrentState}}")
    assert ran.out == "web.2 a:1 Pending 5 seconds ago\n"
