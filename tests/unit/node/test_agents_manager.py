"""The manager that a node's agent uses when the node's own manager cannot reach the leader."""

from __future__ import annotations

import asyncio
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from swarmd.base.aio import SerialExecutor
from swarmd.base.clock import SystemClock
from swarmd.base.entropy import SeededEntropy
from swarmd.base.errors import NotLeader, Unavailable
from swarmd.cluster.model.managers import Remote
from swarmd.cluster.model.names import MANAGER_ROLE
from swarmd.node.dependencies import NodeDeps
from swarmd.node.keystore import KeyStore
from swarmd.node.membership import Membership
from swarmd.node.statedir import NodeSettings, StateDir
from tests.harness.ca.ca_kit import World

OWN = object()


def a_manager(directory: Path, *others: Remote) -> Membership:
    world, state = World(), StateDir(directory / "swarm")
    state.save_root(world.root.pem)
    keys = KeyStore(state, SeededEntropy(1))
    keys.write(world.pair("n1", MANAGER_ROLE))

    async def dial(addr: str, *_: object, **__: object) -> Any:
        return addr

    deps = NodeDeps(SystemClock(), SeededEntropy(2), dial, "host")
    executor: Any = SerialExecutor
    node = Membership(state, keys, NodeSettings(), deps, executor)
    for remote in (Remote("n1", "10.0.0.1:2377"), *others):
        node.remotes.observe(remote, 1)
    serving = asyncio.Event()
    serving.set()
    raft = SimpleNamespace(
        id=1, leaving=False, membership=SimpleNamespace(is_removed=lambda _: False)
    )
    manager: Any = SimpleNamespace(client=OWN, ready=serving, raft=raft)
    node.manager = manager
    return node


async def test_a_manager_cut_off_from_the_leader_has_its_session_elsewhere(tmp_path: Path) -> None:
    node = a_manager(tmp_path, Remote("n2", "10.0.0.2:2377"))
    assert await node._connect() is OWN
    node.on_session(None)
    node.on_session(Unavailable("the leader ended"))  # the other managers know no leader either
    assert await node._connect() is OWN
    node.on_session(NotLeader())
    assert await node._connect() == "10.0.0.2:2377"
    node.on_session(Unavailable("connection refused"))
    assert await node._connect() is OWN
    node.on_session(NotLeader())
    assert await node._connect() == "10.0.0.2:2377"
    node.on_session(None)
    node.on_session(Unavailable("that manager ended"))
    assert await node._connect() is OWN


async def test_a_sole_manager_has_no_other_choice(tmp_path: Path) -> None:
    node = a_manager(tmp_path)
    for _ in range(3):
        assert await node._connect() is OWN
        node.on_session(NotLeader())
