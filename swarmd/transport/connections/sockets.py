"""The listening sockets of a server. They can be opened and closed while it runs.

The kernel allows no socket for all addresses of a port (a wildcard) while another one listens on a
single address of that port, not even in the same process. So a new wildcard replaces the sockets of
single addresses, and when it is closed they replace it again. No other task runs in between. The
old sockets stay bound until the new ones listen; if that fails, they listen again.

A wildcard of either family is one socket for IPv4 and IPv6, as in Go programs.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import logging
import os
import socket
import struct
from collections.abc import Callable, Sequence
from typing import TypeAlias

from msgspec import Struct

from swarmd.transport.connections.tlsconnection import keep_alive

log = logging.getLogger(__name__)

BACKLOG = 1024
_LAST_DATA_RECEIVED = struct.Struct("52xI")  # `tcpi_last_data_recv` of linux/tcp.h, in ms
_WILDCARDS = ("", "0.0.0.0", "::")


Address: TypeAlias = tuple[str, int]
"""An IP address, which may be empty, and a port number."""


class _Port(Struct, eq=False):
    """A listening socket.

    `covered`: if it is a wildcard, the addresses whose own sockets it replaced. `quit` opens
    them again.
    """

    requested: Address
    server: asyncio.Server
    covered: tuple[tuple[Address, Address], ...] = ()  # each as requested, and as it was bound

    @property
    def bound(self) -> Address:
        """The IP as requested, and the port as assigned."""
        return self.requested[0], self.number

    @property
    def number(self) -> int:
        """The port number that is bound."""
        number: int = self.server.sockets[0].getsockname()[1]
        return number


class ListeningSockets:
    """Listens on addresses, and creates a protocol object for each connection.

    Do not open or close ports concurrently.
    """

    def __init__(self, protocol: Callable[[], asyncio.BaseProtocol]) -> None:
        self._protocol = protocol
        self._open: list[_Port] = []

    @property
    def addresses(self) -> list[Address]:
        """The address of each open port, in the order they were opened."""
        return [port.bound for port in self._open]

    async def open(self, host: str, number: int) -> None:
        """Listen on an address. Raises `OSError`; then nothing has changed.

        If `host` is a wildcard, its socket replaces those that listen on single addresses of the
        port. Their connections stay.
        """
        where = host, number
        try:
            sock = _listening(where)
        except OSError as error:
            below = [port for port in self._open if port.number == number]
            if error.errno != errno.EADDRINUSE or host not in _WILDCARDS or not below:
                raise
            await self._replace(below, [(where, where)])
        else:
            server = await asyncio.get_running_loop().create_server(
                self._protocol, sock=sock, backlog=BACKLOG
            )
            self._open.append(_Port(where, server))

    def serves(self, host: str, number: int) -> bool:
        """True if connections to an address are accepted already, perhaps by a wildcard."""
        return any(
            port.number == number and port.requested[0] in (host, *_WILDCARDS)
            for port in self._open
        )

    async def quit(self, host: str, number: int) -> None:
        """Close the port that was opened with this address. Connections stay.

        If it is a wildcard that has replaced sockets of single addresses, these are opened again.
        If that fails, the port stays open.
        """
        for port in [port for port in self._open if port.requested == (host, number)]:
            if not port.covered:
                self._open.remove(port)
                port.server.close()
                continue
            try:
                await self._replace([port], port.covered)
            except OSError as error:
                log.error("%s:%d stays open: %s", host, number, error)

    def close(self) -> None:
        """Stop listening; connections stay."""
        for port in self._open:
            port.server.close()
        self._open.clear()

    async def _replace(self, old: list[_Port], new: Sequence[tuple[Address, Address]]) -> None:
        covered = tuple((port.requested, port.bound) for port in old)
        sockets = self._listen_instead(old, [bound for _, bound in new])
        loop = asyncio.get_running_loop()
        opened = []
        for (requested, _), sock in zip(new, sockets, strict=True):
            # With `start_serving=False` this does not wait for anything.
            server = await loop.create_server(
                self._protocol, sock=sock, backlog=BACKLOG, start_serving=False
            )
            opened.append(_Port(requested, server, covered if len(new) == 1 else ()))
        self._open += opened
        for port in opened:
            await port.server.start_serving()

    def _listen_instead(self, old: list[_Port], new: list[Address]) -> list[socket.socket]:
        """Listen on the addresses `new` instead of the ports `old`. Returns the new sockets.

        If this raises `OSError`, the ports `old` are still open.
        """
        opened = []
        with contextlib.ExitStack() as handles, contextlib.ExitStack() as undo:
            for sock in [sock for port in old for sock in port.server.sockets]:
                held = handles.enter_context(_duplicate(sock))
                undo.callback(held.listen, BACKLOG)
                _pause(held)
            for name in new:
                opened.append(_listening(name))
                undo.callback(opened[-1].close)  # runs before the old ones listen again
            undo.pop_all()
            for port in old:
                self._open.remove(port)
                port.server.close()
        return opened


def seconds_since_data(transport: asyncio.BaseTransport) -> float:
    """Return how long ago the kernel last received data on a TCP connection; 0.0 if unknown.

    This includes the time for which a connection has waited to be accepted.
    """
    try:
        sock = transport.get_extra_info("socket")
        info = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _LAST_DATA_RECEIVED.size)
    except OSError:
        return 0.0
    return int(_LAST_DATA_RECEIVED.unpack(info)[0]) / 1000


def _duplicate(sock: socket.socket) -> socket.socket:
    """Return a second handle of the same socket: event loops do not let their own be changed."""
    return socket.socket(fileno=os.dup(sock.fileno()))


def _pause(sock: socket.socket) -> None:
    """Stop listening on `sock`, but keep its address, so that it can listen again."""
    name = sock.getsockname()
    sock.shutdown(socket.SHUT_RD)
    try:
        sock.bind(name)  # needed if the kernel had chosen the port
    except OSError as error:
        if error.errno != errno.EINVAL:  # it is still bound
            raise


def _listening(where: Address) -> socket.socket:
    host, number = where
    both = host in _WILDCARDS and socket.has_dualstack_ipv6()
    host = "::" if both else host
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    sock = socket.create_server((host, number), family=family, dualstack_ipv6=both, backlog=BACKLOG)
    keep_alive(sock)
    return sock
