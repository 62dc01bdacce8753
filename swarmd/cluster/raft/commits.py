"""Commit indexes in election messages, so that members agree on who may vote.

A configuration change takes effect when it is applied, and only the leader announces what is
committed. Suppose the leader stops just after a removal, and one of the two members left knows the
smaller configuration while the other does not but has the longer log. Then neither can win: the
second waits for votes of removed members and refuses its own vote to the first. Therefore every
member sends its commit index with its vote requests and votes. What is committed for one member is
committed for all.

The index travels in `commit`, its term in `rejectHint`. etcd's members read neither in these
messages and leave them 0. See docs/decisions/0020-commits-in-votes.md.
"""

from __future__ import annotations

from swarmd.api import raftpb
from swarmd.cluster.raft.core import Raft
from swarmd.cluster.raft.types import NONE, Role


def attach_commit(raft: Raft, message: raftpb.Message) -> None:
    """Add this member's commit index, and the term of that entry, to a vote or vote request."""
    message.commit = raft.log.committed
    message.rejectHint = raft.log.term(raft.log.committed) or 0


def adopt_commit(raft: Raft, message: raftpb.Message) -> None:
    """Commit what the sender of a vote or vote request has committed, if this log has that too.

    If that commits a configuration change, a running election counts the wrong voters and is given
    up. This member starts another one after the usual wait; the sender may win before that.
    """
    log = raft.log
    index, term = message.commit, message.rejectHint
    if raft.role is Role.LEADER or term == 0 or index <= log.committed:
        return
    if not log.matches(index, term):
        return
    log.commit_to(index)
    raft.write_trace(f"learns of commit {index}")
    if raft.role is not Role.FOLLOWER and log.has_unapplied_conf_change():
        raft.become_follower(raft.term, NONE)
        raft.draw_retry()
