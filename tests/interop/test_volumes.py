"""A task stays with the file in its volume, on two swarmd nodes with real engines."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.harness.lab.compose import require_compose
from tests.harness.lab.engines import require_engine, wait_until
from tests.harness.lab.overlay import PROGRAMS, Lab
from tests.harness.lab.volumes import SAMPLE, ctl, directory_of, unreadable, volumes_on
from tests.harness.trees import describe

pytestmark = [pytest.mark.engine, pytest.mark.timeout(400)]

# Each task adds a line to the file, so its length tells whether a task has had another volume.
COMMAND = ["sh", "-c", "echo start >> /data/starts; exec sleep 600"]


def wait_for_starts(lab: Lab, node: str, volume: str, count: int) -> None:
    """Read the file on the host: a container would create the volume, and count as its user."""
    wait_until(f"{node} has the volume {volume}", lambda: volume in volumes_on(lab, node), 90, 0.2)
    file = directory_of(lab, node, volume) / "starts"

    def is_reached() -> bool:
        return file.exists() and len(file.read_text().split()) == count

    wait_until(f"{count} tasks have started with {volume} on {node}", is_reached, 90)


def wait_for_listing(lab: Lab, text: str) -> None:
    """A node's sizes may be cached, and are missing if it is slow."""

    def is_listed() -> bool:
        return text in " ".join(ctl(lab, "volume", "ls").stdout.split())

    wait_until(f"volume ls shows {text!r}", is_listed, 90, 0.5)


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    """Start a swarm whose worker already has the volume `old`."""
    require_engine(*PROGRAMS)
    require_compose()
    with Lab() as made:
        made.start_engines("m", "w")
        made.engines["w"].docker("volume", "create", "old")
        made.node("m", manager=True)
        made.node("w")
        yield made


@pytest.fixture(autouse=True)
def no_services(lab: Lab) -> None:
    """Remove the services of earlier tests: parallel runs take the tests in any order."""
    for service in lab.get("/services"):
        lab.manager.docker("service", "rm", service["ID"])
    wait_until("the tasks are gone", lambda: not lab.get("/tasks"), 90)


def test_file_survives_updates_a_drain_and_a_new_deploy(lab: Lab, tmp_path: Path) -> None:
    def is_updated() -> bool:
        status = lab.get("/services/shop_db").get("UpdateStatus", {})
        return bool(status.get("State") == "completed")

    db = {"image": "busybox", "command": COMMAND, "volumes": ["data:/data"]}
    model = {"services": {"db": db | {"stop_grace_period": "0s"}}, "volumes": {"data": {}}}
    (tmp_path / "compose.yaml").write_text(json.dumps(model))
    deploy = (
        "stack",
        "deploy",
        "-d",
        "--resolve-image=never",
        f"-c{tmp_path}/compose.yaml",
        "shop",
    )
    ctl(lab, "node", "update", "--availability=pause", "m")
    ctl(lab, *deploy)
    wait_for_starts(lab, "w", "shop_data", 1)
    ctl(lab, "node", "update", "--availability=active", "m")
    for count in (2, 3):
        ctl(lab, "service", "update", "-d", "--force", "--update-monitor=1s", "shop_db")
        wait_for_starts(lab, "w", "shop_data", count)
        wait_until("the update is complete", is_updated, 90, 0.2)

    refused = ctl(lab, "node", "drain", "w", check=False)
    assert refused.returncode == 1 and "shop_data (shop_db)" in refused.stderr
    ctl(lab, "node", "drain", "--leave-waiting", "w")
    reason = "volume shop_data is on node w, which is drained"
    wait_until("the task says why it waits", lambda: reason in str(lab.get("/info")["Warnings"]))
    assert reason in ctl(lab, "service", "ps", "--no-trunc", "shop_db").stdout
    assert "swarmctl volume release shop_data" in ctl(lab, "task", "why", "shop_db").stdout
    ctl(lab, "node", "update", "--availability=active", "w")
    wait_for_starts(lab, "w", "shop_data", 4)

    ctl(lab, "stack", "rm", "shop")
    wait_until("the tasks are gone", lambda: not lab.get("/tasks"), 90)
    ctl(lab, *deploy)
    wait_for_starts(lab, "w", "shop_data", 5)
    assert "shop_data" not in lab.engines["m"].docker("volume", "ls", "-q").stdout
    wait_for_listing(lab, "shop_data w current 30B shop_db now")
    assert json.loads(ctl(lab, "volume", "inspect", "shop_data").stdout)[0]["Copies"][0]["Bound"]

    warned = ctl(lab, "node", "update", "--availability=drain", "w").stderr
    assert "the volume shop_data is on node w" in warned
    wait_until("the task waits", lambda: reason in str(lab.get("/info")["Warnings"]))
    ctl(lab, "volume", "release", "--force", "--empty", "shop_data")
    wait_for_starts(lab, "m", "shop_data", 1)
    ctl(lab, "node", "update", "--availability=active", "w")


