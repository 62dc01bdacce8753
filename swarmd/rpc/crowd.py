"""The connections of each group of clients on the manager port: their limits and their memory.

The groups are clients without a certificate (strangers), workers and managers. Each has its own
limits, so that none can take the place of another. A certificate's role decides on the group,
unless its node was demoted or removed since. Permissions are checked for each call.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol, TypeAlias

from msgspec import Struct

from swarmd.base.places import Places
from swarmd.rpc.http2.budget import Budget
from swarmd.rpc.http2.connection import Allowance
from swarmd.rpc.http2.line import ServerConnection

RoleNow: TypeAlias = Callable[[str, str], str]
"""Takes the node id and role of a certificate; returns the role whose limits apply, "" for none."""

# Seconds until a connection of a node that was demoted or removed is closed. Until then its calls
# can get their refusals, and new ones have the lower limits.
REGROUP_SECONDS = 1.0

# Frames of one connection without a certificate. A joining node needs fewer. Each time a client
# exceeds this number, it counts as one more connection.
connection_work = 60

STRANGER_ALLOWANCE = Allowance(
    # A joining node makes one call at a time, with a few kilobytes. With these limits all strangers
    # together cannot fill more than 32 MiB with answers that they do not read.
    streams_max=5,
    window_bytes=64 << 10,
    untaken_bytes_max=8 << 10,
    message_bytes_max=128 << 10,
    unread_bytes_max=256 << 10,
    metadata_bytes_max=2 << 10,
    counts_whole_calls=True,
    request_seconds=10.0,
    idle_seconds=30.0,
)
WORKER_ALLOWANCE = Allowance(
    # A worker opens one stream for each log that it sends. Its largest message is the description
    # of the node: 256 KiB at most.
    streams_max=250,
    resets_max=2000,
    message_bytes_max=512 << 10,
    unread_bytes_max=4 << 20,
    metadata_bytes_max=2 << 10,
    handled_bytes_free=16 << 10,
    request_seconds=30.0,
    idle_seconds=300.0,
)
MANAGER_ALLOWANCE = Allowance(
    # A follower forwards the calls of all nodes connected to it. There is no idle limit: followers
    # do not talk to each other until the leader is lost, but then need their connections
    # immediately.
    streams_max=100_000,
    window_bytes=1 << 20,
    resets_max=200_000,
    useless_max=20_000,
)


class CrowdMember(Protocol):
    """A connection on the manager port, which counts towards a limit.

    It may be closed when the limit is reached.
    """

    line: ServerConnection | None

    def drop(self, why: str) -> None:
        """Close the connection immediately because of a limit, which `why` names."""
        ...


class Crowd(Struct, eq=False):
    """All connections of one group of clients: without a certificate, workers, or managers."""

    allowance: Allowance
    """The limits for each connection."""
    places: Places[CrowdMember]
    unread_bytes_max: int
    """Bytes of unread requests that all of them may keep in memory together. When they exceed it,
    the connection that keeps most is closed."""
    unread_bytes: int = 0

    def keep(self, size: int) -> None:
        """Count request bytes that were stored or, when `size` is negative, freed.

        Above `unread_bytes_max`, the connection that stores most is closed.
        """
        self.unread_bytes += size
        if size > 0 and self.unread_bytes > self.unread_bytes_max:
            largest = max(self.places, key=_kept, default=None)
            if largest is not None:
                largest.drop("too many bytes of unfinished requests")


class StrangerWork(Budget):
    """Limits the frames of one connection without a certificate.

    Each time it has used up `connection_work` frames, it counts as one more connection of its
    address. It ends when that address has too many.
    """

    __slots__ = ("_more",)

    def __init__(self, more: Callable[[], bool]) -> None:
        """`more` counts one more connection of the address; False if that is one too many."""
        super().__init__(connection_work, 0.0)
        self._more = more

    def spend(self, now: float, amount: float = 1) -> bool:
        """Count `amount` frames or TLS records. Time gives nothing back, so `now` is not used.

        Returns False when the connection has to end, because of too many.
        """
        self._left -= amount
        while self._left < 0:
            if not self._more():
                return False
            self._left += self._burst
        return True


def is_idle(member: CrowdMember) -> bool:
    """True when no call is in progress on the connection `member`."""
    return member.line is None or member.line.idle


def _kept(member: CrowdMember) -> int:
    return 0 if member.line is None else member.line.unread_bytes
