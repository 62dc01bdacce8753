"""swarmctl's commands for services with a real swarmd, without and with a stock worker."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.harness.lab.daemons import ROOT, Daemon, daemon_place
from tests.harness.lab.engines import Engine, Lan, import_busybox, require_engine, wait_until
from tests.harness.lab.swarmds import Swarmd


def ctl(daemon: Daemon, *words: str, stdin: str = "") -> str:
    """Run swarmctl. Returns its output, and raises if it fails."""
    command = [sys.executable, "-m", "swarmctl", "-H", f"unix://{daemon.socket}", *words]
    done = subprocess.run(command, capture_output=True, text=True, input=stdin, cwd=ROOT)
    assert done.returncode == 0, done.stderr
    return done.stdout


def test_a_task_that_fits_nowhere_is_explained() -> None:
    with daemon_place() as place, Daemon(place / "m") as manager:
        manager.init()
        ctl(manager, "secret", "create", "key", "-", stdin="hidden")
        create = ("service", "create", "-d", "--no-resolve-image", "--secret", "key")
        ctl(manager, *create, "--name", "web", "--constraint", "node.labels.zone==a", "x:1")
        assert "web       replicated   0/1        x:1" in ctl(manager, "service", "ls")
        wait_until("the scheduler looked", lambda: "no suitable" in ctl(manager, "task", "ls"))
        [task] = ctl(manager, "task", "ls", "-q").split()
        assert re.search(
            r"\nError:   no suitable node \(.*\)\n\nNODE +REASON\n\S+ +\S.*\n$",
            ctl(manager, "task", "why", task[:10]),
        )
        assert ctl(manager, "service", "rm", "web") == "web\n"


@pytest.mark.engine
@pytest.mark.timeout(300)
def test_a_service_runs_updates_and_logs(tmp_path: Path) -> None:
    require_engine()
    with Lan() as lan, Swarmd("m1", lan=lan) as manager, Engine("e1", lan=lan) as engine:
        import_busybox(engine)
        manager.ctl("init", "--advertise-addr", manager.ip, "--availability", "drain")
        engine.docker("swarm", "join", "--token", manager.token(), f"{manager.ip}:2377")
        wait_until("the worker is ready", lambda: manager.node_states().get("e1") == "Ready")
        command = ("/bin/busybox", "sh", "-c", "echo $WORD; exec /bin/busybox sleep 600")
        options = ("--no-resolve-image", "--network", "host", "--update-monitor", "1s")
        created = manager.ctl(
            *("service", "create", "--name", "web", "--replicas", "2", "-e", "WORD=one"),
            *(*options, "box:latest", *command),
        ).stdout
        assert "overall progress: 2 out of 2 tasks\n" in created
        assert re.search(r"verify: Service \S+ converged\n$", created)
        updated = manager.ctl("service", "update", "--env-add", "WORD=two", "web").stdout
        assert updated.endswith("verify: Service web converged\n")
        wait_until(
            "the new tasks' output is there",
            lambda: manager.ctl("service", "logs", "--raw", "web").stdout.count("two") == 2,
        )
        listed = manager.ctl("service", "ps", "--format", "{{.Name}} {{.Node}}", "web").stdout
        assert sorted(set(listed.split("\n"))) == ["", "web.1 e1", "web.2 e1"]
        assert manager.ctl("service", "scale", "web=1").stdout.endswith("web converged\n")
