"""Gossip on port 7946: memberlist and NetworkDB, through which nodes connect overlay networks."""

from swarmd.dataplane.gossip.cluster import GossipCluster
from swarmd.dataplane.gossip.keys import KeyRing
from swarmd.dataplane.gossip.server import GossipServer
from swarmd.dataplane.gossip.streams import is_reachable
from swarmd.dataplane.gossip.wire import Address

__all__ = ["Address", "GossipCluster", "GossipServer", "KeyRing", "is_reachable"]
