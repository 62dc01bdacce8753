"""The files that tasks on Docker Engine get as /etc/resolv.conf, to ask swarmd's resolver directly.

The engine's own file always names 127.0.0.11. That resolver forwards slowly, and answers for the
local containers of any network before swarmd can prefer those of the task's stack.
"""

from __future__ import annotations

import logging
import os
from contextlib import suppress
from ipaddress import IPv4Address
from pathlib import Path

from swarmd.dataplane.dns.resolvconf import EMBEDDED_RESOLVER, ResolvConf
from swarmd.worker.engine.base import TaskFailed
from swarmd.worker.engine.ownership import path_below
from swarmd.worker.networks.inspection import Inspection

log = logging.getLogger(__name__)

_HEAD_BYTES = 50


class ResolvFiles:
    """One file for each task. As with the engine's file, the task may write to it."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory.resolve()

    def owns(self, source: str) -> bool:
        """True if the source of a mount is one of these files."""
        return Path(source).parent == self._directory and Path(source).name != ".."

    def write(self, task_id: str, server: IPv4Address, settings: ResolvConf) -> Path | None:
        """Write a task's file with the search list and options of `settings`, and return its path.

        Returns None if that fails, because a full disk must not keep a task from starting.
        """
        lines = {"search": settings.search, "options": settings.options}
        text = "".join(f"{name} {' '.join(words)}\n" for name, words in lines.items() if words)
        path = path_below(self._directory, task_id)
        try:
            self._directory.mkdir(mode=0o700, exist_ok=True)
            with open(path, "wb", opener=_without_waiting) as file:
                file.write(_head(server) + text.encode())
            path.chmod(0o644)
        except OSError as error:
            log.warning("task %s gets the engine's resolv.conf: %s", task_id, error)
            return None
        return path

    def choose_server(self, container: Inspection, *, direct: bool) -> None:
        """Let a container's file name its gateway if `direct`, and else the engine's resolver.

        A file of the user stays as it is, and so does one whose server the task has changed.
        """
        if not (self.owns(container.resolv_conf) and container.dns_servers):
            return
        gateway = IPv4Address(container.dns_servers[0])
        old, new = (EMBEDDED_RESOLVER, gateway) if direct else (gateway, EMBEDDED_RESOLVER)
        try:
            with open(container.resolv_conf, "r+b", opener=_without_waiting) as file:
                if file.read(_HEAD_BYTES) == _head(old):
                    file.seek(0)
                    file.write(_head(new))
        except OSError as error:  # The task has taken the file over, or the directory was lost.
            log.debug("the resolv.conf of %s stays as it is: %s", container.name, error)

    def delete(self, task_id: str) -> None:
        """Delete a task's file if there is one."""
        with suppress(OSError, TaskFailed):
            path_below(self._directory, task_id).unlink()


def _without_waiting(path: str, flags: int) -> int:
    """A task can take a lease on its file (fcntl(2)), for which `open` would wait 45 seconds."""
    return os.open(path, flags | os.O_NONBLOCK | os.O_NOFOLLOW, 0o644)


def _head(server: IPv4Address) -> bytes:
    """A mounted file cannot be replaced. With a fixed length, one write changes its server."""
    line = f"\nnameserver {server}\n"
    return ("# Written by swarmd.".ljust(_HEAD_BYTES - len(line)) + line).encode()
