"""How a node changes between worker and manager when news, removal and certificate differ."""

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
from swarmd.base.entropy import SeededEntropy
from swarmd.base.errors import NO_LEADER, NotLeader, PermissionDenied, Unavailable
from swarmd.cluster.ca.certificates import identity
from swarmd.cluster.ca.chains import verify
from swarmd.cluster.ca.keyfile import KEK
from swarmd.cluster.model.managers import Remote
from swarmd.cluster.model.names import MANAGER_ROLE, WORKER_ROLE
from swarmd.manager.raft.membership.join import CannotJoin
from swarmd.manager.raft.node import NotMember
from swarmd.node.dependencies import NodeDeps
from swarmd.node.identity import IssuedCertificate
from swarmd.node.keystore import KeyStore
from swarmd.node.lifecycle import RoleEvent, RoleState, step
from swarmd.node.membership import Membership
from swarmd.node.remotes import NoRemotes
from swarmd.node.statedir import NodeSettings, StateDir
from tests.harness.ca.ca_kit import NOW, World
from tests.harness.virtual import LoopClock, run_virtual

MANAGER, WORKER = api.NodeRole.MANAGER, api.NodeRole.WORKER


class Raft:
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

    def change(self) -> None:
        for callback in list(self._listeners):
            callback()


class Kit:
    """A node with its files, without running parts."""

    def __init__(self, path: Path, role: str) -> None:
        self.world, self.state = World(), StateDir(path / "swarm")
        self.state.save_root(self.world.root.pem)
        self.keys = KeyStore(self.state, SeededEntropy(1))
        self.keys.write(self.world.pair("n1", role))

        async def dial(*_: object, **__: object) -> Any:
            raise AssertionError("no manager is asked")

        deps = NodeDeps(LoopClock(NOW), SeededEntropy(2), dial, "host")
        self.node = Membership(self.state, self.keys, NodeSettings(), deps, InLoop())
        self.leaderless_until = 0.0
        self.asked = 0
        self.offered = role
        """The role in the next certificate."""
        client: Any = self.node._client
        client.obtain = self.obtain

    async def obtain(self, *_: object) -> IssuedCertificate:
        """Return the answer of the managers' certificate authority."""
        if asyncio.get_running_loop().time() < self.leaderless_until:
            raise NotLeader(NO_LEADER)
        self.asked += 1
        if self.offered == WORKER_ROLE:  # a certificate changes the node object
            self.node.on_node(told(WORKER, WORKER))
        pair = self.world.pair("n1", self.offered)
        issuer = verify(pair.cert_pem, self.world.root.pem, NOW).issuer
        return IssuedCertificate(identity(pair), issuer, KEK(), self.world.root.pem)

    @property
    def role(self) -> str:
        """Return the role in the current certificate."""
        return self.node.identity.role

    async def renewing(self, *steps: Callable[[], object]) -> None:
        """Run the renewer. A minute passes after each step."""
        async with Tasks() as tasks:
            tasks.spawn(self.node._renewer.run(asyncio.Event()), "renewer")
            for one in steps:
                one()
                await asyncio.sleep(60)


class InLoop(SerialExecutor):
    """Runs work directly in the event loop, so that no virtual time passes."""

    def __init__(self) -> None:
        pass

    async def run(self, work: Callable[[], Any]) -> Any:
        return work()


def told(role: api.NodeRole, desired: api.NodeRole) -> api.Node:
    """Return the node object that a session sends."""
    return api.Node(id="n1", role=role, spec=api.NodeSpec(desired_role=desired))


@pytest.mark.parametrize("how", ["removed", "told"])
def test_a_removed_member_that_goes_on_ends_when_its_node_is_promoted_again(
    tmp_path: Path, how: str
) -> None:
    async def main() -> None:
        raft: Any = Raft()
        node: Any = Kit(tmp_path, MANAGER_ROLE).node
        node.manager = SimpleNamespace(raft=raft, note_renewal=lambda: None)
        ending = asyncio.ensure_future(node._follow_member(raft))
        node.on_node(told(MANAGER, MANAGER))
        await asyncio.sleep(100)
        node.on_node(told(MANAGER, WORKER))
        setattr(raft, how, True)
        raft.change()
        await asyncio.sleep(100)
        assert not ending.done()
        node.on_node(told(MANAGER, MANAGER))
        await asyncio.sleep(100)
        assert not ending.done(), "a late message of a session from before the removal"
        with pytest.raises(NoRemotes):
            await node._connect()
        node.on_node(told(WORKER, MANAGER))
        await asyncio.sleep(100)
        assert not ending.done(), "managers would not take it in yet"
        node.on_node(told(MANAGER, MANAGER))
        with pytest.raises(NotMember):
            await ending
        assert step(node._role, RoleEvent.MEMBER_STOPPED).state is RoleState.MANAGER

    run_virtual(main())


