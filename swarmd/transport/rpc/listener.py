"""The TLS listener of port 2377: accepts connections with and without a client certificate.

grpcio can only forbid certificates or require them, but nodes join without one. So TLS ends here,
and the plain bytes are relayed to the gRPC server of the client's role. Each new connection uses
the current credentials. A connection ends when its root is no longer trusted.

See docs/reference/connections.md.
"""

from __future__ import annotations

import asyncio
import logging
import ssl
from collections.abc import AsyncIterator, Callable, Collection, Iterable
from contextlib import AsyncExitStack, asynccontextmanager
from functools import lru_cache, partial
from typing import TypeAlias

from msgspec import Struct

from swarmd.base import metrics
from swarmd.base.aio import Tasks, until
from swarmd.base.clock import Clock
from swarmd.base.ratelimit import TokenBucket
from swarmd.cluster.model.names import MANAGER_ROLE, WORKER_ROLE
from swarmd.transport.connections.limits import ConnectionLimiter, network_of, peer_of
from swarmd.transport.connections.sockets import ListeningSockets, seconds_since_data
from swarmd.transport.connections.throttle import WORKER_READ_BYTES, Throttle, ThrottledProtocol
from swarmd.transport.connections.tlsconnection import (
    HANDSHAKE_BYTES_MAX,
    HandshakeEnded,
    TlsConnection,
)
from swarmd.transport.rpc import address
from swarmd.transport.rpc.admission import HandshakeQueue
from swarmd.transport.rpc.anchors import Anchors
from swarmd.transport.rpc.backend import ClientInfo, GrpcBackend
from swarmd.transport.rpc.frames import FrameLimit
from swarmd.transport.rpc.handlers import Handlers
from swarmd.transport.rpc.identity import subject_of
from swarmd.transport.rpc.limits import FILES_PER_CONNECTION, Limits, RoleLimits
from swarmd.transport.rpc.memory import FrameMeter
from swarmd.transport.rpc.tls import Credentials, describe_error, server_context

log = logging.getLogger(__name__)
_OPEN = metrics.gauge("rpc_connections", "TLS connections open on the manager port")
_REFUSED = metrics.counter(
    "rpc_refused_connections", "Connections refused on the manager port", "why"
)

RoleNow: TypeAlias = Callable[[str, str], str]
"""Takes the node id and role of a certificate; returns the role whose limits apply, "" for none."""

# Seconds until a connection is closed whose node has another role now. Until then its calls can get
# their errors, from which a node learns that it was demoted or removed.
REGROUP_SECONDS = 1.0
# A handshake is refused if it is still queued after this fraction of the handshake timeout. The
# client has the same timeout, and needs the remainder for the handshake and its session.
QUEUED_PART = 0.6
# The same, while handshakes are being refused. The queue is then always full, so each handshake
# would begin at the last moment, and a busy manager would not open the session in time.
QUEUED_PART_OVERLOADED = 0.15
LOG_LINES_PER_MINUTE = 20
READ_BYTES = 256 << 10
_WAITED_TOO_LONG = "too many handshakes wait"


class _Group(Struct, eq=False):
    """The connections of one role."""

    limits: RoleLimits
    backend: GrpcBackend
    connections: ConnectionLimiter[_Connection]
    throttle: Throttle | None


