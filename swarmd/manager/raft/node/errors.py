"""Errors of the raft node.

SwarmError
├── LogBehind       the log is an older one than this member had before
├── NotMember       this raft id was removed from the cluster
├── RequestTooLarge one proposal over the entry limit
└── NodeStopped     the raft node is not running
"""

from __future__ import annotations

from swarmd.base.errors import Code, FailedPrecondition, SwarmError


class LogBehind(SwarmError):
    """The leader knows of entries that this member acknowledged, but its log does not have them.

    So the disk holds a copy from an earlier time. The votes and acknowledgements given since then
    are lost. With this member's vote a leader without those entries could be elected.
    """

    code = Code.DATA_LOSS

    def __init__(self, last: int, acknowledged: int) -> None:
        super().__init__(
            f"raft: this manager's log ends at entry {last}, but it acknowledged entry "
            f"{acknowledged}: its state is a copy from before that. Demote this manager on "
            "another one; then it may be promoted again"
        )


class NotMember(SwarmError):
    """This member was removed. SwarmKit managers stop on exactly this code and text."""

    code = Code.NOT_FOUND

    def __init__(self) -> None:
        super().__init__("raft: member was removed from the cluster")


class RequestTooLarge(SwarmError):
    """A change over 1.5 MiB, too large for one log entry.

    SwarmKit managers use the same code and text.
    """

    def __init__(self) -> None:
        super().__init__("raft: raft message is too large and can't be sent")


class NodeStopped(SwarmError):
    """The raft node is stopped, or stopping; the outcome of a waiting proposal is unknown."""

    def __init__(self, reason: str = "") -> None:
        text = "raft: failed to process the request: node is stopped"
        super().__init__(f"{text}: {reason}" if reason else text)
        self.reason = reason


class ChangeRefused(SwarmError):
    """A committed configuration change was invalid; the text is that of SwarmKit managers."""


class QuorumAtRisk(FailedPrecondition):
    """Removing the member could leave fewer reachable members than a quorum."""

    def __init__(self) -> None:
        super().__init__(
            "raft: member cannot be removed, because removing it may result in loss of quorum"
        )
