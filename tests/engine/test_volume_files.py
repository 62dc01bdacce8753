"""What a node's operations do to the files of volumes, on a real engine and without a swarm.

SWARMD_TREES sets the number of random trees.
"""

from __future__ import annotations

import asyncio
import os
import random
import stat
import subprocess
import uuid
from collections.abc import AsyncIterator, Iterator
from contextlib import suppress
from pathlib import Path
from tarfile import REGTYPE
from typing import Any

import msgspec
import pytest
from msgspec.structs import replace

from swarmd import api
from swarmd.base.aio import alongside
from swarmd.base.clock import SystemClock
from swarmd.cluster.model.copies import CopyRecord, Notice, PathKind, RecordState
from swarmd.worker.engine.base import TaskFailed
from swarmd.worker.engine.client import EngineConnector
from swarmd.worker.volumes import hostpaths, volumescripts
from swarmd.worker.volumes.localdata import LocalData
from swarmd.worker.volumes.volumedata import VolumeData
from swarmd.worker.volumes.volumehelper import VolumeHelpers
from tests.harness.archives import archive_of, hostile_archives
from tests.harness.lab.engines import Engine, require_engine
from tests.harness.lab.podman import Podman
from tests.harness.trees import HOLE_BYTES, TOOLS, change, describe, grow, used_bytes

pytestmark = [pytest.mark.engine, pytest.mark.timeout(300)]

ENGINES = {"docker": Engine} | ({"podman": Podman} if "SWARMD_TEST_SUITE" in os.environ else {})
NEW = archive_of(("new", REGTYPE, "x" * 100_000))


class Node:
    """A node's `VolumeData`, with the test in the place of the leader."""

    def __init__(self, engine: Engine, folder: Path) -> None:
        self.engine, self.folder = engine, folder
        self.connector = EngineConnector(lambda: str(engine.socket))
        self.left_out: list[str] = []
        self._prefix = uuid.uuid4().hex[:8]
        self.restart()

    def restart(self) -> None:
        self.local = LocalData(self.connector, self.folder / "copies.json", SystemClock())
        self.volumes = VolumeData(
            self.connector, self.local.records, self.folder / "marks", self.folder / "pipes"
        )

    def name(self, volume: str) -> str:
        return self._prefix + volume

    def files(self, volume: str) -> Path:
        return self.engine.root / "data/volumes" / self.name(volume) / "_data"

    async def create(self, volume: str) -> Path:
        await self.extract(volume, archive_of(("old", REGTYPE, "rows")))
        return self.files(volume)

    async def ask(
        self,
        action: str,
        volume: str,
        inbox: asyncio.Queue[bytes] | None = None,
        outbox: asyncio.Queue[bytes] | None = None,
        **fields: Any,
    ) -> api.VolumeFacts:
        facts = api.VolumeFacts()

        async def data() -> AsyncIterator[bytes]:
            while inbox and (piece := await inbox.get()):
                yield piece

        async def publish(message: api.VolumeOutput) -> None:
            facts.MergeFrom(message.info)
            if outbox and message.HasField("data"):
                outbox.put_nowait(message.data)

        fields |= {"action": action, "volume": self.name(volume)}
        fields["transfer_id"] = "replace" if fields.get("replaces") else "create"
        fields.setdefault("records", msgspec.json.encode({self.name(volume): CopyRecord("id", 1)}))
        await self.volumes.operate(api.VolumeOperation(**fields), data(), publish)
        self.left_out += facts.left_out
        return facts

    async def copy(self, source: str, target: str, *, is_final: bool = True) -> None:
        there, back = asyncio.Queue[bytes](), asyncio.Queue[bytes]()
        send = self.ask("SEND", source, back, there, is_final=is_final)
        await alongside([send, self.ask("RECEIVE", target, there, back, is_final=is_final)])

    async def export(self, volume: str) -> bytes:
        await self.ask("EXPORT", volume, None, pieces := asyncio.Queue[bytes]())
        return b"".join(pieces.get_nowait() for _ in range(pieces.qsize()))

    async def extract(self, volume: str, archive: bytes, *, replaces: bool = False) -> None:
        await self.ask("IMPORT", volume, queue_of(archive), replaces=replaces)
        await self.ask("KEEP", volume, replaces=replaces)


