"""The tables of networks, among simulated nodes: all members come to hold what the owners wrote."""

from __future__ import annotations

import pytest

from swarmd.base.entropy import pick
from swarmd.dataplane.gossip import limits
from swarmd.dataplane.gossip.cluster import SavedCluster
from swarmd.dataplane.gossip.tables import EntryKey, EntryValue
from swarmd.dataplane.gossip.wire import Address
from tests.harness.gossip.gossipsim import Node, Simulation

MANAGERS = ("10.0.0.1", "10.0.0.2")
NETWORKS = ("front", "back", "third")
# A manager's address is tried again, a suspicion ends, and a few rounds of bulk syncs.
CONVERGE_SECONDS = limits.REJOIN_MAX_SECONDS + 30 + 4 * limits.BULK_SYNC_SECONDS


class Swarm:
    """Simulated nodes, and what each of them wants to publish."""

    def __init__(self, seed: int, size: int) -> None:
        self.sim = Simulation(seed)
        self.nodes = [self.sim.add(managers=MANAGERS) for _ in range(size)]
        self.wanted: dict[Address, dict[str, dict[str, bytes]]] = {
            node.address: {} for node in self.nodes
        }
        self.sim.run_until(self.sim.agrees, 10)

    def publish(self, node: Node, **networks: dict[str, bytes] | None) -> None:
        """Change a node's entries; None leaves a network."""
        merged = self.wanted[node.address] | networks
        self.wanted[node.address] = {id: one for id, one in merged.items() if one is not None}
        if node.cluster is not None:
            name = node.cluster.members.own.name
            entries = {
                id: {EntryKey("t", f"{name} {key}"): EntryValue(data) for key, data in one.items()}
                for id, one in self.wanted[node.address].items()
            }
            self.sim.publish(node, entries)

    def start(self, node: Node, saved: SavedCluster | None = None) -> None:
        self.sim.start(node, saved)
        self.publish(node)

    def seen(self, node: Node, network: str) -> list[bytes]:
        return sorted(entry.value.data for _, entry in node.cluster.networkdb.entries(network))

    def converged(self) -> bool:
        running = [node for node in self.nodes if node.cluster is not None]
        for network in NETWORKS:
            members = [node for node in running if network in self.wanted[node.address]]
            truth = sorted(v for one in members for v in self.wanted[one.address][network].values())
            if any(self.seen(one, network) != (truth if one in members else []) for one in running):
                return False
        return True


