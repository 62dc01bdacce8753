"""Raft members in virtual time that can be paused, like a stopped process.

The clocks of a paused member do not run, the network holds its messages, and its disk finishes no
write. When it continues, all these messages arrive together. The test sets how slow each disk is.
Nothing here takes real time or depends on the load of the machine.

    run_paused(monkeypatch, tmp_path, scenario)     # async def scenario(group: Paused) -> None
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from functools import partial
from pathlib import Path
from typing import Any, TypeVar

import pytest

from swarmd import api
from swarmd.api import raftpb
from swarmd.base.aio import Tasks
from swarmd.base.errors import NotLeader
from swarmd.cluster.store import Transaction
from swarmd.manager.raft.node import driver
from tests.harness.raft.raftnodes import Group, Network, One
from tests.harness.virtual import run_virtual
from tests.harness.waiting import eventually

T = TypeVar("T")
TICK_SECONDS = 1.0  # as in production, because these tests check real time limits
LATENCY_SECONDS = 0.002

_real_sleep = asyncio.sleep
_member: ContextVar[str] = ContextVar("member", default="")


class Times:
    """For each member, the end of its pause and the time that its disk needs for a write."""

    def __init__(self) -> None:
        self._until: dict[str, float] = {}
        self.disk_seconds: dict[str, float] = {}
        self.stuck: set[str] = set()
        """Members whose disks finish no write."""

    def pause(self, name: str, seconds: float) -> None:
        """Pause a member, beginning now."""
        self._until[name] = asyncio.get_running_loop().time() + seconds

    def left(self, name: str) -> float:
        """Return the remaining seconds of a member's pause; 0 or less when it runs."""
        return self._until.get(name, 0.0) - asyncio.get_running_loop().time()

    async def wait(self, name: str) -> None:
        """Wait until the member's pause ends."""
        while (seconds := self.left(name)) > 0:
            await _real_sleep(seconds)

    async def disk(self, name: str) -> None:
        """Wait for the duration of one write to the member's disk."""
        await _real_sleep(self.disk_seconds.get(name, 0.001))
        while name in self.stuck:
            await _real_sleep(0.01)


class _Clocks:
    """Replaces `asyncio` in a member's code, so that no sleep ends while the member is paused."""

    def __init__(self, times: Times) -> None:
        self._times = times

    def __getattr__(self, name: str) -> Any:
        return getattr(asyncio, name)

    async def sleep(self, seconds: float) -> None:
        await _real_sleep(seconds)
        await self._times.wait(_member.get())


class _Disk:
    """Replaces the thread that writes to a member's disk, by waits in virtual time."""

    def __init__(self, times: Times) -> None:
        self._times = times
        self._name = _member.get()
        self._one = asyncio.Lock()

    async def run(self, work: Callable[[], T]) -> T:
        async with self._one:
            await self._times.disk(self._name)
            await self._times.wait(self._name)
            return work()

    def close(self) -> None:
        """Do nothing, since no thread is running."""


class _Held(Network):
    """A network that delivers after a short delay, and to a paused member when its pause ends."""

    def __init__(self, times: Times, names: dict[int, str]) -> None:
        super().__init__()
        self._times = times
        self._names = names

    def deliver(self, sender: int, message: raftpb.Message) -> None:
        self._later(LATENCY_SECONDS, sender, message)

    def _later(self, seconds: float, sender: int, message: raftpb.Message) -> None:
        asyncio.get_running_loop().call_later(seconds, self._arrive, sender, message)

    def _arrive(self, sender: int, message: raftpb.Message) -> None:
        still = self._times.left(self._names.get(message.to, ""))
        if still > 0:
            self._later(still, sender, message)
        else:
            super().deliver(sender, message)


class Paused(Group):
    """Raft members that can be paused: usually three, of which the first one leads."""

    def __init__(self, root: Path, tasks: Tasks) -> None:
        super().__init__(root, tasks)
        self.times = Times()
        self._names: dict[int, str] = {}
        self.network = _Held(self.times, self._names)
        self.all: list[One] = []
        self.acknowledged: list[str] = []

    async def start(self, one: One) -> One:
        """Start a member as `Group.start` does, and let `Times` control its clock and its disk."""
        mark = _member.set(one.name)
        try:
            started = await super().start(one)
        finally:
            _member.reset(mark)
        self._names[one.node.id] = one.name
        self.all.append(one)
        return started

    async def three(self, stock: str = "") -> list[One]:
        """Start the members a, b and c, and wait until they have settled.

        Those named in `stock`, for example "bc", behave like stock managers. Then the whole group
        uses their slower election timeouts.
        """

        def how(name: str) -> dict[str, Any]:
            return {"tick_seconds": TICK_SECONDS, "fast_failover": name not in stock}

        first = await self.found("a", **how("a"))
        await eventually(first.node.is_leader, 30)
        made = [first, *[await self.join(first, name, **how(name)) for name in "bc"]]
        if stock:
            await eventually(lambda: all(one.node.applied_index() >= 4 for one in made), 30)
        else:
            await eventually(lambda: all(one.node.fast for one in made), 30)
        return made

    @property
    def leader(self) -> One | None:
        """Return the leader; None without one, or while it is paused."""
        found = [one for one in self.all if one.node.is_leader()]
        return max(found, key=lambda one: one.node.term, default=None)

    def terms(self) -> set[int]:
        """Return the current terms of the members."""
        return {one.node.term for one in self.all}

    async def write(self, seconds: float, pause: float = 0.2) -> None:
        """Write repeatedly through the current leader, and record the acknowledged writes."""
        loop = asyncio.get_running_loop()
        end, number = loop.time() + seconds, 0
        while loop.time() < end:
            number += 1
            await _real_sleep(pause)
            leader = self.leader
            if leader is None:
                continue
            name = f"{leader.name}-{number}"
            try:
                async with asyncio.timeout(30):
                    await leader.committer.update(partial(_note, name=name))
            except (NotLeader, TimeoutError):
                continue
            self.acknowledged.append(name)

    def lost(self) -> list[str]:
        """Return the acknowledged writes that a member lacks."""
        return [
            f"{name} at {one.name}"
            for name in self.acknowledged
            for one in self.all
            if one.config(name) is None
        ]


def _note(tx: Transaction, name: str) -> None:
    config = api.Config(id=name)
    config.spec.annotations.name = name
    tx.create(config)


def run_members(
    monkeypatch: pytest.MonkeyPatch, root: Path, scenario: Callable[[Paused], Awaitable[None]]
) -> Paused:
    """Run `scenario` in virtual time. Its group has no members yet; `scenario` starts them."""

    async def scene() -> Paused:
        async with Tasks() as tasks:
            group = Paused(root, tasks)
            monkeypatch.setattr(driver, "asyncio", _Clocks(group.times))
            monkeypatch.setattr(driver, "SerialExecutor", lambda name: _Disk(group.times))
            await scenario(group)
            for one in group.all:
                await group.stop(one)
            return group

    return run_virtual(scene())


def run_paused(
    monkeypatch: pytest.MonkeyPatch,
    root: Path,
    scenario: Callable[[Paused], Awaitable[None]],
    stock: str = "",
) -> Paused:
    """Run `scenario` with three members in virtual time, then check that no write is lost.

    `stock`: the members that behave like stock managers, for example "bc".
    """

    async def told(group: Paused) -> None:
        await group.three(stock)
        await scenario(group)
        group.times.disk_seconds.clear()
        await eventually(lambda: not group.lost(), 60)

    return run_members(monkeypatch, root, told)
