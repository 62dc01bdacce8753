"""Records which node is attached to which network, by NetworkDB's rules. No I/O.

Events carry Lamport times. An event that is not newer than the last known one of the same node and
network is dropped.
"""

from __future__ import annotations

from collections.abc import Iterator

from msgspec import Struct, field

from swarmd.dataplane.gossip import limits


class LamportClock:
    """A logical clock for events: its next time is above every time seen so far."""

    def __init__(self) -> None:
        self.time = 0

    def next(self) -> int:
        """Return the time for a new event."""
        self.time += 1
        return self.time

    def witness(self, time: int) -> None:
        """Set the clock ahead of `time`, which another node has sent; it never overflows."""
        self.time = max(self.time, min(time + 1, (1 << 63) - 1))


class AttachmentState(Struct, frozen=True):
    """The latest event of one node in one network."""

    time: int
    left_at: float | None = None


class _Node(Struct):
    time: int = 0
    left: bool = False  # the node announced that it leaves the cluster
    networks: dict[str, AttachmentState] = field(default_factory=dict)


class Attachments:
    """Which live nodes of the cluster are attached to which networks."""

    def __init__(self) -> None:
        self._nodes: dict[str, _Node] = {}
        self._count = 0

    def __iter__(self) -> Iterator[tuple[str, str, AttachmentState]]:
        """Iterate over (node, network, membership), with those that ended not long ago."""
        for name, node in self._nodes.items():
            for network, membership in node.networks.items():
                yield name, network, membership

    def add_node(self, name: str) -> None:
        """Start to record the attachments of a node that joined the cluster."""
        self._nodes.setdefault(name, _Node())

    def drop_node(self, name: str) -> None:
        """Delete a node that left or failed, with its attachments."""
        node = self._nodes.pop(name, None)
        self._count -= len(node.networks) if node is not None else 0

    def set_node_left(self, name: str, time: int, left: bool) -> bool:
        """Record that a node has joined or left the cluster. Returns True if that is a change."""
        node = self._nodes.get(name)
        if node is None or time <= node.time:
            return False
        moved, node.time, node.left = left != node.left, time, left
        return moved

    def record(
        self, name: str, network: str, new: AttachmentState, *, limited: bool = True
    ) -> bool:
        """Record that a node has joined or left a network. Returns True if the event is new."""
        node = self._nodes.get(name)
        if node is None or not 0 < len(network) <= limits.NETWORK_ID_MAX_BYTES:
            return False
        known = node.networks.get(network)
        if known is None:
            if limited and (self.is_full(name) or new.left_at is not None):
                return False
            self._count += 1
        elif known.time >= new.time:
            return False
        node.networks[network] = new
        return True

    def is_full(self, name: str) -> bool:
        """Return whether a known node's further attachments would be over a limit."""
        networks = len(self._nodes[name].networks)
        return networks >= limits.NETWORKS_PER_NODE_MAX or self._count >= limits.ATTACHMENTS_MAX

    def get(self, name: str, network: str) -> AttachmentState | None:
        """Return the latest event of a node in a network."""
        node = self._nodes.get(name)
        return None if node is None else node.networks.get(network)

    def is_attached(self, name: str, network: str) -> bool:
        """Return whether a node's latest event in a network is a join."""
        membership = self.get(name, network)
        return membership is not None and membership.left_at is None

    def networks_of(self, name: str) -> list[str]:
        """Return the ids of the networks that a node is attached to."""
        node = self._nodes.get(name)
        if node is None or node.left:
            return []
        return [id for id, attachment in node.networks.items() if attachment.left_at is None]

    def reap(self, now: float) -> None:
        """Delete attachments that ended so long ago that all members know of it."""
        for name, network, attachment in list(self):
            if (
                attachment.left_at is not None
                and now >= attachment.left_at + limits.LEFT_NETWORK_SECONDS
            ):
                del self._nodes[name].networks[network]
                self._count -= 1
