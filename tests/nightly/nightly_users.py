"""Users through the life of a swarm: partitions, stock managers, rotations, locks and recovery.

Takes minutes: `make nightly`. The file is named so that no plain run collects it.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.harness.lab.engines import Engine, Lan, wait_until
from tests.harness.lab.quorum import change, init, join, wait_listed
from tests.harness.lab.swarmds import Swarmd
from tests.harness.lab.workstation import TCP, Workstation

pytestmark = [pytest.mark.engine, pytest.mark.timeout(400)]


def create(at: Swarmd, name: str, home: Path) -> None:
    at.ctl("user", "create", name, "--role", "admin", "--out", str(home / name))


def wait_served(desk: Workstation, user: str, node: Swarmd) -> None:
    def served() -> bool:
        return desk.docker(user, node, "node", "ls").returncode == 0

    wait_until(f"{node.name} serves {user}", served, 60, pause=0.5)


def test_manager_that_is_cut_off_does_not_serve_a_revoked_user(lan: Lan, tmp_path: Path) -> None:
    with (
        Swarmd("m1", lan=lan, args=TCP) as m1,
        Swarmd("m2", lan=lan, args=TCP) as m2,
        Swarmd("m3", lan=lan, args=TCP) as m3,
    ):
        init(m1)
        join(m2, m1, "manager")
        join(m3, m1, "manager")
        wait_listed(m1, m1="Ready Leader", m2="Ready Reachable", m3="Ready Reachable")
        desk = Workstation(lan, tmp_path)
        create(m2, "ann", tmp_path)
        create(m2, "bob", tmp_path)
        m1.docker("config", "create", "first-event", "-", stdin="x")
        follow = [*desk.docker_at("ann", m1), "events", "--since", "0", "--format", "{{.Type}}"]
        with desk.popen(*follow) as events:
            try:
                assert events.stdout is not None and events.stdout.readline()
                for other in (m2, m3):  # the leader is the last to notice
                    lan.host("m1").deafen(other.ip)
                    lan.host(other.name).deafen(m1.ip)
                m2.ctl("user", "revoke", "ann")
                # This route needs no leader, so only the authentication can refuse it.
                flags = desk.docker_at("ann", m1)[1:]
                refused = desk.ctl(*flags, "recover", "--dry-run", check=False)
                assert "cannot confirm user ann" in refused.stderr
                events.wait(15)
            finally:
                events.kill()
        wait_served(desk, "bob", m3)
        for other in (m2, m3):
            lan.host("m1").listen_again(other.ip)
            lan.host(other.name).listen_again(m1.ip)
        wait_served(desk, "bob", m1)
        assert "was revoked" in desk.docker("ann", m1, "node", "ls").stderr


def test_users_work_and_last_under_a_stock_leader(lan: Lan, tmp_path: Path) -> None:
    with Engine("e1", lan=lan) as e1, Swarmd("m1", lan=lan, args=TCP) as m1:
        init(e1)
        e1.docker("swarm", "update", "--snapshot-interval", "5")
        join(m1, e1, "manager")
        wait_listed(m1, e1="Ready Leader", m1="Ready Reachable")
        desk = Workstation(lan, tmp_path)
        for name in ("ann", "bob"):
            create(m1, name, tmp_path)
            wait_served(desk, name, m1)
        for node in (e1, m1):
            assert desk.reaches_port_2377(None, node)  # as a node that wants to join
            assert not desk.reaches_port_2377("ann", node)
        assert e1.docker("secret", "ls", "-q").stdout + e1.docker("config", "ls", "-q").stdout == ""
        m1.ctl("user", "update", "bob", "--role", "viewer")
        m1.ctl("user", "revoke", "bob")
        assert "was revoked" in desk.docker("bob", m1, "node", "ls").stderr

        change(e1, "demote", "m1")
        wait_until("m1 is a worker", lambda: "is a worker" in m1.ctl("info").stderr, 60, pause=0.5)
        assert "handshake failure" in desk.docker("ann", m1, "node", "ls").stderr
        e1.docker("swarm", "ca", "--rotate", "--quiet", timeout=120)
        e1.restart()
        wait_listed(e1, e1="Ready Leader", m1="Ready")
        change(e1, "promote", "m1")
        wait_served(desk, "ann", m1)
        assert "was revoked" in desk.docker("bob", m1, "node", "ls").stderr


def test_users_survive_rotation_lock_recovery_and_restore(lan: Lan, tmp_path: Path) -> None:
    with Swarmd("m1", lan=lan, args=TCP) as m1, Swarmd("m2", lan=lan, args=TCP) as m2:
        init(m1, "--autolock")
        desk = Workstation(lan, tmp_path)
        create(m1, "ann", tmp_path)
        m1.ctl("ca", "--rotate", "--quiet")
        wait_served(desk, "ann", m1)

        key = m1.ctl("unlock-key", "-q").stdout
        m1.restart()
        refused = desk.ctl(*desk.docker_at("ann", m1)[1:], "node", "ls", check=False)
        assert "only while it is unlocked" in refused.stderr
        assert "this manager is locked: run `swarmctl unlock` on its unix socket" in m1.log
        m1.docker("swarm", "unlock", stdin=key)
        wait_served(desk, "ann", m1)

        forced = desk.docker(
            "ann", m1, "swarm", "init", "--force-new-cluster", "--advertise-addr", m1.ip
        )
        assert forced.returncode == 0, forced.stderr
        wait_served(desk, "ann", m1)

        m1.ctl("backup", "create", "--no-encryption", str(tmp_path / "backup"))
        assert desk.docker("ann", m1, "swarm", "leave", "--force").returncode == 0
        assert "handshake failure" in desk.docker("ann", m1, "node", "ls").stderr
        init(m1)
        create(m1, "other", tmp_path)
        assert "unknown authority" in desk.docker("ann", m1, "node", "ls").stderr

        restore = ("backup", "restore", "--advertise-addr", m2.ip, str(tmp_path / "backup"))
        assert "even if revoked since: ann" in m2.ctl(*restore).stderr
        wait_served(desk, "ann", m2)
