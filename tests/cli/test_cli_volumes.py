"""`swarmctl volume`, and what `node rm` says about volumes."""

from __future__ import annotations

import json
import re
import subprocess
from pathlib import Path
from tarfile import REGTYPE

import pytest

from tests.cli.conftest import Run
from tests.harness.archives import archive_of
from tests.harness.fakes.fakedaemon import FakeDaemon, Reply

BOUND = {"NodeID": "id1", "Hostname": "w1", "NodeState": "down", "Bound": True, "Services": ["db"]}
OTHER = {"NodeID": "id2", "Hostname": "w2", "NodeState": "ready", "Bound": False, "Services": []}
OLD = {"Tasks": [], "Size": 2048, "State": "outdated", "LastUsed": "2001-01-01T00:00:00Z"}
DATA = {"Name": "data", "Copies": [BOUND | {"Tasks": []}, OTHER | OLD]}


@pytest.fixture(autouse=True)
def volumes(daemon: FakeDaemon) -> None:
    daemon.on("GET", "/swarmd/volumes", [DATA]).on("GET", "/swarmd/volumes/data", DATA)


def test_ls_marks_other_copies(run: Run) -> None:
    lines = [" ".join(line.split()) for line in run("volume", "ls").out.splitlines()]
    assert [re.sub(r"\d+ years", "N years", line) for line in lines] == [
        "NAME NODE STATE SIZE USED BY LAST USED",
        "data w1 current (node down) N/A db unknown",
        "data w2 outdated 2KiB N years ago",
    ]
    assert run("volume", "ls", "-q").out == "data\n"
    assert json.loads(run("volume", "inspect", "data").out) == [DATA]
    assert run("volume", "inspect", "-f", "{{(index .Copies 0).Hostname}}", "data").out == "w1\n"


@pytest.mark.parametrize(
    ("flags", "node_id", "typed", "consequence"),
    [
        (["--empty"], "", "n", "start with an EMPTY volume"),
        (["--node", "w2"], "id2", "y", "will use the copy of data on w2"),
        (["--node", "w3"], "id3", "", "No copy is known on w3"),
    ],
)
def test_release_asks_first(
    run: Run, daemon: FakeDaemon, flags: list[str], node_id: str, typed: str, consequence: str
) -> None:
    daemon.on("POST", "/swarmd/volumes/data/release", {"Released": [BOUND], "NodeID": node_id})
    ran = run("volume", "release", *flags, "data", stdin=f"{typed}\n")
    assert (
        "data on w1 (last used: unknown) will no longer be used" in ran.out
        and consequence in ran.out
    )
    releases = [body for body in daemon.bodies() if body and not body.get("DryRun")]
    assert (ran.exit, releases) == (
        (0, [{"Node": "w2", "Empty": False}]) if typed == "y" else (1, [])
    )


@pytest.mark.parametrize(("node", "is_named"), [("w1", True), ("id1", True), ("w2", False)])
def test_node_rm_names_the_volumes_that_go_with_the_node(
    run: Run, daemon: FakeDaemon, node: str, is_named: bool
) -> None:
    daemon.on("DELETE", f"/nodes/{node}", {})
    ran = run("node", "rm", node)
    assert (ran.exit, ran.out) == (0, f"{node}\n")
    assert ("the volume data goes with node" in ran.err) == is_named


ARCHIVE = archive_of(("a", REGTYPE, "x" * 600), ("b", REGTYPE, "y"))


@pytest.mark.parametrize("length", [0, 700, 1536, 2560, len(ARCHIVE)])
def test_export_that_is_cut_leaves_no_file(
    run: Run, daemon: FakeDaemon, tmp_path: Path, length: int
) -> None:
    daemon.on(
        "POST", "/swarmd/volumes/data/export", Reply(chunks=[ARCHIVE[:length]] * bool(length))
    )
    (folder := tmp_path / "out").mkdir()
    ran = run("volume", "export", f"-o{folder}/a.tar", "data")
    if length < len(ARCHIVE):
        assert (ran.exit, list(folder.iterdir())) == (1, []) and "was interrupted" in ran.err
    else:
        assert (folder / "a.tar").read_bytes() == ARCHIVE
        assert "a.tar exists" in run("volume", "export", f"-o{folder}/a.tar", "data").err


@pytest.mark.parametrize("length", [700, 1536, 2560])
def test_tar_refuses_a_piped_export_that_is_cut(run: Run, daemon: FakeDaemon, length: int) -> None:
    daemon.on("POST", "/swarmd/volumes/data/export", Reply(chunks=[ARCHIVE[:length]]))
    ran = run("volume", "export", "data")
    listed = subprocess.run(["tar", "-t"], input=ran.out.encode(), capture_output=True)
    assert ran.exit == 1 and listed.returncode != 0 and listed.stdout.startswith(b"a\n")


@pytest.mark.parametrize("phase", ["done", "failed"])
def test_drain_begins_only_after_the_volumes_have_moved(
    run: Run, daemon: FakeDaemon, phase: str
) -> None:
    state = {"Volumes": ["data"], "From": "w1", "To": "w3", "Phase": phase, "Paused": False}
    daemon.on("GET", "/nodes/w1", {"ID": "id1"}).on(
        "POST", "/swarmd/volumes/data/move", {"ID": "t"}
    )
    daemon.on("GET", "/swarmd/transfers/t", state | {"Bytes": 0, "TotalBytes": 9, "Error": "full"})
    daemon.on("POST", "/swarmd/nodes/w1/drain", {"Warnings": []})
    ran = run("node", "drain", "--move-volumes", "-d", "w1")
    assert len(daemon.asked("POST")) == (2 if phase == "done" else 1)
    assert "volume rm data --node w1" in ran.out or "the data stays on w1: full" in ran.err


def test_rm_needs_a_choice_and_says_what_becomes_of_the_binding(
    run: Run, daemon: FakeDaemon
) -> None:
    assert "is on w1, w2: choose" in run("volume", "rm", "-f", "data").err
    daemon.on("GET", "/nodes/w1", {"ID": "id1"})
    assert "no longer bound" in run("volume", "rm", "--node=w1", "data", stdin="n\n").out
    assert daemon.asked("DELETE") == []