def test_a_removed_member_that_missed_its_demotion_goes_on_until_its_node_is_removed(
    tmp_path: Path,
) -> None:
    async def main() -> None:
        raft: Any = Raft()
        node = Kit(tmp_path, MANAGER_ROLE).node
        ending = asyncio.ensure_future(node._follow_member(raft))
        node.on_node(told(MANAGER, MANAGER))
        await asyncio.sleep(1)
        raft.removed = True
        raft.change()
        await asyncio.sleep(1)
        node._note_rejection(PermissionDenied("no verified chains for remote certificate"))
        node._note_rejection(PermissionDenied("forwarder role: node m2 was removed from swarm"))
        await asyncio.sleep(100)
        assert not ending.done()
        node._note_rejection(PermissionDenied("Permission denied: node n1 was removed from swarm"))
        with pytest.raises(NotMember):
            await asyncio.wait_for(ending, 1)
        # It must not try to join again at once.
        assert step(node._role, RoleEvent.MEMBER_STOPPED).state is RoleState.AWAITING_ROLE

    run_virtual(main())


@asynccontextmanager
async def leaving(path: Path, how: str) -> AsyncIterator[tuple[Any, Raft, asyncio.Task[None]]]:
    """Yield a manager's node, its member, and the task that stops it.

    The member takes itself for removed, and the node has dialled a manager since.
    """
    raft = Raft()
    node: Any = Kit(path, MANAGER_ROLE).node
    node.manager = SimpleNamespace(raft=raft, note_renewal=lambda: None)
    ending = asyncio.ensure_future(node._follow_member(raft))
    node.on_node(told(MANAGER, MANAGER))
    setattr(raft, how, True)
    await asyncio.sleep(1)
    with pytest.raises(NoRemotes):
        await node._connect()
    try:
        yield node, raft, ending
    finally:
        ending.cancel()
        await asyncio.gather(ending, return_exceptions=True)


@pytest.mark.parametrize(("how", "ends"), [("removed", True), ("told", False)])
def test_a_new_session_with_an_unchanged_manager_node_ends_only_a_member_removed_by_its_log(
    tmp_path: Path, how: str, ends: bool
) -> None:
    async def main() -> None:
        async with leaving(tmp_path, how) as (node, _, ending):
            node.on_session(None)
            await asyncio.sleep(1)
            assert ending.done() == ends

    run_virtual(main())


def test_a_session_from_the_time_of_a_false_removal_does_not_count_for_a_real_one(
    tmp_path: Path,
) -> None:
    async def main() -> None:
        async with leaving(tmp_path, "told") as (node, raft, ending):
            for raft.told, raft.removed in ((False, False), (False, True)):
                raft.change()
                await asyncio.sleep(1)
            node.on_node(told(MANAGER, MANAGER))
            await asyncio.sleep(1)
            assert not ending.done()

    run_virtual(main())


@pytest.mark.parametrize("how", ["removed", "told"])
def test_a_member_takes_a_workers_certificate_only_after_its_removal(
    tmp_path: Path, how: str
) -> None:
    """The manager of a forced cluster issues such certificates to members of a healthy majority."""
    kit, raft = Kit(tmp_path, MANAGER_ROLE), Raft()
    manager: Any = SimpleNamespace(raft=raft, note_renewal=lambda: None)
    kit.node.manager = manager
    kit.offered = WORKER_ROLE

    async def main() -> None:
        async with Tasks() as tasks:
            watch: Any = kit.node._follow_member
            tasks.spawn(watch(raft), "removal")
            await kit.renewing(lambda: kit.node.on_node(told(WORKER, WORKER)))
            assert kit.role == kit.keys.identity().role == MANAGER_ROLE
            assert 1 < kit.asked < 20, "asked again, with pauses"
            setattr(raft, how, True)
            await kit.renewing(raft.change)
            assert kit.role == kit.keys.identity().role == WORKER_ROLE

    run_virtual(main())


def test_a_node_that_may_not_join_becomes_a_worker(tmp_path: Path) -> None:
    """It was demoted while it was stopped, and has no log that shows this."""
    kit = Kit(tmp_path, MANAGER_ROLE)
    kit.offered = WORKER_ROLE

    async def join(*_: object) -> None:
        raise CannotJoin(PermissionDenied("node n1 is not a manager any more"))

    node: Any = kit.node
    node._run_manager = join

    async def main() -> None:
        ready = asyncio.Event()
        async with Tasks() as tasks:
            tasks.spawn(node._manage(ready), "manager")
            await ready.wait()
            await kit.renewing(lambda: None)
            assert kit.role == WORKER_ROLE

    run_virtual(main())


