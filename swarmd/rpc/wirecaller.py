"""Calls to a manager by the gRPC library: over a TLS connection of our own, with our own errors."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterable, AsyncIterator, Callable
from contextlib import suppress
from typing import Any

import grpc
from google.protobuf.message import Message

from swarmd.base.errors import SwarmError, Unavailable, error_for
from swarmd.rpc import methods
from swarmd.rpc.methods import Method
from swarmd.rpc.peer import ClosedHere, Disconnected, Metadata
from swarmd.rpc.reconnect import CLOSING, Reconnecting
from swarmd.rpc.streams import being_cancelled
from swarmd.rpc.tunnel import Tunnel, open_tunnel

_NEVER_MS = 2**31 - 1
# Maximum size in bytes of an answer from a manager that is not verified: a few root certificates.
_UNVERIFIED_BYTES_MAX = 1 << 20
_UNLIMITED = -1
_UP = (grpc.ChannelConnectivity.READY, grpc.ChannelConnectivity.CONNECTING)


class WireCaller(Reconnecting["_Connection"]):
    """A client for calls to a manager, by the gRPC library. Made by `client.dial`."""

    async def unary(
        self,
        method: str,
        request: Message,
        *,
        timeout: float | None = None,
        metadata: Metadata = (),
    ) -> Any:
        """Send one message and return the answer."""
        found = methods.find(method)
        async with self._under_way():
            connection = await self._get_connection(timeout)
            start = connection.callable("unary_unary", found)
            call = start(request.SerializeToString(), timeout=timeout, metadata=tuple(metadata))
            with _Translated(connection):
                return found.parse(await call)

    async def server_stream(
        self,
        method: str,
        request: Message,
        *,
        timeout: float | None = None,
        metadata: Metadata = (),
    ) -> AsyncIterator[Any]:
        """Send one message and iterate over the answers; `aclose()` cancels the call."""
        found = methods.find(method)
        async with self._under_way():
            connection = await self._get_connection(timeout)
            start = connection.callable("unary_stream", found)
            call = start(request.SerializeToString(), timeout=timeout, metadata=tuple(metadata))
            try:
                while True:
                    with _Translated(connection):
                        raw = await call.read()
                    if raw is grpc.aio.EOF:
                        break
                    yield found.parse(raw)
                with _Translated(connection):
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
        """Send all of `requests` and return the one answer.

        If the server answers early, the rest is not sent.
        """
        found = methods.find(method)
        async with self._under_way():
            connection = await self._get_connection(timeout)
            call = connection.callable("stream_unary", found)(
                timeout=timeout, metadata=tuple(metadata)
            )
            try:
                async for request in requests:
                    with _Translated(connection):
                        more = await _written(call, request.SerializeToString())
                    if not more:
                        break
                    del request  # the next one may take hours
                with _Translated(connection):
                    if not call.done():
                        await call.done_writing()
                    return found.parse(await call)
            finally:
                call.cancel()

    async def _open(self) -> _Connection:
        tunnel = await open_tunnel(self.addr, self.credentials, self._server_name, self._clock)
        verified = self.credentials.roots_pem is not None
        return _Connection(
            tunnel, self._authority, _UNLIMITED if verified else _UNVERIFIED_BYTES_MAX
        )


class _Connection:
    """A TLS connection to a manager (`Tunnel`), and the gRPC channel that uses it.

    Implements `reconnect.ClientConnection`.
    """

    def __init__(self, tunnel: Tunnel, authority: str, receive_bytes_max: int) -> None:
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
            ],
        )

    @property
    def usable(self) -> bool:
        """False once the connection has ended, or its server has sent GOAWAY.

        gRPC would then connect again, which is not possible here: a `Tunnel` is a single
        connection.
        """
        if self.tunnel.lost:
            return False
        return not self.tunnel.taken or self._channel.get_state() in _UP

    @property
    def lost(self) -> bool:
        """True once the connection has ended."""
        return self.tunnel.lost

    def callable(self, kind: str, method: Method) -> Callable[..., Any]:
        """Return gRPC's function that starts calls of `method`; messages are passed as bytes.

        `kind` is the name of a method of gRPC's channel, such as `unary_unary`.
        """
        found = self._callables.get(method.path)
        if found is None:
            found = getattr(self._channel, kind)(method.path)
            self._callables[method.path] = found
        return found

    async def close(self) -> None:
        """Cancel the calls in progress and close the connection."""
        try:
            await self._channel.close()
        finally:
            self.tunnel.close()


class _Translated:
    """Converts errors of the gRPC library, raised in its `with` block, into ours."""

    def __init__(self, connection: _Connection) -> None:
        self._connection = connection

    def __enter__(self) -> None:
        return None

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        if isinstance(error, grpc.aio.AioRpcError):
            meant = error_of(error)
            if isinstance(meant, Unavailable) and not self._connection.usable:
                reason = self._connection.tunnel.reason
                meant = Disconnected(f'connection error: desc = "{reason}"')
            raise meant from error
        if isinstance(error, grpc.aio.UsageError | asyncio.InvalidStateError):
            raise Disconnected(CLOSING) from error
        if isinstance(error, asyncio.CancelledError) and not being_cancelled():
            # Another task has called `close()`: that cancelled the call, not this task.
            raise ClosedHere(CLOSING) from error


def error_of(failure: grpc.aio.AioRpcError) -> SwarmError:
    """Convert gRPC's exception to the error that the server has sent."""
    return error_for(failure.code().value[0], failure.details() or "")


async def _finished(call: Any) -> None:
    """Wait for the end of a call; raise its error, if it failed."""
    code = await call.code()
    if code is not grpc.StatusCode.OK:
        raise error_for(code.value[0], await call.details() or "")


async def _written(call: Any, raw: bytes) -> bool:
    """Send one message of a stream. Returns False when the server accepts no more.

    The call's result then tells why.
    """
    if call.done():
        return False
    with suppress(grpc.aio.AioRpcError, asyncio.InvalidStateError):
        await call.write(raw)
        return True
    return False
