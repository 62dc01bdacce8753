"""Services on stock workers, managed by swarmd and controlled by the stock command lines."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.harness.lab.engines import Engine, Lan, import_busybox, wait_until
from tests.harness.lab.swarmds import Swarmd

pytestmark = [pytest.mark.engine, pytest.mark.timeout(400)]

SHELL = "/bin/busybox"
# Ends immediately when told to stop. The shell does not forward the signal, so it needs the trap.
SERVE = (SHELL, "sh", "-c", f"trap 'exit 0' TERM; while :; do {SHELL} sleep 0.2; done")
OLD_CLI = "/usr/bin/docker"

STACK = """
version: "3.8"
services:
  web:
    image: box:latest
    command:
      - /bin/busybox
      - sh
      - -c
      - echo hello; /bin/busybox cat /run/secrets/word /plain; exec /bin/busybox httpd -f -p 80
    networks: [back]
    secrets: [word]
    configs: [{source: plain, target: /plain}]
    ports: [{target: 80, published: 8088, mode: host}]
    deploy: {replicas: 2, placement: {max_replicas_per_node: 1}}
networks: {back: {driver: overlay, attachable: true}}
secrets: {word: {file: ./word}}
configs: {plain: {file: ./plain}}
"""


@pytest.fixture
def swarm(lan: Lan) -> Iterator[tuple[Swarmd, Engine, Engine]]:
    """Run a manager without containers and two stock workers."""
    with (
        Swarmd("m1", lan=lan) as manager,
        Engine("e1", lan=lan, args=("--iptables=false",)) as one,
        Engine("e2", lan=lan, args=("--iptables=false",)) as two,
    ):
        manager.ctl("init", "--advertise-addr", manager.ip)
        for engine in (one, two):
            import_busybox(engine)
            engine.docker("swarm", "join", "--token", manager.token(), f"{manager.ip}:2377")
        yield manager, one, two


def running(manager: Swarmd, service: str) -> list[str]:
    """Return the nodes on which tasks of a service run and should run."""
    shown = "{{.Node}} {{.CurrentState}}"
    wanted = ("--filter", "desired-state=running", "--format", shown)
    rows = manager.docker("service", "ps", service, *wanted, check=False).stdout.splitlines()
    return sorted(row.split()[0] for row in rows if row.split()[1:2] == ["Running"])


def wait_running(manager: Swarmd, service: str, *nodes: str, timeout: float = 60) -> None:
    wait_until(
        f"{service} runs on {nodes}", lambda: running(manager, service) == list(nodes), timeout
    )


def test_a_stack_with_all_it_needs(swarm: tuple[Swarmd, Engine, Engine], tmp_path: Path) -> None:
    manager, one, two = swarm
    (tmp_path / "word").write_text("hush\n")
    (tmp_path / "plain").write_text("open\n")
    (tmp_path / "stack.yml").write_text(STACK)
    deploy = ("stack", "deploy", "--resolve-image", "never", "-c", str(tmp_path / "stack.yml"), "s")
    manager.docker(*deploy)
    wait_running(manager, "s_web", "e1", "e2")

    def logged() -> bool:
        lines = manager.docker("service", "logs", "--raw", "s_web").stdout.split()
        return sorted(lines) == sorted(["hello", "hush", "open"] * 2)

    wait_until("both tasks print what they were given", logged, 20)
    response = one.host.run([SHELL, "wget", "-O", "-", f"http://{two.ip}:8088/"], check=False)
    assert "404 Not Found" in response.stderr, "the server answers on the host's port"
    inside = one.docker("run", "--rm", "--network", "s_back", "box:latest", SHELL, "ip", "addr")
    assert "inet 10.0." in inside.stdout, "containers outside of services join, too"
    manager.docker("stack", "rm", "s")
    wait_until("nothing is left", lambda: not one.docker("ps", "-q").stdout.split(), 40)
    assert manager.docker("service", "ls", "-q").stdout == ""
    assert "s_back" not in manager.docker("network", "ls").stdout


def test_updates_that_fail_and_nodes_that_vanish(swarm: tuple[Swarmd, Engine, Engine]) -> None:
    manager, _, two = swarm
    new = ("--no-resolve-image", "--update-monitor", "1s", "--restart-delay", "1s")
    manager.docker(
        "service", "create", "--name", "web", "--replicas", "2", *new, "box:latest", *SERVE
    )
    assert running(manager, "web") == ["e1", "e2"]
    broken = ("service", "update", "--no-resolve-image", "--args", f"{SHELL} false")
    paused = manager.docker(*broken, "web", check=False)
    assert "service update paused: update paused due to failure" in paused.stdout + paused.stderr
    manager.docker("service", "rollback", "web", timeout=120)
    wait_running(manager, "web", "e1", "e2")
    manager.docker(*broken, "--update-failure-action", "rollback", "web", check=False, timeout=120)

    def state() -> str:
        return str(manager.json("service", "inspect", "web")[0]["UpdateStatus"]["State"])

    wait_until("the way back is complete", lambda: state() == "rollback_completed", 60)
    wait_running(manager, "web", "e1", "e2")
    manager.docker("node", "update", "--availability", "drain", "e1")
    wait_running(manager, "web", "e2", "e2")
    manager.docker("node", "update", "--availability", "active", "e1")
    two.kill()
    wait_running(manager, "web", "e1", "e1")


def test_global_services_and_jobs_by_the_old_command_line(lan: Lan) -> None:
    with Swarmd("m1", lan=lan, stock_cli=OLD_CLI) as manager, Engine("e1", lan=lan) as engine:
        manager.ctl("init", "--advertise-addr", manager.ip)
        import_busybox(engine)
        engine.docker("swarm", "join", "--token", manager.token(), f"{manager.ip}:2377")
        create = ("service", "create", "--no-resolve-image")
        manager.docker(*create, "--name", "all", "--mode", "global", "box:latest", *SERVE)
        assert running(manager, "all") == ["e1"]
        job = ("--mode", "replicated-job", "--replicas", "3", "--max-concurrent", "2")
        manager.docker(*create, "--name", "job", *job, "box:latest", SHELL, "true")
        listed = manager.docker("service", "ls", "--format", "{{.Name}} {{.Replicas}}").stdout
        assert "job 0/2 (3/3 completed)" in listed
        manager.docker(
            *create, "--name", "each", "--mode", "global-job", "box:latest", SHELL, "true"
        )
        manager.docker("service", "rm", "all", "job", "each")
        wait_until(
            "no task is left", lambda: not manager.docker("node", "ps", "-q", "e1").stdout, 40
        )
