"""The state directory and a backup of each version, which every later version must read.

tests/fixtures/releases/VERSION has both, and the objects that the release's API showed. The keys
in them belong to no real swarm. Record those of this version with
`python -m tests.nightly.nightly_versions`, and never change them after the release.
"""

from __future__ import annotations

import json
import subprocess
from pathlib import Path
from typing import Any

import pytest

from swarmd import VERSION
from tests.harness.lab.engines import require_netns
from tests.harness.lab.lan import Lan, wait_until
from tests.harness.lab.process import ROOT
from tests.harness.lab.swarmds import Swarmd

pytestmark = [pytest.mark.netns, pytest.mark.timeout(300)]

FIXTURES = ROOT / "tests/fixtures/releases"
RELEASES = sorted(path.name for path in FIXTURES.glob("*"))
ADDRESSES = ("--listen-addr", "127.0.0.1:2377", "--advertise-addr", "127.0.0.1:2377")
PASSPHRASE = "a passphrase for tests\n"
SERVICE = ("service", "create", "--detach", "--no-resolve-image")


def objects(manager: Swarmd) -> dict[str, Any]:
    """Return the id and the spec of each object, and the swarm's root certificate."""

    def inspect(kind: str) -> list[Any]:
        ids = sorted(manager.ctl(kind, "ls", "--quiet").stdout.split())
        return list(json.loads(manager.ctl(kind, "inspect", *ids).stdout))

    found: dict[str, Any] = {
        kind: {item["ID"]: item["Spec"] for item in inspect(kind)}
        for kind in ("node", "service", "secret", "config")
    }
    found["network"] = {item["Id"]: item["IPAM"] for item in inspect("network")}
    found["ca"] = manager.ctl("ca").stdout
    return found


def without_new_fields(now: Any, recorded: Any) -> Any:
    """Return `now` without the keys that `recorded` lacks, since a release may add fields."""
    if isinstance(now, dict) and isinstance(recorded, dict):
        return {key: without_new_fields(now[key], recorded[key]) for key in recorded if key in now}
    return now


def check_swarm(manager: Swarmd, release: str) -> None:
    recorded = json.loads((FIXTURES / release / "objects.json").read_text())
    wait_until("it leads", lambda: not manager.ctl("node", "ls", check=False).returncode, 60)
    assert without_new_fields(objects(manager), recorded) == recorded
    manager.ctl("service", "update", "--detach", "--replicas=3", "web")
    slots = ("service", "ps", "--quiet", "--filter=desired-state=running", "web")
    wait_until("it makes a third task", lambda: len(manager.ctl(*slots).stdout.split()) == 3, 60)


def test_this_version_is_recorded() -> None:
    assert VERSION in RELEASES


@pytest.mark.parametrize("release", RELEASES)
def test_the_state_of_a_release_is_read(release: str) -> None:
    require_netns()
    with Lan() as lan, Swarmd("m", lan=lan) as manager:
        manager.stop()
        state = FIXTURES / release / "state.tar.xz"
        subprocess.run(["tar", "-xf", state, "-C", manager.state_dir], check=True)
        manager.start()
        check_swarm(manager, release)


@pytest.mark.parametrize("release", RELEASES)
def test_the_backup_of_a_release_is_restored(release: str) -> None:
    require_netns()
    with Lan() as lan, Swarmd("m", lan=lan) as manager:
        backup = str(FIXTURES / release / "backup.age")
        manager.ctl("backup", "restore", *ADDRESSES, *passphrase_option(manager), backup)
        check_swarm(manager, release)


def passphrase_option(manager: Swarmd) -> tuple[str, str]:
    (manager.root / "passphrase").write_text(PASSPHRASE)
    return "--passphrase-file", str(manager.root / "passphrase")


def record(folder: Path) -> None:
    """Start a swarm with objects of each kind, and write its files into `folder`."""
    folder.mkdir(parents=True, exist_ok=True)
    with Lan() as lan, Swarmd("m", lan=lan) as manager:
        # The node's certificate lasts 19 years, and the log has a snapshot with entries after it.
        manager.ctl("init", *ADDRESSES, "--cert-expiry=166440h", "--snapshot-interval=10")
        (manager.root / "data").write_text("data")
        for kind in ("secret", "config"):
            manager.ctl(kind, "create", kind, str(manager.root / "data"))
        manager.ctl("network", "create", "--driver=overlay", "back")
        manager.ctl("node", "update", "--label-add=site=north", "m")
        manager.ctl("token", "create", "--ttl=1h")
        manager.ctl(
            *(*SERVICE, "--name=web", "--replicas=2", "--network=back", "--publish=8080:80"),
            *("--secret=secret", "--config=config", "--mount=src=data,dst=/data", "nginx"),
        )
        manager.ctl("service", "update", "--detach", "--env-add=A=b", "web")
        manager.ctl(*SERVICE, "--name=agent", "--mode=global", "busybox")
        manager.ctl(*SERVICE, "--name=job", "--schedule=@yearly", "busybox")
        backup = str(folder / "backup.age")
        manager.ctl("backup", "create", "--force", *passphrase_option(manager), backup)
        (folder / "objects.json").write_text(json.dumps(objects(manager), indent=1) + "\n")
        manager.stop()
        state = folder / "state.tar.xz"
        subprocess.run(["tar", "-cJSf", state, "-C", manager.state_dir, "."], check=True)


if __name__ == "__main__":
    record(FIXTURES / VERSION)
