"""Gets a node's identity: the root by token, then a certificate, then the unlock key.

The order is needed for security. The root is fetched without verification and compared with the
token's digest before anything secret is sent. The certificate is checked against that root before
it is stored. Only then does a manager ask for the unlock key. All connections are made by a `Dial`,
normally `transport.rpc.client.dial`.

See docs/reference/protocol.md#joining.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Protocol, TypeVar

from msgspec import Struct

from swarmd import api
from swarmd.base.backoff import Backoff
from swarmd.base.clock import Clock
from swarmd.base.confidential import Confidential
from swarmd.base.entropy import Entropy
from swarmd.base.errors import (
    DeadlineExceeded,
    InvalidArgument,
    NotFound,
    SwarmError,
    Unimplemented,
)
from swarmd.cluster.ca import certificates, chains, tokens
from swarmd.cluster.ca.certificates import Identity, KeyPair, new_key_and_csr
from swarmd.cluster.ca.errors import CAError, UnknownAuthority
from swarmd.cluster.ca.keyfile import KEK
from swarmd.cluster.ca.root import load_root
from swarmd.cluster.model.managers import Remote
from swarmd.cluster.model.names import CA_ROLE, MANAGER_ROLE, WORKER_ROLE
from swarmd.cluster.model.nodes import PROBE_NODE_ID
from swarmd.node.remotes import OBSERVATION, Remotes
from swarmd.transport.rpc.peer import RpcClient
from swarmd.transport.rpc.tls import Credentials

log = logging.getLogger(__name__)

T = TypeVar("T")

TRIES_MAX = 5
CALL_SECONDS = 5.0
# How long a renewal polls for its certificate, in seconds. Then it asks again: the request may have
# been refused by an external CA, or lost with the managers that knew of it.
ASK_AGAIN_SECONDS = 300.0
JOIN_PAUSE_SECONDS = 2.0
POLLING = Backoff(base_seconds=1.0, cap_seconds=30.0, factor=2.0, step_seconds=1.0)
_FINAL = (api.IssuanceStatus.State.ISSUED, api.IssuanceStatus.State.ROTATE)


class Dial(Protocol):
    """Connects to a manager, as `transport.rpc.client.dial` does."""

    def __call__(
        self, addr: str, credentials: Credentials, *, server_name: str, timeout: float
    ) -> Awaitable[RpcClient]:
        """Connect to "host:port", where the server's certificate must be for `server_name`.

        Raises `SwarmError`.
        """
        ...


class Request(Confidential, frozen=True):
    """A request for a certificate: to join with a `token`, or to renew `current`."""

    token: str = ""
    availability: api.NodeSpec.Availability = api.NodeSpec.Availability.ACTIVE
    current: Identity | None = None

    @property
    def pause_seconds(self) -> float:
        """Pause between attempts; 0 for a renewal, because the renewer makes the pauses."""
        return JOIN_PAUSE_SECONDS if self.current is None else 0.0


class IssuedCertificate(Struct, frozen=True):
    """A new certificate with its key, its issuer, and the unlock key (`kek`) for the key file.

    `root_pem`: the roots against which the certificate was checked. If the cluster has a new root,
    they differ from those that the node knew before.
    """

    identity: Identity
    issuer: chains.Issuer
    kek: KEK
    root_pem: bytes

    def tls_info(self) -> api.NodeTLSInfo:
        """Return the roots and the issuer, as the node reports them to the managers."""
        return chains.tls_info(self.root_pem, self.issuer)


class WrongRoot(CAError):
    """A manager's root certificate is not the one that the join token names."""

    def __init__(self, digest: str) -> None:
        super().__init__(f"remote CA does not match fingerprint. Expected: {digest}")


class _UnknownIssuer(UnknownAuthority):
    def __init__(self, role: str) -> None:
        super().__init__()
        self.role = role


