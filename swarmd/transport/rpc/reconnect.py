"""The base of the client: makes a new connection when the old one has broken.

When a connection breaks, its calls fail with `Disconnected`. The next call connects and verifies
again, within its own task. No call is repeated here. The credentials never change: after a renewal,
dial again.
"""

from __future__ import annotations

import abc
import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Generic, Protocol, TypeVar

from swarmd.base.clock import Clock
from swarmd.base.errors import DeadlineExceeded
from swarmd.cluster.model.names import CA_ROLE
from swarmd.transport.rpc.peer import Disconnected
from swarmd.transport.rpc.tls import Credentials
from swarmd.transport.rpc.tunnel import unreachable

CLOSING = "grpc: the client connection is closing"
"""The error text after we have closed the connection ourselves."""


class ClientConnection(Protocol):
    """One connection of a `Reconnecting` caller, which replaces it when it breaks."""

    @property
    def usable(self) -> bool:
        """False once the connection has ended, or its server accepts no new calls."""
        ...

    @property
    def lost(self) -> bool:
        """True once the connection has ended."""
        ...

    async def close(self) -> None:
        """Close the connection; calls in progress fail with `ClosedLocally`."""
        ...


AnyConnection = TypeVar("AnyConnection", bound=ClientConnection)


class Reconnecting(abc.ABC, Generic[AnyConnection]):
    """A client that keeps a connection, and makes a new one when it has broken."""

    def __init__(
        self, addr: str, credentials: Credentials, server_name: str, timeout: float, clock: Clock
    ) -> None:
        self.addr = addr
        self.credentials = credentials
        self._server_name = server_name
        self._authority = CA_ROLE if server_name == CA_ROLE else addr
        self._timeout = timeout
        self._clock = clock
        self._connection: AnyConnection | None = None
        # Connections whose server accepts no new calls, but still answers old ones.
        self._retired: list[AnyConnection] = []
        self._closed = False
        self._retiring = False
        self._calls = 0
        # Held during a connection attempt. The attempt has a time limit and never needs this lock
        # itself.
        self._connecting = asyncio.Lock()

    @abc.abstractmethod
    async def _open(self) -> AnyConnection:
        """Connect and verify. Raises `Disconnected`. The calling method sets the time limit."""

    @property
    def connected(self) -> bool:
        """True while the connection is up."""
        return self._connection is not None and self._connection.usable

    async def connect(self) -> None:
        """Connect, unless there is a connection. Raises `Disconnected`."""
        await self._get_connection()

    async def close(self) -> None:
        """Close all connections; calls in progress fail. May be called twice."""
        self._closed = True
        connections = [*self._retired, self._connection]
        self._connection = None
        self._retired = []
        for connection in connections:
            if connection is not None:
                await connection.close()

    async def retire(self) -> None:
        """Close the connection as soon as no call is in progress; immediately if there is none."""
        self._retiring = True
        if not self._calls:
            await self.close()

    @asynccontextmanager
    async def _under_way(self) -> AsyncIterator[None]:
        """Count a call as in progress during the `with` block.

        After `retire`, the end of the last call closes the connection.
        """
        self._calls += 1
        try:
            yield
        finally:
            self._calls -= 1
            if self._retiring and not self._calls:
                await self.close()

    async def _get_connection(self, timeout: float | None = None) -> AnyConnection:
        limit = self._timeout if timeout is None else min(timeout, self._timeout)
        connection = self._connection
        if connection is not None and connection.usable:
            return connection
        try:
            async with asyncio.timeout(limit), self._connecting:
                return await self._reconnect()
        except TimeoutError as error:
            text = unreachable(self.addr, "i/o timeout")
            if timeout is not None and timeout < self._timeout:
                raise DeadlineExceeded(text) from error
            raise Disconnected(text) from error

    async def _reconnect(self) -> AnyConnection:
        if self._connection is not None:
            if self._connection.usable:
                return self._connection
            self._retired.append(self._connection)
            self._connection = None
        await self._sweep()
        self._check_open()
        connection = await self._open()
        if self._closed:
            await connection.close()
            self._check_open()
        self._connection = connection
        return connection

    async def _sweep(self) -> None:
        """Close those replaced connections whose last calls have ended."""
        gone = [connection for connection in self._retired if connection.lost]
        self._retired = [connection for connection in self._retired if not connection.lost]
        for connection in gone:
            await connection.close()

    def _check_open(self) -> None:
        if self._closed:
            raise Disconnected(CLOSING)
