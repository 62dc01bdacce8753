"""Simulates nodes that gossip, in virtual time. The seed determines the whole run.

    sim = Simulation(seed=1)
    for number in range(5):
        sim.add(managers=["10.0.0.1"])
    sim.run(10)

`run` jumps from one event to the next, so it takes no real time. The faults are `loss`, `cut` and
`delay_max`.
"""

from __future__ import annotations

import heapq
import itertools
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass

from swarmd.base.entropy import SeededEntropy
from swarmd.dataplane.gossip.cluster import GossipCluster, SavedCluster, new_name
from swarmd.dataplane.gossip.outputs import Packet, StreamMessage
from swarmd.dataplane.gossip.tables import EntryKey, EntryValue
from swarmd.dataplane.gossip.wire import Address, read_packet, read_stream


@dataclass
class Node:
    """One node. `cluster` is its state of the protocol, or None while the node is stopped."""

    address: Address
    managers: tuple[Address, ...]
    cluster: GossipCluster | None = None
    wakes: int = 0  # number of the latest planned tick; earlier ones are ignored


class Simulation:
    """The simulated network and its nodes, which all have the same clock."""

    def __init__(self, seed: int) -> None:
        self.entropy = SeededEntropy(seed)
        self.now = 0.0
        self.nodes: dict[Address, Node] = {}
        self.loss = 0.0
        self.delay_max = 0.002
        self.cut: Callable[[Address, Address], bool] = lambda one, other: False
        """Whether messages from the first address to the second one are lost."""
        self.sent: list[tuple[Node, Packet | StreamMessage]] = []
        """All messages so far, for tests in which an attacker replays recorded ones."""
        self._events: list[tuple[float, int, Callable[[], None]]] = []
        self._count = itertools.count()

    # Nodes

    def add(self, managers: Iterable[str] = ()) -> Node:
        """Start a node at a new address. It knows the managers' addresses."""
        address = Address(f"10.0.{len(self.nodes) // 250}.{len(self.nodes) % 250 + 1}")
        node = Node(address, tuple(Address(ip) for ip in managers))
        self.nodes[address] = node
        self.start(node)
        return node

    def start(self, node: Node, saved: SavedCluster | None = None) -> None:
        """Start a node under a new name, or from a state that it has saved."""
        if saved is None:
            name = new_name(self.entropy)
            node.cluster = GossipCluster(name, node.address, self.entropy, self.now)
        else:
            node.cluster = GossipCluster.restored(saved, 0.0, self.entropy, self.now)
        node.cluster.expect_managers(self.now, node.managers)
        self._flush(node)

    def publish(self, node: Node, wanted: Mapping[str, Mapping[EntryKey, EntryValue]]) -> None:
        """Set the networks of a running node, and its entries in them."""
        assert node.cluster is not None
        node.cluster.networkdb.publish(self.now, wanted)
        self._flush(node)

    def kill(self, node: Node) -> None:
        """Stop a node without telling the others."""
        node.cluster = None

    def leave(self, node: Node) -> None:
        """Stop a node after it has announced that it leaves."""
        assert node.cluster is not None
        node.cluster.leave()
        self._flush(node)
        node.cluster = None

    def clusters(self) -> list[GossipCluster]:
        """Return the protocol state of every running node."""
        return [node.cluster for node in self.nodes.values() if node.cluster is not None]

    def agrees(self) -> bool:
        """Whether every running node knows exactly the running nodes."""
        names = {cluster.members.own.name for cluster in self.clusters()}
        return all(
            {one.name for one in cluster.members if one.is_live} == names
            for cluster in self.clusters()
        )

    # Time

    def at(self, when: float, what: Callable[[], None]) -> None:
        """Call `what` at the time `when`."""
        heapq.heappush(self._events, (when, next(self._count), what))

    def run(self, seconds: float) -> None:
        """Let virtual time pass."""
        end = self.now + seconds
        while self._events and self._events[0][0] <= end:
            self.now, _, what = heapq.heappop(self._events)
            what()
        self.now = end

    def run_until(self, true: Callable[[], bool], seconds_max: float) -> float:
        """Let time pass until `true()` holds.

        Returns the seconds it took. Raises `TimeoutError`.
        """
        began = self.now
        while not true():
            if self.now - began >= seconds_max:
                raise TimeoutError(f"not within {seconds_max} s")
            self.run(0.1)
        return self.now - began

    # Messages

    def _flush(self, node: Node) -> None:
        cluster = node.cluster
        assert cluster is not None
        for output in cluster.take():
            self._carry(node, output)
        node.wakes += 1
        wakes = node.wakes

        def tick() -> None:
            if node.cluster is cluster and node.wakes == wakes:
                cluster.tick(self.now)
                self._flush(node)

        self.at(max(cluster.wake_at(), self.now), tick)

    def _passes(self, one: Address, other: Address) -> bool:
        return not self.cut(one, other) and self.entropy.uniform(0, 1) >= self.loss

    def _delay(self) -> float:
        return self.now + self.entropy.uniform(0.0001, self.delay_max)

    def replay(self, sender: Node, output: Packet | StreamMessage) -> None:
        """Send a message of `sender` again, as if the network had duplicated it."""
        self._carry(sender, output)

    def _carry(self, sender: Node, output: Packet | StreamMessage) -> None:
        self.sent.append((sender, output))
        target = self.nodes.get(output.to)
        if target is None or not self._passes(sender.address, output.to):
            return
        if isinstance(output, Packet):
            self.at(self._delay(), lambda: self._deliver(sender, target, output.data))
        else:
            self.at(self._delay(), lambda: self._call(sender, target, output))

    def _deliver(self, sender: Node, target: Node, text: bytes) -> None:
        if target.cluster is not None:
            for message in read_packet(text):
                target.cluster.receive_packet(self.now, message, sender.address)
            self._flush(target)

    def _call(self, sender: Node, target: Node, call: StreamMessage) -> None:
        if target.cluster is None:
            return
        response = target.cluster.receive_stream(self.now, read_stream(call.data))
        self._flush(target)
        if response is None or self.cut(target.address, sender.address):
            return
        cluster, message = sender.cluster, read_stream(response)

        def arrive() -> None:
            if cluster is not None and sender.cluster is cluster:
                cluster.receive_response(self.now, message)
                self._flush(sender)

        self.at(self._delay(), arrive)
