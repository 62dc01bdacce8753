"""Opens a member's raft state: new cluster, new member, or state on disk.

Calls block, so the driver makes them in the log's thread.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from pathlib import Path

from google.protobuf.message import DecodeError
from msgspec import Struct, field
from msgspec.structs import replace

from swarmd import api
from swarmd.api import raftpb
from swarmd.base import varint
from swarmd.base.entropy import Entropy
from swarmd.base.errors import FailedPrecondition
from swarmd.base.parsing import parse
from swarmd.cluster.ca.envelope import Decryptor, Encryptor
from swarmd.cluster.raft import MemoryStorage
from swarmd.manager.raft.node.forcenew import Log, force_new_cluster
from swarmd.manager.raft.node.members import Members, raft_member
from swarmd.manager.raft.wal.disk import LoadedState, RaftDisk
from swarmd.manager.raft.wal.errors import DiskDamaged
from swarmd.manager.raft.wal.files import Files
from swarmd.manager.raft.wal.segments import Damage
from swarmd.manager.raft.wal.wal import SEGMENT_BYTES

log = logging.getLogger(__name__)


class MemberFiles(Struct, frozen=True):
    """Where a member keeps its raft state, its identity, and the keys for the files.

    `joined`: the leader's response to Join; if it is None and there is no state, a new cluster is
    created. `alone`: make the member of an existing state its cluster's only one (`forcenew`).
    `opened` is called in the log's thread with this member's raft id, once its log is on disk and
    before the member votes or acknowledges anything.
    """

    directory: Path  # <state>/raft
    node_id: str
    addr: str  # host:port that peers dial
    encryptor: Encryptor
    decryptor: Decryptor
    joined: api.JoinResponse | None = None
    segment_bytes: int = SEGMENT_BYTES
    files: Files = field(default_factory=Files)
    alone: bool = False
    opened: Callable[[int], None] = lambda raft_id: None


class OpenedState(Struct, frozen=True):
    """The Raft state that was opened or created.

    It consists of the disk, this member's raft id, the log in memory, and the members known so far.
    """

    disk: RaftDisk
    raft_id: int
    storage: MemoryStorage
    members: Members
    snapshot: api.Snapshot | None
    log_bytes: int  # bytes of data in the log's entries
    may_campaign: bool  # false after a join: the configuration comes from the leader


def open_member_files(
    member_files: MemberFiles, entropy: Entropy
) -> tuple[OpenedState, Sequence[Damage]]:
    """Load the state in `member_files`, or create it; also return the damage that was repaired."""
    opened, damage = _open(member_files, entropy)
    try:
        member_files.opened(opened.raft_id)
    except BaseException:
        opened.disk.close()
        raise
    return opened, damage


def _open(member_files: MemberFiles, entropy: Entropy) -> tuple[OpenedState, Sequence[Damage]]:
    if RaftDisk.exists(member_files.directory):
        loaded = RaftDisk.load(
            member_files.directory,
            member_files.encryptor,
            member_files.decryptor,
            files=member_files.files,
            segment_bytes=member_files.segment_bytes,
        )
        try:
            if member_files.alone:
                loaded = _remove_other_members(member_files, loaded, entropy)
            return _resume(member_files, loaded), loaded.damage
        except BaseException:
            loaded.disk.close()
            raise
    if member_files.joined is not None:
        return _join(member_files, member_files.joined), ()
    return _create_group(member_files, entropy), ()


def new_raft_id(entropy: Entropy) -> int:
    """Return a random raft id, 1 to 2**63."""
    return (int.from_bytes(entropy.token(8), "big") >> 1) + 1


def _create_group(member_files: MemberFiles, entropy: Entropy) -> OpenedState:
    """Create a cluster: a log with one committed entry, which adds this member."""
    raft_id = new_raft_id(entropy)
    member = raft_member(raft_id, member_files.node_id, member_files.addr)
    change = raftpb.ConfChange(
        id=0,
        type=raftpb.ConfChangeAddNode,
        node_id=raft_id,
        context=member.SerializeToString(),
    )
    first = raftpb.Entry(
        Type=raftpb.EntryConfChange, Term=1, Index=1, Data=change.SerializeToString()
    )
    state = raftpb.HardState(term=1, vote=0, commit=1)
    disk = RaftDisk.create(
        member_files.directory,
        member,
        member_files.encryptor,
        hard_state=state,
        entries=[first],
        files=member_files.files,
        segment_bytes=member_files.segment_bytes,
    )
    storage = MemoryStorage()
    storage.append([first])
    storage.set_hard_state(state)
    return OpenedState(disk, raft_id, storage, Members(), None, 0, may_campaign=True)


def _join(member_files: MemberFiles, joined: api.JoinResponse) -> OpenedState:
    """Create an empty log; entries and configuration will come from the leader."""
    member = raft_member(joined.raft_id, member_files.node_id, member_files.addr)
    disk = RaftDisk.create(
        member_files.directory,
        member,
        member_files.encryptor,
        files=member_files.files,
        segment_bytes=member_files.segment_bytes,
    )
    members = Members()
    for other in joined.members:
        members.add(other)
    return OpenedState(disk, joined.raft_id, MemoryStorage(), members, None, 0, may_campaign=False)


def _resume(member_files: MemberFiles, loaded: LoadedState) -> OpenedState:
    if loaded.member.node_id != member_files.node_id:
        raise FailedPrecondition(
            f"the raft state in {member_files.directory} belongs to node {loaded.member.node_id}, "
            f"this is node {member_files.node_id}"
        )
    storage, members = MemoryStorage(), Members()
    snapshot = None
    if loaded.snapshot is not None:
        snapshot = decode_snapshot(loaded.snapshot.data, str(member_files.directory))
    if loaded.snapshot is not None and snapshot is not None:
        members.restore(snapshot.membership)
        storage.apply_snapshot(loaded.snapshot)
    storage.append(loaded.entries)
    storage.set_hard_state(loaded.hard_state)
    members.expect(loaded.entries)
    _note_removals(members, loaded)
    return OpenedState(
        loaded.disk,
        loaded.member.raft_id,
        storage,
        members,
        snapshot,
        sum(len(entry.Data) for entry in loaded.entries),
        may_campaign=True,
    )


def _remove_other_members(
    member_files: MemberFiles, loaded: LoadedState, entropy: Entropy
) -> LoadedState:
    """Remove all other members from a loaded state, and write the result to disk."""
    own = raft_member(loaded.member.raft_id, member_files.node_id, member_files.addr)
    at_snapshot = api.ClusterSnapshot()
    voters: tuple[int, ...] = ()
    if loaded.snapshot is not None:
        at_snapshot = decode_snapshot(loaded.snapshot.data, str(member_files.directory)).membership
        voters = tuple(loaded.snapshot.metadata.conf_state.voters)
    before = Log(at_snapshot, loaded.hard_state, loaded.entries, voters)
    forced = force_new_cluster(before, own, new_raft_id(entropy))
    if forced.losses:  # none after a restore, which removed the others already
        log.warning("forced to be the only member: %s", forced.losses)
    now = replace(
        loaded,
        member=forced.member,
        hard_state=forced.hard_state,
        entries=(*forced.kept, *forced.changes),
    )
    disk = RaftDisk.rewrite(
        member_files.directory,
        now,
        member_files.encryptor,
        files=member_files.files,
        segment_bytes=member_files.segment_bytes,
    )
    return replace(now, disk=disk)


def _note_removals(members: Members, loaded: LoadedState) -> None:
    """Remove members whose removal is committed in the log, so that they are never dialled."""
    for entry in loaded.entries:
        if entry.Index > loaded.hard_state.commit or entry.Type != raftpb.EntryConfChange:
            continue
        change = raftpb.ConfChange.FromString(entry.Data)
        if change.type == raftpb.ConfChangeRemoveNode:
            members.remove(change.node_id)


def decode_snapshot(data: bytes, where: str) -> api.Snapshot:
    """Decode the cluster state in a snapshot. Raises `DiskDamaged`, also for a newer version.

    `where` names the snapshot in error texts.
    """
    try:
        snapshot = parse(api.Snapshot, data)
    except DecodeError as error:
        raise DiskDamaged(where, None, f"snapshot: {error}") from error
    if snapshot.version != api.Snapshot.V0:
        raise DiskDamaged(where, None, f"unrecognized snapshot version {snapshot.version}")
    return snapshot


def encode_snapshot(members: api.ClusterSnapshot, store: api.StoreSnapshot) -> bytes:
    """Encode the cluster state for a snapshot.

    The store can be large, so it is copied only once.
    """
    head = api.Snapshot(version=api.Snapshot.V0, membership=members)
    body = store.SerializeToString()
    # The fields of a protobuf message may simply follow each other, so the store needs no second
    # copy.
    return b"".join((head.SerializeToString(), b"\x1a", varint.encode(len(body)), body))