def queue_of(data: bytes) -> asyncio.Queue[bytes]:
    queue = asyncio.Queue[bytes]()
    queue.put_nowait(data)
    queue.put_nowait(b"")
    return queue


def shell(script: str, directory: Path) -> None:
    subprocess.run(["bash", "-ec", script], cwd=directory, check=True)


def devices_in(root: Path) -> bytes:
    return subprocess.check_output(["find", root, "-type", "b,c"]) if root.exists() else b""


@pytest.fixture(scope="module", params=ENGINES)
def engine(request: pytest.FixtureRequest) -> Iterator[Engine]:
    require_engine(*TOOLS)
    with ENGINES[request.param]("node") as made:
        yield made


@pytest.fixture
def node(engine: Engine, tmp_path: Path) -> Node:
    return Node(engine, tmp_path)


async def test_move_overwrites_a_spare_copy_but_none_that_was_bound(node: Node) -> None:
    await node.create("source")
    for state in (RecordState.RECEIVED, RecordState.CURRENT):
        await node.copy("source", "moved")
        records = msgspec.json.encode({node.name("moved"): CopyRecord("id", 2, state)})
        await node.ask("KEEP", "moved", records=records)
    node.restart()
    await node.ask("DISCARD", "moved")
    with pytest.raises(TaskFailed, match="not overwritten"):
        await node.ask("RECEIVE", "moved")
    assert (node.files("moved") / "old").read_text() == "rows"


async def test_engine_regards_a_needed_volume_as_used_while_it_is_held(node: Node) -> None:
    files, name = await node.create("needed"), node.name("needed")
    await node.local.records.take_notice(Notice(needed={name: ["db"], node.name("gone"): ["db"]}))
    before = describe(files)
    async with node.local.holding():
        assert node.engine.docker("volume", "rm", name, check=False).returncode
    assert describe(files) == before and not node.files("gone").exists()
    node.engine.docker("volume", "rm", name)


