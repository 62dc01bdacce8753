"""The client for all calls to a manager: grpcio over our TLS connection, with our errors."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterable, AsyncIterator, Callable
from typing import Any

import grpc
from google.protobuf.message import Message

from swarmd.base.clock import Clock, SystemClock
from swarmd.base.errors import Code, SwarmError, Unavailable, error_for
from swarmd.cluster.model.names import MANAGER_ROLE
from swarmd.transport.rpc import methods
from swarmd.transport.rpc.methods import Method
from swarmd.transport.rpc.peer import (
    ClosedLocally,
    Disconnected,
    HandshakeFailed,
    Metadata,
    RpcClient,
)
from swarmd.transport.rpc.reconnect import CLOSING, Reconnecting
from swarmd.transport.rpc.streams import being_cancelled
from swarmd.transport.rpc.tls import Credentials
from swarmd.transport.rpc.tunnel import Tunnel, open_tls_connection, unreachable

__all__ = ["RpcClient", "GrpcClient", "Metadata", "dial"]

_NEVER_MS = 2**31 - 1
# Maximum size in bytes of a response from a manager that is not verified: a few root certificates.
_UNVERIFIED_BYTES_MAX = 1 << 20
_UNLIMITED = -1
_UP = (grpc.ChannelConnectivity.READY, grpc.ChannelConnectivity.CONNECTING)


async def dial(
    addr: str,
    credentials: Credentials,
    *,
    server_name: str = MANAGER_ROLE,
    timeout: float = 5.0,
    clock: Clock | None = None,
    window_bytes: int | None = None,
) -> GrpcClient:
    """Connect to the manager at "host:port" and verify it as `server_name`.

    `server_name` is "swarm-manager", "swarm-ca" (asking for a certificate without having one,
    GetUnlockKey) or a node id. `timeout` in seconds covers connection and handshake, now and for
    every later reconnection. `clock` gives the time at which certificates must be valid, by default
    the system's. `window_bytes` limits the responses that a call buffers before they are read; by
    default gRPC enlarges that to some megabytes. Raises `Disconnected`.
    """
    client = GrpcClient(addr, credentials, server_name, timeout, clock or SystemClock())
    client.window_bytes = window_bytes
    await client.connect()
    return client


class GrpcClient(Reconnecting["_Connection"]):
    """Implements `RpcClient`. Made by `dial`."""

    window_bytes: int | None = None

    async def unary(
        self,
        method: str,
        request: Message,
        *,
        timeout: float | None = None,
        metadata: Metadata = (),
    ) -> Any:
        """Send one message and return the response."""
        found = methods.find(method)
        async with self._under_way():
            connection, call = await self._start(found, timeout, metadata, request)
            with _GrpcErrors(connection):
                return found.parse(await call)

    async def server_stream(
        self,
        method: str,
        request: Message,
        *,
        timeout: float | None = None,
        metadata: Metadata = (),
    ) -> AsyncIterator[Any]:
        """Send one message and iterate over the responses; `aclose()` cancels the call."""
        found = methods.find(method)
        async with self._under_way():
            connection, call = await self._start(found, timeout, metadata, request)
            try:
                while True:
                    with _GrpcErrors(connection):
                        raw = await call.read()
                    if raw is grpc.aio.EOF:
                        break
                    yield found.parse(raw)
                with _GrpcErrors(connection):
                    await _finished(call)
            finally:
                call.cancel()

    async def client_stream(
        self,
        method: str,
        requests: AsyncIterable[Any],
        *,
        timeout: float | None = None,
        metadata: Metadata = (),
    ) -> Any:
        """Send all of `requests` and return the one response.

        If the server responds early, the rest is not sent.
        """
        found = methods.find(method)
        async with self._under_way():
            connection, call = await self._start(found, timeout, metadata)
            writer = _Writer(call)
            try:
                async for request in requests:
                    with _GrpcErrors(connection):
                        more = await writer.write(request.SerializeToString())
                    if not more:
                        break
                    del request  # the next one may take hours
                with _GrpcErrors(connection):
                    await writer.close()
                    return found.parse(await call)
            finally:
                call.cancel()

    async def _start(
        self, method: Method, timeout: float | None, metadata: Metadata, *request: Message
    ) -> tuple[_Connection, Any]:
        """Begin a call. The time to connect counts towards `timeout`."""
        begun = self._clock.monotonic()
        connection = await self._get_connection(timeout)
        if timeout is not None:
            timeout -= self._clock.monotonic() - begun
        raw = [message.SerializeToString() for message in request]
        with _GrpcErrors(connection):
            start = connection.callable(method)
            return connection, start(*raw, timeout=timeout, metadata=tuple(metadata))

    async def _open(self) -> _Connection:
        connection = await open_tls_connection(
            self.addr, self.credentials, self._server_name, self._clock
        )
        try:
            tunnel = await Tunnel.open(connection)
        except OSError as error:
            raise Disconnected(unreachable(self.addr, f"no private socket: {error}")) from error
        verified = self.credentials.roots_pem is not None
        receive_bytes_max = _UNLIMITED if verified else _UNVERIFIED_BYTES_MAX
        return _Connection(tunnel, self._authority, receive_bytes_max, self.window_bytes)


class _Connection:
    """A TLS connection to a manager (`Tunnel`), and the gRPC channel that uses it.

    Implements `reconnect.ClientConnection`.
    """

    def __init__(
        self, tunnel: Tunnel, authority: str, receive_bytes_max: int, window_bytes: int | None
    ) -> None:
        window = [("grpc.http2.bdp_probe", 0), ("grpc.http2.lookahead_bytes", window_bytes)]
        self.tunnel = tunnel
        self._callables: dict[str, Callable[..., Any]] = {}
        self._channel = grpc.aio.insecure_channel(
            tunnel.target,
            options=[
                ("grpc.default_authority", authority),
                ("grpc.max_receive_message_length", receive_bytes_max),
                ("grpc.max_send_message_length", _UNLIMITED),
                ("grpc.use_local_subchannel_pool", 1),
                ("grpc.enable_retries", 0),
                ("grpc.enable_http_proxy", 0),
                # The tunnel serves only one connection, so gRPC must not close it when it is idle.
                ("grpc.client_idle_timeout_ms", _NEVER_MS),
                ("grpc.enable_channelz", 0),
                *(window if window_bytes else ()),
            ],
        )
        # Without this it connects with its first call, and servers close silent connections.
        self._channel.get_state(try_to_connect=True)

    @property
    def usable(self) -> bool:
        """False once the connection has ended, or its server has sent GOAWAY.

        gRPC would then connect again, which is not possible here: a `Tunnel` is a single
        connection.
        """
        if self.tunnel.connection.closing:
            return False
        return not self.tunnel.taken or self._channel.get_state() in _UP

    @property
    def lost(self) -> bool:
        """True once the connection has ended."""
        return self.tunnel.connection.closing

    def describe_loss(self) -> Disconnected:
        """Return the error for a call that has failed because this connection is unusable."""
        connection = self.tunnel.connection
        message = f'connection error: desc = "{connection.reason}"'
        if refusal := connection.refusal:
            return HandshakeFailed(message, connection.addr, refusal)
        return Disconnected(message)

    def callable(self, method: Method) -> Callable[..., Any]:
        """Return gRPC's function that starts calls of `method`; messages are passed as bytes."""
        found = self._callables.get(method.path)
        if found is None:
            sides = (method.client_streaming, method.server_streaming)
            kind = "_".join("stream" if is_stream else "unary" for is_stream in sides)
            found = getattr(self._channel, kind)(method.path)
            self._callables[method.path] = found
        return found

    async def close(self) -> None:
        """Cancel the calls in progress and close the connection."""
        try:
            await self._channel.close()
        finally:
            self.tunnel.close()


