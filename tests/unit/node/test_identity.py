"""Joining and renewing with the real services and planners, over simulated connections."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import asynccontextmanager
from typing import Any, TypeVar

import pytest
from google.protobuf.message import Message

from swarmd import api
from swarmd.base.aio import Tasks
from swarmd.base.entropy import SeededEntropy
from swarmd.base.errors import (
    Aborted,
    DeadlineExceeded,
    InvalidArgument,
    SwarmError,
    Unavailable,
    Unimplemented,
)
from swarmd.cluster.ca import chains, tokens
from swarmd.cluster.ca.certificates import sign
from swarmd.cluster.ca.chains import Subject, verify
from swarmd.cluster.ca.errors import InvalidJoinToken, InvalidRoot, UnknownAuthority
from swarmd.cluster.ca.keyfile import KEK
from swarmd.cluster.ca.root import cross_sign, new_root
from swarmd.cluster.controllers.signer import Signer
from swarmd.cluster.model.managers import Remote
from swarmd.cluster.model.names import MANAGER_ROLE, WORKER_ROLE
from swarmd.cluster.store import edit
from swarmd.manager.audit.auditlog import AuditLog
from swarmd.manager.caserver import CA, CAServer, NodeCA
from swarmd.manager.leader.reconciler import Reconciler
from swarmd.node.identity import IdentityClient, IssuedCertificate, Request, WrongRoot
from swarmd.node.remotes import Remotes
from swarmd.transport.rpc.methods import python_name
from swarmd.transport.rpc.peer import Peer, RpcClient
from swarmd.transport.rpc.tls import Credentials
from tests.harness.ca.ca_kit import CLUSTER_ID, NOW, State, World
from tests.harness.virtual import LoopClock, run_virtual

T = TypeVar("T")
ONE, TWO = Remote("m1", "10.0.0.1:2377"), Remote("m2", "10.0.0.2:2377")


class FakeClient:
    """Calls a manager's services as the peer that the credentials belong to."""

    def __init__(self, manager: Manager, peer: Peer) -> None:
        self.manager = manager
        self.peer = peer
        self.closed = 0

    async def unary(self, method: str, request: Message, *, timeout: float | None = None) -> Any:
        manager = self.manager
        manager.calls.append((method, request, self.peer))
        failure = manager.error.get(method, [])
        if failure:
            error = failure.pop(0)
            if isinstance(error, SwarmError):
                raise error
            return error
        service, name = method.split("/")
        handler = getattr(manager.services[service], python_name(name))
        try:
            async with asyncio.timeout(timeout):
                return await handler(request, self.peer)
        except TimeoutError:
            raise DeadlineExceeded("context deadline exceeded") from None

    async def close(self) -> None:
        self.closed += 1


