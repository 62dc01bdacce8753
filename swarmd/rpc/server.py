"""The server on the manager port: TLS, HTTP/2, and the steps that every call passes.

These are: identity, role check, leader proxy, errors, metrics. Request messages are received and
parsed only after the role check. When the server stops, endless streams are ended first; other
calls get some time.
"""

from __future__ import annotations

import asyncio
import functools
import itertools
from collections import deque
from collections.abc import AsyncGenerator, Awaitable, Callable, Collection, Coroutine, Sequence
from contextlib import aclosing, suppress
from typing import Any

from google.protobuf.message import DecodeError
from msgspec.structs import replace

from swarmd.base import metrics, parsing
from swarmd.base.aio import Tasks
from swarmd.base.clock import Clock, SystemClock
from swarmd.base.errors import Code, Internal, InvariantViolation, SwarmError, Unavailable
from swarmd.rpc import identity, methods
from swarmd.rpc.authorize import authorize
from swarmd.rpc.crowd import STRANGER_ALLOWANCE, RoleNow
from swarmd.rpc.front import Front, Limits, granted
from swarmd.rpc.http2.call import ServerCall
from swarmd.rpc.http2.line import Answer
from swarmd.rpc.http2.request import Metadata, Refused
from swarmd.rpc.http2.shortcut import AnswerAtOnce
from swarmd.rpc.leaderproxy import LeaderProxy, Origin, told
from swarmd.rpc.methods import Bound, Method
from swarmd.rpc.peer import Authorizer, Leadership, Peer
from swarmd.rpc.refusals import Refusals
from swarmd.rpc.registry import PeerConnection, Registry
from swarmd.rpc.status import CallStatus, refusal_of
from swarmd.rpc.streams import ActiveCalls, as_generator, being_cancelled
from swarmd.rpc.tls import Credentials

__all__ = ["Credentials", "Limits", "Server"]

_CALLS = metrics.counter("rpc_calls", "Calls answered on the manager port", "method", "code")
_SECONDS = metrics.histogram("rpc_unary_seconds", "Time to answer one unary call", "method")
_BYE = "transport is closing"
# Only one message larger than this is read in each iteration of the event loop. Reading the largest
# of a worker takes up to 30 ms, and it may finish hundreds of them at the same time. The same holds
# for messages with invalid UTF-8.
LARGE_BYTES = 16 << 10
# Messages of one stream that are read in one iteration of the event loop. Thousands of small ones
# may have arrived.
STREAM_MESSAGES = 64
# Calls whose tasks are cancelled in one iteration of the event loop. A worker can end thousands at
# once, and each cancelled task runs in the next iteration to clean up.
CANCELLED_AT_ONCE = 64
# A method that is open to everybody gives larger answers from a task. Answers without one stay
# queued until all received frames are read. So those to all calls that a stranger may have at once
# must fit into `untaken_bytes_max`, each with 128 bytes for its headers and frames.
OPEN_ANSWER_BYTES = STRANGER_ALLOWANCE.untaken_bytes_max // STRANGER_ALLOWANCE.streams_max - 128


