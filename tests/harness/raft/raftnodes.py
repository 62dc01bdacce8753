"""Real raft nodes in one process, connected by a network that can be cut."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from swarmd import api
from swarmd.api import raftpb
from swarmd.base.aio import Tasks
from swarmd.base.entropy import SeededEntropy
from swarmd.base.errors import SwarmError, Unavailable
from swarmd.cluster.ca.envelope import decryptor, secretbox
from swarmd.cluster.store import Store
from swarmd.manager.commit import Committer
from swarmd.manager.raft.node import MemberChanges, MemberFiles, NotMember, RaftNode
from swarmd.manager.raft.wal.files import Files
from tests.harness.virtual import LoopClock

KEY = b"k" * 32
TICK_SECONDS = 0.02


class Quick(Files):
    """Files whose writes do not wait for the disk."""

    def sync(self, fd: int) -> None:
        """Do nothing, so that tests do not depend on the speed of the disk."""

    def sync_dir(self, path: Path) -> None:
        """Do nothing, so that tests do not depend on the speed of the disk."""


@dataclass
class One:
    """One Raft member with its store. `task` runs it."""

    name: str
    node: RaftNode
    store: Store
    committer: Committer
    membership: MemberChanges
    ready: asyncio.Event
    task: asyncio.Task[None] | None = None

    def config(self, id: str) -> api.Config | None:
        """Return a config from this member's store, or None."""
        return self.store.view().get(api.Config, id)


@dataclass
class Network:
    """Delivers messages in order, except to and from members that are cut off."""

    nodes: dict[int, RaftNode] = field(default_factory=dict)
    cut: set[int] = field(default_factory=set)
    silent: set[int] = field(default_factory=set)
    """Hosts that are frozen: messages to them are lost, but the sender gets no error."""
    dropped: Callable[[raftpb.Message], bool] = lambda message: False

    def deliver(self, sender: int, message: raftpb.Message) -> None:
        """Deliver a message, unless the network is cut or the receiver is stopped."""
        target = self.nodes.get(message.to)
        copy = raftpb.Message.FromString(message.SerializeToString())
        try:
            if message.to in self.silent:
                return
            if target is None or self.dropped(copy) or {sender, message.to} & self.cut:
                raise SwarmError("lost")
            target.step(copy)
        except NotMember:
            if sender in self.nodes:
                self.nodes[sender].report_removed(message.to)
        except SwarmError:
            self._report(sender, message, ok=False)
        else:
            self._report(sender, message, ok=True)

    def _report(self, sender: int, message: raftpb.Message, *, ok: bool) -> None:
        node = self.nodes.get(sender)
        if node is None or node.id == 0:
            return
        try:
            if not ok:
                node.report_unreachable(message.to)
            if message.type == raftpb.MsgSnap:
                node.report_snapshot(message.to, ok)
        except SwarmError:
            self.nodes.pop(sender, None)


class SimTransport:
    """Connects one member with the simulated network. Implements `raftnode.Transport`."""

    def __init__(self, network: Network) -> None:
        self._network = network
        self.node: RaftNode | None = None

    def send(self, messages: Sequence[raftpb.Message]) -> None:
        """Deliver the messages in the next turn of the event loop."""
        loop = asyncio.get_running_loop()
        for message in messages:
            assert self.node is not None
            loop.call_soon(self._network.deliver, self.node.id, message)

    def active(self, raft_id: int) -> bool:
        """Whether the member `raft_id` can be reached from this one: neither is cut off."""
        own = self.node.id if self.node is not None else 0
        return raft_id in self._network.nodes and not {own, raft_id} & self._network.cut

    async def health_check(self, raft_id: int) -> None:
        """Raise `Unavailable` if a member is not reachable or is frozen."""
        if not self.active(raft_id) or raft_id in self._network.silent:
            raise Unavailable


class Group:
    """Members that know each other's addresses. Use on virtual time, inside `Tasks()`."""

    def __init__(self, root: Path, tasks: Tasks) -> None:
        self._root = root
        self._tasks = tasks
        self.network = Network()
        self._seed = 0

    def make(
        self,
        name: str,
        joined: api.JoinResponse | None = None,
        *,
        tick_seconds: float = TICK_SECONDS,
        files: Files | None = None,
        key: bytes = KEY,
        fast_failover: bool = False,
    ) -> One:
        """Create a member without starting it.

        `joined` is the response to its Join call; None is for the first member of a group.
        """
        self._seed += 1
        clock, entropy = LoopClock(), SeededEntropy(self._seed)
        member_files = MemberFiles(
            self._root / name,
            f"node-{name}",
            f"10.0.0.1:{self._seed}",
            secretbox(key, entropy),
            decryptor(key, KEY),
            joined,
            65_536,
            files or Quick(),
        )
        line, store = SimTransport(self.network), Store(strict=True)
        node = RaftNode(
            member_files,
            store,
            clock,
            entropy,
            transport=line,
            tick_seconds=tick_seconds,
            fast_failover=fast_failover,
        )
        line.node = node
        return One(
            name,
            node,
            store,
            Committer(store, node, clock),
            MemberChanges(node, entropy),
            asyncio.Event(),
        )

    async def start(self, one: One) -> One:
        """Run a member. Returns when it has applied the entries on its disk."""

        async def run() -> None:
            try:
                await one.node.run(one.ready)
            except SwarmError:
                if one.ready.is_set():  # the test checks `task` itself
                    self.network.nodes.pop(one.node.id, None)
                raise

        loop = asyncio.get_running_loop()
        one.task = loop.create_task(run(), name=one.name)
        self._tasks.spawn(_stop_with(one.task), f"{one.name}-end")
        ready = loop.create_task(one.ready.wait())
        await asyncio.wait({one.task, ready}, timeout=10, return_when=asyncio.FIRST_COMPLETED)
        ready.cancel()
        if one.task.done():
            await one.task
        self.network.nodes[one.node.id] = one.node
        return one

    async def stop(self, one: One) -> None:
        """Stop a member normally."""
        self.network.nodes.pop(one.node.id, None)
        assert one.task is not None
        one.task.cancel()
        await asyncio.wait({one.task})

    async def found(self, name: str, **how: Any) -> One:
        """Start the first member. `how` is passed to `make`."""
        return await self.start(self.make(name, **how))

    async def join(self, leader: One, name: str, **how: Any) -> One:
        """Add and start another member, as the Join call does."""
        number = self._seed + 1
        raft_id = await leader.membership.add(f"node-{name}", f"10.0.0.1:{number}", lambda: None)
        joined = api.JoinResponse(raft_id=raft_id, members=leader.node.membership.all())
        return await self.start(self.make(name, joined, **how))


async def _stop_with(task: asyncio.Task[None]) -> None:
    """Wait until the test's task group ends, then stop the member that `task` runs."""
    try:
        await asyncio.Event().wait()
    finally:
        task.cancel()
        await asyncio.wait({task})