class Manager:
    """A manager that accepts connections. `error` has errors or answers to return first."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.server = CAServer(
            world.store, world.committer, CLUSTER_ID, AuditLog(None, world.store)
        )
        self.services: dict[str, Any] = {"CA": CA(self.server), "NodeCA": NodeCA(self.server)}
        self.calls: list[tuple[str, Any, Peer]] = []
        self.error: dict[str, list[Any]] = {}
        self.dialled: list[tuple[str, Credentials, str]] = []
        self.down: set[str] = set()
        self.clients: list[FakeClient] = []
        self.signing = True

    async def dial(
        self, addr: str, credentials: Credentials, *, server_name: str, timeout: float
    ) -> Any:
        self.dialled.append((addr, credentials, server_name))
        if addr in self.down:
            raise Unavailable("connection error")
        if credentials.roots_pem is not None and self.world.cluster.root_ca.ca_cert:
            chains.parse(credentials.roots_pem)
        client = FakeClient(self, self._peer(credentials))
        self.clients.append(client)
        return client

    def _peer(self, credentials: Credentials) -> Peer:
        if not credentials.cert_pem:
            return Peer(remote_addr="10.0.0.9:1")
        verified = verify(credentials.cert_pem, self.world.cluster.root_ca.ca_cert, NOW)
        subject = chains.subject_of(verified.leaf)
        return Peer(subject.node_id, subject.organization, subject.roles, "10.0.0.9:1")

    def methods(self) -> list[str]:
        return [method for method, _, _ in self.calls]


@asynccontextmanager
async def running(manager: Manager) -> AsyncIterator[None]:
    world = manager.world
    runner = Reconciler([Signer()], world.store, world.committer, LoopClock(NOW), SeededEntropy(77))
    async with Tasks() as tasks:
        ready = asyncio.Event()
        tasks.spawn(manager.server.run(ready), "ca")
        if manager.signing:
            tasks.spawn(runner.run(asyncio.Event()), "runner")
        await ready.wait()
        yield


def client_of(
    manager: Manager,
    *remotes: Remote,
    local: Callable[[], RpcClient | None] = lambda: None,
) -> IdentityClient:
    return IdentityClient(
        manager.dial, Remotes(remotes or [ONE]), LoopClock(NOW), SeededEntropy(5), local
    )


def play(work: Callable[[Manager], Coroutine[Any, Any, T]], world: World | None = None) -> T:
    """Run a test in virtual time with a running manager."""

    async def all_of_it() -> T:
        manager = Manager(world or World())
        async with running(manager):
            return await asyncio.wait_for(work(manager), 3600)

    return run_virtual(all_of_it())


def token_of(world: World, role: str = "worker") -> str:
    return str(getattr(world.cluster.root_ca.join_tokens, role))


# --- the root ------------------------------------------------------------------------------


def test_root_is_fetched_without_showing_anything() -> None:
    async def test(manager: Manager) -> None:
        root_pem = await client_of(manager).download_root(token_of(manager.world))
        assert root_pem == manager.world.root.pem
        assert manager.dialled == [(ONE.addr, Credentials(None), "swarm-manager")]
        assert manager.calls[0][1] == api.GetRootCACertificateRequest()

    play(test)


def test_another_root_than_the_token_says_ends_the_join() -> None:
    async def test(manager: Manager) -> None:
        other = tokens.join_token(b"another root", SeededEntropy(1))
        loop = asyncio.get_running_loop()
        start = loop.time()
        with pytest.raises(WrongRoot) as caught:
            await client_of(manager).download_root(other)
        wanted = tokens.root_hash(b"another root")
        assert caught.value.message == (f"remote CA does not match fingerprint. Expected: {wanted}")
        assert loop.time() - start < 1
        assert manager.methods() == ["CA/GetRootCACertificate"]

    play(test)


def test_with_several_managers_others_are_asked_too() -> None:
    async def test(manager: Manager) -> None:
        evil = api.GetRootCACertificateResponse(certificate=b"evil")
        manager.error["CA/GetRootCACertificate"] = [evil, evil]
        root_pem = await client_of(manager, ONE, TWO).download_root(token_of(manager.world))
        assert root_pem == manager.world.root.pem
        assert asyncio.get_running_loop().time() == pytest.approx(4, abs=0.2)

    play(test)


@pytest.mark.parametrize("token", ["BAD", "SWMTKN-1-x-y"])
def test_a_malformed_token_dials_nobody(token: str) -> None:
    async def test(manager: Manager) -> None:
        with pytest.raises(InvalidJoinToken):
            await client_of(manager).download_root(token)
        assert manager.dialled == []

    play(test)


def test_a_root_that_breaks_the_rules_is_not_taken() -> None:
    async def test(manager: Manager) -> None:
        manager.world.change_cluster(lambda draft: setattr(draft.root_ca, "ca_cert", b"junk"))
        with pytest.raises(InvalidRoot):
            await client_of(manager).download_root(tokens.join_token(b"junk", SeededEntropy(1)))

    play(test)


def test_five_tries_two_seconds_apart() -> None:
    async def test(manager: Manager) -> None:
        manager.down.add(ONE.addr)
        remotes = Remotes([ONE])
        client = IdentityClient(manager.dial, remotes, LoopClock(NOW), SeededEntropy(5))
        with pytest.raises(Unavailable):
            await client.download_root(token_of(manager.world))
        assert len(manager.dialled) == 5
        assert asyncio.get_running_loop().time() == pytest.approx(8, abs=0.1)
        assert remotes.weights()[ONE] < 0

    play(test)


# --- joining ---------------------------------------------------------------------------------


async def join(manager: Manager, role: str = "worker", **more: Any) -> IssuedCertificate:
    client = client_of(manager)
    token = token_of(manager.world, role)
    root_pem = await client.download_root(token)
    return await client.obtain(root_pem, Request(token=token, **more))


def test_joining_as_worker() -> None:
    async def test(manager: Manager) -> None:
        availability = api.NodeSpec.Availability.DRAIN
        granted = await join(manager, availability=availability)
        identity = granted.identity
        assert (identity.role, identity.organization) == (WORKER_ROLE, CLUSTER_ID)
        assert granted.kek == KEK()
        assert granted.issuer == chains.issuer_of(manager.world.root.certificates()[0])
        info = granted.tls_info()
        assert info.trust_root == manager.world.root.pem
        assert info.cert_issuer_public_key == granted.issuer.public_key
        assert manager.world.node(identity.node_id).spec.availability == availability
        assert manager.methods() == [
            "CA/GetRootCACertificate",
            "NodeCA/IssueNodeCertificate",
            "NodeCA/NodeCertificateStatus",
        ]
        addr, credentials, name = manager.dialled[1]
        assert credentials == Credentials(manager.world.root.pem)
        assert (addr, name, len(manager.dialled)) == (ONE.addr, "swarm-ca", 2)
        assert [client.closed for client in manager.clients] == [1, 1]

    play(test)


def test_joining_as_manager_asks_for_the_unlock_key() -> None:
    world = World()

    def lock(draft: api.Cluster) -> None:
        draft.spec.encryption_config.auto_lock_managers = True
        draft.unlock_keys.add(subsystem="swarm-manager", key=b"k" * 32)

    world.change_cluster(lock)

    async def test(manager: Manager) -> None:
        granted = await join(manager, "manager")
        assert granted.identity.is_manager
        assert granted.kek == KEK(b"k" * 32, world.cluster.meta.version.index)
        _, credentials, name = manager.dialled[-1]
        assert name == "swarm-ca"
        assert credentials.cert_pem == granted.identity.pair.cert_pem
        assert manager.calls[-1][2].roles == (MANAGER_ROLE,)

    play(test, world)


def test_a_manager_that_knows_no_autolock() -> None:
    async def test(manager: Manager) -> None:
        manager.error["CA/GetUnlockKey"] = [Unavailable("x"), Unimplemented("unknown method")]
        assert (await join(manager, "manager")).kek == KEK()

    play(test)


def test_a_wrong_secret_is_told_at_once() -> None:
    async def test(manager: Manager) -> None:
        token = token_of(manager.world)[:-3] + "zzz"
        client = client_of(manager)
        root_pem = await client.download_root(token)
        with pytest.raises(InvalidArgument, match="A valid join token is necessary"):
            await client.obtain(root_pem, Request(token=token))
        assert asyncio.get_running_loop().time() < 1

    play(test)


def test_asking_is_repeated() -> None:
    async def test(manager: Manager) -> None:
        manager.error["NodeCA/IssueNodeCertificate"] = [Aborted("CA signer is stopped")] * 4
        await join(manager)
        assert asyncio.get_running_loop().time() == pytest.approx(8, abs=0.2)
        manager.error["NodeCA/IssueNodeCertificate"] = [Aborted("CA signer is stopped")] * 5
        with pytest.raises(Aborted):
            await join(manager)

    play(test)


def status(state: api.IssuanceStatus.State, csr: bytes = b"") -> Message:
    return api.NodeCertificateStatusResponse(
        status=api.IssuanceStatus(state=state, err="why"),
        certificate=api.Certificate(csr=csr, certificate=b"no"),
    )


def test_responses_that_do_not_count_are_polled_past() -> None:
    async def test(manager: Manager) -> None:
        manager.error["NodeCA/NodeCertificateStatus"] = [
            status(State.ISSUED, b"an earlier request"),
            status(State.ROTATE),
            status(State.FAILED),
            status(State.PENDING),
        ]
        await join(manager)
        assert manager.methods().count("NodeCA/NodeCertificateStatus") == 5
        assert manager.methods().count("NodeCA/IssueNodeCertificate") == 1
        assert len(manager.dialled) == 2

    play(test)


def test_a_lost_connection_while_waiting_does_not_lose_the_request() -> None:
    async def test(manager: Manager) -> None:
        manager.error["NodeCA/NodeCertificateStatus"] = [Unavailable("gone")] * 2
        await join(manager)
        assert manager.methods().count("NodeCA/IssueNodeCertificate") == 1
        assert len(manager.dialled) == 4
        assert all(client.closed == 1 for client in manager.clients)

    play(test)


def test_a_join_whose_response_was_lost_makes_one_node() -> None:
    async def test(manager: Manager) -> None:
        response = NodeCA(manager.server).issue_node_certificate

        class Deaf(NodeCA):
            """Records the first request. Then its manager restarts without answering."""

            async def issue_node_certificate(self, request: Any, peer: Peer) -> Any:
                manager.services["NodeCA"] = NodeCA(manager.server)
                await response(request, peer)
                raise Unavailable("connection reset")

        manager.services["NodeCA"] = Deaf(manager.server)
        granted = await join(manager)
        assert manager.methods().count("NodeCA/IssueNodeCertificate") == 2
        nodes = [node.id for node in manager.world.store.view().all(api.Node)]
        assert nodes == [granted.identity.node_id]

    play(test)


def test_a_slow_signer_is_waited_for_without_limit() -> None:
    async def test() -> None:
        manager = Manager(World())
        manager.signing = False
        async with running(manager), Tasks() as tasks:
            joining = tasks.spawn(join(manager), "join")
            await asyncio.sleep(600)
            assert not joining.done()
            runner = Reconciler(
                [Signer()],
                manager.world.store,
                manager.world.committer,
                LoopClock(NOW),
                SeededEntropy(7),
            )
            tasks.spawn(runner.run(asyncio.Event()), "runner")
            granted = await asyncio.wait_for(joining, 60)
        assert granted.identity.node_id
        assert manager.methods().count("NodeCA/IssueNodeCertificate") == 1
        assert manager.methods().count("NodeCA/NodeCertificateStatus") < 60

    run_virtual(test())


def test_a_cancelled_join_closes_its_connection() -> None:
    async def test() -> None:
        manager = Manager(World())
        manager.signing = False
        async with running(manager):
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(join(manager), 20)
        assert [client.closed for client in manager.clients] == [1, 1]

    run_virtual(test())


# --- renewing ----------------------------------------------------------------------------------


def test_renewal_shows_the_certificate_and_no_token() -> None:
    async def test(manager: Manager) -> None:
        first = await join(manager)
        client = client_of(manager)
        manager.calls.clear()
        second = await client.obtain(first.root_pem, Request(current=first.identity))
        assert second.identity.node_id == first.identity.node_id
        assert second.identity.pair.key_pem != first.identity.pair.key_pem
        question, peer = manager.calls[0][1:]
        assert (question.token, peer.node_id) == ("", first.identity.node_id)
        assert manager.dialled[-1][2] == "swarm-manager"

    play(test)


def test_a_renewal_whose_request_was_lost_asks_again() -> None:
    """A request is lost with a forced new cluster or a restored backup.

    The second case is a request that an external CA has refused.
    """

    async def test(manager: Manager) -> None:
        first = await join(manager)
        node_id = first.identity.node_id
        before = edit(manager.world.node(node_id)).certificate
        for lost in (before, api.Certificate(status=api.IssuanceStatus(state=State.FAILED))):
            manager.calls.clear()
            manager.error["NodeCA/IssueNodeCertificate"] = [
                api.IssueNodeCertificateResponse(node_id=node_id)
            ]
            manager.world.change_node(node_id, lambda d, c=lost: d.certificate.CopyFrom(c))
            again = Request(current=first.identity)
            second = await client_of(manager).obtain(first.root_pem, again)
            assert second.identity.node_id == node_id
            assert manager.methods().count("NodeCA/IssueNodeCertificate") == 2

    play(test)


def test_a_manager_asks_itself_first_then_others() -> None:
    async def test(manager: Manager) -> None:
        first = await join(manager, "manager")
        own = FakeClient(manager, Peer(node_id=first.identity.node_id, local=True))
        before = len(manager.dialled)
        again = Request(current=first.identity)
        await client_of(manager, local=lambda: own).obtain(first.root_pem, again)
        assert (len(manager.dialled), own.closed) == (before, 0)
        manager.error["NodeCA/IssueNodeCertificate"] = [Unavailable("being demoted")]
        await client_of(manager, local=lambda: own).obtain(first.root_pem, again)
        assert len(manager.dialled) == before + 1
        assert own.closed == 0

    play(test)


class RemovedManager(FakeClient):
    """The node's own manager after its removal: it forwards the request but gets no response."""

    async def unary(self, method: str, request: Message, *, timeout: float | None = None) -> Any:
        if method != "NodeCA/NodeCertificateStatus":
            return await super().unary(method, request, timeout=timeout)
        await asyncio.sleep(timeout or 0)
        raise DeadlineExceeded("context deadline exceeded")


