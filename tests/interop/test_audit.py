"""The audit log of real managers, also after the death of their leader."""

from __future__ import annotations

import pytest

from tests.harness.lab.engines import require_netns, wait_until
from tests.harness.lab.lan import Lan
from tests.harness.lab.overlay import Lab
from tests.harness.lab.quorum import init, keep_short_log, wait_leader, wait_listed
from tests.harness.lab.rest import Rest
from tests.harness.lab.swarmds import Swarmd

pytestmark = [pytest.mark.netns, pytest.mark.timeout(300)]


def told(at: Swarmd, *options: str) -> list[str]:
    form = "{{.Action}} {{.Result}} {{.ObjectName}} {{.Detail}} {{.User}} {{.Source}}"
    lines = at.ctl("audit", "--format", form, *options).stdout.splitlines()
    return [" ".join(line.split()) for line in lines]


def ids(at: Swarmd) -> list[str]:
    return sorted(at.ctl("audit", "--format", "{{.ID}}").stdout.split())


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
        assert "WARNING: manager m1 did not respond" in m3.ctl("audit").stderr
        m1.start()
        wait_listed(m2, m1="Ready Reachable")
        wait_until("all tell the same", lambda: ids(m1) == ids(m2) == ids(m3))
        history = told(m3)
        actions = [line.split()[0] for line in history if " ok" in line]
        once = ("swarm-init", "token-create", "token-rotate")
        assert [actions.count(action) for action in (*once, "node-join")] == [1, 1, 1, 4]
        assert "swarm-begin" not in actions and "swarm-update" not in actions
        assert "token-rotate ok worker uid=0 m2" in told(m1, "--user", "uid=0")
        assert "swarm-inspect ok with the join tokens uid=0 m3" in history
        by = m1.ctl("audit", "--format", "{{.Action}} {{.Address}}", "--object", "w1").stdout
        assert f"node-join {w1.ip}" in by.splitlines()

        m3.ctl("service", "create", "-d", "--no-resolve-image", "--name", "web", "a")
        m1.ctl("service", "update", "-d", "--replicas", "0", "web")
        assert told(m2, "--object", "web") == [
            "service-create ok web uid=0 m3",
            "service-update ok web replicas 1 to 0 uid=0 m1",
        ]
        with Rest(m2.socket) as rest:
            changed = rest.call("GET", "/swarmd/services/web/audit?limit=1")
        assert [one["Action"] for one in changed["Entries"]] == ["service-update"]

        # A worker has its own requests, also after it has left.
        w1.ctl("leave")
        own = [line.split()[:2] for line in told(w1)]
        assert own == [["swarm-join", "failed"], ["swarm-join", "ok"], ["swarm-leave", "ok"]]
        m2.ctl("node", "rm", "--force", "w1")
        removals = [line for line in told(m3) if line.startswith("node-remove")]
        assert removals == ["node-remove ok w1 uid=0 m2"]

        assert "none changed or missing" in m2.ctl("audit", "--verify").stdout
        (segment,) = (m1.state_dir / "swarm" / "audit").glob("*.log")
        segment.write_bytes(segment.read_bytes().replace(b"wrong token", b"right token"))
        verified = m2.ctl("audit", "--verify", check=False)
        assert verified.returncode == 1 and "m1, swarm log: entry" in verified.stderr
        assert "m2" not in verified.stderr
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


@pytest.mark.engine
def test_what_docker_does_through_swarmd_is_recorded_and_a_stock_manager_is_named() -> None:
    require_netns()
    with Lab() as lab:
        m1 = lab.node("m1")
        made = m1.docker("run", "-d", "--name", "db", "-e", "P=hunter2", "busybox", "sleep", "99")
        m1.docker("exec", "db", "echo", "hunter2")
        m1.docker("cp", "db:/bin/sh", str(m1.root / "copied"))
        m1.docker("rm", "-f", made.stdout[:12])
        form = "{{.Action}} {{.Result}} {{.ObjectID}}"
        lines = m1.ctl("audit", "--object", "db", "--format", form).stdout.splitlines()
        actions = ["container-create", "container-start", "exec-create", "exec-start"]
        actions += ["exec-start-end", "container-copy-out", "container-remove"]
        assert sorted(lines) == sorted(f"{one} ok {made.stdout.strip()}" for one in actions)

        lab.stock("e1", manager=True)
        wait_listed(m1, e1="Ready Reachable")
        shown = m1.ctl("audit", "--format", "json")
        assert "WARNING: manager e1 is a Docker Engine" in shown.stderr
        assert "hunter2" not in shown.stdout and "SWMTKN" not in shown.stdout
