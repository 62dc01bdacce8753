"""Limits how many clients are connected to a REST listener, and how often strangers connect.

At the limit, a connection without a request is closed for the new one: the oldest of the address
that has the most. So idle connections can neither lock clients out nor use up the open files.
"""

from __future__ import annotations

import asyncio
import logging
import os
import socket
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack, suppress
from typing import Any, cast

from swarmd.base.aio import Tasks
from swarmd.base.logs import Sparing
from swarmd.base.newcomers import HANDSHAKE_SECONDS, Newcomers
from swarmd.base.places import Places, network_of
from swarmd.base.slowqueue import SlowQueue
from swarmd.http.hijack import Handler
from swarmd.http.tls import TLSLayer

# At most one line a minute, even if a client takes all connections on purpose.
log = logging.getLogger("http.guests")
log.addFilter(Sparing())


def limited(
    factory: Callable[[], asyncio.Protocol], clients_max: int, per_address_max: int
) -> Callable[[], asyncio.Protocol]:
    """Return a factory of protocols, like `factory`, that limits the number of connections.

    At most `clients_max` are open in all, and `per_address_max` from one address. For a further
    connection, another one is closed.
    """
    places = Places[Guest](clients_max, per_address_max, lambda guest: guest.is_idle)
    return lambda: Guest(places, factory())


async def listen_mutual(
    stack: AsyncExitStack,
    factory: Callable[[], asyncio.Protocol],
    clients_max: int,
    per_address_max: int,
    **where: Any,
) -> asyncio.Server:
    """Listen with the limits of `limited` until `stack` is closed. Raises `OSError`.

    The TLS of `factory` must require certificates. New connections wait if their address opens
    many that show none, as at the manager port (decision 0065). `where` is for `create_server`.
    """
    places = Places[Guest](clients_max, per_address_max, lambda guest: guest.is_idle)
    delays: _Delays = _Delays(lambda: Guest(places, factory(), delays))
    listener = await asyncio.get_running_loop().create_server(delays.factory, **where)
    stack.callback(listener.close)
    await stack.enter_async_context(delays.tasks)
    delays.sockets = listener.sockets
    stack.callback(delays.close)
    return listener


class _Delays:
    """Counts the handshakes of one listener, and delays the addresses that fail too many."""

    def __init__(self, factory: Callable[[], asyncio.Protocol]) -> None:
        self.factory = factory
        self.tasks = Tasks()
        self.sockets: Sequence[socket.socket] = ()
        self._newcomers = Newcomers()
        self._queues: dict[int, SlowQueue] = {}  # by the descriptor of the listening socket

    def close(self) -> None:
        """Close the connections that wait."""
        self.sockets = ()
        while self._queues:
            self._queues.popitem()[1].close()

    def note(self, layer: TLSLayer, ip: str) -> None:
        """Count a new connection from `ip`, and later the result of its handshake."""

        def shaken(_: object) -> None:
            if not layer.shaken:
                for _ in range(int(layer.handshake_seconds / HANDSHAKE_SECONDS)):
                    if not self._count(ip):
                        for queue in self._queues.values():
                            queue.charge(1)
            elif self._newcomers.proved(network_of(ip), asyncio.get_running_loop().time()):
                self._sort()

        self._count(ip)
        layer.ready.add_done_callback(shaken)

    def _count(self, ip: str) -> bool:
        """Count one connection from `ip`. Returns False if it has opened too many."""
        address = network_of(ip)
        changed = self._newcomers.connected(address, asyncio.get_running_loop().time())
        is_delayed = address in self._newcomers.delayed
        if changed or (is_delayed and not self._queues):  # or no file could be opened last time
            self._sort()
        if changed and is_delayed:
            log.warning("new connections from %s wait: too many without a certificate", ip)
        return not is_delayed

    def _sort(self) -> None:
        for sock in self.sockets:
            try:
                if (fd := sock.fileno()) not in self._queues:
                    self._queues[fd] = SlowQueue(socket.socket(fileno=os.dup(fd)), self._connect)
                self._queues[fd].sort(self._newcomers.delayed)
            except OSError as error:
                log.debug("connections cannot be delayed: %s", error)

    def _connect(self, sock: socket.socket) -> None:
        async def connect() -> None:
            with suppress(OSError):  # the client has closed it
                await asyncio.get_running_loop().connect_accepted_socket(self.factory, sock)

        self.tasks.spawn(connect(), "delayed-connection")


class Guest(asyncio.Protocol):
    """A client connection that counts towards the limit; the protocol `inner` serves it."""

    def __init__(
        self, places: Places[Guest], inner: asyncio.Protocol, delays: _Delays | None = None
    ) -> None:
        self._places = places
        self._inner = inner
        self._delays = delays
        self._transport: asyncio.Transport | None = None

    @property
    def is_idle(self) -> bool:
        """True while no request is being answered."""
        return not self._handler.busy

    @property
    def has_asked(self) -> bool:
        """True once a request has arrived."""
        return self._handler.asked

    @property
    def _handler(self) -> Handler:
        inner = self._inner.app if isinstance(self._inner, TLSLayer) else self._inner
        return cast(Handler, inner)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Count the connection, and close another one at the limit (called by the event loop)."""
        self._transport = cast(asyncio.Transport, transport)
        peer = transport.get_extra_info("peername")
        address = network_of(str(peer[0])) if isinstance(peer, tuple) and peer else ""
        dropped = self._places.enter(self, address)
        if dropped is not None:
            log.warning("%d connections are open: the oldest is closed", len(self._places))
            dropped.drop()
        if self._delays is not None and address and isinstance(self._inner, TLSLayer):
            self._delays.note(self._inner, peer[0])
        self._inner.connection_made(transport)

    def drop(self) -> None:
        """Close the connection immediately, to make room for a new client at the limit."""
        if self._transport is not None:
            self._transport.abort()

    def connection_lost(self, exc: Exception | None) -> None:
        """Stop counting the connection (called by the event loop)."""
        self._places.leave(self)
        self._inner.connection_lost(exc)

    def data_received(self, data: bytes) -> None:
        """Pass the data on to `inner`, the protocol that serves the client."""
        self._inner.data_received(data)

    def eof_received(self) -> bool | None:
        """Tell `inner`, the protocol that serves the client, that the input has ended."""
        return self._inner.eof_received()

    def pause_writing(self) -> None:
        """Tell `inner`, the protocol that serves the client, to stop writing."""
        self._inner.pause_writing()

    def resume_writing(self) -> None:
        """Tell `inner`, the protocol that serves the client, that it can write again."""
        self._inner.resume_writing()
