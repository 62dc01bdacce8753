"""When members use shorter election timeouts than stock, and when they stop using them."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from swarmd import api
from swarmd.api import raftpb
from swarmd.base.errors import NotLeader
from swarmd.cluster.raft import Role
from swarmd.manager.raft.node.timers import (
    EAGER_TICKS,
    FAST,
    FAST_FOLLOWER,
    HELLO,
    LEADERLESS_TICKS_MAX,
    QUICK_LEADER,
    STOCK,
    RaftTimers,
)
from tests.harness.raft.pauses import TICK_SECONDS, Paused, run_members, run_paused
from tests.harness.raft.raftnodes import One
from tests.harness.waiting import eventually

SLOW_TICK = 4.0


def heartbeat(mark: int, term: int = 5) -> raftpb.Message:
    return raftpb.Message(type=raftpb.MsgHeartbeat, term=term, rejectHint=mark)


def heartbeat_response(sender: int, mark: int, term: int = 5) -> raftpb.Message:
    made = raftpb.Message(type=raftpb.MsgHeartbeatResp, term=term, rejectHint=mark)
    setattr(made, "from", sender)
    return made


def leading(*responses: raftpb.Message, voters: tuple[int, ...]) -> RaftTimers:
    timers = RaftTimers(True)
    timers.on_state(Role.LEADER, 1)
    for one in responses:
        timers.observe(one, 5)
    timers.on_members(voters)
    return timers


def wait(timers: RaftTimers, ticks: int, voters: tuple[int, ...]) -> None:
    for _ in range(ticks):
        timers.tick()
        timers.on_members(voters)


def marked(timers: RaftTimers, kind: raftpb.MessageType) -> int:
    sent = raftpb.Message(type=kind)
    timers.mark(sent)
    return sent.rejectHint


FROM_A_LEADER = [raftpb.MsgApp, raftpb.MsgHeartbeat, raftpb.MsgSnap]


@pytest.mark.parametrize("kind", FROM_A_LEADER)
@pytest.mark.parametrize(
    ("stock", "voters", "fast"),
    [
        ((), (1,), False),
        ((), (1, 2), False),  # without the leader there is no majority anyway
        ((3,), (1, 2, 3), False),
        ((), (1, 2, 3), True),
        ((4,), (1, 2, 3, 4), False),
        ((), (1, 2, 3, 4), True),
        ((4, 5), (1, 2, 3, 4, 5), False),
        ((5,), (1, 2, 3, 4, 5), True),  # the three others can elect without the fifth
        ((5, 9), (1, 2, 3, 4, 5), True),  # 9 is not a member
    ],
)
def test_a_leader_is_fast_where_no_stock_vote_is_needed_to_replace_it(
    stock: tuple[int, ...], voters: tuple[int, ...], fast: bool, kind: raftpb.MessageType
) -> None:
    timers = leading(*(heartbeat_response(id, 0) for id in stock), voters=voters)
    assert timers.fast == fast
    wait(timers, EAGER_TICKS, voters)
    assert timers.now() == (QUICK_LEADER if fast else STOCK)
    assert marked(timers, kind) == (FAST if fast else HELLO)


def test_the_last_response_of_a_member_counts() -> None:
    timers = leading(heartbeat_response(2, HELLO), heartbeat_response(3, HELLO), voters=(1, 2, 3))
    for mark, fast in ((0, False), (HELLO, True)):  # another program with the state of 3
        timers.observe(heartbeat_response(3, mark), 5)
        timers.on_members((1, 2, 3))
        assert timers.fast == fast


def test_heartbeats_stay_fast_while_the_followers_learn_to_wait_longer() -> None:
    timers = leading(voters=(1, 2, 3))
    wait(timers, 2 * EAGER_TICKS, (1, 2, 3))
    timers.observe(heartbeat_response(3, 0), 5)
    wait(timers, EAGER_TICKS - 1, (1, 2, 3))
    assert (marked(timers, raftpb.MsgHeartbeat), timers.now()) == (HELLO, QUICK_LEADER)
    wait(timers, 1, (1, 2, 3))
    assert timers.now() == STOCK


@pytest.mark.parametrize(("after", "timing"), [((1,), STOCK), ((1, 4), QUICK_LEADER)])
def test_a_new_member_gets_fast_heartbeats_for_a_time(after: tuple[int, ...], timing) -> None:
    timers = leading(voters=(1, 2))
    wait(timers, EAGER_TICKS, (1, 2))
    timers.on_members(after)
    assert not timers.fast and timers.now() == timing
    wait(timers, EAGER_TICKS, after)
    assert timers.now() == STOCK


def test_responses_of_another_term_say_nothing() -> None:
    timers = leading(heartbeat_response(2, 0, 4), heartbeat_response(3, 0, 4), voters=(1, 2, 3))
    assert timers.fast


@pytest.mark.parametrize("kind", FROM_A_LEADER)
def test_a_follower_waits_less_only_while_its_leader_says_so(kind: raftpb.MessageType) -> None:
    timers = RaftTimers(True)
    for mark, term, timing in (
        (HELLO, 5, STOCK),
        (FAST, 5, FAST_FOLLOWER),
        (HELLO, 4, FAST_FOLLOWER),  # from an old leader
        (0, 6, STOCK),  # from a stock leader
    ):
        timers.observe(raftpb.Message(type=kind, term=term, rejectHint=mark), 5)
        timers.on_state(Role.FOLLOWER, 2)
        assert timers.now() == timing


def test_a_follower_stays_fast_from_one_fast_leader_to_the_next() -> None:
    timers = RaftTimers(True)
    timers.observe(heartbeat(FAST), 5)
    timers.on_state(Role.FOLLOWER, 2)
    timers.on_state(Role.PRE_CANDIDATE, 0)
    assert timers.now() == FAST_FOLLOWER
    timers.observe(raftpb.Message(type=raftpb.MsgApp, term=6, rejectHint=FAST), 5)
    timers.on_state(Role.FOLLOWER, 3)
    assert timers.now() == FAST_FOLLOWER


def test_long_without_a_leader_all_is_stock_again() -> None:
    timers = RaftTimers(True)
    timers.on_state(Role.FOLLOWER, 2)
    timers.observe(heartbeat(FAST), 5)
    timers.on_state(Role.PRE_CANDIDATE, 0)
    for _ in range(LEADERLESS_TICKS_MAX):
        timers.tick()
    assert timers.now() == FAST_FOLLOWER
    timers.tick()
    assert timers.now() == STOCK


@pytest.mark.parametrize(("greeting", "mark"), [(0, 0), (HELLO, HELLO), (FAST, HELLO)])
def test_only_a_leader_that_knows_marks_gets_one(greeting: int, mark: int) -> None:
    timers = RaftTimers(True)
    timers.observe(heartbeat(greeting), 5)
    response = heartbeat_response(1, 0)
    timers.mark(response)
    assert response.rejectHint == mark


def test_nothing_happens_where_it_is_not_allowed() -> None:
    timers = RaftTimers(False)
    timers.observe(heartbeat(FAST), 5)
    sent, response = heartbeat(0), heartbeat_response(1, 0)
    timers.mark(sent)
    timers.mark(response)
    assert (sent.rejectHint, response.rejectHint, timers.now()) == (0, 0, STOCK)
    timers.on_state(Role.LEADER, 1)
    timers.on_members((1, 2, 3))
    assert timers.now() == STOCK


# Real members in one process, in virtual time


async def replaced(members: list[One], seconds: float) -> float:
    """Return the number of ticks until another member leads."""
    loop = asyncio.get_running_loop()
    begun = loop.time()
    await eventually(lambda: any(one.node.is_leader() for one in members), seconds)
    return (loop.time() - begun) / TICK_SECONDS


def test_a_dead_leader_is_replaced_within_two_ticks(monkeypatch, tmp_path) -> None:
    async def scenario(group: Paused) -> None:
        first, *rest = group.all
        await group.stop(first)
        assert await replaced(rest, 2.5 * TICK_SECONDS) < 2.5

    run_paused(monkeypatch, tmp_path, scenario)


def test_a_leader_that_dies_as_it_takes_over_is_replaced_as_fast(monkeypatch, tmp_path) -> None:
    async def scenario(group: Paused) -> None:
        first, second, third = group.all
        first.node.transfer_leadership(second.node.id)
        await eventually(second.node.is_leader)
        await group.stop(second)
        assert await replaced([first, third], 30 * TICK_SECONDS) < 2.5

    run_paused(monkeypatch, tmp_path, scenario)


@pytest.mark.parametrize("stock", ["", "c"])
def test_a_group_that_starts_as_a_whole_soon_has_a_leader(monkeypatch, tmp_path, stock) -> None:
    async def scenario(group: Paused) -> None:
        before = list(group.all)
        for one in before:
            await group.stop(one)
        how: dict[str, Any] = {"tick_seconds": TICK_SECONDS}
        again = [
            await group.start(group.make(one.name, fast_failover=one.name not in stock, **how))
            for one in before
        ]
        assert await replaced(again, 10 * TICK_SECONDS) < 2.5

    run_paused(monkeypatch, tmp_path, scenario, stock=stock)


def test_a_group_just_formed_is_soon_fast(monkeypatch, tmp_path) -> None:
    """This takes less time than the stock heartbeat, which used to tell the leader."""

    async def scenario(group: Paused) -> None:
        how: dict[str, Any] = {"tick_seconds": SLOW_TICK, "fast_failover": True}
        first = await group.found("a", **how)
        await eventually(first.node.is_leader)
        await group.join(first, "b", **how)
        await eventually(lambda: len(first.node.members()) == 2)
        await group.join(first, "c", **how)
        await eventually(lambda: first.node.fast, SLOW_TICK / 2)

    run_members(monkeypatch, tmp_path, scenario)


def test_with_a_stock_vote_needed_nobody_hurries(monkeypatch, tmp_path) -> None:
    async def scenario(group: Paused) -> None:
        first, second, third = group.all
        await asyncio.sleep(4 * TICK_SECONDS)
        assert not first.node.fast and not second.node.fast and not third.node.fast
        await group.stop(first)
        assert await replaced([second, third], 30 * TICK_SECONDS) > 8

    run_paused(monkeypatch, tmp_path, scenario, stock="c")


def test_a_member_cut_off_for_long_disturbs_nobody(monkeypatch, tmp_path) -> None:
    async def scenario(group: Paused) -> None:
        first, second, third = group.all
        term = first.node.term
        group.network.cut.add(third.node.id)
        await asyncio.sleep(6 * TICK_SECONDS)
        assert third.node.leader() is None, "it has missed its leader"
        group.network.cut.clear()
        await eventually(lambda: third.node.leader() is not None)
        await asyncio.sleep(4 * TICK_SECONDS)
        assert first.node.is_leader() and first.node.term == term
        assert second.node.term == third.node.term == term

    run_paused(monkeypatch, tmp_path, scenario)


def note(tx: Any, text: str) -> None:
    config = api.Config(id=text)
    config.spec.annotations.name = text
    tx.create(config)


async def lost_write(member: One) -> None:
    with pytest.raises(NotLeader):
        await member.committer.update(lambda tx: note(tx, "never"))


def test_a_leader_with_a_slow_disk_goes_on_leading(monkeypatch, tmp_path) -> None:
    async def scenario(group: Paused) -> None:
        first, second, third = group.all
        term = first.node.term
        async with asyncio.TaskGroup() as tasks:
            group.times.stuck.add("a")
            writing = tasks.create_task(first.committer.update(lambda tx: note(tx, "slow")))
            await asyncio.sleep(3.5 * TICK_SECONDS)  # twice as long as its followers wait
            assert not writing.done()
            group.times.stuck.clear()
            await writing
            assert first.node.is_leader() and first.node.term == term
            # But a leader whose disk never works again must not prevent an election.
            group.times.stuck.add("a")
            tasks.create_task(lost_write(first))
            assert await replaced([second, third], 30 * TICK_SECONDS) < 10
            group.times.stuck.clear()

    run_paused(monkeypatch, tmp_path, scenario)
