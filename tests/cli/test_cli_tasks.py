"""`task ls` and `task why`, which docker does not have."""

from __future__ import annotations

import time
from typing import Any

import pytest

from tests.cli.conftest import Run
from tests.harness.fakes.fakedaemon import FakeDaemon, Reply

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


def attempt(id: str, slot: int, state: str, error: str = "", code: int = 0) -> dict[str, Any]:
    """Return a task of `web` that has had a container. Ids sort by age."""
    status = {"State": state, "Timestamp": STAMP, "Err": error}
    return waiting(
        ID=id,
        Slot=slot,
        CreatedAt=f"2026-11-21T16:00:0{id[-1]}Z",
        Spec={"Resources": {"Limits": {"MemoryBytes": 64 << 20}}},
        Status={**status, "ContainerStatus": {"ContainerID": "c", "ExitCode": code}},
    )


def serve(daemon: FakeDaemon, *tasks: dict[str, Any]) -> None:
    """Let the daemon have the service `web` with these tasks."""
    daemon.on("GET", "/services/web", {"ID": "s", "Spec": {"Name": "web"}})
    daemon.on("GET", "/tasks", list(tasks))
    for task in tasks:
        daemon.on("GET", f"/tasks/{task['ID']}/why", task)
        line = b"boom \x1b[2J\n"
        frame = b"\2\0\0\0" + len(line).to_bytes(4, "big") + line
        daemon.on("GET", f"/tasks/{task['ID']}/logs", Reply(chunks=[frame]))


@pytest.mark.parametrize(
    ("error", "code", "cause"),
    [
        ("", 3, "its command ended with exit code 3\n"),
        ("", 127, "exit code 127: usually, the command was not found\n"),
        ("", 139, "exit code 139: it was ended by SIGSEGV\n"),
        ("", 137, "exit code 137: it was ended by SIGKILL, perhaps at its memory limit of 64 MiB"),
        (
            ": out of memory",
            137,
            "it was killed because it needed more memory than its limit of 64",
        ),
        (": dockerexec: unhealthy container: no db", 137, "so it was stopped\nCheck:   no db\n"),
    ],
)
@pytest.mark.parametrize("reference", ["web", "web.1", "web.1.a1", "a1"])
def test_why_explains_the_failure_before_a_restart(
    run: Run, daemon: FakeDaemon, reference: str, error: str, code: int, cause: str
) -> None:
    failed = attempt("a1", 1, "failed", f"task: non-zero exit ({code}){error}", code)
    serve(daemon, failed, attempt("a2", 1, "ready"), attempt("b3", 2, "running"))
    out = run("task", "why", reference).out
    assert cause in out and "b3" not in out
    assert out.endswith("Last log lines:\n  boom \\x1b[2J\n")


def test_why_of_a_service_tells_each_problem_once(run: Run, daemon: FakeDaemon) -> None:
    pending = [attempt(f"p{slot}", slot, "pending", "no suitable node") for slot in (2, 3, 4)]
    serve(daemon, attempt("a1", 1, "running"), *pending)
    out = run("task", "why", "web").out
    assert out.startswith("Tasks of web: 3 pending, 1 running\n")
    assert "Name:    web.2\nAlso:    web.3, web.4\n" in out and out.count("ID:") == 1
    ran = run("task", "why", "web.9")
    assert (ran.err, ran.exit) == ("task web.9 not found\n", 1)
