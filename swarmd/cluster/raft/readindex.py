"""Linearizable reads without log entries (thesis 6.4): which reads wait for a quorum.

A heartbeat round carries the position of the newest waiting read. A voter's response to it
confirms every read up to that position, so reads of different members may use equal contexts.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence

from msgspec import Struct

from swarmd.cluster.raft.quorum import committed_index

_POSITION_BYTES = 8


class PendingRead(Struct, frozen=True):
    """A read asked for by member `origin` when the leader's commit index was `index`."""

    origin: int
    context: bytes
    index: int


class ReadOnly:
    """The reads that wait until a majority has confirmed the leader, in order.

    Each leader starts with an empty queue. Late responses to heartbeats of an earlier term are
    ignored, so they confirm nothing here.
    """

    __slots__ = ("_acked", "_confirmed", "_waiting")

    def __init__(self) -> None:
        self._waiting: deque[PendingRead] = deque()
        self._confirmed = 0
        self._acked: dict[int, int] = {}

    def __len__(self) -> int:
        return len(self._waiting)

    def add(self, read: PendingRead) -> None:
        """Add a read to the end of the queue."""
        self._waiting.append(read)

    def heartbeat_context(self) -> bytes:
        """Return the context that the next heartbeats must have; empty if no read waits."""
        if not self._waiting:
            return b""
        return (self._confirmed + len(self._waiting)).to_bytes(_POSITION_BYTES, "little")

    def acknowledge(self, id: int, context: bytes) -> None:
        """Note that the member `id` has answered a heartbeat that carried `context`."""
        if len(context) == _POSITION_BYTES:
            position = int.from_bytes(context, "little")
            self._acked[id] = max(self._acked.get(id, 0), position)

    def confirmed(self, voters: Sequence[int]) -> list[PendingRead]:
        """Remove and return the reads that a majority of `voters` has confirmed, in order."""
        position = committed_index(voters, lambda id: self._acked.get(id, 0))
        reads = []
        while self._confirmed < position and self._waiting:
            reads.append(self._waiting.popleft())
            self._confirmed += 1
        return reads
