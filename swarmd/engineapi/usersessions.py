"""Keeps the users of this node's connections up to date, and ends the connections of revoked ones.

The leader's response about a user is cached for `LEASE_SECONDS`, counted from the time of the
request. A request that changes a user waits equally long before it responds. By then the change is
in effect on every manager, even a partitioned one, although most requests never ask the leader.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Collection

from msgspec import Struct

from swarmd.base.clock import Clock
from swarmd.base.errors import SwarmError
from swarmd.cluster.access.users import USERS, User
from swarmd.engineapi.control import CALL_SECONDS, ControlClient
from swarmd.transport.http.hijack import Handler
from swarmd.transport.rpc.peer import RpcClient

logger = logging.getLogger("engineapi")

LEASE_SECONDS = 1.0
REFRESH_SECONDS = LEASE_SECONDS / 2
# Maximum seconds that connections stay open without a response from a leader, which is enough for
# an election. They accept no new requests during that time.
UNCONFIRMED_SECONDS_MAX = 10.0
# Users that are looked up at the leader at a time. Each request of a revoked user needs that.
LOOKUPS_MAX = 4


class _Lease(Struct, frozen=True):
    user: User | None
    asked_at: float  # in the event loop's time


class UserSessions:
    """The open connections of users, each with the user as it was at its last request."""

    def __init__(self, control: Callable[[], RpcClient], clock: Clock) -> None:
        """`control` returns the client for calls to the leader, or raises `SwarmError`."""
        self._control = control
        self._clock = clock
        self._leases: dict[str, _Lease] = {}  # by the user's name
        self._sessions: dict[Handler, User] = {}
        self._opened = asyncio.Event()
        self._lookups = asyncio.Semaphore(LOOKUPS_MAX)

    async def lookup(self, name: str, fingerprint: str) -> User | None:
        """Return the user `name`, whose client has shown `fingerprint`; None if there is none.

        Raises `SwarmError` if the lease is over and no leader responds.
        """
        if not self._is_leased(name, fingerprint):
            async with self._lookups:
                if not self._is_leased(name, fingerprint):
                    await self._read([name], CALL_SECONDS)
        return self._leases[name].user

    def _is_leased(self, name: str, fingerprint: str) -> bool:
        lease, now = self._leases.get(name), asyncio.get_running_loop().time()
        known = lease.user if lease is not None and now < lease.asked_at + LEASE_SECONDS else None
        return known is not None and known.fingerprint == fingerprint  # it may be a new certificate

    def add(self, connection: Handler, user: User) -> None:
        """End `connection` when `user`, the result of `lookup`, changes, expires or is revoked."""
        self._sessions[connection] = user

    def discard(self, connection: object) -> None:
        """Let `connection` finish its request, whatever that does to its own user."""
        if isinstance(connection, Handler):
            self._sessions.pop(connection, None)

    async def wait_for_lease_expiry(self) -> None:
        """Wait until no manager relies on user records that it read before this call."""
        await asyncio.sleep(LEASE_SECONDS)

    async def run(self) -> None:
        """Check the users of all open connections again and again, until cancelled."""
        loop = asyncio.get_running_loop()
        while True:
            await self._opened.wait()
            await asyncio.sleep(REFRESH_SECONDS)
            self._sessions = {c: user for c, user in self._sessions.items() if c.transport}
            self._leases = {user.name: self._leases[user.name] for user in self._sessions.values()}
            if not self._leases:
                self._opened.clear()
                continue
            oldest = min(lease.asked_at for lease in self._leases.values())
            left = oldest + UNCONFIRMED_SECONDS_MAX - loop.time()
            try:
                await self._read(list(self._leases), max(left, REFRESH_SECONDS))
            except SwarmError as error:
                logger.debug("the users were not confirmed: %s", error)
            self._end_invalid(loop.time())

    async def _read(self, names: Collection[str], timeout: float) -> None:
        asked_at = asyncio.get_running_loop().time()
        stored = await ControlClient(self._control(), timeout).resources(USERS).list(*names)
        found = {USERS.key_of(resource): user for resource, user in USERS.readable(stored)}
        for name in names:
            if name not in self._leases or self._leases[name].asked_at <= asked_at:
                self._leases[name] = _Lease(found.get(name), asked_at)
        self._opened.set()

    def _end_invalid(self, loop_time: float) -> None:
        for connection, user in list(self._sessions.items()):
            lease = self._leases[user.name]
            if lease.user != user:
                reason = "was revoked or changed"
            elif self._clock.now() >= user.expires:
                reason = "has expired"
            elif loop_time >= lease.asked_at + UNCONFIRMED_SECONDS_MAX:
                reason = "cannot be confirmed by a leader"
            else:
                continue
            del self._sessions[connection]
            if connection.transport is not None:
                logger.info("user %s %s: its connection is closed", user.name, reason)
                connection.transport.abort()
