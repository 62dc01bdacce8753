"""The files of volumes on a lab's engines, and swarmctl for the commands that carry them."""

from __future__ import annotations

import os
import stat
import sys
from pathlib import Path
from subprocess import CompletedProcess

from tests.harness.lab.overlay import Lab
from tests.harness.lab.process import DaemonProcess

# Run in a volume, it makes one of each kind of entry. The root is as PostgreSQL demands it.
SAMPLE = """
mkdir -p empty deep/$(printf 'n%.0s' $(seq 120)); head -c 700000 /dev/urandom >deep/random
touch 'ä b' deep/n*/. ; echo x >tool; chown 7:8 tool; chmod 4750 tool; ln tool deep/same
ln -s /etc/passwd outside; chown -h 5:6 outside; mkfifo pipe; chown 3000000:9 empty
chmod 1777 empty; touch -d 2001-02-03 tool deep; chown 999:998 .; chmod 700 .
"""


def swarmctl(node: DaemonProcess) -> list[str]:
    """Return the command line of swarmctl for a daemon."""
    return ["env", "-C", "/", sys.executable, "-m", "swarmctl", "-H", f"unix://{node.socket}"]


def ctl(lab: Lab, *args: str, check: bool = True, at: str = "") -> CompletedProcess[str]:
    """Run swarmctl against the manager `at`, or against the first one.

    An update is repeated if a node's report or a rollout has changed its object at that moment.
    """
    node = lab.nodes[at] if at else lab.manager
    for _ in range(3):
        done = node.run([*swarmctl(node), *args], False, 240)
        if "update out of sequence" not in done.stderr:
            break
    assert not check or done.returncode == 0, done.stdout + done.stderr
    return done


def directory_of(lab: Lab, host: str, volume: str) -> Path:
    """Return the directory with the files of a volume."""
    return Path(lab.engines[host].json("volume", "inspect", volume)[0]["Mountpoint"])


def volumes_on(lab: Lab, host: str) -> list[str]:
    """Return the names of an engine's volumes."""
    return lab.engines[host].docker("volume", "ls", "-q").stdout.split()


def describe(root: Path) -> dict[str, tuple[object, ...]]:
    """Return all that a copy of a directory must preserve, by path. It reads the files directly."""
    found = {}
    for path in (root, *root.rglob("*")):
        status = path.lstat()
        facts: tuple[object, ...] = (stat.filemode(status.st_mode), status.st_uid, status.st_gid)
        if path.is_symlink():
            facts += (os.readlink(path),)
        elif path.is_file():
            facts += (int(status.st_mtime), status.st_nlink, hash(path.read_bytes()))
        elif path.is_dir() and path != root:
            facts += (int(status.st_mtime),)
        found[str(path.relative_to(root))] = facts
    return found
