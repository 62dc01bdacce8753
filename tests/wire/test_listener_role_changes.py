"""The limits of a connection follow the state of its node, not only its certificate."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from swarmd import api
from swarmd.base.errors import ResourceExhausted
from swarmd.cluster.store import Transaction, edit
from swarmd.manager.manager import Manager
from swarmd.transport.rpc import listener
from swarmd.transport.rpc.limits import Limits
from swarmd.transport.rpc.peer import RpcClient
from tests.harness.waiting import eventually
from tests.wire.test_listener_removals import as_m2


@pytest.fixture(autouse=True)
def no_delay(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(listener, "REGROUP_SECONDS", 0.0)


async def send(client: RpcClient, size: int) -> None:
    """Make a call that is open to everybody, with a request of more than `size` bytes."""
    request = api.HealthCheckRequest(service="x" * size)  # an unknown field for the method
    await client.unary("CA/GetRootCACertificate", request, timeout=10)


async def set_role(manager: Manager, role: api.NodeRole) -> None:
    def change(tx: Transaction) -> None:
        node = edit(tx.get(api.Node, "m2") or api.Node())
        node.role = node.spec.desired_role = role
        tx.update(node)

    await manager.committer.update(change)


async def replaced(client: Any) -> None:
    """Wait until the server accepts no new calls on the caller's connection."""
    await eventually(lambda: not client.connected)


async def test_a_removed_manager_has_the_limits_of_an_anonymous_client(tmp_path: Path) -> None:
    size = Limits().anonymous.message_bytes_max
    async with as_m2(tmp_path) as (manager, client):
        await send(client, size)
        request = api.RemoveNodeRequest(node_id="m2", force=True)
        await manager.client.unary("Control/RemoveNode", request, timeout=10)
        await replaced(client)
        await send(client, 1)
        with pytest.raises(ResourceExhausted):
            await send(client, size)


async def test_a_demoted_manager_has_the_limits_of_a_worker_until_it_is_promoted(
    tmp_path: Path,
) -> None:
    size = Limits().worker.message_bytes_max
    async with as_m2(tmp_path) as (manager, client):
        await send(client, size)
        await set_role(manager, api.NodeRole.WORKER)
        await replaced(client)
        await send(client, size // 2)
        with pytest.raises(ResourceExhausted):
            await send(client, size)
        await set_role(manager, api.NodeRole.MANAGER)
        await replaced(client)
        await send(client, size)


async def test_without_a_leader_a_stored_worker_may_send_as_much_as_a_leader_does(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    size = Limits().worker.message_bytes_max
    async with as_m2(tmp_path) as (manager, client):
        await send(client, 1)
        await set_role(manager, api.NodeRole.WORKER)
        await replaced(client)
        await send(client, 1)
        with monkeypatch.context() as patch:
            patch.setattr(manager.raft, "leader", lambda: None)
            manager.raft._listeners.call()
            await replaced(client)
            await send(client, size)
        manager.raft._listeners.call()
        await replaced(client)
        with pytest.raises(ResourceExhausted):
            await send(client, size)
