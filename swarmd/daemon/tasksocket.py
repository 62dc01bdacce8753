"""The socket of the REST API that tasks get when they mount the Docker socket.

A bind mount refers to the socket's inode, and a new process cannot listen on that inode again. So a
keeper process holds the listening socket while swarmd restarts, and then hands it back. Clients
that connect meanwhile wait in the backlog. If both processes die, a socket with a new name is
created. The executor then replaces the tasks that mount the old name.
"""

from __future__ import annotations

import asyncio
import logging
import os
import shutil
import socket
import struct
import subprocess
import sys
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from pathlib import Path

from swarmd.base.entropy import SystemEntropy, new_id
from swarmd.base.labels import DOCKER_SOCKETS
from swarmd.cluster.access.principal import Principal, Role
from swarmd.daemon import socketkeeper
from swarmd.worker.engine.base import TaskFailed

log = logging.getLogger(__name__)

KEEPER_TIMEOUT_SECONDS = 5.0
KEEPER_RESTART_SECONDS = 1.0
BACKLOG = 512
# The tags of acl(5) entries in the attribute system.posix_acl_access, in their required order.
_OWNER, _USER, _OWNING_GROUP, _GROUP, _MASK, _OTHER = 1, 2, 4, 8, 16, 32


class TaskSocket:
    """One API socket for containers, in a directory of its own. Implements `executor.ApiSocket`."""

    def __init__(
        self, directory: Path, find_engine: Callable[[], str | None], api_paths: Iterable[str] = ()
    ) -> None:
        """`api_paths` are swarmd's other sockets, which a mount would lose at a restart."""
        self._directory = directory.absolute()
        self._control = self._directory / "keeper"
        self._find_engine = find_engine
        self._api_paths = tuple(api_paths)
        self._keeper: socket.socket | None = None
        self._child: subprocess.Popen[bytes] | None = None
        self._kept = asyncio.Event()
        self._path = ""
        self._error = "it is not open"
        self.listener: socket.socket | None = None
        """The API server's listening socket; None if `open` has failed."""

    def open(self) -> None:
        """Take the socket back from the keeper, or make a new one. Failures only reject tasks."""
        try:
            self.listener = self._receive_from_keeper() or self._listen()
        except OSError as error:
            self._error = f"{self._directory}: {error}"
            log.warning("tasks cannot mount the Docker socket: %s", self._error)

    def stands_for(self, source: str) -> bool:
        """True if a bind mount of the host's path `source` is to get this socket instead."""
        return Path(os.path.realpath(source)) in self._replaced()

    def is_bypassed_by(self, source: str) -> bool:
        """True if the host's path `source` is, or contains, another socket of swarmd or Docker."""
        siblings = self._directory.parent.resolve().glob("api*/*")
        real = os.path.realpath(source)
        return any(path.is_relative_to(real) for path in (*self._replaced(), *siblings))

    def _replaced(self) -> set[Path]:
        known = filter(None, (*DOCKER_SOCKETS, self._find_engine(), *self._api_paths))
        return {Path(os.path.realpath(path)) for path in known}

    def is_lost(self, source: str) -> bool:
        """True if `source` is a socket of an earlier run on which nobody listens any more."""
        return Path(source).parent == self._directory and source != self._path

    def share(self) -> str:
        """Return the path to mount, and keep the socket open across restarts.

        Raises `TaskFailed`.
        """
        try:
            if self.listener is None:
                raise OSError(self._error)
            copy_access(self._find_engine() or "", self._path)
            if self._keeper is None:
                self._start_keeper(self.listener)
            self._kept.set()
        except OSError as error:
            raise TaskFailed(f"the Docker socket cannot be given to the task: {error}") from error
        return self._path

    def release(self) -> None:
        """Let the keeper end: no container has the socket any more."""
        if self._kept.is_set():
            self._kept.clear()
            self._control.unlink(missing_ok=True)

    async def run(self) -> None:
        """Keep the keeper running. When cancelled, remove the socket unless containers have it."""
        try:
            await self._supervise_keeper()
        finally:
            if self.listener is not None and not self._kept.is_set():
                shutil.rmtree(self._directory, ignore_errors=True)

    async def _supervise_keeper(self) -> None:
        loop = asyncio.get_running_loop()
        while True:
            await self._kept.wait()
            if (keeper := self._keeper) is not None:
                with suppress(OSError), keeper.dup() as watched:
                    while await loop.sock_recv(watched, 1):  # drops the descriptor that it sends
                        pass
                keeper.close()
                self._keeper = None
            await asyncio.sleep(KEEPER_RESTART_SECONDS)
            if self._child is not None:
                self._child.poll()
            if self._kept.is_set():
                try:
                    self.share()
                except TaskFailed as error:
                    log.warning("%s", error)

    def _receive_from_keeper(self) -> socket.socket | None:
        keeper = socket.socket(socket.AF_UNIX)
        try:
            keeper.settimeout(KEEPER_TIMEOUT_SECONDS)
            keeper.connect(str(self._control))
            [path] = self._directory.glob("*.sock")
            [fd] = socket.recv_fds(keeper, 1, 1)[1]
        except (OSError, ValueError):
            keeper.close()
            return None
        os.set_inheritable(fd, False)
        self._path = str(path)
        self._watch(keeper)
        return socket.socket(fileno=fd)

    def _listen(self) -> socket.socket:
        shutil.rmtree(self._directory, ignore_errors=True)
        self._directory.mkdir(mode=0o700)
        # Bound under another name, because event loops delete the file of a server that they close.
        listener = _listening(self._directory / "new")
        path = self._directory / f"{new_id(SystemEntropy())[:8]}.sock"
        self._path = str((self._directory / "new").rename(path))
        return listener

    def _start_keeper(self, listener: socket.socket) -> None:
        self._control.unlink(missing_ok=True)
        with _listening(self._control) as control:
            fds = (listener.fileno(), control.fileno())
            script = [sys.executable, "-I", "-S", socketkeeper.__file__]
            self._child = subprocess.Popen(
                [*script, *map(str, fds), str(self._control)],
                pass_fds=fds,
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                cwd="/",
                start_new_session=True,
            )
            keeper = socket.socket(socket.AF_UNIX)
            keeper.connect(str(self._control))
        self._watch(keeper)

    def _watch(self, keeper: socket.socket) -> None:
        keeper.setblocking(False)
        self._keeper = keeper
        self._kept.set()


