"""Run programs and open sockets in the host's network namespace or in the router's.

A namespace belongs to a thread. Each `NetworkNamespace` has one thread that stays in it for good.
"""

from __future__ import annotations

import asyncio
import ctypes
import os
import socket
import struct
import subprocess
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import TypeVar

from swarmd.base.programs import find_program

T = TypeVar("T")

COMMAND_TIMEOUT_SECONDS = 30
_CLONE_NEWNET = 0x40000000
_MS_BIND = 0x1000
_NETLINK_NETFILTER = 12
_NFT_MSG_GETGEN = 10 << 8 | 16
_NLM_F_REQUEST = 1
_SYSCTL_MAX_BYTES = 4096

_libc = ctypes.CDLL(None, use_errno=True)


class KernelError(Exception):
    """A program failed. The text names it and its complaint, and never holds a key."""


def call_libc(name: str, *arguments: object) -> None:
    """Call a function of the C library that returns 0 or sets errno. Raises `OSError`."""
    if getattr(_libc, name)(*arguments) != 0:
        number = ctypes.get_errno()
        raise OSError(number, f"{name}: {os.strerror(number)}")


class NetworkNamespace:
    """The namespace of the calling thread; with `path`, the one mounted there, made if need be.

    The mount keeps the namespace, and so the traffic, alive while this process is down. `entered`
    is called in the namespace's thread, once that is there.
    """

    def __init__(self, path: str = "", entered: Callable[[], None] = lambda: None) -> None:
        self.path = path
        self._thread = ThreadPoolExecutor(1)
        self._thread.submit(self._enter).result()
        self._thread.submit(entered).result()

    def _enter(self) -> None:
        if not self.path:
            return
        descriptor = os.open(self.path, os.O_RDONLY | os.O_CREAT, 0o400)
        try:
            if os.fstat(descriptor).st_dev == os.stat("/proc/thread-self/ns/net").st_dev:
                call_libc("setns", descriptor, _CLONE_NEWNET)
                return
        finally:
            os.close(descriptor)
        call_libc("unshare", _CLONE_NEWNET)
        source, flags = b"/proc/thread-self/ns/net", ctypes.c_ulong(_MS_BIND)
        call_libc("mount", source, os.fsencode(self.path), None, flags, None)

    async def call(self, function: Callable[[], T]) -> T:
        """Call `function` in the namespace."""
        return await asyncio.get_running_loop().run_in_executor(self._thread, function)

    async def open_socket(self, kind: int) -> socket.socket:
        """Return an unbound IPv4 socket of the namespace."""
        return await self.call(lambda: socket.socket(socket.AF_INET, kind))

    async def run(self, program: str, *arguments: str, stdin: str = "") -> str:
        """Run a program, without a shell, and return its output. Raises `KernelError`."""
        command = [find_program(program) or program, *arguments]

        def run() -> subprocess.CompletedProcess[str]:
            return subprocess.run(
                command,
                input=stdin,
                capture_output=True,
                errors="replace",
                env={"LC_ALL": "C"},
                timeout=COMMAND_TIMEOUT_SECONDS,
            )

        try:
            done = await self.call(run)
        except (OSError, subprocess.TimeoutExpired) as error:
            raise KernelError(f"{program}: {error}") from error
        if done.returncode != 0:
            # `ip` repeats an argument that it cannot read, and that may be a key.
            words = [word if len(word) < 40 else "..." for word in done.stderr.split()]
            raise KernelError(f"{program}: {' '.join(words)[:400]}")
        return done.stdout

    async def set_sysctls(self, settings: Mapping[str, str]) -> None:
        """Write those that differ. One that does not exist, as without IPv6, is left out."""

        def write() -> None:
            for name, value in settings.items():
                path = f"/proc/sys/net/{name}"
                try:
                    # Each repair reads all settings, and a text file costs several times as much.
                    with open(path, "rb", buffering=0) as file:
                        found = file.read(_SYSCTL_MAX_BYTES)
                    if found.strip() != value.encode():
                        Path(path).write_text(value)
                except FileNotFoundError:
                    pass
                except OSError as error:
                    raise KernelError(f"cannot set {path}: {error.strerror}") from error

        await self.call(write)

    async def ruleset_generation(self) -> int:
        """Return the number that nftables raises with each transaction, whoever makes it.

        No program prints it, and listing thousands of chains to compare them takes too long.
        """

        def ask() -> int:
            with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, _NETLINK_NETFILTER) as netlink:
                netlink.settimeout(COMMAND_TIMEOUT_SECONDS)
                netlink.send(struct.pack("=IHHII4x", 20, _NFT_MSG_GETGEN, _NLM_F_REQUEST, 0, 0))
                # After the headers of netlink, netfilter and the first attribute.
                return int.from_bytes(netlink.recv(4096)[24:28], "big")

        try:
            return await self.call(ask)
        except OSError as error:
            raise KernelError(f"this kernel does not offer nftables: {error}") from error
