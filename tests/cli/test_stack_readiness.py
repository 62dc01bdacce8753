"""When a deploy stops waiting, and what it says then."""

from __future__ import annotations

from typing import Any
from unittest.mock import Mock

import pytest

from swarmctl.stack.compose import Json
from swarmctl.stack.convert import Stack
from swarmctl.stack.readiness import Readiness, State, Status
from swarmctl.stack.waiting import wait
from swarmd.stackplan.report import Report


def service(name: str = "web", restart: str = "any", needs: str = "", **more: Any) -> Json:
    mode = {"ReplicatedJob": {"TotalCompletions": 1}} if "JobStatus" in more else None
    spec = {
        "Name": name,
        "Labels": {"swarmd.depends-on": needs},
        "Mode": mode or {"Replicated": {"Replicas": 1}},
        "TaskTemplate": {"RestartPolicy": {"Condition": restart}},
    }
    return {"ID": name, "Spec": spec, **more}


def task(state: str, err: str = "", number: int = 0, of: str = "web") -> Json:
    return {
        "ID": f"t{number}",
        "ServiceID": of,
        "Slot": 1,
        "Version": {"Index": number},
        "DesiredState": "shutdown" if state in ("failed", "complete") else "running",
        "Status": {"State": state, "Err": err},
    }


def reason_of(failed: Json) -> str:
    return f"{failed['ID']}: {failed['Status']['Err']}"


def outcome(services: list[Json], tasks: list[Json], changed: bool = True) -> tuple[int, Status]:
    """Return the second at which waiting ends (99: never), and the status of `web` then."""
    readiness = Readiness(["web"] if changed else [], reason_of)
    for now in range(100):
        statuses = readiness.update(services, tasks, [], now)
        if readiness.is_over(statuses.values(), now):
            break
    return now, statuses["web"]


CRASHES = [task("failed", "exit 1", number) for number in range(3)]
WAITS = task("pending", "waiting for db to be healthy")
HELD = {"State": "updating", "Message": "update in progress; waiting for db to be healthy"}
NEXT_RUN = {"JobIteration": {"Index": 1}}


@pytest.mark.parametrize(
    ("services", "tasks", "second", "state", "text"),
    [
        ([service()], [task("running")], 5, State.READY, "1/1 running"),
        ([service()], [task("preparing")], 99, State.STARTING, "preparing"),
        ([service(restart="none")], [task("complete")], 0, State.READY, "1/1 complete"),
        ([service()], [task("complete")], 99, State.STARTING, "0/1"),
        ([service(restart="none")], CRASHES[:1], 0, State.FAILED, "exit 1"),
        ([service()], [*CRASHES, task("ready", number=3)], 15, State.STUCK, "exit 1"),
        ([service()], [*CRASHES, task("running", number=3)], 5, State.READY, "running"),
        ([service()], [task("pending", "no suitable node")], 15, State.STUCK, "no suitable node"),
        ([service(JobStatus={})], [task("complete")], 0, State.READY, "complete"),
        ([service(JobStatus=NEXT_RUN)], [task("complete")], 99, State.STARTING, "0/1"),
        (
            [service(UpdateStatus={"State": "rollback_completed"})],
            [task("running")],
            *(0, State.FAILED, "rolled back"),
        ),
        (
            [service(needs="db"), service("db")],
            [WAITS, task("starting", of="db")],
            *(99, State.STARTING, "waiting for db"),
        ),
        (
            [service(needs="db", UpdateStatus=HELD), service("db", restart="none")],
            [task("failed", of="db")],
            *(0, State.FAILED, "waiting for db"),
        ),
        (
            [service(needs="db"), service("db", restart="none")],
            [WAITS, task("failed", of="db")],
            *(0, State.FAILED, "waiting for db"),
        ),
    ],
)
def test_waiting_ends(
    services: list[Json], tasks: list[Json], second: int, state: State, text: str
) -> None:
    ended, status = outcome(services, tasks)
    assert (ended, status.state) == (second, state)
    assert text in status.text


