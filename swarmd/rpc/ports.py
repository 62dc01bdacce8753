"""The listening sockets of a manager. They can be opened and closed while it runs.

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
from collections.abc import Callable, Coroutine, Sequence
from typing import Any

from msgspec import Struct

from swarmd.base.delays import Delays
from swarmd.base.tlslink import keep_alive
from swarmd.rpc import address

log = logging.getLogger(__name__)

BACKLOG = 1024
_WILDCARDS = ("", "0.0.0.0", "::")


class _Spot(Struct, frozen=True):
    """An address "ip:port" as it was requested, and as it was opened (with a real port for 0)."""

    text: str
    bound: str


class _Port(Struct, eq=False):
    """A listening socket.

    `covered`: if it is a wildcard, the addresses whose own sockets it replaced. `Ports.quit` opens
    them again.
    """

    text: str
    server: asyncio.Server
    covered: tuple[_Spot, ...] = ()

    @property
    def bound(self) -> str:
        """The "ip:port" that is bound: the IP as requested, the port as assigned."""
        return address.join(address.split(self.text)[0], self.number)

    @property
    def number(self) -> int:
        """The port number that is bound."""
        number: int = self.server.sockets[0].getsockname()[1]
        return number


class Ports:
    """Listens on addresses, and creates a protocol object for each connection.

    Do not open or close ports concurrently.
    """

    def __init__(
        self,
        protocol: Callable[[], asyncio.BaseProtocol],
        spawn: Callable[[Coroutine[Any, Any, None], str], object],
    ) -> None:
        self._protocol = protocol
        self._open: list[_Port] = []
        self.delays = Delays(lambda: [one.server.sockets[0] for one in self._open], protocol, spawn)
        """Must be told of all connections, to delay the addresses that open too many."""

    @property
    def addresses(self) -> list[str]:
        """The "ip:port" of each open port, in the order they were opened."""
        return [port.bound for port in self._open]

    async def open(self, text: str) -> None:
        """Listen on "ip:port". Raises `OSError`; then nothing has changed.

        If `text` is a wildcard, its socket replaces those that listen on single addresses of the
        port. Their connections stay.
        """
        try:
            sock = _listening(text)
        except OSError as error:
            below = self._below(text)
            if error.errno != errno.EADDRINUSE or not below:
                raise
            await self._replace(below, [_Spot(text, text)])
        else:
            server = await asyncio.get_running_loop().create_server(
                self._protocol, sock=sock, backlog=BACKLOG
            )
            self._open.append(_Port(text, server))
            self.delays.apply()

    def serves(self, text: str) -> bool:
        """True if connections to "ip:port" are accepted already, perhaps by a wildcard."""
        _, number = address.split(text)
        return any(
            port.bound == text or (port.number == number and _is_wildcard(port.text))
            for port in self._open
        )

    async def quit(self, text: str) -> None:
        """Close the port that was opened as `text`. Connections stay.

        If it is a wildcard that has replaced sockets of single addresses, these are opened again.
        If that fails, the port stays open.
        """
        for port in [one for one in self._open if one.text == text]:
            if not port.covered:
                self.delays.suspend()
                self._open.remove(port)
                port.server.close()
                self.delays.apply()
                continue
            try:
                await self._replace([port], port.covered)
            except OSError as error:
                log.error("%s stays open: %s", text, error)

    def close(self) -> None:
        """Stop listening; connections stay."""
        self.delays.suspend()
        for port in self._open:
            port.server.close()
        self._open.clear()

    def _below(self, text: str) -> list[_Port]:
        """Return the open ports that a wildcard `text` must replace; none for a single address."""
        if not _is_wildcard(text):
            return []
        _, number = address.split(text)
        return [port for port in self._open if port.number == number]

    async def _replace(self, old: list[_Port], new: Sequence[_Spot]) -> None:
        covered = tuple(_Spot(port.text, port.bound) for port in old)
        try:
            sockets = self._listen_instead(old, [spot.bound for spot in new])
        except OSError:
            self.delays.apply()
            raise
        loop = asyncio.get_running_loop()
        opened = []
        for spot, sock in zip(new, sockets, strict=True):
            # With `start_serving=False` this does not wait for anything.
            server = await loop.create_server(
                self._protocol, sock=sock, backlog=BACKLOG, start_serving=False
            )
            opened.append(_Port(spot.text, server, covered if len(new) == 1 else ()))
        self._open += opened
        for port in opened:
            await port.server.start_serving()
        self.delays.apply()

    def _listen_instead(self, old: list[_Port], new: list[str]) -> list[socket.socket]:
        """Listen on the addresses `new` instead of the ports `old`. Returns the new sockets.

        If this raises `OSError`, the ports `old` are still open.
        """
        opened = []
        with contextlib.ExitStack() as handles, contextlib.ExitStack() as undo:
            self.delays.suspend()
            for sock in [one for port in old for one in port.server.sockets]:
                held = handles.enter_context(_another(sock))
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


def _another(sock: socket.socket) -> socket.socket:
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


def _is_wildcard(name: str) -> bool:
    return address.split(name)[0] in _WILDCARDS


def _listening(name: str) -> socket.socket:
    host, number = address.split(name)
    both = host in _WILDCARDS and socket.has_dualstack_ipv6()
    host = "::" if both else host
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    sock = socket.create_server((host, number), family=family, dualstack_ipv6=both, backlog=BACKLOG)
    keep_alive(sock)
    return sock