class _Writer:
    """Sends the messages of a client stream without losing the status that the server sends.

    When a write fails, grpc.aio replaces the call's status by "Internal error from Core", even if
    the server's status has just arrived. So each write runs in a task, which is cancelled as soon
    as the call has a status, before it can see its failure. If the write fails first, the server's
    status replaces the internal error, and awaiting the call waits for that.
    """

    def __init__(self, call: Any) -> None:
        self._call = call
        self._sending: asyncio.Task[None] | None = None
        call.add_done_callback(self._cancel)

    async def write(self, raw: bytes) -> bool:
        """Send one message. Returns False if the call has ended; its result then tells why."""
        return await self._send(self._call.write, raw)

    async def close(self) -> None:
        """Tell the server that no more messages follow, unless the call has ended."""
        await self._send(self._call.done_writing)

    async def _send(self, operation: Callable[..., Any], *arguments: bytes) -> bool:
        if self._call.done():
            return False
        self._sending = asyncio.create_task(operation(*arguments))  # noqa: TID251 - awaited here
        try:
            await self._sending
        except (grpc.aio.AioRpcError, grpc.aio.InternalError, asyncio.InvalidStateError):
            return False
        except asyncio.CancelledError:
            if being_cancelled():
                raise
            return False
        finally:
            self._sending = None
        return True

    def _cancel(self, call: object) -> None:
        if self._sending is not None:
            self._sending.cancel()


class _GrpcErrors:
    """Converts errors of the gRPC library, raised in its `with` block, into ours."""

    def __init__(self, connection: _Connection) -> None:
        self._connection = connection

    def __enter__(self) -> None:
        return None

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        if isinstance(error, grpc.aio.AioRpcError):
            meant = error_of(error)
            if isinstance(meant, Unavailable) and not self._connection.usable:
                meant = self._connection.describe_loss()
            raise meant from error
        if isinstance(error, grpc.aio.UsageError | asyncio.InvalidStateError):
            raise Disconnected(CLOSING) from error
        if isinstance(error, asyncio.CancelledError) and not being_cancelled():
            # Another task has called `close()`: that cancelled the call, not this task.
            raise ClosedLocally(CLOSING) from error


def error_of(failure: grpc.aio.AioRpcError) -> SwarmError:
    """Convert gRPC's exception to the error that the server has sent."""
    code, text = failure.code().value[0], failure.details() or ""
    if code == Code.DEADLINE_EXCEEDED and text.startswith(("Deadline Exceeded", "Stream removed")):
        text = "context deadline exceeded"  # as Go says it
    return error_for(code, text)


async def _finished(call: Any) -> None:
    """Wait for the end of a call; raise its error, if it failed."""
    code = await call.code()
    if code is not grpc.StatusCode.OK:
        raise error_for(code.value[0], await call.details() or "")
