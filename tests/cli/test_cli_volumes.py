"""`swarmctl volume`, and what `node rm` says about volumes."""

from __future__ import annotations

import json

import pytest

from tests.cli.conftest import Run
from tests.harness.fakes.fakedaemon import FakeDaemon

BOUND = {"NodeID": "id1", "Hostname": "w1", "NodeState": "down", "Bound": True, "Services": ["db"]}
OTHER = {"NodeID": "id2", "Hostname": "w2", "NodeState": "ready", "Bound": False, "Services": []}
DATA = {"Name": "data", "Copies": [BOUND | {"Tasks": []}, OTHER | {"Tasks": []}]}


@pytest.fixture(autouse=True)
def volumes(daemon: FakeDaemon) -> None:
    daemon.on("GET", "/swarmd/volumes", [DATA]).on("GET", "/swarmd/volumes/data", DATA)


def test_ls_marks_other_copies(run: Run) -> None:
    lines = [" ".join(line.split()) for line in run("volume", "ls").out.splitlines()]
    assert lines == [
        "NAME NODE STATE USED BY",
        "data w1 bound (node down) db",
        "data w2 other copy",
    ]
    assert run("volume", "ls", "-q").out == "data\n"
    assert json.loads(run("volume", "inspect", "data").out) == [DATA]
    assert run("volume", "inspect", "-f", "{{(index .Copies 0).Hostname}}", "data").out == "w1\n"


@pytest.mark.parametrize(
    ("flags", "node_id", "typed", "consequence"),
    [
        ([], "", "n", "EMPTY volume, or with another copy (on w2)"),
        (["--node", "w2"], "id2", "y", "will use the copy of data on w2"),
        (["--node", "w3"], "id3", "", "No copy is known on w3"),
    ],
)
def test_release_asks_first(
    run: Run, daemon: FakeDaemon, flags: list[str], node_id: str, typed: str, consequence: str
) -> None:
    daemon.on("POST", "/swarmd/volumes/data/release", {"Released": [BOUND], "NodeID": node_id})
    ran = run("volume", "release", *flags, "data", stdin=f"{typed}\n")
    assert "The data of data on w1 will no longer be used" in ran.out and consequence in ran.out
    releases = [body for body in daemon.bodies() if body and not body.get("DryRun")]
    assert (ran.exit, releases) == ((0, [{"Node": "w2"}]) if typed == "y" else (1, []))


@pytest.mark.parametrize(("node", "is_named"), [("w1", True), ("id1", True), ("w2", False)])
def test_node_rm_names_the_volumes_that_go_with_the_node(
    run: Run, daemon: FakeDaemon, node: str, is_named: bool
) -> None:
    daemon.on("DELETE", f"/nodes/{node}", {})
    ran = run("node", "rm", node)
    assert (ran.exit, ran.out) == (0, f"{node}\n")
    assert ("the volume data goes with node" in ran.err) == is_named
