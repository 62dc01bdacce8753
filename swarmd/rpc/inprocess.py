"""Calls of this manager to its own services: as over the network, but without a connection.

Stock managers have a control socket for this. A local peer needs no authorisation, and its calls
count as made by this node. If only the leader can answer a call, it is forwarded like those of a
stock manager itself: with `redirect: @` in its metadata, but no identity of another caller.
Messages are passed on without a copy, so the sender must not change them afterwards.

See docs/reference/protocol.md#forwarding-to-the-leader.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Sequence
from contextlib import aclosing
from typing import Any

from google.protobuf.message import Message
from msgspec import Struct

from swarmd.base.errors import (
    Code,
    DeadlineExceeded,
    Internal,
    InvariantViolation,
    SwarmError,
    Unimplemented,
    error_for,
)
from swarmd.rpc import methods
from swarmd.rpc.auth import authorize
from swarmd.rpc.identity import CertificateSubject
from swarmd.rpc.leaderproxy import LeaderProxy, Origin
from swarmd.rpc.methods import Bound, Method
from swarmd.rpc.peer import Leadership, Metadata, Peer
from swarmd.rpc.streams import as_generator, being_cancelled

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
        self._deadlines = _Deadlines()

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
        deadline = None if timeout is None else self._deadlines.begin(timeout)
        expired = False
        try:
            try:
                return await work
            finally:
                expired = deadline is not None and self._deadlines.end(deadline)
        except (SwarmError, InvariantViolation, StopAsyncIteration):
            raise
        except asyncio.CancelledError as error:
            if expired:
                raise DeadlineExceeded("context deadline exceeded") from error
            if being_cancelled():
                raise
            raise error_for(Code.CANCELLED, "context canceled") from error
        except Exception as error:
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


class _Deadlines:
    """Cancels tasks whose time is over.

    Nearly all calls end in time, so they share one timer. One timer for each call, as in
    `asyncio.timeout`, would cost a thirtieth of a write.
    """

    def __init__(self) -> None:
        self._waiting: dict[_Deadline, None] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._next = math.inf  # when the timer fires, in loop seconds

    def begin(self, seconds: float) -> _Deadline:
        """Cancel the current task after `seconds`, unless `end` is called before."""
        task = asyncio.current_task()
        if task is None:
            raise InvariantViolation("a deadline outside any task")
        loop = task.get_loop()
        deadline = _Deadline(task, task.cancelling(), loop.time() + seconds)
        self._waiting[deadline] = None
        if deadline.at < self._next:
            self._arm(loop, deadline.at)
        return deadline

    def end(self, deadline: _Deadline) -> bool:
        """Forget `deadline`. Returns True if it has cancelled its task, and nothing else has."""
        if deadline in self._waiting:
            del self._waiting[deadline]
            return False
        return deadline.task.uncancel() <= deadline.cancels

    def _arm(self, loop: asyncio.AbstractEventLoop, at: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._next, self._timer = at, loop.call_at(at, self._expire, loop)

    def _expire(self, loop: asyncio.AbstractEventLoop) -> None:
        now = max(self._next, loop.time())  # a timer may fire a little early
        self._next, self._timer = math.inf, None
        for deadline in [one for one in self._waiting if one.at <= now]:
            del self._waiting[deadline]
            deadline.task.cancel()
        if self._waiting:
            self._arm(loop, min(one.at for one in self._waiting))


class _Deadline(Struct, eq=False):
    """A task, how often it had been cancelled before, and when its time ends, in loop seconds."""

    task: asyncio.Task[Any]
    cancels: int
    at: float
