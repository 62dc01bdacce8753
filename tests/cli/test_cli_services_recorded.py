"""Recorded service, secret and config commands: the same requests, the same output."""

from __future__ import annotations

import re
import time
from pathlib import Path
from typing import Any

import pytest

from swarmctl.commands.service import converging
from swarmd.gocompat.times import parse_time
from tests.cli.conftest import Run, recorded
from tests.cli.test_cli_recorded_outputs import (
    IMAGE,
    NODE_IDS,
    NOW,
    OUTPUTS,
    check,
    script,
    tasks_of,
)
from tests.harness.fakes.fakedaemon import FakeDaemon, Reply

REST = {**recorded("rest/service.json"), **recorded("rest/secret-config.json")}
GROUPS = ("service", "secret", "config")
NAMES = {name for name, case in OUTPUTS.items() if case["args"][1] in GROUPS}
# Their output depends on the time.
TIMED = {"service-ps", "secret-ls", "config-ls", "svc-logs-plain", "service-create-min"}


@pytest.fixture(autouse=True)
def files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "sec.txt").write_text("s3cr3t")
    (tmp_path / "conf.txt").write_text("conf\n")


@pytest.mark.parametrize("name", sorted(set(REST) - TIMED))
def test_the_recorded_requests_are_sent(run: Run, daemon: FakeDaemon, name: str) -> None:
    """Compares the bodies field by field. The order of names does not matter."""
    wanted = script(daemon, name, REST)
    ran = run(*REST[name]["cli"][1:])
    assert (ran.err, ran.exit) == ("", 0)
    sent = [(r.method, r.target, r.body) for r in daemon.requests if r.method in ("POST", "DELETE")]
    assert sent == wanted
    if name in OUTPUTS and name != "service-rm":
        assert ran.out == OUTPUTS[name]["stdout"]


def test_a_created_service_is_asked_for_as_recorded(
    run: Run, daemon: FakeDaemon, monkeypatch: pytest.MonkeyPatch
) -> None:
    def interrupt(seconds: float) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr(converging.time, "sleep", interrupt)
    wanted = script(daemon, "service-create-min", REST)
    id = "3hapwc89ooxaa85kfcu1exuv8"
    ran = run("service", "create", "--no-resolve-image", "--name", "min", "bb:1", "sleep", "1000")
    assert [(r.method, r.target, r.body) for r in daemon.requests if r.method == "POST"] == wanted
    assert ran.out == (
        f"{id}\noverall progress: 0 out of 1 tasks\n"
        "Operation continuing in background.\n"
        f"Use `swarmctl service ps {id}` to check progress.\n"
    )
    assert ran.exit == 0