@pytest.mark.parametrize("others_answer_after", [0, 60])
def test_a_removed_manager_learns_of_its_certificate_from_another(others_answer_after: int) -> None:
    async def test(manager: Manager) -> None:
        first = await join(manager, "manager")
        own = RemovedManager(manager, Peer(node_id=first.identity.node_id, local=True))
        loop = asyncio.get_running_loop()
        begun = loop.time()
        manager.down.add(ONE.addr)
        loop.call_later(others_answer_after, manager.down.clear)
        client = client_of(manager, local=lambda: own)
        await client.obtain(first.root_pem, Request(current=first.identity))
        assert loop.time() - begun < others_answer_after + 60
        assert manager.methods().count("NodeCA/IssueNodeCertificate") == 2  # join's and renewal's

    play(test)


def begin_rotation(world: World) -> bytes:
    new = new_root(NOW, SeededEntropy(60))
    assert new.signer is not None
    key = new.signer.key_pem

    def change(draft: api.Cluster) -> None:
        rotation = draft.root_ca.root_rotation
        rotation.ca_cert, rotation.ca_key = new.pem, key
        rotation.cross_signed_ca_cert = cross_sign(world.root, new.pem)

    world.change_cluster(change)
    return new.pem


def end_rotation(world: World) -> None:
    def change(draft: api.Cluster) -> None:
        rotation = draft.root_ca.root_rotation
        draft.root_ca.ca_cert, draft.root_ca.ca_key = rotation.ca_cert, rotation.ca_key
        draft.root_ca.ClearField("root_rotation")

    world.change_cluster(change)


