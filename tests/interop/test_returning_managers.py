"""Managers that die while joining, or return with another address, while the swarm needs them.

The others need such a manager's vote, so there is no leader that could tell it anything.
"""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from tests.harness.lab.daemons import ApiError, Daemon, own_loopback_ip
from tests.harness.lab.lan import wait_until

pytestmark = pytest.mark.timeout(300)

# Ten seconds until others answer without a leader, twenty for an election timeout, and an election
# that fails because the returned manager has just begun to listen.
LEADER_SECONDS = 60


def managers(daemon: Daemon) -> dict[str, str]:
    """Return host name -> reachability of all managers; empty without a leader."""
    try:
        nodes = daemon.get("/nodes")
    except ApiError:
        return {}
    return {
        node["Description"].get("Hostname", ""): node["ManagerStatus"]["Reachability"]
        for node in nodes
        if node.get("ManagerStatus")
    }


def test_a_join_without_disk_space_for_the_log_changes_nothing(place: Path) -> None:
    small = ["prlimit", "--fsize=10000000"]
    with Daemon(place / "m1") as m1, Daemon(place / "m2", user=small) as m2:
        m1.init()
        with pytest.raises(ApiError, match="the log cannot be written to its disk"):
            m2.join(m1.token("Manager"), m1)
        assert m2.state() == "inactive"
        m1.label_self("still", "writes")
        assert managers(m1) == {"m1": "reachable"}


@pytest.mark.parametrize(("died_joining", "moved"), [(False, True), (True, False), (True, True)])
def test_the_managers_that_a_quorum_lacks_come_back(
    place: Path, died_joining: bool, moved: bool
) -> None:
    with Daemon(place / "m1") as m1, Daemon(place / "m2") as m2, Daemon(place / "m3") as m3:
        m1.init()
        away = [m2] if died_joining else [m2, m3]
        for daemon in away:
            daemon.join(m1.token("Manager"), m1)
        names = ["m1", *(daemon.root.name for daemon in away)]
        m1.wait_ready(*names)
        for daemon in away:
            daemon.kill()
        if died_joining:  # it was added as a member, but never got the response
            shutil.rmtree(m2.swarm_dir / "raft")
            (m2.swarm_dir / "raft-member").write_text(f"{0:016x}\n")
        wait_until("m1 has no leader", lambda: not managers(m1), LEADER_SECONDS)
        for daemon in away:
            if moved:
                daemon.args = ["--advertise-addr", own_loopback_ip()]
            daemon.start()
        everybody = dict.fromkeys(names, "reachable")
        wait_until("there is a leader", lambda: managers(m1) == everybody, LEADER_SECONDS)
        m1.label_self("writes", "again")
        wait_until("m2 takes part", lambda: managers(m2) == everybody, LEADER_SECONDS)


def test_a_majority_outlives_the_forced_cluster_of_a_lost_member(place: Path) -> None:
    with Daemon(place / "m1") as m1, Daemon(place / "m2") as m2, Daemon(place / "m3") as m3:
        m1.init()
        for other in (m2, m3):
            other.join(m1.token("Manager"), m1)
        m1.wait_ready("m1", "m2", "m3")
        m3.kill()
        m1.label_self("acknowledged", "by-two-of-three")
        m3.start()
        request = {"ListenAddr": m3.addr, "AdvertiseAddr": m3.addr, "ForceNewCluster": True}
        m3.post("/swarm/init", {**request, "Spec": {}})
        told = "says that this manager was removed; its leader"
        wait_until("the leader is told that it was removed", lambda: told in m1.log, 60)
        kept = {"m1": "reachable", "m2": "reachable", "m3": "unreachable"}
        wait_until("both go on", lambda: managers(m1) == managers(m2) == kept, 30)
        node = m2.get(f"/nodes/{m1.swarm()['NodeID']}")
        assert node["Spec"]["Labels"] == {"acknowledged": "by-two-of-three"}