class Server:
    """Serves `services` on TLS ports. A manager has one server, and calls `run` once."""

    def __init__(
        self,
        services: Sequence[object],
        credentials: Callable[[], Credentials],
        authorizer: Authorizer,
        leadership: Leadership | None,
        *,
        clock: Clock | None = None,
        front_limits: Limits | None = None,
        role_now: RoleNow = lambda node_id, role: role,
    ) -> None:
        self._role_now = role_now
        self._credentials = credentials
        self._clock = clock or SystemClock()
        self._limits = front_limits or granted(Limits())
        self._registry = Registry()
        self._calls = ActiveCalls()
        self.refusals = Refusals(self._limits.log_lines_max, self._limits.log_seconds, self._clock)
        """Counts and logs refused connections and requests."""
        self._broken: asyncio.Future[None] | None = None
        self._front: Front | None = None
        proxy = LeaderProxy(leadership)
        self._handlers = _Handlers(self, authorizer, proxy, methods.bind(services))
        self.addresses: list[str] = []
        """Each "ip:port" that is bound, in the order of `listen`."""

    @property
    def port(self) -> int:
        """The number of the first port opened; 0 before `ready` is set."""
        return int(self.addresses[0].rpartition(":")[2]) if self.addresses else 0

    @property
    def registry(self) -> Registry:
        """The connections open now."""
        return self._registry

    @property
    def clock(self) -> Clock:
        """The clock that tells whether a certificate has expired."""
        return self._clock

    @property
    def calls(self) -> ActiveCalls:
        """The streams in progress, which other code can end."""
        return self._calls

    async def run(self, ready: asyncio.Event, listen: Sequence[str], *, grace: float = 0.5) -> None:
        """Serve on `listen` ("ip:port", port 0 for any) until cancelled.

        At the end, streams are ended, other calls get `grace` seconds, and connections are closed.
        Raises `OSError` when a port cannot be opened, `ValueError` or `OSError` for unusable
        credentials, `InvariantViolation` when a handler found a bug.
        """
        self._broken = broken = asyncio.get_running_loop().create_future()
        failure = await self._serve(ready, listen, grace, broken)
        if failure is not None:
            raise failure

    async def _serve(
        self,
        ready: asyncio.Event,
        listen: Sequence[str],
        grace: float,
        broken: asyncio.Future[None],
    ) -> Exception | None:
        """Serve until cancelled, or until an error ends the server. Returns that error.

        It is not raised, because `Tasks` would wrap it in an exception group.
        """
        async with Tasks() as tasks:
            front = self._front = Front(
                self._handlers,
                self._credentials,
                self._registry,
                self._clock,
                self._limits,
                self.refusals,
                role_now=self._role_now,
            )
            self._handlers.open(tasks, front.changed)
            try:
                await front.listen(listen)
                self.addresses = front.ports.addresses
                self._front = front
                ready.set()
                await broken
            except Exception as error:
                return error
            finally:
                self._front = None
                front.ports.close()
                self.end_streams(lambda method, peer: True)
                try:
                    await front.finish_calls(grace)
                finally:  # also after a second cancellation
                    await front.close(grace)
        return None

    async def listen_also(self, listen: str) -> bool:
        """Serve on one more "ip:port"; False when it is served already.

        If `listen` is a wildcard, its socket replaces those that listen on single addresses of the
        port. Raises `OSError` when the port cannot be opened, `Unavailable` while the server does
        not run.
        """
        if self._front is None:
            raise Unavailable(_BYE)
        ports = self._front.ports
        if ports.serves(listen):
            return False
        await ports.open(listen)
        self.addresses = ports.addresses
        return True

    async def stop_listening(self, listen: str) -> None:
        """Stop listening on an "ip:port" that `listen_also` opened. Its connections stay."""
        if self._front is not None:
            ports = self._front.ports
            await ports.quit(listen)
            self.addresses = ports.addresses

    def end_streams(
        self, wanted: Callable[[Method, Peer], bool], error: SwarmError | None = None
    ) -> int:
        """End the streams that `wanted` selects; return their number.

        Used after a loss of leadership or the removal of a node. The callers get `error`, by
        default that the transport is closing.
        """
        return self._calls.end(wanted, error or Unavailable(_BYE))

    def check_roots(self) -> None:
        """Read the credentials now, and close the connections of roots that they no longer have."""
        if self._front is not None:
            self._front.check_roots()

    def regroup(self, removed: Collection[str] = ()) -> None:
        """Ask `role_now` again for connected managers, and for the nodes `removed`."""
        if self._front is not None:
            self._front.regroup(removed)

    def broke(self, error: InvariantViolation) -> None:
        """Let `run` raise `error`, because a handler found a bug."""
        if self._broken is not None and not self._broken.done():
            self._broken.set_exception(error)


