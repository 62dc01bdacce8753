"""Timing of swarmd and stock members in virtual time, see `tests/harness/raft/failover.py`."""

import re
from collections import Counter

import pytest

from swarmd.cluster.raft import Role
from swarmd.manager.raft.node import timers
from tests.harness.raft import failover, world
from tests.harness.raft import member as raft_member
from tests.harness.raft.checks import first_failure
from tests.harness.raft.coverage import missing

SEEDS = 40
CHUNK = 10


@pytest.mark.parametrize("start", range(0, SEEDS, CHUNK))
def test_promises_of_the_timers_hold(start):
    outcomes = [failover.run_seed(seed) for seed in range(start, start + CHUNK)]
    # Not all kinds happen with so few seeds. Nightly runs check that all do.
    tally = sum((outcome.tally for outcome in outcomes), Counter())
    assert len(missing(tally, failover.EPISODES)) <= len(failover.EPISODES) / 3
    fast = sorted(took for outcome in outcomes for took in outcome.figures[failover.FAST])
    stock = sorted(took for outcome in outcomes for took in outcome.figures[failover.STOCK])
    assert fast[len(fast) // 2] < 2
    assert all(took > 7 for took in stock)


def test_a_seed_is_a_run_of_the_timers():
    assert failover.run_seed(3) == failover.run_seed(3)
    assert failover.run_seed(3) != failover.run_seed(4)


def greedy(self, voters):
    """Count the leader as a voter for its own replacement."""
    self._enough = 2 * len(set(voters) - self._stock) > len(voters)
    self._eager = timers.EAGER_TICKS if self._enough else 0


def hasty(self):
    """As a follower, ignore which kind of member leads."""
    return now(self) if self._role is Role.LEADER else timers.FAST_FOLLOWER


def quick_to_resign(self):
    """Make a leader expect answers from a quorum within a second."""
    timing = now(self)
    return timing._replace(election_ticks=timers.FAST_ELECTION) if self.fast else timing


now = timers.RaftTimers.now


@pytest.mark.parametrize(
    ("place", "name", "fault", "symptom"),
    [
        (timers.RaftTimers, "on_members", greedy, "fast should be False"),
        (timers.RaftTimers, "now", hasty, "waits 10"),
        (timers.RaftTimers, "now", quick_to_resign, "was disturbed|10 ticks, not 100"),
        (raft_member.Member, "pre_vote", False, "was disturbed|2 leaders came"),
        (world.World, "_beat", lambda self, member, node: None, "disk of a leader"),
        (world, "SLOW_DISK_TICKS", 1 << 40, "no leader within"),
    ],
    ids=["greedy", "hasty", "quick to resign", "no pre-vote", "heartbeats wait", "never silent"],
)
def test_planted_faults_of_timing_are_found(monkeypatch, place, name, fault, symptom):
    monkeypatch.setattr(place, name, fault)
    report = first_failure(failover.run_seed, range(40))
    assert report.startswith("seed ")
    assert re.search(symptom, report.splitlines()[0])
    assert re.search(r"(recv|lost) \d->\d", report)  # the report also shows earlier messages
