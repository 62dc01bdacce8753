"""A `NodeRuntime` on real files, whose manager and certificate authority are fakes."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from swarmd import api
from swarmd.base.aio import SerialExecutor, Tasks
from swarmd.base.clock import Clock
from swarmd.base.entropy import SeededEntropy
from swarmd.base.errors import NO_LEADER, NotLeader
from swarmd.cluster.ca.certificates import KeyPair, identity
from swarmd.cluster.ca.chains import verify
from swarmd.cluster.ca.keyfile import KEK
from swarmd.cluster.model.names import WORKER_ROLE
from swarmd.cluster.store import Store
from swarmd.node.dependencies import NodeDeps
from swarmd.node.identity import IdentityClient, IssuedCertificate
from swarmd.node.keystore import KeyStore
from swarmd.node.runtime import NodeRuntime
from swarmd.node.statedir import NodeSettings, StateDir
from tests.harness.ca.ca_kit import NOW, World
from tests.harness.virtual import LoopClock

MANAGER, WORKER = api.NodeRole.MANAGER, api.NodeRole.WORKER
OWN = "the client of the node's own manager"


def node_object(role: api.NodeRole, desired: api.NodeRole) -> api.Node:
    """Return the node object that a session sends."""
    return api.Node(id="n1", role=role, spec=api.NodeSpec(desired_role=desired))


class InlineExecutor(SerialExecutor):
    """Runs work directly in the event loop, so that no virtual time passes."""

    def __init__(self) -> None:
        pass

    async def run(self, work: Callable[[], Any]) -> Any:
        return work()


class _Clock(LoopClock):
    """Also tells the time before the event loop runs."""

    def monotonic(self) -> float:
        try:
            return super().monotonic()
        except RuntimeError:
            return 0.0


class FakeRaft:
    """The node's own Raft member and its member list."""

    id = 7

    def __init__(self) -> None:
        self.membership = self
        self.removed = False
        self.told = False  # of its removal, by its leader
        self.lead: object | None = None
        self._listeners: list[Callable[[], None]] = []

    def __contains__(self, raft_id: int) -> bool:
        return raft_id == self.id and not self.removed

    def leader(self) -> object | None:
        return self.lead

    @property
    def leaving(self) -> bool:
        return self.removed or self.told

    def is_removed(self, raft_id: int) -> bool:
        return raft_id == self.id and self.removed

    def subscribe(self, callback: Callable[[], None]) -> Callable[[], None]:
        self._listeners.append(callback)
        return lambda: self._listeners.remove(callback)

    def change(self, **fields: bool) -> None:
        """Set `removed` or `told`, and tell the subscribers."""
        vars(self).update(fields)
        for callback in list(self._listeners):
            callback()


class FakeManager:
    """Serves at once and until it is cancelled, unless `fail` raises."""

    def __init__(self, fail: Callable[[], None]) -> None:
        self.raft, self.store, self.client = FakeRaft(), Store(), OWN
        self.address = SimpleNamespace(known="", settled=False)
        self.leadership = SimpleNamespace(lost_leader=lambda: "")
        self.ready = asyncio.Event()
        self._fail = fail

    async def run(self, serving: asyncio.Event) -> None:
        self._fail()
        self.ready.set()
        serving.set()
        await asyncio.Event().wait()

    def note_renewal(self) -> None:
        pass


class Kit:
    """Node n1. No agent runs: a test plays its sessions, by calling `host`."""

    def __init__(
        self, path: Path, patch: pytest.MonkeyPatch, role: str, clock: Clock | None = None
    ) -> None:
        self.world, self.state = World(), StateDir(path / "swarm")
        self.clock = clock or _Clock(NOW)
        self.state.save_root(self.world.root.pem)
        self.keys = KeyStore(self.state, SeededEntropy(1))
        self.first = self.keys.write(self.world.pair("n1", role))
        self.offered = role
        """The role in the next certificate."""
        self.leaderless_until = 0.0
        self.requests = 0
        """How many certificates were issued."""
        self.managers: list[FakeManager] = []
        """All that were started."""
        self.fail: Callable[[], None] = lambda: None
        """Called by each manager at its start."""
        patch.setattr(IdentityClient, "obtain", self._obtain)
        patch.setattr("swarmd.manager.manager.Manager", self._manager)
        self.start()

    def start(self, unlock_key: bytes = b"") -> None:
        """Create the runtime from the files on disk, as a new daemon does."""

        async def dial(addr: str, *_: object, **__: object) -> Any:
            return addr

        self.keys = KeyStore(self.state, SeededEntropy(1))
        self.keys.open(unlock_key)
        deps = NodeDeps(self.clock, SeededEntropy(2), dial, "host")
        self.node = NodeRuntime(self.state, self.keys, NodeSettings(), deps, InlineExecutor())
        self.host = self.node.host

    @property
    def role(self) -> str:
        """The role in the certificate that is in use."""
        return self.node.identity.role

    @property
    def raft(self) -> FakeRaft:
        """The member of the newest manager."""
        return self.managers[-1].raft

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Run the lifecycle and the renewals. The block begins a second later."""
        async with Tasks() as tasks:
            tasks.spawn(self.node.run_lifecycle(asyncio.Event()), "lifecycle")
            tasks.spawn(self.node.certificate.run(), "renewer")
            await asyncio.sleep(1)
            yield

    def issue(self) -> IssuedCertificate:
        """Return the next certificate. A test may replace this."""
        return self.issued(self.world.pair("n1", self.offered))

    def issued(self, pair: KeyPair, root: bytes = b"", kek: KEK | None = None) -> IssuedCertificate:
        """Return the response of a certificate authority that has signed `pair`."""
        root, new = root or self.world.root.pem, identity(pair)
        issuer = verify(pair.cert_pem, root, max(NOW, new.not_before)).issuer
        return IssuedCertificate(new, issuer, kek or KEK(), root)

    async def _obtain(self, *_: object) -> IssuedCertificate:
        if asyncio.get_running_loop().time() < self.leaderless_until:
            raise NotLeader(NO_LEADER)
        self.requests += 1
        if self.offered == WORKER_ROLE:  # a certificate changes the node object
            self.host.on_node(node_object(WORKER, WORKER))
        return self.issue()

    def _manager(self, *_: object) -> FakeManager:
        self.managers.append(FakeManager(self.fail))
        return self.managers[-1]
