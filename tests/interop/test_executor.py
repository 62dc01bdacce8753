"""swarmd workers run containers on a real engine, with a stock manager and with ours."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Iterator
from typing import Any

import pytest

from tests.harness.lab.engines import Engine, Lan, import_busybox, wait_until
from tests.harness.lab.quorum import Node, init, join, wait_listed
from tests.harness.lab.swarmds import Swarmd

pytestmark = [pytest.mark.engine, pytest.mark.timeout(400)]

BOX = ("--no-resolve-image", "box:latest", "/bin/busybox")


@pytest.fixture
def engine(lan: Lan) -> Iterator[Engine]:
    """Run an engine with a bridge on the worker's host. It is not in the swarm."""
    resources = ("--node-generic-resource", "gpu=u1")
    with Engine("w", lan=lan, args=resources) as made:
        import_busybox(made)
        yield made


@pytest.fixture
def worker(lan: Lan, engine: Engine) -> Iterator[Swarmd]:
    args = ("--engine", f"unix://{engine.socket}", "--network-service", "none")
    with Swarmd("w", lan=lan, args=args) as made:
        yield made


@pytest.fixture(params=["stock", "ours"])
def boss(request: pytest.FixtureRequest, lan: Lan, worker: Swarmd) -> Iterator[Node]:
    """Yield a manager whose swarm the worker has joined. Its own node runs no tasks."""
    made = Engine("m", lan=lan) if request.param == "stock" else Swarmd("m", lan=lan)
    with made:
        init(made, "--availability", "drain")
        join(worker, made, "worker")
        wait_listed(made, w="Ready")
        yield made


def create(boss: Node, name: str, *words: str, options: tuple[str, ...] = ()) -> None:
    boss.docker("service", "create", "--detach", "--name", name, *options, *BOX, *words)


def rows(boss: Node, name: str) -> list[str]:
    """Return state and error of a service's tasks, newest first."""
    line = "{{.CurrentState}}|{{.Error}}"
    return boss.docker("service", "ps", name, "--no-trunc", "--format", line).stdout.splitlines()


def container(engine: Engine, service: str) -> str:
    """Return the running container of a service, or ""."""
    labelled = f"label=com.docker.swarm.service.name={service}"
    return engine.docker("ps", "-q", "--no-trunc", "--filter", labelled).stdout.strip()


def runs(boss: Node, engine: Engine, service: str) -> str:
    """Wait until the service's only task runs. Returns its container."""

    def running() -> str:
        found = rows(boss, service)
        return container(engine, service) if found and found[0].startswith("Running") else ""

    try:
        return str(wait_until(f"{service} runs", running, 60))
    except TimeoutError:
        raise TimeoutError(f"{service}: {rows(boss, service)}") from None


def within(engine: Engine, container: str, *words: str) -> str:
    return engine.docker("exec", container, "/bin/busybox", *words).stdout


def test_a_task_runs_and_ends_with_its_service(boss: Node, engine: Engine) -> None:
    create(boss, "one", "sleep", "100000")
    found = runs(boss, engine, "one")
    shown: Any = json.loads(engine.docker("inspect", found).stdout)[0]
    assert shown["Name"].startswith("/one.1.")
    boss.docker("service", "rm", "one")
    wait_until("the container is gone", lambda: not engine.docker("ps", "-aq").stdout.strip(), 60)


SCRIPT = """
busybox echo to out; busybox echo to err >&2
trap 'busybox echo asked to end; exit 0' USR1
while true; do busybox sleep 0.1; done
"""
SHELL = ("sh", "-c", SCRIPT)