def test_renewal_during_a_rotation_is_under_the_old_root_with_the_new_issuer() -> None:
    async def test(manager: Manager) -> None:
        first = await join(manager)
        new_pem = begin_rotation(manager.world)
        second = await client_of(manager).obtain(first.root_pem, Request(current=first.identity))
        assert second.root_pem == manager.world.root.pem
        assert second.issuer == chains.issuer_of(chains.parse(new_pem)[0])
        # after the rotation, the same chain is valid under the new root
        assert verify(second.identity.pair.cert_pem, new_pem, NOW)

    play(test)


def test_a_worker_that_missed_the_end_of_a_rotation_finds_the_new_root() -> None:
    async def test(manager: Manager) -> None:
        first = await join(manager)
        new_pem = begin_rotation(manager.world)
        second = await client_of(manager).obtain(first.root_pem, Request(current=first.identity))
        end_rotation(manager.world)
        third = await client_of(manager).obtain(second.root_pem, Request(current=second.identity))
        assert third.root_pem == new_pem

    play(test)


def test_a_new_root_is_not_believed_unless_it_vouches_for_the_old_certificate() -> None:
    async def test(manager: Manager) -> None:
        first = await join(manager)
        client = client_of(manager)
        # an attacker issues certificates from its own root and offers that root for download
        evil = World(seed=9)
        evil.add_node(first.identity.node_id)
        manager.services["NodeCA"] = Impostor(evil)
        manager.error["CA/GetRootCACertificate"] = [
            api.GetRootCACertificateResponse(certificate=evil.root.pem)
        ]
        with pytest.raises(UnknownAuthority):
            await client.obtain(first.root_pem, Request(current=first.identity))

    play(test)


