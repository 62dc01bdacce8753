"""Forwards calls that only the leader can respond, together with the identity of the caller.

A follower repeats the call on its own connection to the leader and adds the caller's identity as
metadata. For callers without a certificate these fields are empty, but present: otherwise the
leader would take the follower itself for the caller.

See docs/reference/protocol.md#forwarding-to-the-leader.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Iterable
from contextlib import aclosing
from typing import Any

from google.protobuf.message import Message
from msgspec import Struct

from swarmd import api
from swarmd.base.errors import (
    NO_LEADER,
    InvalidArgument,
    NotLeader,
    ResourceExhausted,
    SwarmError,
    Unavailable,
)
from swarmd.transport.rpc import identity
from swarmd.transport.rpc.identity import CertificateSubject
from swarmd.transport.rpc.methods import Method
from swarmd.transport.rpc.peer import ClosedLocally, Disconnected, Leadership, Metadata, RpcClient
from swarmd.transport.rpc.streams import as_generator

CONNECTION_POLL_SECONDS = 1.0
# Maximum seconds between two attempts to reach a new leader when no change of leader is reported.
# The first attempts come sooner, because the report may have come before the connection broke.
NEW_LEADER_POLL_SECONDS = 0.5
NEW_LEADER_FIRST_SECONDS = 0.05
# A failed call whose error contains this text is repeated on the next leader. SwarmKit managers
# look for the same text.
IS_CLOSING = "is closing"
# The error of a manager that is asked for the cluster's state but does not lead (any more).
DEPOSED = "the leader has changed: transport is closing"
_SESSION = "Dispatcher/Session"
_OWN = frozenset(
    (
        identity.FORWARDED,
        identity.FORWARDED_ID,
        identity.FORWARDED_ORGANIZATION,
        identity.FORWARDED_ROLE,
        identity.REMOTE_ADDR,
        identity.REDIRECT,
    )
)
_KEY = re.compile(r"[0-9a-z_.-]+")
_RESERVED = frozenset(("user-agent", "content-type", "te", "accept-encoding"))


class Origin(Struct, frozen=True):
    """Where a call came from: the caller's certificate, address and metadata, all unchecked."""

    metadata: Metadata
    subject: CertificateSubject | None
    """The TLS peer's certificate."""
    remote_addr: str
    """ "ip:port" of the TLS peer; "@" (a nameless socket) for this manager's own calls."""
    remaining: Callable[[], float | None]
    """Seconds left until the caller's deadline."""
    own: bool = False
    """True for this manager's own calls, which are forwarded under its own certificate."""

    def forwarding_metadata(self) -> list[tuple[str, str]]:
        """Return the metadata with which the call is forwarded to the leader.

        Raises `ResourceExhausted` if the call was forwarded before.
        """
        before = [value for key, value in self.metadata if key == identity.REDIRECT]
        if before:
            raise ResourceExhausted(f"more than one redirect to leader from: [{' '.join(before)}]")
        out = [(key, value) for key, value in self.metadata if key not in _OWN]
        out.append((identity.REDIRECT, self.remote_addr))
        if self.own:
            return out
        subject = self.subject or CertificateSubject("", "", (), 0.0)
        out += [
            (identity.FORWARDED, "true"),
            (identity.FORWARDED_ID, subject.node_id),
            (identity.FORWARDED_ORGANIZATION, subject.organization),
            (identity.REMOTE_ADDR, self.remote_addr),
        ]
        return out + [(identity.FORWARDED_ROLE, role) for role in subject.roles]


