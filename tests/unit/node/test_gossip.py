"""The warning of a manager that takes no part in the gossip."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest

from swarmd import api
from swarmd.base.aio import Tasks
from swarmd.base.clock import ManualClock
from swarmd.base.entropy import SeededEntropy
from swarmd.cluster.store import Store
from swarmd.dataplane.gossip import Address
from swarmd.dataplane.gossip.memberlist import ClusterMember, State
from swarmd.node.gossip import RECHECK_SECONDS, ManagerGossip, contact_addresses
from tests.harness.manager.localstore import LocalCommitter
from tests.harness.virtual import run_virtual


@pytest.mark.parametrize("address", ["127.0.0.1:2377", "[::1]:2377"])
def test_an_overlay_between_managers_on_loopback_is_warned_of(address: str) -> None:
    store = Store()
    committer = LocalCommitter(store, ManualClock())
    cluster = api.Cluster(id="c")
    cluster.spec.annotations.name = "default"
    cluster.network_bootstrap_keys.add(subsystem="networking:gossip", key=b"k" * 16)
    committer.write(lambda tx: tx.create(cluster))
    members = [SimpleNamespace(raft_id=id, addr=address) for id in (1, 2)]
    raft: Any = SimpleNamespace(id=1, members=lambda: members, subscribe=lambda _: lambda: None)
    known: Any = SimpleNamespace(known=address)
    gossip = ManagerGossip(store, raft, known, SeededEntropy(1), "")

    async def scenario() -> None:
        async with Tasks() as tasks:
            running = tasks.spawn(gossip.run(), "gossip")
            await asyncio.sleep(RECHECK_SECONDS)
            assert gossip.warning() == "", "no overlay network is used"
            network = api.Network(id="n")
            network.driver_state.name = "overlay"
            committer.write(lambda tx: tx.create(network))
            assert gossip.warning().startswith(
                "No manager takes part in the gossip of overlay networks "
                f"(other hosts cannot reach this manager's address {address}): "
            )
            running.cancel()

    run_virtual(scenario())


def test_the_former_name_of_a_restarted_node_is_not_listed() -> None:
    unused: Any = None
    gossip = ManagerGossip(Store(), unused, unused, SeededEntropy(1), "")
    members = [
        ClusterMember("new", Address("192.0.2.1"), 1, State.ALIVE, 0.0),
        ClusterMember("former", Address("192.0.2.1"), 1, State.LEFT, 0.0),
        ClusterMember("lost", Address("192.0.2.2"), 1, State.DEAD, 0.0),
    ]
    networkdb = SimpleNamespace(attachments=SimpleNamespace(networks_of=lambda _: ()))
    cluster: Any = SimpleNamespace(members=members, networkdb=networkdb)
    gossip.cluster = cluster
    listed = [(one.ip, one.state) for one in gossip.nodes()]
    assert listed == [("192.0.2.1", "alive"), ("192.0.2.2", "dead")]


@pytest.mark.parametrize(
    ("state", "addr", "contacted"),
    [
        ("READY", "192.0.2.1", True),
        ("UNKNOWN", "192.0.2.1", True),
        ("READY", "2001:db8::1", True),
        ("DOWN", "192.0.2.1", False),
        ("READY", "127.0.0.1", False),
        ("READY", "0.0.0.0", False),
        ("UNKNOWN", "", False),
    ],
)
def test_which_nodes_a_manager_contacts(state: str, addr: str, contacted: bool) -> None:
    node = api.Node(status=api.NodeStatus(state=state, addr=addr))
    assert contact_addresses([node]) == ([Address(addr)] if contacted else [])
