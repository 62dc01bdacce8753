"""Finds out who has sent a request. Start at `Authenticator.authenticate`."""

from __future__ import annotations

import asyncio
import socket
import ssl
import struct
from collections.abc import Callable, Mapping
from typing import Any
from weakref import WeakKeyDictionary

from aiohttp import web
from aiohttp.typedefs import Handler
from msgspec import Struct, field
from msgspec.structs import replace

from swarmd.base.clock import Clock
from swarmd.base.errors import SwarmError
from swarmd.cluster.access import authority, users
from swarmd.cluster.access.principal import Principal, Role
from swarmd.cluster.model.names import MANAGER_ROLE, WORKER_ROLE
from swarmd.engineapi.errors import HTTPError
from swarmd.engineapi.usersessions import UserSessions
from swarmd.transport.connections.limits import peer_of
from swarmd.transport.http import hijack
from swarmd.transport.http.origin import OriginCheck, is_local
from swarmd.transport.http.server import RawServer

_UCRED = struct.Struct("iII")  # pid, uid and gid: unix(7)
_INVALID_USER = {
    users.REVOKED: "user {} was revoked",
    users.REPLACED: "this certificate of user {} was replaced by a newer one",
    users.EXPIRED: "the certificate of user {0} has expired: ask for `swarmctl user renew {0}`",
}


class CertificateRoles(Struct, frozen=True):
    """The rights of the clients of the operator's own CA (`--tlscacert`)."""

    named: Mapping[str, Principal] = field(default_factory=dict)
    """Keyed by the common name in the certificate."""
    default: Role | None = Role.ADMIN
    """The role of all others; None refuses them."""


class ClientRejected(HTTPError):
    """A client has a trusted certificate, but is refused. `reason` is a word or two, for logs."""

    def __init__(
        self, name: str, address: str, reason: str, message: str, status: int = 403
    ) -> None:
        super().__init__(status, message)
        self.name = name
        self.address = address
        self.reason = reason


class _Certificate(Struct, frozen=True):
    """The certificate that a client presented in its TLS handshake."""

    common_name: str
    fingerprint: str
    not_after: float  # in seconds since the epoch
    is_user: bool
    is_node: bool


def principal_of(request: web.BaseRequest) -> Principal:
    """Return the client of a request that has passed `Authenticator.authenticate`."""
    connection = request.protocol
    assert isinstance(connection, hijack.Handler) and isinstance(connection.client, Principal)
    return connection.client


def acting_as(server: RawServer, principal: Principal) -> Callable[[], hijack.Handler]:
    """Return a protocol factory for a unix socket all of whose clients are `principal`."""

    def connection() -> hijack.Handler:
        handler = server()
        handler.client = principal
        return handler

    return connection


class Authenticator:
    """Identifies the clients of one node's REST API and web UI."""

    def __init__(self, sessions: UserSessions, clock: Clock) -> None:
        self._sessions = sessions
        self.roles = CertificateRoles()
        self._clock = clock
        # Cached per connection: decoding a certificate takes longer than all other checks.
        self._certificates: WeakKeyDictionary[object, _Certificate] = WeakKeyDictionary()

    @web.middleware
    async def middleware(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        """Authenticate the client, and refuse requests that a web page made its browser send.

        Raises `ClientRejected`.
        """
        client = await self.authenticate(request)
        try:
            OriginCheck(None).check(request)
        except HTTPError as error:
            reason = "foreign origin"
            raise ClientRejected(client.name, client.address, reason, error.message) from None
        return await handler(request)

    async def authenticate(self, request: web.BaseRequest) -> Principal:
        """Return the client, and record it for `principal_of`.

        A user's connection is closed from now on when the user is revoked, changed or expires.
        Raises `ClientRejected`, with status 503 if no leader confirms a user.
        """
        connection, transport = request.protocol, request.transport
        assert isinstance(connection, hijack.Handler)
        if transport is None:
            raise ConnectionResetError("connection lost")
        if not is_local(request):
            connection.client = await self._tls_peer(connection, transport)
        elif connection.client is None:
            connection.client = _unix_peer(transport)
        return principal_of(request)

    async def _tls_peer(
        self, connection: hijack.Handler, transport: asyncio.Transport
    ) -> Principal:
        shown = self._certificates.get(transport)
        if shown is None:
            shown = self._certificates[transport] = _certificate(transport)
        address, _ = peer_of(transport) or ("", 0)
        if shown.is_user:
            return await self._user(connection, shown, address)
        name = f"cert:{shown.common_name}"
        if shown.is_node:  # the operator's CA may be the one that signs for the nodes
            text = (
                "a node's certificate does not give access to the API: use `swarmctl user create`"
            )
            raise ClientRejected(name, address, "node certificate", text)
        if self._clock.now() > shown.not_after:  # a connection or a TLS session may outlive it
            text = f"the certificate of {name} has expired"
            raise ClientRejected(name, address, users.EXPIRED, text)
        if named := self.roles.named.get(shown.common_name):
            return replace(named, address=address)
        if self.roles.default is None:
            text = f"{name} has no role on this node: its option --tls-role gives one"
            raise ClientRejected(name, address, "no role", text)
        return Principal(name, self.roles.default, address=address)

    async def _user(
        self, connection: hijack.Handler, shown: _Certificate, address: str
    ) -> Principal:
        name = shown.common_name
        self._sessions.discard(connection)  # this request gets a response that says why it fails
        try:
            user = await self._sessions.lookup(name, shown.fingerprint)
        except SwarmError as error:
            text = f"this node cannot confirm user {name}, so only its unix socket works for now"
            message = f"{text}: {error.message}"
            raise ClientRejected(name, address, "not confirmed", message, 503) from error
        state = users.state(user, shown.fingerprint, self._clock.now())
        if user is None or state != users.VALID:
            raise ClientRejected(name, address, state, _INVALID_USER[state].format(name))
        self._sessions.add(connection, user)
        return user.principal(address)


def _unix_peer(transport: asyncio.Transport) -> Principal:
    peer = transport.get_extra_info("socket")
    _, uid, _ = _UCRED.unpack(peer.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _UCRED.size))
    return Principal(f"uid={uid}", Role.ADMIN)


def _certificate(transport: asyncio.Transport) -> _Certificate:
    tls = transport.get_extra_info("ssl_object")
    decoded = tls.getpeercert() if tls is not None else None
    if not decoded:
        raise HTTPError(403, "a client certificate is required")
    subject, issuer = decoded.get("subject", ()), decoded.get("issuer", ())
    units = _values(subject, "organizationalUnitName")
    return _Certificate(
        common_name=["", *_values(subject, "commonName")][-1],  # the last one counts, as in Go
        fingerprint=authority.fingerprint(tls.getpeercert(binary_form=True)),
        not_after=ssl.cert_time_to_seconds(decoded["notAfter"]),
        is_user=any(map(authority.is_issuer, _values(issuer, "commonName"))),
        is_node=MANAGER_ROLE in units or WORKER_ROLE in units,
    )


def _values(name: Any, attribute: str) -> list[str]:
    """Return the values of `attribute` in a distinguished name as `ssl` decodes it."""
    return [value for part in name for kind, value in part if kind == attribute]
