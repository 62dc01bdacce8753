"""The node as its agent sees it: picks the manager for each session, and handles its messages."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from swarmd import api
from swarmd.base.backoff import Backoff
from swarmd.base.errors import PermissionDenied, SwarmError
from swarmd.cluster.model.managers import Remote
from swarmd.cluster.model.names import MANAGER_ROLE, WORKER_ROLE
from swarmd.manager.raft.node import RaftNode
from swarmd.node.certificate import NodeCertificate
from swarmd.node.dependencies import NodeDeps
from swarmd.node.discovery import fetch_managers
from swarmd.node.lifecycle import RoleEvent
from swarmd.node.picker import ManagerPicker
from swarmd.node.remotes import Remotes
from swarmd.transport.rpc.auth import BAD_FORWARDER, GIVE_UP, REMOVED
from swarmd.transport.rpc.peer import HandshakeFailed, RpcClient
from swarmd.transport.rpc.refusals import FAILURES_MIN
from swarmd.worker.agent import Agent
from swarmd.worker.agent.describe import describe

if TYPE_CHECKING:
    from swarmd.manager.manager import Manager

DIAL_SECONDS = 5.0
# Pauses before the agent of a manager returns from another manager to its own.
RETURN_BACKOFF = Backoff(base_seconds=5.0, cap_seconds=300.0)


def client_of(manager: Manager | None) -> RpcClient | None:
    """Return the client of this node's manager, if that manager serves and was not removed."""
    if manager is None or manager.raft.leaving:
        return None
    return manager.client if manager.ready.is_set() else None


