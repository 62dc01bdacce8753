"""Services beyond the recorded commands: every flag, waiting, logs, credentials."""

from __future__ import annotations

import json
import shlex
import struct
from base64 import b64encode, urlsafe_b64decode
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import pytest

from swarmctl import credentials, images
from swarmctl.commands.service import converging
from swarmctl.commands.service.ports import shown
from swarmctl.commands.service.spec import environment
from swarmctl.credentials import no_login_warning
from swarmctl.errors import CliError
from swarmctl.options import Options, filter_query
from swarmd.cluster.orchestrator import enforcer
from tests.cli.conftest import Run, check_error, recorded
from tests.cli.test_cli_recorded_outputs import OUTPUTS, check
from tests.cli.test_cli_services_recorded import clock, states
from tests.harness.fakes.fakedaemon import FakeDaemon, Reply, sort_query
from tests.harness.lab.compose import require_compose
from tests.harness.serviceflags import BASES, SERVICE, changes, script

__all__ = ["clock"]

# -- flags -----------------------------------------------------------------------------

ROWS = recorded("cli/service-flags.json")


@pytest.mark.parametrize("row", ROWS, ids=[row["line"] for row in ROWS])
def test_a_flag_means_what_it_means_to_docker(
    run: Run, daemon: FakeDaemon, row: dict[str, Any]
) -> None:
    script(daemon)
    words = shlex.split(row["line"])
    assert run(*shlex.split(BASES[words[1]])).exit == 0
    asked = len(daemon.bodies())
    ran = run(*words)
    # Unlike docker, swarmctl says when it has no login to send.
    check_error(ran.err.removeprefix(no_login_warning(["x"]) + "\n"), row["stderr"])
    assert ran.exit == row["exit"]
    assert len(daemon.bodies()) - asked == ("changes" in row)
    if "changes" in row:
        assert changes(daemon.bodies()[asked - 1], daemon.bodies()[-1]) == row["changes"]


@pytest.mark.parametrize("command", ["service create", "service update"])
def test_every_flag_was_recorded(command: str) -> None:
    lines = [shlex.split(row["line"]) for row in ROWS if row["line"].startswith(command)]
    used = {word.partition("=")[0] for line in lines for word in line}
    flags = recorded("cli/flags-28.2.2.json")[command]["flags"]
    unused = {flag["flag"] for flag in flags if not used & {flag["flag"], flag.get("short")}}
    assert unused <= {"--env-file"}  # see below


