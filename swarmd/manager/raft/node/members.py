"""The list of the Raft group's members, as configuration changes build it."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import suppress

from google.protobuf.message import DecodeError

from swarmd import api
from swarmd.api import raftpb


def raft_member(raft_id: int, node_id: str, addr: str) -> api.RaftMember:
    """Return a member in the form that SwarmKit marshals: the empty status is written, too."""
    member = api.RaftMember(raft_id=raft_id, node_id=node_id, addr=addr)
    member.status.SetInParent()
    return member


class Members:
    """The members by raft id, and the raft ids of removed members, which are never used again."""

    def __init__(self) -> None:
        self._members: dict[int, api.RaftMember] = {}
        self._removed: set[int] = set()
        self._expected: dict[int, api.RaftMember] = {}

    def __len__(self) -> int:
        return len(self._members)

    def __contains__(self, raft_id: int) -> bool:
        return raft_id in self._members

    def get(self, raft_id: int) -> api.RaftMember | None:
        """Return the member with this raft id, or None."""
        return self._members.get(raft_id)

    def of_node(self, node_id: str) -> api.RaftMember | None:
        """Return the member with this node id, or None."""
        return next((m for m in self.all() if m.node_id == node_id), None)

    def all(self) -> list[api.RaftMember]:
        """Return all members, sorted by raft id."""
        return [self._members[raft_id] for raft_id in sorted(self._members)]

    def is_removed(self, raft_id: int) -> bool:
        """True if this id belonged to a member that was removed."""
        return raft_id in self._removed

    def expected(self, raft_id: int) -> api.RaftMember | None:
        """Return the member that a log entry adds under this id, committed or not; or None."""
        return self._expected.get(raft_id)

    def known_ids(self) -> set[int]:
        """Return the raft ids of all members, and of those that log entries add, committed or not.

        After a restart a member may not know yet that the newest entries of its log are committed.
        """
        return {*self._members, *self._expected}

    def expect(self, entries: Sequence[raftpb.Entry]) -> None:
        """Note the members that these entries add, before the entries are committed.

        A request for a vote from such a member must not be ignored: it may be the only member that
        can win the election.
        """
        for entry in entries:
            if entry.Type == raftpb.EntryConfChange:
                change = raftpb.ConfChange.FromString(entry.Data)
                if change.type == raftpb.ConfChangeAddNode and change.node_id not in self._members:
                    with suppress(DecodeError):
                        member = api.RaftMember.FromString(change.context)
                        self._expected[change.node_id] = member

    def add(self, member: api.RaftMember) -> None:
        """Add a member or change its address; ignored for a removed id."""
        self._expected.pop(member.raft_id, None)
        if member.raft_id not in self._removed:
            self._members[member.raft_id] = raft_member(member.raft_id, member.node_id, member.addr)

    def remove(self, raft_id: int) -> None:
        """Remove a member and never accept its id again."""
        self._members.pop(raft_id, None)
        self._expected.pop(raft_id, None)
        self._removed.add(raft_id)

    def is_move(self, change: raftpb.ConfChange) -> bool:
        """True if a change, which is not applied yet, gives a member another address."""
        known = self._members.get(change.node_id)
        if known is None or change.type == raftpb.ConfChangeRemoveNode:
            return False
        try:
            return bool(api.RaftMember.FromString(change.context).addr != known.addr)
        except DecodeError:
            return False

    def apply(self, change: raftpb.ConfChange) -> str | None:
        """Apply a committed change as far as it is valid; return an error text for its proposer.

        SwarmKit managers do the same: only the proposer learns that a change was invalid.
        """
        raft_id = change.node_id
        if change.type == raftpb.ConfChangeRemoveNode:
            known = raft_id in self._members
            self.remove(raft_id)
            return None if known else "raft: node doesn't exist"
        if raft_id in self._removed:
            return "raft: can't add removed member"
        if change.type not in (raftpb.ConfChangeAddNode, raftpb.ConfChangeUpdateNode):
            return "raft: configuration change type is not supported"
        try:
            member = api.RaftMember.FromString(change.context)
        except DecodeError:
            return "raft: configuration change without a member"
        if member.raft_id != raft_id:
            return "raft: configuration change names two members"
        known = raft_id in self._members
        self.add(member)
        if known == (change.type == raftpb.ConfChangeUpdateNode):
            return None
        return "raft: node doesn't exist" if not known else "raft: node already exists"

    def restore(self, snapshot: api.ClusterSnapshot) -> None:
        """Take over the members and the removed ids of a snapshot.

        A member that it does not mention is newer, and stays: the leader has named it when this
        manager joined, and may be that member itself.
        """
        for raft_id in snapshot.removed:
            self.remove(raft_id)
        for member in snapshot.members:
            self.add(member)

    def save(self) -> api.ClusterSnapshot:
        """Return the list for a snapshot: members without status, and the removed ids."""
        members: Iterable[api.RaftMember] = self.all()
        return api.ClusterSnapshot(members=members, removed=sorted(self._removed))
