"""The steps that every call to port 2377 passes: identity, role, leader proxy, errors, metrics.

Requests are read and parsed only after the role check. Nothing here depends on the transport.
"""

from __future__ import annotations

import asyncio
import functools
import logging
import sys
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import aclosing, nullcontext, suppress
from typing import Any, Protocol

from google.protobuf.empty_pb2 import Empty
from google.protobuf.message import DecodeError, Message
from msgspec.structs import replace

from swarmd.base import metrics, parsing
from swarmd.base.clock import Clock
from swarmd.base.errors import Code, Internal, InvariantViolation, SwarmError, error_for
from swarmd.cluster.model.names import WORKER_ROLE
from swarmd.transport.rpc import identity, methods
from swarmd.transport.rpc.address import host_of
from swarmd.transport.rpc.auth import authorize
from swarmd.transport.rpc.identity import CertificateSubject
from swarmd.transport.rpc.leaderproxy import LeaderProxy, Origin
from swarmd.transport.rpc.limits import MANAGER_WINDOW_BYTES
from swarmd.transport.rpc.memory import CALL_BYTES, Account, Accounts
from swarmd.transport.rpc.methods import Bound, Method
from swarmd.transport.rpc.peer import Authorizer, Leadership, Metadata, Peer
from swarmd.transport.rpc.refusals import HandshakeRefusals
from swarmd.transport.rpc.streams import ActiveCalls, as_generator, being_cancelled

log = logging.getLogger(__name__)

_CALLS = metrics.counter("rpc_calls", "Calls answered on the manager port", "method", "code")
_SECONDS = metrics.histogram("rpc_unary_seconds", "Time to answer one unary call", "method")
# Larger requests are decoded one in each iteration of the event loop. The largest of a worker takes
# up to 30 ms, and it can complete hundreds of them at the same moment.
LARGE_MESSAGE_BYTES = 16 << 10
# Calls of unauthenticated clients that a follower forwards at a time; further ones wait here. At
# the leader, Raft's messages and the heartbeats of the follower's nodes queue behind them.
ANONYMOUS_FORWARDS_MAX = 8
# For a worker's account: the memory of an item of metadata, and how often a message is held
# (received, copied, decoded, encoded again, inside gRPC).
METADATA_ITEM_BYTES = 512
REQUEST_COPIES, RESPONSE_COPIES = 6, 4
STREAMED_REQUEST_COPIES = 2


class ServerCall(Protocol):
    """One call, as the transport presents it. If it breaks, its task is cancelled."""

    subject: CertificateSubject | None
    """From the verified certificate of the connection; None without one."""
    remote_addr: str
    """ "ip:port" of the TCP peer."""
    metadata: Metadata
    """What the caller has set, unchecked."""
    account: Account | None
    """Counts the memory that the connection's node holds, if that has a worker's limits."""

    def time_remaining(self) -> float | None:
        """Return the seconds until the caller's deadline; None if it has none."""
        ...

    async def read(self) -> bytes | None:
        """Return the next request; None only when the sender has ended its stream on purpose."""
        ...

    async def write(self, message: bytes) -> None:
        """Send one response of a stream. Waits while the caller reads slowly."""
        ...