def test_a_foreign_root_beside_the_right_one_is_not_believed() -> None:
    async def test(manager: Manager) -> None:
        first = await join(manager)
        evil = World(seed=9)
        manager.services["NodeCA"] = Impostor(evil)
        manager.error["CA/GetRootCACertificate"] = [
            api.GetRootCACertificateResponse(certificate=first.root_pem + evil.root.pem)
        ]
        with pytest.raises(UnknownAuthority):
            await client_of(manager).obtain(first.root_pem, Request(current=first.identity))

    play(test)


def test_a_manager_never_looks_for_a_new_root() -> None:
    async def test(manager: Manager) -> None:
        first = await join(manager, "manager")
        evil = World(seed=9)
        manager.services["NodeCA"] = Impostor(evil, MANAGER_ROLE)
        manager.calls.clear()
        with pytest.raises(UnknownAuthority):
            await client_of(manager).obtain(first.root_pem, Request(current=first.identity))
        assert "CA/GetRootCACertificate" not in manager.methods()
        assert "CA/GetUnlockKey" not in manager.methods()

    play(test)


class Impostor:
    """A NodeCA that signs immediately with the root of an attacker."""

    def __init__(self, world: World, role: str = WORKER_ROLE) -> None:
        self.world = world
        self.role = role
        self.csr = b""

    async def issue_node_certificate(
        self, request: api.IssueNodeCertificateRequest, peer: Peer
    ) -> Message:
        self.csr = request.csr
        return api.IssueNodeCertificateResponse(node_id="n")

    async def node_certificate_status(self, request: object, peer: Peer) -> Message:
        chain = sign(
            self.world.root,
            self.csr,
            Subject("n", CLUSTER_ID, (self.role,)),
            now=NOW,
            entropy=SeededEntropy(1),
        )
        return api.NodeCertificateStatusResponse(
            status=api.IssuanceStatus(state=State.ISSUED),
            certificate=api.Certificate(csr=self.csr, certificate=chain),
        )
