"""Connects the HTTP/2 protocol with a TLS connection: passes decrypted bytes in both directions.

Output is collected, so that it takes few writes: one for all that the same input has caused, and
one for what several tasks produce in the same loop iteration. While the transport is full, nothing
is taken from the protocol. So the data waits with its streams, and calls to `write` wait, too.
"""

from __future__ import annotations

import asyncio
from typing import Any, Generic, Protocol, TypeVar

from swarmd.rpc.http2.endpoint import Endpoint
from swarmd.rpc.http2.wire import ConnectionFault

# Flush after this many writes in one loop iteration, so that the peer, often on another processor,
# can start working earlier.
KICKS_MAX = 8

AnyEndpoint = TypeVar("AnyEndpoint", bound=Endpoint[Any])


class TlsTransport(Protocol):
    """What this module needs of a TLS connection."""

    @property
    def closing(self) -> bool:
        """True when nothing can be written any more."""
        ...

    def send(self, data: bytes) -> None:
        """Encrypt and write `data`."""
        ...

    def finish(self) -> None:
        """Close after all data has been written."""
        ...


class _Gone:
    """Replaces the TLS connection after its end, so that its memory can be freed."""

    closing = True

    def send(self, data: bytes) -> None:
        """Discard the data."""

    def finish(self) -> None:
        """Do nothing: the connection has ended already."""


GONE = _Gone()


class PlainEnd(Generic[AnyEndpoint]):
    """Runs the HTTP/2 protocol on a TLS connection, for server and client.

    Implements `swarmd.base.tlslink.Partner`, except for `finish`, which subclasses define.
    """

    __slots__ = ("_flushing", "_kicks", "_link", "_loop", "_protocol", "_receiving")

    def __init__(self, link: TlsTransport, protocol: AnyEndpoint) -> None:
        self._link = link
        self._protocol = protocol
        self._loop = asyncio.get_running_loop()
        self._receiving = False
        self._flushing = False
        self._kicks = 0

    @property
    def fault(self) -> ConnectionFault | None:
        """The protocol error of the peer, if there was one."""
        return self._protocol.fault

    def send(self, data: bytes) -> None:
        """Process decrypted bytes from the peer (called by `TlsLink`)."""
        if self._flushing and self._protocol.has_much_untaken():
            self._flush()  # or answers that we have not written yet would count as unread
        self._receiving = True
        try:
            self._protocol.receive(data, self._loop.time())
        finally:
            self._receiving = False
        self._flush()
        if self._protocol.fault is not None:
            self._link.finish()

    def hold(self) -> None:
        """Stop writing, because the transport is full (called by `TlsLink`)."""
        self._protocol.sender.held = True

    def release(self) -> None:
        """Continue writing, because the transport has room again (called by `TlsLink`)."""
        self._protocol.sender.held = False
        self._flush()

    def kick(self) -> None:
        """Write queued data at the end of this loop iteration, or sooner if there is much."""
        if self._receiving:
            return
        self._kicks += 1
        if self._kicks >= KICKS_MAX:
            self._flush()
        elif not self._flushing:
            self._flushing = True
            self._loop.call_soon(self._flush)

    def _flush(self) -> None:
        self._flushing = False
        self._kicks = 0
        while not self._link.closing and (data := self._protocol.sender.take()):
            self._link.send(data)
