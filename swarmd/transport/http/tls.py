"""TLS for HTTP, whose two directions end separately, as asyncio's own TLS does not allow.

`docker run -i` and `docker exec` finish sending (a close_notify) long before the container has
finished printing. asyncio takes the peer's close_notify for the end of both directions. Here it
only ends the input, and `write_eof` sends our own close_notify and continues to read.
"""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Callable
from typing import Any, cast

from swarmd.transport.connections.limits import network_of, peer_of
from swarmd.transport.connections.throttle import Throttle
from swarmd.transport.connections.tlsconnection import TlsConnection

HANDSHAKE_SECONDS = 20.0


class TLSLayer(TlsConnection):
    """Connects a TCP transport with a protocol that reads and writes plain bytes."""

    def __init__(
        self, context: ssl.SSLContext, app: asyncio.Protocol, server_name: str | None = None
    ) -> None:
        """`app` is the inner protocol, which reads and writes plain bytes.

        With `server_name` this is a client, otherwise a server.
        """
        super().__init__()
        self.use(context, server_side=server_name is None, server_name=server_name)
        self.app = app
        # Completed with the app's transport; a client waits for it.
        self.ready: asyncio.Future[TLSTransport] = asyncio.get_running_loop().create_future()
        self._input_ended = False
        self._output_ended = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Start the handshake (called by the event loop)."""
        super().connection_made(transport)
        self.limit_handshake(HANDSHAKE_SECONDS)
        self.begin()

    def opened(self) -> None:
        """Connect the app, because the handshake has succeeded."""
        transport = TLSTransport(self, cast(asyncio.Transport, self._transport))
        if not self.ready.done():
            self.ready.set_result(transport)
        self.app.connection_made(transport)
        self.attach(transport)

    def eof_received(self) -> bool:
        """End the input. A peer may close its direction without a close_notify."""
        if self.handshake_done:
            self.ended()
        return self.handshake_done

    def ended(self) -> None:
        """Tell the app that the input has ended. The output stays open if the app wants that."""
        if self._input_ended or self.closing:
            return
        self._input_ended = True
        if not self.app.eof_received():
            self.close()

    def connection_lost(self, exc: Exception | None) -> None:
        """Tell the app that the connection has ended (called by the event loop)."""
        super().connection_lost(exc)
        if self.handshake_done:
            self.app.connection_lost(exc)

    def closed(self, error: Exception | None) -> None:
        """Fail the future `ready`, if the connection has ended during the handshake."""
        if not self.ready.done():
            self.ready.set_exception(error or ConnectionResetError("connection lost"))
            # A server does not await this future. Without this call, asyncio would log the error.
            self.ready.exception()

    def write(self, data: bytes) -> None:
        """Encrypt and send `data` from the app."""
        if data and not self._output_ended and not self.closing:
            self.send(data)

    def end_output(self) -> None:
        """Send close_notify; the input stays open."""
        if self._output_ended or self.closing:
            return
        self._output_ended = True
        try:
            self.tls.unwrap()
        except ssl.SSLError:  # "want read": the peer has not sent its close_notify
            pass
        self._flush()

    def close(self) -> None:
        """Send the remaining data and a close_notify, then close. A slow peer may take its time."""
        self.end_output()
        if self._transport is not None:
            self._transport.close()


class TLSTransport(asyncio.Transport):
    """The transport of the app, which reads and writes decrypted data.

    Unlike asyncio's TLS transport, it can end only its output. It is also the handler of the
    `TLSLayer`, whose calls it passes on to the app.
    """

    def __init__(self, layer: TLSLayer, tcp: asyncio.Transport) -> None:
        super().__init__()
        self._layer = layer
        self._tcp = tcp

    # Called by the layer

    def send(self, data: bytes) -> None:
        """Give decrypted data to the app."""
        self._layer.app.data_received(data)

    def hold(self) -> None:
        """Tell the app to stop writing, because the socket is full."""
        self._layer.app.pause_writing()

    def release(self) -> None:
        """Tell the app that it can write again."""
        self._layer.app.resume_writing()

    def finish(self) -> None:
        """Do nothing: the layer tells the app itself why the connection has ended."""

    # Called by the app

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        """Return facts about the socket, and for a server also about TLS.

        Clients get none about TLS, because asyncio's streams do not use half-close if they find an
        SSL context.
        """
        tls = self._layer.tls
        if tls.server_side and name == "sslcontext":
            return tls.context
        if tls.server_side and name == "ssl_object":
            return tls
        if tls.server_side and name == "peercert":
            return tls.getpeercert()
        return self._tcp.get_extra_info(name, default)

    def write(self, data: bytes | bytearray | memoryview) -> None:
        """Encrypt and send `data`."""
        self._layer.write(bytes(data))

    def can_write_eof(self) -> bool:
        """Return True: the output can be ended separately."""
        return True

    def write_eof(self) -> None:
        """End the output; the input stays open."""
        self._layer.end_output()

    def close(self) -> None:
        """Close both directions after all data was sent."""
        self._layer.close()

    def abort(self) -> None:
        """Close immediately."""
        self._layer.abort()

    def is_closing(self) -> bool:
        """Whether the transport is closed or closing."""
        return self._tcp.is_closing()

    def pause_reading(self) -> None:
        """Stop delivering data."""
        self._layer.hold()

    def resume_reading(self) -> None:
        """Deliver data again."""
        self._layer.release()

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """Set the limits of the TCP transport's write buffer."""
        self._tcp.set_write_buffer_limits(high, low)

    def get_write_buffer_size(self) -> int:
        """Return the number of bytes that are not sent yet."""
        return self._tcp.get_write_buffer_size()


