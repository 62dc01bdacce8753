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

LEAP_DAY, OFTEN = "0 3 29 2 *", "*/3 * * * * *"
RARE, RARE_GLOBAL = ("replicated-job", LEAP_DAY), ("global-job", LEAP_DAY)
REFUSED = "would run the waiting jobs (s_d) at once"
CREATE = ("service", "create", "--no-resolve-image", "--constraint=node.hostname==e1")
COMMAND = ("--network=host", "box:latest", "/bin/busybox", "true")
REPLICATED = ("--mode=replicated-job", *COMMAND)
UNSCHEDULE = ("service", "update", "--detach", "--label-rm=swarmd.schedule")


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
    command = ("stack", "deploy", "--resolve-image=never", "-c", str(path), "s")
    # Newer clients can wait for the services, and must not wait for a scheduled run.
    can_wait = "--detach" in at.docker("stack", "deploy", "--help").stdout
    done = at.docker(*command, *(["--detach=false"] if can_wait else []), check=False)
    return done.stdout + done.stderr


def runs(at: Node, name: str) -> list[dict[str, Any]]:
    return list(rest(at, "GET", f"/services/s_{name}")["Schedule"]["Runs"])


def with_tasks(at: Node) -> set[str]:
    names = {each["ID"]: each["Spec"]["Name"] for each in rest(at, "GET", "/services")}
    used = {task["ServiceID"] for task in rest(at, "GET", "/tasks")}
    return {name for id, name in names.items() if id in used}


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
        deploy(m1, path, d=RARE_GLOBAL)
        token = ("--token", m1.token("manager"))
        assert REFUSED in e1.docker("swarm", "join", *token, m1.ip, check=False).stderr
        [left] = [node for node in rest(m1, "GET", "/nodes") if "ManagerStatus" not in node]
        m1.docker("node", "rm", "--force", left["ID"])
        join(e1, m1, "worker")
        join(m2, m1, "manager")
        wait_listed(m1, e1="Ready", m2="Ready Reachable")
        assert REFUSED in m2.docker("node", "promote", "e1", check=False).stderr
        change(m1, "demote", "m2")
        printed = deploy(m1, path, a=("replicated-job", OFTEN), b=("global-job", OFTEN), c=RARE)
        assert len(rest(m1, "GET", "/services")) == 4, printed
        for name in "ab":
            wait_until(name, lambda n=name: "complete" in [r["Result"] for r in runs(m1, n)], 60)
        assert with_tasks(m1) == {"s_a", "s_b"}

        m1.docker("service", "rm", "s_b", "s_d")
        change(m1, "promote", "e1")
        wait_listed(m1, e1="Ready Reachable", m2="Ready")
        assert "`swarmctl node demote e1`" in deploy(m1, path, d=RARE_GLOBAL)
        # Two more jobs that wait: one as a rollback restores it, and one that loses its schedule.
        for name, label in (("restored", "skip-run=true"), ("former", f"schedule={LEAP_DAY}")):
            m1.docker(*CREATE, "-d", f"--name={name}", f"--label=swarmd.{label}", *REPLICATED)
        m1.docker(*UNSCHEDULE, "former")

        change(m1, "demote", "m1")
        wait_leader(e1, "e1")
        change(e1, "promote", "m2")
        wait_listed(m2, m1="Ready", m2="Ready Reachable")
        before = runs(m2, "a")
        assert "scheduled jobs" in m2.docker("info").stderr
        assert "is a Docker Engine" in m2.ctl("service", "run", "s_c", check=False).stderr
        assert "do not run until" in deploy(m2, path, c=RARE, e=RARE)
        assert "would run this global job at once" in deploy(m2, path, d=RARE_GLOBAL)
        assert "would run this job at once" in m2.docker(*UNSCHEDULE, "s_c", check=False).stderr
        # The stock manager accepts such a job. Once it has run, the leader has looked at all jobs.
        schedule = f"--label=swarmd.schedule={LEAP_DAY}"
        e1.docker(*CREATE, "--name=direct", "--mode=global-job", schedule, *COMMAND)
        assert "waiting jobs (direct)" in m2.docker("info").stderr
        assert with_tasks(m2) == {"s_a", "direct"}
        assert runs(m2, "a") == before

        def goes_on() -> bool:
            later = (run for run in runs(m2, "a") if run["Iteration"] > before[0]["Iteration"])
            return any(run["Result"] == "complete" for run in later)

        change(e1, "demote", "e1")
        wait_leader(m2, "m2")
        wait_until("the job runs again", goes_on, 90)
        times = [run["ScheduledAt"] for run in runs(m2, "a")]
        assert len(times) == len(set(times))
        assert with_tasks(m2) == {"s_a", "direct"}
        for name in ("s_e", "restored"):
            assert "job complete" in m2.ctl("service", "run", name).stdout
