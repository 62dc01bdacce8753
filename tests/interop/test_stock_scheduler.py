"""A stock leader assigns tasks to engines, not to swarmd nodes that cannot run containers."""

from __future__ import annotations

import pytest

from tests.harness.lab.engines import Engine, Lan, import_busybox, require_engine, wait_until
from tests.harness.lab.quorum import init, join, wait_listed
from tests.harness.lab.swarmds import Swarmd

pytestmark = [pytest.mark.engine, pytest.mark.timeout(300)]

SLEEP = ("--no-resolve-image", "box:latest", "/bin/busybox", "sleep", "100000")


def test_a_stock_leader_assigns_no_tasks_to_swarmd_nodes() -> None:
    require_engine()
    with (
        Lan() as lan,
        Engine("e1", lan=lan) as stock,
        Swarmd("m1", lan=lan) as manager,
        Swarmd("w1", lan=lan) as worker,
    ):
        import_busybox(stock)
        init(stock)
        join(manager, stock, "manager")
        join(worker, stock, "worker")
        wait_listed(stock, m1="Ready Reachable", w1="Ready")
        # No network, platform or reservation, so that no node is excluded by its description.
        create = ("service", "create", "--detach", "--network", "host", "--name")
        stock.docker(*create, "many", "--replicas", "4", *SLEEP)
        stock.docker(*create, "global", "--mode", "global", *SLEEP)

        def tasks() -> list[str]:
            shown = "{{.Node}} {{.CurrentState}}"
            rows = stock.docker("service", "ps", "--format", shown, "many", "global").stdout
            return [" ".join(row.split()[:2]) for row in rows.splitlines()]

        wait_until("all tasks run", lambda: tasks().count("e1 Running") == 5, 60)
        assert tasks() == ["e1 Running"] * 5