class LeaderProxy:
    """Handles calls if this manager leads; otherwise forwards them to the leader.

    If `leadership` is None, all calls are answered here.
    """

    def __init__(self, leadership: Leadership | None) -> None:
        self._leadership = leadership

    def responds_at_once(self, method: Method) -> bool:
        """True when calls of `method` can be answered without asking other managers first."""
        if self._leadership is None or self._leadership.is_sole_leader():
            return True
        return not method.reads and self._leadership.is_leader()

    async def confirm_read(self, method: Method) -> None:
        """Make sure that this manager's state is current, before it answers a call that only reads.

        Raises `Unavailable` when another manager may lead by now. A SwarmKit manager that forwarded
        the call to us recognises the text of that error, and asks the next leader.
        """
        if method.reads and self._leadership is not None and not self._leadership.is_sole_leader():
            try:
                await self._leadership.confirm()
            except NotLeader as error:
                if error.message == NO_LEADER:
                    raise
                raise Unavailable(DEPOSED) from error

    async def unary(
        self, method: Method, request: Message, origin: Origin, local: Callable[[], Awaitable[Any]]
    ) -> Any:
        """Handle a unary call with `local`, or forward it to the leader.

        If the connection to the leader breaks, the call is repeated once, on the next leader.
        Raises the handler's or the leader's `SwarmError`, or the broken connection's if the call
        cannot be repeated.
        """
        try:
            leader = await self._responder(method)
            return await self._once(method, request, origin, local, leader)
        except SwarmError as error:
            if (
                not isinstance(error, Disconnected | ClosedLocally)
                and IS_CLOSING not in error.message
            ):
                raise
            lost = error
        following = await self._next_leader(origin)
        try:
            return await self._once(method, request, origin, local, following)
        except InvalidArgument:
            raise
        except SwarmError as error:
            if method.reads:
                raise
            # Perhaps this was refused because the first attempt had succeeded. That cannot be
            # known.
            raise lost from error

    async def _once(
        self,
        method: Method,
        request: Message,
        origin: Origin,
        local: Callable[[], Awaitable[Any]],
        leader: RpcClient | None,
    ) -> Any:
        """Make one attempt at a call: with `local` if `leader` is None, else through `leader`.

        Raises `Unavailable` if the manager that was asked does not lead any more.
        """
        if leader is None:
            await self.confirm_read(method)
            return await local()
        return await leader.unary(
            method.short, request, timeout=origin.remaining(), metadata=origin.forwarding_metadata()
        )

    async def server_stream(
        self,
        method: Method,
        request: Message,
        origin: Origin,
        local: Callable[[], AsyncIterator[Any]],
    ) -> AsyncIterator[Any]:
        """Handle a call that has a stream of responses with `local`, or forward it to the leader.

        If the stream breaks, the caller must repeat the call.
        """
        if method.short == _SESSION and self._leadership and self._leadership.lost_leader():
            raise NotLeader(NO_LEADER)  # at once, so that the agent tries another manager in time
        leader = await self._leader()
        if leader is None:
            stream = local()
        else:
            stream = leader.server_stream(
                method.short,
                request,
                timeout=origin.remaining(),
                metadata=origin.forwarding_metadata(),
            )
        async with aclosing(as_generator(stream)) as responses:
            async for response in responses:
                yield response

    async def client_stream(
        self,
        method: Method,
        requests: AsyncIterable[Any],
        origin: Origin,
        local: Callable[[], Awaitable[Any]],
    ) -> Any:
        """Handle a call that has a stream of requests with `local`, or forward it to the leader.

        If the stream breaks, the caller must repeat the call.
        """
        leader = await self._leader()
        if leader is None:
            return await local()
        return await leader.client_stream(
            method.short,
            requests,
            timeout=origin.remaining(),
            metadata=origin.forwarding_metadata(),
        )

    async def _leader(self) -> RpcClient | None:
        """Return the connection to the leader; None if this manager leads.

        Waits while there is a leader whose connection is not up yet.
        """
        leadership = self._leadership
        while True:
            if leadership is None or leadership.is_leader():
                return None
            try:
                return await leadership.leader_client()
            except Unavailable:
                await asyncio.sleep(CONNECTION_POLL_SECONDS)
            except SwarmError:
                if leadership.is_leader():
                    return None
                raise

    async def _responder(self, method: Method) -> RpcClient | None:
        """Return the connection to the manager that answers a call; None if this manager does.

        Some methods are answered here while there is no leader.
        """
        try:
            return await self._leader()
        except SwarmError as error:
            if not method.without_leader or error.message != NO_LEADER:
                raise
            return None

    async def _next_leader(self, origin: Origin) -> RpcClient | None:
        """After a broken connection, wait for a leader that is ready, and return its connection.

        Returns None if this manager has become the leader.
        """
        check = api.HealthCheckRequest(service="Raft")
        pause = NEW_LEADER_FIRST_SECONDS
        while True:
            if self._leadership is not None:
                await self._leadership.wait_for_change(pause)
            pause = min(2 * pause, NEW_LEADER_POLL_SECONDS)
            leader = await self._leader()
            if leader is None:
                return None
            try:
                response = await leader.unary("Health/Check", check, timeout=origin.remaining())
            except SwarmError:
                continue
            if response.status == api.HealthCheckResponse.ServingStatus.SERVING:
                return leader


def caller_metadata(metadata: Iterable[tuple[str, Any]]) -> list[tuple[str, str]]:
    """Return the metadata that the caller itself has set, without that of its gRPC library.

    Binary values are left out, and so is whatever gRPC would refuse to forward.
    """
    return [(key, value) for key, value in metadata if _is_caller_key(key) and _is_text(value)]


def _is_caller_key(key: str) -> bool:
    return key not in _RESERVED and not key.startswith("grpc-") and bool(_KEY.fullmatch(key))


def _is_text(value: object) -> bool:
    return isinstance(value, str) and value.isascii() and value.isprintable()