def test_task_goes_to_the_only_node_that_has_its_volume(lab: Lab) -> None:
    ctl(lab, "node", "update", "--availability=pause", "w")
    create = (
        "service",
        "create",
        "-d",
        "--no-resolve-image",
        "--stop-grace-period=0s",
        "--name=app",
    )
    ctl(lab, *create, "--mount=src=old,dst=/data", "busybox", *COMMAND)
    error = wait_until("the task waits", lambda: lab.error_of("app", "pending"))
    assert error.startswith("volume old is on node w, which is paused")
    ctl(lab, "node", "update", "--availability=active", "w")
    wait_for_starts(lab, "w", "old", 1)


def test_volume_is_imported_moved_exported_and_removed(lab: Lab, tmp_path: Path) -> None:
    files, archive, exported = tmp_path / "files", tmp_path / "in.tar", tmp_path / "out.tar"
    files.mkdir()
    subprocess.run(["sh", "-ec", SAMPLE], cwd=files, check=True)
    subprocess.run(["tar", "--acls", "--xattrs", "-cf", archive, "-C", files, "."], check=True)
    wanted = describe(files)

    (tmp_path / "cut.tar").write_bytes(archive.read_bytes()[:400_000])
    cut = ctl(lab, "volume", "import", "--node=w", f"-i{tmp_path}/cut.tar", "pg", check=False)
    assert "the archive is incomplete" in cut.stderr and "pg" not in volumes_on(lab, "w")
    ctl(lab, "volume", "import", "--node=w", f"-i{archive}", "pg")
    assert describe(directory_of(lab, "w", "pg")) == wanted
    lab.service("pg", "--mount=src=pg,dst=/data", script="exec sleep 600")
    lab.wait_running("pg")
    assert describe(directory_of(lab, "w", "pg")) == wanted and lab.container("w", "pg")

    assert "Volume pg is on node m" in ctl(lab, "volume", "move", "pg", "m").stdout
    lab.wait_running("pg")
    assert describe(directory_of(lab, "m", "pg")) == wanted and lab.container("m", "pg")
    wait_for_listing(lab, "pg m current 683.6KiB pg now pg w outdated 683.6KiB")
    assert "volume rm pg --node w" in ctl(lab, "volume", "move", "pg", "w", check=False).stderr
    assert "is in use" in ctl(lab, "volume", "rm", "-f", "--node=m", "pg", check=False).stderr
    containers = ("ps", "--all", "--quiet", "--filter=volume=pg")
    wait_until("the old task is gone", lambda: not lab.engines["w"].docker(*containers).stdout, 90)
    ctl(lab, "volume", "rm", "-f", "--node=w", "pg")
    ctl(lab, "volume", "move", "pg", "w")
    lab.wait_running("pg")

    assert "can write to pg" in ctl(lab, "volume", "export", f"-o{exported}", "pg").stderr
    (tmp_path / "out").mkdir()
    subprocess.run(
        ["tar", "--acls", "--xattrs", "-xf", exported, "-C", tmp_path / "out"], check=True
    )
    assert describe(tmp_path / "out") == wanted
    for engine in lab.engines.values():
        left = engine.docker("ps", "-a").stdout + engine.docker("images").stdout
        assert "swarmd-volume-helper" not in left


def start_with_rows(lab: Lab, name: str) -> Path:
    """Start a service on w whose volume has the file `table/rows`, and return the directory."""
    ctl(lab, "node", "update", "--availability=pause", "m")
    lab.service(name, f"--mount=src={name},dst=/data", script="exec sleep 600")
    lab.wait_running(name)
    ctl(lab, "node", "update", "--availability=active", "m")
    lab.inside("w", name, "mkdir /data/table; seq 100000 >/data/table/rows; cp /data/*/rows /data")
    return directory_of(lab, "w", name)


def test_directory_that_cannot_be_read_fails_export_and_move(lab: Lab, tmp_path: Path) -> None:
    files = start_with_rows(lab, "bad")
    container = lab.container("w", "bad")
    with unreadable(lab, "w", files / "table"):
        for words in (("export", f"-o{tmp_path}/bad.tar", "bad"), ("move", "bad", "m")):
            failed = ctl(lab, "volume", *words, check=False)
            assert failed.returncode == 1 and "table" in failed.stderr, failed.stderr
    assert not any(tmp_path.iterdir()) and "bad" not in volumes_on(lab, "m")
    assert lab.container("w", "bad") == container


def test_replace_keeps_the_old_data_until_the_new_is_complete(lab: Lab, tmp_path: Path) -> None:
    files, whole, cut = start_with_rows(lab, "kept"), tmp_path / "whole.tar", tmp_path / "cut.tar"
    ctl(lab, "volume", "export", f"-o{whole}", "kept")
    cut.write_bytes(whole.read_bytes()[:700_000])
    saved = describe(files)
    (files / "later").write_text("row")
    latest, replace = describe(files), ("volume", "import", "--replace", "kept")
    ctl(lab, "service", "scale", "-d", "kept=0")
    assert "use --replace" in ctl(lab, "volume", "import", f"-i{whole}", "kept", check=False).stderr
    assert "incomplete" in ctl(lab, *replace, f"-i{cut}", check=False).stderr
    assert describe(files) == latest
    ctl(lab, *replace, f"-i{whole}")
    ctl(lab, "service", "scale", "-d", "kept=1")
    lab.wait_running("kept")
    assert (
        describe(files) == saved and lab.inside("w", "kept", "ls /data").stdout == "rows\ntable\n"
    )
