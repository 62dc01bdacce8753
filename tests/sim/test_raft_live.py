"""Elections while faults remain, see `tests/harness/raft/live.py`. Nightly runs use more seeds."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import pytest

from swarmd.api import raftpb
from swarmd.cluster.model import quorum as rule
from swarmd.cluster.raft import commits, core, leader, log, node, quorum, step
from swarmd.cluster.raft.messages import sender
from swarmd.cluster.raft.types import NONE, Role
from swarmd.manager.raft.node import activity
from tests.harness.raft import live
from tests.harness.raft.checks import first_failure
from tests.harness.raft.coverage import missing

SEEDS = 400
CHUNK = 100


@pytest.mark.parametrize("start", range(0, SEEDS, CHUNK))
def test_who_reaches_a_quorum_gets_a_leader(start):
    outcomes = [live.run_seed(seed) for seed in range(start, start + CHUNK)]
    assert not missing(sum((one.tally for one in outcomes), Counter()), live.KINDS)
    waits = sorted(wait for one in outcomes for wait in one.figures[live.WAITS])
    assert len(waits) > CHUNK and waits[len(waits) // 2] < 2


@pytest.mark.parametrize("seed", [702670, 800367, 900013, 900738])
def test_a_removed_follower_that_alone_knows_of_it_votes_for_the_others(seed):
    assert live.run_seed(seed).tally["committed"]


@pytest.mark.parametrize("seed", [800569, 900708])
def test_members_that_cannot_know_that_they_are_a_quorum_owe_no_leader(seed):
    assert live.run_seed(seed).tally["nobody could lead"]


@pytest.mark.parametrize("seed", [800670, 802150])
def test_a_removed_member_may_end_before_it_leads(seed):
    assert live.run_seed(seed).tally["committed"]


def test_a_seed_is_a_run():
    assert live.run_seed(3) == live.run_seed(3)
    assert live.run_seed(3) != live.run_seed(4)


# Deliberate errors: each replaces one function, and a seed must detect it.


def refuse_lower_ids(raft, message):
    """Of two members with equal logs that ask for pre-votes, the one with the higher id refuses."""
    tie = (
        message.type == raftpb.MsgPreVote
        and raft.role is Role.PRE_CANDIDATE
        and sender(message) < raft.id
        and (message.index, message.logTerm) == (raft.log.last_index(), raft.log.last_term())
    )
    if not tie:
        vote(raft, message)


def vote_again(raft, message):
    """Forget before each request which candidate got the vote of this term."""
    raft.vote = raft.leader = NONE
    vote(raft, message)


def commit_by_counting(self, index, term):
    """Commit any entry that a majority has, whatever its term is."""
    if index <= self.committed:
        return False
    self.commit_to(index)
    return True


def load_without_vote(self, storage, applied):
    load(self, storage, applied)
    self.vote = NONE


def send_before_writing(self, hard):
    return len(self._raft.outbox)


def stop_at_once(self):
    self.over = True


def stop_when_told(self, peer, others):
    """Stop on another member's word, unless the own log has told of the removal before."""
    self.over |= not self.begun
    observe(self, peer, others)


vote, load, observe = step._on_vote_request, core.Raft._load, activity.RemovalGrace.observe


@dataclass(frozen=True)
class Fault:
    """A deliberate error: the function, its replacement, and the text of a failing seed."""

    name: str
    place: Any
    attribute: str
    fault: Callable[..., Any]
    symptom: str
    rare: int | None = None
    """The rare sequence of `raft_live` that detects the error; None if any seed may."""

    @property
    def seeds(self) -> range:
        """Return the seeds to try."""
        every = live.RARE_EVERY
        return range(1000) if self.rare is None else range(self.rare * every, 9000, 4 * every)


FAULTS = (
    Fault("tie-break in pre-votes", step, "_on_vote_request", refuse_lower_ids, "no leader"),
    Fault("older terms commit", log.RaftLog, "try_commit", commit_by_counting, "commit", 0),
    Fault("votes twice", step, "_on_vote_request", vote_again, "twice|two leaders"),
    Fault("forgets the vote", core.Raft, "_load", load_without_vote, "twice|two leaders", 1),
    Fault("removal unchecked", rule, "can_remove", lambda members, node_id: True, "no leader"),
    Fault("removed member stops", activity.RemovalGrace, "removed", stop_at_once, "no leader", 2),
    Fault("told member stops", activity.RemovalGrace, "observe", stop_when_told, "no leader", 3),
    Fault(
        "votes tell no commits", commits, "adopt_commit", lambda raft, message: None, "no leader", 3
    ),
    Fault("half is a quorum", quorum, "majority", lambda count: max(1, count // 2), ""),
    Fault("old logs win", log.RaftLog, "is_up_to_date", lambda self, index, term: True, "lacks"),
    Fault("sent before written", node.RawNode, "_count_early", send_before_writing, "", 1),
    Fault("deaf leader stays", leader, "_check_quorum", lambda raft: True, "no leader"),
)


@pytest.mark.parametrize("planted", FAULTS, ids=lambda fault: fault.name)
def test_planted_faults_are_found(monkeypatch, planted):
    monkeypatch.setattr(planted.place, planted.attribute, planted.fault)
    report = first_failure(live.run_seed, planted.seeds)
    assert report.startswith("seed ")
    assert re.search(planted.symptom, report.splitlines()[0])
    monkeypatch.undo()
    assert live.run_seed(int(report.split()[1])), "the seed fails only because of the fault"
