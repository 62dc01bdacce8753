"""Calls of this manager to its own services: as over the network, but without a connection.

SwarmKit managers have a control socket for this. A local peer needs no authorisation, and its calls
count as made by this node. If only the leader can answer a call, it is forwarded like those of a
SwarmKit manager itself: with `redirect: @` in its metadata, but no identity of another caller.
Messages are passed on without a copy, so the sender must not change them afterwards.

See docs/reference/protocol.md#forwarding-to-the-leader.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Sequence
from contextlib import aclosing
from typing import Any

from google.protobuf.message import Message

from swarmd.base.errors import (
    Code,
    DeadlineExceeded,
    Internal,
    InvariantViolation,
    SwarmError,
    Unimplemented,
    error_for,
)
from swarmd.transport.rpc import methods
from swarmd.transport.rpc.auth import authorize
from swarmd.transport.rpc.identity import CertificateSubject
from swarmd.transport.rpc.leaderproxy import LeaderProxy, Origin
from swarmd.transport.rpc.methods import Bound, Method
from swarmd.transport.rpc.peer import Leadership, Metadata, Peer
from swarmd.transport.rpc.streams import as_generator, being_cancelled

log = logging.getLogger(__name__)
_NAMELESS = "@"


class InProcess:
    """Calls the service objects `services` in this process, as if over the network.

    They see `peer` as the caller. If `peer.local` is true, every method is allowed. Otherwise the
    roles in `peer` are checked as on the manager port, against `peer.organization`.
    """

    def __init__(
        self, services: Sequence[object], peer: Peer, leadership: Leadership | None
    ) -> None:
        bound = methods.bind(services)
        self._bound = {
            item.method.short: item
            for item in bound.values()
            if item.method.in_process or not peer.local
        }
        self._peer = peer
        self._proxy = LeaderProxy(leadership)

    async def unary(
        self,
        method: str,
        request: Message,
        *,
        timeout: float | None = None,
        metadata: Metadata = (),
    ) -> Any:
        """Send one message and return the response."""
        bound = self._find(method)
        local = bound.handler
        if not bound.method.proxied_in_process or self._proxy.responds_at_once(bound.method):
            return await self._limited(method, local(request, self._peer), timeout)
        work = self._proxy.unary(
            bound.method,
            request,
            _origin(timeout, metadata),
            lambda: local(request, self._peer),
        )
        return await self._limited(method, work, timeout)

    async def server_stream(
        self,
        method: str,
        request: Message,
        *,
        timeout: float | None = None,
        metadata: Metadata = (),
    ) -> AsyncIterator[Any]:
        """Send one message and iterate over the responses; `aclose()` ends the call."""
        bound, origin = self._find(method), _origin(timeout, metadata)
        local = bound.handler
        if bound.method.proxied_in_process:
            stream = self._proxy.server_stream(
                bound.method, request, origin, lambda: local(request, self._peer)
            )
        else:
            stream = local(request, self._peer)
        remaining = origin.remaining
        async with aclosing(as_generator(stream)) as responses:
            while True:
                try:
                    response = await self._limited(method, anext(responses), remaining())
                except StopAsyncIteration:
                    return
                yield response

    async def client_stream(
        self,
        method: str,
        requests: AsyncIterable[Any],
        *,
        timeout: float | None = None,
        metadata: Metadata = (),
    ) -> Any:
        """Send all of `requests` and return the one response."""
        bound, origin = self._find(method), _origin(timeout, metadata)
        local = bound.handler
        async with aclosing(as_generator(requests)) as sent:
            if bound.method.proxied_in_process:
                work: Awaitable[Any] = self._proxy.client_stream(
                    bound.method, sent, origin, lambda: local(sent, self._peer)
                )
            else:
                work = local(sent, self._peer)
            return await self._limited(method, work, timeout)

    async def close(self) -> None:
        """Do nothing: there is no connection."""

    async def retire(self) -> None:
        """Do nothing: there is no connection."""

    async def _limited(self, method: str, work: Awaitable[Any], timeout: float | None) -> Any:
        """Wait for `work`, at most `timeout` seconds, and return its result.

        An unexpected error is logged once and raised as `Internal`.
        """
        limit = asyncio.timeout(timeout)
        try:
            async with limit:
                return await work
        except (SwarmError, InvariantViolation, StopAsyncIteration):
            raise
        except asyncio.CancelledError as error:
            if being_cancelled():
                raise
            raise error_for(Code.CANCELLED, "context canceled") from error
        except Exception as error:
            if isinstance(error, TimeoutError) and limit.expired():
                raise DeadlineExceeded("context deadline exceeded") from error
            log.error("%s failed", method, exc_info=error)
            raise Internal(f"internal error in {method}") from error

    def _find(self, method: str) -> Bound:
        """Return the method called `method`.

        Raises `PermissionDenied` if `peer` may not call it.
        """
        bound = self._bound.get(method)
        if bound is None:
            raise Unimplemented(f"unknown service {methods.find(method).service}")
        if not self._peer.local:
            _check(bound, self._peer)
        return bound


def _origin(timeout: float | None, metadata: Metadata) -> Origin:
    """Return the origin of a call from this process, needed to forward it to the leader."""
    loop = asyncio.get_running_loop()
    deadline = None if timeout is None else loop.time() + timeout

    def remaining() -> float | None:
        return None if deadline is None else max(0.0, deadline - loop.time())

    return Origin(metadata, None, _NAMELESS, remaining, own=True)


def _check(bound: Bound, peer: Peer) -> None:
    subject = None
    if peer.node_id or peer.roles:
        subject = CertificateSubject(peer.node_id, peer.organization, peer.roles, float("inf"))
    authorize(bound.method, subject, None, peer.remote_addr, _AllowAll(peer.organization), 0.0)


class _AllowAll:
    """An `Authorizer` that refuses nobody: an in-process peer has exactly the roles it is given."""

    def __init__(self, organization: str) -> None:
        self.organization = organization

    def is_blacklisted(self, node_id: str) -> bool:
        """Return False: removed nodes are not known here."""
        return False

    def role_of(self, node_id: str, method: Method) -> str | None:
        """Return None: the role that the peer was created with counts."""
        return None
