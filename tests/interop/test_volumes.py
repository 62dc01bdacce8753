"""A task stays with the file in its volume, on two swarmd nodes with real engines."""

from __future__ import annotations

import json
import sys
from collections.abc import Iterator
from pathlib import Path
from subprocess import CompletedProcess

import pytest

from tests.harness.lab.compose import require_compose
from tests.harness.lab.engines import require_engine, wait_until
from tests.harness.lab.overlay import PROGRAMS, Lab

pytestmark = [pytest.mark.engine, pytest.mark.timeout(400)]

# Each task adds a line to the file, so its length tells whether a task has had another volume.
COMMAND = ["sh", "-c", "echo start >> /data/starts; exec sleep 600"]


def ctl(lab: Lab, *args: str, check: bool = True) -> CompletedProcess[str]:
    command = [sys.executable, "-m", "swarmctl", "-H", f"unix://{lab.manager.socket}", *args]
    done = lab.manager.run(["env", "-C", "/", *command], False, 180)
    assert not check or done.returncode == 0, done.stderr
    return done


def wait_for_starts(lab: Lab, node: str, volume: str, count: int) -> None:
    read = ("run", "--rm", "--network=none", f"-v={volume}:/data", "busybox", "cat", "/data/starts")

    def is_reached() -> bool:
        return len(lab.engines[node].docker(*read, check=False).stdout.split()) == count

    wait_until(f"{count} tasks have started with {volume} on {node}", is_reached, 90)


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    """Start a swarm whose worker already has the volumes `old` and `memory`."""
    require_engine(*PROGRAMS)
    require_compose()
    with Lab() as made:
        made.start_engines("m", "w")
        made.engines["w"].docker("volume", "create", "old")
        tmpfs = ("--opt=type=tmpfs", "--opt=device=tmpfs", "--opt=o=size=1m")
        made.engines["w"].docker("volume", "create", *tmpfs, "memory")
        made.node("m", manager=True)
        made.node("w")
        yield made


def test_file_survives_updates_a_drain_and_a_new_deploy(lab: Lab, tmp_path: Path) -> None:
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
        ctl(lab, "service", "update", "-d", "--force", "shop_db")
        wait_for_starts(lab, "w", "shop_data", count)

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
    assert "shop_data w bound shop_db" in " ".join(ctl(lab, "volume", "ls").stdout.split())
    assert json.loads(ctl(lab, "volume", "inspect", "shop_data").stdout)[0]["Copies"][0]["Bound"]

    warned = ctl(lab, "node", "update", "--availability=drain", "w").stderr
    assert "the volume shop_data is on node w" in warned
    wait_until("the task waits", lambda: reason in str(lab.get("/info")["Warnings"]))
    ctl(lab, "volume", "release", "--force", "shop_data")
    wait_for_starts(lab, "m", "shop_data", 1)
    ctl(lab, "node", "update", "--availability=active", "w")


def test_task_goes_to_the_only_node_that_has_its_volume(lab: Lab) -> None:
    ctl(lab, "node", "update", "--availability=pause", "w")
    create = ("service", "create", "-d", "--no-resolve-image", "--name=app")
    ctl(lab, *create, "--mount=src=old,dst=/data", "busybox", *COMMAND)
    error = wait_until("the task waits", lambda: lab.error_of("app", "pending"))
    assert error.startswith("volume old is on node w, which is paused")
    ctl(lab, "node", "update", "--availability=active", "w")
    wait_for_starts(lab, "w", "old", 1)


def test_volume_with_other_options_is_not_used(lab: Lab) -> None:
    options = "volume-opt=type=tmpfs,volume-opt=device=tmpfs,volume-opt=o=size=2m"
    mount = f"--mount=src=memory,dst=/data,volume-driver=local,{options}"
    lab.service("cache", mount, "--restart-condition=none", on="w")
    error = wait_until("the task is rejected", lambda: lab.error_of("cache", "rejected"), 90)
    assert "volume memory on this node was created with other options (o)" in error