class IdentityClient:
    """Gets certificates from managers, to join a cluster or to renew.

    `local` returns the node's own manager, which is asked first for a renewal, or None.
    """

    def __init__(
        self,
        dial: Dial,
        remotes: Remotes,
        clock: Clock,
        entropy: Entropy,
        local: Callable[[], RpcClient | None] = lambda: None,
    ) -> None:
        self._dial = dial
        self._remotes = remotes
        self._clock = clock
        self._entropy = entropy
        self._local = local

    async def download_root(self, token: str = "") -> bytes:
        """Fetch the cluster's root certificates and compare them with the token's digest.

        Nothing of the token is sent. Without a token the caller must check the result by
        other means. Raises `InvalidJoinToken`, `CAError` if the digest differs, or the error
        of the last attempt.
        """
        digest = tokens.parse_token(token).digest if token else ""
        return await self._with_retries(
            lambda _: self._download_root_once(digest), JOIN_PAUSE_SECONDS, "root certificate"
        )

    async def _download_root_once(self, digest: str) -> bytes:
        async with self._connection(Credentials(roots_pem=None), "swarm-manager") as client:
            response = await client.unary(
                "CA/GetRootCACertificate", api.GetRootCACertificateRequest(), timeout=CALL_SECONDS
            )
        root_pem = bytes(response.certificate)
        if digest and tokens.root_hash(root_pem) != digest:
            raise WrongRoot(digest)
        load_root(root_pem, self._clock.now())
        return root_pem

    async def is_led_by_swarmd(self, root_pem: bytes) -> bool:
        """Ask a manager whether swarmd leads; False for Docker Engine. Raises `SwarmError`."""

        async def ask(_: int) -> bool:
            request = api.NodeCertificateStatusRequest(node_id=PROBE_NODE_ID)
            async with self._connection(Credentials(root_pem), CA_ROLE) as client:
                try:
                    await client.unary(
                        "NodeCA/NodeCertificateStatus", request, timeout=CALL_SECONDS
                    )
                except NotFound:
                    return False
            return True

        return await self._with_retries(ask, JOIN_PAUSE_SECONDS, "kind of the leader")

    async def obtain(self, root_pem: bytes, request: Request) -> IssuedCertificate:
        """Get a certificate under `root_pem`, and the unlock key that goes with it.

        If a worker's new certificate has an unknown issuer, the roots are fetched again, once: the
        worker may have missed the end of a root rotation. Raises `SwarmError`.
        """
        try:
            return await self._obtain_under(root_pem, request)
        except _UnknownIssuer as error:
            current = request.current
            if current is None or error.role != WORKER_ROLE:
                raise UnknownAuthority from error
            newer = await self._newer_root(current, error)
        return await self._obtain_under(newer, request)

    async def _newer_root(self, current: Identity, failure: _UnknownIssuer) -> bytes:
        # The bundle was fetched without verification. So only that root of it is trusted which also
        # verifies the certificate from the old root. The others may come from an attacker.
        try:
            newer = await self._download_root_once("")
            verified = chains.verify(current.pair.cert_pem, newer, self._clock.now())
        except SwarmError as error:
            log.warning("no newer root certificate: %s", error)
            raise UnknownAuthority from failure
        return chains.to_pem(verified.path[-1])

    async def _obtain_under(self, root_pem: bytes, request: Request) -> IssuedCertificate:
        key_pem, csr = new_key_and_csr()
        chain = await self._with_retries(
            lambda attempt: self._issue(root_pem, csr, request, local=attempt == 0),
            request.pause_seconds,
            "certificate",
        )
        new = certificates.identity(KeyPair(chain, key_pem))
        try:
            verified = chains.verify(chain, root_pem, self._clock.now())
        except UnknownAuthority as error:
            raise _UnknownIssuer(new.role) from error
        kek = KEK()
        if new.is_manager:
            kek = await self._with_retries(
                lambda attempt: self._unlock_key(root_pem, new.pair, local=attempt == 0),
                request.pause_seconds,
                "unlock key",
            )
        return IssuedCertificate(new, verified.issuer, kek, root_pem)

    async def _issue(self, root_pem: bytes, csr: bytes, request: Request, *, local: bool) -> bytes:
        """Request a certificate from a manager, and wait without a time limit until it is issued.

        Returns the certificates as PEM. `local`: for a renewal, ask this node's own manager, if it
        runs.
        """
        question = api.IssueNodeCertificateRequest(
            csr=csr, token=request.token, availability=request.availability
        )
        if request.current is None:
            credentials, name = Credentials(root_pem), CA_ROLE
            wait_seconds = math.inf  # a second request would create a second node
        else:
            pair = request.current.pair
            credentials, name = Credentials(root_pem, pair.cert_pem, pair.key_pem), MANAGER_ROLE
            wait_seconds = ASK_AGAIN_SECONDS
        connection = await self._open(
            credentials, name, local=local and request.current is not None
        )
        good = False
        try:
            while True:
                response = await connection.client.unary(
                    "NodeCA/IssueNodeCertificate", question, timeout=CALL_SECONDS
                )
                chain = await self._poll(connection, response.node_id, csr, wait_seconds)
                if chain is not None:
                    good = True
                    return chain
                log.warning("no certificate for %.0f s: asking again", wait_seconds)
        finally:
            await self._close(connection, good=good)

    async def _poll(
        self, connection: _Connection, node_id: str, csr: bytes, wait_seconds: float
    ) -> bytes | None:
        """Ask until the certificate for `csr` is issued. Returns None after `wait_seconds`."""
        end = self._clock.monotonic() + wait_seconds
        attempt = 0
        while self._clock.monotonic() < end:
            try:
                chain = await self._status(connection.client, node_id, csr)
            except DeadlineExceeded:
                chain = None
                if connection.remote is None:  # our own manager may have been removed
                    # If there is no other manager, retry the same one.
                    with contextlib.suppress(SwarmError):
                        await self._reopen(connection)
            except SwarmError as error:
                # The request is still valid; only this connection is useless.
                log.info("asking another manager for the certificate: %s", error)
                await self._reopen(connection)
                chain = None
            if chain is not None:
                return chain
            await asyncio.sleep(POLLING.delay(attempt, self._entropy))
            attempt += 1
        return None

    async def _status(self, client: RpcClient, node_id: str, csr: bytes) -> bytes | None:
        response = await client.unary(
            "NodeCA/NodeCertificateStatus",
            api.NodeCertificateStatusRequest(node_id=node_id),
            timeout=CALL_SECONDS,
        )
        certificate = response.certificate
        if certificate.csr != csr:
            return None  # the response to an earlier request
        if response.status.state == api.IssuanceStatus.State.FAILED:
            log.warning("the certificate is refused: %s", response.status.err)
        if response.status.state not in _FINAL:
            return None
        return bytes(certificate.certificate)

    async def _unlock_key(self, root_pem: bytes, pair: KeyPair, *, local: bool) -> KEK:
        credentials = Credentials(root_pem, pair.cert_pem, pair.key_pem)
        async with self._connection(credentials, CA_ROLE, local=local) as client:
            try:
                response = await client.unary(
                    "CA/GetUnlockKey", api.GetUnlockKeyRequest(), timeout=CALL_SECONDS
                )
            except Unimplemented:  # a manager that knows no autolock
                return KEK()
        return KEK(bytes(response.unlock_key), response.version.index)

    @contextlib.asynccontextmanager
    async def _connection(
        self, credentials: Credentials, name: str, *, local: bool = False
    ) -> AsyncIterator[RpcClient]:
        connection = await self._open(credentials, name, local=local)
        good = False
        try:
            yield connection.client
            good = True
        finally:
            await self._close(connection, good=good)

    async def _open(
        self, credentials: Credentials, name: str, *, local: bool = False
    ) -> _Connection:
        """Connect to this node's own manager if `local` and it runs, else to another manager.

        The certificate of another manager must be for `name`.
        """
        own = self._local() if local else None
        if own is not None:
            return _Connection(own, None, credentials, name)
        remote = self._remotes.select(self._entropy)
        try:
            client = await self._dial(
                remote.addr, credentials, server_name=name, timeout=CALL_SECONDS
            )
        except SwarmError:
            self._remotes.observe_if_known(remote, -OBSERVATION)
            raise
        return _Connection(client, remote, credentials, name)

    async def _reopen(self, connection: _Connection) -> None:
        """Connect to another manager, and store the new connection in `connection`."""
        await self._close(connection, good=False)
        other = await self._open(connection.credentials, connection.name)
        connection.client, connection.remote, connection.closed = other.client, other.remote, False

    async def _close(self, connection: _Connection, *, good: bool) -> None:
        if connection.remote is not None and not connection.closed:
            connection.closed = True
            self._remotes.observe_if_known(connection.remote, OBSERVATION if good else -OBSERVATION)
            await connection.client.close()

    async def _with_retries(
        self, work: Callable[[int], Awaitable[T]], pause_seconds: float, what: str
    ) -> T:
        """Call `work` until it succeeds, up to five times; raise its last error.

        `work` gets the number of failures so far; `what` is the text for the log. A wrong token is
        not tried again.
        """
        attempt = 0
        while True:
            try:
                return await work(attempt)
            except InvalidArgument:  # a wrong token stays wrong
                raise
            except SwarmError as error:
                attempt += 1
                alone = isinstance(error, WrongRoot) and len(self._remotes) < 2
                if attempt == TRIES_MAX or alone:
                    raise
                log.warning("could not get the %s: %s", what, error)
            await asyncio.sleep(pause_seconds)


class _Connection(Struct):
    """An open connection to a manager, and what is needed to open another.

    `remote` is None for the local manager, which stays open.
    """

    client: RpcClient
    remote: Remote | None
    credentials: Credentials
    name: str
    closed: bool = False