class TlsListener:
    """Does TLS handshakes, limits connections, and relays each to the gRPC server of its role."""

    def __init__(
        self,
        handlers: Handlers,
        credentials: Callable[[], Credentials],
        clock: Clock,
        limits: Limits,
        role_now: RoleNow,
        manager_addrs: Callable[[], Iterable[str]],
    ) -> None:
        self._handlers = handlers
        self._credentials = credentials
        self._clock = clock
        self._limits = limits
        self._role_now = role_now
        self.sockets = ListeningSockets(self._accept)
        self._buffer = memoryview(bytearray(READ_BYTES))
        self._connections: set[_Connection] = set()
        self._shown_managers: set[_Connection] = set()  # those with a manager's certificate
        _OPEN.set_function(partial(len, self._connections))
        # A connection is counted as silent, queued, a handshake, then in its role's group.
        most = limits.handshakes_max
        self._silent = ConnectionLimiter[_Connection](most, most)
        self._handshakes = ConnectionLimiter[_Connection](most, most)
        most = limits.queued_handshakes_max
        self._queued = ConnectionLimiter[_Connection](most, most)
        self._groups: dict[str, _Group] = {}
        self._unauthenticated = Throttle()
        self._queue = HandshakeQueue(self._unauthenticated)
        self._overloaded_until = float("-inf")  # monotonic seconds
        self._manager_addrs = manager_addrs
        self._used: Credentials | None = None
        self._context: ssl.SSLContext | None = None
        self._anchors: Anchors | None = None
        self._logged_hosts = TokenBucket(1, 1 / 60, keys_max=1000)
        self._logged_lines = TokenBucket(LOG_LINES_PER_MINUTE, LOG_LINES_PER_MINUTE / 60)
        self._tasks = Tasks()
        self._stopping = False
        self._drained = asyncio.Event()

    @property
    def clients(self) -> list[ClientInfo]:
        """The other end of each connection that has passed its handshake."""
        return [
            connection.client for connection in self._connections if connection.group is not None
        ]

    @asynccontextmanager
    async def running(self, grace_seconds: float) -> AsyncIterator[None]:
        """Serve the connections of `sockets` during the block. Then calls get `grace_seconds`."""
        limits = self._limits
        async with AsyncExitStack() as stack:
            for role, own, throttle in (
                ("", limits.anonymous, self._unauthenticated),
                (WORKER_ROLE, limits.worker, Throttle(WORKER_READ_BYTES)),
                (MANAGER_ROLE, limits.manager, None),
            ):
                backend = GrpcBackend(self._handlers, own, limits.preface_seconds)
                stack.push_async_callback(backend.stop)
                await backend.start()
                connections = ConnectionLimiter(own.connections_max, own.per_client_max, _is_idle)
                self._groups[role] = _Group(own, backend, connections, throttle)
            await stack.enter_async_context(self._tasks)
            stack.push_async_callback(self._shut_down, grace_seconds)
            yield

    async def _shut_down(self, grace_seconds: float) -> None:
        self._stopping = True
        self.sockets.close()
        try:
            for connection in list(self._connections):
                if connection.handler is None:
                    connection.abort()
            if self._connections:
                for group in self._groups.values():
                    self._tasks.spawn(group.backend.drain(), "rpc-drain")
                await until(self._drained, grace_seconds)
        finally:
            # Before gRPC cancels the calls: clients repeat only those of a lost connection.
            for connection in list(self._connections):
                connection.abort()

    def _accept(self) -> asyncio.BaseProtocol:
        connection = _Connection(self, self._silent)
        return ThrottledProtocol(connection, partial(self._throttle_of, connection), self._buffer)

    def _throttle_of(self, connection: _Connection) -> tuple[Throttle, str] | None:
        if not connection.has_sent_data:  # the queue passes these bytes to the throttle
            return None
        group = connection.group
        throttle = self._unauthenticated if group is None else group.throttle
        return None if throttle is None else (throttle, connection.key)

    def connected(self, connection: _Connection) -> None:
        """Count a new TCP connection."""
        self._connections.add(connection)
        if self._stopping:  # it was accepted just before the port was closed
            connection.abort()
        elif self._count(connection, self._silent):
            connection.limit_handshake(self._limits.handshake_seconds)

    def enqueue(self, connection: _Connection, waited_seconds: float) -> None:
        """Let a connection wait for its handshake. Its first bytes came `waited_seconds` ago."""
        if connection.key in map(_network_of_addr, self._manager_addrs()):  # Raft must get through
            self._unauthenticated.run(connection.key, connection.admit)
            return
        is_overloaded = self._clock.monotonic() < self._overloaded_until
        part = QUEUED_PART_OVERLOADED if is_overloaded else QUEUED_PART
        seconds = self._limits.handshake_seconds * part - waited_seconds
        if seconds <= 0:
            connection.drop(_WAITED_TOO_LONG)
            return
        workers = self._groups[WORKER_ROLE]
        free = workers.limits.connections_max - len(workers.connections)
        if len(self._queued) < free * FILES_PER_CONNECTION:  # else it still counts as silent
            self._count(connection, self._queued)
        connection.limit_waiting(seconds)
        self._queue.add(connection.key, connection.admit)

    def greeted(self, connection: _Connection) -> None:
        """Count a connection whose client has begun the TLS handshake."""
        self._count(connection, self._handshakes)

    def _count(self, connection: _Connection, limiter: ConnectionLimiter[_Connection]) -> bool:
        """Move a connection to `limiter`, which may close another. False if it closed this one."""
        connection.limiter.leave(connection)
        connection.limiter = limiter
        dropped = limiter.enter(connection, connection.key)
        if dropped is not None:
            dropped.drop("too many connections")
        return dropped is not connection

    def identify(self, connection: _Connection) -> None:
        """Read the client's certificate after the handshake, and start to relay.

        ALPN is not required: an engine 20.10 offers none after its certificate was renewed. Raises
        `ValueError` if the certificate's root was dropped during the handshake.
        """
        client = connection.client
        if der := connection.tls.getpeercert(binary_form=True):
            try:
                client.subject = subject_of(der)
                if connection.tls.context is not self._context and not self._is_trusted(connection):
                    raise ValueError("its root was dropped during the handshake")
            except ValueError as error:
                self._note_refused("certificate", client, error)
                connection.finish()
                return
            self._handlers.refusals.note_success(address.host_of(client.remote_addr))
            if MANAGER_ROLE in client.subject.roles:
                self._shown_managers.add(connection)
        role = self._role_of(connection)
        if role and client.subject is not None:
            connection.key = client.subject.node_id
        connection.group = group = self._groups[role]
        if self._count(connection, group.connections):
            if role == WORKER_ROLE:
                client.account = self._handlers.accounts.of(connection.key)
                connection.meter = FrameMeter(client.account, connection.drop)
                client.on_call = partial(self._queue.started, connection.key)
                self._queue.starting(connection.key)
            elif group.limits.pending_frames_max is not None:
                connection.frame_limit = FrameLimit(group.limits.pending_frames_max)
                client.on_call = connection.frame_limit.reset
            self._tasks.spawn(self._relay(connection, group.backend), "rpc-connection")

    async def _relay(self, connection: _Connection, backend: GrpcBackend) -> None:
        try:
            await backend.serve(connection, connection.client, connection.ended_event)
        except OSError as error:
            connection.drop(f"cannot reach the gRPC server: {error}")

    def _role_of(self, connection: _Connection) -> str:
        subject = connection.client.subject
        if subject is None:
            return ""
        shown = MANAGER_ROLE if MANAGER_ROLE in subject.roles else WORKER_ROLE
        return self._role_now(subject.node_id, shown)

    def regroup(self, removed: Collection[str]) -> None:
        """End connections whose node has another role now, so that it opens new ones.

        Checks those with a manager's certificate, and those of the nodes `removed`.
        """
        theirs = (
            {connection for connection in self._connections if connection.key in removed}
            if removed
            else set()
        )
        for connection in self._shown_managers | theirs:
            group = self._groups[self._role_of(connection)]
            if group is connection.group:
                continue
            if group is self._groups[MANAGER_ROLE]:
                connection.finish()  # it may lead, and needs a manager's limits to send its log
            else:
                asyncio.get_running_loop().call_later(REGROUP_SECONDS, connection.finish)

    def disconnected(self, connection: _Connection, error: Exception | None) -> None:
        """Forget a connection that has ended. If it was refused, count and log the reason."""
        self._connections.discard(connection)
        self._shown_managers.discard(connection)
        connection.limiter.leave(connection)
        self._queue.discard(connection.key, connection.admit)
        self._queue.started(connection.key)
        if self._stopping and not self._connections:
            self._drained.set()
        if connection.dropped == _WAITED_TOO_LONG:
            self._overloaded_until = self._clock.monotonic() + self._limits.handshake_seconds
        if connection.dropped:
            self._note_refused("limit", connection.client, connection.dropped)
        elif error is None or self._stopping:
            return
        elif not connection.handshake_done:
            self._note_refused(_reason(error), connection.client, error)
            if isinstance(error, ssl.SSLError):
                host = address.host_of(connection.client.remote_addr)
                self._handlers.refusals.note_failure(host, describe_error(error))
        elif _is_harmless(error):
            log.debug("connection from %s ended: %s", connection.client.remote_addr, error)
        else:
            self._note_refused("garbage", connection.client, error)

    def _note_refused(self, reason: str, client: ClientInfo, detail: object) -> None:
        """Count a refused connection. Each host and reason is logged once a minute, to a limit."""
        _REFUSED.labels(reason).inc()
        now, host = self._clock.monotonic(), client.remote_addr.rpartition(":")[0]
        if self._logged_hosts.take(now, f"{reason} {host}") and self._logged_lines.take(now):
            log.info("refused connection from %s: %s (%s)", client.remote_addr, reason, detail)

    def tls_context(self) -> ssl.SSLContext:
        """Return the TLS settings for the current credentials.

        If these lack a root that was trusted before, the connections that depend on it are closed.
        Raises `ValueError` or `ssl.SSLError` if the first credentials cannot be used.
        """
        credentials = self._credentials()
        if self._context is None or credentials != self._used:
            try:
                self._context = server_context(credentials, self._clock.now())
            except (ValueError, ssl.SSLError) as error:
                if self._context is None:
                    raise
                log.error("new credentials cannot be used, keeping the old: %s", error)
            else:
                self._trust(Anchors(credentials, self._clock.now()))
            self._used = credentials
        return self._context

    def check_roots(self) -> None:
        """Use changed credentials now, without waiting for the next connection."""
        self.tls_context()

    def _trust(self, anchors: Anchors) -> None:
        before, self._anchors = self._anchors, anchors
        if before is None or before.keys <= anchors.keys:
            return
        ended = [c for c in self._connections if c.client.subject and not self._is_trusted(c)]
        for connection in ended:
            connection.finish()
        if ended:
            log.info("closed %d connections whose root is no longer trusted", len(ended))

    def _is_trusted(self, connection: _Connection) -> bool:
        return self._anchors is not None and self._anchors.cover(connection.tls, self._clock.now())