class _Handlers:
    """Finds the handler of each call, and runs the steps before and after it."""

    def __init__(
        self,
        server: Server,
        authorizer: Authorizer,
        proxy: LeaderProxy,
        bound: dict[str, Bound],
    ) -> None:
        self._server = server
        self._authorizer = authorizer
        self._proxy = proxy
        self._tasks: Tasks | None = None
        self._to_cancel: deque[asyncio.Task[None]] = deque()
        self._large = asyncio.Lock()
        self._changed: Callable[[], None] = lambda: None
        self._answers = {path.encode(): self._answer(item) for path, item in bound.items()}
        self._at_once = {
            path.encode(): (item.method, self._answer_at_once(item))
            for path, item in bound.items()
            if item.at_once is not None
        }
        self._served = frozenset(item.method.service for item in bound.values())

    def open(self, tasks: Tasks, changed: Callable[[], None]) -> None:
        """Run calls in the task group `tasks` from now on.

        `changed` is called after the end of each.
        """
        self._tasks, self._changed = tasks, changed

    def find(self, path: bytes) -> Answer:
        """Return the function that answers calls of `path`.

        Raises `Refused` with grpc-go's text.
        """
        found = self._answers.get(path)
        if found is None:
            raise Refused(Code.UNIMPLEMENTED, _unknown(path.decode("latin-1"), self._served))
        return found

    def find_at_once(self, path: bytes) -> AnswerAtOnce | None:
        """Return the function that answers calls of `path` without an asyncio task.

        None if calls of `path` need one.
        """
        found = self._at_once.get(path)
        if found is None:
            return None
        method, answer = found
        return None if method.proxied and not self._proxy.answers_at_once(method) else answer

    def spawn(self, work: Coroutine[Any, Any, None], name: str) -> asyncio.Task[None]:
        """Start a task for `work`, which answers one call."""
        if self._tasks is None:
            raise InvariantViolation("a call before the server runs")
        return self._tasks.spawn(work, name)

    def cancel(self, task: asyncio.Task[None]) -> None:
        """Cancel the task of a call soon, because its caller no longer waits for the answer."""
        self._to_cancel.append(task)
        if len(self._to_cancel) == 1:
            asyncio.get_running_loop().call_soon(self._cancel_some)

    def _cancel_some(self) -> None:
        for _ in range(min(len(self._to_cancel), CANCELLED_AT_ONCE)):
            self._to_cancel.popleft().cancel()
        if self._to_cancel:
            asyncio.get_running_loop().call_soon(self._cancel_some)

    def ended(self, call: ServerCall) -> None:
        """Called when a call has ended; logs it if it exceeded a limit."""
        self._changed()
        if call.trouble:
            path, remote_addr = call.path.decode("latin-1"), call.connection.remote_addr
            self._server.refusals.note(call.trouble, remote_addr, path, "request")

    def _answer(self, bound: Bound) -> Answer:
        if bound.method.client_streaming:
            return self._client_stream(bound)
        if bound.method.server_streaming:
            return self._server_stream(bound)
        return self._unary(bound)

    def _unary(self, bound: Bound) -> Answer:
        method, handler, proxy = bound.method, bound.handler, self._proxy
        seconds, monotonic = _SECONDS.labels(method.short), self._server.clock.monotonic

        async def answer(call: ServerCall, peer: Peer) -> None:
            request = await self._request(method, call, peer)
            here = self._here(method, handler, call, request)
            if _for_leader(method, call) and not proxy.answers_at_once(method):
                response = await proxy.unary(method, request, _origin(call), here)
            else:
                await proxy.be_certain(method)
                response = await here()
            call.answer(response.SerializeToString())

        async def serve(call: ServerCall) -> None:
            begun = monotonic()
            try:
                await self._pass(method, call, answer)
            finally:
                seconds.observe(monotonic() - begun)

        return serve

    def _answer_at_once(self, bound: Bound) -> AnswerAtOnce:
        method, handler = bound.method, bound.at_once
        seconds, answered = _SECONDS.labels(method.short), _counter(method.short, Code.OK)
        monotonic = self._server.clock.monotonic

        def answer(connection: PeerConnection, metadata: Metadata, raw: bytes) -> bytes | None:
            begun = monotonic()
            try:
                peer = self._admit(method, connection, metadata)
                assert handler is not None
                try:
                    request = method.request.FromString(raw)
                except DecodeError:
                    return None  # mending it has to wait for a turn
                response = handler(request, peer)
                reply = None if response is None else bytes(response.SerializeToString())
            except Exception as error:
                refusal = self._refusal(method, error)
                _counter(method.short, refusal.code).inc()
                raise Refused(refusal.code, refusal.text) from error
            if reply is None or (method.insecure and len(reply) > OPEN_ANSWER_BYTES):
                return None
            answered.inc()
            seconds.observe(monotonic() - begun)
            return reply

        return answer

    def _server_stream(self, bound: Bound) -> Answer:
        method, handler, proxy = bound.method, bound.handler, self._proxy

        async def answer(call: ServerCall, peer: Peer) -> None:
            request = await self._request(method, call, peer)
            here = self._here(method, handler, call, request)
            if _for_leader(method, call) and not proxy.answers_at_once(method):
                stream = proxy.server_stream(method, request, _origin(call), here)
            else:
                stream = here()
            with self._server.calls.ending(method, peer):
                async with aclosing(as_generator(stream)) as answers:
                    async for response in answers:
                        await call.write(response.SerializeToString())
                        del response  # the next one may take hours, and every node has streams
            call.end(Code.OK)

        async def serve(call: ServerCall) -> None:
            await self._pass(method, call, answer)

        return serve

    def _client_stream(self, bound: Bound) -> Answer:
        method, handler, proxy = bound.method, bound.handler, self._proxy

        async def answer(call: ServerCall, peer: Peer) -> None:
            call.pauses = True
            with self._server.calls.ending(method, peer):
                async with aclosing(self._requests(method, call, peer)) as requests:
                    here = self._here(method, handler, call, requests)
                    if _for_leader(method, call) and not proxy.answers_at_once(method):
                        response = await proxy.client_stream(method, requests, _origin(call), here)
                    else:
                        response = await here()
            call.answer(response.SerializeToString())

        async def serve(call: ServerCall) -> None:
            await self._pass(method, call, answer)

        return serve

    def _here(
        self, method: Method, handler: Callable[..., Any], call: ServerCall, request: Any
    ) -> Callable[[], Any]:
        """Return a function that lets `handler` answer a call in this process.

        It checks the caller again. Since the call began, its node may have been removed or demoted,
        or this manager has become the leader, which checks more than a follower.
        """
        return lambda: handler(request, self._admit(method, call.connection, call.metadata))

    async def _request(self, method: Method, call: ServerCall, peer: Peer) -> Any:
        """Read the only request message of a call."""
        raw = await call.read()
        if raw is None:
            raise Internal(f"{method.short}: no request message")
        return await self._parse_in_turn(method, peer, raw)

    async def _requests(
        self, method: Method, call: ServerCall, peer: Peer
    ) -> AsyncGenerator[Any, None]:
        """Iterate over the messages of a client stream; ends only when the sender has finished."""
        for number in itertools.count(1):
            raw = await call.read()
            if raw is None:
                return
            yield await self._parse_in_turn(method, peer, raw)
            del raw  # it counts no longer, and the next one may take hours
            if number % STREAM_MESSAGES == 0:
                await asyncio.sleep(0)

    async def _parse_in_turn(self, method: Method, peer: Peer, raw: bytes) -> Any:
        """Decode a request. One that is large or has invalid UTF-8 waits for its turn.

        Invalid UTF-8 is replaced only for nodes of the swarm; others are refused.
        """
        if len(raw) > LARGE_BYTES:
            await self._turn()
        with suppress(DecodeError):
            return method.request.FromString(raw)
        await self._turn()
        if peer.node_id:
            raw = parsing.mend(method.request, raw, parsing.FIELDS_MAX)
            await self._turn()
        try:
            return method.request.FromString(raw)
        except DecodeError as error:
            # The code and the start of the text are those of grpc-go.
            raise Internal(f"grpc: error unmarshalling request: {error}") from error

    async def _turn(self) -> None:
        """Wait for an iteration of the event loop in which no other slow message is decoded."""
        async with self._large:
            await asyncio.sleep(0)

    async def _pass(
        self,
        method: Method,
        call: ServerCall,
        work: Callable[[ServerCall, Peer], Awaitable[None]],
    ) -> None:
        """Check the caller's identity and role, run `work`, and answer with its error if it fails.

        Also counts the call in the metrics.
        """
        try:
            await work(call, self._admit(method, call.connection, call.metadata))
        except asyncio.CancelledError:
            if being_cancelled():
                raise
            # Something that the handler waited for was cancelled, not the call itself. Without an
            # answer its caller would wait forever.
            call.end(Code.CANCELLED, "context canceled")
        except Exception as error:
            refusal = self._refusal(method, error)
            call.end(refusal.code, refusal.text)
        finally:
            code = Code.CANCELLED if call.code is None else call.code  # OK is 0
            _counter(method.short, code).inc()

    def _admit(self, method: Method, connection: PeerConnection, metadata: Metadata) -> Peer:
        """Check identity and role, and return the caller. Raises `PermissionDenied`.

        A call may name another node as its original caller only if managers forward calls of this
        method. For all other methods that claim is ignored.
        """
        may_be_forwarded = method.proxied or method.proxied_in_process
        said = told(metadata) if metadata and may_be_forwarded else None
        peer = authorize(
            method,
            connection.subject,
            identity.forwarded(said) if said else None,
            connection.remote_addr,
            self._authorizer,
            self._server.clock.now(),
        )
        if said and method.short == "RaftMembership/Join":
            return replace(peer, known_managers=identity.known_managers(said))
        return peer

    def _refusal(self, method: Method, error: Exception) -> CallStatus:
        if isinstance(error, InvariantViolation):
            self._server.broke(error)
        return refusal_of(method.short, error)


@functools.cache
def _counter(short: str, code: Code) -> Any:
    """Return the metric that counts the calls of method `short` that ended with `code`.

    The result is cached, because finding a metric by its labels takes as long as a handler.
    """
    return _CALLS.labels(short, code.name)


def _for_leader(method: Method, call: ServerCall) -> bool:
    """True if a follower passes this call to the leader proxy.

    A control call with `redirect` comes from a manager that takes this one for the leader. It is
    refused here, so that its sender looks for the new leader.
    """
    return method.proxied or (
        method.proxied_in_process and all(key != identity.REDIRECT for key, _ in call.metadata)
    )


def _origin(call: ServerCall) -> Origin:
    """Describe where a call came from, so that it can be forwarded."""
    connection = call.connection
    return Origin(
        told(call.metadata), connection.subject, connection.remote_addr, call.time_remaining
    )


def _unknown(path: str, served: frozenset[str]) -> str:
    """Return the error text for a method that does not exist."""
    service, _, name = path.removeprefix("/").rpartition("/")
    if not service:
        return f'malformed method name: "{path}"'
    if service in served:
        return f"unknown method {name} for service {service}"
    return f"unknown service {service}"