class AgentHost:
    """Owns the node's `Agent`, and implements its `Host`."""

    def __init__(
        self,
        certificate: NodeCertificate,
        remotes: Remotes,
        deps: NodeDeps,
        *,
        manager: Callable[[], Manager | None],
        report: Callable[[RoleEvent], None],
    ) -> None:
        """`manager` returns this node's own. `report` gets what sessions say of the node's role."""
        self.certificate = certificate
        self.remotes = remotes
        self._deps = deps
        self._manager = manager
        self._report = report
        self._node: api.Node | None = None
        self._session_sent_node = False
        self._rejected = asyncio.Event()
        self.registered = asyncio.Event()
        """Set when the first session with a manager begins."""
        self.rejection = ""
        """Why managers refuse this worker, which has not registered yet."""
        self.handshake_error = ""
        """Why TLS handshakes with managers have failed repeatedly since the last session."""
        self.handshakes_fail = asyncio.Event()
        """Set when `handshake_error` is first filled."""
        self._failed_handshakes = 0
        self.removed = False
        """True if, since the last session, a manager has said that this node was removed."""
        self.picker = ManagerPicker(certificate.identity.node_id, remotes, deps.entropy)
        self.agent = Agent(
            self.connect,
            self._describe,
            self,
            deps.clock,
            deps.entropy,
            certificate.root_pem,
            deps.executor() if deps.executor is not None else None,
        )

    async def connect(self) -> RpcClient:
        """Connect to the manager for the next session. Raises `NoRemotes`, `Unavailable`."""
        self._report(RoleEvent.DIALLED)
        manager = self._manager()
        own, lost_leader = client_of(manager), manager.leadership.lost_leader() if manager else ""
        remote = self.picker.pick(own_serves=own is not None, lost_leader=lost_leader)
        if remote is None:
            assert own is not None
            return own
        credentials = self.certificate.credentials()
        return await self._deps.dial(
            remote.addr, credentials, server_name="swarm-manager", timeout=DIAL_SECONDS
        )

    async def discover_managers(self) -> None:
        """Learn the managers from a short session. Raises `CannotJoin` if no id is known."""
        required = any(not remote.node_id for remote in self.remotes.all())
        self.on_managers(await fetch_managers(self.connect, self._describe, required=required))

    async def end_if_rejected(self) -> None:
        """Wait until managers refuse this new worker, then raise `PermissionDenied`."""
        await self._rejected.wait()
        raise PermissionDenied(self.rejection)

    async def prefer_own_manager(self, raft: RaftNode) -> None:
        """Move the session back to this node's manager whenever it is with another one.

        Waits until this node's manager knows a leader. The other manager may belong to a forced
        cluster, which accepts this node, too. If no session can be started here, the attempts
        become rarer.
        """
        attempt = 0
        while True:
            await asyncio.sleep(RETURN_BACKOFF.delay(attempt, self._deps.entropy))
            is_own = self.picker.picked is None
            if raft.leader() is None or (is_own and self.picker.in_session):
                attempt = 0
            elif not is_own and not raft.leaving:
                self.picker.prefer_own()
                self.agent.reopen()
                attempt += 1

    async def _describe(self) -> api.NodeDescription:
        tls_info = self.certificate.tls_info()
        description = await describe(tls_info, self._deps.engine, self._deps.hostname)
        if network := self._deps.network:
            await network.describe(description)
        if volumes := self._deps.volumes:
            await volumes.describe(description)
        if former_tasks := self._deps.former_tasks:
            await former_tasks.refresh(self.certificate.identity.node_id)
        return description

    def on_managers(self, managers: Sequence[api.WeightedPeer]) -> None:
        """Remember the list of managers that a session has sent."""
        self.remotes.replace((Remote(m.peer.node_id, m.peer.addr), m.weight) for m in managers)
        if network := self._deps.network:
            network.on_managers(m.peer.addr for m in managers)

    def on_node(self, node: api.Node) -> None:
        """Request a new certificate if `node`, which is this node's object, demands one.

        It does so if the node has another role, or if its certificate is to be renewed.
        """
        before, self._node = self._node, node
        if network := self._deps.network:
            network.on_node(node)
        if _is_promoted(node):
            self._report(RoleEvent.PROMOTED)
        wanted = MANAGER_ROLE if node.spec.desired_role == api.NodeRole.MANAGER else WORKER_ROLE
        changed = before is not None and before.spec.desired_role != node.spec.desired_role
        if not self._session_sent_node:
            # After a renewal that failed during an outage, the next attempt could be an hour away.
            # So the role is compared here as well, but only once in each session: every renewal
            # changes the node object, which calls this method again.
            changed = changed or wanted != self.certificate.identity.role
        self._session_sent_node = True
        if changed or node.certificate.status.state == api.IssuanceStatus.State.ROTATE:
            self.certificate.renew_now(wanted)

    def on_network_keys(self, keys: Sequence[api.EncryptionKey]) -> None:
        """Pass the keys for gossip and IPsec on to the network service."""
        if network := self._deps.network:
            network.on_keys(keys)

    def on_root_ca(self, pem: bytes) -> None:
        """Trust the cluster's new root, if it also verifies our own certificate."""
        if self.certificate.trust(pem):
            self.agent.tls_changed(pem)

    def on_session(self, error: SwarmError | None) -> None:
        """Note that a session has begun, or ended with `error`, and rate its manager.

        If not even a session could be started through our own manager, another one is used next.
        """
        if error is not None:
            self._session_sent_node = False
            if isinstance(error, PermissionDenied):
                self._note_rejection(error.message)
            elif isinstance(error, HandshakeFailed):
                self._note_failed_handshake(error)
        else:
            self.handshake_error, self._failed_handshakes = "", 0
            self.rejection, self.removed = "", False
            # `on_node` is not called if the node is the same as in the last session.
            raft = manager.raft if (manager := self._manager()) else None
            if raft and raft.membership.is_removed(raft.id) and _is_promoted(self._node):
                self._report(RoleEvent.PROMOTED)
        self.picker.observe(in_session=error is None)

    def _note_failed_handshake(self, error: HandshakeFailed) -> None:
        self._failed_handshakes += 1
        if self._failed_handshakes >= FAILURES_MIN:
            self.handshake_error = error.explanation
            self.handshakes_fail.set()

    def _note_rejection(self, message: str) -> None:
        certificate, identity = self.certificate, self.certificate.identity
        if f"node {identity.node_id} {REMOVED}" in message:
            self.removed = True
            self.agent.remove_tasks(identity.node_id)
            self._report(RoleEvent.NODE_REMOVED)
        # A certificate that is not valid now is refused, too, but that may change by itself.
        lasts = not (self.registered.is_set() or certificate.early or certificate.expired)
        if lasts and not identity.is_manager and BAD_FORWARDER not in message:
            self.rejection = message.removesuffix(GIVE_UP)
            self._rejected.set()


def _is_promoted(node: api.Node | None) -> bool:
    return node is not None and node.role == node.spec.desired_role == api.NodeRole.MANAGER
