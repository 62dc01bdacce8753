"""Dispatches each Raft message: first the term rules, then votes, then the role's handler."""

from __future__ import annotations

from collections.abc import Callable

from swarmd.api import raftpb
from swarmd.cluster.raft import candidate, commits, follower, leader
from swarmd.cluster.raft.core import Raft
from swarmd.cluster.raft.messages import CAMPAIGN_TRANSFER, new_message, sender
from swarmd.cluster.raft.types import NONE, Role

Handler = Callable[[Raft, raftpb.Message], None]

_FROM_LEADER = frozenset((raftpb.MsgApp, raftpb.MsgHeartbeat, raftpb.MsgSnap))
_ASKS_VOTE = frozenset((raftpb.MsgVote, raftpb.MsgPreVote))
_OF_ELECTION = _ASKS_VOTE | {raftpb.MsgVoteResp, raftpb.MsgPreVoteResp}


def step(raft: Raft, message: raftpb.Message) -> None:
    """Process a message from another member. Term 0 means that it belongs to no term."""
    term, kind = message.term, message.type
    if kind in _OF_ELECTION:
        commits.adopt_commit(raft, message)
    if term > raft.term:
        if not _on_higher_term(raft, message):
            return
    elif 0 < term < raft.term:
        _on_lower_term(raft, message)
        return
    if kind in _ASKS_VOTE:
        _on_vote_request(raft, message)
        return
    handler = HANDLERS[raft.role].get(kind)
    if handler is not None:
        handler(raft, message)


def _on_higher_term(raft: Raft, message: raftpb.Message) -> bool:
    """Adopt the higher term of a message, unless it asks for a pre-vote or grants one.

    Returns False if the message must be ignored, because it asks for a vote although this member
    has recently heard from a leader.
    """
    kind = message.type
    if kind in _ASKS_VOTE and message.context != CAMPAIGN_TRANSFER and _in_lease(raft):
        raft.write_trace(f"ignores a vote request of {sender(message):x}: the leader was heard")
        return False
    if kind == raftpb.MsgPreVote:
        # A pre-candidate asks for the next term, without being in it yet.
        return True
    if kind == raftpb.MsgPreVoteResp and not message.reject:
        # Granted for the term we would campaign in; a rejection carries the voter's own term.
        return True
    leads = sender(message) if kind in _FROM_LEADER else NONE
    waited = raft.election_elapsed
    waits = kind == raftpb.MsgVote and raft.role is not Role.LEADER
    raft.become_follower(message.term, leads)
    if waits:
        # Only a granted vote restarts the election timer (paper, 5.2; etcd always restarts it).
        # Otherwise a candidate that cannot win but has the shorter timeout would keep another one,
        # which could win, from ever starting an election.
        raft.election_elapsed = waited
    return True


def _in_lease(raft: Raft) -> bool:
    """Whether this member leads or heard a leader within the election timeout (thesis 6.4.1)."""
    return (
        raft.config.check_quorum
        and raft.leader != NONE
        and raft.election_elapsed < raft.timing.election_ticks
    )


def _on_lower_term(raft: Raft, message: raftpb.Message) -> None:
    """Ignore a message of an old term, except where the sender has to learn of the newer one.

    This member may have returned with a higher term than its leader has. The others ignore its vote
    requests while they hear the leader, so it could never catch up. Its response makes the leader
    step down. A member that asks for pre-votes gets a response, too.
    """
    kind = message.type
    guarded = raft.config.check_quorum or raft.config.pre_vote
    if guarded and kind in (raftpb.MsgHeartbeat, raftpb.MsgApp):
        raft.reply(raftpb.MsgAppResp, sender(message))
    elif kind == raftpb.MsgPreVote:
        response = new_message(raftpb.MsgPreVoteResp, sender(message), term=raft.term)
        response.reject = True
        commits.attach_commit(raft, response)
        raft.send(response)


def _on_vote_request(raft: Raft, message: raftpb.Message) -> None:
    """Grant or refuse a vote or pre-vote (paper, 5.2 and 5.4.1).

    A member that is a learner or not in the configuration votes as well: it may have become a
    voter without knowing it yet.
    """
    id, kind = sender(message), message.type
    pre = kind == raftpb.MsgPreVote
    free = (
        raft.vote == id
        or (raft.vote == NONE and raft.leader == NONE)
        or (pre and message.term > raft.term)
    )
    granted = free and raft.log.is_up_to_date(message.index, message.logTerm)
    response_type = raftpb.MsgPreVoteResp if pre else raftpb.MsgVoteResp
    # A grant carries the requested term: in a pre-vote this member's own may be lower, and the
    # response would be ignored. A rejection carries this member's own term.
    response = new_message(response_type, id, term=message.term if granted else raft.term)
    response.reject = not granted
    commits.attach_commit(raft, response)
    raft.send(response)
    raft.write_trace(
        f"{'grants' if granted else 'refuses'} {'pre-vote' if pre else 'vote'} to {id:x}"
    )
    if granted and not pre:
        raft.election_elapsed = 0
        raft.vote = id


def _transfer(raft: Raft, message: raftpb.Message) -> None:
    leader.transfer(raft, sender(message))


def _forward_transfer(raft: Raft, message: raftpb.Message) -> None:
    follower.forward_transfer(raft, sender(message))


# The handler of each role and message type. Messages without an entry are ignored on purpose.
_HEARS_LEADER: dict[int, Handler] = {
    raftpb.MsgApp: follower.on_append,
    raftpb.MsgHeartbeat: follower.on_heartbeat,
    raftpb.MsgSnap: follower.on_snapshot,
}
HANDLERS: dict[Role, dict[int, Handler]] = {
    Role.FOLLOWER: {
        **_HEARS_LEADER,
        raftpb.MsgTimeoutNow: follower.on_timeout_now,
        raftpb.MsgTransferLeader: _forward_transfer,
        raftpb.MsgReadIndexResp: follower.on_read_response,
    },
    Role.PRE_CANDIDATE: {
        **_HEARS_LEADER,
        raftpb.MsgPreVoteResp: candidate.on_vote_response,
    },
    Role.CANDIDATE: {
        **_HEARS_LEADER,
        raftpb.MsgVoteResp: candidate.on_vote_response,
    },
    Role.LEADER: {
        raftpb.MsgAppResp: leader.on_append_response,
        raftpb.MsgHeartbeatResp: leader.on_heartbeat_response,
        raftpb.MsgTransferLeader: _transfer,
        raftpb.MsgReadIndex: leader.on_read_index,
    },
}