@pytest.mark.parametrize("name", ["secret-ls", "config-ls"])
def test_stored(run: Run, daemon: FakeDaemon, monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    kind, id, row = name[:-3], *OUTPUTS[name]["stdout"].splitlines()[1].split()[:2]
    stamp = "2026-11-21T16:36:45.161035678Z"
    moment = parse_time(stamp)
    assert moment is not None
    monkeypatch.setattr(time, "time", lambda: moment // 10**9 + 0.5)
    entry = {"ID": id, "CreatedAt": stamp, "UpdatedAt": stamp, "Spec": {"Name": row}}
    daemon.on("GET", f"/{kind}s", [entry])
    check(run, name)


def test_stored_are_shown_raw(run: Run, daemon: FakeDaemon) -> None:
    import json

    for name in ("secret-inspect", "config-inspect"):
        kind = name[:-8]
        listed = json.loads(OUTPUTS[name]["stdout"])
        daemon.on("GET", f"/{kind}s/{OUTPUTS[name]['args'][-1]}", *listed)
        check(run, name)


# -- lists -----------------------------------------------------------------------------

MODES = {"replicated": "Replicated", "global": "Global"}
MODES |= {"replicated job": "ReplicatedJob", "global job": "GlobalJob"}


def service_of(line: str) -> dict[str, Any]:
    """Return the service that a recorded line shows."""
    id, name, mode, counts, image, ports = re.split(r"\s{2,}", line + "  ")[:6]
    numbers = [int(number) for number in re.findall(r"\d+", counts)]
    status = {"RunningTasks": numbers[0], "DesiredTasks": numbers[1]}
    job = {"TotalCompletions": numbers[3]} if mode == "replicated job" else {}
    status |= {"CompletedTasks": numbers[2]} if len(numbers) > 2 else {}
    pairs = [
        (published, target)
        for first, last, start in re.findall(r"\*:(\d+)(?:-(\d+))?->(\d+)", ports)
        for published, target in zip(
            range(int(first), int(last or first) + 1), range(int(start), 99999), strict=False
        )
    ]
    return {
        "ID": id + "0" * 13,
        "Spec": {
            "Name": name,
            "Mode": {MODES[mode]: job},
            "TaskTemplate": {"ContainerSpec": {"Image": image}},
        },
        "ServiceStatus": status,
        "Endpoint": {
            "Ports": [
                {
                    "Protocol": "tcp",
                    "TargetPort": target,
                    "PublishedPort": published,
                    "PublishMode": "ingress",
                }
                for published, target in pairs
            ]
        },
    }


@pytest.mark.parametrize("name", ["service-ls", "svc-ls2"])
def test_service_ls(run: Run, daemon: FakeDaemon, name: str) -> None:
    rows = OUTPUTS[name]["stdout"].splitlines()[1:]
    daemon.on("GET", "/services?status=true", [service_of(line) for line in reversed(rows)])
    check(run, name)


PS = [name for name in sorted(NAMES) if OUTPUTS[name]["args"][2] == "ps"]


@pytest.mark.parametrize("name", PS)
def test_service_ps(
    run: Run, daemon: FakeDaemon, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    monkeypatch.setattr(time, "time", lambda: NOW)
    listed = tasks_of(OUTPUTS[name]["stdout"])
    daemon.on("GET", "/tasks", list(reversed(listed)))
    services = []
    for id in {task["ServiceID"] for task in listed}:
        services.append({"ID": id, "Spec": {"Name": id.removeprefix("id-of-")}})
        daemon.on("GET", f"/services/{id}", services[-1])
    for hostname, node in NODE_IDS.items():
        found = {"ID": node, "Spec": {}, "Description": {"Hostname": hostname}}
        daemon.on("GET", f"/nodes/{node}", found)
    daemon.on("GET", "/services", services)
    check(run, name)


# -- one service -----------------------------------------------------------------------


def test_inspect_pretty(run: Run, daemon: FakeDaemon) -> None:
    [*_, exchange] = REST["service-inspect"]["exchanges"]
    daemon.on("GET", "/services/web?insertDefaults=true", exchange["response"]["body"])
    check(run, "service-inspect-pretty")


def test_inspect_pretty_while_it_is_updated(
    run: Run, daemon: FakeDaemon, monkeypatch: pytest.MonkeyPatch
) -> None:
    [get, _, post] = REST["svc-update-web"]["exchanges"][-3:]
    service = dict(get["response"]["body"])
    service["Spec"] = post["request"]["body"]
    defaults = {**service["Spec"]["UpdateConfig"], "Monitor": 5 * 10**9}
    service["Spec"]["RollbackConfig"] = {**defaults, "Delay": 0}
    service["Endpoint"] = {"Ports": service["Spec"]["EndpointSpec"]["Ports"]}
    stamp = "2026-11-21T16:26:30Z"
    moment = parse_time(stamp)
    assert moment is not None
    service["UpdateStatus"] = {
        "State": "updating",
        "StartedAt": stamp,
        "Message": "update in progress",
    }
    monkeypatch.setattr(time, "time", lambda: moment // 10**9 + 9)
    daemon.on("GET", "/services/web", service)
    for entry, name in zip(
        service["Spec"]["TaskTemplate"]["Networks"], ("net1", "net0"), strict=True
    ):
        daemon.on("GET", f"/networks/{entry['Target']}", {"Id": entry["Target"], "Name": name})
    check(run, "svc-inspect-pretty")


def test_inspect_pretty_of_a_job(run: Run, daemon: FakeDaemon) -> None:
    [*_, exchange] = REST["service-inspect"]["exchanges"]
    service = dict(exchange["response"]["body"])
    spec = dict(service["Spec"])
    container = {"Image": IMAGE, "Args": ["true"], "Init": False}
    spec |= {
        "Name": "rjob",
        "Mode": {"ReplicatedJob": {"MaxConcurrent": 2, "TotalCompletions": 4}},
        "TaskTemplate": {**spec["TaskTemplate"], "ContainerSpec": container},
    }
    service |= {"ID": "wrf9k5c0ygcqvs4xqhsrjs3us", "Spec": spec, "Endpoint": {"Spec": {}}}
    daemon.on("GET", "/services/rjob", service)
    check(run, "svc-inspect-job")


def test_logs(run: Run, daemon: FakeDaemon) -> None:
    script(daemon, "svc-logs-plain", REST)
    target = "/services/lg/logs?details=1&stderr=1&stdout=1&tail=all"
    [reply] = daemon.script["GET", target]
    data = bytes.fromhex(reply.body["_hex"])
    daemon.script["GET", target] = [Reply(chunks=[data[:5], data[5:200], data[200:]])]
    check(run, "svc-logs-plain")


# -- waiting ---------------------------------------------------------------------------


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> None:
    """Replace the clock: time passes only between polls."""
    now = [100.0]

    def sleep(seconds: float) -> None:
        now[0] += seconds + 0.04

    monkeypatch.setattr(converging.time, "sleep", sleep)
    monkeypatch.setattr(time, "monotonic", lambda: now[0])


def check_progress(run: Run, name: str) -> None:
    """Compare with docker's output, without its empty lines and those that say nothing new."""
    last: dict[str, str] = {}
    wanted = []
    for line in OUTPUTS[name]["stdout"].splitlines():
        title, colon, text = line.partition(": ")
        if not colon or (text.strip() and last.get(title) != text):
            last[title] = text
            wanted.append(line)
    ran = run(*OUTPUTS[name]["args"][1:])
    assert (ran.out.splitlines(), ran.err, ran.exit) == (wanted, "", 0)


def states(*names: str, wanted: str = "running", first: int = 1) -> list[dict[str, Any]]:
    """Return tasks in these states, one for each slot."""
    return [
        {
            "Slot": slot,
            "NodeID": "n",
            "Status": {"State": name},
            "DesiredState": wanted,
            "JobIteration": {"Index": 7},
        }
        for slot, name in enumerate(names, first)
    ]


@pytest.mark.usefixtures("clock")
def test_a_service_converges(run: Run, daemon: FakeDaemon) -> None:
    id = OUTPUTS["service-create-fg"]["stdout"].split()[0]
    daemon.on("POST", "/services/create", {"ID": id})
    spec = {"Mode": {"Replicated": {"Replicas": 1}}}
    daemon.on("GET", f"/services/{id}", {"ID": id, "Spec": spec})
    daemon.on("GET", "/nodes", [{"ID": "n"}])
    daemon.on("GET", "/tasks", [], *[states("preparing")] * 4, states("running"))
    check_progress(run, "service-create-fg")


@pytest.mark.usefixtures("clock")
def test_a_job_completes(run: Run, daemon: FakeDaemon) -> None:
    id = OUTPUTS["job-create-wait"]["stdout"].split()[0]
    daemon.on("POST", "/services/create", {"ID": id})
    job = {"ReplicatedJob": {"MaxConcurrent": 2, "TotalCompletions": 3}}
    status = {"JobIteration": {"Index": 7}}
    daemon.on("GET", f"/services/{id}", {"ID": id, "Spec": {"Mode": job}, "JobStatus": status})
    daemon.on("GET", "/nodes", [{"ID": "n"}])
    begun, half = ("running", "starting"), ("complete", "complete", "running")
    steps = [*[begun] * 11, *[half] * 8, ("complete",) * 3]
    daemon.on("GET", "/tasks", *(states(*step, wanted="complete", first=0) for step in steps))
    check_progress(run, "job-create-wait")


def test_nothing_recorded_is_left_out() -> None:
    by_hand = {"secret-ls", "config-ls", "secret-inspect", "config-inspect", *PS}
    by_hand |= {"service-ls", "svc-ls2", "service-inspect-pretty", "svc-inspect-pretty"}
    by_hand |= {"svc-inspect-job", "svc-logs-plain", "service-create-fg", "job-create-wait"}
    plain = {"service-scale", "service-update-d", "service-rollback-d"}  # see test_cli_services
    assert by_hand | plain | (set(REST) & NAMES) == NAMES
