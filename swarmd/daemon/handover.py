"""Hands a node that root has started with `swarmd &` over to the systemd units. Tasks survive.

swarmd-net.service runs `swarmd --hand-over-to-units` before its own start, if the run directory
belongs to root. systemd itself then gives the state directory to the user of swarmd.service.
"""

from __future__ import annotations

import logging
import os
import pwd
import select
import signal
import socket
import struct
import subprocess
from contextlib import suppress
from pathlib import Path

from swarmd.base.errors import SwarmError
from swarmd.dataplane import protocol
from swarmd.dataplane.privileges import unprivileged_user

log = logging.getLogger(__name__)

# These values must match the systemd units.
UNIT_USER = "swarmd"
UNIT_RUN_DIR = Path("/run/swarmd")
UNIT_NAMESPACE = Path("/run/netns/swarmd")
STOP_TIMEOUT_SECONDS = 30.0
_CREDENTIALS = struct.Struct("3i")  # process, user and group


def hand_over() -> None:
    """End root's daemon and network service, and pass on their files and the router's namespace.

    Raises `SwarmError` if one of them does not end, and `OSError`.
    """
    daemon = listener_of(UNIT_RUN_DIR / "swarmd.sock")
    if daemon and "/swarmd.service" in Path(f"/proc/{daemon}/cgroup").read_text():
        return  # the operator has changed the unit, so that it runs as root
    _stop(daemon, "swarmd")
    _stop(listener_of(protocol.socket_path(UNIT_RUN_DIR)), "network service")
    router = protocol.service_directory(UNIT_RUN_DIR) / protocol.ROUTER_MOUNT
    if os.path.ismount(router):
        _move_namespace(router)
    for path in router.parent.glob("*"):  # `nobody` had them if the service's user did not exist
        os.chown(path, *unprivileged_user(), follow_symlinks=False)
    _chown_run_directory()


def listener_of(path: Path) -> int:
    """Return the id of the process that listens on a unix socket; 0 if there is none."""
    with suppress(OSError), socket.socket(socket.AF_UNIX) as client:
        client.connect(str(path))
        credentials = client.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
        return int(_CREDENTIALS.unpack(credentials)[0])
    return 0


def _stop(pid: int, name: str) -> None:
    if not pid:
        return
    log.info("stopping the %s that was started by hand (process %d)", name, pid)
    with suppress(ProcessLookupError), os.fdopen(os.pidfd_open(pid)) as process:
        signal.pidfd_send_signal(process.fileno(), signal.SIGTERM)
        if not select.select([process], [], [], STOP_TIMEOUT_SECONDS)[0]:
            raise SwarmError(f"the {name} with the process id {pid} does not stop: end it")


def _move_namespace(router: Path) -> None:
    """Mount the router's namespace, with all its devices, where the unit looks for it."""
    script = 'ip netns delete "$1" 2>/dev/null; ip netns add "$1" && umount "$2" && '
    script += 'mount --bind "$3" "$2" && umount --lazy "$3"'
    names = (UNIT_NAMESPACE.name, UNIT_NAMESPACE, router)
    done = subprocess.run(["sh", "-c", script, "-", *names], capture_output=True, text=True)
    if done.returncode != 0:
        raise SwarmError(f"the router's namespace cannot be moved: {done.stderr.strip()}")


def _chown_run_directory() -> None:
    """Secrets, and the sockets that tasks have mounted, keep the owners that containers expect.

    The directory itself comes last: until then, the unit's user can change nothing in it.
    """
    user = pwd.getpwnam(UNIT_USER)
    inner = [path for path in UNIT_RUN_DIR.glob("*/*") if path.parent.name != "net"]
    given = [path for path in inner if path.is_dir() or path.name == "keeper"]
    for path in (*given, *UNIT_RUN_DIR.iterdir(), UNIT_RUN_DIR):
        os.chown(path, user.pw_uid, user.pw_gid, follow_symlinks=False)
