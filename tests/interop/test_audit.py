"""The audit log of real managers, also after the death of their leader."""

from __future__ import annotations

import pytest

from tests.harness.lab.engines import require_netns, wait_until
from tests.harness.lab.lan import Lan
from tests.harness.lab.quorum import init, keep_short_log, leader, wait_leader, wait_listed
from tests.harness.lab.swarmds import Swarmd

pytestmark = [pytest.mark.netns, pytest.mark.timeout(300)]


def told(at: Swarmd) -> list[str]:
    form = "{{.Action}} {{.Result}} {{.Node}} {{.Detail}}"
    return [line.strip() for line in at.ctl("audit", "--format", form).stdout.splitlines()]


def test_every_manager_tells_the_same_after_the_leader_died() -> None:
    require_netns()
    with (
        Lan() as lan,
        Swarmd("m1", lan=lan) as m1,
        Swarmd("m2", lan=lan) as m2,
        Swarmd("m3", lan=lan) as m3,
        Swarmd("w1", lan=lan) as w1,
    ):
        init(m1)
        wrong = m1.token().rpartition("-")[0] + "-" + 25 * "0"
        assert w1.ctl("join", "--token", wrong, f"{m1.ip}:2377", check=False).returncode == 1
        made = m1.ctl("token", "create", "-q", "--role", "manager", "--uses", "2").stdout.strip()
        for node in (m2, m3):
            node.ctl("join", "--token", made, f"{m1.ip}:2377")
        wait_listed(m1, m1="Ready Leader", m2="Ready Reachable", m3="Ready Reachable")
        refused = m1.ctl("audit", "--format", "{{.Detail}} {{.Address}}").stdout
        assert f"wrong token {w1.ip}\n" in refused

        m1.kill()
        wait_leader(m2, "m2", "m3")
        m2.ctl("join-token", "--rotate", "-q", "worker")
        w1.ctl("join", "--token", m3.token(), f"{m3.ip}:2377")
        wait_listed(m2, w1="Ready")
        m1.start()
        wait_until("m1 has caught up", lambda: told(m1)[-1:] == ["node-register ok " + named(m2)])
        history = [line for line in told(m1) if "refused" not in line]
        assert told(m2)[-len(told(m3)) + 1 :] == told(m3)[1:]
        assert history[-4:] == told(m2)[-4:]
        assert "token-rotate ok  worker" in history
        lead = m2 if leader(m2) == "m2" else m3
        by = lead.ctl("audit", "--format", "{{.Action}} {{.Address}}").stdout.splitlines()
        assert f"token-rotate {m2.ip}" in by and f"node-join {w1.ip}" in by

        (segment,) = (m1.state_dir / "swarm" / "audit").glob("*.log")
        segment.write_bytes(segment.read_bytes().replace(b"wrong token", b"right token"))
        verified = m1.ctl("audit", "--verify", check=False)
        assert verified.returncode == 1 and "was changed" in verified.stderr
        assert "none changed or missing" in m2.ctl("audit", "--verify").stdout
        for node in (m1, m2, m3, w1):
            assert made.rpartition("-")[2] not in node.log


def test_a_manager_that_catches_up_from_a_snapshot_says_so() -> None:
    require_netns()
    with (
        Lan() as lan,
        Swarmd("m1", lan=lan) as m1,
        Swarmd("m2", lan=lan) as m2,
        Swarmd("m3", lan=lan) as m3,
    ):
        init(m1)
        keep_short_log(m1)
        wait_until("m1 has a snapshot", lambda: any(m1.state_dir.rglob("*.snap")))
        m1.stop()
        m1.start()
        wait_listed(m1, m1="Ready Leader")
        assert m1.ctl("audit", "--verify").stderr == "", "its own snapshot is no gap"

        for node in (m2, m3):
            node.ctl("join", "--token", m1.token("manager"), f"{m1.ip}:2377")
        wait_listed(m1, m1="Ready Leader", m2="Ready Reachable", m3="Ready Reachable")
        m3.stop()
        for _ in range(12):
            m1.ctl("join-token", "--rotate", "-q", "worker")
        m3.start()
        wait_until("m3 tells of a gap", lambda: "log-gap" in m3.ctl("audit", check=False).stdout)
        assert "may have missed changes" in m3.ctl("audit", "--verify").stderr


def named(at: Swarmd) -> str:
    """Return the worker's name in the audit log."""
    found = at.ctl("node", "inspect", "w1", "--format", "{{.ID}}").stdout.strip()
    return f"{found} host w1"