def test_a_global_service_is_not_waited_for_on_a_node_that_is_down() -> None:
    everywhere = service()
    everywhere["Spec"]["Mode"] = {"Global": {}}
    lost = task("running") | {"Slot": 0, "NodeID": "a", "DesiredState": "shutdown"}
    tasks = [lost, task("running", number=1) | {"Slot": 0, "NodeID": "b"}]
    assert outcome([everywhere], tasks) == (5, Status(State.READY, "1/1 running"))


def test_an_unchanged_service_that_runs_is_not_waited_for() -> None:
    assert outcome([service()], [task("running")], changed=False)[0] == 0


BEFORE, BEGAN, AFTER = (f"2026-01-01T00:00:0{second}Z" for second in (1, 2, 3))


@pytest.mark.parametrize("changed", [True, False])
def test_failures_before_the_deploy_are_not_shown(changed: bool) -> None:
    earlier = [crash | {"UpdatedAt": BEFORE} for crash in CRASHES]
    tasks = [*earlier, task("starting", number=3)]
    found = outcome([service(UpdatedAt=BEGAN)], tasks, changed)
    assert found == (99, Status(State.STARTING, "0/1 running, starting"))


def test_old_tasks_that_still_serve_are_counted() -> None:
    updating = service(UpdateStatus={"State": "updating", "Message": "update in progress"})
    old = [task("running", number=1), task("running", number=2) | {"DesiredState": "shutdown"}]
    found = Readiness(["web"], reason_of).update([updating], [task("starting")], old, 0)
    assert found["web"].text == "1 running, 0/1 updated, update in progress"


@pytest.mark.parametrize(
    ("state", "message", "text"),
    [
        ("rollback_completed", "rollback completed", "update rolled back (1 running): t2: new"),
        (
            "rollback_started",
            "update rolled back due to failure or early termination of task t2",
            "update is being rolled back (1 running): t2: new",
        ),
        (
            "paused",
            "update paused due to failure or early termination of task t2; cannot roll back: why",
            "update paused; cannot roll back: why (1 running): t2: new",
        ),
    ],
)
def test_a_failed_update_names_its_own_task(state: str, message: str, text: str) -> None:
    web = service(UpdateStatus={"State": state, "Message": message, "StartedAt": BEGAN})
    failed = task("failed", "new", 2) | {"UpdatedAt": AFTER}
    tasks = [task("running"), task("failed", "old", 3) | {"UpdatedAt": BEFORE}]
    found = Readiness(["web"], reason_of).update([web], tasks, [failed], 0)
    assert found["web"] == Status(State.FAILED, text, failed)


def test_a_release_that_is_tried_again_does_not_show_its_earlier_failure() -> None:
    failed, old = task("failed", "exit 1", 2) | {"UpdatedAt": BEFORE}, task("running")
    found = Readiness(["web"], reason_of).update([service(UpdatedAt=BEGAN)], [failed], [old], 0)
    assert found["web"] == Status(State.STARTING, "1 running, 0/1 updated")


def test_a_takeover_between_two_requests_is_not_shown_as_an_outage(
    capsys: pytest.CaptureFixture[str],
) -> None:
    def listed(id: str, state: str, desired: str = "running") -> Json:
        place = {"ID": id, "ServiceID": "web", "Slot": 1, "Version": {"Index": 1}}
        return place | {"DesiredState": desired, "Status": {"State": state}}

    spec = {
        "Name": "web",
        "Labels": {},
        "Mode": {"Replicated": {"Replicas": 1}},
        "TaskTemplate": {},
    }
    client = Mock()
    client.get.return_value.json.side_effect = [
        [{"ID": "web", "Spec": spec, "UpdateStatus": {"State": "updating"}}],
        [listed("new", "starting")],
        [listed("new", "running"), listed("old", "running", "shutdown")],
    ]
    wait(client, Stack("shop", Report(), {"web": spec}), ["web"], quiet=False, timeout_seconds=1e-9)
    assert capsys.readouterr().out == "web: 1/1 running, update in progress\n"
