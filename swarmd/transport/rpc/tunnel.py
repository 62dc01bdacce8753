"""The TLS connection of a client to a manager; it is verified before any data is sent.

gRPC's own client cannot skip the verification (to download the root), nor work without ALPN
(managers before 28.0 after a renewal), nor follow a root rotation. So its channel reaches our TLS
connection through a private unix socket.

See docs/reference/protocol.md#tls.
"""

from __future__ import annotations

import asyncio
import os
import socket
import ssl
from collections.abc import Sequence
from contextlib import ExitStack

from cryptography import x509
from msgspec.structs import replace

from swarmd.base.clock import Clock
from swarmd.cluster.ca import chains
from swarmd.cluster.ca.errors import CertificateExpired
from swarmd.transport.connections.clientchain import ALERTS
from swarmd.transport.connections.relay import PrivateSocket, Relay
from swarmd.transport.connections.tlsconnection import (
    UNACKNOWLEDGED_SECONDS,
    TlsConnection,
    keep_alive,
)
from swarmd.transport.rpc import address
from swarmd.transport.rpc.peer import Disconnected, HandshakeFailed
from swarmd.transport.rpc.tls import (
    Credentials,
    client_context,
    describe_error,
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
_FAULTS = {alert: fault for fault, alert in ALERTS.items()}


class ClientTlsConnection(TlsConnection):
    """A client's TLS connection to a manager.

    The future `ready` gets the result of the handshake.
    """

    __slots__ = ("_has_responded", "addr", "ready")

    def __init__(self, context: ssl.SSLContext, server_name: str | None) -> None:
        super().__init__()
        self.use(context, server_side=False, server_name=server_name)
        self.ready: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._has_responded = False
        self.addr = ""  # the server's "host:port"

    @property
    def reason(self) -> str:
        """Why the connection has ended, for example because the server refused our certificate."""
        return str(self._error or "transport is closing")

    @property
    def refusal(self) -> str:
        """Why the server has ended the connection in place of its first response; else "".

        In TLS 1.3 a server judges the client's certificate after the client's handshake is over.
        """
        if self._has_responded or not self.closing:
            return ""
        if isinstance(self._error, ssl.SSLError):
            return describe_error(self._error)
        return "it closes the connection without a reason"

    def data_received(self, data: bytes) -> None:
        """Pass received data to TLS, unless it is a swarmd's own alert."""
        if not self._has_responded and (fault := _FAULTS.get(bytes(data))):
            self.fail(ssl.SSLError(1, f"the manager refuses {fault.value}"))
        else:
            super().data_received(data)

    def deliver(self, data: bytes) -> None:
        """Pass decrypted bytes on. They show that the server has accepted the handshake."""
        self._has_responded = True
        super().deliver(data)

    def opened(self) -> None:
        """Complete the future `ready`, because the server is verified."""
        if not self.ready.done():
            self.ready.set_result(None)

    def closed(self, error: Exception | None) -> None:
        """Fail the future `ready`, if the connection has ended before the server was verified."""
        if not self.ready.done():
            self.ready.set_exception(error or ConnectionError("connection closed"))


class Tunnel:
    """A verified TLS connection to a manager, for one gRPC channel that connects to `target`."""

    def __init__(self, connection: ClientTlsConnection, sock: socket.socket) -> None:
        self.connection = connection
        self._socket = PrivateSocket(sock.bind)
        self._listener: asyncio.Server | None = None
        self._relay: Relay | None = None
        self.target = f"unix:{self._socket.path}"

    @classmethod
    async def open(cls, connection: ClientTlsConnection) -> Tunnel:
        """Listen for the channel. Closes `connection` if that fails. Raises `OSError`."""
        with ExitStack() as undo:
            undo.callback(connection.abort)
            sock = undo.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_STREAM))
            tunnel = cls(connection, sock)
            undo.callback(tunnel.close)
            loop = asyncio.get_running_loop()
            # Since Python 3.13, `create_unix_server` examines the path that the socket was bound
            # to. That path leads through a closed descriptor, which any thread may have reused.
            tunnel._listener = await loop.create_server(tunnel._accept, sock=sock, backlog=1)
            undo.pop_all()
        return tunnel

    def _accept(self) -> asyncio.Protocol:
        if self._relay is not None:
            return _Rejected()
        self._relay = Relay(self.connection)
        return self._relay

    @property
    def taken(self) -> bool:
        """True once the gRPC channel has connected."""
        return self._relay is not None

    def close(self) -> None:
        """Close the connection. The caller must have closed the gRPC channel before."""
        if self._listener is not None:
            self._listener.close()
        self._socket.close()
        self.connection.finish()
        if self._relay is not None:
            self._relay.abort()  # its unsent data is not needed


