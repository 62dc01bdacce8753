"""Forcing a log of several members to a single one: what is kept, dropped or refused."""

from __future__ import annotations

import asyncio
import shutil
import threading
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from msgspec.structs import replace

from swarmd import api
from swarmd.api import raftpb
from swarmd.base.aio import Tasks
from swarmd.base.entropy import SeededEntropy
from swarmd.base.errors import FailedPrecondition
from swarmd.cluster.ca.envelope import decryptor, secretbox
from swarmd.manager.raft.node import MemberFiles
from swarmd.manager.raft.node.bootstrap import open_member_files
from swarmd.manager.raft.node.checkpoint import decode, write_log
from swarmd.manager.raft.node.forcenew import Log, force_new_cluster
from swarmd.manager.raft.node.members import raft_member
from swarmd.manager.raft.wal import RaftDisk
from tests.harness.raft.raftnodes import KEY, Group, One, Quick
from tests.harness.waiting import eventually
from tests.unit.manager.raft.test_raftnode_driver import create

pytestmark = pytest.mark.virtual_time

OWN = raft_member(1, "node-a", "10.0.0.1:2377")
NEW = 77  # the raft id of the single member
ADDR = "10.9.9.9:2377"


def add(index: int, raft_id: int, addr: str = "") -> raftpb.Entry:
    member = raft_member(raft_id, f"node-{'abc'[raft_id - 1]}", addr or f"10.0.0.{raft_id}:2377")
    return conf(index, raftpb.ConfChangeAddNode, raft_id, member.SerializeToString())


def conf(index: int, kind: int, raft_id: int, context: bytes = b"") -> raftpb.Entry:
    change = raftpb.ConfChange(id=index, type=kind, node_id=raft_id, context=context)
    return raftpb.Entry(
        Type=raftpb.EntryConfChange, Term=3, Index=index, Data=change.SerializeToString()
    )


def normal(index: int) -> raftpb.Entry:
    return raftpb.Entry(Type=raftpb.EntryNormal, Term=3, Index=index, Data=b"x")


def log(commit: int, *entries: raftpb.Entry, voters: tuple[int, ...] = ()) -> Log:
    members = [
        api.RaftMember(
            raft_id=voter, node_id=f"node-{'abc'[voter - 1]}", addr=f"10.0.0.{voter}:2377"
        )
        for voter in voters
    ]
    state = raftpb.HardState(term=3, vote=2, commit=commit)
    return Log(api.ClusterSnapshot(members=members), state, entries, voters)


def changes(entries: tuple[raftpb.Entry, ...]) -> list[tuple[int, int, int, int]]:
    """Return (index, term, type, raft id) of each entry."""
    found = []
    for entry in entries:
        assert entry.Type == raftpb.EntryConfChange
        change = raftpb.ConfChange.FromString(entry.Data)
        assert change.id == 0, "nobody waits for it"
        found.append((entry.Index, entry.Term, change.type, change.node_id))
    return found


def gone(index: int, *raft_ids: int) -> list[tuple[int, int, int, int]]:
    """Return `changes` that remove these members one after the other."""
    remove = raftpb.ConfChangeRemoveNode
    return [(index + number, 3, remove, raft_id) for number, raft_id in enumerate(raft_ids)]


# The decision


def test_others_are_removed_and_what_is_not_committed_is_dropped() -> None:
    forced = force_new_cluster(
        log(4, add(1, 1), add(2, 2), add(3, 3), normal(4), normal(5)), OWN, NEW
    )
    assert [entry.Index for entry in forced.kept] == [1, 2, 3, 4]
    assert forced.dropped == 1
    assert changes(forced.changes) == [(5, 3, raftpb.ConfChangeAddNode, NEW), *gone(6, 1, 2, 3)]
    assert forced.hard_state == raftpb.HardState(term=3, vote=0, commit=8)
    assert forced.member == raft_member(NEW, OWN.node_id, OWN.addr)
    assert [member.node_id for member in forced.removed] == ["node-b", "node-c"]


def test_members_of_the_snapshot_count() -> None:
    removal = conf(11, raftpb.ConfChangeRemoveNode, 3)
    forced = force_new_cluster(log(11, removal, voters=(1, 2, 3)), OWN, NEW)
    assert changes(forced.changes)[1:] == gone(13, 1, 2)


def test_a_snapshot_may_come_with_a_configuration_newer_than_its_members() -> None:
    base = log(11, normal(11), voters=(1, 2))
    forced = force_new_cluster(
        Log(base.members, base.hard_state, base.entries, (1, 2, 3)), OWN, NEW
    )
    assert changes(forced.changes)[1:] == gone(13, 1, 2, 3)


def test_a_member_that_does_not_know_itself_comes_in_before_the_others_go() -> None:
    forced = force_new_cluster(log(5, normal(5), voters=(2,)), OWN, NEW)
    assert changes(forced.changes) == [(6, 3, raftpb.ConfChangeAddNode, NEW), *gone(7, 2)]


