"""Elections: when a member may start one, how it asks for votes and counts them (paper, 5.2)."""

from __future__ import annotations

from swarmd.api import raftpb
from swarmd.cluster.raft import commits, leader, quorum
from swarmd.cluster.raft.core import Raft
from swarmd.cluster.raft.messages import CAMPAIGN_TRANSFER, new_message, sender
from swarmd.cluster.raft.quorum import VoteResult
from swarmd.cluster.raft.types import NONE, Postponed, Role


def hup(raft: Raft, *, transfer: bool = False) -> None:
    """Start an election, unless this member leads already or is no voter.

    With `transfer`, the leader itself has asked for it: the pre-vote is skipped and the leader's
    lease is ignored. With a committed but unapplied configuration change the wrong voters would be
    counted, so the election starts once the change is applied.
    """
    if raft.role is Role.LEADER or not raft.can_campaign():
        return
    if raft.log.has_unapplied_conf_change():
        raft.write_trace("stands once a configuration change is applied")
        raft.postponed = Postponed.TRANSFER if transfer else Postponed.ELECTION
        return
    if raft.config.pre_vote and not transfer:
        _campaign(raft, pre=True, context=b"")
    else:
        _campaign(raft, pre=False, context=CAMPAIGN_TRANSFER if transfer else b"")


def resume(raft: Raft) -> None:
    """Start the election that waited for a configuration change, if it is still wanted."""
    postponed = raft.postponed
    if postponed is None or raft.log.has_unapplied_conf_change():
        return
    raft.postponed = None
    if postponed is Postponed.TRANSFER or raft.leader == NONE:
        hup(raft, transfer=postponed is Postponed.TRANSFER)


def _campaign(raft: Raft, *, pre: bool, context: bytes) -> None:
    if pre:
        raft.become_pre_candidate()
    else:
        raft.become_candidate()
    raft.postponed = None
    # This member's own vote counts only once it is durable, see `RawNode.advance`.
    raft.own_vote = (raft.term + 1 if pre else raft.term, pre)
    for id in raft.membership.voters:
        if id == raft.id:
            continue
        message = new_message(
            raftpb.MsgPreVote if pre else raftpb.MsgVote,
            id,
            term=raft.term + 1 if pre else raft.term,
            index=raft.log.last_index(),
            log_term=raft.log.last_term(),
            context=context,
        )
        commits.attach_commit(raft, message)
        raft.send(message)


def count_vote(raft: Raft, id: int, granted: bool) -> None:
    """Record the vote of the member `id`, unless it has voted already.

    The election is won or lost as soon as the result is certain.
    """
    raft.votes.setdefault(id, granted)
    result = quorum.vote_result(raft.membership.voters, raft.votes)
    if result is VoteResult.WON:
        if raft.role is Role.PRE_CANDIDATE:
            _campaign(raft, pre=False, context=b"")
        else:
            leader.start_leading(raft)
    elif result is VoteResult.LOST:
        raft.write_trace("lost the election")
        raft.become_follower(raft.term, NONE)


def count_own_vote(raft: Raft, term: int, pre: bool) -> None:
    """Count this member's own vote if it still belongs to the current election.

    `term` is the term it is for; `pre` is True for a pre-vote.
    """
    wanted = (Role.PRE_CANDIDATE, raft.term + 1) if pre else (Role.CANDIDATE, raft.term)
    if (raft.role, term) == wanted:
        count_vote(raft, raft.id, True)


def on_vote_response(raft: Raft, message: raftpb.Message) -> None:
    """Count the vote in a response to a vote request of the current term."""
    count_vote(raft, sender(message), not message.reject)


def tick(raft: Raft) -> None:
    """Count one tick of a follower or candidate; start an election after the timeout.

    A member that cannot campaign only forgets its leader, so that the driver learns of the loss.
    """
    raft.election_elapsed += 1
    if raft.election_elapsed < raft.randomized_ticks:
        return
    if raft.can_campaign():
        raft.election_elapsed = 0
        hup(raft)
    else:
        raft.leader = NONE
