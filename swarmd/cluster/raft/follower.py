"""What a follower does: take entries, heartbeats and snapshots from the leader."""

from __future__ import annotations

from swarmd.api import raftpb
from swarmd.base.errors import InvalidArgument
from swarmd.cluster.raft import candidate, confchange
from swarmd.cluster.raft.core import Raft
from swarmd.cluster.raft.messages import new_message, sender, set_sender
from swarmd.cluster.raft.types import NONE, ReadState, Role


def _note_leader(raft: Raft, message: raftpb.Message) -> None:
    """Follow the sender. Each term has one leader, so a candidate of this term has lost."""
    if raft.role is not Role.FOLLOWER:
        raft.become_follower(message.term, sender(message))
    raft.election_elapsed = 0
    raft.elections = 0
    raft.leader = sender(message)


def on_append(raft: Raft, message: raftpb.Message) -> None:
    """Append a leader's entries if they continue this log (paper, 5.3).

    Otherwise answer up to which entry the two logs may agree.
    """
    _note_leader(raft, message)
    log = raft.log
    to = sender(message)
    if message.index < log.committed:
        raft.reply(raftpb.MsgAppResp, to, log.committed)
        return
    last = log.try_append(message.index, message.logTerm, message.entries, message.commit)
    if last is not None:
        raft.reply(raftpb.MsgAppResp, to, last)
        return
    # Entries above the leader's term at that point cannot match, so the hint skips them.
    start = min(message.index, log.last_index())
    hint, hint_term = log.find_conflict_by_term(start, message.logTerm)
    response = new_message(raftpb.MsgAppResp, to, index=message.index, log_term=hint_term)
    response.reject = True
    response.rejectHint = hint
    raft.send(response)


def on_heartbeat(raft: Raft, message: raftpb.Message) -> None:
    """Take over the leader's commit index, and answer with the context of the heartbeat."""
    _note_leader(raft, message)
    raft.log.commit_to(message.commit)
    raft.reply(raftpb.MsgHeartbeatResp, sender(message), context=message.context)


def on_snapshot(raft: Raft, message: raftpb.Message) -> None:
    """Replace the log by the leader's snapshot, unless the log already contains its entries."""
    _note_leader(raft, message)
    if restore(raft, message.snapshot):
        raft.write_trace(f"restores snapshot {message.snapshot.metadata.index}")
        raft.reply(raftpb.MsgAppResp, sender(message), raft.log.last_index())
    else:
        raft.reply(raftpb.MsgAppResp, sender(message), raft.log.committed)


def restore(raft: Raft, snapshot: raftpb.Snapshot) -> bool:
    """Replace log and configuration by `snapshot`. Returns whether that was done.

    A snapshot is ignored if the log already contains its entries or its configuration is invalid.
    """
    index, term = snapshot.metadata.index, snapshot.metadata.term
    if index <= raft.log.committed:
        return False
    try:
        membership = confchange.restore(snapshot.metadata.conf_state)
    except InvalidArgument as error:
        raft.write_trace(f"ignores snapshot {index}: {error.message}")
        return False
    # The configuration need not include this member. Docker Engine 20.10 sends a new member the
    # configuration as of the snapshot, and the entry that adds the member follows. Until then, the
    # member cannot campaign.
    if raft.log.matches(index, term):
        # The log holds everything up to there already; only the commit index is new.
        raft.log.commit_to(index)
        return False
    raft.log.restore(snapshot)
    raft.progress = {}
    raft.set_membership(membership)
    return True


def on_timeout_now(raft: Raft, message: raftpb.Message) -> None:
    """Start an election at once, because the leader hands leadership to this member."""
    raft.write_trace(f"was asked to take over by {sender(message):x}")
    candidate.hup(raft, transfer=True)


def forward_transfer(raft: Raft, to: int) -> None:
    """Ask the leader to hand leadership to the member `to`.

    As in etcd, the message names that member as its sender.
    """
    if raft.leader != NONE:
        message = new_message(raftpb.MsgTransferLeader, raft.leader)
        raft.send(message)
        set_sender(message, to)


def forward_read(raft: Raft, context: bytes) -> None:
    """Ask the leader for a read index.

    Without a leader the request is dropped and its caller times out.
    """
    if raft.leader != NONE:
        message = new_message(raftpb.MsgReadIndex, raft.leader)
        message.entries.add(Type=raftpb.EntryNormal, Term=0, Index=0, Data=context)
        raft.send(message)


def on_read_response(raft: Raft, message: raftpb.Message) -> None:
    """Tell the driver that the leader has confirmed a read that this member asked for."""
    if len(message.entries) == 1:
        raft.read_states.append(ReadState(message.index, message.entries[0].Data))
