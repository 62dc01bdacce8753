"""The parts that only the leader runs, in one task group per leadership.

The loss of leadership cancels this group and nothing else. A part that fails ends the group and
with it the manager, so that nothing stops unnoticed.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from functools import partial
from typing import TypeAlias

from swarmd import api
from swarmd.base.aio import Tasks
from swarmd.base.entropy import Entropy, new_id
from swarmd.cluster.model.defaults import ClusterStart, ensure_predefined, ensure_started
from swarmd.cluster.store import Transaction
from swarmd.manager.commit import Committer

Part: TypeAlias = Callable[[asyncio.Event], Coroutine[None, None, None]]
"""Serves during one leadership, until cancelled; sets the event when it is ready."""


class LeaderGroup:
    """Starts the leader's parts one after another, each when the previous one is ready."""

    def __init__(
        self,
        committer: Committer,
        entropy: Entropy,
        start: ClusterStart | None,
        parts: Sequence[tuple[str, Part]],
    ) -> None:
        """`start`: the first objects of a new cluster; None if this manager joined or restarted.

        `parts`: the parts to run, each with its name, in the order in which they start.
        """
        self._committer = committer
        self._entropy = entropy
        self._start = start
        self._parts = list(parts)

    async def run(self, ready: asyncio.Event) -> None:
        """Create missing default objects, then start all parts and run them until cancelled.

        Sets `ready` when all parts are ready. Raises `NotLeader` if leadership was lost meanwhile.
        """
        await self._committer.update(self._ensure_default_objects)
        async with Tasks() as tasks:
            for name, run in self._parts:
                part_ready = asyncio.Event()
                tasks.spawn(run(part_ready), f"leader-{name}")
                await part_ready.wait()
            ready.set()
            await asyncio.Event().wait()

    def _ensure_default_objects(self, tx: Transaction) -> None:
        """Create the objects that every SwarmKit cluster has, if they are missing."""
        make_id = partial(new_id, self._entropy)
        if self._start is not None:
            ensure_started(tx, self._start, make_id)
        elif tx.all(api.Cluster):
            ensure_predefined(tx, make_id)
