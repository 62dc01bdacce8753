"""The gossip cluster with lost messages, partitions and restarts.

Afterwards all nodes soon agree again.
"""

from __future__ import annotations

import pytest

from swarmd.base.entropy import pick
from swarmd.dataplane.gossip import limits
from tests.harness.gossip.gossipsim import Simulation

# Time limit: the longest pause before a manager's address is tried again, the longest suspicion,
# and a few rounds of gossip.
AGREE_SECONDS = limits.REJOIN_MAX_SECONDS + limits.STREAM_SECONDS + 30.0
MANAGERS = ("10.0.0.1", "10.0.0.2", "10.0.0.3")


def disturb(sim: Simulation) -> None:
    """Start or end a fault."""
    what = int(sim.entropy.uniform(0, 6))
    nodes = list(sim.nodes.values())
    (node,) = pick(sim.entropy, nodes, 1)
    if what == 0:
        sim.loss = sim.entropy.uniform(0, 0.4)
    elif what == 1:
        half = {one.address for one in pick(sim.entropy, nodes, len(nodes) // 2)}
        sim.cut = lambda one, other: (one in half) != (other in half)
    elif what == 2:
        sim.cut = lambda one, other: one == node.address  # it receives messages, but sends none
    elif what == 3 and node.cluster is not None:
        sim.kill(node)
    elif what == 4 and node.cluster is not None:
        sim.leave(node)
    elif node.cluster is None:
        sim.start(node)


def heal(sim: Simulation) -> None:
    """End all faults. Managers are restarted; stopped workers stay stopped."""
    sim.loss, sim.cut = 0.0, lambda one, other: False
    for node in sim.nodes.values():
        if node.cluster is None and node.address.ip in MANAGERS:
            sim.start(node)


def agree_after_faults(seed: int) -> None:
    """Cause faults, end them, and check that all nodes agree within the time limit."""
    sim = Simulation(seed)
    for _ in range(3 + seed % 8):
        sim.add(managers=MANAGERS)
    for _ in range(12):
        disturb(sim)
        sim.run(sim.entropy.uniform(1, 40))
    heal(sim)
    sim.run_until(sim.agrees, AGREE_SECONDS)
    sim.run(limits.DEAD_SECONDS + 2 * limits.REAP_SECONDS)
    assert sim.agrees()
    names = {cluster.members.own.name for cluster in sim.clusters()}
    for cluster in sim.clusters():
        assert {one.name for one in cluster.members} == names, "the dead are forgotten"
        assert cluster.queued == 0


@pytest.mark.parametrize("seed", range(20))
def test_all_agree_soon_after_the_faults(seed: int) -> None:
    agree_after_faults(seed)


def test_a_large_gossip_cluster_is_formed_within_seconds() -> None:
    sim = Simulation(7)
    for _ in range(50):
        sim.add(managers=MANAGERS)
    assert sim.run_until(sim.agrees, 10) <= 5


@pytest.mark.parametrize("seed", range(5))
def test_replayed_messages_bring_nobody_back_for_long(seed: int) -> None:
    sim = Simulation(seed)
    nodes = [sim.add(managers=MANAGERS) for _ in range(6)]
    sim.run(20)
    sim.leave(nodes[4])
    sim.kill(nodes[5])
    sim.run_until(sim.agrees, AGREE_SECONDS)
    sim.run(limits.DEAD_SECONDS + 2 * limits.REAP_SECONDS)
    for sender, output in pick(sim.entropy, sim.sent, 3000):
        sim.replay(sender, output)
    sim.run(1)
    sim.run_until(sim.agrees, AGREE_SECONDS)
    sim.run(limits.DEAD_SECONDS + 2 * limits.REAP_SECONDS)
    assert {len(list(cluster.members)) for cluster in sim.clusters()} == {4}
