"""Finds the running process of the network service, or starts one if that is permitted."""

from __future__ import annotations

import asyncio
import ctypes
import logging
import os
import signal
import stat
import subprocess
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing, suppress
from pathlib import Path

from swarmd.base.errors import Unavailable
from swarmd.dataplane import protocol, requirements
from swarmd.dataplane.client import NetworkClient
from swarmd.dataplane.protocol import DataplaneStatus

log = logging.getLogger(__name__)

START_TIMEOUT_SECONDS = 30.0
POLL_SECONDS = 0.05
OTHER_VERSION = "the network service is of version {}, not {}: run `systemctl restart swarmd-net`"
_MNT_DETACH, _UMOUNT_NOFOLLOW = 2, 8


class ServiceProcess:
    """The network service of one run directory. Its process outlives swarmd."""

    def __init__(self, run_dir: Path) -> None:
        self._run_dir = run_dir.absolute()
        self.client = NetworkClient(self._run_dir)
        self._child: subprocess.Popen[bytes] | None = None

    @property
    def has_run(self) -> bool:
        """True if a service has run since the host booted, or its unit is about to start one."""
        return protocol.service_directory(self._run_dir).exists()

    async def find_or_start(self) -> DataplaneStatus:
        """Return the status of the service, which is started or upgraded first if need be.

        Raises `Unavailable` with a text that says what to do.
        """
        try:
            status = await self.client.status()
        except Unavailable:
            if missing := requirements.missing_requirements():
                raise Unavailable("; ".join(missing)) from None
            return await self._start()
        if status.version == protocol.SERVICE_VERSION or requirements.missing_requirements():
            return status
        log.info("replacing the network service of version %s", status.version)
        with suppress(ProcessLookupError):
            os.kill(status.pid, signal.SIGTERM)  # the kernel goes on forwarding
        with suppress(TimeoutError):
            async with asyncio.timeout(START_TIMEOUT_SECONDS):
                await self.ended()
        return await self._start()

    async def ended(self) -> None:
        """Return when the service's process has ended, or at once if there is none."""
        async with self._then_wait_for_end():
            pass

    @asynccontextmanager
    async def _then_wait_for_end(self) -> AsyncIterator[None]:
        """Connect first: Python 3.13 prints a traceback if a closing server gets a new client."""
        try:
            reader, writer = await asyncio.open_unix_connection(protocol.socket_path(self._run_dir))
        except OSError:
            yield
            return
        with closing(writer):
            yield
            with suppress(OSError):
                await reader.read()

    async def leave(self) -> None:
        """Have the service remove all that it made, and end. Raises `Unavailable`."""
        async with self._then_wait_for_end():
            await self.client.leave()
        # It fails under systemd, where the unit keeps the router's namespace, now empty.
        mount = protocol.service_directory(self._run_dir) / protocol.ROUTER_MOUNT
        ctypes.CDLL(None).umount2(bytes(mount), _MNT_DETACH | _UMOUNT_NOFOLLOW)

    async def _start(self) -> DataplaneStatus:
        deadline = asyncio.get_running_loop().time() + START_TIMEOUT_SECONDS
        if self._child is None or self._child.poll() is not None:
            self._child = self._spawn()
        while True:
            await asyncio.sleep(POLL_SECONDS)
            with suppress(Unavailable):
                return await self.client.status()
            code = self._child.poll()
            if code == 0:  # another one has the lock, and may be about to end
                self._child = self._spawn()
            elif code is not None:
                raise Unavailable(f"the network service ended with status {code}: see the log")
            if asyncio.get_running_loop().time() > deadline:
                self._child.kill()
                raise Unavailable("the network service does not start: see the log")

    def _spawn(self) -> subprocess.Popen[bytes]:
        log.info("starting the network service")
        try:
            # The service shares this process's log, unless that is a pipe. A pipe's reader would
            # wait until the service exits.
            piped = stat.S_ISFIFO(os.fstat(2).st_mode)
            with open(self._run_dir / "net.log" if piped else os.devnull, "wb") as file:
                return subprocess.Popen(
                    requirements.command_line(self._run_dir),
                    stdin=subprocess.DEVNULL,
                    stdout=subprocess.DEVNULL,
                    stderr=file if piped else None,
                    env={k: v for k, v in os.environ.items() if k != "NOTIFY_SOCKET"},
                    start_new_session=True,
                )
        except OSError as error:
            raise Unavailable(f"the network service cannot be started: {error}") from error
