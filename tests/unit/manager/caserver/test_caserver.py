"""The services CA and NodeCA: order of checks, error texts, and waiting for a certificate."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest

from swarmd import api
from swarmd.base.aio import Tasks, cancel_and_wait
from swarmd.base.clock import ManualClock
from swarmd.base.entropy import SeededEntropy
from swarmd.base.errors import (
    Aborted,
    AlreadyExists,
    InvalidArgument,
    NotFound,
    ResourceExhausted,
    SwarmError,
)
from swarmd.base.timestamps import timestamp
from swarmd.cluster.ca.certificates import new_key_and_csr
from swarmd.cluster.ca.tokens import join_token
from swarmd.cluster.model.names import MANAGER_ROLE, WORKER_ROLE
from swarmd.cluster.store import Store
from swarmd.manager.audit.auditlog import AuditLog
from swarmd.manager.caserver import CA, CAServer, NodeCA, StoreAuthorizer
from swarmd.manager.caserver.service import RENEWALS_BURST
from swarmd.transport.rpc.methods import find
from swarmd.transport.rpc.peer import Peer
from tests.harness.ca.ca_kit import CLUSTER_ID, State, World
from tests.harness.manager.localstore import LocalCommitter

pytestmark = pytest.mark.virtual_time

ANYBODY = Peer(remote_addr="10.0.0.9:5")
CSR = new_key_and_csr()[1]
BAD_TOKEN = "A valid join token is necessary to join this cluster"


def member(node_id: str, *roles: str, organization: str = CLUSTER_ID) -> Peer:
    return Peer(node_id=node_id, organization=organization, roles=roles or (WORKER_ROLE,))


def ca_server(world: World) -> CAServer:
    """Make the server of a manager that keeps no audit log."""
    audit = AuditLog(None, world.store)
    return CAServer(world.store, world.committer, CLUSTER_ID, audit)


@asynccontextmanager
async def running(server: CAServer) -> AsyncIterator[NodeCA]:
    """Run the CA of a leader while the block runs."""
    async with Tasks() as tasks:
        ready = asyncio.Event()
        tasks.spawn(server.run(ready), "ca")
        await asyncio.wait_for(ready.wait(), 5)
        yield NodeCA(server)


def ask(token: str = "", csr: bytes = CSR, **more: int) -> api.IssueNodeCertificateRequest:
    return api.IssueNodeCertificateRequest(csr=csr, token=token, **more)


# --- CA -----------------------------------------------------------------------------------


async def test_root_certificate_is_for_everybody() -> None:
    world = World()
    service = CA(ca_server(world))
    response = await service.get_root_ca_certificate(api.GetRootCACertificateRequest(), ANYBODY)
    assert response.certificate == world.root.pem


async def test_root_certificate_before_there_is_a_cluster_object() -> None:
    store = Store()
    server = CAServer(
        store, LocalCommitter(store, ManualClock()), "c", AuditLog(None, store), lambda: b"own root"
    )
    response = await CA(server).get_root_ca_certificate(api.GetRootCACertificateRequest(), ANYBODY)
    assert response.certificate == b"own root"
    with pytest.raises(Aborted, match="CA signer is still starting"):
        await CA(server).get_unlock_key(api.GetUnlockKeyRequest(), ANYBODY)


async def test_unlock_key_only_with_autolock() -> None:
    world = World()

    def keys(draft: api.Cluster) -> None:
        draft.unlock_keys.add(subsystem="other", key=b"no")
        draft.unlock_keys.add(subsystem="swarm-manager", key=b"yes")

    world.change_cluster(keys)
    service = CA(ca_server(world))
    response = await service.get_unlock_key(api.GetUnlockKeyRequest(), member("m", MANAGER_ROLE))
    assert (response.unlock_key, response.version) == (b"", world.cluster.meta.version)
    world.change_cluster(
        lambda draft: setattr(draft.spec.encryption_config, "auto_lock_managers", True)
    )
    response = await service.get_unlock_key(api.GetUnlockKeyRequest(), member("m", MANAGER_ROLE))
    assert (response.unlock_key, response.version) == (b"yes", world.cluster.meta.version)


# --- IssueNodeCertificate ------------------------------------------------------------------


async def test_empty_request_is_refused_before_anything_else() -> None:
    world = World()
    stopped = NodeCA(ca_server(world))
    with pytest.raises(InvalidArgument, match=r"^InvalidArgument$"):
        await stopped.issue_node_certificate(ask(csr=b""), ANYBODY)
    with pytest.raises(InvalidArgument):
        await stopped.issue_node_certificate(ask(csr=b"x" * 70_000), ANYBODY)
    with pytest.raises(Aborted, match=r"^CA signer is stopped$"):
        await stopped.issue_node_certificate(ask(), ANYBODY)


async def test_before_the_cluster_object_the_signer_is_starting() -> None:
    store = Store()
    server = CAServer(store, LocalCommitter(store, ManualClock()), "c", AuditLog(None, store))
    async with Tasks() as tasks:
        ready = asyncio.Event()
        tasks.spawn(server.run(ready), "ca")
        await asyncio.sleep(0)
        with pytest.raises(Aborted, match=r"^CA signer is still starting$"):
            await NodeCA(server).issue_node_certificate(ask(), ANYBODY)
        assert not ready.is_set()


@pytest.mark.parametrize("role", [api.NodeRole.WORKER, api.NodeRole.MANAGER])
@pytest.mark.parametrize("availability", [0, 1, 2])
async def test_a_token_admits_a_new_node(role: api.NodeRole, availability: int) -> None:
    world = World()
    tokens = world.cluster.root_ca.join_tokens
    token = tokens.manager if role == api.NodeRole.MANAGER else tokens.worker
    async with running(ca_server(world)) as service:
        # the deprecated role field has the other role and is ignored
        response = await service.issue_node_certificate(
            ask(token, availability=availability, role=1 - role), ANYBODY
        )
    assert response.node_membership == api.NodeSpec.Membership.ACCEPTED
    node = world.node(response.node_id)
    expected = api.Node(id=response.node_id, role=role, VXLANUDPPort=4789)
    expected.spec.annotations.SetInParent()
    expected.spec.desired_role = role
    expected.spec.membership = api.NodeSpec.Membership.ACCEPTED
    expected.spec.availability = availability
    expected.status.SetInParent()
    expected.certificate.CopyFrom(
        api.Certificate(
            role=role,
            csr=CSR,
            cn=node.id,
            status=api.IssuanceStatus(state=State.PENDING),
        )
    )
    expected.meta.CopyFrom(node.meta)
    assert node == expected
    assert len(node.id) == 25


@pytest.mark.parametrize("change", ["", "x", None])
async def test_wrong_tokens(change: str | None) -> None:
    world = World()
    good = world.cluster.root_ca.join_tokens.worker
    token = change if change is not None else good[:-1] + ("a" if good[-1] != "a" else "b")
    async with running(ca_server(world)) as service:
        with pytest.raises(InvalidArgument) as caught:
            await service.issue_node_certificate(ask(token), ANYBODY)
    assert caught.value.message == BAD_TOKEN
    assert world.store.view().all(api.Node) == []


async def test_empty_tokens_in_the_cluster_admit_nobody() -> None:
    world = World()
    world.change_cluster(lambda draft: draft.root_ca.ClearField("join_tokens"))
    async with running(ca_server(world)) as service:
        with pytest.raises(InvalidArgument, match=BAD_TOKEN):
            await service.issue_node_certificate(ask(""), ANYBODY)


async def test_a_rotated_token_is_refused_at_once() -> None:
    world = World()
    old = world.cluster.root_ca.join_tokens.worker
    async with running(ca_server(world)) as service:
        await service.issue_node_certificate(ask(old), ANYBODY)
        fresh = join_token(world.root.pem, SeededEntropy(8))
        world.change_cluster(lambda draft: setattr(draft.root_ca.join_tokens, "worker", fresh))
        with pytest.raises(InvalidArgument, match=BAD_TOKEN):
            await service.issue_node_certificate(ask(old), ANYBODY)
        await service.issue_node_certificate(ask(fresh), ANYBODY)


@pytest.mark.parametrize("roles", [(WORKER_ROLE,), (MANAGER_ROLE,), ("x", WORKER_ROLE)])
async def test_a_certificate_renews_with_the_role_of_the_node(roles: tuple[str, ...]) -> None:
    world = World()
    world.add_node("n1", role=api.NodeRole.MANAGER, csr=b"old")
    world.change_node("n1", lambda draft: setattr(draft.certificate, "certificate", b"old"))
    world.change_node("n1", lambda draft: setattr(draft.spec, "desired_role", 0))
    manager_token = world.cluster.root_ca.join_tokens.manager
    async with running(ca_server(world)) as service:
        # a token is ignored if the caller has a certificate
        response = await service.issue_node_certificate(ask(manager_token), member("n1", *roles))
    assert response.node_id == "n1"
    assert response.node_membership == api.NodeSpec.Membership.ACCEPTED
    assert world.node("n1").certificate == api.Certificate(
        role=api.NodeRole.MANAGER,
        csr=CSR,
        cn="n1",
        status=api.IssuanceStatus(state=State.RENEW),
    )
    assert len(world.store.view().all(api.Node)) == 1


async def test_local_calls_renew_the_local_node() -> None:
    world = World()
    world.add_node("me")
    async with running(ca_server(world)) as service:
        response = await service.issue_node_certificate(ask(), Peer(node_id="me", local=True))
    assert response.node_id == "me"
    assert world.node("me").certificate.status.state == State.RENEW


async def test_a_node_that_renews_without_end_is_refused(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO")
    world = World()
    world.add_node("n1")
    world.add_node("n2")
    async with running(ca_server(world)) as service:
        for _ in range(RENEWALS_BURST):
            await service.issue_node_certificate(ask(), member("n1"))
        before = world.node("n1")
        with pytest.raises(ResourceExhausted, match="too many certificate requests"):
            await service.issue_node_certificate(ask(), member("n1"))
        assert world.node("n1") == before
        await service.issue_node_certificate(ask(), member("n2"))
    assert not caplog.records


async def test_renewal_of_an_unknown_node() -> None:
    world = World()
    async with running(ca_server(world)) as service:
        with pytest.raises(NotFound, match="node gone not found when attempting to renew"):
            await service.issue_node_certificate(ask(), member("gone"))


@pytest.mark.parametrize(
    "peer",
    [
        member("n1", organization="another"),
        member("n1", "swarm-other"),
        member("removed"),
        Peer(node_id="", organization=CLUSTER_ID, roles=(WORKER_ROLE,)),
    ],
)
async def test_certificates_that_do_not_count_need_a_token(peer: Peer) -> None:
    world = World()
    world.add_node("n1")
    world.change_cluster(
        lambda draft: draft.blacklisted_certificates["removed"].expiry.CopyFrom(timestamp(9e9))
    )
    async with running(ca_server(world)) as service:
        with pytest.raises(InvalidArgument, match=BAD_TOKEN):
            await service.issue_node_certificate(ask(), peer)
        response = await service.issue_node_certificate(
            ask(world.cluster.root_ca.join_tokens.worker), peer
        )
    assert response.node_id not in ("n1", "removed")
    assert world.node("n1").certificate.status.state == State.ISSUED


async def test_a_repeated_request_to_join_makes_one_node() -> None:
    world = World()
    tokens = world.cluster.root_ca.join_tokens
    async with running(ca_server(world)) as service:
        first = await service.issue_node_certificate(ask(tokens.worker), ANYBODY)
        again = await service.issue_node_certificate(ask(tokens.worker), ANYBODY)
        assert again == first
        world.change_node(first.node_id, lambda draft: setattr(draft, "role", api.NodeRole.MANAGER))
        assert await service.issue_node_certificate(ask(tokens.worker), ANYBODY) == first
        assert len(world.store.view().all(api.Node)) == 1
        # A request with another token, or one that was used before, gets another node id.
        manager = await service.issue_node_certificate(ask(tokens.manager), ANYBODY)
        world.change_node(first.node_id, lambda draft: setattr(draft.certificate, "csr", b"newer"))
        late = await service.issue_node_certificate(ask(tokens.worker), ANYBODY)
        assert len({first.node_id, manager.node_id, late.node_id}) == 3


async def test_a_removed_node_does_not_come_back_under_its_id() -> None:
    world = World()
    token = world.cluster.root_ca.join_tokens.worker
    async with running(ca_server(world)) as service:
        first = await service.issue_node_certificate(ask(token), ANYBODY)
        world.committer.write(lambda tx: tx.delete(api.Node, first.node_id))
        world.change_cluster(lambda d: d.blacklisted_certificates[first.node_id].SetInParent())
        second = await service.issue_node_certificate(ask(token), ANYBODY)
        assert second.node_id != first.node_id
        assert await service.issue_node_certificate(ask(token), ANYBODY) == second


async def test_a_request_whose_ids_are_all_taken_is_refused() -> None:
    world = World()
    token = world.cluster.root_ca.join_tokens.worker
    async with running(ca_server(world)) as service:
        for _ in range(5):
            taken = await service.issue_node_certificate(ask(token), ANYBODY)
            world.change_node(taken.node_id, lambda d: setattr(d.certificate, "csr", b"newer"))
        with pytest.raises(AlreadyExists):
            await service.issue_node_certificate(ask(token), ANYBODY)


# --- NodeCertificateStatus -----------------------------------------------------------------


def about(node_id: str) -> api.NodeCertificateStatusRequest:
    return api.NodeCertificateStatusRequest(node_id=node_id)


async def test_status_rejections() -> None:
    world = World()
    async with running(ca_server(world)) as service:
        with pytest.raises(InvalidArgument, match=r"^InvalidArgument$"):
            await service.node_certificate_status(about(""), ANYBODY)
        with pytest.raises(NotFound, match=r"^NotFound$"):
            await service.node_certificate_status(about("nobody"), ANYBODY)
    with pytest.raises(Aborted, match="CA signer is stopped"):
        await service.node_certificate_status(about("nobody"), ANYBODY)


@pytest.mark.parametrize("state", [State.ISSUED, State.FAILED, State.ROTATE])
async def test_final_states_are_told_at_once(state: api.IssuanceStatus.State) -> None:
    world = World()
    world.add_node("n1", state=state, csr=CSR)
    async with running(ca_server(world)) as service:
        response = await service.node_certificate_status(about("n1"), ANYBODY)
    assert response.status.state == state
    assert response.certificate == world.node("n1").certificate


@pytest.mark.parametrize("state", [State.PENDING, State.RENEW, State.UNKNOWN])
async def test_others_are_waited_for(state: api.IssuanceStatus.State) -> None:
    world = World()
    world.add_node("n1", state=state, csr=CSR)
    world.add_node("n2")
    async with running(ca_server(world)) as service, Tasks() as tasks:
        waiting = tasks.spawn(service.node_certificate_status(about("n1"), ANYBODY), "status")
        await asyncio.sleep(0)
        world.change_node("n2", lambda draft: setattr(draft.spec, "availability", 2))
        world.change_node("n1", lambda draft: setattr(draft.spec, "availability", 2))
        await asyncio.sleep(0)
        assert not waiting.done()
        world.change_node(
            "n1", lambda draft: setattr(draft.certificate.status, "state", State.ISSUED)
        )
        response = await asyncio.wait_for(waiting, 5)
    assert response.status.state == State.ISSUED


async def outcome(service: NodeCA, node_id: str) -> Any:
    """Return the response, or the error that was raised."""
    try:
        return await service.node_certificate_status(about(node_id), ANYBODY)
    except SwarmError as error:
        return error


async def test_removal_ends_the_wait() -> None:
    world = World()
    world.add_node("n1", state=State.PENDING)
    async with running(ca_server(world)) as service, Tasks() as tasks:
        waiting = tasks.spawn(outcome(service, "n1"), "status")
        await asyncio.sleep(0)
        world.committer.write(lambda tx: tx.delete(api.Node, "n1"))
        assert isinstance(await asyncio.wait_for(waiting, 5), NotFound)


async def test_the_end_of_leadership_ends_the_wait() -> None:
    world = World()
    world.add_node("n1", state=State.PENDING)
    server = ca_server(world)
    ready = asyncio.Event()
    async with Tasks() as tasks:
        running = tasks.spawn(server.run(ready), "ca")
        await asyncio.wait_for(ready.wait(), 5)
        waiting = [tasks.spawn(outcome(NodeCA(server), "n1"), "status") for _ in range(3)]
        await asyncio.sleep(0)
        await cancel_and_wait(running)
        for one in waiting:
            error = await asyncio.wait_for(one, 5)
            assert isinstance(error, Aborted) and error.message == "CA signer is stopped"


async def test_a_cancelled_wait_leaves_nothing_behind() -> None:
    world = World()
    world.add_node("n1", state=State.PENDING)
    async with running(ca_server(world)) as service, Tasks() as tasks:
        waiting = tasks.spawn(service.node_certificate_status(about("n1"), ANYBODY), "status")
        await asyncio.sleep(0)
        assert "n1" in service._server._waiting
        await cancel_and_wait(waiting)
        assert service._server._waiting == {}


# --- authorization---------------------------------------------------------------------------


def test_authorizer_reads_the_store() -> None:
    world = World()
    authorizer = StoreAuthorizer(world.store, CLUSTER_ID)
    assert authorizer.organization == CLUSTER_ID
    assert not authorizer.is_blacklisted("n1")
    world.change_cluster(lambda draft: draft.blacklisted_certificates["n1"].SetInParent())
    assert authorizer.is_blacklisted("n1")
    assert not authorizer.is_blacklisted("n2")
    assert not StoreAuthorizer(Store(), "c").is_blacklisted("n1")


def test_authorizer_knows_what_a_certificate_is_worth_now() -> None:
    world, watch, session = World(), find("Watch/Watch"), find("Dispatcher/Session")
    world.add_node("m1", role=api.NodeRole.MANAGER)
    world.add_node("w1")
    leader = StoreAuthorizer(world.store, CLUSTER_ID)
    follower = StoreAuthorizer(world.store, CLUSTER_ID, lambda: False)
    for authorizer in (leader, follower):
        assert authorizer.role_of("m1", watch) == "swarm-manager"
        assert authorizer.role_of("w1", watch) == "swarm-worker"
        assert authorizer.role_of("gone", watch) == ""
        # A follower may use these calls to learn that the node has become a manager.
        assert authorizer.role_of("w1", find("Raft/ProcessRaftMessage")) is None
        assert authorizer.role_of("w1", find("Health/Check")) is None
    assert leader.role_of("new", session) == ""
    assert follower.role_of("new", session) is None  # the leader already knows the node
    assert StoreAuthorizer(Store(), "c").role_of("m1", watch) is None  # is joining just now