class _Connection(TlsConnection):
    """One connection to port 2377. It reports each stage to the listener."""

    def __init__(self, listener: TlsListener, limiter: ConnectionLimiter[_Connection]) -> None:
        super().__init__()
        self._listener = listener
        self._received_bytes = 0
        self.limiter = limiter  # where it is counted
        self.client = ClientInfo(None, "")
        self.key = ""  # whose limits it uses: a network at first, then perhaps a node id
        self.group: _Group | None = None  # after the handshake
        self.dropped = ""  # the limit that has closed it
        self.ended_event = asyncio.Event()
        self.meter: FrameMeter | None = None  # for a worker
        self.frame_limit: FrameLimit | None = None  # for a client without a certificate
        self._hello = b""  # the first bytes, until the handshake begins
        self._waiting: asyncio.TimerHandle | None = None

    @property
    def has_sent_data(self) -> bool:
        return self._received_bytes > 0

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self.client.remote_addr = address.of_socket(peer_of(transport))
        self.key = network_of(self.client.remote_addr.rpartition(":")[0].strip("[]"))
        self._listener.connected(self)

    def data_received(self, data: bytes) -> None:
        is_first = not self.has_sent_data
        self._received_bytes += len(data)
        most = self.group.limits.connection_bytes_max if self.group else None
        if most is not None and self._received_bytes > most:
            self.drop("too many bytes without a certificate")
        elif is_first:
            self._hello = data[: HANDSHAKE_BYTES_MAX + 1]  # more would fail in the same way
            self.hold()
            assert self._transport is not None
            self._listener.enqueue(self, seconds_since_data(self._transport))
        else:
            super().data_received(data)

    def limit_waiting(self, seconds: float) -> None:
        loop = asyncio.get_running_loop()
        self._waiting = loop.call_later(seconds, self.drop, _WAITED_TOO_LONG)

    def admit(self) -> None:
        hello = self._stop_waiting()
        if not self.closing:
            self.use(self._listener.tls_context(), server_side=True)
            self.release()
            super().data_received(hello)

    def _stop_waiting(self) -> bytes:
        if self._waiting is not None:
            self._waiting.cancel()
        hello, self._hello, self._waiting = self._hello, b"", None
        return hello

    def deliver(self, data: bytes) -> None:
        if self.meter is not None:
            self.meter.received(data)
        if self.frame_limit is not None and not self.frame_limit.allows(data):
            self.drop("too many frames without a certificate")
        if not self.dropped:
            super().deliver(data)

    def send(self, data: bytes) -> None:
        if self.meter is not None:
            self.meter.sent(data)
        super().send(data)

    def drop(self, limit: str) -> None:
        self.dropped = limit
        self.abort()

    def greeted(self) -> None:
        self._listener.greeted(self)

    def opened(self) -> None:
        self._listener.identify(self)

    def closed(self, error: Exception | None) -> None:
        self._stop_waiting()
        if self.meter is not None:
            self.meter.closed()
            self.meter = None
        self.ended_event.set()
        self._listener.disconnected(self, error)


@lru_cache(maxsize=64)
def _network_of_addr(addr: str) -> str:
    return network_of(address.host_of(addr))


def _is_idle(connection: _Connection) -> bool:
    return not connection.client.calls


def _reason(error: Exception) -> str:
    """Return why a handshake has failed, as the label of a metric."""
    if isinstance(error, TimeoutError):
        return "timeout"
    if isinstance(error, ssl.SSLCertVerificationError):
        return "certificate"
    if isinstance(error, ssl.SSLError):
        # Only errors of OpenSSL itself have a reason.
        return "plain http" if getattr(error, "reason", "") == "HTTP_REQUEST" else "tls"
    if isinstance(error, HandshakeEnded | OSError):
        return "hangup"
    return "other"


def _is_harmless(error: Exception) -> bool:
    """Whether an error is normal: Go clients close with data in flight, and sockets are reset."""
    reason = getattr(error, "reason", None)
    harmless = ("APPLICATION_DATA_AFTER_CLOSE_NOTIFY", "PROTOCOL_IS_SHUTDOWN")
    return not isinstance(error, ssl.SSLError) or reason in harmless
