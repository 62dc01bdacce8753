"""Changing a manager's address: options at the start, nodes with the old address, notifications."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from swarmd import api
from swarmd.base.aio import Tasks
from swarmd.base.clock import ManualClock, SystemClock
from swarmd.base.entropy import SeededEntropy
from swarmd.base.errors import FailedPrecondition
from swarmd.cluster.store import Store
from swarmd.daemon.backend import NodeBackend, settings_at_start
from swarmd.engineapi.interfaces import Interface, Interfaces
from swarmd.node.addresschange import check_new_address, disconnected_nodes, follow_address
from swarmd.node.dependencies import NodeDeps
from swarmd.node.statedir import NodeSettings, StateDir, StateError
from swarmd.node.swarm import SwarmNode
from tests.harness.manager.localstore import LocalCommitter
from tests.wire.rest_kit import an_interface

BEFORE = NodeSettings(
    local_addr="10.0.0.1",
    remote_addr="10.0.0.2:2377",
    listen_addr="0.0.0.0:2377",
    advertise_addr="10.0.0.1:2377",
    data_path_port=4789,
)
ETH0 = [an_interface("eth0", "10.77.30.2")]


def interfaces() -> list[Interface]:
    return ETH0


@pytest.mark.parametrize(
    ("option", "advertise"),
    [
        ("", "10.0.0.1:2377"),
        ("10.0.0.1", "10.0.0.1:2377"),
        ("eth0", "10.77.30.2:2377"),
        ("eth0:4000", "10.77.30.2:4000"),
    ],
)
def test_the_option_at_a_start(option: str, advertise: str) -> None:
    found = settings_at_start(option, interfaces, BEFORE)
    assert found.advertise_addr == advertise
    assert (found.remote_addr, found.data_path_port) == ("10.0.0.2:2377", 4789)
    if advertise == BEFORE.advertise_addr:
        assert found == BEFORE


async def undialled(*_: object, **__: object) -> Any:
    raise AssertionError("nobody is dialled")


def unreadable() -> list[Interface]:
    raise OSError("no netlink")


@pytest.mark.parametrize(
    ("option", "found"), [("gone0", interfaces), ("0.0.0.0", interfaces), ("eth0", unreadable)]
)
async def test_an_option_that_cannot_be_used_changes_nothing_and_is_told(
    tmp_path: Path, option: str, found: Interfaces
) -> None:
    state = StateDir(tmp_path)
    state.prepare()
    state.save_settings(BEFORE)
    node = SwarmNode(
        state,
        NodeDeps(SystemClock(), SeededEntropy(1), undialled, "host"),
        partial(settings_at_start, option, found),
    )
    async with Tasks() as tasks:
        ready = asyncio.Event()
        running = tasks.spawn(node.run(ready), "node")
        await ready.wait()
        assert node.settings == BEFORE
        warning = NodeBackend(node).local().warning
        assert warning.startswith(f"--advertise-addr {option} cannot be used: ")
        running.cancel()


def manager(members: int, **states: str) -> Any:
    """Return a manager with nodes in these states. The first node is its own."""
    store = Store()
    committer = LocalCommitter(store, ManualClock())
    for name, state in states.items():
        node = api.Node(id=f"id-{name}")
        node.description.hostname = name
        node.status.state = api.NodeStatus.State.Value(state)
        committer.write(lambda tx, node=node: tx.create(node))
    raft = SimpleNamespace(members=lambda: [None] * members)
    return SimpleNamespace(store=store, raft=raft)


def test_a_sole_manager_does_not_leave_nodes_behind_unasked() -> None:
    known = manager(1, m="UNKNOWN", w1="READY", w2="DOWN", w3="DISCONNECTED", w4="UNKNOWN")
    assert disconnected_nodes(known, "id-m") == ["w2", "w3", "w4"]
    with pytest.raises(
        FailedPrecondition, match=r"3 node\(s\).*alone: w2, w3, w4\. They.*at new:1"
    ):
        check_new_address(known, "id-m", "new:1")
    check_new_address(manager(3, m="READY", w1="DOWN"), "id-m", "new:1")
    check_new_address(manager(1, m="DOWN", w1="READY"), "id-m", "new:1")


def test_long_lists_of_nodes_are_cut() -> None:
    known = manager(1, m="READY", **{f"w{n}": "DOWN" for n in range(9)})
    with pytest.raises(FailedPrecondition, match=r"9 node\(s\).*w4, \.\.\.\. They"):
        check_new_address(known, "id-m", "new:1")


class FakeManager:
    """A manager's address, with the callbacks for its changes."""

    def __init__(self) -> None:
        self.raft = self
        self.address = SimpleNamespace(known="a:1", settled=True)
        self.callbacks: list[Callable[[], None]] = []

    def subscribe(self, callback: Callable[[], None]) -> Callable[[], None]:
        self.callbacks.append(callback)
        return lambda: self.callbacks.remove(callback)

    async def tell(self, known: str, settled: bool) -> None:
        self.address.known, self.address.settled = known, settled
        for callback in self.callbacks:
            callback()
        for _ in range(5):
            await asyncio.sleep(0)


async def test_a_move_is_followed_and_written_down_once_it_holds() -> None:
    manager: Any = FakeManager()
    done: list[str] = []

    async def settled() -> None:
        done.append("settled")
        if len(done) > 5:
            raise StateError("disk full")  # the error is logged, and the manager continues

    async with Tasks() as tasks:
        tasks.spawn(follow_address(manager, lambda: done.append("moved"), settled), "follow")
        await manager.tell("a:1", settled=True)
        assert done == ["settled"] * len(done)
        done.clear()
        await manager.tell("a:1", settled=False)
        assert done == []
        await manager.tell("b:1", settled=True)
        assert done == ["moved", "settled"]
        await manager.tell("", settled=True)  # for example: not a member for a moment
        done += ["full"] * 5
        await manager.tell("c:1", settled=True)
        await manager.tell("d:1", settled=True)
        assert done.count("moved") == 3
    assert manager.callbacks == []
