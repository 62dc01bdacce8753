"""A grpcio server on a private unix socket. The listener relays decrypted connections to it.

Each role has a server of its own, so that its limits are gRPC's options and its calls never queue
behind those of another role. Our end of each unix connection has a random name. gRPC reports that
name as the peer of a call, which leads to the certificate: no byte of the client takes part.
"""

from __future__ import annotations

import asyncio
import logging
import socket
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, NoReturn
from urllib.parse import quote

import grpc
from msgspec import Struct

from swarmd.base.entropy import SystemEntropy, new_id
from swarmd.base.errors import Code, SwarmError
from swarmd.base.ratelimit import LogThrottle
from swarmd.transport.connections.relay import PrivateSocket, Relay
from swarmd.transport.connections.tlsconnection import TlsConnection
from swarmd.transport.rpc.handlers import Handlers
from swarmd.transport.rpc.identity import CertificateSubject
from swarmd.transport.rpc.leaderproxy import caller_metadata
from swarmd.transport.rpc.limits import RoleLimits
from swarmd.transport.rpc.memory import Account
from swarmd.transport.rpc.methods import Bound
from swarmd.transport.rpc.peer import Metadata

# A client can make gRPC log at will. Two cases are not worth a traceback: metadata that is not
# text, and a connection that closes while a response is being sent.
_IGNORED_MESSAGES = ("Invalid encoding", "ExecuteBatchError raised in core")
_grpc_log = logging.getLogger("grpc._cython.cygrpc")
_grpc_log.addFilter(lambda record: not str(record.msg).startswith(_IGNORED_MESSAGES))
_grpc_log.addFilter(LogThrottle())

# Size of an error text on the wire, where a letter beyond ASCII takes six bytes or more. A longer
# one is cut, because trailers must fit into gRPC's default limit of 8 KiB at the receiver.
STATUS_TEXT_BYTES_MAX = 6000
# grpcio frees the metadata of a long call only in a full garbage collection. Workers send little.
WORKER_METADATA_ITEMS_MAX = 16
_UNESCAPED = "".join(map(chr, range(0x20, 0x7F))).replace("%", "")
_STATUS = {status.value[0]: status for status in grpc.StatusCode}
_FOREVER_SECONDS = 3600.0


class ClientInfo(Struct, eq=False):
    """What the listener knows of the other end of a connection."""

    subject: CertificateSubject | None
    """From the verified certificate; None without one."""
    remote_addr: str
    calls: int = 0
    """How many are in progress."""
    account: Account | None = None
    """Of a connection with a worker's limits."""
    on_call: Callable[[], None] | None = None
    """Called when a call reaches its handler."""


class GrpcBackend:
    """The gRPC server for the clients of one role."""

    def __init__(self, handlers: Handlers, limits: RoleLimits, preface_seconds: float) -> None:
        """Bind the private socket. Raises `OSError`."""
        self._handlers = handlers
        self._clients: dict[str, ClientInfo] = {}  # by gRPC's name of the peer
        self._tasks: set[asyncio.Task[Any]] = set()
        self._methods = {path: self._method(bound) for path, bound in handlers.bound.items()}
        self._server = grpc.aio.server(handlers=[self], options=_options(limits, preface_seconds))
        self._socket = PrivateSocket(self._bind)

    def _bind(self, path: str) -> None:
        try:
            self._server.add_insecure_port(f"unix:{path}")
        except RuntimeError as error:
            raise OSError(f"gRPC cannot open its private socket: {error}") from error

    async def start(self) -> None:
        """Begin to serve."""
        await self._server.start()

    async def drain(self) -> None:
        """Send GOAWAY, and return when the calls in progress have ended."""
        await self._server.stop(_FOREVER_SECONDS)

    async def stop(self) -> None:
        """Cancel all calls, and wait for their handlers."""
        self._socket.close()
        await self._server.stop(None)
        for task in self._tasks:
            if not task.cancelling():
                task.cancel()
        if self._tasks:
            await asyncio.wait(self._tasks)

    async def serve(
        self, connection: TlsConnection, client: ClientInfo, closed: asyncio.Event
    ) -> None:
        """Relay the connection `connection` to gRPC until `closed` is set. Raises `OSError`."""
        name = f"swarmd-{new_id(SystemEntropy())}"
        peer = f"unix-abstract:{name}"
        sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        self._clients[peer] = client
        try:
            try:
                sock.bind(f"\0{name}")
                sock.connect(self._socket.path)  # a unix socket connects at once, or fails
            except OSError:
                sock.close()
                raise
            loop = asyncio.get_running_loop()
            transport, _ = await loop.create_unix_connection(lambda: Relay(connection), sock=sock)
            try:
                await closed.wait()
            finally:
                transport.abort()
        finally:
            del self._clients[peer]

    def service(self, details: Any) -> Any:
        """Return the handler of a method (called by gRPC for each call)."""
        found = self._methods.get(details.method)
        return found or grpc.stream_unary_rpc_method_handler(partial(self._unknown, details.method))

    def _method(self, bound: Bound) -> Any:
        # Declared to take a stream, so that gRPC reads no message before the role check.
        async def handle(_: object, context: Any) -> bytes | None:
            return await self._handle(bound, context)

        if bound.method.server_streaming:
            return grpc.stream_stream_rpc_method_handler(handle)
        return grpc.stream_unary_rpc_method_handler(handle)

    async def _handle(self, bound: Bound, context: Any) -> bytes | None:
        client, task = self._clients.get(context.peer()), asyncio.current_task()
        if client is None or task is None:  # the connection ended while the call was queued
            await _abort(context, Code.UNAVAILABLE, "transport is closing")
        if client.account and len(context.invocation_metadata() or ()) > WORKER_METADATA_ITEMS_MAX:
            await _abort(context, Code.RESOURCE_EXHAUSTED, "too many items of metadata")
        client.calls += 1
        if client.on_call is not None:
            client.on_call()
        self._tasks.add(task)
        try:
            return await self._handlers.handle(bound, _Call(context, client))
        except SwarmError as error:
            code, text = error.code, error.message
        finally:
            client.calls -= 1
            self._tasks.discard(task)
        return await _abort(context, code, text)

    async def _unknown(self, path: str, _: object, context: Any) -> None:
        """Refuse a method that does not exist, with the texts of grpc-go."""
        service, _, name = path.removeprefix("/").rpartition("/")
        if not service:
            text = f'malformed method name: "{path}"'
        elif any(served.startswith(f"/{service}/") for served in self._methods):
            text = f"unknown method {name} for service {service}"
        else:
            text = f"unknown service {service}"
        await _abort(context, Code.UNIMPLEMENTED, text)