def test_a_new_address_is_taken_over() -> None:
    forced = force_new_cluster(log(2, add(1, 1, "10.0.0.7:2377"), normal(2)), OWN, NEW)
    change = raftpb.ConfChange.FromString(forced.changes[0].Data)
    assert api.RaftMember.FromString(change.context).addr == OWN.addr


def test_a_sole_voter_has_committed_all_it_wrote() -> None:
    forced = force_new_cluster(log(1, add(1, 1), normal(2), normal(3)), OWN, NEW)
    assert (len(forced.kept), forced.dropped, forced.removed) == (3, 0, ())
    assert forced.hard_state.commit == 5


def test_a_sole_voter_that_admitted_another_needs_it_from_there_on() -> None:
    forced = force_new_cluster(log(1, add(1, 1), normal(2), add(3, 2), normal(4)), OWN, NEW)
    assert [entry.Index for entry in forced.kept] == [1, 2, 3]
    assert changes(forced.changes)[1:] == gone(5, 1, 2)


@pytest.mark.parametrize(
    ("state", "reason"),
    [
        (log(0), "nothing to recover from"),
        (log(2, add(1, 2), conf(2, raftpb.ConfChangeRemoveNode, 1)), "was removed"),
    ],
)
def test_what_cannot_be_forced_is_refused(state: Log, reason: str) -> None:
    with pytest.raises(FailedPrecondition, match=reason):
        force_new_cluster(state, OWN, NEW)


# On disk


@pytest.fixture
async def group(tmp_path: Path) -> AsyncIterator[Group]:
    async with Tasks() as tasks:
        yield Group(tmp_path, tasks)


def place(tmp_path: Path, name: str, *, alone: bool = True) -> MemberFiles:
    return MemberFiles(
        tmp_path / name,
        f"node-{name}",
        ADDR,
        secretbox(KEY, SeededEntropy(5)),
        decryptor(KEY),
        None,
        65_536,
        Quick(),
        alone,
    )


async def three(group: Group) -> list[One]:
    a = await group.found("a")
    b = await group.join(a, "b")
    c = await group.join(a, "c")
    await a.committer.update(create("kept"))
    await eventually(lambda: all(one.config("kept") for one in (a, b, c)))
    return [a, b, c]


@pytest.mark.parametrize("name", ["a", "b"])
async def test_one_of_three_leads_alone_with_everything_it_had(
    group: Group, tmp_path: Path, name: str
) -> None:
    a, b, c = await three(group)
    ids = {one.name: one.node.id for one in (a, b, c)}
    for one in (c, b, a):
        await group.stop(one)
    opened, damage = open_member_files(place(tmp_path, name), SeededEntropy(99))
    opened.disk.close()
    assert damage == ()
    for _ in range(2):  # the change is in the log, so the next start does not need the option
        alone = await group.start(group.make(name))
        await eventually(alone.node.is_leader)
        (member,) = alone.node.members()
        assert (member.raft_id, member.node_id) == (alone.node.id, f"node-{name}")
        assert member.addr == ADDR
        assert alone.config("kept") is not None
        assert all(alone.node.membership.is_removed(raft_id) for raft_id in ids.values())
        await alone.committer.update(create(f"new-{alone.node.commit_index()}"))
        await group.stop(alone)


async def test_old_members_that_return_leave_a_forced_cluster_alone(
    group: Group, tmp_path: Path
) -> None:
    """Also one that joined while the forced member was away and leads in a later term."""
    a, b, c = await three(group)
    old_id = c.node.id
    await group.stop(c)
    d = await group.join(a, "d")
    open_member_files(place(tmp_path, "c"), SeededEntropy(99))[0].disk.close()
    group.network.cut |= {a.node.id, b.node.id, d.node.id}
    forced = await group.start(group.make("c"))
    await eventually(forced.node.is_leader)
    # The network works again, and messages to the old member arrive at the new one.
    group.network.nodes[old_id] = forced.node
    group.network.cut.clear()
    term = forced.node.term
    for _ in range(3):  # also after the forced cluster has got new members
        for one in (d, b, d):
            old = next((m for m in (a, b, d) if m.node.is_leader()), None)
            if old is not None and old is not one:
                old.node.transfer_leadership(one.node.id)
            await asyncio.sleep(0.1)
        await forced.committer.update(create(f"new-{forced.node.commit_index()}"))
        assert forced.node.is_leader() and forced.node.term == term
        if len(forced.node.members()) == 1:
            await group.join(forced, "e")


