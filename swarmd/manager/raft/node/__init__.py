"""The Raft member of one manager: the driver of the Raft core, and the member list.

Start at `driver.RaftNode`; `manager.raft.wal` keeps its files. This package does not know what an
entry means beyond "a list of store actions".
"""

from swarmd.manager.raft.node.bootstrap import MemberFiles
from swarmd.manager.raft.node.driver import TICK_SECONDS, RaftNode
from swarmd.manager.raft.node.errors import (
    ChangeRefused,
    NodeStopped,
    NotMember,
    QuorumAtRisk,
    RequestTooLarge,
)
from swarmd.manager.raft.node.memberchanges import MemberChanges
from swarmd.manager.raft.node.members import Members
from swarmd.manager.raft.node.proposals import Proposal, encode_action
from swarmd.manager.raft.node.readindex import Confirmation
from swarmd.manager.raft.node.transport import NoTransport, Transport

__all__ = [
    "NoTransport",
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