def test_a_container_gets_what_its_spec_names(boss: Node, engine: Engine) -> None:
    boss.docker("secret", "create", "word", "-", stdin="hush")
    boss.docker("config", "create", "page", "-", stdin="<html>")
    templated = '{{.Service.Name}} {{.Node.Hostname}} {{secret "word"}} {{env "WHERE"}}'
    boss.docker("config", "create", "--template-driver", "golang", "made", "-", stdin=templated)
    options = [
        *("--secret", "source=word,target=word,uid=7,gid=8,mode=0400"),
        *("--config", "source=page,target=/etc/page", "--config", "source=made,target=/made"),
        *("--env", "WHERE={{.Node.Hostname}}/{{.Task.Slot}}", "--hostname", "{{.Service.Name}}-x"),
        *("--mount", "type=tmpfs,target=/scratch,tmpfs-size=1048576"),
        *("--mount", "type=volume,source=kept-{{.Task.Slot}},target=/kept"),
        *("--stop-signal", "USR1", "--stop-grace-period", "20s", "--init"),
        *("--limit-memory", "64M", "--ulimit", "nofile=77:99", "--cap-drop", "CHOWN"),
        *("--host", "peer:10.9.8.7", "--dns", "10.1.1.1", "--user", "7:8", "--label", "a=b"),
        *("--container-label", "kind=test", "--generic-resource", "gpu=1"),
    ]
    create(boss, "full", *SHELL, options=tuple(options))
    found = runs(boss, engine, "full")
    assert within(engine, found, "cat", "/run/secrets/word") == "hush"
    assert within(engine, found, "stat", "-c", "%u %g %a", "/run/secrets/word") == "7 8 400\n"
    assert within(engine, found, "cat", "/etc/page") == "<html>"
    assert within(engine, found, "cat", "/made") == "full w hush w/1"
    assert within(engine, found, "hostname") == "full-x\n"
    assert "10.9.8.7\tpeer" in within(engine, found, "cat", "/etc/hosts")
    assert "/scratch tmpfs" in within(engine, found, "cat", "/proc/mounts")
    # Not by `ulimit` in a new process: runc may start it with the hard limit as its soft one.
    limits = within(engine, found, "sh", "-c", "grep 'open files' /proc/1/limits")
    assert limits.split()[3:5] == ["77", "99"]
    shown: Any = json.loads(engine.docker("inspect", found).stdout)[0]
    assert {"WHERE=w/1", "DOCKER_RESOURCE_GPU=u1"} <= set(shown["Config"]["Env"])
    assert shown["Config"]["Labels"]["kind"] == "test"
    assert shown["HostConfig"]["Memory"] == 64 << 20
    assert shown["HostConfig"]["Init"] is True
    secrets = [one["Source"] for one in shown["Mounts"] if one["Destination"].startswith("/run/")]
    kinds = engine.host.run(["stat", "-f", "-c", "%T", *secrets]).stdout.split()
    assert kinds == ["tmpfs"]
    assert engine.docker("volume", "ls", "-q").stdout.split() == ["kept-1"]

    lines = boss.docker("service", "logs", "--raw", "full")
    assert (lines.stdout, lines.stderr) == ("to out\n", "to err\n")
    assert boss.docker("service", "logs", "--raw", "--tail", "0", "full").stdout == ""
    boss.docker("service", "rm", "full")
    wait_until("the container is gone", lambda: not engine.docker("ps", "-aq").stdout.strip(), 15)
    assert engine.host.run(["ls", *secrets], check=False).returncode != 0


def test_a_client_follows_the_log_of_tasks_that_come_and_go(boss: Node, engine: Engine) -> None:
    talk = "while true; do busybox echo here $HOSTNAME; busybox sleep 0.2; done"
    quick = ("--stop-grace-period", "0s", "--hostname", "h{{.Task.Slot}}")
    create(boss, "talks", "sh", "-c", talk, options=quick)
    assert boss.host is not None
    follow = ("docker", "-H", f"unix://{boss.socket}", "service", "logs", "--raw", "-f", "talks")
    reader = boss.host.popen(follow, stdout=subprocess.PIPE, text=True)
    output = reader.stdout
    assert output is not None
    wait_until("it talks", lambda: output.readline() == "here h1\n", 60)
    boss.docker("service", "scale", "--detach", "talks=2")
    wait_until("both talk", lambda: output.readline() == "here h2\n", 60)
    assert reader.poll() is None
    reader.kill()


def test_a_published_port_responds_and_is_reported(boss: Node, engine: Engine) -> None:
    serve = "while true; do busybox echo hello | busybox nc -l -p 80; done"
    publish = ("--publish", "mode=host,target=80", "--stop-grace-period", "0s")
    create(boss, "web", "sh", "-c", serve, options=publish)
    runs(boss, engine, "web")
    port = boss.docker("service", "ps", "web", "--format", "{{.Ports}}").stdout
    assert port.startswith("*:") and port.endswith("->80/tcp\n"), port
    number = port.removeprefix("*:").partition("-")[0]
    said = engine.host.run(["busybox", "nc", engine.ip, number], timeout=10).stdout
    assert said == "hello\n"


