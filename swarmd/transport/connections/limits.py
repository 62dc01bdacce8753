"""A limited set of connections. When it is full, an old connection is dropped for a new one.

If a full set refused new connections, one peer could fill it and lock all others out. So a full set
names one connection to drop, from the peer that has the most. `Quota` is for what must not
be dropped: it refuses, and keeps a reserve for peers that hold little.
"""

from __future__ import annotations

import asyncio
import socket
from collections import Counter
from collections.abc import Callable, Iterator
from functools import lru_cache
from ipaddress import IPv6Address, ip_address
from typing import Generic, TypeVar

T = TypeVar("T")

_SO_PEERNAME = 28


class ConnectionLimiter(Generic[T]):
    """A limited set of open connections. Each belongs to a peer: an IP address or a node id."""

    def __init__(
        self, total_max: int, per_peer_max: int, is_idle: Callable[[T], bool] = lambda _: True
    ) -> None:
        """Allow `total_max` connections in all, and `per_peer_max` of each peer.

        `is_idle` tells whether a connection can be dropped without harm.
        """
        self._total_max = total_max
        self._per_peer_max = per_peer_max
        self._is_idle = is_idle
        self._peers: dict[str, dict[T, None]] = {}
        self._peer_of: dict[T, str] = {}

    def __len__(self) -> int:
        return len(self._peer_of)

    def __iter__(self) -> Iterator[T]:
        return iter(self._peer_of)

    def enter(self, connection: T, peer: str) -> T | None:
        """Add a connection of `peer`.

        If the set was full, returns the connection that the caller must close. That is `connection`
        itself if each peer has only one, and none of these is idle.
        """
        dropped = self._to_drop(connection, peer)
        if dropped is not None:
            self.leave(dropped)
        if dropped is not connection:
            self._peers.setdefault(peer, {})[connection] = None
            self._peer_of[connection] = peer
        return dropped

    def leave(self, connection: T) -> None:
        """Remove `connection` from the set, if it is there."""
        peer = self._peer_of.pop(connection, None)
        if peer is not None:
            theirs = self._peers[peer]
            del theirs[connection]
            if not theirs:
                del self._peers[peer]

    def _to_drop(self, connection: T, peer: str) -> T | None:
        theirs = self._peers.get(peer, {})
        if len(theirs) < self._per_peer_max:
            if len(self._peer_of) < self._total_max:
                return None
            theirs = max(self._peers.values(), key=len)
            if len(theirs) == 1:
                return next(filter(self._is_idle, self._peer_of), connection)
        return next(filter(self._is_idle, theirs), next(iter(theirs)))


class Quota:
    """Counts what peers hold at the same time, within a limit for each and one for all."""

    def __init__(self, each_max: int, all_max: int, on_refusal: Callable[[], None]) -> None:
        self._each_max, self._all_max = each_max, all_max
        self._on_refusal = on_refusal
        self._held = Counter[str]()
        self._total = 0  # the sum of `_held`

    def acquire(self, key: str) -> bool:
        """Count one more for `key`, or call `on_refusal` and return False."""
        # The last quarter is kept for peers that hold little, so a few cannot take it all.
        total, held = self._total, self._held[key]
        crowded = total >= self._all_max * 3 // 4 and held >= self._each_max // 10
        if held >= self._each_max or total >= self._all_max or crowded:
            self._on_refusal()
            return False
        self._held[key] += 1
        self._total += 1
        return True

    def release(self, key: str) -> None:
        """Give back what `acquire` has granted."""
        self._total -= 1
        self._held[key] -= 1
        if not self._held[key]:
            del self._held[key]


@lru_cache(maxsize=1024)
def network_of(address: str) -> str:
    """Return the network whose connections count as one peer's: an IPv4 address or an IPv6 /64.

    One customer of an internet provider usually has a whole /64.
    """
    try:
        parsed = ip_address(address.partition("%")[0])
    except ValueError:
        return address
    if isinstance(parsed, IPv6Address):
        if parsed.ipv4_mapped is not None:
            return str(parsed.ipv4_mapped)
        return str(int(parsed) >> 64)
    return address


def peer_of(transport: asyncio.BaseTransport) -> tuple[str, int] | None:
    """Return IP address and port of a connection's peer; None for a unix socket.

    The usual call fails once the peer has reset the connection. Its data can still be read, so a
    client could make us work for it without being counted.
    """
    peer = transport.get_extra_info("peername")
    if isinstance(peer, tuple):
        return peer[0], peer[1]
    sock = transport.get_extra_info("socket")
    if sock is None or sock.family not in (socket.AF_INET, socket.AF_INET6):
        return None
    is_ipv4 = sock.family == socket.AF_INET
    try:
        raw = sock.getsockopt(socket.SOL_SOCKET, _SO_PEERNAME, 16 if is_ipv4 else 28)
    except OSError:
        return None
    ip = socket.inet_ntop(sock.family, raw[4:8] if is_ipv4 else raw[8:24])
    return ip, int.from_bytes(raw[2:4])
