"""Which manager is trusted when it says that this one was removed from the cluster."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

import pytest

from swarmd import api
from swarmd.api import raftpb
from swarmd.base.errors import FailedPrecondition
from swarmd.cluster.model.quorum import Member
from swarmd.cluster.store import Store
from swarmd.manager.leadership import LEADER_WAIT_TICKS_MAX
from swarmd.manager.raft.membership.removal import OwnRemoval, remove_demoted
from swarmd.manager.raft.node import Members
from swarmd.manager.raft.node.members import raft_member
from tests.harness.manager.localstore import LocalCommitter
from tests.harness.virtual import LoopClock, run_virtual

OWN, LEADER, OTHER = 1, 2, 3
WORKER, MANAGER = api.NodeRole.WORKER, api.NodeRole.MANAGER


class FakeRaft:
    """Member 1 of a group of three."""

    def __init__(self) -> None:
        self.id = OWN
        self.membership = Members()
        for raft_id in (OWN, LEADER, OTHER):
            self.membership.add(raft_member(raft_id, f"node{raft_id}", f"10.0.0.{raft_id}:2377"))
        self.lead = 0
        self.ticks = 0
        self.leaving = False
        self.reported: set[int] = set()
        self.callbacks: list[Callable[[], None]] = []
        self.store = Store()

    def is_leader(self) -> bool:
        return self.lead == self.id

    def leader(self) -> Member | None:
        if not self.lead:
            return None
        return Member(self.lead, f"node{self.lead}", "", leader=True, reachable=True)

    def leaderless_ticks(self) -> int:
        return self.ticks

    def subscribe(self, callback: Callable[[], None]) -> Callable[[], None]:
        self.callbacks.append(callback)
        return lambda: self.callbacks.remove(callback)

    def led_by(self, raft_id: int, ticks: int = 0) -> None:
        self.lead, self.ticks = raft_id, ticks
        for callback in self.callbacks:
            callback()

    def report_removed(self, peer: int) -> None:
        self.leaving = True
        self.reported.add(peer)


@pytest.mark.parametrize(
    ("leaders", "ticks", "says", "believed"),
    [
        ([LEADER], 0, LEADER, True),
        ([LEADER, 0], 1, LEADER, True),
        ([LEADER], 0, OTHER, False),
        ([OWN], 0, OTHER, False),
        ([LEADER, 0], 1, OTHER, False),  # the next leader is being elected
        ([LEADER, 0], LEADER_WAIT_TICKS_MAX, OTHER, True),
        ([0], LEADER_WAIT_TICKS_MAX, OTHER, True),
    ],
)
def test_a_manager_with_a_leader_believes_the_leader_alone(
    leaders: list[int], ticks: int, says: int, believed: bool
) -> None:
    raft = FakeRaft()
    removal = OwnRemoval(raft)
    stop = removal.follow()
    for leader in leaders:
        raft.led_by(leader, ticks)
    removal.observe(says)
    assert raft.leaving == believed
    stop()
    assert not raft.callbacks


def test_a_manager_that_knows_of_its_removal_believes_anybody() -> None:
    raft = FakeRaft()
    raft.led_by(OWN)
    raft.leaving = True
    OwnRemoval(raft).observe(OTHER)
    assert raft.reported == {OTHER}


def test_a_manager_without_a_leader_believes_those_that_it_would_need_for_one() -> None:
    """It was removed while it was stopped, so it knows no leader. The others tell it at once."""
    raft = FakeRaft()
    removal = OwnRemoval(raft)
    for _ in range(2):  # this could be the manager of a forced cluster, which repeats itself
        removal.observe(LEADER)
        assert not raft.leaving, "with the third member this one has a quorum"
    removal.observe(OTHER)
    assert raft.reported == {LEADER, OTHER}


def test_members_that_only_the_end_of_the_log_adds_count_for_the_quorum() -> None:
    """After a restart it is not known yet that these entries are committed."""
    raft = FakeRaft()
    third = raft_member(OTHER, "node3", "10.0.0.3:2377")
    raft.membership = Members()
    for raft_id in (OWN, LEADER):
        raft.membership.add(raft_member(raft_id, f"node{raft_id}", f"10.0.0.{raft_id}:2377"))
    change = raftpb.ConfChange(
        type=raftpb.ConfChangeAddNode, node_id=OTHER, context=third.SerializeToString()
    )
    entry = raftpb.Entry(Type=raftpb.EntryConfChange, Data=change.SerializeToString())
    raft.membership.expect([entry])
    OwnRemoval(raft).observe(LEADER)
    assert not raft.leaving, "the third may be alive"


class StockLeader:
    """Removes a member at the second request."""

    def __init__(self, raft: FakeRaft) -> None:
        self.raft = raft
        self.asked: list[int] = []

    async def connection(self) -> StockLeader:
        return self

    async def unary(self, method: str, request: Any, *, timeout: float) -> api.LeaveResponse:
        assert method == "RaftMembership/Leave"
        self.asked.append(request.node.raft_id)
        if len(self.asked) == 1:
            raise FailedPrecondition("raft: not now")
        self.raft.membership.remove(request.node.raft_id)
        return api.LeaveResponse()


@pytest.mark.parametrize("demoted", [OWN, OTHER])
def test_a_demoted_node_that_a_stock_leader_took_in_again_is_removed(demoted: int) -> None:
    async def test() -> None:
        raft = FakeRaft()
        raft.led_by(LEADER)
        leader = StockLeader(raft)
        committer = LocalCommitter(raft.store, LoopClock())
        # The last one is being demoted: its leader removes it first and changes its role
        # afterwards.
        for raft_id, role in (
            (demoted, WORKER),
            (LEADER, MANAGER),
            (OWN + OTHER - demoted, MANAGER),
        ):
            node = api.Node(id=f"node{raft_id}", role=role)
            node.spec.desired_role = MANAGER if raft_id == LEADER else WORKER
            await committer.update(lambda tx, node=node: tx.create(node))
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(60):
                await remove_demoted(raft, leader.connection)
        assert leader.asked == [demoted, demoted]

    run_virtual(test())
