"""Records which node is attached to which network, by the rules of stock drivers. No I/O.

Events carry Lamport times. An event that is not newer than the last known one of the same node and
network is dropped.
"""

from __future__ import annotations

from collections.abc import Iterable

from msgspec import Struct, field

from swarmd.api import networkdb
from swarmd.gossip import limits

JOIN, LEAVE = networkdb.NetworkEvent.JOIN, networkdb.NetworkEvent.LEAVE


class LamportClock:
    """A logical clock for events: its next time is above every time seen so far."""

    def __init__(self) -> None:
        self._time = 0

    def next(self) -> int:
        """Return the time for a new event."""
        self._time += 1
        return self._time

    def saw(self, time: int) -> None:
        """Set the clock ahead of `time`, which another node has sent."""
        self._time = max(self._time, min(time + 1, (1 << 63) - 1))


class _Attachment(Struct):
    time: int
    text: bytes  # as part of a push/pull
    left_at: float | None = None  # when the node left the network


class _Node(Struct):
    time: int = 0
    left: bool = False  # the node announced that it leaves the ring
    networks: dict[str, _Attachment] = field(default_factory=dict)


class Attachments:
    """Which nodes of the gossip ring are attached to which networks."""

    def __init__(self) -> None:
        self.clock = LamportClock()
        self.table_clock = LamportClock()
        self._nodes: dict[str, _Node] = {}
        self._count = 0

    def add_node(self, name: str) -> None:
        """Start to record the attachments of a node that joined the ring."""
        self._nodes.setdefault(name, _Node())

    def drop_node(self, name: str) -> None:
        """Delete a node that left or failed, with its attachments."""
        node = self._nodes.pop(name, None)
        self._count -= len(node.networks) if node is not None else 0

    def hear_node(self, event: networkdb.NodeEvent) -> bool:
        """Record that a node has joined or left the ring.

        Returns True if that was not known yet.
        """
        self.clock.saw(event.l_time)
        node = self._nodes.get(event.node_name)
        if node is None or event.l_time <= node.time:
            return False
        left = event.type == networkdb.NodeEvent.LEAVE
        moved, node.time, node.left = left != node.left, event.l_time, left
        return moved

    def hear(self, now: float, event: networkdb.NetworkEvent) -> bool:
        """Record that a node was attached to a network or detached from it.

        Returns True if that was not known yet.
        """
        self.clock.saw(event.l_time)
        node = self._nodes.get(event.node_name)
        if node is None or not 0 < len(event.network_id) <= limits.network_id_bytes_max:
            return False
        networks = node.networks
        known = networks.get(event.network_id)
        if known is None:
            full = (
                len(networks) >= limits.networks_per_node_max
                or self._count >= limits.attachments_max
            )
            if event.type != JOIN or full:
                return False
            networks[event.network_id] = _Attachment(event.l_time, _encoded(event))
            self._count += 1
            return True
        if known.time >= event.l_time:
            return False
        known.time, known.left_at = event.l_time, now if event.type == LEAVE else None
        known.text = _encoded(event)
        return True

    def networks_of(self, name: str) -> list[str]:
        """Return the ids of the networks that a node is attached to."""
        node = self._nodes.get(name)
        if node is None or node.left:
            return []
        return [id for id, one in node.networks.items() if one.left_at is None]

    def forget(self, now: float) -> None:
        """Delete attachments that ended so long ago that all members have heard of it."""
        for node in self._nodes.values():
            old = [
                id
                for id, one in node.networks.items()
                if one.left_at is not None and now >= one.left_at + limits.LEFT_NETWORK_SECONDS
            ]
            for id in old:
                del node.networks[id]
            self._count -= len(old)

    # Push/pull

    def state(self, own_name: str) -> bytes:
        """Return all attachments as a message, which another node reads with `merge`."""
        head = networkdb.NetworkPushPull(l_time=self.clock.next(), node_name=own_name)
        parts = [one.text for node in self._nodes.values() for one in node.networks.values()]
        return _outer(networkdb.PUSH_PULL, b"".join([head.SerializeToString(), *parts]))

    def merge(self, now: float, entries: Iterable[networkdb.NetworkEntry]) -> None:
        """Record the attachments that another member has sent.

        They are not gossiped on, because all members get them when they exchange their full state.
        """
        for entry in entries:
            self.hear(
                now,
                networkdb.NetworkEvent(
                    type=LEAVE if entry.leaving else JOIN,
                    l_time=entry.l_time,
                    node_name=entry.node_name,
                    network_id=entry.network_id,
                ),
            )


def _encoded(event: networkdb.NetworkEvent) -> bytes:
    """Encode an attachment as a part of the message that `Attachments.state` returns.

    That message is a list. In protobuf, joining the bytes of two lists joins the lists.
    """
    entry = networkdb.NetworkEntry(
        network_id=event.network_id,
        l_time=event.l_time,
        node_name=event.node_name,
        leaving=event.type == LEAVE,
    )
    return networkdb.NetworkPushPull(networks=[entry]).SerializeToString()


def wrapped(
    kind: int,
    message: networkdb.NetworkPushPull
    | networkdb.BulkSyncMessage
    | networkdb.NodeEvent
    | networkdb.NetworkEvent
    | networkdb.CompoundMessage,
) -> bytes:
    """Wrap a message as stock network drivers do, so that a `User` message can carry it."""
    return _outer(kind, message.SerializeToString())


def _outer(kind: int, data: bytes) -> bytes:
    outer = networkdb.GossipMessage(type=networkdb.MessageType.Name(kind), data=data)
    return outer.SerializeToString()
