"""All that services do, with both docker command lines: two stock workers and one of swarmd."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.harness.lab.engines import Engine, Lan, import_busybox, require_engine, wait_until
from tests.harness.lab.podman import Podman
from tests.harness.lab.quorum import Node, init, join, wait_listed
from tests.harness.lab.swarmds import Swarmd
from tests.interop.test_services_stock import (
    OLD_CLI,
    SERVE,
    SHELL,
    running,
    wait_running,
)

pytestmark = [pytest.mark.engine, pytest.mark.timeout(600)]

CREATE = ("service", "create", "--no-resolve-image")
SHOW = "busybox cat /run/secrets/word /plain; while :; do busybox echo hi | busybox nc -lp 80; done"


class Swarm:
    """A manager `m`, the stock workers `e1` and `e2`, and `w` of swarmd beside an engine."""

    def __init__(self, lan: Lan, cli: str, engine: Engine) -> None:
        self.manager = Swarmd("m", lan=lan, stock_cli=cli)
        self.stock = [Engine(name, lan=lan, args=("--iptables=false",)) for name in ("e1", "e2")]
        self.engine = engine
        self.worker = Swarmd("w", lan=lan, args=("--engine", f"unix://{engine.socket}"))

    def form(self) -> None:
        """Bring all nodes into one swarm."""
        init(self.manager)
        for engine in (*self.stock, self.engine):
            import_busybox(engine)
        nodes: tuple[Node, ...] = (*self.stock, self.worker)
        for node in nodes:
            join(node, self.manager, "worker")
        wait_listed(self.manager, e1="Ready", e2="Ready", w="Ready")

    def nothing_is_left(self) -> bool:
        """Return whether no engine has a container any more."""
        return not any(one.docker("ps", "-aq").stdout for one in (*self.stock, self.engine))


@pytest.fixture(params=["docker", OLD_CLI, "podman"])
def swarm(request: pytest.FixtureRequest, lan: Lan) -> Iterator[Swarm]:
    """Yield a swarm with Docker Engines and each command line, and one with a Podman."""
    podman = request.param == "podman"
    require_engine(request.param)
    with Podman("w", lan=lan) if podman else Engine("w", lan=lan, args=()) as engine:
        made = Swarm(lan, "docker" if podman else request.param, engine)
        with made.manager, made.stock[0], made.stock[1], made.worker:
            made.form()
            yield made


def test_a_tour_of_services(swarm: Swarm, tmp_path: Path) -> None:
    show_payloads(swarm, tmp_path)
    run_jobs(swarm.manager)
    update(swarm.manager)
    move(swarm)
    swarm.manager.docker("service", "rm", "web")
    wait_until("nothing is left", swarm.nothing_is_left, 60)


def show_payloads(swarm: Swarm, tmp_path: Path) -> None:
    """Run a global service that shows a secret and a config, and answers on a port of each host."""
    docker = swarm.manager.docker
    for kind, name in (("secret", "word"), ("config", "plain")):
        (tmp_path / name).write_text(f"a {kind}\n")
        docker(kind, "create", name, str(tmp_path / name))
    options = ("--secret", "word", "--config", "source=plain,target=/plain", "--mode", "global")
    port = ("--publish", "mode=host,target=80,published=8088", "--stop-grace-period", "0s")
    docker(*CREATE, "--name", "all", *options, *port, "box:latest", SHELL, "sh", "-c", SHOW)
    assert running(swarm.manager, "all") == ["e1", "e2", "w"]
    wanted = sorted(["a secret", "a config"] * 3)
    logs = ("service", "logs", "--raw", "all")
    wait_until("all show it", lambda: sorted(docker(*logs).stdout.splitlines()) == wanted, 20)
    for node in (*swarm.stock, swarm.worker):
        call = [SHELL, "nc", "-w", "5", node.ip, "8088"]

        def responds(call: list[str] = call) -> bool:  # not while the server starts again
            return swarm.manager.run(call, check=False).stdout == "hi\n"

        wait_until("it answers", responds, 20)
    docker("service", "rm", "all")
    docker("secret", "rm", "word")
    docker("config", "rm", "plain")
    wait_until("nothing is left", swarm.nothing_is_left, 60)


def run_jobs(manager: Swarmd) -> None:
    """Run both kinds of jobs to their end."""
    job = ("--mode", "replicated-job", "--replicas", "6", "--max-concurrent", "4")
    manager.docker(*CREATE, "--name", "job", *job, "box:latest", SHELL, "true")
    manager.docker(*CREATE, "--name", "each", "--mode", "global-job", "box:latest", SHELL, "true")
    listed = manager.docker("service", "ls", "--format", "{{.Name}} {{.Replicas}}").stdout
    assert "job 0/4 (6/6 completed)" in listed and "each 0/0 (3/3 completed)" in listed
    manager.docker("service", "rm", "job", "each")


def update(manager: Swarmd) -> None:
    """Scale and update a service: an update that works, one that pauses, one that rolls back."""
    new = ("--update-monitor", "1s", "--restart-delay", "1s", "--update-parallelism", "2")
    manager.docker(*CREATE, "--name", "web", "--replicas", "2", *new, "box:latest", *SERVE)
    manager.docker("service", "scale", "web=6")
    assert running(manager, "web") == ["e1", "e1", "e2", "e2", "w", "w"]
    manager.docker("service", "update", "--no-resolve-image", "--env-add", "A=1", "web")
    broken = ("service", "update", "--no-resolve-image", "--args", f"{SHELL} false")
    paused = manager.docker(*broken, "web", check=False)
    assert "service update paused: update paused due to failure" in paused.stdout + paused.stderr
    manager.docker("service", "rollback", "web", timeout=120)
    wait_running(manager, "web", "e1", "e1", "e2", "e2", "w", "w")
    back = ("--update-failure-action", "rollback")
    manager.docker(*broken, *back, "web", check=False, timeout=120)
    state = "{{.UpdateStatus.State}}"
    shown = ("service", "inspect", "--format", state, "web")
    wait_until("it is back", lambda: "rollback_completed" in manager.docker(*shown).stdout, 60)
    wait_running(manager, "web", "e1", "e1", "e2", "e2", "w", "w")


def move(swarm: Swarm) -> None:
    """Drain a node and use it again, then kill the worker of swarmd."""
    manager, nodes = swarm.manager, ["e1", "e2", "w"]
    manager.docker("node", "update", "--availability", "drain", "e1")
    wait_running(manager, "web", "e2", "e2", "e2", "w", "w", "w")
    manager.docker("node", "update", "--availability", "active", "e1")
    swarm.worker.kill()
    wait_until("all are elsewhere", lambda: running(manager, "web")[3:] == nodes[1:2] * 3, 60)
    assert running(manager, "web")[:3] == nodes[:1] * 3
    swarm.worker.start()
    wait_until("the old ones end", lambda: not swarm.engine.docker("ps", "-q").stdout, 60)
