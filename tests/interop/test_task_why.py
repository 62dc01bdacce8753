"""`task why` explains the failures of real containers."""

from __future__ import annotations

import pytest

from tests.harness.lab.engines import Engine, Lan, import_busybox, wait_until
from tests.harness.lab.quorum import init
from tests.harness.lab.swarmds import Swarmd

pytestmark = [pytest.mark.engine, pytest.mark.timeout(200)]

SICK = ("--health-interval", "200ms", "--health-retries", "1", "--stop-signal", "KILL")
# Name, options, the script of its container, and what the explanation must contain.
CASES = (
    ("crash", (), "echo last words; exit 3", "exit code 3\n\nLast log lines:\n  last words\n"),
    ("hungry", ("--limit-memory", "8m"), "x=x; while :; do x=$x$x; done", "its limit of 8 MiB"),
    ("sick", (*SICK, "--health-cmd", "echo no database; false"), "busybox sleep 99", "no database"),
)


def test_failures_are_explained_by_service_and_by_task_name(lan: Lan) -> None:
    with (
        Engine("m", lan=lan) as engine,
        Swarmd("m", lan=lan, args=("--engine", f"unix://{engine.socket}")) as manager,
    ):
        import_busybox(engine)
        link = ("/bin/busybox", "ln", "-s", "busybox", "/bin/sh")  # health checks need a shell
        engine.docker("run", "--name", "base", "--network", "none", "box:latest", *link)
        engine.docker("commit", "base", "shell:latest")
        init(manager)
        create = ("service", "create", "--detach", "--no-resolve-image", "--restart-delay", "1h")
        for name, options, script, _ in CASES:
            manager.ctl(*create, "--name", name, *options, "shell:latest", "sh", "-c", script)
        states = ("task", "ls", "--format", "{{.CurrentState}}")
        wait_until("all have failed", lambda: manager.ctl(*states).stdout.count("Failed") == 3, 60)
        for name, _, _, said in CASES:
            assert said in manager.ctl("task", "why", name).stdout
            assert said in manager.ctl("task", "why", f"{name}.1").stdout
