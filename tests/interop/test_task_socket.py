"""A task that mounts the Docker socket gets swarmd's API, also after swarmd has restarted."""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.harness.lab.engines import require_engine, wait_until
from tests.harness.lab.overlay import Lab
from tests.harness.lab.rest import Rest

pytestmark = [pytest.mark.engine, pytest.mark.timeout(300)]

SOURCES = {"usual": "/var/run/docker.sock", "run": "/run/docker.sock", "engine": "", "own": ""}


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    """Run one task that has mounted each of the sockets below /run."""
    require_engine("busybox")
    with Lab() as made:
        node = made.node("m", manager=True, args=("--network-service", "none"))
        os.chown(made.engines["m"].socket, 0, 4711)
        sources = SOURCES | {"engine": made.engines["m"].socket, "own": node.socket}
        mounts = [f"--mount=type=bind,src={src},dst=/run/{name}" for name, src in sources.items()]
        made.service("dash", "--read-only", "--restart-delay=0s", *mounts, script="sleep 9999")
        made.wait_running("dash")
        yield made


def mounted(lab: Lab, name: str = "usual") -> Path:
    """Return the path under which the test sees a socket of the running task."""
    [task] = lab.wait_running("dash")
    return Path(f"/proc/{task['Status']['ContainerStatus']['PID']}/root/run/{name}")


def services(path: Path) -> list[str]:
    with Rest(path, 40) as rest:
        return [one["Spec"]["Name"] for one in rest.call("GET", "/services")]


def keepers(lab: Lab) -> list[int]:
    return lab.lan.host("m").processes(f"{lab.manager.socket.parent}/api/keeper")


@pytest.mark.parametrize("name", SOURCES)
def test_the_mounted_socket_knows_the_swarm(lab: Lab, name: str) -> None:
    assert services(mounted(lab, name)) == ["dash"]


def test_it_has_the_owner_and_mode_of_the_engines_socket(lab: Lab) -> None:
    found = mounted(lab).stat()
    assert (found.st_uid, found.st_gid, found.st_mode & 0o777) == (0, 4711, 0o660)


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL])
def test_it_works_after_a_restart_of_swarmd(lab: Lab, number: int) -> None:
    path = mounted(lab)
    lab.manager.signal(number)
    lab.manager.start()
    assert services(path) == ["dash"]
    assert mounted(lab) == path, "the task goes on"


def test_a_killed_keeper_is_replaced(lab: Lab) -> None:
    path, [first] = mounted(lab), keepers(lab)
    os.kill(first, signal.SIGKILL)
    wait_until("another keeper runs", lambda: set(keepers(lab)) - {first})
    lab.manager.restart()
    assert services(path) == ["dash"]


def test_the_task_is_replaced_if_swarmd_and_its_keeper_were_lost(lab: Lab) -> None:
    path = mounted(lab)
    lab.manager.kill()
    os.kill(keepers(lab)[0], signal.SIGKILL)
    wait_until("the keeper has ended", lambda: not keepers(lab))
    lab.manager.start()
    wait_until("the task is replaced", lambda: mounted(lab) != path, 60)
    assert services(mounted(lab)) == ["dash"]
    assert any(
        "socket of this task was lost" in t["Status"].get("Err", "") for t in lab.tasks("dash")
    )


def test_without_root_the_access_is_given_by_an_access_list(lab: Lab, place: Path) -> None:
    model, own = lab.engines["m"].socket, place / "own"
    own.touch()
    os.chown(own, 1234, 1234)
    lab.engines["m"].root.chmod(0o711)
    code = (
        "import os, sys; from swarmd.daemon.tasksocket import copy_access; "
        "os.setgroups([]); os.setgid(1234); os.setuid(1234); copy_access(*sys.argv[1:])"
    )
    lab.manager.run([sys.executable, "-c", code, str(model), str(own)])

    def may_write(uid: int, gid: int) -> bool:
        drop = [f"--reuid={uid}", f"--regid={gid}", "--clear-groups", "--bounding-set=-all"]
        command = ["setpriv", *drop, "--inh-caps=-all", "sh", "-c", f": >> {own}"]
        return lab.manager.run(command, check=False).returncode == 0

    assert [may_write(0, 0), may_write(5, 4711), may_write(5, 5)] == [True, True, False]
