"""The quorum rule: how many managers are enough, and whether one may be removed.

Every check before a removal uses it.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from msgspec import Struct


class Member(Struct, frozen=True):
    """A member of the Raft group, and whether the leader can reach it."""

    raft_id: int
    node_id: str
    addr: str  # advertised, "host:port"
    leader: bool
    reachable: bool  # True if the leader can reach it; always true for the leader itself


def majority(count: int) -> int:
    """How many of `count` members make a quorum."""
    return count // 2 + 1


def is_needed(members: Sequence[Member], node_id: str) -> bool:
    """True if nothing can be committed without the node `node_id`, as long as it is a member."""
    others = sum(member.reachable for member in members if member.node_id != node_id)
    return others < majority(len(members))


def can_remove(members: Iterable[Member], node_id: str) -> bool:
    """True if the group keeps a quorum of reachable members without the node `node_id`."""
    left = [member.reachable for member in members if member.node_id != node_id]
    return sum(left) >= majority(len(left))
