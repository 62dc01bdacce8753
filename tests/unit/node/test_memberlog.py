"""The files of a Raft member: room for them before a join, and no log deleted without proof."""

from __future__ import annotations

import errno
import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from swarmd.base.aio import SerialExecutor
from swarmd.base.entropy import SeededEntropy
from swarmd.cluster.ca import envelope
from swarmd.cluster.model.managers import Remote
from swarmd.cluster.model.names import MANAGER_ROLE
from swarmd.manager.raft.membership.join import CannotJoin
from swarmd.manager.raft.node.members import raft_member
from swarmd.manager.raft.wal import RaftDisk
from swarmd.manager.raft.wal.files import Files
from swarmd.node.bootstrap import ensure_log_key
from swarmd.node.keystore import KeyStore
from swarmd.node.memberlog import LOGS_ASIDE_MAX, MemberLog
from swarmd.node.remotes import Remotes
from swarmd.node.statedir import RAFT_IDS_MAX, StateDir
from tests.harness.ca.ca_kit import World

OTHERS = [Remote("n2", "10.0.0.2:2377"), Remote("n3", "10.0.0.3:2377")]
SEGMENT_BYTES = 65_536


class Node:
    """A manager's state directory."""

    def __init__(self, path: Path, executor: SerialExecutor) -> None:
        world = World()
        self.state = StateDir(path)
        self.keys = KeyStore(self.state, SeededEntropy(1))
        self.state.save_root(world.root.pem)
        self.keys.write(world.pair("n1", MANAGER_ROLE))
        self.log = MemberLog(self.state, self.keys, executor, lambda: OTHERS, Remotes(OTHERS))

    def make_log(self, raft_id: int) -> None:
        """Create the log that a member with this id leaves on disk."""
        ensure_log_key(self.keys, SeededEntropy(2))
        sealer = envelope.secretbox(self.keys.file().dek, SeededEntropy(3))
        member = raft_member(raft_id, "n1", "10.0.0.1:2377")
        RaftDisk.create(self.state.raft, member, sealer, segment_bytes=SEGMENT_BYTES).close()
        self.log.note(raft_id)


@pytest.fixture
def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Node]:
    executor = SerialExecutor("node-state")
    yield Node(tmp_path / "swarm", executor)
    executor.close()


def read(directory: Path, keys: KeyStore) -> int:
    """Return the raft id in a log. Raises when the keys do not decrypt it."""
    dek = keys.file().dek
    sealer = envelope.secretbox(dek, SeededEntropy(3))
    loaded = RaftDisk.load(directory, sealer, envelope.decryptor(dek), segment_bytes=SEGMENT_BYTES)
    loaded.disk.close()
    return loaded.member.raft_id


async def test_before_the_first_request_space_is_reserved_and_the_join_noted(node: Node) -> None:
    assert not await node.log.prepare()
    assert not node.log.exists and node.state.may_be_member()
    assert node.state.remotes() == OTHERS, "after a crash any of them can be asked"
    reserved = node.state.raft / "reserved.wal"
    assert reserved.stat().st_blocks * 512 >= 64_000_000
    before = reserved.stat().st_ino
    node.make_log(7)
    assert [path.stat().st_ino for path in node.state.raft.rglob("*.wal")] == [before]
    assert read(node.state.raft, node.keys) == node.state.raft_ids()[-1] == 7


def test_only_a_known_manager_is_asked_at_a_new_address_and_last(node: Node) -> None:
    node.log.found_at("former", "10.0.0.66:2377")
    node.log.found_at("n2", "10.0.0.7:2377")
    node.log.found_at("n2", "10.0.0.8:2377")
    assert node.log.managers() == ["10.0.0.2:2377", "10.0.0.3:2377", "10.0.0.8:2377"]


async def test_a_raft_id_is_noted_on_a_disk_that_became_full(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise the loss of a log would not be noticed later, and its member could vote twice."""
    await node.log.prepare()

    def full(*_: object) -> None:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    monkeypatch.setattr("swarmd.node.statedir.write_atomically", full)
    node.log.note(0xAB)
    assert node.state.raft_ids() == [0xAB]


async def test_without_disk_space_nobody_is_asked(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    def full(*_: object) -> None:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    monkeypatch.setattr(Files, "allocate", full)
    with pytest.raises(CannotJoin, match=r"the log cannot be written to its disk: .*No space left"):
        await node.log.prepare()
    assert not node.state.may_be_member()


async def test_a_refused_node_keeps_nothing_of_its_attempt(node: Node) -> None:
    await node.log.prepare()
    await node.log.refused()
    assert not node.state.may_be_member() and not node.state.raft.exists()
    node.make_log(7)
    node.state.forget_log()
    node.log.note(7)
    await node.log.prepare()
    await node.log.refused()
    assert node.state.raft_ids() == [7], "a lost log is not forgotten"


async def test_a_log_set_aside_can_be_read_and_taken_back(node: Node) -> None:
    node.make_log(0xAB)
    await node.log.set_aside(0xAB)
    aside = node.state.path / "raft-removed-ab"
    assert not node.log.exists and aside.is_dir()
    copy = StateDir(node.state.path.parent / "elsewhere")
    copy.prepare()
    for name in ("swarm-node.key", "swarm-node.crt"):
        (copy.certificates / name).write_bytes((aside / name).read_bytes())
    old_keys = KeyStore(copy, SeededEntropy(5))
    old_keys.open()
    assert read(aside, old_keys) == 0xAB
    # Another manager says that this node is still a member, so no vote was lost.
    assert not await node.log.prepare()
    await node.log.accept(0xAB)
    assert read(node.state.raft, node.keys) == 0xAB and not aside.exists()
    assert not list(node.state.raft.glob("swarm-node*"))


async def test_a_log_that_is_lost_is_reported(node: Node) -> None:
    node.make_log(0xAB)
    os.rename(node.state.raft, node.state.path / "gone")
    assert await node.log.prepare() == [0xAB]


async def test_the_raft_ids_of_removed_members_outlive_their_logs(node: Node) -> None:
    """A manager that missed the removals would still report the old ids to the joining node."""
    for life in range(1, 4):
        assert await node.log.prepare() == list(range(1, life))
        node.make_log(life)
        await node.log.forget()
    await node.log.prepare()
    await node.log.refused()
    assert node.state.raft_ids() == [1, 2, 3] and not node.state.raft.exists()


async def test_the_oldest_raft_ids_are_dropped(node: Node) -> None:
    for raft_id in range(1, RAFT_IDS_MAX + 3):
        node.log.note(raft_id)
    assert node.state.raft_ids() == list(range(3, RAFT_IDS_MAX + 3))


async def test_few_logs_are_kept_and_none_on_a_worker(node: Node) -> None:
    for raft_id in range(1, LOGS_ASIDE_MAX + 3):
        node.make_log(raft_id)
        await node.log.set_aside(raft_id)
    kept = sorted(path.name for path in node.state.path.glob("raft-removed-*"))
    assert kept == ["raft-removed-3", "raft-removed-4"]
    await node.log.forget()
    assert not list(node.state.path.glob("raft-removed-*")) and not node.keys.file().dek


async def test_nothing_is_set_aside_where_there_is_no_log(node: Node) -> None:
    await node.log.set_aside(7)
    assert not list(node.state.path.glob("raft*"))
