"""TLS connections, and the interface to the objects that process their decrypted bytes.

Such an object is the `handler` of a connection: a `Relay` to gRPC, or the protocol of aiohttp.
Both sides stop reading while the other cannot write. TLS runs on memory buffers here, not in the
event loop: the loop's own TLS keeps 256 KiB per connection, cannot end one direction alone, and
gives no chance to check a connection between its handshake and its first byte.
"""

from __future__ import annotations

import abc
import asyncio
import socket
import ssl
from collections.abc import Sequence
from typing import Protocol, cast

from swarmd.transport.connections.clientchain import ChainCheck, ChainRejected
from swarmd.transport.connections.tls import RECORD_HEAD_BYTES

# Size in bytes of the pieces in which data passes TLS. It keeps the memory buffers, which never
# shrink, near the size of one TLS record.
PIECE_BYTES = 16 * 1024
# The largest TLS record with its head. OpenSSL refuses larger ones.
RECORD_BYTES_MAX = RECORD_HEAD_BYTES + PIECE_BYTES + 256
# Maximum bytes from the peer until its handshake is complete. Then the connection ends. A chain of
# certificates takes some 3 KiB, and OpenSSL would accept 100 KiB. The last piece may hold
# other data behind the handshake.
HANDSHAKE_BYTES_MAX = PIECE_BYTES + 8 * 1024
LINGER_SECONDS = 5.0
# Maximum bytes of OpenSSL's own responses, as to a peer that asks for new keys, which wait for that
# peer to read them. At the limit the connection is closed.
UNREAD_BYTES_MAX = 1 << 20
# Seconds until the kernel probes an idle peer, and between two probes; Go's defaults. A dead peer
# is noticed within minutes, without gRPC pings.
_KEEPALIVE_SECONDS = 15
# Seconds after which a connection ends if the peer acknowledges nothing. Without this the kernel
# tries for a quarter of an hour, even if the host is gone or our own address has changed, and calls
# would wait on such a connection.
UNACKNOWLEDGED_SECONDS = 20


class TlsHandler(Protocol):
    """Processes the data that a connection receives, and produces the data that it sends."""

    def send(self, data: bytes) -> None:
        """Take `data` that the connection has received.

        If the handler is a connection itself, it sends the data on.
        """
        ...

    def hold(self) -> None:
        """Produce no more data for now, because the connection's peer reads slowly."""
        ...

    def release(self) -> None:
        """Produce data again, because the connection can send it."""
        ...

    def finish(self) -> None:
        """Clean up, because the connection has ended.

        If the handler is a connection itself, it writes what is left, and closes.
        """
        ...


def keep_alive(sock: socket.socket, unacknowledged_seconds: int = 0) -> None:
    """Let the kernel probe an idle TCP peer, as Go does on all its connections.

    A listening socket passes this on to the connections that it accepts. `unacknowledged_seconds`:
    end the connection if the peer acknowledges nothing for this time (0: the kernel's default).
    """
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, _KEEPALIVE_SECONDS)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, _KEEPALIVE_SECONDS)
    if unacknowledged_seconds:
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, unacknowledged_seconds * 1000)


