"""How a node changes between worker and manager when session, removal and certificate differ."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest

from swarmd.base.errors import NO_LEADER, NotLeader, PermissionDenied, Unavailable
from swarmd.cluster.model.managers import Remote
from swarmd.cluster.model.names import MANAGER_ROLE, WORKER_ROLE
from swarmd.manager.raft.membership.join import CannotJoin
from swarmd.node.remotes import NoRemotes
from tests.harness.virtual import run_virtual
from tests.unit.node.node_kit import MANAGER, OWN, WORKER, Kit, node_object

OTHER = Remote("n2", "10.0.0.2:2377")


@pytest.fixture
def manager(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Kit:
    return Kit(tmp_path, monkeypatch, MANAGER_ROLE)


@pytest.fixture
def worker(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Kit:
    return Kit(tmp_path, monkeypatch, WORKER_ROLE)


def first_manager_runs(kit: Kit) -> bool:
    return kit.node.manager is kit.managers[0]


def raising(error: BaseException) -> Callable[[], None]:
    def fail() -> None:
        raise error

    return fail


async def leave_and_dial(kit: Kit, how: str) -> None:
    """The member takes itself for removed, and the node dials a manager afterwards."""
    kit.host.on_node(node_object(MANAGER, MANAGER))
    kit.raft.change(**{how: True})
    await asyncio.sleep(1)
    with pytest.raises(NoRemotes):
        await kit.host.connect()


@pytest.mark.parametrize("how", ["removed", "told"])
def test_a_removed_member_that_goes_on_ends_when_its_node_is_promoted_again(
    manager: Kit, how: str
) -> None:
    async def main() -> None:
        host = manager.host
        async with manager.running():
            host.on_node(node_object(MANAGER, MANAGER))
            await asyncio.sleep(100)
            host.on_node(node_object(MANAGER, WORKER))
            manager.raft.change(**{how: True})
            await asyncio.sleep(100)
            assert first_manager_runs(manager)
            host.on_node(node_object(MANAGER, MANAGER))
            await asyncio.sleep(100)
            assert first_manager_runs(manager), "a late message of a session before the removal"
            with pytest.raises(NoRemotes):
                await host.connect()
            host.on_node(node_object(WORKER, MANAGER))
            await asyncio.sleep(100)
            assert first_manager_runs(manager), "managers would not take it in yet"
            host.on_node(node_object(MANAGER, MANAGER))
            await asyncio.sleep(1)
            assert manager.node.manager is manager.managers[1]

    run_virtual(main())


def test_a_removed_member_that_missed_its_demotion_goes_on_until_its_node_is_removed(
    manager: Kit,
) -> None:
    async def main() -> None:
        host = manager.host
        async with manager.running():
            host.on_node(node_object(MANAGER, MANAGER))
            manager.raft.change(removed=True)
            await asyncio.sleep(1)
            host.on_session(PermissionDenied("no verified chains for remote certificate"))
            host.on_session(PermissionDenied("forwarder role: node m2 was removed from swarm"))
            await asyncio.sleep(100)
            assert first_manager_runs(manager)
            host.on_session(PermissionDenied("Permission denied: node n1 was removed from swarm"))
            for _ in range(10):
                await asyncio.sleep(1)
                assert manager.node.manager is None, "it must not try to join again at once"

    run_virtual(main())


@pytest.mark.parametrize(("how", "ends"), [("removed", True), ("told", False)])
def test_a_new_session_with_an_unchanged_manager_node_ends_only_a_member_removed_by_its_log(
    manager: Kit, how: str, ends: bool
) -> None:
    async def main() -> None:
        async with manager.running():
            await leave_and_dial(manager, how)
            manager.host.on_session(None)
            await asyncio.sleep(1)
            assert first_manager_runs(manager) != ends

    run_virtual(main())


def test_a_session_from_the_time_of_a_false_removal_does_not_count_for_a_real_one(
    manager: Kit,
) -> None:
    async def main() -> None:
        async with manager.running():
            await leave_and_dial(manager, "told")
            for removed in (False, True):
                manager.raft.change(told=False, removed=removed)
                await asyncio.sleep(1)
            manager.host.on_node(node_object(MANAGER, MANAGER))
            await asyncio.sleep(1)
            assert first_manager_runs(manager)

    run_virtual(main())


@pytest.mark.parametrize("how", ["removed", "told"])
def test_a_member_takes_a_workers_certificate_only_after_its_removal(
    manager: Kit, how: str
) -> None:
    """The manager of a forced cluster issues such certificates to members of a healthy majority."""
    manager.offered = WORKER_ROLE

    async def main() -> None:
        async with manager.running():
            manager.host.on_node(node_object(WORKER, WORKER))
            await asyncio.sleep(60)
            assert manager.role == manager.keys.identity().role == MANAGER_ROLE
            assert 1 < manager.requests < 20, "asked again, with pauses"
            manager.raft.change(**{how: True})
            await asyncio.sleep(1)
            assert manager.role == manager.keys.identity().role == WORKER_ROLE
            assert manager.node.manager is None

    run_virtual(main())


def test_a_node_that_may_not_join_becomes_a_worker(manager: Kit) -> None:
    """It was demoted while it was stopped, and has no log that shows this."""
    manager.offered = WORKER_ROLE
    manager.fail = raising(CannotJoin(PermissionDenied("node n1 is not a manager any more")))

    async def main() -> None:
        async with manager.running():
            await asyncio.sleep(60)
            assert manager.role == WORKER_ROLE

    run_virtual(main())


@pytest.mark.parametrize(
    "cause", [PermissionDenied("node n1 was removed from swarm"), Unavailable("no route to host")]
)
def test_a_starting_node_that_cannot_join_and_gets_no_other_role_says_why(
    manager: Kit, cause: PermissionDenied | Unavailable
) -> None:
    manager.fail = raising(CannotJoin(cause))
    with pytest.raises(CannotJoin, match=cause.message):
        run_virtual(manager.node.run_lifecycle(asyncio.Event()))
    assert len(manager.managers) == 1


def test_a_registered_node_that_cannot_join_tries_again_with_pauses(manager: Kit) -> None:
    manager.fail = raising(CannotJoin(Unavailable("no route to host")))
    manager.host.registered.set()

    async def main() -> None:
        async with manager.running():
            await asyncio.sleep(600)
            assert 15 < len(manager.managers) < 100

    run_virtual(main())


def test_a_refused_node_knows_that_it_is_no_member_whatever_else_fails(manager: Kit) -> None:
    def fail() -> None:
        manager.state.begin_join()
        rejection = CannotJoin(PermissionDenied("node n1 is not a manager any more"))
        raise ExceptionGroup("manager", [rejection, OSError("port 2377 cannot be closed")])

    manager.fail = fail
    with pytest.raises(ExceptionGroup):
        run_virtual(manager.node.run_lifecycle(asyncio.Event()))
    assert not manager.state.may_be_member()


def test_a_promotion_before_an_outage_takes_effect_soon_after_it(worker: Kit) -> None:
    worker.offered = MANAGER_ROLE
    worker.leaderless_until = 4 * 3600.0

    async def main() -> None:
        host = worker.host
        async with worker.running():
            host.on_node(node_object(WORKER, WORKER))
            host.on_node(node_object(MANAGER, MANAGER))
            host.on_session(NotLeader(NO_LEADER))
            await asyncio.sleep(worker.leaderless_until)
            host.on_node(node_object(MANAGER, MANAGER))  # the first message from the new leader
            await asyncio.sleep(5)
            assert worker.role == MANAGER_ROLE

    run_virtual(main())


def test_a_manager_cut_off_from_the_leader_has_its_session_elsewhere(manager: Kit) -> None:
    for remote in (Remote("n1", "10.0.0.1:2377"), OTHER):
        manager.node.remotes.observe(remote, 1)

    async def main() -> None:
        host = manager.host
        async with manager.running():
            assert await host.connect() is OWN
            host.on_session(None)
            host.on_session(Unavailable("the leader ended"))  # the others know no leader either
            assert await host.connect() is OWN
            host.on_session(NotLeader())
            assert await host.connect() == OTHER.addr
            host.on_session(Unavailable("connection refused"))
            assert await host.connect() is OWN
            host.on_session(NotLeader())
            assert await host.connect() == OTHER.addr
            host.on_session(None)
            host.on_session(Unavailable("that manager ended"))
            assert await host.connect() is OWN

    run_virtual(main())


def test_a_sole_manager_has_no_other_choice(manager: Kit) -> None:
    manager.node.remotes.observe(Remote("n1", "10.0.0.1:2377"), 1)

    async def main() -> None:
        async with manager.running():
            for _ in range(3):
                assert await manager.host.connect() is OWN
                manager.host.on_session(NotLeader())

    run_virtual(main())


def test_a_session_comes_back_to_the_own_manager_with_its_leader(manager: Kit) -> None:
    """During an outage it used another manager, which may belong to a forced cluster."""
    host, reopened = manager.host, []
    host.agent.reopen = partial(reopened.append, None)
    manager.node.remotes.observe(OTHER, 1)

    async def move_to_other() -> None:
        assert await host.connect() is OWN
        host.on_session(Unavailable("the session ends"))
        host.on_session(Unavailable("the own manager does not reach its leader"))
        assert await host.connect() == OTHER.addr
        host.on_session(None)

    async def main() -> None:
        async with manager.running():
            host.on_session(None)
            await asyncio.sleep(100)
            await move_to_other()
            await asyncio.sleep(100)
            assert not reopened, "the own manager has no leader"
            manager.raft.lead = object()
            await asyncio.sleep(5)
            assert len(reopened) == 1
            await move_to_other()
            await asyncio.sleep(3600)
            assert 10 < len(reopened) < 60, "tried on, more and more rarely"
            manager.raft.removed = True
            reopened.clear()
            await asyncio.sleep(3600)
            assert not reopened, "a removed manager is of no use"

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
    worker: Kit, text: str, refused: bool, removed: bool
) -> None:
    async def main() -> None:
        host = worker.host
        host.on_session(PermissionDenied(text))
        assert (bool(host.rejection), host.removed) == (refused, removed)
        host.on_session(None)
        assert not host.rejection and not host.removed

    run_virtual(main())