class Handlers:
    """Lets service objects handle calls."""

    def __init__(
        self,
        services: Sequence[object],
        authorizer: Authorizer,
        leadership: Leadership | None,
        clock: Clock,
        on_bug: Callable[[InvariantViolation], None],
        accounts: Accounts,
    ) -> None:
        """Raises `InvariantViolation` if a service lacks a method."""
        self.bound = methods.bind(services)
        """The methods that are served, by path."""
        self.streams = ActiveCalls()
        self.accounts = accounts
        self._authorizer = authorizer
        self._proxy = LeaderProxy(leadership)
        self.refusals = HandshakeRefusals(clock)
        self._clock = clock
        self._on_bug = on_bug
        self._decoding = asyncio.Lock()
        self._anonymous_forwards = asyncio.Semaphore(ANONYMOUS_FORWARDS_MAX)

    async def handle(self, bound: Bound, call: ServerCall) -> bytes | None:
        """Handle one call. Returns the encoded response, or None after a stream of responses.

        Raises `SwarmError` with the status for the caller. Other errors are logged here.
        """
        method, code, begun = bound.method, Code.CANCELLED, self._clock.monotonic()
        try:
            response = await self._dispatch(bound, call)
            code = Code.OK
            if method.short == "NodeCA/IssueNodeCertificate" and call.subject is None:
                self.refusals.note_join(host_of(call.remote_addr))
            return response
        except asyncio.CancelledError:
            if being_cancelled():
                raise
            # Something that the handler waited for was cancelled, not the call itself. Without a
            # status its caller would wait forever.
            raise error_for(Code.CANCELLED, "context canceled") from None
        except SwarmError as error:
            code = error.code
            raise
        except TimeoutError as error:
            code = Code.DEADLINE_EXCEEDED
            raise error_for(code, "context deadline exceeded") from error
        except Exception as error:
            if isinstance(error, InvariantViolation):
                self._on_bug(error)
            else:
                log.exception("%s failed", method.short)
            code = Code.INTERNAL
            raise Internal(f"internal error in {method.short}") from error
        finally:
            _counter(method.short, code).inc()
            if not method.streaming:
                _histogram(method.short).observe(self._clock.monotonic() - begun)

    async def _dispatch(self, bound: Bound, call: ServerCall) -> bytes | None:
        method = bound.method
        peer = self._admit(method, call)
        # The listener counts the call itself, but not if it comes on a manager's connection.
        account, amount = call.account, len(call.metadata) * METADATA_ITEM_BYTES
        if account is None and peer.forwarded_by and peer.roles == (WORKER_ROLE,):
            account = self.accounts.of(peer.node_id)
            amount += CALL_BYTES + MANAGER_WINDOW_BYTES
        elif self._needs_proxy(method):
            amount += CALL_BYTES  # the call to the leader
        account = account or Account(sys.maxsize)
        with account.holding(amount):
            if method.client_streaming:
                return await self._client_stream(bound, call, peer, account)
            raw = await call.read()
            if raw is None:
                raise Internal(f"{method.short}: no request message")
            with account.holding(REQUEST_COPIES * len(raw)):
                return await self._respond(bound, call, peer, raw)

    async def _client_stream(
        self, bound: Bound, call: ServerCall, peer: Peer, account: Account
    ) -> bytes:
        method = bound.method

        async def requests(kind: type[Message]) -> AsyncGenerator[Any, None]:
            size = 0
            while True:
                await account.wait_for_capacity(size)  # the next message is probably like the last
                if (raw := await call.read()) is None:
                    return
                with account.holding(size := len(raw)):
                    await account.wait_for_capacity(size)
                with account.holding_request(STREAMED_REQUEST_COPIES * size):
                    await self._wait_to_decode(raw)
                    message, raw = _decode(kind, peer, raw), None
                    yield message
                del message  # the next one may take hours

        def local() -> Any:
            return bound.handler(decoded, self._admit(method, call))

        with self.streams.ending(method, peer):
            async with (
                aclosing(requests(method.request)) as decoded,
                aclosing(requests(Empty)) as opaque,
            ):
                if self._needs_proxy(method):
                    response = await self._proxy.client_stream(method, opaque, _origin(call), local)
                else:
                    response = await local()
        return bytes(response.SerializeToString())

    async def _respond(
        self, bound: Bound, call: ServerCall, peer: Peer, raw: bytes
    ) -> bytes | None:
        """Handle a call that has the one request `raw`."""
        method, proxy = bound.method, self._proxy
        await self._wait_to_decode(raw)

        def local() -> Any:
            # The caller is checked again. Since the call began, its node may have been removed or
            # demoted, or this manager has become the leader, which checks more than a follower.
            return bound.handler(_decode(method.request, peer, raw), self._admit(method, call))

        if needs_proxy := self._needs_proxy(method):
            # Decoded, a message can take fifty times its size. `Empty` keeps the bytes as they are.
            request = _decode(Empty if peer.node_id else method.request, peer, raw)
        if method.server_streaming:
            stream = (
                proxy.server_stream(method, request, _origin(call), local)
                if needs_proxy
                else local()
            )
            with self.streams.ending(method, peer):
                async with aclosing(as_generator(stream)) as responses:
                    async for response in responses:
                        await _write(call, response.SerializeToString())
                        del response  # the next one may take hours, and every node has streams
            return None
        if needs_proxy:
            async with nullcontext() if peer.node_id else self._anonymous_forwards:
                response = await proxy.unary(method, request, _origin(call), local)
        else:
            await proxy.confirm_read(method)
            response = await local()
        return bytes(response.SerializeToString())

    def _needs_proxy(self, method: Method) -> bool:
        """True if the call is for the leader, and this manager is not sure to be it."""
        return method.proxied and not self._proxy.responds_at_once(method)

    def _admit(self, method: Method, call: ServerCall) -> Peer:
        """Check identity and role, and return the caller. Raises `PermissionDenied`.

        A call may name another node as its original caller only if managers forward calls of this
        method. For all other methods that claim is ignored.
        """
        claims = call.metadata if method.proxied else ()
        peer = authorize(
            method,
            call.subject,
            identity.forwarded(claims) if claims else None,
            call.remote_addr,
            self._authorizer,
            self._clock.now(),
        )
        if claims and method.short == "RaftMembership/Join":
            return replace(peer, known_managers=identity.known_managers(claims))
        return peer

    async def _wait_to_decode(self, raw: bytes) -> None:
        if len(raw) > LARGE_MESSAGE_BYTES:
            async with self._decoding:
                await asyncio.sleep(0)


def _origin(call: ServerCall) -> Origin:
    return Origin(call.metadata, call.subject, call.remote_addr, call.time_remaining)


def _decode(kind: type[Message], peer: Peer, raw: bytes) -> Any:
    """Decode a request. Invalid UTF-8 is replaced for nodes of the swarm, else refused."""
    try:
        if peer.node_id:
            with suppress(DecodeError):
                return kind.FromString(raw)
            raw = parsing.repair_utf8(kind, raw, parsing.FIELDS_MAX)
        return kind.FromString(raw)
    except DecodeError as error:
        # The code and the start of the text are those of grpc-go.
        raise Internal(f"grpc: error unmarshalling request: {error}") from error


async def _write(call: ServerCall, raw: bytes) -> None:
    account = call.account
    with account.holding_response(RESPONSE_COPIES * len(raw)) if account else nullcontext():
        await call.write(raw)


# Finding a metric by its labels takes as long as a handler.
@functools.cache
def _counter(short: str, code: Code) -> Any:
    return _CALLS.labels(short, code.name)


@functools.cache
def _histogram(short: str) -> Any:
    return _SECONDS.labels(short)