def test_variables_come_from_files_and_the_environment(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("KNOWN", "yes")
    monkeypatch.delenv("UNKNOWN", raising=False)
    file = tmp_path / "env"
    file.write_text("\ufeffA=1\n\n  # no\n  B=x y\nKNOWN\nUNKNOWN\n")
    options = Options({"env-file": [str(file)], "env": ["A=2", "C"]})
    assert environment(options) == ["B=x y", "KNOWN=yes", "A=2", "C"]
    for text, error in (("a b=1", "variable 'a b' contains"), ("=1", "no variable name on line")):
        file.write_text(text)
        with pytest.raises(CliError, match=f"invalid env file .*{error}"):
            environment(options)


@pytest.mark.parametrize("flag", ["oom-score-adj", "health-start-interval"])
def test_flags_that_the_daemon_does_not_know_are_refused(run: Run, flag: str) -> None:
    ran = run("service", "create", f"--{flag}", "1s" if "health" in flag else "1", "x")
    assert ran.err.startswith(f'"--{flag}" requires API version 1.4')
    assert ran.err.endswith("but the Docker daemon API version is 1.41\n") and ran.exit == 1


def test_words_after_the_image_are_the_commands(run: Run, daemon: FakeDaemon) -> None:
    script(daemon)
    assert (
        run("service", "create", "-d", "--no-resolve-image", "x:1", "ls", "--name", "-l").exit == 0
    )
    assert daemon.bodies()[-1]["TaskTemplate"]["ContainerSpec"]["Args"] == ["ls", "--name", "-l"]


@pytest.mark.parametrize(
    ("text", "tagged", "short"),
    [
        ("a", "a:latest", "a"),
        ("docker.io/b/a:1@sha256:" + "0" * 64, "b/a:1@sha256:" + "0" * 64, "b/a:1"),
        ("index.docker.io/library/a:1", "a:1", "a:1"),
        ("h:5/library/a", "h:5/library/a:latest", "h:5/library/a"),
        ("0" * 64, "0" * 64, "0" * 64),
        ("A", "A", "A"),
    ],
)
def test_images(text: str, tagged: str, short: str) -> None:
    assert (images.tagged(text), images.shown(text)) == (tagged, short)


def test_ranges_of_ports_are_shown_together() -> None:
    pairs = [(80, 80), (81, 80), (90, 90), (91, 91), (92, 90), (70, 70)]
    ports = [
        {"Protocol": "tcp", "TargetPort": t, "PublishedPort": p, "PublishMode": "ingress"}
        for p, t in pairs
    ]
    ports.append({**ports[0], "PublishMode": "host"})
    ports.append({**ports[0], "Protocol": "udp"})
    assert shown(ports) == (
        "*:70->70/tcp, *:80-81->80/tcp, *:90-91->90-91/tcp, *:92->90/tcp, *:80->80/udp"
    )


# -- commands --------------------------------------------------------------------------


@pytest.mark.parametrize("name", ["service-scale", "service-update-d", "service-rollback-d"])
def test_recorded_changes(run: Run, daemon: FakeDaemon, name: str) -> None:
    script(daemon)
    daemon.script["POST", "/services/sid/update"] = [Reply({"Warnings": None})]
    check(run, name)
    assert name in OUTPUTS


def test_one_service_that_cannot_be_scaled_does_not_stop_the_others(
    run: Run, daemon: FakeDaemon
) -> None:
    script(daemon)
    spec = {**SERVICE, "Spec": {"Mode": {"Global": {}}}}
    daemon.on("GET", "/services/everywhere", spec)
    ran = run("service", "scale", "-d", "everywhere=2", "web=4")
    assert (ran.out, ran.exit) == ("web scaled to 4\n", 1)
    assert ran.err == (
        "careful\neverywhere: scale can only be used with replicated or replicated-job mode\n"
    )


def test_old_daemons_do_not_count_tasks(run: Run, daemon: FakeDaemon) -> None:
    daemon.on("GET", "/services", [SERVICE])
    tasks = states("running", "running", "failed")
    tasks[1]["NodeID"] = "gone"
    daemon.on("GET", "/tasks", [{**task, "ServiceID": "sid"} for task in tasks])
    daemon.on("GET", "/nodes", [{"ID": "n"}, {"ID": "gone", "Status": {"State": "down"}}])
    assert run("service", "ls", "--format", "{{.Name}} {{.Replicas}}").out == "web 1/3\n"


# -- waiting ---------------------------------------------------------------------------


WANTED_TASKS = "/tasks?" + urlencode(
    filter_query([("service", "sid"), ("desired-state", "running")])
)


def update(daemon: FakeDaemon, *statuses: dict[str, str], **mode: Any) -> None:
    """Set replies for `service update web`. The service's status changes with each poll."""
    script(daemon)
    service = json.loads(json.dumps(SERVICE))
    service["Spec"]["Mode"] = mode or {"Replicated": {"Replicas": 2}}
    changed = [{**service, "UpdateStatus": status} for status in statuses]
    daemon.script["GET", "/services/web"] = [Reply(body) for body in (service, *changed)]
    daemon.script["POST", "/services/sid/update"] = [Reply({})]
    daemon.on("GET", "/nodes", [{"ID": "n"}, {"ID": "m"}])
    daemon.on("GET", "/services/sid", service)
    daemon.on("GET", "/nodes/m", {"Spec": {}, "Description": {"Hostname": "h3"}})
    daemon.on("GET", WANTED_TASKS, [])


@pytest.mark.usefixtures("clock")
@pytest.mark.parametrize("state", ["paused", "rollback_paused"])
def test_an_update_that_pauses_fails(run: Run, daemon: FakeDaemon, state: str) -> None:
    update(daemon, {"State": "updating"}, {"State": state, "Message": "too many failures"})
    daemon.on("GET", "/tasks", states("running", "preparing"))
    ran = run("service", "update", "--force", "web")
    what = "update" if state == "paused" else "rollback"
    assert (ran.err, ran.exit) == (f"service {what} paused: too many failures\n", 1)
    assert ran.out == (
        "web\noverall progress: 0 out of 2 tasks\noverall progress: 1 out of 2 tasks\n"
    )


@pytest.mark.usefixtures("clock")
@pytest.mark.parametrize("sees_start", [True, False])
def test_a_failed_update_counts_old_tasks_and_ends_with_reason_and_log(
    run: Run, daemon: FakeDaemon, sees_start: bool
) -> None:
    began = {"StartedAt": "2026-01-01T00:00:02Z"}
    message = "update rolled back due to failure or early termination of task t2"
    started = [began | {"State": "rollback_started", "Message": message}] * sees_start
    update(daemon, {"State": "updating"}, *started, began | {"State": "rollback_completed"})
    old = [task | {"ID": f"old{task['Slot']}"} for task in states("running", "running")]
    daemon.script["GET", sort_query(WANTED_TASKS)] = [Reply(old)]
    [failed] = states("failed", wanted="shutdown", first=2)
    failed |= {"ID": "t2", "ServiceID": "sid", "NodeID": "m", "CreatedAt": "2026-01-01T00:00:03Z"}
    failed["Status"]["Err"] = "exit 4"
    daemon.on("GET", "/tasks", [failed])
    daemon.on("GET", "/tasks/t2/logs", Reply(chunks=[struct.pack(">BxxxI", 2, 5) + b"oops\n"]))
    ran = run("service", "update", "--force", "web")
    assert "overall progress: 0 out of 2 tasks, and 2 old still running\n" in ran.out
    assert ran.err == (
        "service update failed: update rolled back: web.2 on h3: exit 4\nLast log lines:\n  oops\n"
    )


@pytest.mark.usefixtures("clock")
def test_an_update_that_is_rolled_back_fails(run: Run, daemon: FakeDaemon) -> None:
    started = {"State": "rollback_started", "Message": "update rolled back"}
    done = {"State": "rollback_completed", "Message": "rollback completed"}
    update(daemon, {"State": "updating"}, started, done)
    failed = states("running", "failed")
    failed[1]["Status"]["Err"] = "exit\n" + "x" * 80
    daemon.on("GET", "/tasks", failed, failed, states("running", "running"))
    ran = run("service", "update", "--force", "web")
    assert (ran.err, ran.exit) == ("service update failed: update rolled back\n", 1)
    lines = ran.out.splitlines()
    assert lines[2:6] == [
        f"2/2: exit {'x' * 69}…",
        "overall progress: 1 out of 2 tasks",
        "rollback: update rolled back",
        "overall progress: rolling back update: 1 out of 2 tasks",
    ]


@pytest.mark.usefixtures("clock")
@pytest.mark.parametrize("words", [["rollback"], ["update", "--rollback"]])
def test_a_rollback_by_hand_succeeds(run: Run, daemon: FakeDaemon, words: list[str]) -> None:
    done = {"State": "rollback_completed", "Message": "rollback completed"}
    update(daemon, {"State": "rollback_started"}, done)
    daemon.on("GET", "/tasks", states("running", "starting"), states("running", "running"))
    ran = run("service", *words, "web")
    assert ran.exit == 0
    assert ran.out.endswith("verify: Service web converged\nrollback: rollback completed\n")


@pytest.mark.usefixtures("clock")
def test_running_tasks_are_no_success_while_the_update_goes_on(
    run: Run, daemon: FakeDaemon
) -> None:
    waits = {"State": "updating", "Message": "update in progress; waiting for task t: no node"}
    update(daemon, *[waits] * 60, {"State": "rollback_completed"})
    daemon.on("GET", "/tasks", states("running", "running"))
    ran = run("service", "update", "--force", "web")
    assert ran.exit == 1
    assert ran.out.count("waiting for: task t: no node\n") == 1


MODES: dict[str, dict[str, int]] = {
    "Replicated": {"Replicas": 2},
    "Global": {},
    "ReplicatedJob": {"MaxConcurrent": 2, "TotalCompletions": 2},
    "GlobalJob": {},
}


def with_one_ended(daemon: FakeDaemon, mode: str, state: str) -> list[dict[str, Any]]:
    """Return two tasks of a service: one is as it should be, the other one has ended."""
    update(daemon, {}, **{mode: MODES[mode]})
    good = "complete" if "Job" in mode else "running"
    for reply in daemon.script["GET", "/services/web"] if "Job" in mode else ():
        reply.body["JobStatus"] = {"JobIteration": {"Index": 7}}
    first, second = states(good, state, wanted=good)
    second |= {"ID": "t2", "ServiceID": "sid", "NodeID": "m", "DesiredState": "shutdown"}
    second["Status"]["Err"] = "exit 4" if state == "failed" else ""
    return [first, second]


@pytest.mark.usefixtures("clock")
@pytest.mark.parametrize("mode", MODES)
def test_waiting_fails_when_the_restart_policy_has_given_up(
    run: Run, daemon: FakeDaemon, mode: str
) -> None:
    tasks = with_one_ended(daemon, mode, "failed")
    daemon.on("GET", "/tasks", tasks)
    ran = run("service", "update", "--force", "web")
    assert ran.exit == 1
    assert "failed, and is not restarted: web.2 on h3: exit 4\n" in ran.err


@pytest.mark.usefixtures("clock")
@pytest.mark.parametrize("mode", MODES)
def test_waiting_goes_on_while_a_task_is_restarted(run: Run, daemon: FakeDaemon, mode: str) -> None:
    good, failed = with_one_ended(daemon, mode, "failed")
    again = failed | {"ID": "t3", "DesiredState": "ready", "Status": {"State": "ready"}}
    done = again | {"DesiredState": good["DesiredState"], "Status": good["Status"]}
    daemon.on("GET", "/tasks", *[[good, failed, again]] * 40, [good, failed, done])
    assert run("service", "update", "--force", "web").exit == 0


@pytest.mark.usefixtures("clock")
@pytest.mark.parametrize(
    ("mode", "state"), [("Replicated", "complete"), ("Global", "complete"), ("Global", "shutdown")]
)
def test_waiting_ends_without_tasks_that_completed_or_lost_their_node(
    run: Run, daemon: FakeDaemon, mode: str, state: str
) -> None:
    tasks = with_one_ended(daemon, mode, state)
    daemon.on("GET", "/tasks", tasks)
    assert run("service", "update", "--force", "web").exit == 0


@pytest.mark.usefixtures("clock")
@pytest.mark.parametrize(
    "status",
    [{"State": "rejected", "Err": enforcer.REASON}, {"State": "pending", "Err": "no room"}],
)
def test_waiting_passes_over_a_node_that_a_global_service_has_left(
    run: Run, daemon: FakeDaemon, status: dict[str, str]
) -> None:
    good, left = with_one_ended(daemon, "Global", "shutdown")
    tasks = [good, left | {"Status": status}]
    daemon.on("GET", "/tasks", *[tasks] * 100, Reply({"message": "still waits"}, 500))
    assert run("service", "update", "--force", "web").exit == 0


@pytest.mark.usefixtures("clock")
@pytest.mark.parametrize(("mode", "status"), [("Global", 0), ("GlobalJob", 1)])
def test_waiting_ends_if_no_node_fits(run: Run, daemon: FakeDaemon, mode: str, status: int) -> None:
    with_one_ended(daemon, mode, "failed")
    daemon.on("GET", "/tasks", *[[]] * 100, Reply({"message": "still waits"}, 500))
    ran = run("service", "update", "--force", "web")
    assert ran.exit == status
    assert "no active node meets" in ran.out + ran.err


@pytest.mark.usefixtures("clock")
def test_a_complete_rollback_waits_for_no_slot_without_a_node(run: Run, daemon: FakeDaemon) -> None:
    update(daemon, {"State": "rollback_started"}, {"State": "rollback_completed"})
    tasks = states("running", "pending")
    tasks[1]["Status"]["Err"] = "no suitable node"
    daemon.on("GET", "/tasks", *[tasks] * 100, Reply({"message": "still waits"}, 500))
    ran = run("service", "rollback", "web")
    assert ran.exit == 0
    assert ran.out.endswith("rollback completed; 1 of the tasks cannot be placed yet\n")


@pytest.mark.parametrize(("other", "status"), [("running", 0), ("failed", 1)])
def test_an_update_that_ignores_failures_needs_one_running_task(
    run: Run, daemon: FakeDaemon, other: str, status: int
) -> None:
    update(daemon, {"State": "completed"})
    for reply in daemon.script["GET", "/services/web"]:
        reply.body["Spec"]["UpdateConfig"] = {"FailureAction": "continue"}
    daemon.on("GET", "/tasks", [task | {"ID": "t"} for task in states("failed", other)])
    assert run("service", "update", "--force", "web").exit == status


@pytest.mark.usefixtures("clock")
def test_a_task_that_fails_while_it_is_watched_begins_the_wait_anew(
    run: Run, daemon: FakeDaemon
) -> None:
    update(daemon, {})
    good, bad = states("running", "running"), states("running", "starting")
    daemon.on("GET", "/tasks", good, bad, good)
    out = run("service", "update", "--force", "web").out
    assert out.count("verify: Detected task failure\n") == 1
    assert out.count("verify: Waiting 5 seconds") == 2


@pytest.mark.usefixtures("clock")
def test_a_global_service_waits_for_its_nodes(run: Run, daemon: FakeDaemon) -> None:
    update(daemon, {}, Global={})
    both = states("running", "running", first=0)
    both[1]["NodeID"] = "m"
    half = [both[0], {**both[1], "Status": {"State": "preparing", "Err": "no image"}}]
    daemon.on("GET", "/tasks", [], half, both)
    lines = run("service", "update", "--force", "web").out.splitlines()
    assert lines[1:6] == [
        "overall progress: waiting for new tasks",
        "overall progress: 0 out of 2 tasks",
        "h3: no image",
        "overall progress: 1 out of 2 tasks",
        "overall progress: 2 out of 2 tasks",
    ]


@pytest.mark.usefixtures("clock")
def test_a_global_job_waits_for_the_nodes_it_began_with(run: Run, daemon: FakeDaemon) -> None:
    update(daemon, {}, GlobalJob={})
    for reply in daemon.script["GET", "/services/web"]:
        reply.body["JobStatus"] = {"JobIteration": {"Index": 7}}
    one = states("complete", wanted="complete")
    late = [*one, {**states("running")[0], "NodeID": "late"}]
    daemon.on("GET", "/tasks", [], states("running", wanted="complete"), late)
    out = run("service", "update", "--force", "web").out
    assert out == "web\njob progress: waiting for tasks\njob complete\n"


@pytest.mark.usefixtures("clock")
def test_quiet_waits_without_words(run: Run, daemon: FakeDaemon) -> None:
    update(daemon, {})
    daemon.on("GET", "/tasks", states("preparing"), states("running", "running"))
    assert run("service", "rollback", "-q", "web").out == "web\n"
    assert len([target for target in daemon.asked() if "/tasks" in target]) > 10


def test_an_update_that_was_over_is_not_watched(run: Run, daemon: FakeDaemon) -> None:
    update(daemon, {"State": "completed"})
    assert run("service", "update", "--force", "web").out == "web\n"
    assert converging.POLL_SECONDS == 0.2


# -- logs ------------------------------------------------------------------------------


def frame(kind: int, line: str) -> bytes:
    """Return a frame of a log stream."""
    data = line.encode()
    return struct.pack(">B3xI", kind, len(data)) + data


DETAILS = ",".join(f"com.docker.swarm.{kind}.id={kind}id" for kind in ("node", "service", "task"))


def logging_service(daemon: FakeDaemon, tty: bool, *chunks: bytes) -> None:
    service = json.loads(json.dumps(SERVICE))
    service["Spec"]["TaskTemplate"]["ContainerSpec"]["TTY"] = tty
    service["Spec"]["Mode"]["Replicated"]["Replicas"] = 10
    daemon.on("GET", "/services/web", service)
    daemon.on("GET", "/services/web/logs", Reply(chunks=list(chunks)))
    daemon.on("GET", "/tasks/taskid", {"Slot": 3})


def test_logs_with_everything(run: Run, daemon: FakeDaemon) -> None:
    line = frame(1, f"2026-01-01T00:00:00.000000000Z a%3D=b%2C,{DETAILS} hi there\n")
    logging_service(daemon, False, line)
    flags = ("--details", "-t", "-f", "-n", "5", "--since", "100", "--no-resolve", "--no-trunc")
    ran = run("service", "logs", *flags, "web")
    assert ran.out == (
        "2026-01-01T00:00:00.000000000Z serviceid.3.taskid@nodeid     | a==b, hi there\n"
    )
    assert (
        "GET /v1.41/services/web/logs?details=1&follow=1&since=100&stderr=1&stdout=1"
        "&tail=5&timestamps=1"
    ) in daemon.asked()


def test_raw_logs_are_left_alone(run: Run, daemon: FakeDaemon) -> None:
    logging_service(daemon, False, frame(1, "\x1b[1mout\n"), frame(2, "err\n"))
    ran = run("service", "logs", "--raw", "web")
    assert (ran.out, ran.err) == ("\x1b[1mout\n", "err\n")


def test_logs_of_terminals_are_only_raw(run: Run, daemon: FakeDaemon) -> None:
    logging_service(daemon, True, b"no frames\r\n")
    assert run("service", "logs", "web").err == "tty service logs only supported with --raw\n"
    assert run("service", "logs", "--raw", "web").out == "no frames\r\n"


def test_an_error_in_the_stream_ends_logs(run: Run, daemon: FakeDaemon) -> None:
    logging_service(daemon, False, frame(3, "Error grabbing logs: node gone"))
    ran = run("service", "logs", "web")
    text = "error from daemon in stream: Error grabbing logs: node gone\n"
    assert (ran.err, ran.exit) == (text, 1)


# -- credentials -----------------------------------------------------------------------

SECRET = "do-not-show"


@pytest.fixture
def config(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return the path of docker's config file, which does not exist yet."""
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    return tmp_path / "config.json"


def sent(header: str) -> Any:
    return json.loads(urlsafe_b64decode(header))


def test_credentials_come_from_dockers_config(config: Path) -> None:
    assert sent(credentials.for_image("a")) == {}
    auth = {"auth": b64encode(f"me:{SECRET}".encode()).decode()}
    hub, old = "https://index.docker.io/v1/", "https://h.example:5000/v1/"
    config.write_text(json.dumps({"auths": {hub: auth, old: {**auth, "identitytoken": "t"}}}))
    known = {"username": "me", "password": SECRET}
    assert sent(credentials.for_image("a/b:1")) == {**known, "serveraddress": hub}
    found = sent(credentials.for_image("h.example:5000/b"))
    assert found == {**known, "serveraddress": "h.example:5000", "identitytoken": "t"}
    assert sent(credentials.for_image("other.example/b")) == {}


def helper(folder: Path, monkeypatch: pytest.MonkeyPatch, text: str, status: int = 0) -> None:
    """Install a credential helper that prints `text`."""
    program = folder / "docker-credential-mine"
    program.write_text(f"#!/bin/sh\nread host; echo '{text}'\nexit {status}\n")
    program.chmod(0o755)
    monkeypatch.setenv("PATH", f"{folder}:/usr/bin:/bin")


def test_credentials_come_from_helpers(config: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    config.write_text(json.dumps({"credHelpers": {"h.example": "mine"}}))
    helper(config.parent, monkeypatch, json.dumps({"Username": "me", "Secret": SECRET}))
    found = sent(credentials.for_image("h.example/b"))
    assert found == {"username": "me", "password": SECRET, "serveraddress": "h.example"}
    helper(config.parent, monkeypatch, json.dumps({"Username": "<token>", "Secret": "t"}))
    assert sent(credentials.for_image("h.example/b"))["identitytoken"] == "t"
    helper(config.parent, monkeypatch, "credentials not found in native keychain", 1)
    assert sent(credentials.for_image("h.example/b")) == {}


def test_credentials_are_sent_and_never_shown(
    run: Run, daemon: FakeDaemon, config: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    script(daemon)
    config.write_text(json.dumps({"credsStore": "mine"}))
    words = ("service", "create", "-d", "--with-registry-auth", "x:1")
    helper(config.parent, monkeypatch, json.dumps({"Username": "me", "Secret": SECRET}))
    assert run(*words).exit == 0
    headers = [request.auth for request in daemon.requests if request.auth]
    assert [sent(header)["password"] for header in headers] == [SECRET] * 2
    helper(config.parent, monkeypatch, f"bad {SECRET}", 1)
    ran = run(*words)
    assert ran.err == "error getting credentials: docker-credential-mine failed\n"
    config.write_text(json.dumps({"auths": {"https://index.docker.io/v1/": {"auth": SECRET}}}))
    ran = run(*words)
    assert ran.exit == 1 and SECRET not in ran.err + ran.out


@pytest.mark.usefixtures("clock")
def test_a_rotation_does_not_wait_for_ever_for_tasks_that_keep_failing(
    run: Run, daemon: FakeDaemon
) -> None:
    good, failed = with_one_ended(daemon, "Replicated", "failed")
    good["ID"] = "t1"
    starting = failed | {"DesiredState": "ready", "Status": {"State": "ready"}}
    polls = [[good, failed | {"ID": f"t{n}"}, starting | {"ID": f"t{n + 1}"}] for n in range(2, 9)]
    use = {"ConfigName": "site", "ConfigID": "c1", "File": {"Name": "site"}}
    spec = {"Name": "web", "TaskTemplate": {"ContainerSpec": {"Configs": [use]}}}
    daemon.on("GET", "/tasks", *polls)
    daemon.on("GET", "/services", [{"ID": "web", "Version": {"Index": 1}, "Spec": spec}])
    daemon.script["GET", "/configs"] = [Reply([{"ID": "c1", "Spec": {"Name": "site"}}])]
    daemon.on("POST", "/configs/create", {"ID": "c2"}).on("POST", "/services/web/update", {})
    ran = run("config", "rotate", "site", "-", stdin="new")
    assert ran.exit == 1
    assert "service web: its tasks keep failing: web.2 on h3: exit 4" in ran.err
    assert "/tasks/t5/logs" in str(daemon.asked())


DENIED = Reply.error(500, 'Head "https://h.example/v2/x/manifests/1": no basic auth credentials')


@pytest.mark.usefixtures("config")
@pytest.mark.parametrize(
    ("flags", "text"),
    [
        ([], "run `docker login` and add --with-registry-auth"),
        (["--with-registry-auth"], "--with-registry-auth has no login to send for h.example"),
    ],
)
@pytest.mark.parametrize("command", ["service", "stack"])
def test_a_missing_login_is_named_once(
    run: Run, daemon: FakeDaemon, command: str, flags: list[str], text: str
) -> None:
    script(daemon)
    for name in "xy":
        daemon.on("GET", f"/distribution/h.example/{name}:1/json", DENIED)
    if command == "service":
        ran = run("service", "create", "-d", *flags, "h.example/x:1")
    else:
        require_compose()
        for kind in ("nodes", "services", "networks", "secrets", "configs"):
            daemon.script["GET", f"/{kind}"] = [Reply([])]
        file = json.dumps({"services": {name: {"image": f"h.example/{name}:1"} for name in "xy"}})
        ran = run("stack", "deploy", "--dry-run", "-c", "-", *flags, "shop", stdin=file)
    assert text in ran.err and ran.err.count("--with-registry-auth") == 1


def test_stop_delay_is_a_label_of_the_container(run: Run, daemon: FakeDaemon) -> None:
    script(daemon)
    daemon.on("GET", "/nodes", [{"ID": "n", "Description": {}}])
    ran = run("service", "update", "-d", "--stop-delay", "1m30s", "web")
    container = daemon.bodies()[-1]["TaskTemplate"]["ContainerSpec"]
    assert container["Labels"]["swarmd.stop-delay"] == "1m30s"
    assert "the stop delay has no effect on Docker Engine nodes" in ran.err
    for wrong in ("20", "11m", "-1s", ""):
        assert "expected 0s to 10m" in run("service", "update", f"--stop-delay={wrong}", "web").err


@pytest.mark.parametrize(
    ("words", "meant"),
    [
        ("logs web", "swarmctl service logs"),
        ("ps", "swarmctl task ls"),
        ("service restart web", "swarmctl service update --force"),
    ],
)
def test_a_command_that_people_try_names_the_right_one(run: Run, words: str, meant: str) -> None:
    ran = run(*words.split())
    assert ran.exit == 1 and meant in ran.err
    assert "Did you mean" not in ran.err and "docker" not in ran.err
