"""Hosts, and the daemons on them, which can die before any message and at any sync of a file.

A daemon that dies cannot be stopped in the middle of a function. So its files are copied at that
moment, for the next start. It then cleans up in the old directory, and nothing hears from it.
"""

from __future__ import annotations

import asyncio
import contextvars
import errno
import os
import shutil
from collections import defaultdict
from collections.abc import Callable, Coroutine
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar

from msgspec.structs import replace

from swarmd.base.aio import SerialExecutor
from swarmd.base.entropy import SeededEntropy
from swarmd.base.errors import SwarmError
from swarmd.manager.manager import Manager
from swarmd.node.dependencies import NodeDeps
from swarmd.node.runtime import NodeRuntime
from swarmd.node.statedir import NodeSettings, StateDir
from swarmd.node.swarm import SwarmNode

if TYPE_CHECKING:
    from tests.harness.nodesim.world import World

T = TypeVar("T")
PROCESS: contextvars.ContextVar[Process] = contextvars.ContextVar("process")
FATES = ("dies", "dies and returns", "loses its connections")
SEGMENT_BYTES = 1 << 19  # what a log file really gets, so that it is copied quickly


class Host:
    """A machine with addresses and a disk."""

    def __init__(self, world: World, name: str, directory: Path) -> None:
        self.world, self.name = world, name
        self.addrs = [world.new_addr()]
        self.state = StateDir(directory / name)
        self.disk_full = False
        self.powered, self.process = True, Process(self)

    def __repr__(self) -> str:
        return self.name

    @property
    def addr(self) -> str:
        """The address that it advertises."""
        return self.addrs[-1]

    @property
    def runtime(self) -> NodeRuntime | None:
        return self.process.node.runtime if self.process.alive else None

    @property
    def manager(self) -> Manager | None:
        return self.runtime.manager if self.runtime else None

    def settings(self, remote_addr: str = "") -> NodeSettings:
        return NodeSettings("", remote_addr, "0.0.0.0:2377", self.addr)

    def start(self) -> None:
        """Start the daemon, unless it runs or the scenario is over."""
        if not self.process.alive and self in self.world.hosts:
            self.powered, self.process = True, Process(self)


class Process:
    """One run of a daemon. All code that it runs finds it in `PROCESS`."""

    def __init__(self, host: Host) -> None:
        self.host, self.alive = host, True
        self.port: Any = None
        self.steps_left = 0
        """It fails at this step from now on; 0 for never."""
        self.executors: dict[SerialExecutor, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._tasks: list[asyncio.Task[Any]] = []
        world = host.world
        entropy = SeededEntropy(world.rng.getrandbits(64))
        deps = NodeDeps(world.clock, entropy, world.network.dial, host.name)
        self.node = SwarmNode(host.state, deps, lambda old: replace(old, advertise_addr=host.addr))
        self.ready = asyncio.Event()
        self.spawn(self.node.run(self.ready))

    def spawn(self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Run `work` until this process dies. A command may be refused; other errors are faults."""
        context = contextvars.copy_context()
        context.run(PROCESS.set, self)
        task = asyncio.create_task(work, context=context)
        task.add_done_callback(self._ended, context=context)
        self._tasks.append(task)
        return task

    def _ended(self, task: asyncio.Task[Any]) -> None:
        self._tasks.remove(task)
        if task.cancelled() or (error := task.exception()) is None or not self.alive:
            return
        if isinstance(error, SwarmError):
            self.host.world.note(f"refused: {error!r}")
        else:
            self.host.world.crashed(error)

    def step(self) -> None:
        """Count a step that others could see, and meet one of `FATES` at the chosen one."""
        self.steps_left -= 1
        if self.steps_left or not self.alive:
            return
        world = self.host.world
        fate = world.rng.choice(FATES)
        world.tell(fate, self.host)
        if fate == "loses its connections":
            world.network.reset(self)
            return
        self.kill()
        if fate == "dies and returns":
            asyncio.get_running_loop().call_later(0.5, self.host.start)

    def kill(self) -> None:
        """Die now, and leave the files as they are."""
        old = self.host.state.path
        self.host.state = StateDir(old.with_name(old.name + "+"))
        if old.exists():
            shutil.copytree(old, self.host.state.path)
        self.end()

    def end(self) -> None:
        self.alive = False
        self.host.world.network.reset(self)
        for task in self._tasks:
            task.get_loop().call_soon(task.cancel)


async def run_inline(executor: SerialExecutor, work: Callable[[], T]) -> T:
    """Replace `SerialExecutor.run`: no thread, but other tasks run before and after the work."""
    process = PROCESS.get()
    async with process.executors[executor]:
        await asyncio.sleep(process.host.world.rng.choice((0.001, 0.001, 0.02)))
        result = work()
        await asyncio.sleep(0)
        return result


def sync(fd: int) -> None:
    """Replace `os.fsync`."""
    PROCESS.get().step()


def allocate(fd: int, offset: int, size: int) -> None:
    """Replace `os.posix_fallocate`. A full disk has no room for a new log."""
    found = os.fstat(fd).st_size
    if PROCESS.get().host.disk_full and not found:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
    os.ftruncate(fd, max(found, SEGMENT_BYTES))
