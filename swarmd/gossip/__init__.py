"""Gossip on port 7946: memberlist and NetworkDB, through which nodes connect overlay networks."""

from swarmd.gossip.cluster import GossipCluster
from swarmd.gossip.keys import KeyRing
from swarmd.gossip.server import GossipServer
from swarmd.gossip.streams import is_reachable
from swarmd.gossip.wire import Address

__all__ = ["Address", "GossipCluster", "GossipServer", "KeyRing", "is_reachable"]
