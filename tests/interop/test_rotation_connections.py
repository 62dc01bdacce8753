"""The end of a root rotation closes connections of the old root. Honest nodes go on."""

from __future__ import annotations

import pytest

from tests.harness.lab.engines import Engine, Lan, wait_until
from tests.harness.lab.quorum import init, join, label, label_of, listed, wait_listed
from tests.harness.lab.swarmds import Swarmd

pytestmark = [pytest.mark.engine, pytest.mark.timeout(200)]


def test_a_stock_follower_connects_again_and_ours_keeps_its_session(lan: Lan) -> None:
    with Swarmd("m1", lan=lan) as m1, Swarmd("m2", lan=lan) as m2, Engine("e1", lan=lan) as e1:
        init(m1)
        join(e1, m1, "manager")
        join(m2, m1, "manager")
        wait_listed(m1, m1="Ready Leader", m2="Ready Reachable", e1="Ready Reachable")
        before, logged = listed(m1), len(m2.log)
        m1.docker("swarm", "ca", "--rotate", "--quiet", timeout=120)
        wait_until("connections are closed", lambda: "root is no longer trusted" in m1.log)
        for follower in (e1, m2):
            label(follower, "m1", follower.name)
            assert label_of(m1, "m1") == follower.name
        assert listed(m1) == before
        assert "session failed: connection error" not in m2.log[logged:]
