"""Scheduled jobs of a stock client's stack, on a stock worker, while a stock manager leads."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from tests.harness.lab.engines import Engine, Lan, import_busybox, require_engine, wait_until
from tests.harness.lab.quorum import Node, change, init, join, rest, wait_leader, wait_listed
from tests.harness.lab.swarmds import Swarmd

pytestmark = [pytest.mark.engine, pytest.mark.timeout(400)]

LEAP_DAY = "0 3 29 2 *"


def deploy(at: Node, path: Path, **jobs: tuple[str, str]) -> str:
    """Deploy jobs, each given by mode and schedule, with docker. Returns what it has printed."""
    services = {
        name: {
            "image": "box:latest",
            "command": ["/bin/busybox", "true"],
            "networks": ["host"],
            "deploy": {
                "mode": mode,
                "labels": {"swarmd.schedule": expression},
                "placement": {"constraints": ["node.hostname==e1"]},
            },
        }
        for name, (mode, expression) in jobs.items()
    }
    networks = {"host": {"external": True}}
    path.write_text(json.dumps({"version": "3.9", "services": services, "networks": networks}))
    command = ("stack", "deploy", "--detach=false", "--resolve-image=never", "-c", str(path), "s")
    done = at.docker(*command, check=False)
    return done.stdout + done.stderr


def runs(at: Node, name: str) -> list[dict[str, Any]]:
    return list(rest(at, "GET", f"/services/s_{name}")["Schedule"]["Runs"])


def with_tasks(at: Node) -> set[str]:
    names = {each["ID"]: each["Spec"]["Name"] for each in rest(at, "GET", "/services")}
    return {names[task["ServiceID"]] for task in rest(at, "GET", "/tasks")}


def test_a_stock_leader_runs_nothing_and_swarmd_goes_on(tmp_path: Path) -> None:
    require_engine()
    path = tmp_path / "stack.yml"
    with (
        Lan() as lan,
        Swarmd("m1", lan=lan) as m1,
        Swarmd("m2", lan=lan) as m2,
        Engine("e1", lan=lan) as e1,
    ):
        init(m1)
        import_busybox(e1)
        join(e1, m1, "manager")
        wait_listed(m1, e1="Ready Reachable")
        often = {"a": ("replicated-job", "*/3 * * * * *"), "b": ("global-job", "*/3 * * * * *")}
        rare = {"c": ("replicated-job", LEAP_DAY), "d": ("global-job", LEAP_DAY)}
        printed = deploy(m1, path, **often, **rare)
        assert len(rest(m1, "GET", "/services")) == 4, printed
        for name in often:
            wait_until(name, lambda n=name: "complete" in [r["Result"] for r in runs(m1, n)], 60)
        assert with_tasks(m1) == {"s_a", "s_b"}

        change(m1, "demote", "m1")
        wait_leader(e1, "e1")
        join(m2, e1, "manager")
        wait_listed(e1, m1="Ready", m2="Ready Reachable")
        before = {name: runs(m2, name) for name in often}
        assert "scheduled jobs" in m2.docker("info").stderr
        assert "is a Docker Engine" in m2.ctl("service", "run", "s_c", check=False).stderr
        assert "do not run until" in deploy(m2, path, c=rare["c"], e=rare["c"])
        assert "would run this global job at once" in deploy(m2, path, d=rare["d"])
        # Once a later job has run, the stock leader has looked at all of them.
        plain = ("--name=plain", "--mode=replicated-job", "--constraint=node.hostname==e1")
        create = ("service", "create", "--no-resolve-image", "--network=host", *plain)
        m2.docker(*create, "box:latest", "/bin/busybox", "sleep", "4")
        assert with_tasks(m2) == {"s_a", "s_b", "plain"}
        assert {name: runs(m2, name) for name in often} == before

        change(e1, "demote", "e1")
        wait_leader(m2, "m2")
        for name in often:
            last = before[name][0]["Iteration"]

            def goes_on(name: str = name, last: int = last) -> bool:
                later = (run for run in runs(m2, name) if run["Iteration"] > last)
                return any(run["Result"] == "complete" for run in later)

            wait_until(f"{name} runs again", goes_on, 90)
            times = [run["ScheduledAt"] for run in runs(m2, name)]
            assert len(times) == len(set(times))
        assert with_tasks(m2) == {"s_a", "s_b", "plain"}
        assert "job complete" in m2.ctl("service", "run", "s_e").stdout