def test_a_task_uses_the_network_of_the_host(boss: Node, engine: Engine) -> None:
    quick = ("--stop-grace-period", "0s")
    create(boss, "host", "sleep", "100000", options=(*quick, "--network", "host"))
    create(boss, "bridge", "sleep", "100000", options=(*quick, "--network", "bridge"))
    assert engine.ip in within(engine, runs(boss, engine, "host"), "ip", "addr")
    assert "172." in within(engine, runs(boss, engine, "bridge"), "ip", "addr")


def test_tasks_of_an_engine_that_restarts_are_replaced(boss: Node, engine: Engine) -> None:
    delay = ("--restart-delay", "1s", "--stop-grace-period", "0s")
    create(boss, "one", "sleep", "100000", options=delay)
    before = runs(boss, engine, "one")
    engine.restart()
    wait_until("another one runs", lambda: container(engine, "one") not in ("", before), 90)
    runs(boss, engine, "one")
    assert [row.partition(" ")[0] for row in rows(boss, "one")] == ["Running", "Failed"]


def test_tasks_that_end_are_told_with_their_reasons(boss: Node, engine: Engine) -> None:
    once = ("--restart-condition", "none", "--stop-grace-period", "0s")
    create(boss, "fails", "sh", "-c", "exit 3", options=once)
    create(boss, "ends", "true", options=once)
    check = (
        "--health-cmd",
        "/bin/busybox false",
        "--health-interval",
        "1s",
        "--health-retries",
        "1",
    )
    create(boss, "sick", "sleep", "1000", options=(*once, *check))
    missing = ("--detach", "--no-resolve-image", "--name", "missing", *once)
    boss.docker("service", "create", *missing, "localhost:1/nothing:latest")
    overlay = ("--network", "far")
    boss.docker("network", "create", "--driver", "overlay", "far")
    create(boss, "far", "sleep", "1000", options=(*once, *overlay))
    wanted = {
        "fails": ("Failed", '"task: non-zero exit (3)"'),
        "ends": ("Complete", ""),
        "sick": ("Failed", '"task: non-zero exit (137): dockerexec: unhealthy container: OCI'),
        "missing": ("Rejected", '"No such image: localhost:1/nothing:latest: '),
        "far": ("Pending", '"no suitable node ('),
    }
    for name, (state, error) in wanted.items():

        def told(name: str = name, state: str = state, error: str = error) -> bool:
            found = rows(boss, name)
            if not found:
                return False
            row = found[0].partition("|")
            return row[0].startswith(state) and row[2].startswith(error)

        try:
            wait_until(f"{name} ended", told, 40)
        except TimeoutError:
            raise TimeoutError(f"{name}: {rows(boss, name)}") from None
    reason = "missing plugin" if isinstance(boss, Engine) else "no overlay networks"
    assert f"{reason} on 1 node" in rows(boss, "far")[0]


def test_containers_outlive_a_restart_and_leave_a_drained_node(
    boss: Node, engine: Engine, worker: Swarmd
) -> None:
    options = ("--stop-grace-period", "0s", "--secret", "word")
    boss.docker("secret", "create", "word", "-", stdin="hush")
    create(boss, "stays", "sleep", "100000", options=options)
    create(boss, "goes", "sleep", "100000", options=options)
    found, other = runs(boss, engine, "stays"), runs(boss, engine, "goes")
    worker.kill()
    boss.docker("service", "rm", "goes")
    worker.start()
    everything = ("ps", "-aq", "--no-trunc")
    wait_until("the leftover is gone", lambda: other not in engine.docker(*everything).stdout, 60)
    assert runs(boss, engine, "stays") == found
    assert len(rows(boss, "stays")) == 1
    assert within(engine, found, "cat", "/run/secrets/word") == "hush"

    boss.docker("node", "update", "--availability", "drain", "w")
    wait_until("the node is empty", lambda: not container(engine, "stays"), 60)
    assert wait_until("it waits", lambda: rows(boss, "stays")[0].startswith("Pending"), 60)
    boss.docker("node", "update", "--availability", "active", "w")
    assert runs(boss, engine, "stays") != found
    worker.docker("swarm", "leave")
    assert engine.docker("ps", "-aq").stdout == ""
