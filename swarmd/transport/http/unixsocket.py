"""Listens on a unix socket.

A socket file that a dead process has left is removed first. At the end the file is removed if it is
still our own.
"""

from __future__ import annotations

import asyncio
import errno
import os
import socket
import stat
from collections.abc import Callable
from contextlib import AsyncExitStack

# Maximum seconds for a program at this path to accept a connection.
PROBE_SECONDS = 1.0


def _remove_stale(path: str) -> None:
    """Remove the socket file `path` if a dead process has left it.

    Raises `OSError` if a process still accepts connections there.
    """
    try:
        if not stat.S_ISSOCK(os.stat(path).st_mode):
            raise OSError(errno.EADDRINUSE, f"{path} exists and is not a socket")
        with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
            probe.settimeout(PROBE_SECONDS)
            probe.connect(path)
    except FileNotFoundError:
        return
    except ConnectionRefusedError:
        os.unlink(path)
        return
    raise OSError(errno.EADDRINUSE, f"{path} is in use by another program")


async def listen_unix(
    stack: AsyncExitStack, factory: Callable[[], asyncio.Protocol], path: str, backlog: int
) -> None:
    """Listen on the unix socket `path` until `stack` is closed.

    Only the socket's owner may connect. `factory` makes the protocol of each connection. Raises
    `OSError` if another process listens there.
    """
    _remove_stale(path)
    before = os.umask(0o077)  # also holds for the directories that other threads make meanwhile
    try:
        server = await asyncio.get_running_loop().create_unix_server(factory, path, backlog=backlog)
    finally:
        os.umask(before)
    stack.callback(_remove_own, path, os.stat(path).st_ino)
    stack.callback(server.close)
    os.chmod(path, 0o600)


def _remove_own(path: str, inode: int) -> None:
    """Remove the socket file `path`, unless another process has replaced it (another inode)."""
    try:
        if os.stat(path).st_ino == inode:
            os.unlink(path)
    except FileNotFoundError:
        pass
