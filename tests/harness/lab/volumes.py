"""The files of volumes on a lab's engines, and swarmctl for the commands that carry them."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from subprocess import CompletedProcess

from tests.harness.lab.overlay import Lab
from tests.harness.lab.process import DaemonProcess
from tests.harness.lab.swarmds import Swarmd

# Run in a volume, it makes one of each kind of entry. The root is as PostgreSQL demands it.
SAMPLE = """
mkdir -p empty deep/$(printf 'n%.0s' $(seq 120)); head -c 700000 /dev/urandom >deep/random
touch 'ä b' deep/n*/. ; echo x >tool; chown 7:8 tool; chmod 4750 tool; ln tool deep/same
ln -s /etc/passwd outside; chown -h 5:6 outside; mkfifo pipe; chown 3000000:9 empty
setfattr -n user.id -v 42 tool; setfacl -m u:5:rw,d:g:6:r deep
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


def node_from(lab: Lab, host: str, tree: Path) -> Swarmd:
    """Add a node without overlay networks that runs the sources in `tree`. Only the first leads."""
    code = f"sys.path.insert(0, '{tree}'); runpy.run_module('swarmd', run_name='__main__')"
    args = ("--engine", f"unix://{lab.engines[host].socket}", "--network-service=none")
    daemon = Swarmd(host, lan=lab.lan, args=args, program=("-c", f"import runpy, sys; {code}"))
    lab.enter_swarm(lab.enter_context(daemon), manager=False)
    return daemon


def directory_of(lab: Lab, host: str, volume: str) -> Path:
    """Return the directory with the files of a volume."""
    return Path(lab.engines[host].json("volume", "inspect", volume)[0]["Mountpoint"])


def volumes_on(lab: Lab, host: str) -> list[str]:
    """Return the names of an engine's volumes."""
    return lab.engines[host].docker("volume", "ls", "-q").stdout.split()


@contextmanager
def unreadable(lab: Lab, host: str, directory: Path) -> Iterator[None]:
    """Make each access to a directory fail, as on a bad disk: mount a FUSE without a server."""
    mount = "mount -i -t fuse -o fd=3,rootmode=40000,user_id=0,group_id=0 dead $0 3<>/dev/fuse"
    lab.lan.host(host).run(["sh", "-ec", mount, str(directory)])
    try:
        yield
    finally:
        lab.lan.host(host).run(["umount", "--lazy", str(directory)])
