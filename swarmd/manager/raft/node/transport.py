"""The interface through which `driver` reaches the other Raft members."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from swarmd.api import raftpb
from swarmd.base.errors import Unavailable


class Transport(Protocol):
    """Carries messages to other members, which are named by raft id."""

    def send(self, messages: Sequence[raftpb.Message]) -> None:
        """Queue messages and return immediately. Losses are reported to the node, never raised."""
        ...

    def active(self, raft_id: int) -> bool:
        """True if the last exchange with this member worked."""
        ...

    async def health_check(self, raft_id: int) -> None:
        """Ask a member, within 2 s, whether it serves. Raises `SwarmError`."""
        ...


class NoTransport:
    """The transport of a single-member group, which has no peers to reach."""

    def send(self, messages: Sequence[raftpb.Message]) -> None:
        """Drop the messages."""

    def active(self, raft_id: int) -> bool:
        """Return False: there is no such member."""
        return False

    async def health_check(self, raft_id: int) -> None:
        """Raise `Unavailable`: there is no such member."""
        raise Unavailable
