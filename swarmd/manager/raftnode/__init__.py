"""The Raft member of one manager: the driver of the Raft core, and the member list.

Start at `driver.RaftNode`; `manager.raftlog` keeps its files. This package does not know what an
entry means beyond "a list of store actions".
"""

from swarmd.manager.raftnode.confirming import Confirmation
from swarmd.manager.raftnode.driver import TICK_SECONDS, RaftNode
from swarmd.manager.raftnode.errors import (
    ChangeRefused,
    NodeStopped,
    NotMember,
    QuorumAtRisk,
    RequestTooLarge,
)
from swarmd.manager.raftnode.members import Members
from swarmd.manager.raftnode.membership import MemberChanges
from swarmd.manager.raftnode.opening import MemberFiles
from swarmd.manager.raftnode.proposals import Proposal, encode_action
from swarmd.manager.raftnode.transport import Alone, Transport

__all__ = [
    "Alone",
    "ChangeRefused",
    "Confirmation",
    "Members",
    "MemberChanges",
    "NodeStopped",
    "NotMember",
    "MemberFiles",
    "Proposal",
    "QuorumAtRisk",
    "RaftNode",
    "RequestTooLarge",
    "TICK_SECONDS",
    "Transport",
    "encode_action",
]