def converge_after_faults(seed: int) -> None:
    """Write and delete amid loss, partitions and restarts; then all must hold the same."""
    swarm = Swarm(seed, 3 + seed % 6)
    sim, saved = swarm.sim, dict[Address, SavedCluster]()
    for step in range(60):
        (node,) = pick(sim.entropy, swarm.nodes, 1)
        (network,) = pick(sim.entropy, NETWORKS, 1)
        what = int(sim.entropy.uniform(0, 16))
        if what == 0:
            sim.loss = sim.entropy.uniform(0, 0.4)
        elif what == 1:
            half = {one.address for one in pick(sim.entropy, swarm.nodes, len(swarm.nodes) // 2)}
            sim.cut = lambda one, other, half=half: (one in half) != (other in half)
        elif what == 2:
            sim.cut = lambda one, other: False
        elif what == 3:
            swarm.publish(node, **{network: None})
        elif node.cluster is None:
            state = saved.pop(node.address, None)
            swarm.start(node, state if what > 5 else None)
        elif what == 4:
            sim.kill(node)
        elif what < 8:
            saved[node.address] = node.cluster.save(sim.now)  # out of date when it is restored
        else:
            keys = pick(sim.entropy, "abcdef", int(sim.entropy.uniform(0, 5)))
            swarm.publish(node, **{network: {key: f"{key}{step}".encode() for key in keys}})
        sim.run(sim.entropy.uniform(0, 1) ** 4 * 20)
    sim.loss, sim.cut = 0.0, lambda one, other: False
    for node in swarm.nodes[: len(MANAGERS)]:
        if node.cluster is None:
            swarm.start(node, saved.get(node.address))
    sim.run(CONVERGE_SECONDS)
    assert swarm.converged()


@pytest.mark.parametrize("seed", range(20))
def test_tables_converge_after_faults(seed: int) -> None:
    converge_after_faults(seed)


@pytest.mark.parametrize("seed", range(5))
def test_nodes_that_join_together_have_all_entries_within_half_a_second(seed: int) -> None:
    swarm = Swarm(seed, 8)
    for number, node in enumerate(swarm.nodes):
        swarm.publish(node, front={"a": bytes([number])})
    swarm.sim.run(0.5)
    assert swarm.converged()


def test_a_change_reaches_all_members_without_a_round_of_gossip() -> None:
    swarm = Swarm(1, 30)
    for node in swarm.nodes:
        swarm.publish(node, front={})
    swarm.sim.run(10)
    for entries in ({str(number): bytes(200) for number in range(50)}, {}):
        swarm.publish(swarm.nodes[7], front=entries)
        swarm.sim.run(swarm.sim.delay_max)
        assert swarm.converged()


def test_a_quick_restart_loses_no_entry_at_any_moment() -> None:
    swarm = Swarm(2, 4)
    for number, node in enumerate(swarm.nodes):
        swarm.publish(node, front={"a": bytes([number])})
    swarm.sim.run(10)
    node = swarm.nodes[3]
    saved = node.cluster.save(swarm.sim.now)
    swarm.sim.kill(node)
    swarm.sim.run(2)
    swarm.start(node, saved)
    for _ in range(600):
        assert swarm.converged()
        swarm.sim.run(0.1)


def test_restored_entries_are_reported_again_when_their_owner_is_a_member() -> None:
    swarm = Swarm(2, 2)
    for number, node in enumerate(swarm.nodes):
        swarm.publish(node, front={"a": bytes([number])})
    swarm.sim.run(10)
    node = swarm.nodes[1]
    saved = node.cluster.save(swarm.sim.now)
    swarm.sim.kill(node)
    swarm.start(node, saved)
    node.cluster.networkdb.take_changed()
    swarm.sim.run(10)
    assert node.cluster.networkdb.take_changed() == {"front"}


def test_restored_entries_of_a_dead_owner_go_and_reach_nobody() -> None:
    swarm = Swarm(3, 4)
    first, _, dead, restarted = swarm.nodes
    for number, node in enumerate(swarm.nodes):
        swarm.publish(node, front={"a": bytes([number])})
    swarm.sim.run(10)
    saved = restarted.cluster.save(swarm.sim.now)
    swarm.sim.kill(restarted)
    swarm.sim.kill(dead)
    swarm.sim.run(100)
    swarm.start(restarted, saved)
    for _ in range(int(10 * limits.CONFIRM_SECONDS) + 5):
        swarm.sim.run(0.1)
        assert b"\x02" not in swarm.seen(first, "front")
    assert swarm.converged()


def test_entries_that_were_written_after_the_last_save_are_withdrawn() -> None:
    swarm = Swarm(4, 3)
    for node in swarm.nodes:
        swarm.publish(node, front={})
    node = swarm.nodes[2]
    saved = node.cluster.save(swarm.sim.now)
    swarm.publish(node, front={"a": b"lost"}, back={})
    swarm.sim.run(1)
    swarm.sim.kill(node)
    swarm.publish(node, front={}, back=None)
    swarm.start(node, saved)
    swarm.sim.run(1)
    assert swarm.converged()
    name = node.cluster.members.own.name
    assert swarm.nodes[0].cluster.networkdb.attachments.networks_of(name) == ["front"]


def test_after_a_reboot_the_entries_of_the_old_name_go_at_once() -> None:
    swarm = Swarm(5, 4)
    for node in swarm.nodes:
        swarm.publish(node, front={"a": b"old"})
    swarm.sim.run(10)
    swarm.sim.kill(swarm.nodes[3])
    swarm.publish(swarm.nodes[3], front={"a": b"new"})
    swarm.start(swarm.nodes[3])
    swarm.sim.run(1)
    assert swarm.converged()


@pytest.mark.parametrize("seed", range(5))
def test_a_node_that_was_cut_off_is_back_within_seconds(seed: int) -> None:
    swarm = Swarm(seed, 5)
    for number, node in enumerate(swarm.nodes):
        swarm.publish(node, front={"a": bytes([number])})
    swarm.sim.run(10)
    alone = swarm.nodes[4].address
    swarm.sim.cut = lambda one, other: alone in (one, other)
    swarm.sim.run_until(lambda: len(swarm.seen(swarm.nodes[0], "front")) == 4, 40)
    swarm.sim.cut = lambda one, other: False
    swarm.sim.run_until(swarm.converged, 5)


def test_tombstones_are_reaped() -> None:
    swarm = Swarm(6, 2)
    for node in swarm.nodes:
        swarm.publish(node, front={"a": b"1"})
    swarm.sim.run(1)
    for node in swarm.nodes:
        swarm.publish(node, front={})
    swarm.sim.run(limits.TOMBSTONE_SECONDS - 10)
    assert [len(one.save(0).tables.entries["front"]) for one in swarm.sim.clusters()] == [2, 2]
    swarm.sim.run(10 + 2 * limits.REAP_SECONDS)
    assert [len(one.save(0).tables.entries["front"]) for one in swarm.sim.clusters()] == [0, 0]
