"""Joining with tokens that expire: admitted nodes, the count of uses, and the nodes' settings."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from pathlib import Path

import pytest
from msgspec.structs import replace

from swarmd import api
from swarmd.base.aio import Tasks, until_true
from swarmd.base.errors import InvalidArgument, SwarmError
from swarmd.cluster import jointokens
from swarmd.cluster.ca import tokens
from swarmd.cluster.jointokens import Grant
from swarmd.cluster.store import Store, Transaction, edit
from swarmd.manager.audit.auditlog import AuditLog
from swarmd.manager.caserver import CAServer, NodeCA
from swarmd.manager.caserver.jointokens import PERMANENT_DENIED, WRONG_TOKEN
from swarmd.manager.interfaces import StoreWriter
from swarmd.transport.rpc.peer import Peer
from tests.harness.ca.ca_kit import CLUSTER_ID, NOW, World
from tests.harness.raft.raftnodes import Group, One
from tests.harness.waiting import eventually
from tests.unit.manager.caserver.test_caserver import running

pytestmark = pytest.mark.virtual_time

HERE = Peer(remote_addr="10.0.0.9:5")
AVAILABILITY = api.NodeSpec.Availability


def a_server(store: Store, committer: StoreWriter) -> CAServer:
    return CAServer(store, committer, CLUSTER_ID, AuditLog(None, store))


def make(text: str, **limits: object) -> Callable[[Transaction], None]:
    """Return a change that stores a token as the REST API does."""
    secret = tokens.parse_token(text).secret
    grant = replace(Grant(jointokens.secret_hash(secret), expires=NOW + 60), **limits)

    def write(tx: Transaction) -> None:
        if tx.named(api.Extension, jointokens.JOIN_TOKENS.name) is None:
            kind = api.Annotations(name=jointokens.JOIN_TOKENS.name)
            tx.create(api.Extension(id="kind", annotations=kind))
        resource = api.Resource(id="token1", kind=jointokens.JOIN_TOKENS.name)
        resource.annotations.name = jointokens.resource_name(secret)
        resource.payload.CopyFrom(jointokens.JOIN_TOKENS.encode(grant))
        tx.create(resource)

    return write


def a_token(world: World, **limits: object) -> str:
    text = tokens.join_token(world.root.pem, world.entropy)
    world.committer.write(make(text, **limits))
    return text


def used(store: Store) -> int:
    resource = store.view().get(api.Resource, "token1")
    assert resource is not None
    return jointokens.JOIN_TOKENS.decode(resource.payload).used


async def join(service: NodeCA, token: str, csr: bytes = b"csr", peer: Peer = HERE) -> str:
    request = api.IssueNodeCertificateRequest(csr=csr, token=token)
    return (await service.issue_node_certificate(request, peer)).node_id


async def test_the_node_is_what_the_token_says() -> None:
    world = World()
    token = a_token(
        world,
        role="manager",
        labels={"zone": "a"},
        availability="drain",
        networks=("10.0.0.0/24",),
    )
    async with running(a_server(world.store, world.committer)) as service:
        node = world.node(await join(service, token))
    assert node.role == node.spec.desired_role == api.NodeRole.MANAGER
    assert node.spec.availability == AVAILABILITY.DRAIN
    assert node.spec.annotations.labels == {"zone": "a", "swarmd.join-token": "token1"}
    assert used(world.store) == 1


async def test_a_repeated_request_spends_no_second_use() -> None:
    world = World()
    token = a_token(world)
    async with running(a_server(world.store, world.committer)) as service:
        first = await join(service, token)
        assert await join(service, token) == first
        with pytest.raises(InvalidArgument, match="has reached its limit of 1 node"):
            await join(service, token, b"another")
    assert len(world.store.view().all(api.Node)) == used(world.store) == 1


async def test_a_refused_node_spends_nothing() -> None:
    world = World()
    token = a_token(world, networks=("10.1.0.0/16",))
    async with running(a_server(world.store, world.committer)) as service:
        with pytest.raises(InvalidArgument, match=r"^join token is not valid from 10\.0\.0\.9$"):
            await join(service, token)
        # For a forwarded call the client's address counts, not that of the forwarding manager.
        handed_on = Peer(remote_addr="10.1.2.3:99", forwarded_by="m2")
        await join(service, token, peer=handed_on)
    assert used(world.store) == 1


async def test_a_revoked_token_is_a_wrong_one() -> None:
    world = World()
    token = a_token(world)
    world.committer.write(lambda tx: tx.delete(api.Resource, "token1"))
    async with running(a_server(world.store, world.committer)) as service:
        with pytest.raises(InvalidArgument) as caught:
            await join(service, token)
    assert caught.value.message == WRONG_TOKEN


@pytest.mark.parametrize("rule", ["allow", "warn", "deny"])
async def test_permanent_tokens_can_be_turned_off(rule: str) -> None:
    world = World()
    token = a_token(world)

    def change(draft: api.Cluster) -> None:
        draft.spec.annotations.labels["swarmd.permanent-tokens"] = rule

    world.change_cluster(change)
    async with running(a_server(world.store, world.committer)) as service:
        if rule == "deny":
            with pytest.raises(InvalidArgument) as caught:
                await join(service, world.cluster.root_ca.join_tokens.worker)
            assert caught.value.message == PERMANENT_DENIED
        else:
            await join(service, world.cluster.root_ca.join_tokens.worker)
        await join(service, token, b"another")


async def test_200_parallel_joins_over_a_change_of_leader_admit_50(tmp_path: Path) -> None:
    world = World()
    token = tokens.join_token(world.root.pem, world.entropy)
    async with Tasks() as tasks:
        group = Group(tmp_path, tasks)
        first = await group.found("a")
        members = [first, await group.join(first, "b"), await group.join(first, "c")]
        cluster = edit(world.cluster)
        await first.committer.update(lambda tx: tx.create(cluster))
        await first.committer.update(make(token, uses=50, expires=0.0))
        await eventually(lambda: all(one.store.view().count(api.Resource) for one in members))
        services: dict[str, NodeCA] = {}
        for one in members:
            server = CAServer(one.store, one.committer, CLUSTER_ID, AuditLog(None, one.store))
            tasks.spawn(server.run(asyncio.Event()), f"ca-{one.name}")
            services[one.name] = NodeCA(server)

        async def until_answered(number: int) -> str:
            """Ask as an engine does: try another manager when one does not answer."""
            while True:
                leader = next((one for one in members if leads(one)), None)
                if leader is None:
                    await asyncio.sleep(0.01)
                    continue
                try:
                    async with asyncio.timeout(2):
                        await join(services[leader.name], token, b"csr%d" % number)
                    return ""
                except InvalidArgument as error:
                    return error.message
                except (SwarmError, TimeoutError):
                    await asyncio.sleep(0.01)

        def leads(one: One) -> bool:
            return one.node.is_leader() and one.node.id not in group.network.cut

        async def depose() -> None:
            await until_true(lambda: used(first.store) >= 10, first.store.subscribe)
            group.network.cut.add(first.node.id)

        tasks.spawn(depose(), "depose")
        responses = []
        for begin in range(0, 200, 20):  # otherwise one entry would contain all of them
            batch = (until_answered(begin + number) for number in range(20))
            responses += await asyncio.gather(*batch)
        assert sorted(set(responses)) == ["", "join token has reached its limit of 50 nodes"]
        assert responses.count("") == 50
        last = next(one for one in members if leads(one))
        assert last is not first
        assert last.store.view().count(api.Node) == used(last.store) == 50


async def test_a_token_does_not_outlive_its_root() -> None:
    """The digest in front of the secret is public: joining nodes can write the new root's."""
    world = World()
    token = a_token(world, root_hash=tokens.root_hash(b"the root before"))
    async with running(a_server(world.store, world.committer)) as service:
        with pytest.raises(InvalidArgument, match=WRONG_TOKEN):
            await join(service, token)