class TransportConnection(asyncio.Protocol):
    """A connection whose data is processed by another object, its `handler`.

    The common part of `TlsConnection` and of `Relay`: flow control and closing.
    """

    __slots__ = ("_linger", "_transport", "handler")

    def __init__(self) -> None:
        self._transport: asyncio.Transport | None = None
        self._linger: asyncio.TimerHandle | None = None
        self.handler: TlsHandler | None = None

    @property
    def closing(self) -> bool:
        """True once the connection is closed or closing."""
        return self._transport is None or self._transport.is_closing()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Store the transport (called by the event loop)."""
        self._transport = cast(asyncio.Transport, transport)

    def connection_lost(self, exc: Exception | None) -> None:
        """Tell `handler`, which processes the data, that the connection has ended.

        Called by the event loop.
        """
        if self._linger is not None:
            self._linger.cancel()
        self._transport = None
        handler, self.handler = self.handler, None
        if handler is not None:
            handler.finish()

    def pause_writing(self) -> None:
        """Tell `handler`, which produces the data, to pause: the peer reads slowly.

        Called by the event loop.
        """
        if self.handler is not None:
            self.handler.hold()

    def resume_writing(self) -> None:
        """Tell `handler`, which produces the data, to continue: the peer reads again.

        Called by the event loop.
        """
        if self.handler is not None:
            self.handler.release()

    def hold(self) -> None:
        """Stop reading from the socket, because `handler` cannot take more data for now."""
        if self._transport is not None and not self._transport.is_closing():
            self._transport.pause_reading()

    def release(self) -> None:
        """Read from the socket again, because `handler` can take more data."""
        if self._transport is not None and not self._transport.is_closing():
            self._transport.resume_reading()

    def finish(self) -> None:
        """Close after all data was written, but after `LINGER_SECONDS` in any case."""
        if self._transport is None or self._transport.is_closing():
            return
        self._transport.close()
        if self._transport is not None and self._linger is None:
            loop = asyncio.get_running_loop()
            self._linger = loop.call_later(LINGER_SECONDS, self.abort)

    def abort(self) -> None:
        """Close immediately; unsent bytes are lost."""
        if self._transport is not None:
            self._transport.abort()


def _pieces(data: bytes, size: int = PIECE_BYTES) -> Sequence[bytes | memoryview]:
    """Split `data` into pieces of at most `size` bytes. Usually there is only one."""
    if len(data) <= size:
        return (data,)
    view = memoryview(data)
    return [view[at : at + size] for at in range(0, len(view), size)]


class HandshakeEnded(ConnectionError):
    """The peer closed the connection before its TLS handshake was complete."""


class TlsConnection(TransportConnection, abc.ABC):
    """A TLS connection, as server or client. `handler` processes the decrypted bytes.

    Subclasses call `use` before the first data, and define what happens next. `opened` is called
    once after the handshake, when no application data was sent or read yet; `attach` then starts
    reading. `closed` is called once at the very end, with the error that caused it, if any.
    """

    __slots__ = (
        "_check",
        "_error",
        "_handshake_done",
        "_in",
        "_out",
        "_taken",
        "_timer",
        "_unread",
        "tls",
    )

    def __init__(self) -> None:
        super().__init__()
        self._in, self._out = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._check: ChainCheck | None = None  # during a handshake that asks for certificates
        self._handshake_done = False
        self._taken = 0  # bytes received during the handshake
        self._unread = 0  # bytes that OpenSSL sent by itself since the peer last read everything
        self._error: Exception | None = None
        self._timer: asyncio.TimerHandle | None = None

    @abc.abstractmethod
    def opened(self) -> None:
        """Called when the handshake has succeeded."""

    @abc.abstractmethod
    def closed(self, error: Exception | None) -> None:
        """Called when the connection has ended, with the error that caused it, if any."""

    def ended(self) -> None:
        """Called when the peer has ended its direction of the TLS session: end ours, too."""
        self.finish()

    def greeted(self) -> None:
        """Called when the peer's first TLS message was answered; the handshake continues."""

    @property
    def handshake_done(self) -> bool:
        """True once the handshake succeeded."""
        return self._handshake_done

    def use(
        self, context: ssl.SSLContext, *, server_side: bool, server_name: str | None = None
    ) -> None:
        """Set the TLS settings of this connection."""
        if server_side and context.verify_mode != ssl.CERT_NONE:
            self._check = ChainCheck(context)
        self.tls = context.wrap_bio(
            self._in, self._out, server_side=server_side, server_hostname=server_name
        )

    def limit_handshake(self, seconds: float) -> None:
        """Close the connection if its handshake is not complete after `seconds`."""
        late = TimeoutError("handshake timeout")
        self._timer = asyncio.get_running_loop().call_later(seconds, self.fail, late)

    def begin(self) -> None:
        """Start the handshake. A server need not call this: the client speaks first."""
        if not self.tls.server_side:
            self._continue_handshake()

    def attach(self, handler: TlsHandler) -> None:
        """Start to read, and pass decrypted data to `handler`.

        Data that came since the handshake is delivered first.
        """
        if self.closing:
            handler.finish()
            return
        self.handler = handler
        self.release()
        if self._in.pending:
            self._drain()

    def fail(self, error: Exception) -> None:
        """End the connection because of `error`. Only the first error counts."""
        # Without the traceback, which refers to this object.
        self._error = self._error or error.with_traceback(None)
        self._flush()
        if self._transport is not None and not self._transport.is_closing():
            # This sends a pending TLS alert, and aborts later if the peer does not read it.
            self.finish()

    def data_received(self, data: bytes) -> None:
        """Pass received data to TLS piece by piece (called by the event loop)."""
        received = _pieces(data, RECORD_BYTES_MAX)
        for number, piece in enumerate(received):
            if self._error is not None:
                return
            if self._handshake_done:
                self._drain(received[number:])
                return
            self._taken += len(piece)
            if self._taken > HANDSHAKE_BYTES_MAX:
                self.fail(ssl.SSLError(1, f"a handshake of more than {HANDSHAKE_BYTES_MAX} bytes"))
            else:
                self._continue_handshake(bytes(piece))

    def eof_received(self) -> bool:
        """Close the connection, because the peer has stopped sending (called by the event loop)."""
        return False

    def connection_lost(self, exc: Exception | None) -> None:
        """Call `closed`, because the connection has ended (called by the event loop)."""
        self._stop_timer()
        super().connection_lost(exc)
        if not self._handshake_done and self._error is None:
            self._error = exc or HandshakeEnded("connection ended during the handshake")
        self.closed(self._error)

    def send(self, data: bytes) -> None:
        """Encrypt `data`, and write it to the socket."""
        try:
            if len(data) <= PIECE_BYTES:
                self._encrypt(data)
                self._write(self._out.read())
                return
            # One write for all pieces, so that the peer's host wakes up only once.
            sealed = []
            for piece in _pieces(data):
                self._encrypt(piece)
                sealed.append(self._out.read())
            self._write(b"".join(sealed))
        except ssl.SSLError as error:
            self.fail(error)

    def _encrypt(self, data: bytes | memoryview) -> None:
        while data:
            data = data[self.tls.write(data) :]

    def finish(self) -> None:
        """End the TLS session and close the connection."""
        if self._handshake_done and not self.closing:
            try:
                self.tls.unwrap()
            except (ssl.SSLError, OSError):
                pass  # the peer's own end of session is not waited for
            self._flush()
        super().finish()

    def _continue_handshake(self, received: bytes = b"") -> None:
        try:
            self._step(received)
        except ssl.SSLWantReadError:
            if self._out.pending:
                self._flush()
                self.greeted()
            return
        except (ssl.SSLError, OSError) as error:
            if isinstance(error, ChainRejected):
                self._write(error.alert)
            self.fail(error)
            return
        self._stop_timer()
        self._handshake_done, self._check = True, None
        self._flush()
        self.opened()
        if self.handler is None:
            self.hold()

    def _step(self, received: bytes) -> None:
        """Let OpenSSL continue the handshake. Raises what `do_handshake` raises."""
        check = self._check
        if check is not None:
            check.read(received)
        self._in.write(received)
        try:
            self.tls.do_handshake()
        finally:
            if check is not None:
                check.note_step(self.tls)

    def _drain(self, received: Sequence[bytes | memoryview] = (b"",)) -> None:
        """Decrypt what was kept and `received`, for `handler`. Without a handler, keep it.

        The handler gets all of it in one call, because each call may wake another thread.
        """
        if self.handler is None:
            self._in.write(b"".join(received))
            return
        pieces: list[bytes] = []
        ended = False
        try:
            for sealed in received:
                self._in.write(sealed)
                self._decrypt_into(pieces)
        except ssl.SSLZeroReturnError:
            ended = True
        except (ssl.SSLError, OSError) as error:
            self.fail(error)
            return
        if pieces:
            self.deliver(pieces[0] if len(pieces) == 1 else b"".join(pieces))
        if self._out.pending:
            self._send_tls_output()
        if ended:
            self.ended()

    def deliver(self, data: bytes) -> None:
        """Pass decrypted bytes to `handler`. A subclass can look at them here."""
        if self.handler is not None:
            self.handler.send(data)

    def _decrypt_into(self, pieces: list[bytes]) -> None:
        """Append the data of all whole records. Raises `SSLZeroReturnError` after the last one."""
        try:
            while piece := self.tls.read(PIECE_BYTES):
                pieces.append(piece)
                if len(piece) < PIECE_BYTES and not self._in.pending:
                    return  # another read would only raise an exception
        except ssl.SSLWantReadError:
            return
        raise ssl.SSLZeroReturnError

    def _send_tls_output(self) -> None:
        """Send data that OpenSSL produced itself, such as replies to key updates.

        Ends the connection if the peer does not read them.
        """
        if self._transport is not None and not self._transport.get_write_buffer_size():
            self._unread = 0
        self._unread += self._out.pending
        self._flush()
        if self._unread > UNREAD_BYTES_MAX:
            self.fail(ssl.SSLError(1, f"{self._unread} bytes of responses are left unread"))

    def _flush(self) -> None:
        if self._out.pending:
            self._write(self._out.read())

    def _write(self, sealed: bytes) -> None:
        if self._transport is not None and not self._transport.is_closing():
            self._transport.write(sealed)

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
