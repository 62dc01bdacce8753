"""The services CA and NodeCA of a manager.

The handlers check the caller and store the request. A new node's certificate is signed immediately
if possible; a control loop signs all others later (`cluster.controllers.signer`). Only the leader
runs that, so other managers forward these calls to the leader. `CAServer.run` is part of the
leader's task group.

See docs/reference/protocol.md#issuing-certificates.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import logging
from collections.abc import Callable, Iterator

from swarmd import api
from swarmd.base.aio import until_true
from swarmd.base.entropy import id_from
from swarmd.base.errors import (
    Aborted,
    AlreadyExists,
    InvalidArgument,
    NotFound,
    ResourceExhausted,
)
from swarmd.base.ratelimit import TokenBucket
from swarmd.cluster.ca.certificates import CSR_BYTES_MAX
from swarmd.cluster.controllers.signer import is_final
from swarmd.cluster.model.names import MANAGER_KEYS, MANAGER_ROLE, WORKER_ROLE
from swarmd.cluster.model.nodes import PROBE_NODE_ID
from swarmd.cluster.store import Action, Batch, Store, Transaction, edit
from swarmd.manager.audit.auditlog import AuditLog
from swarmd.manager.caserver.jointokens import JoinRefused, presented_token
from swarmd.manager.caserver.rejections import RejectedJoins, admitted
from swarmd.manager.interfaces import StoreWriter
from swarmd.transport.rpc.address import host_of
from swarmd.transport.rpc.peer import Peer

log = logging.getLogger(__name__)

# Maximum ids derived from one request to join. If all are used up, the request is refused.
IDS_TRIED_MAX = 5
# Renewals that one node may ask for, at once and per second. Each is written to the log and signed.
# At the limit the request is refused; a Docker Engine node then asks again with growing pauses.
RENEWALS_BURST = 20
RENEWALS_PER_SECOND = 0.1
_State = api.IssuanceStatus.State
_TOKEN_CHARACTERS_MAX = 256  # a valid token has fewer than 100


class CAServer:
    """What the services CA and NodeCA share: the store, and whether this manager signs now."""

    def __init__(
        self,
        store: Store,
        committer: StoreWriter,
        organization: str,
        audit: AuditLog,
        root_pem: Callable[[], bytes] = lambda: b"",
        sign_new: Callable[[api.Node, api.Cluster], api.Node] = lambda node, cluster: node,
    ) -> None:
        """`root_pem` returns the root certificates while the store has no cluster yet.

        `sign_new` returns a joining node with its certificate, or unchanged if that has to wait.
        """
        self.sign_new = sign_new
        self.store = store
        self.committer = committer
        self.organization = organization
        self._root_pem = root_pem
        self._running = False
        self._waiting: dict[str, dict[int, asyncio.Event]] = {}
        self._waiters = 0
        self.renewals = TokenBucket(RENEWALS_BURST, RENEWALS_PER_SECOND)
        self.audit = audit
        self.rejections = RejectedJoins(self.audit)

    async def run(self, ready: asyncio.Event) -> None:
        """Accept certificate requests until cancelled; then end all calls that wait.

        Sets `ready` once the store has a cluster object.
        """
        unsubscribe = self.store.subscribe(self._wake)
        self._running = True
        try:
            store = self.store
            await until_true(lambda: store.view().cluster() is not None, store.subscribe)
            ready.set()
            await asyncio.Event().wait()
        finally:
            self._running = False
            unsubscribe()
            for waiting in self._waiting.values():
                for moved in waiting.values():
                    moved.set()

    def _wake(self, batch: Batch) -> None:
        for event in batch.events:
            if isinstance(event.object, api.Node):
                for moved in self._waiting.get(event.object.id, {}).values():
                    moved.set()
                if event.action is Action.DELETE:
                    self.renewals.forget(event.object.id)

    @contextlib.contextmanager
    def watching(self, node_id: str) -> Iterator[asyncio.Event]:
        """Yield an event that is set when the node changes, or when signing ends here."""
        self._waiters += 1
        number, moved = self._waiters, asyncio.Event()
        self._waiting.setdefault(node_id, {})[number] = moved
        try:
            yield moved
        finally:
            del self._waiting[node_id][number]
            if not self._waiting[node_id]:
                del self._waiting[node_id]

    def require_running(self) -> None:
        """Raise `Aborted` if this manager does not sign certificates now."""
        if not self._running:
            raise Aborted("CA signer is stopped")

    def cluster(self) -> api.Cluster:
        """Return the cluster object. Raises `Aborted` while there is none."""
        self.require_running()
        cluster = self.store.view().cluster()
        if cluster is None:
            raise Aborted("CA signer is still starting")
        return cluster

    def root_pem(self) -> bytes:
        """Return the root certificates that joining nodes should trust."""
        cluster = self.store.view().cluster()
        return cluster.root_ca.ca_cert if cluster is not None else self._root_pem()


class CA:
    """The gRPC service `docker.swarmkit.v1.CA`.

    Everybody gets the root certificates from it, and managers also get the unlock key.
    """

    SERVICE = "docker.swarmkit.v1.CA"

    def __init__(self, server: CAServer) -> None:
        self._server = server

    async def get_root_ca_certificate(
        self, request: api.GetRootCACertificateRequest, peer: Peer
    ) -> api.GetRootCACertificateResponse:
        """Return the root certificates; callers check them against the digest in their token."""
        return api.GetRootCACertificateResponse(certificate=self._server.root_pem())

    async def get_unlock_key(
        self, request: api.GetUnlockKeyRequest, peer: Peer
    ) -> api.GetUnlockKeyResponse:
        """Return the key that locks the managers' key files; empty when autolock is off.

        Its version is that of the cluster object; a key file stores the version it was locked with.
        Raises `Aborted` while the CA is starting.
        """
        cluster = self._server.store.view().cluster()
        if cluster is None:
            raise Aborted("CA signer is still starting")
        response = api.GetUnlockKeyResponse()
        response.version.CopyFrom(cluster.meta.version)
        if cluster.spec.encryption_config.auto_lock_managers:
            for entry in cluster.unlock_keys:
                if entry.subsystem == MANAGER_KEYS:
                    response.unlock_key = entry.key
                    break
        return response


class NodeCA:
    """The gRPC service `docker.swarmkit.v1.NodeCA`: certificates for new and known nodes."""

    SERVICE = "docker.swarmkit.v1.NodeCA"

    def __init__(self, server: CAServer) -> None:
        self._server = server

    async def issue_node_certificate(
        self, request: api.IssueNodeCertificateRequest, peer: Peer
    ) -> api.IssueNodeCertificateResponse:
        """Store a certificate request: to renew, if the caller has a certificate, else to join.

        The requested role is ignored: a renewal gets the node's role, a new node that of its token.
        Raises `InvalidArgument` for a request without a CSR or with an invalid token.
        """
        if not request.csr or len(request.csr) > CSR_BYTES_MAX:
            raise InvalidArgument("InvalidArgument")
        cluster = self._server.cluster()
        if peer.local and peer.node_id:
            return await self._renew(peer.node_id, request.csr)
        if self._is_member(peer, cluster):
            return await self._renew(peer.node_id, request.csr)
        try:
            # Rejecting a wrong token needs no quorum. The error keeps the token in memory while the
            # response is delayed.
            presented_token(self._server.store.view(), request.token[:_TOKEN_CHARACTERS_MAX])
            return await self._admit(request, peer)
        except JoinRefused as error:
            await self._server.rejections.take(error, host_of(peer.remote_addr))
            raise

    def _is_member(self, peer: Peer, cluster: api.Cluster) -> bool:
        # A removed node is treated like one without a certificate: it needs a token.
        return bool(
            peer.node_id
            and peer.organization == self._server.organization
            and (WORKER_ROLE in peer.roles or MANAGER_ROLE in peer.roles)
            and peer.node_id not in cluster.blacklisted_certificates
        )

    async def _renew(self, node_id: str, csr: bytes) -> api.IssueNodeCertificateResponse:
        now = asyncio.get_running_loop().time()
        if not self._server.renewals.take(now, node_id):
            raise ResourceExhausted("too many certificate requests from this node")

        def change(tx: Transaction) -> api.Node:
            node = tx.get(api.Node, node_id)
            if node is None:
                raise NotFound(f"node {node_id} not found when attempting to renew certificate")
            draft = edit(node)
            draft.certificate.CopyFrom(
                api.Certificate(
                    csr=csr,
                    cn=node_id,
                    role=node.role,
                    status=api.IssuanceStatus(state=_State.RENEW),
                )
            )
            return tx.update(draft)

        node = await self._server.committer.update(change)
        log.debug("node %s asks for a new certificate", node_id)
        return api.IssueNodeCertificateResponse(
            node_id=node_id, node_membership=node.spec.membership
        )

    async def _admit(
        self, request: api.IssueNodeCertificateRequest, peer: Peer
    ) -> api.IssueNodeCertificateResponse:
        def change(tx: Transaction) -> tuple[api.Node, bool]:
            cluster = tx.cluster()
            if cluster is None:
                raise Aborted("CA signer is still starting")
            # Tokens may have been rotated, spent or revoked since they were looked at.
            token = presented_token(tx, request.token)
            wanted = self._id_for(request, tx, cluster)
            if (known := tx.get(api.Node, wanted)) is not None:
                return known, False  # asked again: the response to the first request was lost
            node = _new_node(wanted, request, token.role, cluster.VXLANUDPPort)
            token.admit(tx, node, peer.remote_addr)
            callers.enter_context(self._server.audit.asking(node.id, peer))
            return tx.create(self._server.sign_new(node, cluster)), True

        with contextlib.ExitStack() as callers:
            node, is_new = await self._server.committer.update(change)
        if is_new:
            admitted()
        log.info("node %s joins", node.id)
        return api.IssueNodeCertificateResponse(
            node_id=node.id, node_membership=api.NodeSpec.Membership.ACCEPTED
        )

    def _joining_id(self, request: bytes) -> str:
        """Return the id of the node that joins with this request: its CSR and token.

        It is derived from the request, so a repeated request finds the node that the first one has
        created. A second node object without a host would block every root rotation.
        """
        return id_from(hashlib.sha256(self._server.organization.encode() + request).digest())

    def _id_for(
        self, request: api.IssueNodeCertificateRequest, tx: Transaction, cluster: api.Cluster
    ) -> str:
        """Return the first id derived from `request` whose node has not renewed or been removed."""
        for attempt in range(IDS_TRIED_MAX):
            node_id = self._joining_id(request.csr + request.token.encode() + bytes(attempt))
            known = tx.get(api.Node, node_id)
            fits = known is None or known.certificate.csr == request.csr
            if fits and node_id not in cluster.blacklisted_certificates:
                return node_id
        raise AlreadyExists("object already exists")

    async def node_certificate_status(
        self, request: api.NodeCertificateStatusRequest, peer: Peer
    ) -> api.NodeCertificateStatusResponse:
        """Return the state of a node's certificate once it is final (ISSUED, FAILED, ROTATE).

        Waits without limit; the caller's deadline ends the call. Everybody may call this, because
        the certificate in the response is not secret.
        """
        with self._server.watching(request.node_id) as moved:
            while (status := self._final_status(request)) is None:
                await moved.wait()
                moved.clear()
            return status

    def _final_status(
        self, request: api.NodeCertificateStatusRequest
    ) -> api.NodeCertificateStatusResponse | None:
        """Return the state of a node's certificate if it is final already, otherwise None."""
        if not request.node_id:
            raise InvalidArgument("InvalidArgument")
        self._server.require_running()
        if request.node_id == PROBE_NODE_ID:
            return api.NodeCertificateStatusResponse()
        node = self._server.store.view().get(api.Node, request.node_id)
        if node is None:
            raise NotFound("NotFound")
        return _status(node) if is_final(node.certificate.status) else None


def _new_node(
    node_id: str,
    request: api.IssueNodeCertificateRequest,
    role: api.NodeRole,
    vxlan_udp_port: int,
) -> api.Node:
    node = api.Node(id=node_id, role=role, VXLANUDPPort=vxlan_udp_port)
    node.spec.annotations.SetInParent()
    node.spec.desired_role = role
    node.spec.membership = api.NodeSpec.Membership.ACCEPTED
    node.spec.availability = request.availability
    node.status.SetInParent()
    node.certificate.csr = request.csr
    node.certificate.cn = node_id
    node.certificate.role = role
    node.certificate.status.state = _State.PENDING
    return node


def _status(node: api.Node) -> api.NodeCertificateStatusResponse:
    return api.NodeCertificateStatusResponse(
        status=node.certificate.status, certificate=node.certificate
    )
