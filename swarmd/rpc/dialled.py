"""The TLS connection of a client to a manager; it is verified before any data is sent.

gRPC's own client cannot skip the verification (to download the root), nor work without ALPN
(managers before 28.0 after a renewal), nor follow a root rotation.

See docs/reference/protocol.md#tls.
"""

from __future__ import annotations

import asyncio
import os
import socket
import ssl
from collections.abc import Sequence

from cryptography import x509
from msgspec.structs import replace

from swarmd.base.clock import Clock
from swarmd.base.tlslink import UNANSWERED_SECONDS, TlsLink, keep_alive
from swarmd.cluster.ca import chains
from swarmd.cluster.ca.errors import CertificateExpired, ChainError
from swarmd.rpc import address
from swarmd.rpc.peer import Disconnected
from swarmd.rpc.tls import (
    Credentials,
    client_context,
    peer_chain,
    probing_context,
    promoted,
    trusted,
)

# OpenSSL's X509_V_ERR_SELF_SIGNED_CERT_IN_CHAIN, which it also reports for a cross-signed
# intermediate.
_SELF_SIGNED_IN_CHAIN = 19
# X509_V_ERR_CERT_NOT_YET_VALID and X509_V_ERR_CERT_HAS_EXPIRED. OpenSSL does not name the time.
_OUT_OF_DATE = (9, 10)


class Dialled(TlsLink):
    """A client's TLS connection to a manager.

    The future `ready` gets the result of the handshake.
    """

    __slots__ = ("ready",)

    def __init__(self, context: ssl.SSLContext, server_name: str | None) -> None:
        super().__init__()
        self.use(context, server_side=False, server_name=server_name)
        self.ready: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    @property
    def reason(self) -> str:
        """Why the connection has ended, for example because the server refused our certificate."""
        return str(self._error or "transport is closing")

    def opened(self) -> None:
        """Complete the future `ready`, because the server is verified."""
        if not self.ready.done():
            self.ready.set_result(None)

    def closed(self, error: Exception | None) -> None:
        """Fail the future `ready`, if the connection has ended before the server was verified."""
        if not self.ready.done():
            self.ready.set_exception(error or ConnectionError("connection closed"))


async def open_link(addr: str, credentials: Credentials, server_name: str, clock: Clock) -> Dialled:
    """Connect to the manager at `addr` and verify it as `server_name`.

    No application data is read until the caller calls `attach` on the result. Raises `Disconnected`
    when the manager cannot be reached or verified. The caller sets the time limit.
    """
    host, port = address.split(addr)
    try:
        return await _verified(host, port, credentials, server_name, clock)
    except (OSError, ValueError) as error:  # ssl.SSLError is an OSError
        raise Disconnected(unreachable(addr, error)) from error


def unreachable(addr: str, reason: Exception | str) -> str:
    """Return the text that stock clients show for a manager they cannot reach or verify."""
    if isinstance(reason, ssl.SSLError):
        trouble = f"authentication handshake failed: {reason}"
    elif isinstance(reason, socket.gaierror):
        trouble = f"Error while dialing dial tcp: lookup {addr.rpartition(':')[0]}: no such host"
    elif isinstance(reason, OSError) and reason.errno:
        why = os.strerror(reason.errno).lower()
        trouble = f"Error while dialing dial tcp {addr}: connect: {why}"
    else:
        trouble = f"Error while dialing dial tcp {addr}: {reason}"
    return f'connection error: desc = "transport: {trouble}"'


async def _verified(
    host: str, port: int, credentials: Credentials, server_name: str, clock: Clock
) -> Dialled:
    if credentials.roots_pem is None:
        return await _shake(host, port, client_context(credentials), None)
    roots = trusted(credentials, clock.now())
    credentials = replace(credentials, roots_pem=roots)
    try:
        return await _shake(host, port, client_context(credentials), server_name)
    except ssl.SSLCertVerificationError as error:
        if error.verify_code not in (_SELF_SIGNED_IN_CHAIN, *_OUT_OF_DATE):
            raise
        refusal = error
    # This may be a root rotation. Read the certificate chain on a connection that sends nothing,
    # select the intermediates that a trusted root has signed, and let OpenSSL verify everything
    # again on a new connection.
    probe = await _shake(host, port, probing_context(), server_name)
    try:
        chain = peer_chain(probe.tls)
    finally:
        probe.abort()
    if refusal.verify_code in _OUT_OF_DATE:
        raise _with_times(refusal, chain, roots, clock.now())
    anchors = promoted(chain[1:], roots, clock.now())
    if not anchors:
        raise refusal
    credentials = replace(credentials, roots_pem=b"\n".join([roots, *anchors]))
    return await _shake(host, port, client_context(credentials), server_name)


def _with_times(
    refusal: ssl.SSLError, chain: Sequence[x509.Certificate], roots_pem: bytes, now: float
) -> ssl.SSLError:
    """Return `refusal`, with the stock text that names the time if a certificate is outdated."""
    if not chain:
        return refusal
    try:
        chains.find_path(chain, x509.load_pem_x509_certificates(roots_pem), now)
    except CertificateExpired as expired:
        return ssl.SSLError(refusal.errno, expired.message)
    except (ChainError, *chains.PARSE_ERRORS):
        pass  # an unverified chain may contain anything
    return refusal


async def _shake(host: str, port: int, context: ssl.SSLContext, server_name: str | None) -> Dialled:
    """Open a TCP connection, and do a TLS handshake that verifies the server as `context` says.

    `server_name` is the name to verify, or None if the server is not verified.
    """
    loop = asyncio.get_running_loop()
    transport, link = await loop.create_connection(
        lambda: Dialled(context, server_name), host, port
    )
    keep_alive(transport.get_extra_info("socket"), UNANSWERED_SECONDS)
    try:
        link.begin()
        await link.ready
    except BaseException:
        link.abort()
        raise
    return link
