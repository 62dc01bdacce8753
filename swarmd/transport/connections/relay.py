"""Relays a TLS connection to a library in this process, through a private unix socket."""

from __future__ import annotations

import asyncio
import os
import tempfile
from collections.abc import Callable

from swarmd.transport.connections.tlsconnection import TlsConnection, TransportConnection

# In memory, because a node whose disk is full must still reach its manager.
SOCKET_DIRECTORY = "/dev/shm"


class PrivateSocket:
    """The address of a unix socket that has no name in the file system.

    Every user of the host could connect to an abstract name. So the socket is bound in a private
    directory, which is removed at once. After that it can only be reached through this process's
    open files. The path is short, however long that of the directory was.
    """

    def __init__(self, bind: Callable[[str], object]) -> None:
        """`bind` must bind the socket to the given path. Raises `OSError`."""
        with _private_directory() as directory:
            parent = os.open(directory, os.O_PATH | os.O_CLOEXEC)
            try:
                # gRPC unlinks this path when it stops. By then the descriptor may lead to another
                # directory, so the name must be unique.
                path = f"/proc/self/fd/{parent}/{os.path.basename(directory)}"
                bind(path)
                self._handle: int | None = os.open(path, os.O_PATH | os.O_CLOEXEC)
            finally:
                os.close(parent)
        self.path = f"/proc/self/fd/{self._handle}"

    def close(self) -> None:
        """Make `path` invalid. May be called twice."""
        if self._handle is not None:
            os.close(self._handle)
            self._handle = None


def _private_directory() -> tempfile.TemporaryDirectory[str]:
    try:
        return tempfile.TemporaryDirectory(prefix="swarmd-", dir=SOCKET_DIRECTORY)
    except OSError:
        return tempfile.TemporaryDirectory(prefix="swarmd-")


class Relay(TransportConnection):
    """A plain connection that exchanges all bytes with a TLS connection. They end together."""

    __slots__ = ("_tls",)

    def __init__(self, tls: TlsConnection) -> None:
        super().__init__()
        # Do this early, because uvloop may deliver data before it calls `connection_made`.
        self.handler = self._tls = tls

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Start to read from the TLS connection (called by the event loop)."""
        super().connection_made(transport)
        self._tls.attach(self)

    def data_received(self, data: bytes) -> None:
        """Pass bytes to the TLS connection (called by the event loop)."""
        if not self._tls.closing:
            self._tls.send(data)

    def send(self, data: bytes) -> None:
        """Write decrypted bytes to the plain connection."""
        if self._transport is not None and not self._transport.is_closing():
            self._transport.write(data)
