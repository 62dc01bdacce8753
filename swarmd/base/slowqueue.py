"""A second queue for new connections, for addresses that connect too often.

Even a connection that is refused immediately costs processor time, so a client that connects all
the time must be stopped before. A limit for all clients would lock out the others. So the kernel
sorts new connections: those of the given addresses wait in the queue of another listening socket
for the same port. Some are taken from there every `WAIT_SECONDS`, and what its clients have closed
meanwhile costs almost nothing. When it is full, the kernel ignores further connections, and honest
clients repeat theirs after a second.

The kernel's means for this are SO_REUSEPORT and a filter program (classic BPF). They need no
privileges. Where they are missing, connections do not wait.
"""

from __future__ import annotations

import array
import asyncio
import ipaddress
import logging
import socket
import struct
from collections.abc import Callable, Collection, Iterator

from swarmd.base.ratelimit import LogThrottle
from swarmd.base.tlslink import keep_alive

log = logging.getLogger(__name__)
log.addFilter(LogThrottle())

# Seconds between two times at which connections are taken. Stock nodes and ours give up after 5 s.
WAIT_SECONDS = 4.0
# Connections that are served each time; the others are closed.
ROUND_MAX = 5
# Maximum connections that are not served because earlier ones were expensive.
DEBT_MAX = 5 * ROUND_MAX
# Connections that can wait, and the most that are looked at each time, closed ones included. Nodes
# give up before their turn would come in a longer queue.
BACKLOG = 128

_ATTACH_FILTER = 51  # SO_ATTACH_REUSEPORT_CBPF
_TCP_ESTABLISHED = 1

# Instructions of the filter: what they do, and where the sender's address is in an IP packet.
_LOAD_BYTE, _LOAD_WORD, _AND, _IF_EQUAL, _JUMP, _RETURN = 0x30, 0x20, 0x54, 0x15, 0x05, 0x06
_STEP = struct.Struct("HBBI")
_PACKET = 0xFFF00000
_FROM_IPV4, _FROM_IPV6 = _PACKET + 12, _PACKET + 8
# Results of the filter: the place of the chosen socket in the order in which they began to listen.
_USUAL, _SLOW = 0, 1


class SlowQueue:
    """A second queue for new connections to a listening socket, emptied every few seconds."""

    def __init__(self, usual: socket.socket, connect: Callable[[socket.socket], None]) -> None:
        """Open a second queue for the port of the listening socket `usual`. Raises `OSError`.

        `close` also closes `usual`. `connect` is called with each connection that has waited.
        """
        self._usual = usual
        self._connect = connect
        self._round_max = BACKLOG
        self._debt = 0
        self._timer: asyncio.TimerHandle | None = None
        try:
            self._slow = socket.socket(usual.family, usual.type)
        except OSError:
            usual.close()
            raise
        try:
            self._open()
        except OSError:
            self.close()
            raise
        # A few connections may have come before the first filter.
        self._empty()

    def _open(self) -> None:
        if self._usual.family == socket.AF_INET6:
            only = self._usual.getsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY)
            self._slow.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, only)
        self._slow.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        for one in (self._usual, self._slow):
            one.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        keep_alive(self._slow)
        self._slow.setblocking(False)
        self._slow.bind(self._usual.getsockname())
        self._slow.listen(BACKLOG)
        self.sort(())

    def sort(self, networks: Collection[str]) -> None:
        """Let new connections wait in this queue if they come from `networks` (see `network_of`).

        Connections from all other networks do not wait. Without `networks`, all that still
        wait will be served: they were many nodes behind one address.
        """
        self._round_max = ROUND_MAX if networks else BACKLOG
        if not networks:
            self._debt = 0
        program = array.array("B", b"".join(_program(networks)))
        address, size = program.buffer_info()
        told = struct.pack("HP", size // _STEP.size, address)
        self._usual.setsockopt(socket.SOL_SOCKET, _ATTACH_FILTER, told)

    def charge(self, connections: int) -> None:
        """Serve so many connections less, because an earlier one has cost as much as they would."""
        self._debt = min(self._debt + connections, DEBT_MAX)

    def close(self) -> None:
        """End the queue. Connections that still wait in it are closed."""
        if self._timer is not None:
            self._timer.cancel()
        self._slow.close()
        self._usual.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 0)
        self._usual.close()

    def _empty(self) -> None:
        """Serve the newest of the waiting connections, and close the others.

        A client that connects all the time is back in the queue immediately. So its connections
        are older than that of a node with the same address.
        """
        self._timer = asyncio.get_running_loop().call_later(WAIT_SECONDS, self._empty)
        waiting: list[socket.socket] = []
        try:
            for _ in range(BACKLOG):
                waiting.append(self._slow.accept()[0])
        except BlockingIOError:
            pass
        except OSError as error:
            log.warning("delayed connections have to wait longer: %s", error)
        paid = min(self._debt, self._round_max)
        room, self._debt = self._round_max - paid, self._debt - paid
        for one in reversed(waiting):
            if room and _is_open(one):
                room -= 1
                self._connect(one)
            else:
                one.close()


def _is_open(sock: socket.socket) -> bool:
    """False if the client has closed its connection meanwhile."""
    return sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 1)[0] == _TCP_ESTABLISHED


def _program(networks: Collection[str]) -> Iterator[bytes]:
    """Return the instructions of a kernel filter that lets connections from `networks` wait."""
    ipv4 = [_step(_LOAD_WORD, _FROM_IPV4)]
    ipv6: list[bytes] = []
    for network in networks:
        if network.isdecimal():
            high, low = divmod(int(network), 1 << 32)
            ipv6 += [_step(_LOAD_WORD, _FROM_IPV6), _step(_IF_EQUAL, high, 0, 3)]
            ipv6 += [_step(_LOAD_WORD, _FROM_IPV6 + 4), _step(_IF_EQUAL, low, 0, 1)]
            ipv6.append(_step(_RETURN, _SLOW))
        else:
            number = int(ipaddress.IPv4Address(network))
            ipv4 += [_step(_IF_EQUAL, number, 0, 1), _step(_RETURN, _SLOW)]
    ipv4.append(_step(_RETURN, _USUAL))
    yield from (_step(_LOAD_BYTE, _PACKET), _step(_AND, 0xF0), _step(_IF_EQUAL, 0x40, 1, 0))
    yield _step(_JUMP, len(ipv4))
    yield from ipv4
    yield from ipv6
    yield _step(_RETURN, _USUAL)


def _step(code: int, value: int, if_true: int = 0, if_false: int = 0) -> bytes:
    """Return one instruction of the kernel filter.

    `if_true` and `if_false` are numbers of instructions to skip.
    """
    return _STEP.pack(code, if_true, if_false, value)
