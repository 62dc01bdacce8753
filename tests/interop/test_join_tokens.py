"""Stock engines join with tokens that expire. The tokens survive while a stock manager leads."""

from __future__ import annotations

import pytest

from tests.harness.lab.engines import Engine, Lan, require_netns, wait_until
from tests.harness.lab.quorum import SOON_MISSED, change, init, listed, wait_listed
from tests.harness.lab.swarmds import Swarmd

pytestmark = pytest.mark.timeout(300)

JOINED = "This node joined a swarm as a {}.\n"
REFUSED = "Error response from daemon: rpc error: code = InvalidArgument desc = "
STOCK_REJECTION = "A valid join token is necessary to join this cluster"


def token(at: Swarmd, *limits: str) -> str:
    return str(at.ctl("token", "create", "-q", *limits).stdout).strip()


def join(engine: Engine, shown: str, via: Swarmd | Engine) -> str:
    """Return the output of `docker swarm join`, from both streams."""
    where = f"{via.ip}:2377"
    done = engine.docker("swarm", "join", "--token", shown, where, check=False)
    return done.stdout + done.stderr


def states(at: Swarmd) -> list[str]:
    return sorted(at.ctl("token", "ls", "--format", "{{.State}} {{.Nodes}}").stdout.splitlines())


@pytest.mark.engine
def test_engines_join_with_tokens_that_expire(lan: Lan) -> None:
    with Swarmd("m1", lan=lan) as m1, Engine("e1", lan=lan) as e1, Engine("e2", lan=lan) as e2:
        init(m1)
        managers = token(m1, "--role", "manager")
        assert join(e1, managers, m1) == JOINED.format("manager")
        wait_listed(m1, m1="Ready Leader", e1="Ready Reachable")

        why = "join token has reached its limit of 1 node"
        assert join(e2, managers, m1) == f"{REFUSED}{why}\n"
        # Joins through the stock manager, which tells the leader the node's address.
        elsewhere = token(m1, "--from", "192.0.2.0/24")
        assert join(e2, elsewhere, e1) == f"{REFUSED}join token is not valid from {e2.ip}\n"
        short = token(m1, "--ttl", "1s")
        wait_until("it expires", lambda: "expired 0/1" in states(m1), 20, pause=0.2)
        assert join(e2, short, m1).startswith(f"{REFUSED}join token expired at ")

        others = token(m1, "--hostname", "web-*")
        why = 'join token is not valid for the host name "e2", only for web-*'
        assert f"desc = {why} (" in join(e2, others, m1)
        assert e2.docker("info", "--format", "{{.Swarm.LocalNodeState}}").stdout == "inactive\n"
        assert why in m1.ctl("node", "ls").stderr
        assert "other host name e2 " in m1.ctl("audit").stdout

        kept = token(m1, "--label", "zone=a", "--hostname", "e*", "--uses", "2")
        before = states(m1)
        change(m1, "demote", "m1")
        wait_listed(e1, e1="Ready Leader", m1="Ready")
        change(e1, "promote", "m1")
        wait_listed(m1, e1="Ready Leader", m1="Ready Reachable")
        listed = m1.ctl("token", "ls")
        assert "WARNING: a Docker Engine leads" in listed.stderr
        assert states(m1) == before
        late = token(m1)
        m1.ctl("token", "prune")
        assert states(m1) == ["valid 0/1", "valid 0/1", "valid 0/2"]  # elsewhere, late and kept
        assert join(e2, kept, m1) == f"{REFUSED}{STOCK_REJECTION}\n"

        change(e1, "demote", "e1")
        wait_listed(m1, m1="Ready Leader", e1="Ready")
        assert join(e2, kept, m1) == JOINED.format("worker")
        labelled = m1.docker("node", "ls", "-q", "--filter", "node.label=zone=a").stdout.split()
        assert len(labelled) == 1
        e1.docker("swarm", "leave")
        assert join(e1, late, m1) == JOINED.format("worker")
        assert "valid 1/2" in states(m1)


@pytest.mark.netns
def test_a_worker_is_refused_for_its_name_and_removed_soon_after_its_end() -> None:
    require_netns()
    with (
        Lan() as lan,
        Swarmd("m1", lan=lan) as m1,
        Swarmd("m2", lan=lan) as m2,
        Swarmd("w1", lan=lan) as w1,
    ):
        init(m1, *SOON_MISSED)
        m2.ctl("join", "--token", token(m1, "--role", "manager"), f"{m1.ip}:2377")
        wait_listed(m1, m1="Ready Leader", m2="Ready Reachable")
        others = token(m1, "--hostname", "web-*")
        refused = w1.ctl("join", "--token", others, f"{m1.ip}:2377", check=False)
        why = 'join token is not valid for the host name "w1", only for web-*'
        assert refused.stderr == f"Error response from daemon: {why}\n"
        made = m2.ctl("token", "create", "-q", "--ephemeral", "1s", "--from", f"{w1.ip}/32")
        assert made.stderr == ""  # no warning, because the leader accepts such tokens
        w1.ctl("join", "--token", made.stdout.strip(), f"{m2.ip}:2377")
        wait_listed(m1, w1="Ready")
        w1.kill()
        wait_until("it is removed", lambda: "w1" not in listed(m2), 60, pause=0.5)
        assert "m1" in listed(m2)
