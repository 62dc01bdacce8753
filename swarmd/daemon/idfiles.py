"""Small files of the daemon: its process id, and the id of the installation."""

from __future__ import annotations

import contextlib
import logging
import os
import re
from collections.abc import Iterator
from pathlib import Path

from swarmd.base.entropy import SystemEntropy, new_id
from swarmd.node.statedir import write_atomically

log = logging.getLogger("swarmd")

_ID = re.compile(rb"[0-9A-Za-z:_-]{1,128}")


@contextlib.contextmanager
def pidfile(path: Path) -> Iterator[None]:
    """Write the process id to the file `path`, and delete the file when the block ends.

    The file is always created new, so a symbolic link left there by another user is not followed.
    Only the owner may write to it, whatever the umask is.
    """
    path.unlink(missing_ok=True)
    fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o644)
    with os.fdopen(fd, "w") as file:
        file.write(f"{os.getpid()}\n")
    try:
        yield
    finally:
        path.unlink(missing_ok=True)


def daemon_id(state_dir: Path) -> str:
    """Return the id of this installation, shown by /info.

    It is created once, and again if the file is damaged.
    """
    path = state_dir / "daemon-id"
    with contextlib.suppress(FileNotFoundError):
        found = path.read_bytes().strip()
        if _ID.fullmatch(found):
            return found.decode()
        log.warning("%s is damaged: creating a new id for this installation", path)
    made = new_id(SystemEntropy())
    write_atomically(path, made.encode() + b"\n", 0o600)
    return made
