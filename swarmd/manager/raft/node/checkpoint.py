"""Backups of a member's state: take it at one index, and create a log from it again."""

from __future__ import annotations

import logging

from google.protobuf.message import DecodeError
from msgspec import Struct

from swarmd import api
from swarmd.api import raftpb
from swarmd.base.entropy import Entropy
from swarmd.manager.raft.node.bootstrap import (
    MemberFiles,
    decode_snapshot,
    encode_snapshot,
    new_raft_id,
)
from swarmd.manager.raft.node.forcenew import Log, force_new_cluster
from swarmd.manager.raft.node.members import raft_member
from swarmd.manager.raft.wal.disk import RaftDisk
from swarmd.manager.raft.wal.errors import DiskDamaged

log = logging.getLogger(__name__)


class Checkpoint(Struct, frozen=True):
    """The state after applying the entry at `index`. Cheap to create; `encode` takes long."""

    raft_id: int
    term: int
    index: int
    conf_state: raftpb.ConfState
    members: api.ClusterSnapshot
    store: api.StoreSnapshot

    def encode(self) -> bytes:
        """Return a marshalled `raftpb.Snapshot`, not encrypted."""
        metadata = raftpb.SnapshotMetadata(
            conf_state=self.conf_state, index=self.index, term=self.term
        )
        data = encode_snapshot(self.members, self.store)
        return raftpb.Snapshot(data=data, metadata=metadata).SerializeToString()


class Restored(Struct, frozen=True):
    """The state in a decoded backup, from which `write_log` creates a log."""

    snapshot: raftpb.Snapshot
    state: api.Snapshot

    @property
    def cluster(self) -> api.Cluster | None:
        """The cluster object, if there is one."""
        return next(iter(self.state.store.clusters), None)


def decode(data: bytes) -> Restored:
    """Decode the result of `encode`. Raises `DiskDamaged`."""
    try:
        snapshot = raftpb.Snapshot.FromString(data)
    except DecodeError as error:
        raise DiskDamaged("backup", None, f"snapshot: {error}") from error
    if not snapshot.metadata.index or not snapshot.metadata.term:
        raise DiskDamaged("backup", None, "the snapshot names no place in the log")
    return Restored(snapshot, decode_snapshot(snapshot.data, "backup"))


def write_log(
    member_files: MemberFiles, raft_id: int, restored: Restored, entropy: Entropy
) -> None:
    """Create a log from a backup, with this manager as the only member, under a new raft id.

    `raft_id` is the member that took the backup. The log contains the removal of all earlier
    members from the start, as after `--force-new-cluster` (see `forcenew`). If that were written
    later, a crash in between would leave this manager as an outdated member of the old group.
    Blocks. Raises `FailedPrecondition`; then nothing was written.
    """
    metadata = restored.snapshot.metadata
    own = raft_member(raft_id, member_files.node_id, member_files.addr)
    state = raftpb.HardState(term=metadata.term, vote=0, commit=metadata.index)
    voters = tuple(metadata.conf_state.voters)
    before = Log(restored.state.membership, state, (), voters)
    forced = force_new_cluster(before, own, new_raft_id(entropy))
    disk = RaftDisk.create(
        member_files.directory,
        forced.member,
        member_files.encryptor,
        hard_state=forced.hard_state,
        entries=forced.changes,
        snapshot=restored.snapshot,
        files=member_files.files,
        segment_bytes=member_files.segment_bytes,
    )
    disk.close()
    if forced.losses:
        log.warning("restored as the only member: %s", forced.losses)
