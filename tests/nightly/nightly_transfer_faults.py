"""A move meets a kill, a power cut or a full disk in each phase, or a node that cannot take part.

Each worker's engine has an ext4 file system of its own, which forgets in a power cut what was not
flushed. Needs loop devices, and the project's git history.
"""

from __future__ import annotations

import fcntl
import os
import random
import struct
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext, suppress
from pathlib import Path
from tarfile import REGTYPE

import pytest

from tests.harness.archives import archive_of
from tests.harness.history import ROOT, export_commit
from tests.harness.lab.engines import gate, require_engine, wait_until
from tests.harness.lab.overlay import PROGRAMS, Lab, import_image
from tests.harness.lab.rest import Rest
from tests.harness.lab.volumes import ctl, directory_of, node_from, volumes_on
from tests.harness.trees import TOOLS, describe, grow

pytestmark = [pytest.mark.engine, pytest.mark.timeout(600)]

PHASES = ("checking", "precopying", "stopping", "copying", "binding", "done")
FAULTS = ("kill-m", "kill-a", "kill-b", "power-a", "power-b", "full-a", "full-b")
WITH_ARCHIVE_API = "f5634629"
WRITER = "while :; do echo $RANDOM >>/data/rows; sleep 0.3; done"
EXT4_IOC_SHUTDOWN, NO_LOG_FLUSH = 0x8004587D, 2


def seen_by(lab: Lab, host: str, path: Path) -> Path:
    return Path(f"/proc/{lab.engines[host].pid}/root{path}")


def files_of(lab: Lab, host: str, volume: str) -> Path:
    return seen_by(lab, host, directory_of(lab, host, volume))


def boot_engine(lab: Lab, host: str) -> None:
    engine = lab.engines[host]
    engine.clean_up()
    engine.host.run(["sh", "-ec", "cd $0; rm -rf exec pid; mount disk data", str(engine.root)])
    engine.start()


def cut_power(lab: Lab, host: str) -> None:
    disk = os.open(seen_by(lab, host, lab.engines[host].root / "data"), os.O_RDONLY)
    fcntl.ioctl(disk, EXT4_IOC_SHUTDOWN, struct.pack("I", NO_LOG_FLUSH))
    os.close(disk)
    lab.nodes[host].kill()
    lab.lan.host(host).kill_all()
    copy = "cd $0; cp disk next; mv next disk"  # The dead file system may still hold the old file.
    subprocess.run(["sh", "-ec", copy, lab.engines[host].root], check=True)
    boot_engine(lab, host)
    lab.nodes[host].start()


@contextmanager
def full_disk(lab: Lab, host: str, spare_bytes: int = 0) -> Iterator[None]:
    filler = seen_by(lab, host, lab.engines[host].root / "data/filler")
    with filler.open("wb") as file:
        with suppress(OSError):
            os.posix_fallocate(file.fileno(), 0, 1 << 30)
        file.truncate(filler.stat().st_size - spare_bytes)
    try:
        yield
    finally:
        filler.unlink()


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    """Start the manager m, which runs no tasks, and the workers a and b."""
    require_engine(*PROGRAMS, *TOOLS, "mkfs.ext4")
    with Lab() as made:
        made.start_engines("m", "a", "b")
        made.node("m", manager=True)
        for host in "ab":
            disk = made.engines[host].root / "disk"
            subprocess.run(["mkfs.ext4", "-qm0", "-b4096", disk, "600M"], check=True)
            boot_engine(made, host)
            import_image(made.engines[host])
            made.node(host)
        ctl(made, "node", "update", "--availability=pause", "m")
        yield made


@contextmanager
def service_on(lab: Lab, host: str, other: str, name: str) -> Iterator[list[str]]:
    """Run a service that appends to `rows`. Yields the description of its directory `tree`."""
    ctl(lab, "node", "update", "--availability=pause", other)
    lab.service(name, f"--mount=src={name},dst=/data", "--restart-delay=1s", script=WRITER)
    try:
        lab.wait_running(name)
        ctl(lab, "node", "update", "--availability=active", other)
        (tree := files_of(lab, host, name) / "tree").mkdir()
        (tree / "large").write_bytes(os.urandom(5 << 20))
        grow(tree, random.Random(name), 10)
        for engine in lab.engines:
            subprocess.run(["sync", "-f", seen_by(lab, engine, lab.engines[engine].root / "data")])
        yield describe(tree)
    finally:
        print(lab.manager.docker("service", "ps", "--no-trunc", name).stdout)
        lab.manager.docker("service", "rm", name)


def runs_rsync(lab: Lab, host: str) -> bool:
    found = subprocess.run(["pgrep", "-x", "rsync"], capture_output=True).stdout.split()
    return bool(set(map(int, found)).intersection(lab.lan.host(host).processes("")))


