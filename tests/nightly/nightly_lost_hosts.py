"""A host without power, and a node whose container engine has died.

Takes a minute each: `make nightly`. The file is named so that no plain run collects it.
"""

from __future__ import annotations

import subprocess
import time

import pytest

from tests.harness.lab.engines import Engine, Lan, import_busybox, wait_until
from tests.harness.lab.quorum import init, join, wait_listed
from tests.harness.lab.swarmds import Swarmd
from tests.interop.test_services_stock import SHELL, running, wait_running

pytestmark = [pytest.mark.engine, pytest.mark.timeout(400)]

TALK = f"trap 'exit 0' TERM; while :; do {SHELL} echo on $HOSTNAME; {SHELL} sleep 0.2; done"
CREATE = ("service", "create", "--detach", "--no-resolve-image", "--restart-delay", "1s")


def test_logs_do_not_wait_for_a_host_without_power(lan: Lan) -> None:
    with (
        Swarmd("m", lan=lan) as manager,
        Engine("e1", lan=lan) as one,
        Engine("e2", lan=lan) as two,
    ):
        init(manager)
        for engine in (one, two):
            import_busybox(engine)
            join(engine, manager, "worker")
        options = ("--name", "all", "--mode", "global", "--network", "host")
        manager.docker(*CREATE, *options, "box:latest", SHELL, "sh", "-c", TALK)
        wait_running(manager, "all", "e1", "e2")
        assert manager.host is not None and two.host is not None
        follow = ("docker", "-H", f"unix://{manager.socket}", "service", "logs", "-f", "all")
        reader = manager.host.popen(follow, stdout=subprocess.PIPE, text=True)
        two.host.unplug()
        begun = time.monotonic()
        done = manager.docker("service", "logs", "--tail", "3", "all", check=False, timeout=60)
        assert time.monotonic() - begun < 30
        assert "@e1" in done.stdout and "@e2" not in done.stdout
        assert "incomplete log stream" in done.stderr
        assert reader.poll() is None, "a client that follows goes on"
        for _ in range(20):
            assert reader.stdout is not None and reader.stdout.readline()
        reader.kill()
        two.host.plug()


def test_tasks_leave_a_node_whose_engine_has_died(lan: Lan) -> None:
    with (
        Swarmd("m", lan=lan) as manager,
        Engine("e1", lan=lan) as other,
        Engine("w", lan=lan, args=()) as engine,
        Swarmd("w", lan=lan, args=("--engine", f"unix://{engine.socket}")) as worker,
    ):
        init(manager)
        for each in (other, engine):
            import_busybox(each)
        join(other, manager, "worker")
        join(worker, manager, "worker")
        wait_listed(manager, e1="Ready", w="Ready")
        for name, options in (("web", ("--replicas", "2")), ("all", ("--mode", "global"))):
            manager.docker(*CREATE, "--name", name, *options, "box:latest", SHELL, "sh", "-c", TALK)
            wait_running(manager, name, "e1", "w")
        engine.kill()
        wait_running(manager, "web", "e1", "e1", timeout=60)
        wait_until("nothing runs there", lambda: running(manager, "all") == ["e1"], 30)
        wait_listed(manager, w="Ready")
        engine.start()
        wait_running(manager, "all", "e1", "w", timeout=60)