class TaskSockets:
    """The socket with an admin's rights, and the one with a viewer's."""

    def __init__(
        self, run_dir: Path, find_engine: Callable[[], str | None], api_paths: Sequence[str]
    ) -> None:
        self.by_role = {
            Role.ADMIN: TaskSocket(run_dir / "api", find_engine, api_paths),
            Role.VIEWER: TaskSocket(run_dir / "api-ro", find_engine, api_paths),
        }

    def listeners(self) -> dict[socket.socket, Principal]:
        """Return the open sockets, each with the identity that its clients get."""
        pairs = self.by_role.items()
        return {
            task_socket.listener: Principal("task", role)
            for role, task_socket in pairs
            if task_socket.listener
        }

    def release(self) -> None:
        """Let the keepers end: no container has a socket any more."""
        for task_socket in self.by_role.values():
            task_socket.release()


def _listening(path: Path) -> socket.socket:
    listener = socket.socket(socket.AF_UNIX)
    try:
        listener.bind(str(path))
        listener.listen(BACKLOG)
    except OSError:
        listener.close()
        raise
    return listener


def copy_access(model: str, path: str) -> None:
    """Give `path` the same access permissions as `model`. Raises `OSError`.

    Changing a file's owner requires CAP_CHOWN. Without it, the owner and the group of `model` are
    added to an ACL instead. Otherwise a container's root user without capabilities would be denied
    access.
    """
    found, own = os.stat(model), os.stat(path)
    if (found.st_uid, found.st_gid, found.st_mode) == (own.st_uid, own.st_gid, own.st_mode):
        return
    os.chown(path, os.geteuid(), -1)  # with CAP_CHOWN alone, only the owner may change the mode
    os.chmod(path, found.st_mode & 0o777)
    try:
        os.chown(path, found.st_uid, found.st_gid)
    except PermissionError:
        with suppress(PermissionError):
            os.chown(path, -1, found.st_gid)
        user, group, other = (found.st_mode >> shift & 7 for shift in (6, 3, 0))
        entries = [
            (_OWNER, user, -1),
            (_USER, user, found.st_uid),
            (_OWNING_GROUP, 0, -1),
            (_GROUP, group, found.st_gid),
            (_MASK, user | group, -1),
            (_OTHER, other, -1),
        ]
        acl = struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *entry) for entry in entries)
        try:
            os.setxattr(path, "system.posix_acl_access", acl)
        except OSError as error:
            log.warning("tasks without CAP_DAC_OVERRIDE may not open the Docker socket: %s", error)