def running_on(lab: Lab, name: str) -> str:
    def found() -> str:
        label = f"--filter=label=com.docker.swarm.service.name={name}"
        return "".join(h for h in "ab" if lab.engines[h].docker("ps", "-q", label).stdout)

    lab.wait_running(name, timeout=150)
    return str(wait_until(f"{name} has a container", found, 150, 0.5))


@pytest.mark.parametrize("phase", PHASES)
@pytest.mark.parametrize("fault", FAULTS)
def test_move_leaves_the_data_whole(lab: Lab, fault: str, phase: str) -> None:
    name, (kind, host), state = f"{fault}-{phase}", fault.split("-"), {"Phase": ""}

    def is_in(*phases: str) -> bool:
        with suppress(Exception):  # The manager may be starting.
            state.update(lab.get(f"/swarmd/transfers/{id}"))
        return state["Phase"] in (*phases, "failed")

    with service_on(lab, "a", "b", name) as wanted:
        with Rest(lab.manager.socket) as rest:
            id = rest.call("POST", f"/swarmd/volumes/{name}/move", {"Node": "b"})["ID"]
        wait_until(phase, lambda: is_in(*PHASES[PHASES.index(phase) :]), 120, 0.01)
        met = state["Phase"]
        if met.endswith("copying"):
            wait_until("rsync runs", lambda: not is_in(met) or runs_rsync(lab, "b"), 120, 0.01)
        if kind == "kill":
            lab.nodes[host].kill()
            lab.nodes[host].start()
        elif kind == "power":
            cut_power(lab, host)
        with full_disk(lab, host) if kind == "full" else nullcontext():
            wait_until("the move has ended", lambda: is_in("done"), 200, 0.3)
        home = running_on(lab, name)
        print(f"{name}: met {met}, {state['Phase']}, runs on {home} {state['Error']}")
        assert met != "failed" and describe(files_of(lab, home, name) / "tree") == wanted
        if home == "a":
            ctl(lab, "volume", "move", name, "b")
        assert running_on(lab, name) == "b"
        old, new = files_of(lab, "a", name), files_of(lab, "b", name)
        assert describe(old / "tree") == describe(new / "tree") == wanted
        assert (new / "rows").read_bytes().startswith((old / "rows").read_bytes())


def test_replacement_survives_a_full_disk_and_a_power_cut(lab: Lab, tmp_path: Path) -> None:
    (tmp_path / "old").write_bytes(archive_of(("old", REGTYPE, "rows")))
    (tmp_path / "new").write_bytes(archive_of(("new", REGTYPE, "x" * (40 << 20))))
    ctl(lab, "volume", "import", "--node=b", f"-i{tmp_path}/old", "data")
    replace = ("volume", "import", "--replace", f"-i{tmp_path}/new", "data")
    with full_disk(lab, "b", 30 << 20):
        assert "tar: new: " in ctl(lab, *replace, check=False).stderr
        assert not (files_of(lab, "b", "data").parent / "_import").exists()
    assert os.listdir(files_of(lab, "b", "data")) == ["old"]
    ctl(lab, *replace)
    cut_power(lab, "b")
    assert [
        path.read_text() == "x" * (40 << 20) for path in files_of(lab, "b", "data").iterdir()
    ] == [True]


@pytest.mark.parametrize("host", "ab")
def test_host_without_rsync_stops_no_task(lab: Lab, host: str, tmp_path: Path) -> None:
    hide = "mknod $0/rsync c 0 0; mount -t overlay -o lowerdir=$0:/usr/bin overlay /usr/bin"
    with service_on(lab, "a", "b", name := f"bare-{host}"):
        container = lab.container("a", name)
        lab.lan.host(host).run(["sh", "-ec", hide, str(tmp_path)])
        error = ctl(lab, "volume", "move", name, "b", check=False).stderr
        lab.lan.host(host).run(["umount", "--lazy", "/usr/bin"])
        assert f"node {host}: the host lacks rsync: install" in error
        assert lab.container("a", name) == container and name not in volumes_on(lab, "b")


@pytest.mark.parametrize("old", "mw")
def test_older_leader_or_worker_stops_no_task(old: str, tmp_path: Path) -> None:
    require_engine(*PROGRAMS, *TOOLS)
    gate(export_commit(WITH_ARCHIVE_API, tmp_path))
    (archive := tmp_path / "in.tar").write_bytes(archive_of(("file", REGTYPE, "rows")))
    with Lab() as lab:
        lab.start_engines("m", "w")
        for host in "mw":
            node_from(lab, host, tmp_path if host == old else ROOT)
        for source, target in ("mw", "wm"):
            with service_on(lab, source, target, name := f"on-{source}"):
                container = lab.container(source, name)
                assert "upgrade" in ctl(lab, "volume", "move", name, target, check=False).stderr
                assert lab.container(source, name) == container
                assert name not in volumes_on(lab, target)
        for words in (("export", f"-o{tmp_path}/out"), ("import", "--replace", f"-i{archive}")):
            assert "upgrade" in ctl(lab, "volume", *words, "on-w", check=False).stderr
