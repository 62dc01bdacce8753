"""The leader is killed during updates, a rollback, a restart delay and a job."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime
from pathlib import Path
from typing import Any
from urllib.parse import quote

import pytest

from tests.harness.lab.engines import BUSYBOX, Engine, Lan, import_busybox, wait_until
from tests.harness.lab.quorum import (
    STOCK_ELECTION_SECONDS,
    Node,
    init,
    join,
    rest,
    wait_leader,
    wait_listed,
)
from tests.harness.lab.swarmds import Swarmd

pytestmark = [pytest.mark.engine, pytest.mark.timeout(400)]

SHELL = "/bin/busybox"
SLEEP = (SHELL, "sleep", "100000")
SECOND_FAILS = f"test $SLOT = 2 && exit 1; exec {SHELL} sleep 100000"
RESTART_SECONDS = 15
GATE_IS_OPEN = "test ! -e /gate/closed"
WAIT_AT_GATE = f"until {GATE_IS_OPEN}; do {SHELL} sleep 0.2; done"


def create(at: Node, name: str, *options: str, command: tuple[str, ...] = SLEEP) -> None:
    """Create a service whose tasks run on host `w` and stop immediately."""
    at.docker(
        *("service", "create", "--detach", "--no-resolve-image", "--name", name),
        *("--network", "host", "--constraint", "node.hostname==w", "--stop-signal", "SIGKILL"),
        *(*options, "box:latest", *command),
    )


def update(at: Node, name: str, *options: str) -> None:
    at.docker("service", "update", "--detach", "--no-resolve-image", *options, name)


def tasks(at: Node, service: str) -> list[dict[str, Any]]:
    """Return all tasks of a service, as one manager shows them."""
    named = quote(json.dumps({"service": [service]}))
    found: list[dict[str, Any]] = rest(at, "GET", f"/tasks?filters={named}")
    return found


def running(at: Node, service: str, word: str = "") -> list[int]:
    """Return the slots of running tasks whose spec contains `word`."""
    return sorted(
        task["Slot"]
        for task in tasks(at, service)
        if task["Status"]["State"] == task["DesiredState"] == "running"
        and word in json.dumps(task["Spec"])
    )


def states(at: Node, service: str) -> Counter[str]:
    return Counter(task["Status"]["State"] for task in tasks(at, service))


def update_state(at: Node, service: str) -> str:
    found = rest(at, "GET", f"/services/{service}")
    return str(found.get("UpdateStatus", {}).get("State", ""))


def wait_for_update_state(at: Node, service: str, state: str) -> None:
    try:
        wait_until(f"{service} is {state}", lambda: update_state(at, service) == state, 60)
    except TimeoutError as error:
        error.add_note(str(rest(at, "GET", f"/services/{service}").get("UpdateStatus")))
        for task in tasks(at, service):
            error.add_note(f"{task['Slot']} {task['ID']} {task['DesiredState']} {task['Status']}")
        raise


def left_to_roll_back(at: Node) -> set[int]:
    """Return the slots of `back` that still want a task of the failed update."""
    return {
        task["Slot"]
        for task in tasks(at, "back")
        if task["DesiredState"] in ("ready", "running") and SECOND_FAILS in str(task["Spec"])
    }


def healthy_after(command: str) -> tuple[str, ...]:
    """Return the options that keep a task in the state `starting` until `command` succeeds once."""
    return ("--health-cmd", command, "--health-interval", "1s", "--health-retries", "1000")


@contextmanager
def work_in_progress(at: Node, gate: Path) -> Iterator[None]:
    """Hold `roll` in an update, `back` in a rollback, `late` in a restart and `job` in its run.

    None of them can finish before the block ends, because their tasks wait while the directory
    `gate` has a file `closed`. A `mkdir` there succeeds once, and so lets only the first task pass.
    """
    mounts = (
        *("--mount", f"type=bind,source={gate},target=/gate"),
        *("--mount", f"type=bind,source={BUSYBOX},target=/bin/sh,readonly"),  # for health checks
    )
    create(at, "roll", *mounts, "--replicas", "3", "--update-delay", "3s", "--update-monitor", "1s")
    create(at, "stay", "--replicas", "2", "--update-delay", "9s", "--restart-delay", "9s")
    create(
        *(at, "back", *mounts, "--replicas", "3", "--env", "SLOT={{.Task.Slot}}"),
        *("--update-parallelism", "0", "--update-failure-action", "rollback"),
        *("--update-monitor", "1h", "--rollback-delay", "2s", "--rollback-monitor", "1s"),
        *healthy_after(GATE_IS_OPEN),
    )
    for name, count in (("roll", 3), ("stay", 2), ("back", 3)):
        wait_until(f"{name} runs", lambda n=name, c=count: len(running(at, n)) == c, 60)
    (gate / "closed").touch()
    update(at, "stay", "--args", f"{SHELL} false")
    update(at, "back", "--no-healthcheck", "--args", f"{SHELL} sh -c '{SECOND_FAILS}'")
    wait_for_update_state(at, "stay", "paused")
    wait_for_update_state(at, "back", "rollback_started")
    create(
        *(at, "job", *mounts, "--mode", "replicated-job"),
        *("--replicas", "6", "--max-concurrent", "2"),
        command=(SHELL, "sh", "-c", f"{WAIT_AT_GATE}; {SHELL} sleep 3"),
    )
    first_passes = healthy_after(f"{SHELL} mkdir /gate/roll || {GATE_IS_OPEN}")
    update(at, "roll", "--env-add", "ROUND=2", *first_passes)
    create(
        *(at, "late", *mounts, "--restart-delay", f"{RESTART_SECONDS}s"),
        command=(SHELL, "sh", "-c", f"{SHELL} mkdir /gate/late || {WAIT_AT_GATE}; exit 1"),
    )
    wait_until("one failed", lambda: states(at, "late")["failed"] == 1, 60)
    wait_until("the job began", lambda: states(at, "job")["running"] > 0, 60)
    wait_until("the update began", lambda: running(at, "roll", "ROUND=2"), 60)
    wait_until("the failing slot is rolled back", lambda: 2 not in left_to_roll_back(at), 60)
    # A new Docker Engine leader that finds no slot left may complete the rollback twice, and the
    # second time it overwrites `rollback_completed` with `completed`.
    assert left_to_roll_back(at)
    assert (update_state(at, "roll"), update_state(at, "back")) == ("updating", "rollback_started")
    yield
    (gate / "closed").unlink()


def seconds(task: dict[str, Any]) -> float:
    """Return the time at which a task got its current state."""
    return datetime.fromisoformat(
        task["Status"]["Timestamp"][:26].rstrip("Z") + "+00:00"
    ).timestamp()


def check_all_ends_well(at: Node) -> None:
    """Check that everything the former leader began is completed, and nothing is done twice."""
    wait_for_update_state(at, "roll", "completed")
    assert running(at, "roll", "ROUND=2") == [1, 2, 3]
    assert len(tasks(at, "roll")) == 6, "each was replaced once"
    wait_until("the job is done", lambda: states(at, "job") == {"complete": 6}, 60)
    assert {task.get("Slot", 0) for task in tasks(at, "job")} == {0, 1, 2, 3, 4, 5}
    wait_for_update_state(at, "back", "rollback_completed")
    assert running(at, "back", "100000") == [1, 2, 3]
    assert not running(at, "back", "SLOT = 2")
    wait_until("the failed one ran again", lambda: states(at, "late")["failed"] > 1, 60)
    first, second, *_ = sorted(
        seconds(t) for t in tasks(at, "late") if t["Status"]["State"] == "failed"
    )
    assert second - first >= RESTART_SECONDS
    assert update_state(at, "stay") == "paused"
    assert len(running(at, "stay", "sleep")) == 1, "the other one was left alone"


def test_ours_goes_on_where_a_stock_leader_died(lan: Lan, tmp_path: Path) -> None:
    with (
        Engine("e1", lan=lan) as e1,
        Engine("w", lan=lan) as worker,
        Swarmd("m1", lan=lan) as m1,
        Swarmd("m2", lan=lan) as m2,
    ):
        init(e1)
        import_busybox(worker)
        join(worker, e1, "worker")
        join(m1, e1, "manager")
        join(m2, e1, "manager")
        wait_listed(e1, w="Ready", m1="Ready Reachable", m2="Ready Reachable")
        with work_in_progress(e1, tmp_path):
            e1.kill()
        wait_leader(m1, "m1", "m2")
        check_all_ends_well(m1)


def test_stock_goes_on_where_our_leader_died(lan: Lan, tmp_path: Path) -> None:
    with (
        Swarmd("m1", lan=lan) as m1,
        Engine("e1", lan=lan) as e1,
        Engine("w", lan=lan) as worker,
    ):
        init(m1)
        import_busybox(worker)
        join(worker, m1, "manager")
        join(e1, m1, "manager")
        wait_listed(m1, w="Ready Reachable", e1="Ready Reachable")
        create(m1, "bare")
        wait_until("it runs", lambda: running(m1, "bare"), 60)
        with work_in_progress(m1, tmp_path):
            # An engine 20.10 crashes if tasks have a placement and their service has none.
            bare = rest(m1, "GET", "/services/bare")
            del bare["Spec"]["TaskTemplate"]["Placement"]
            path = f"/services/{bare['ID']}/update?version={bare['Version']['Index']}"
            rest(m1, "POST", path, bare["Spec"])
            m1.kill()
        wait_leader(e1, "e1", "w", timeout=STOCK_ELECTION_SECONDS)
        check_all_ends_well(e1)
        assert "panic" not in e1.log + worker.log


def test_ours_goes_on_where_our_leader_died(lan: Lan, tmp_path: Path) -> None:
    with (
        Swarmd("m1", lan=lan) as m1,
        Swarmd("m2", lan=lan) as m2,
        Swarmd("m3", lan=lan) as m3,
        Engine("w", lan=lan) as worker,
    ):
        init(m1)
        import_busybox(worker)
        join(worker, m1, "worker")
        join(m2, m1, "manager")
        join(m3, m1, "manager")
        wait_listed(m1, w="Ready", m2="Ready Reachable", m3="Ready Reachable")
        with work_in_progress(m1, tmp_path):
            m1.kill()
        wait_leader(m2, "m2", "m3")
        check_all_ends_well(m2)