@pytest.mark.parametrize("is_hidden", [False, True])
async def test_sources_of_bind_mounts_are_found_even_if_a_sandbox_hides_them(
    node: Node, tmp_path: Path, is_hidden: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    (root := tmp_path / "it's $private").mkdir(mode=0o700)
    shell('mkdir empty full; touch file full/x; ln -s "$PWD/full" directory; chown 999 .', root)
    if is_hidden:
        monkeypatch.setattr(hostpaths, "look", lambda *_: PathKind.UNKNOWN)
    wanted = {
        f"{root}/{name}": PathKind(name) for name in ("empty", "directory", "file", "missing")
    }
    paths = hostpaths.HostPaths(node.connector, {})
    await paths.survey(wanted, ())
    assert paths.kinds == wanted

    rebooted = hostpaths.HostPaths(node.connector, {path: path for path in wanted})
    await rebooted.survey(wanted, ())
    assert rebooted.unmounted == {f"{root}/empty", f"{root}/missing"}


@pytest.mark.parametrize("seed", range(int(os.environ.get("SWARMD_TREES", "1"))))
async def test_random_tree_arrives_by_a_move_and_by_an_archive(node: Node, seed: int) -> None:
    source, choices = await node.create("source"), random.Random(seed)
    grow(source, choices, 120)
    shell("mkdir d; touch f; chmod 4755 f", source)
    await node.copy("source", "moved", is_final=False)
    shell("mkdir e; chmod 1750 d e f; setfacl -bm g::rx,u:5:r d e f", source)  # hard for rsync
    change(source, choices, 120)
    wanted = describe(source)
    [size] = (await node.ask("INSPECT", "source")).sizes.values()
    assert size == pytest.approx(used_bytes(source), rel=0.1)  # A flush can allocate more blocks.
    await node.copy("source", "moved")
    await node.extract("imported", archive := await node.export("source"))
    grow(await node.create("replaced"), choices, 10)
    await node.extract("replaced", archive, replaces=True)
    for volume in ("source", "moved", "imported", "replaced"):
        assert describe(node.files(volume)) == wanted, volume
        assert used_bytes(node.files(volume)) < used_bytes(source) + HOLE_BYTES / 2, volume
    assert len(archive) < used_bytes(source) + HOLE_BYTES / 2 and not node.left_out


async def test_what_is_left_out_is_named(node: Node) -> None:
    source = await node.create("source")
    os.mknod(source / "disk", stat.S_IFBLK | 0o666, os.makedev(8, 0))
    os.mknod(source / "socket", stat.S_IFSOCK | 0o600)
    shell("mkfifo p; ln p q", source)
    named = {"the device disk"}
    for attribute in ("trusted.x", "security.NTACL"):
        os.setxattr(source / "old", attribute, b"1")
        named.add(f"the attribute {attribute} of old")
    await node.ask("INSPECT", "source")
    await node.copy("source", "moved")
    assert set(node.left_out) == named and (node.files("moved") / "socket").is_socket()
    node.left_out.clear()
    named |= {f"the hard links of the pipe {name}" for name in "pq"}
    await node.extract("imported", await node.export("source"))
    assert {name.replace("./", "") for name in node.left_out} == {*named, "the socket socket"}
    assert not devices_in(node.files("moved")) + devices_in(node.files("imported"))


async def test_path_that_is_too_long_fails_a_move(node: Node) -> None:
    script = f"for n in $(seq 20); do mkdir {'d' * 250}; cd d*; done; echo row >file"
    shell(script, await node.create("source"))
    with pytest.raises(TaskFailed):
        await node.copy("source", "moved", is_final=False)


async def test_hostile_archive_writes_nothing_outside(node: Node, tmp_path: Path) -> None:
    (outside := tmp_path / "outside").mkdir()
    (outside / "victim").write_text("good")
    before = describe(outside)
    for number, (case, archive) in enumerate(hostile_archives(str(outside)).items()):
        with suppress(TaskFailed):
            await node.extract(str(number), archive)
        assert describe(outside) == before and not devices_in(node.files(str(number))), case


async def test_peer_that_has_taken_over_rsync_is_confined(node: Node, tmp_path: Path) -> None:
    """Such a peer can run any command with the rights of the script."""
    attacks = (
        *("touch /x", "touch /usr/bin/x", "touch /usr/lib/x", "touch /pipes/x", "mknod sda b 8 0"),
        *(f"ls {tmp_path}", "ls /usr/local", "ls ../_data", "mount -o remount,rw /usr/bin"),
        *("grep -v lo: /proc/net/dev | grep eth", "setfattr -n trusted.x -v 1 ."),
    )
    helpers = VolumeHelpers(node.connector, tmp_path / "pipes")
    await node.create("data")
    for half, more in ((volumescripts.receive, ()), (volumescripts.send, ("touch x",))):
        lines = (f"if ({a}) >/dev/null 2>&1; then echo '{a}' >&2; fi" for a in (*attacks, *more))
        script = replace(half(is_final=True), text="\n".join(lines), harmless="")
        await helpers.run(script, node.name("data"))


@pytest.mark.parametrize("data", [b"", b"\x1f\0\0\0" + bytes(range(256)) * 99], ids=len)
async def test_copy_from_a_peer_that_sends_nonsense_is_not_kept(node: Node, data: bytes) -> None:
    with pytest.raises(TaskFailed):
        await node.ask("RECEIVE", "data", queue_of(data), is_final=True)
    with pytest.raises(TaskFailed, match="was lost"):
        await node.ask("KEEP", "data")


@pytest.mark.parametrize("renames", range(3))
async def test_replacement_that_stops_leaves_the_old_or_the_new(node: Node, renames: int) -> None:
    files = await node.create("data")
    await node.ask("IMPORT", "data", queue_of(NEW), replaces=True)
    for command in volumescripts.SWAP.text.split(";")[:renames]:
        shell(command, files.parent)
    node.restart()
    mounts = [{"type": "VOLUME", "source": node.name("data")}]
    await node.volumes.refuse_unfinished(api.ContainerSpec(mounts=mounts))
    assert os.listdir(files) == ["new" if renames == 2 else "old"]
    assert list(files.parent.glob("_*")) == [files]


async def test_old_files_are_usable_if_the_new_ones_cannot_be_removed(node: Node) -> None:
    files = await node.create("data")
    await node.ask("IMPORT", "data", queue_of(NEW), replaces=True)
    shell("rmdir pipes; touch pipes", node.folder)  # No helper can start.
    mounts = [{"type": "VOLUME", "source": node.name("data")}]
    await node.volumes.refuse_unfinished(api.ContainerSpec(mounts=mounts))
    with pytest.raises(TaskFailed, match="was lost"):
        await node.ask("KEEP", "data", replaces=True)
    assert os.listdir(files) == ["old"]
