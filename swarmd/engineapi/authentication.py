"""Finds out who has sent a request. Start at `Authenticator.middleware`."""

from __future__ import annotations

import asyncio
import socket
import struct
from collections.abc import Callable

from aiohttp import web
from aiohttp.typedefs import Handler

from swarmd.cluster.access.principal import Principal, Role
from swarmd.engineapi.errors import HTTPError
from swarmd.http import hijack
from swarmd.http.origin import is_local
from swarmd.http.server import RawServer
from swarmd.net.limits import peer_of

TASK = Principal("task", Role.ADMIN)
_UCRED = struct.Struct("iII")  # pid, uid and gid: unix(7)


def principal_of(request: web.BaseRequest) -> Principal:
    """Return the client of a request that has passed `Authenticator.middleware`."""
    connection = request.protocol
    assert isinstance(connection, hijack.Handler) and isinstance(connection.client, Principal)
    return connection.client


def acting_as(server: RawServer, principal: Principal) -> Callable[[], hijack.Handler]:
    """Return a protocol factory for a listener all of whose clients are `principal`."""

    def connection() -> hijack.Handler:
        handler = server()
        handler.client = principal
        return handler

    return connection


class Authenticator:
    """Identifies the clients of one node's REST API."""

    @web.middleware
    async def middleware(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        """Record the client for `principal_of`. Raises a 401 `HTTPError` if it is unknown."""
        connection, transport = request.protocol, request.transport
        assert isinstance(connection, hijack.Handler)
        if transport is None:
            raise ConnectionResetError("connection lost")
        if connection.client is None:
            connection.client = _unix_peer(transport) if is_local(request) else _tls_peer(transport)
        return await handler(request)


def _unix_peer(transport: asyncio.Transport) -> Principal:
    peer = transport.get_extra_info("socket")
    _, uid, _ = _UCRED.unpack(peer.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _UCRED.size))
    return Principal(f"uid={uid}", Role.ADMIN)


def _tls_peer(transport: asyncio.Transport) -> Principal:
    certificate = transport.get_extra_info("peercert")
    if not certificate:
        raise HTTPError(401, "a client certificate is required")
    subject = dict(pair for part in certificate["subject"] for pair in part)
    address, _ = peer_of(transport) or ("", 0)
    return Principal(f"cert:{subject.get('commonName', '')}", Role.ADMIN, address=address)