class _Rejected(asyncio.Protocol):
    """A second connection of the channel. A tunnel is a single connection."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        transport.close()


async def open_tls_connection(
    addr: str, credentials: Credentials, server_name: str, clock: Clock
) -> ClientTlsConnection:
    """Connect to the manager at `addr` and verify it as `server_name`.

    No application data is read until the caller calls `attach` on the result. Raises `Disconnected`
    when the manager cannot be reached or verified. The caller sets the time limit.
    """
    host, port = address.split(addr)
    try:
        return await _verified(host, port, credentials, server_name, clock)
    except ssl.SSLError as error:
        raise HandshakeFailed(unreachable(addr, error), addr, describe_error(error)) from error
    except (OSError, ValueError) as error:
        raise Disconnected(unreachable(addr, error)) from error


def unreachable(addr: str, reason: Exception | str) -> str:
    """Return the text that Docker clients show for a manager they cannot reach or verify."""
    if isinstance(reason, ssl.SSLError):
        detail = f"authentication handshake failed: {reason}"
    elif isinstance(reason, socket.gaierror):
        detail = f"Error while dialing dial tcp: lookup {addr.rpartition(':')[0]}: no such host"
    elif isinstance(reason, OSError) and reason.errno:
        why = os.strerror(reason.errno).lower()
        detail = f"Error while dialing dial tcp {addr}: connect: {why}"
    else:
        detail = f"Error while dialing dial tcp {addr}: {reason}"
    return f'connection error: desc = "transport: {detail}"'


async def _verified(
    host: str, port: int, credentials: Credentials, server_name: str, clock: Clock
) -> ClientTlsConnection:
    if credentials.roots_pem is None:
        return await _handshake(host, port, client_context(credentials), None)
    roots = trusted(credentials, clock.now())
    credentials = replace(credentials, roots_pem=roots)
    try:
        return await _handshake(host, port, client_context(credentials), server_name)
    except ssl.SSLCertVerificationError as error:
        if error.verify_code not in (_SELF_SIGNED_IN_CHAIN, *_OUT_OF_DATE):
            raise
        rejection = error
    # This may be a root rotation. Read the certificate chain on a connection that sends nothing,
    # select the intermediates that a trusted root has signed, and let OpenSSL verify everything
    # again on a new connection.
    probe = await _handshake(host, port, probing_context(), server_name)
    try:
        chain = peer_chain(probe.tls)
    finally:
        probe.abort()
    if rejection.verify_code in _OUT_OF_DATE:
        raise _with_times(rejection, chain, roots, clock.now())
    anchors = promoted(chain[1:], roots, clock.now())
    if not anchors:
        raise rejection
    credentials = replace(credentials, roots_pem=b"\n".join([roots, *anchors]))
    return await _handshake(host, port, client_context(credentials), server_name)


def _with_times(
    rejection: ssl.SSLError, chain: Sequence[x509.Certificate], roots_pem: bytes, now: float
) -> ssl.SSLError:
    """Return `rejection`, with SwarmKit's text that names the time if a certificate is outdated."""
    try:
        chains.check_times([*chain, *x509.load_pem_x509_certificates(roots_pem)], now)
    except CertificateExpired as expired:
        return ssl.SSLError(rejection.errno, expired.message)
    except chains.PARSE_ERRORS:
        pass  # an unverified chain may contain anything
    return rejection


async def _handshake(
    host: str, port: int, context: ssl.SSLContext, server_name: str | None
) -> ClientTlsConnection:
    """Open a TCP connection, and do a TLS handshake that verifies the server as `context` says.

    `server_name` is the name to verify, or None if the server is not verified.
    """
    loop = asyncio.get_running_loop()
    transport, connection = await loop.create_connection(
        lambda: ClientTlsConnection(context, server_name), host, port
    )
    connection.addr = address.join(host, port)
    keep_alive(transport.get_extra_info("socket"), UNACKNOWLEDGED_SECONDS)
    try:
        connection.begin()
        await connection.ready
    except BaseException:
        connection.abort()
        raise
    return connection
