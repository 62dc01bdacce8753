"""`--force-new-cluster`: turn one member's log into that of a cluster with this member alone.

Node id and certificates stay. Entries that were not committed are dropped. New committed entries
remove all earlier members, so the change is part of the log's history and a Docker Engine can read
it. Removed raft ids are never used again: the other managers have to join again.

The member itself continues under a new raft id. Members of the old group that return still address
the old id, and such messages are ignored. So they cannot depose or mislead the forced cluster,
whatever their term is, and even if they joined while this member was away. See
docs/decisions/0021-forced-clusters.md.

See docs/reference/protocol.md#forced-new-cluster.
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec import Struct

from swarmd import api
from swarmd.api import raftpb
from swarmd.base.errors import FailedPrecondition
from swarmd.manager.raft.node.members import Members, raft_member


class Log(Struct, frozen=True):
    """A member's decrypted raft state: the member list at the snapshot, and the entries after it.

    `voters` may name members that `members` lacks, because a leader sends its current configuration
    with an older snapshot.
    """

    members: api.ClusterSnapshot
    hard_state: raftpb.HardState
    entries: Sequence[raftpb.Entry]
    voters: Sequence[int] = ()


class ForcedLog(Struct, frozen=True):
    """A log after `--force-new-cluster`: the entries `kept`, followed by the new ones in `changes`.

    All of them are committed.
    """

    kept: tuple[raftpb.Entry, ...]
    changes: tuple[raftpb.Entry, ...]
    member: api.RaftMember  # under its new id
    hard_state: raftpb.HardState
    removed: tuple[api.RaftMember, ...]  # the other members
    dropped: int  # number of entries that were not committed

    @property
    def losses(self) -> str:
        """What was lost, as a text for the daemon's log; empty if nothing was."""
        if not self.removed and not self.dropped:
            return ""
        removed, dropped = len(self.removed), self.dropped
        return f"{removed} other members removed, {dropped} uncommitted entries dropped"


def force_new_cluster(log: Log, own: api.RaftMember, new_id: int) -> ForcedLog:
    """Compute the changes that leave `own` as the only member, under the raft id `new_id`.

    Raises `FailedPrecondition` when `own` was removed before, or the log holds no cluster.
    """
    if log.hard_state.commit == 0:
        raise FailedPrecondition(
            "this manager has not received the cluster's state yet: there is nothing to recover "
            "from"
        )
    members = _members_at_snapshot(log)
    kept = _committed(log, members, own.raft_id)
    if members.is_removed(own.raft_id):
        raise FailedPrecondition(
            "this manager was removed from the cluster and cannot be made its only manager"
        )
    others = tuple(member for member in members.all() if member.raft_id != own.raft_id)
    member = raft_member(new_id, own.node_id, own.addr)
    # The new member is added first, because a configuration must never be empty.
    changes = [_addition(member), *map(_removal, members.all())]
    commit = max(log.hard_state.commit, kept[-1].Index if kept else 0)
    term = log.hard_state.term
    entries = tuple(
        raftpb.Entry(
            Type=raftpb.EntryConfChange,
            Term=term,
            Index=commit + number,
            Data=change.SerializeToString(),
        )
        for number, change in enumerate(changes, 1)
    )
    state = raftpb.HardState(term=term, vote=0, commit=commit + len(entries))
    return ForcedLog(kept, entries, member, state, others, len(log.entries) - len(kept))


def _members_at_snapshot(log: Log) -> Members:
    members = Members()
    members.restore(log.members)
    for raft_id in log.voters:
        if raft_id not in members:
            members.add(api.RaftMember(raft_id=raft_id))
    return members


def _committed(log: Log, members: Members, own_id: int) -> tuple[raftpb.Entry, ...]:
    """Return the committed entries, and apply their configuration changes to `members`.

    A sole voter commits an entry by writing it, so its entries count even above the commit index on
    disk.
    """
    kept = []
    for entry in log.entries:
        alone = [member.raft_id for member in members.all()] == [own_id]
        if entry.Index > log.hard_state.commit and not alone:
            break
        kept.append(entry)
        if entry.Type == raftpb.EntryConfChange:
            members.apply(raftpb.ConfChange.FromString(entry.Data))
    return tuple(kept)


def _addition(member: api.RaftMember) -> raftpb.ConfChange:
    return raftpb.ConfChange(
        type=raftpb.ConfChangeAddNode,
        node_id=member.raft_id,
        context=member.SerializeToString(),
    )


def _removal(member: api.RaftMember) -> raftpb.ConfChange:
    return raftpb.ConfChange(type=raftpb.ConfChangeRemoveNode, node_id=member.raft_id)
