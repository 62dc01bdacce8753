"""Managers whose hosts change their IP address: three of ours, and a stock one among them."""

from __future__ import annotations

import pytest

from tests.harness.lab.engines import Engine, Lan, wait_until
from tests.harness.lab.quorum import (
    Node,
    change,
    init,
    join,
    label,
    label_of,
    leader,
    rest,
    wait_listed,
)
from tests.harness.lab.swarmds import Swarmd

pytestmark = [pytest.mark.engine, pytest.mark.timeout(400)]


def addresses(at: Node) -> dict[str, str]:
    """Return host name -> address of the managers, as one manager lists them, or {}."""
    shown = "{{.Description.Hostname}} {{if .ManagerStatus}}{{.ManagerStatus.Addr}}{{end}}"
    ids = at.docker("node", "ls", "-q", check=False).stdout.split()
    if not ids:
        return {}
    rows = at.docker("node", "inspect", "--format", shown, *ids, check=False).stdout.splitlines()
    return dict(row.split() for row in rows if len(row.split()) == 2)


def remotes(worker: Engine) -> set[str]:
    """Return the managers' addresses that a worker would try."""
    found = worker.json("info", "--format", "{{json .Swarm.RemoteManagers}}")
    return {manager["Addr"] for manager in found}


def wait_known(everywhere: list[Node]) -> None:
    """Wait until every manager lists all of them as reachable at their hosts' addresses."""
    wanted = {node.name: f"{node.ip}:2377" for node in everywhere}
    for at in everywhere:
        wait_until(
            f"{at.name} lists {wanted}", lambda at=at: addresses(at) == wanted, 90, pause=0.3
        )
    first = leader(everywhere[0])
    rows = {n: "Ready Leader" if n == first else "Ready Reachable" for n in wanted}
    for at in everywhere:
        wait_listed(at, timeout=90, **rows)


def writes_go_on(everywhere: list[Node], text: str) -> None:
    """Write through each manager, and read the value at all others."""
    for at in everywhere:
        label(at, at.name, f"{text}-{at.name}")
    for at in everywhere:
        for other in everywhere:
            wanted = f"{text}-{at.name}"
            wait_until(
                f"{other.name} has {wanted}",
                lambda other=other, at=at, wanted=wanted: label_of(other, at.name) == wanted,
            )


def option(node: Swarmd) -> None:
    """Make the next start use the host's current address."""
    node.args = ("--engine", "none", "--advertise-addr", node.ip)


def test_three_managers_and_a_stock_worker_follow_every_address(lan: Lan) -> None:
    with (
        Swarmd("m1", lan=lan) as m1,
        Swarmd("m2", lan=lan) as m2,
        Swarmd("m3", lan=lan) as m3,
        Engine("w1", lan=lan) as w1,
    ):
        managers: list[Node] = [m1, m2, m3]
        assert m1.host is not None and m2.host is not None and m3.host is not None
        init(m1)
        join(m2, m1, "manager")
        join(m3, m1, "manager")
        join(w1, m1, "worker")
        wait_listed(m1, w1="Ready")
        original = {node.ip for node in managers}

        # The leader has both addresses for a while, as the guide describes.
        m1.host.add_ip(lan.spare_ip())
        done = m1.ctl("update-address", m1.ip)
        assert done.stdout.startswith(f"Manager address updated: {m1.ip}:2377, it was ")
        wait_known(managers)
        lead = leader(m1)
        assert lead in ("m2", "m3"), "others judged whether they reach it"

        # The follower's old address is removed before it gets the new one, so it cannot be reached.
        live, last = (m2, m3) if lead == "m3" else (m3, m2)
        live.host.change_ip(lan.spare_ip())
        assert live.ctl("update-address", "eth0").stdout.startswith(
            f"Manager address updated: {live.ip}:2377"
        )
        wait_known(managers)
        writes_go_on(managers, "live")

        # The leader is killed and returns with another address.
        last.kill()
        last.host.change_ip(lan.spare_ip())
        option(last)
        last.start()
        wait_known(managers)
        writes_go_on(managers, "back")
        assert not original & {node.ip for node in managers}

        # The worker knows none of the first addresses, but all current ones.
        w1.restart()
        wait_listed(m1, w1="Ready")
        today = {f"{node.ip}:2377" for node in managers}
        wait_until("it knows today's addresses", lambda: today <= remotes(w1))


def test_a_stock_leader_and_a_stock_follower_follow_us(lan: Lan) -> None:
    with Engine("e1", lan=lan) as e1, Swarmd("m1", lan=lan) as m1, Swarmd("m2", lan=lan) as m2:
        managers: list[Node] = [e1, m1, m2]
        init(e1)
        join(m1, e1, "manager")
        join(m2, e1, "manager")
        wait_known(managers)
        assert leader(m1) == "e1"
        assert m1.host is not None and m2.host is not None

        refused = m1.ctl(
            "update-address", "--listen-addr", "0.0.0.0:2377", "192.0.2.7", check=False
        )
        assert refused.returncode == 1
        assert "could not connect to prospective new cluster member" in refused.stderr
        refused = m1.ctl("update-address", m2.ip, check=False)
        assert f"raft: address {m2.ip}:2377 belongs to another manager" in refused.stderr
        wait_known(managers)

        m1.host.change_ip(lan.spare_ip())
        m1.ctl("update-address", m1.ip)
        wait_known(managers)
        m2.kill()
        m2.host.change_ip(lan.spare_ip())
        option(m2)
        m2.start()
        wait_known(managers)
        writes_go_on(managers, "stock-leads")

        # Now a swarmd leads, and the stock engine learns its address as a follower.
        e1.restart()
        wait_until("we lead", lambda: leader(m1) in ("m1", "m2"), 60, pause=0.3)
        wait_known(managers)
        lead = m1 if leader(m1) == "m1" else m2
        assert lead.host is not None
        lead.host.add_ip(lan.spare_ip())
        lead.ctl("update-address", lead.ip)
        wait_known(managers)
        writes_go_on(managers, "ours-led")


def test_a_stock_manager_joins_a_leader_that_has_moved(lan: Lan) -> None:
    """The log is so long that the first address and the new one are not in the same message."""
    with Swarmd("m1", lan=lan) as m1, Engine("e1", lan=lan) as e1:
        init(m1)
        for name in "abc":
            rest(m1, "POST", "/configs/create", {"Name": name, "Data": "eHh4" * 20_000})
        assert m1.host is not None
        m1.host.change_ip(lan.spare_ip())
        m1.ctl("update-address", m1.ip)
        join(e1, m1, "manager")
        wait_known([m1, e1])
        writes_go_on([m1, e1], "joined")


def test_a_stock_manager_joins_a_leader_that_came_after_a_move(lan: Lan) -> None:
    """The snapshot of the move lacks the leader, and a long log follows it."""
    with Swarmd("m1", lan=lan) as m1, Swarmd("m2", lan=lan) as m2, Engine("e1", lan=lan) as e1:
        init(m1)
        assert m1.host is not None
        m1.host.change_ip(lan.spare_ip())
        m1.ctl("update-address", m1.ip)
        for name in "abc":
            rest(m1, "POST", "/configs/create", {"Name": name, "Data": "eHh4" * 20_000})
        join(m2, m1, "manager")
        wait_known([m1, m2])
        change(m2, "demote", "m1")
        wait_listed(m2, m1="Ready", m2="Ready Leader")
        m1.kill()
        join(e1, m2, "manager")
        writes_go_on([m2, e1], "joined")