@pytest.mark.parametrize("step", ["new log missing", "old log left"])
async def test_a_crash_while_the_log_is_rewritten_leaves_one_of_both(
    group: Group, tmp_path: Path, step: str
) -> None:
    a = await group.found("a")
    await eventually(a.node.is_leader)
    await a.committer.update(create("kept"))
    await group.stop(a)
    log_dir = tmp_path / "a" / "wal-v3-encrypted"
    aside = log_dir.with_name(log_dir.name + ".before")
    if step == "new log missing":
        log_dir.rename(aside)
    else:
        shutil.copytree(log_dir, aside)
    assert RaftDisk.exists(tmp_path / "a")
    again = await group.start(group.make("a"))
    await eventually(again.node.is_leader)
    assert again.config("kept") is not None and not aside.exists()


async def test_what_a_lost_leader_had_not_committed_is_gone(group: Group, tmp_path: Path) -> None:
    a, b, c = await three(group)
    group.network.cut |= {b.node.id, c.node.id}
    before = a.node.commit_index()
    waiting = asyncio.get_running_loop().create_task(a.committer.update(create("lost")))
    await eventually(lambda: not a.node.is_leader())
    with pytest.raises(Exception, match=r"leader|leadership"):
        await waiting
    for one in (c, b, a):
        await group.stop(one)
    opened, _ = open_member_files(place(tmp_path, "a"), SeededEntropy(99))
    opened.disk.close()
    alone = await group.start(group.make("a"))
    await eventually(alone.node.is_leader)
    assert alone.config("lost") is None
    assert alone.config("kept") is not None
    assert alone.node.commit_index() > before


async def test_what_is_put_down_is_alone_from_its_first_byte_on_disk(
    group: Group, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """Even after a crash, a process that opens this log must not act as an old member."""
    a, b, c = await three(group)
    taken = decode(a.node.checkpoint().encode())
    before = [one.node.id for one in (a, b, c)]
    for one in (c, b, a):
        await group.stop(one)
    copy = group.make("copy")
    write_log(copy.node._member_files, before[0], taken, SeededEntropy(7))
    copy.node._member_files = replace(copy.node._member_files, alone=True)  # as a restore starts it
    await group.start(copy)
    told = [text for text in caplog.messages if "other members removed" in text]
    assert [text.partition(",")[0] for text in told] == [
        "restored as the only member: 2 other members removed"
    ]
    await eventually(copy.node.is_leader)
    assert [(m.raft_id, m.node_id) for m in copy.node.members()] == [(copy.node.id, "node-copy")]
    assert all(copy.node.membership.is_removed(raft_id) for raft_id in before)
    assert copy.config("kept") is not None


async def test_a_refused_force_leaves_the_log_as_it_was(group: Group, tmp_path: Path) -> None:
    a = await group.found("a")
    group.network.dropped = lambda message: message.to != a.node.id
    joined = api.JoinResponse(raft_id=99, members=a.node.membership.all())
    b = await group.start(group.make("b", joined))
    await group.stop(b)
    files = {path: path.read_bytes() for path in (tmp_path / "b").rglob("*") if path.is_file()}
    with pytest.raises(FailedPrecondition):
        open_member_files(place(tmp_path, "b"), SeededEntropy(1))
    assert {path: path.read_bytes() for path in files} == files
    RaftDisk.load(
        tmp_path / "b", secretbox(KEY, SeededEntropy(5)), decryptor(KEY), segment_bytes=65_536
    ).disk.close()


async def test_what_was_acknowledged_is_committed_on_disk_a_moment_later(
    group: Group, tmp_path: Path
) -> None:
    one = await group.found("a")
    await one.committer.update(create("kept"))
    written, size = log_bytes(tmp_path / "a"), one.node.commit_index()

    def noted() -> bool:
        return log_bytes(tmp_path / "a") != written

    await eventually(noted)
    shutil.copytree(tmp_path / "a", tmp_path / "copy")  # the state that a crash would leave
    box = secretbox(KEY, SeededEntropy(5))
    loaded = RaftDisk.load(tmp_path / "copy", box, decryptor(KEY), segment_bytes=65_536)
    loaded.disk.close()
    assert loaded.hard_state.commit == size


async def test_a_start_that_is_given_up_lets_go_of_the_log(group: Group, tmp_path: Path) -> None:
    a = await group.found("a")
    await group.stop(a)
    loop = asyncio.get_running_loop()
    for _ in range(3):
        started = threading.Event()
        one = group.make("a", files=Slow(started))
        task = loop.create_task(one.node.run(asyncio.Event()))
        await asyncio.wait_for(asyncio.to_thread(started.wait, 10), 10)
        task.cancel()
        await asyncio.wait({task})
    again = await group.start(group.make("a"))
    await eventually(again.node.is_leader)


class Slow(Quick):
    """Opens files slowly, so that a start can be cancelled during it."""

    def __init__(self, started: threading.Event) -> None:
        self._started = started

    def lock(self, fd: int) -> bool:
        """Take the lock, report it, and then wait."""
        locked = super().lock(fd)
        self._started.set()
        threading.Event().wait(0.05)
        return locked


def log_bytes(directory: Path) -> bytes:
    return b"".join(path.read_bytes() for path in sorted(directory.rglob("*.wal")))
