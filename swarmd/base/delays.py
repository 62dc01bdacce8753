"""Lets new connections wait if their address opens too many that show no certificate.

`newcomers` decides which addresses these are, and `slowqueue` lets them wait.
See docs/decisions/0065-connections-sorted-by-the-kernel.md.
"""

from __future__ import annotations

import asyncio
import logging
import os
import socket
from collections.abc import Callable, Collection, Coroutine, Iterable
from contextlib import suppress
from typing import Any

from swarmd.base.newcomers import Newcomers
from swarmd.base.places import network_of
from swarmd.base.ratelimit import LogThrottle
from swarmd.base.slowqueue import SlowQueue

log = logging.getLogger(__name__)
log.addFilter(LogThrottle())

# Processor time of a failed handshake that counts as one connection. A usual one takes half of it;
# with chosen certificates it takes four times as much.
HANDSHAKE_CPU_SECONDS = 0.003
# Seconds until a queue that could not be opened is tried again.
RETRY_SECONDS = 4.0


class Delays:
    """Counts the connections to some listening sockets, and delays addresses with too many."""

    def __init__(
        self,
        sockets: Callable[[], Iterable[socket.socket]],
        protocol: Callable[[], asyncio.BaseProtocol],
        spawn: Callable[[Coroutine[Any, Any, None], str], object],
    ) -> None:
        """`sockets` returns those that listen now; `protocol` serves a connection that waited."""
        self._sockets = sockets
        self._protocol = protocol
        self._spawn = spawn
        self._newcomers = Newcomers()
        self._queues: dict[int, SlowQueue] = {}  # by the descriptor of the listening socket
        self._retry: asyncio.TimerHandle | None = None

    @property
    def addresses(self) -> Collection[str]:
        """The addresses whose connections wait, as `network_of` names them. It stays up to date."""
        return self._newcomers.delayed

    def count(self, ip: str) -> bool:
        """Count a connection from `ip`, or work that costs as much. False if that is too much.

        `ip` is empty if the kernel does not tell it.
        """
        if not ip:
            return True
        address = network_of(ip)
        if self._newcomers.connected(address, asyncio.get_running_loop().time()):
            self.apply()
            if address in self.addresses:
                log.info("new connections from %s wait: too many without a certificate", ip)
        return address not in self.addresses

    def charge(self, ip: str, cpu_seconds: float) -> None:
        """Count a failed handshake as further connections, if it has cost as much as they would."""
        for _ in range(int(cpu_seconds / HANDSHAKE_CPU_SECONDS)):
            if not self.count(ip):
                for queue in self._queues.values():
                    queue.charge(1)

    def proved(self, ip: str) -> None:
        """Note that a client at `ip` has shown a valid certificate. Its address need not wait."""
        if self._newcomers.proved(network_of(ip), asyncio.get_running_loop().time()):
            self.apply()

    def apply(self) -> None:
        """Tell the kernel who has to wait. Call this after a socket has begun to listen."""
        self._stop_retry()
        for sock in self._sockets():
            fd = sock.fileno()
            try:
                if self.addresses and fd not in self._queues:
                    # Another handle, because event loops do not let their own be changed.
                    self._queues[fd] = SlowQueue(socket.socket(fileno=os.dup(fd)), self._connect)
                if fd in self._queues:
                    self._queues[fd].sort(self.addresses)
            except OSError as error:
                log.debug("connections cannot be delayed: %s", error)
                self._stop_retry()
                self._retry = asyncio.get_running_loop().call_later(RETRY_SECONDS, self.apply)

    def suspend(self) -> None:
        """Close the queues until `apply`. Call this before a socket stops listening.

        They would keep its port occupied.
        """
        self._stop_retry()
        while self._queues:
            self._queues.popitem()[1].close()

    def _stop_retry(self) -> None:
        if self._retry is not None:
            self._retry.cancel()
            self._retry = None

    def _connect(self, sock: socket.socket) -> None:
        async def connect() -> None:
            with suppress(OSError):  # the client has closed it
                await asyncio.get_running_loop().connect_accepted_socket(self._protocol, sock)

        self._spawn(connect(), "delayed-connection")
