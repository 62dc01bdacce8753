"""No task is replaced when swarmd is stopped for a minute, or by root rotations in a row."""

from __future__ import annotations

import time
from contextlib import ExitStack

import pytest

from tests.harness.lab.engines import Engine, Lan, import_busybox, wait_until
from tests.harness.lab.quorum import containers, init, join, rest, wait_listed
from tests.harness.lab.swarmds import Swarmd

pytestmark = [pytest.mark.engine, pytest.mark.timeout(400)]

STOPPED_SECONDS = 60


def test_tasks_outlive_restarts_and_rotations(lan: Lan) -> None:
    with ExitStack() as stack:
        engines = [stack.enter_context(Engine(name, lan=lan)) for name in ("m", "w", "stock")]
        for engine in engines:
            import_busybox(engine)
        manager, worker = (
            stack.enter_context(Swarmd(e.name, lan=lan, args=("--engine", f"unix://{e.socket}")))
            for e in engines[:2]
        )
        init(manager)
        join(worker, manager, "worker")
        join(engines[2], manager, "worker")
        create = ("service", "create", "--detach", "--no-resolve-image", "--mode", "global")
        manager.docker(*create, "box:latest", "/bin/busybox", "sleep", "9999")

        def tasks() -> dict[str, str]:
            return {task["ID"]: task["Status"]["State"] for task in rest(manager, "GET", "/tasks")}

        wait_until("three tasks run", lambda: list(tasks().values()) == ["running"] * 3, 60)
        before = tasks(), [containers(engine) for engine in engines]
        for _ in range(3):
            manager.docker("swarm", "ca", "--rotate", "--quiet")
        assert "exceeded rate limit" not in manager.log + worker.log + engines[2].log
        for daemon in (worker, manager):
            daemon.stop()
            time.sleep(STOPPED_SECONDS)
            daemon.start()
            wait_listed(manager, m="Ready Leader", w="Ready", stock="Ready")
            assert (tasks(), [containers(engine) for engine in engines]) == before
