"""Raft between managers: one connection and queue per peer, and the services that peers call."""

from swarmd.manager.raft.transport.chunks import requests_for
from swarmd.manager.raft.transport.health import check_health
from swarmd.manager.raft.transport.membershipservice import RaftMembershipService
from swarmd.manager.raft.transport.peer import REMOVED
from swarmd.manager.raft.transport.raft import RaftService
from swarmd.manager.raft.transport.transport import Peers

__all__ = [
    "REMOVED",
    "Peers",
    "RaftMembershipService",
    "RaftService",
    "check_health",
    "requests_for",
]