def test_a_node_that_is_no_manager_and_gets_no_other_role_says_why(tmp_path: Path) -> None:
    kit = Kit(tmp_path, MANAGER_ROLE)

    async def join(*_: object) -> None:
        raise CannotJoin(PermissionDenied("node n1 was removed from swarm"))

    node: Any = kit.node
    node._run_manager = join
    with pytest.raises(CannotJoin, match="node n1 was removed from swarm"):
        run_virtual(node._manage(asyncio.Event()))


def test_a_refused_node_knows_that_it_is_no_member_whatever_else_fails(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    kit = Kit(tmp_path, MANAGER_ROLE)

    async def end(_: asyncio.Event) -> None:
        kit.state.begin_join()
        rejection = CannotJoin(PermissionDenied("node n1 is not a manager any more"))
        raise ExceptionGroup("manager", [rejection, OSError("port 2377 cannot be closed")])

    manager = SimpleNamespace(run=end, store=None, raft=Raft())
    monkeypatch.setattr("swarmd.node.membership.Manager", lambda *_: manager)
    with pytest.raises(ExceptionGroup):
        run_virtual(kit.node._manage(asyncio.Event()))
    assert not kit.state.may_be_member()


def test_a_promotion_before_an_outage_takes_effect_soon_after_it(tmp_path: Path) -> None:
    kit = Kit(tmp_path, WORKER_ROLE)
    kit.offered = MANAGER_ROLE
    kit.leaderless_until = 4 * 3600.0

    async def main() -> None:
        async with Tasks() as tasks:
            tasks.spawn(kit.node._renewer.run(asyncio.Event()), "renewer")
            kit.node.on_node(told(WORKER, WORKER))
            kit.node.on_node(told(MANAGER, MANAGER))
            kit.node.on_session(NotLeader(NO_LEADER))
            await asyncio.sleep(kit.leaderless_until)
            kit.node.on_node(told(MANAGER, MANAGER))  # the first message from the new leader
            await asyncio.sleep(5)
            assert kit.role == MANAGER_ROLE

    run_virtual(main())


def test_a_session_comes_back_to_the_own_manager_with_its_leader(tmp_path: Path) -> None:
    """During an outage it used another manager, which may belong to a forced cluster."""
    node, raft = Kit(tmp_path, MANAGER_ROLE).node, Raft()
    moves: list[float] = []

    async def main() -> None:
        loop = asyncio.get_running_loop()
        agent: Any = node._agent
        agent.reopen = lambda: moves.append(loop.time())
        home: Any = node._come_home
        async with Tasks() as tasks:
            tasks.spawn(home(raft), "home")
            node.on_session(None)
            await asyncio.sleep(100)
            node._picker.picked = Remote("n3", "10.0.0.3:2377")
            await asyncio.sleep(100)
            assert not moves, "the own manager has no leader"
            raft.lead = object()
            await asyncio.sleep(5)
            assert len(moves) == 1
            assert node._picker.pick(own_serves=True) is None
            node._picker.picked = Remote("n3", "10.0.0.3:2377")
            for _ in range(3600):  # no session can be opened there
                node.on_session(Unavailable("the own manager does not reach its leader"))
                await asyncio.sleep(1)
            assert 10 < len(moves) < 60, "tried on, more and more rarely"
            raft.removed = True
            moves.clear()
            await asyncio.sleep(3600)
            assert not moves, "a removed manager is no home"

    run_virtual(main())


@pytest.mark.parametrize(
    ("text", "refused", "removed"),
    [
        ("Permission denied: node n1 was removed from swarm", True, True),
        ("unauthorized forwarder role: node n1 was removed from swarm", False, True),
        ("unauthorized forwarder role: node m2 was removed from swarm", False, False),
        ("unauthorized forwarder role: node m2 is not a manager any more", False, False),
    ],
)
def test_a_new_worker_tells_its_own_rejection_from_that_of_a_forwarding_manager(
    tmp_path: Path, text: str, refused: bool, removed: bool
) -> None:
    async def main() -> None:
        node = Kit(tmp_path, WORKER_ROLE).node
        node.on_session(PermissionDenied(text))
        assert (bool(node.rejection), node.removed) == (refused, removed)
        node.on_session(None)
        assert not node.rejection and not node.removed

    run_virtual(main())