class _ServerLayer(TLSLayer):
    """A server's connection. The handshakes of one listener share a `Throttle`."""

    def __init__(self, context: ssl.SSLContext, app: asyncio.Protocol, throttle: Throttle) -> None:
        super().__init__(context, app)
        self._throttle = throttle
        self._pending = b""

    def data_received(self, data: bytes) -> None:
        """Process received bytes now, or when the throttle allows it (called by the event loop)."""
        if self.handshake_done:
            super().data_received(data)
            return
        ip, _ = peer_of(cast(asyncio.Transport, self._transport)) or ("", 0)
        self._pending = data
        if not self._throttle.run(network_of(ip), self._continue):
            self.hold()

    def _continue(self) -> None:
        data, self._pending = self._pending, b""
        if not self.closing:
            self.release()
            super().data_received(data)

    def closed(self, error: Exception | None) -> None:
        """Free the data that still waits."""
        self._pending = b""
        super().closed(error)


def secured(
    factory: Callable[[], asyncio.Protocol], context: ssl.SSLContext | None
) -> Callable[[], asyncio.Protocol]:
    """Return `factory` with TLS added to its connections, or unchanged if `context` is None."""
    if context is None:
        return factory
    return secured_by(factory, lambda: context)


def secured_by(
    factory: Callable[[], asyncio.Protocol], context: Callable[[], ssl.SSLContext]
) -> Callable[[], asyncio.Protocol]:
    """Return `factory` with TLS added. `context` is asked for the settings of each connection."""
    throttle = Throttle()
    return lambda: _ServerLayer(context(), factory(), throttle)


async def open_secured(
    host: str, port: int, context: ssl.SSLContext | None, limit: int
) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Do the same as `asyncio.open_connection`, with the TLS of this module. Raises `OSError`.

    Without `context` the connection has no TLS.
    """
    if context is None:
        return await asyncio.open_connection(host, port, limit=limit)
    loop = asyncio.get_running_loop()
    reader = asyncio.StreamReader(limit=limit, loop=loop)
    protocol = asyncio.StreamReaderProtocol(reader, loop=loop)
    layer = TLSLayer(context, protocol, host)
    await loop.create_connection(lambda: layer, host, port)
    try:
        transport = await layer.ready
    except BaseException:
        layer.abort()
        raise
    return reader, asyncio.StreamWriter(transport, protocol, reader, loop)