class _Call:
    """Implements `handlers.ServerCall`."""

    def __init__(self, context: Any, client: ClientInfo) -> None:
        self._context = context
        self.subject, self.remote_addr = client.subject, client.remote_addr
        self.account = client.account
        self.metadata: Metadata = caller_metadata(context.invocation_metadata() or ())

    def time_remaining(self) -> float | None:
        seconds: float | None = self._context.time_remaining()
        return seconds

    async def read(self) -> bytes | None:
        message = await self._context.read()
        if message is not grpc.aio.EOF:
            return bytes(message)
        # gRPC also reports the end of a stream that was cancelled, cut off or too large, and
        # cancels the task only later: half a snapshot would look whole. But then sending fails.
        await _sent(self._context.send_initial_metadata(()))
        return None

    async def write(self, message: bytes) -> None:
        await _sent(self._context.write(message))


async def _sent(sending: Awaitable[None]) -> None:
    try:
        await sending
    except grpc.aio.BaseError:
        raise asyncio.CancelledError from None  # the call has broken


async def _abort(context: Any, code: Code, text: str) -> NoReturn:
    try:
        await context.abort(_STATUS[code], _shortened(text))
    except grpc.aio.AbortError:
        raise
    except grpc.aio.BaseError:
        pass  # the call has broken
    raise asyncio.CancelledError


def _shortened(text: str) -> str:
    whole = text.encode("utf-8", "replace").decode("utf-8")
    cut = whole[:4095]
    while len(quote(cut, safe=_UNESCAPED)) > STATUS_TEXT_BYTES_MAX:
        cut = cut[: len(cut) * 3 // 4]
    return whole if cut == whole else cut + "…"


def _options(limits: RoleLimits, preface_seconds: float) -> list[tuple[str, int]]:
    seconds = {
        "grpc.server_handshake_timeout_ms": preface_seconds,
        "grpc.max_connection_idle_ms": limits.idle_seconds,
        "grpc.max_connection_age_ms": limits.age_seconds,
        "grpc.max_connection_age_grace_ms": limits.age_seconds,
    }
    return [
        *((name, round(value * 1000)) for name, value in seconds.items() if value is not None),
        ("grpc.max_receive_message_length", limits.message_bytes_max),
        ("grpc.max_send_message_length", -1),
        ("grpc.max_concurrent_streams", limits.streams_max),
        ("grpc.max_metadata_size", limits.metadata_bytes_max),
        ("grpc.absolute_max_metadata_size", limits.metadata_bytes_max),
        ("grpc.server.max_pending_requests", limits.queued_calls_max),
        ("grpc.server.max_pending_requests_hard_limit", limits.queued_calls_max),
        # No compression: Docker Engine nodes use none, and a small message could grow a
        # thousandfold.
        ("grpc.compression_enabled_algorithms_bitset", 1),
        # Fixed windows. gRPC would measure the connection with pings, and enlarge them.
        ("grpc.http2.bdp_probe", 0),
        ("grpc.http2.lookahead_bytes", limits.window_bytes),
        # Clients send pings, some after each response. That is no reason to close a connection.
        ("grpc.http2.max_ping_strikes", 0),
        ("grpc.keepalive_permit_without_calls", 1),
        ("grpc.enable_channelz", 0),
    ]
