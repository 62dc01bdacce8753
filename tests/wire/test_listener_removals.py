"""A removed node loses its open streams. Other nodes keep theirs."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from swarmd import api
from swarmd.base.aio import Tasks
from swarmd.base.clock import SystemClock
from swarmd.base.entropy import SystemEntropy
from swarmd.base.errors import PermissionDenied, Unavailable
from swarmd.cluster.ca import envelope
from swarmd.cluster.ca.certificates import new_key_and_csr, sign
from swarmd.cluster.ca.chains import Subject
from swarmd.cluster.ca.root import load_root
from swarmd.cluster.model.names import MANAGER_ROLE
from swarmd.cluster.store import Store, Transaction, edit
from swarmd.manager.manager import Manager, ManagerConfig
from swarmd.manager.raft.node import MemberFiles
from swarmd.manager.removals import Removals
from swarmd.node.bootstrap import create_cluster
from swarmd.node.keystore import KeyStore
from swarmd.node.options import NodeOptions
from swarmd.node.statedir import StateDir
from swarmd.transport.rpc import identity
from swarmd.transport.rpc.client import dial
from swarmd.transport.rpc.peer import RpcClient
from swarmd.transport.rpc.tls import Credentials
from tests.harness.waiting import eventually
from tests.wire.rpc_kit import ORGANIZATION, Root, dialled, dummy_services, serving

ROLE = api.NodeRole.MANAGER


def a_store() -> Store:
    store = Store(strict=True)
    tx = store.begin(1, 1.0)
    cluster = api.Cluster(id="c")
    cluster.spec.annotations.name = "default"
    cluster.blacklisted_certificates["earlier"].SetInParent()
    tx.create(cluster)
    store.commit(tx, 2)
    return store


def remove(store: Store, node_id: str) -> None:
    tx = store.begin(2, 2.0)
    stored = tx.cluster()
    assert stored is not None
    cluster = edit(stored)
    cluster.blacklisted_certificates[node_id].SetInParent()
    tx.update(cluster)
    store.commit(tx, 3)


def set_role(store: Store, role: api.NodeRole) -> None:
    """Set the role of node "m2", which is created if it does not exist."""
    tx = store.begin(4, 4.0)
    stored = tx.get(api.Node, "m2")
    node = api.Node(id="m2") if stored is None else edit(stored)
    node.role = role
    if stored is None:
        tx.create(node)
    else:
        tx.update(node)
    store.commit(tx, 5)


async def watch(request: Any, peer: Any) -> AsyncIterator[api.WatchMessage]:
    yield api.WatchMessage()
    await asyncio.Event().wait()


async def begun(client: RpcClient) -> AsyncIterator[Any]:
    stream = client.server_stream("Watch/Watch", api.WatchRequest())
    await asyncio.wait_for(anext(stream), 5)
    return stream


@pytest.mark.parametrize("by_snapshot", [False, True])
async def test_a_removed_manager_sees_no_more_of_the_store(by_snapshot: bool) -> None:
    root, store = Root(), a_store()
    services = dummy_services([], {"Watch/Watch": watch})
    async with (
        serving(services, root.issue("m1", "swarm-manager")) as server,
        dialled(server, root.issue("m2", "swarm-manager")) as removed,
        dialled(server, root.issue("m3", "swarm-manager")) as other,
    ):
        unfollow = Removals(store, server).follow()
        streams = await begun(removed), await begun(other)
        if by_snapshot:
            later = a_store()
            remove(later, "m2")
            store.restore(later.save())
        else:
            remove(store, "m2")
        with pytest.raises(PermissionDenied, match="node m2 was removed from swarm"):
            await asyncio.wait_for(anext(streams[0]), 5)
        assert len(server.calls) == 1
        unfollow()
        remove(store, "m3")
        assert len(server.calls) == 1
        await streams[1].aclose()


@pytest.mark.parametrize("joins_later", [False, True])
async def test_a_demoted_manager_sees_no_more_of_the_store(joins_later: bool) -> None:
    root, store = Root(), a_store()
    if not joins_later:
        set_role(store, ROLE)
    services = dummy_services([], {"Watch/Watch": watch, "Dispatcher/Session": watch})
    async with (
        serving(services, root.issue("m1", "swarm-manager")) as server,
        dialled(server, root.issue("m2", "swarm-manager")) as demoted,
    ):
        Removals(store, server).follow()
        if joins_later:
            set_role(store, ROLE)
        stream = await begun(demoted)
        session: Any = demoted.server_stream("Dispatcher/Session", api.SessionRequest())
        await asyncio.wait_for(anext(session), 5)
        set_role(store, api.NodeRole.WORKER)
        with pytest.raises(PermissionDenied, match="node m2 is not a manager any more"):
            await asyncio.wait_for(anext(stream), 5)
        assert len(server.calls) == 1  # it continues as a worker
        await session.aclose()


@pytest.mark.parametrize("removed", [False, True])
@pytest.mark.parametrize("method", ["LogBroker/ListenSubscriptions", "Dispatcher/Assignments"])
async def test_a_former_manager_keeps_no_stream_in_the_name_of_another_node(
    method: str, removed: bool
) -> None:
    root, store = Root(), a_store()
    set_role(store, ROLE)
    claims = [
        (identity.FORWARDED, "true"),
        (identity.FORWARDED_ID, "m3"),
        (identity.FORWARDED_ORGANIZATION, ORGANIZATION),
        (identity.FORWARDED_ROLE, MANAGER_ROLE),
    ]
    request = api.ListenSubscriptionsRequest() if "Log" in method else api.AssignmentsRequest()
    async with (
        serving(dummy_services([], {method: watch}), root.issue("m1", MANAGER_ROLE)) as server,
        dialled(server, root.issue("m2", MANAGER_ROLE)) as former,
    ):
        Removals(store, server).follow()
        stream = former.server_stream(method, request, metadata=claims)
        await asyncio.wait_for(anext(stream), 5)
        if removed:
            remove(store, "m2")
        else:
            set_role(store, api.NodeRole.WORKER)
        with pytest.raises(Unavailable, match="is closing"):
            await asyncio.wait_for(anext(stream), 5)


@asynccontextmanager
async def as_m2(directory: Path) -> AsyncIterator[tuple[Manager, RpcClient]]:
    """Run a single manager. Yields it, and a caller with the certificate of a manager "m2"."""
    clock, entropy = SystemClock(), SystemEntropy()
    state = StateDir(directory / "swarm")
    keys = KeyStore(state, entropy)
    start = create_cluster(state, keys, NodeOptions(), clock, entropy)
    dek = keys.file().dek
    sealer, opener = envelope.secretbox(dek, entropy), envelope.decryptor(dek)
    member_files = MemberFiles(state.raft, start.node_id, "127.0.0.1:0", sealer, opener)
    config = ManagerConfig(member_files, start.cluster_id, ("127.0.0.1:0",), start)
    pair = keys.identity().pair
    manager = Manager(config, lambda: pair, lambda: start.ca_cert, clock, entropy)
    root = load_root(
        start.ca_cert, clock.now(), signing_cert=start.ca_cert, signing_key=start.ca_key
    )
    key, csr = new_key_and_csr()
    subject = Subject("m2", start.cluster_id, (MANAGER_ROLE,))
    chain = sign(root, csr, subject, now=clock.now(), entropy=entropy)
    async with Tasks() as tasks:
        tasks.spawn(manager.run(asyncio.Event()), "manager")
        await asyncio.wait_for(manager.leading.wait(), 30)
        node = api.Node(id="m2", role=ROLE, spec=api.NodeSpec(desired_role=ROLE))
        await manager.committer.update(lambda tx: tx.create(node))
        shown = Credentials(start.ca_cert, chain, key)
        client = await dial(f"127.0.0.1:{manager.port}", shown)
        yield manager, client
        await client.close()


async def test_a_manager_that_runs_does_so(tmp_path: Path) -> None:
    async with as_m2(tmp_path) as (manager, client):
        logs = api.SubscribeLogsRequest(selector={"node_ids": ["m2"]}, options={"follow": True})
        first = asyncio.ensure_future(anext(client.server_stream("Logs/SubscribeLogs", logs)))
        await eventually(lambda: len(manager._server.calls) == 1)
        request = api.RemoveNodeRequest(node_id="m2", force=True)
        await manager.client.unary("Control/RemoveNode", request, timeout=10)
        with pytest.raises(PermissionDenied, match="node m2 was removed from swarm"):
            await asyncio.wait_for(first, 30)


async def test_a_former_managers_certificate_gives_a_workers_rights(tmp_path: Path) -> None:
    unlock_key = api.GetUnlockKeyRequest()
    async with as_m2(tmp_path) as (manager, client):
        await client.unary("CA/GetUnlockKey", unlock_key, timeout=10)

        def demote(tx: Transaction) -> None:
            node = edit(tx.get(api.Node, "m2") or api.Node())
            node.role = node.spec.desired_role = api.NodeRole.WORKER
            tx.update(node)

        await manager.committer.update(demote)
        with pytest.raises(PermissionDenied, match="node m2 is not a manager any more"):
            await client.unary("CA/GetUnlockKey", unlock_key, timeout=10)
        with pytest.raises(PermissionDenied, match="node m2 is not a manager any more"):
            await client.unary("Control/ListSecrets", api.ListSecretsRequest(), timeout=10)
        _, csr = new_key_and_csr()  # it can still get the worker certificate that it needs
        request = api.IssueNodeCertificateRequest(csr=csr)
        response = await client.unary("NodeCA/IssueNodeCertificate", request, timeout=10)
        assert response.node_id == "m2"


async def test_a_removed_node_is_refused_without_an_entry_in_the_blacklist(tmp_path: Path) -> None:
    async with as_m2(tmp_path) as (manager, client):
        await manager.committer.update(lambda tx: tx.delete(api.Node, "m2"))
        with pytest.raises(PermissionDenied, match="node m2 was removed from swarm"):
            await client.unary("Control/ListSecrets", api.ListSecretsRequest(), timeout=10)
