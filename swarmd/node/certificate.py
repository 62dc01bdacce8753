"""The certificate and the trusted roots of a running node, and their renewal."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from functools import partial

from swarmd import api
from swarmd.base.aio import SerialExecutor
from swarmd.base.errors import FailedPrecondition, SwarmError
from swarmd.cluster.ca import chains
from swarmd.cluster.ca.certificates import Identity
from swarmd.node.dependencies import NodeDeps
from swarmd.node.identity import IdentityClient, IssuedCertificate, Request
from swarmd.node.keystore import KeyStore
from swarmd.node.renewer import RenewalResult, Renewer
from swarmd.node.statedir import StateDir, StateError
from swarmd.transport.rpc.tls import Credentials

log = logging.getLogger(__name__)


class NodeCertificate:
    """This node's certificate and trusted roots. A new certificate is stored before it is used."""

    def __init__(
        self,
        state: StateDir,
        keys: KeyStore,
        deps: NodeDeps,
        executor: SerialExecutor,
        *,
        client: IdentityClient,
        is_member: Callable[[], bool],
        on_renewed: Callable[[], None],
    ) -> None:
        """`keys` must be open. Raises `StateError`.

        `is_member` tells whether this node has a Raft member that was not removed. `on_renewed` is
        called when a new certificate comes into use.
        """
        self._state = state
        self._keys = keys
        self._clock = deps.clock
        self._executor = executor
        self._client = client
        self._is_member = is_member
        self._on_renewed = on_renewed
        self.root_pem = keys.trusted_roots()
        self.demoted_early = False
        """True if a worker certificate was declined because the member was not removed yet."""
        self.identity = keys.identity()
        self._issued: IssuedCertificate | None = None
        self._renewer = Renewer(
            lambda: self.identity, self._request, self._adopt, deps.clock, deps.entropy
        )

    @property
    def early(self) -> bool:
        """True when the certificate is not valid yet: other nodes refuse it until then."""
        return self.identity.not_before > self._clock.now()

    @property
    def expired(self) -> bool:
        """True when the certificate has expired: other nodes refuse it, even for a renewal."""
        return self.identity.not_after <= self._clock.now()

    def credentials(self) -> Credentials:
        """The certificate with which this node connects, and the roots that it trusts."""
        pair = self.identity.pair
        return Credentials(self.root_pem, pair.cert_pem, pair.key_pem)

    def tls_info(self) -> api.NodeTLSInfo:
        """The roots and the issuer, by which managers follow a rotation of the root.

        Raises `SwarmError` if the roots do not verify the certificate.
        """
        cert_pem = self.identity.pair.cert_pem
        verified = chains.verify(cert_pem, self.root_pem, self._clock.now(), allow_expired=True)
        return chains.tls_info(self.root_pem, verified.issuer)

    def trust(self, root_pem: bytes) -> bool:
        """Trust the cluster's new roots if they verify this node's certificate. True if they do."""
        try:
            chains.verify(self.identity.pair.cert_pem, root_pem, self._clock.now())
            self._state.save_root(root_pem)
        except SwarmError as error:
            log.warning("the cluster's new root cannot be used: %s", error)
            return False
        except OSError as error:  # managers send it again after a restart
            log.error("could not save the cluster's new root certificate: %s", error)
        self.root_pem = root_pem
        return True

    def renew_now(self, role: str = "") -> None:
        """Request a certificate soon; with `role`, again and again until it has that role."""
        if role:
            self._renewer.expect(role)
        self._renewer.renew_now()

    async def run(self) -> None:
        """Renew the certificate whenever that is due or requested, until cancelled."""
        await self._renewer.run(asyncio.Event())

    async def _request(self) -> Identity:
        issued = await self._client.obtain(self.root_pem, Request(current=self.identity))
        self.demoted_early = not issued.identity.is_manager and self._is_member()
        if self.demoted_early:
            # With a worker's certificate this node would delete its log. A single manager may be
            # wrong about the role, for example that of a forced cluster; a removal is decided by a
            # quorum.
            raise FailedPrecondition(
                "this node got a worker's certificate, but its raft member was not removed"
            )
        try:
            await self._executor.run(partial(self._write, issued))
        except OSError as error:  # the old one is still valid, and the disk may recover
            raise StateError(f"the new certificate could not be saved: {error}") from error
        self._issued = issued
        return issued.identity

    def _write(self, issued: IssuedCertificate) -> None:
        # Write the root first. A newer root was accepted because it verifies the current
        # certificate. The old root does not verify the new certificate, so a node could not start
        # with that combination.
        if issued.root_pem != self.root_pem:
            self._state.save_root(issued.root_pem)
        # A worker's unlock key is empty, so that a demoted manager can open its key file.
        self._keys.write(issued.identity.pair, issued.kek)

    def _adopt(self, result: RenewalResult) -> None:
        if result.identity is not None and self._issued is not None:
            self.root_pem, self.identity = self._issued.root_pem, result.identity
            self._on_renewed()
