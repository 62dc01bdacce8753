"""Faults for a group of managers: a schedule made from a seed, and the code that causes them.

A fault in the schedule applies to a manager's rank at that moment; rank 0 is the leader. So a seed
gives the same faults each time, whichever manager leads.
"""

from __future__ import annotations

import asyncio
import os
import random
import re
import signal
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from tests.harness.lab.lan import Host
from tests.harness.lab.quorum import Node

CUTS = ("isolate", "pair", "one-way")
PROCESS = ("kill", "pause", "hand-over")
LONG_SECONDS = 4.0
START_SECONDS = 120.0  # time limit for a manager's start; less than a second on an idle machine

_LEADS = re.compile(r"raft: ([0-9a-f]+) leads at term (\d+)")
_STOCK_LEADS = re.compile(r"([0-9a-f]+) became leader at term (\d+)")


@dataclass(frozen=True, slots=True)
class Fault:
    """One fault, which begins at `at` and lasts `seconds`. Rank 0 is the leader."""

    at: float
    kind: str
    rank: int
    other: int
    seconds: float

    def __str__(self) -> str:
        return f"{self.at:.1f}s +{self.seconds:.1f}s {self.kind} #{self.rank} (#{self.other})"


def schedule(seed: int, members: int, seconds: float) -> list[Fault]:
    """Return the faults of one history. The result depends only on the arguments.

    Often the leader is cut off first, for longer than the others need to elect another one (2 s).
    Then two managers believe that they lead, which happens in no other way.
    """
    rng = random.Random(f"trouble-{seed}")
    found: list[Fault] = []
    at = rng.uniform(0.2, 1.0)
    if rng.random() < 0.5:
        found.append(Fault(at, "isolate", 0, 1, rng.uniform(3.0, 5.0)))
        at += rng.uniform(1.0, 4.0)
    while at < seconds - 1.0:
        kind = rng.choice(CUTS * 2 + PROCESS)
        rank = 0 if rng.random() < 0.6 else rng.randrange(members)
        other = rng.choice([one for one in range(members) if one != rank])
        longest = LONG_SECONDS if kind in CUTS or rng.random() < 0.3 else 1.5
        lasts = min(rng.uniform(0.3, longest), seconds - at)
        found.append(Fault(at, kind, rank, other, lasts))
        at += rng.uniform(0.5, 2.0)
    return found


def elections(nodes: Sequence[Node]) -> dict[int, set[str]]:
    """Return term -> raft ids of the members that led it, from the managers' logs.

    Raft allows only one leader for each term.
    """
    led: dict[int, set[str]] = {}
    for node in nodes:
        text = node.log
        for pattern in (_LEADS, _STOCK_LEADS):
            for raft_id, term in pattern.findall(text):
                led.setdefault(int(term), set()).add(raft_id)
    return led


def ranked(nodes: Sequence[Node]) -> list[Node]:
    """Return the managers, ordered by when they last became leader, the newest first."""

    def last_term(node: Node) -> int:
        return max(elections([node]), default=0)

    return sorted(nodes, key=last_term, reverse=True)


def host_of(node: Node) -> Host:
    """Return the host on which a manager runs."""
    if node.host is None:
        raise RuntimeError(f"{node.name} is on no host of its own")
    return node.host


class Nemesis:
    """Causes the faults of a schedule on running managers, and ends all of them at the end."""

    def __init__(self, nodes: Sequence[Node], planned: Sequence[Fault]) -> None:
        self._nodes = list(nodes)
        self._planned = planned
        # Processes that a fault affects now.
        self._taken: set[str] = set()
        self.done: list[str] = []
        """The faults that happened, with names."""

    async def run(self) -> None:
        """Cause all planned faults. Each of them is ended again."""
        async with asyncio.TaskGroup() as group:
            for error in self._planned:
                group.create_task(self._one(error))

    async def _one(self, error: Fault) -> None:
        await asyncio.sleep(error.at)
        order = await asyncio.to_thread(ranked, self._nodes)
        victim, other = order[error.rank], order[error.other]
        if error.kind in CUTS:
            await self._cut(error, victim, other)
            return
        if victim.name in self._taken:
            return
        self._taken.add(victim.name)
        try:
            await self._stop(error, victim)
        finally:
            self._taken.discard(victim.name)

    async def _cut(self, error: Fault, victim: Node, other: Node) -> None:
        self.done.append(f"{error.at:.1f} {error.kind} {victim.name} {other.name}")
        pairs = {
            "one-way": [(other, victim)],
            "pair": [(other, victim), (victim, other)],
            "isolate": [
                pair
                for node in self._nodes
                if node is not victim
                for pair in ((node, victim), (victim, node))
            ],
        }[error.kind]
        await self._deafen(pairs, "deafen")
        try:
            await asyncio.sleep(error.seconds)
        finally:
            await self._deafen(pairs, "listen_again")

    async def _deafen(self, pairs: Sequence[tuple[Node, Node]], how: str) -> None:
        """Cut or restore links in one direction, all at about the same time.

        `how` is "deafen" or "listen_again". It applies to packets from the second node of a pair to
        the first.
        """
        calls: list[Any] = [
            asyncio.to_thread(getattr(host_of(deaf), how), node.ip) for deaf, node in pairs
        ]
        await asyncio.gather(*calls)

    async def _stop(self, error: Fault, victim: Node) -> None:
        self.done.append(f"{error.at:.1f} {error.kind} {victim.name}")
        if error.kind == "pause":
            os.kill(victim.pid, signal.SIGSTOP)
            try:
                await asyncio.sleep(error.seconds)
            finally:
                os.kill(victim.pid, signal.SIGCONT)
            return
        await asyncio.to_thread(victim.kill if error.kind == "kill" else victim.stop)
        await asyncio.sleep(min(error.seconds, 1.0))
        await asyncio.to_thread(victim.start, START_SECONDS)


def resume(nodes: Sequence[Node]) -> None:
    """Continue all paused processes after an aborted run, so that they can be ended normally."""
    for node in nodes:
        with suppress(RuntimeError, ProcessLookupError):
            os.kill(node.pid, signal.SIGCONT)
