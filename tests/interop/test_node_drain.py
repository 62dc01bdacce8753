"""`node drain` and `service rebalance` reach a real leader's mover through a follower.

The runs with containers are in tests/nightly/nightly_maintenance.py.
"""

from __future__ import annotations

import pytest

from tests.harness.lab.engines import Lan
from tests.harness.lab.quorum import init, join, wait_listed
from tests.harness.lab.swarmds import Swarmd

pytestmark = [pytest.mark.engine, pytest.mark.timeout(120)]


def test_a_follower_drains_a_node_and_plans_a_rebalance(lan: Lan) -> None:
    with Swarmd("m1", lan=lan) as leader, Swarmd("m2", lan=lan) as follower:
        init(leader)
        join(follower, leader, "manager")
        wait_listed(follower, m1="Ready Leader", m2="Ready Reachable")
        assert follower.ctl("node", "drain", "self").stdout.endswith("Node self is drained.\n")
        spec = leader.json("node", "inspect", "m2")[0]["Spec"]
        assert (spec["Availability"], spec["Labels"]) == ("drain", {})
        planned = follower.ctl("service", "rebalance")
        assert planned.stdout.startswith("Nothing to move")
        assert "node m2 gets no tasks" in planned.stderr
