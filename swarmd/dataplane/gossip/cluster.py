"""One node of the gossip cluster, as a state machine without sockets or a clock.

The caller (`GossipServer`) passes in messages through the `receive_*` methods, and calls `tick` at
`wake_at()`. After each call it sends what `take` returns. `now` is seconds of any clock that never
goes back.
"""

from __future__ import annotations

import math
from collections.abc import Iterable

from msgspec import Struct

from swarmd.base.entropy import Entropy, pick
from swarmd.dataplane.gossip import limits
from swarmd.dataplane.gossip.broadcasts import BroadcastQueue
from swarmd.dataplane.gossip.keys import OVERHEAD
from swarmd.dataplane.gossip.memberlist import ClusterMember, Memberlist, State
from swarmd.dataplane.gossip.networkdb import NetworkDB, SavedTables
from swarmd.dataplane.gossip.outputs import Output, Outputs, Packet, StreamMessage
from swarmd.dataplane.gossip.prober import Prober
from swarmd.dataplane.gossip.reconnect import Reconnector
from swarmd.dataplane.gossip.wire import (
    Ack,
    Address,
    Alive,
    Dead,
    IndirectPing,
    Message,
    Ping,
    PushPull,
    Suspect,
    User,
    compound,
    write,
)

_NAME_BYTES = 6
# Maximum bytes of the messages in one packet, without the header of a compound message.
_PAYLOAD_MAX_BYTES = limits.PACKET_MAX_BYTES - OVERHEAD - 2
# If a tick is late by more than this, the node was blocked and may have missed acks.
_LATE_SECONDS = 0.5


class SavedCluster(Struct, frozen=True):
    """What a node needs to come back under the same name, so that no member drops its entries."""

    name: str
    address: Address
    incarnation: int
    members: list[Address]
    tables: SavedTables


def new_name(entropy: Entropy) -> str:
    """Return a name for a node, in the form that Docker Engines use: 12 hex digits."""
    return entropy.token(_NAME_BYTES).hex()


class GossipCluster:
    """This node as a member of the cluster, which reaches it at `address`.

    A start needs a new `name`, unless it is made with `restored`.
    """

    def __init__(self, name: str, address: Address, entropy: Entropy, now: float) -> None:
        self._entropy = entropy
        self._broadcasts = BroadcastQueue()
        self._reconnector = Reconnector()
        self._outputs = Outputs()
        self.members = Memberlist(name, address, now)
        self.networkdb = NetworkDB(self.members, self._broadcasts, self._outputs, entropy, now)
        self._prober = Prober(self.members, self._outputs, entropy, now)
        self._gossip_at = now
        self._push_pull_at = now + limits.PUSH_PULL_SECONDS
        self._reap_at = now + limits.REAP_SECONDS
        self._declared_dead = 0  # the highest incarnation in which this node was taken for dead

    # Restart

    def save(self, now: float) -> SavedCluster:
        """Return the state for `restored`."""
        own = self.members.own
        others = [member.address for member in self.members.others()]
        tables = self.networkdb.save(now)
        return SavedCluster(own.name, own.address, own.incarnation, others, tables)

    @classmethod
    def restored(
        cls, saved: SavedCluster, age_seconds: float, entropy: Entropy, now: float
    ) -> GossipCluster:
        """Return the node that was saved `age_seconds` ago.

        Its former members are only addresses to try, so it brings none back that died meanwhile.
        """
        cluster = cls(saved.name, saved.address, entropy, now)
        cluster.members.refute(saved.incarnation)
        cluster.networkdb.restore(now, saved.tables, age_seconds)
        cluster.reconnect(now, saved.members)
        return cluster

    # Output

    def take(self) -> list[Output]:
        """Return the messages to send now, in this order, and remove them from the queue."""
        return self._outputs.take()

    def wake_at(self) -> float:
        """Return when `tick` must be called next."""
        times = [self._prober.wake_at(), self._push_pull_at, self._reap_at]
        times.append(self._reconnector.wake_at())
        if self._broadcasts:
            times.append(self._gossip_at)
        return min(*times, self.networkdb.wake_at())

    @property
    def queued(self) -> int:
        """Number of broadcasts about nodes and networks that wait to be gossiped."""
        return len(self._broadcasts)

    def is_synced(self, now: float, network: str) -> bool:
        """Return whether a joined network's entries have arrived, or more waiting is of no use."""
        return self.networkdb.is_synced(now, network, alone=not self._reconnector)

    # Input

    def expect_managers(self, now: float, addresses: Iterable[Address]) -> None:
        """Keep trying these addresses of managers whenever they are no members."""
        own = self.members.own.address
        self._reconnector.replace_managers(
            now, (address for address in addresses if address != own)
        )

    def reconnect(self, now: float, addresses: Iterable[Address]) -> None:
        """Try to reach former members at these addresses, to get back into the cluster."""
        for address in addresses:
            if address != self.members.own.address:
                self._reconnector.add(now, address)

    def receive_packet(self, now: float, message: Message, sender: Address) -> None:
        """Handle one message of a UDP packet. Raises `BadMessage`."""
        match message:
            case Ping() if message.node in ("", self.members.own.name):
                self._outputs.send(message.source or sender, Ack(message.sequence))
            case Ack():
                self._prober.receive_ack(message.sequence)
            case IndirectPing():
                self._prober.ping_for(now, message, sender)
            case Alive() | Suspect() | Dead():
                self._receive_membership(now, message, fetch_state=True)
            case User():
                self.networkdb.receive(now, message.data)
            case _:
                pass

    def receive_stream(self, now: float, message: Message) -> bytes | None:
        """Handle the message of a TCP connection, and return the encoded response, if any.

        Before it, send what `take` returns: that announces a new node to the other members. From
        the response the new node learns of them, and sends them requests. Docker Engines drop the
        request of a node that they do not know, and its tasks wait 30 s. Raises `BadMessage`.
        """
        match message:
            case Ping() if message.node in ("", self.members.own.name):
                return write(Ack(message.sequence))
            case PushPull():
                new = self._merge(now, message)[: limits.ANNOUNCED_MAX]
                if new and message.join:
                    only = new[0] if len(new) == 1 else None
                    self._announce(
                        new, [member for member in self.members.others() if member is not only]
                    )
                return write(self._push_pull(join=True))
            case User():
                self.networkdb.receive(now, message.data)
            case _:
                pass
        return None

    def receive_response(self, now: float, message: Message) -> None:
        """Handle the response to a `StreamMessage` of this node. Raises `BadMessage`."""
        match message:
            case Ack():
                self._prober.receive_ack(message.sequence)
            case PushPull():
                new = self._merge(now, message)
                if self.networkdb.networks:
                    # A Docker Engine only gossips our join, and our bulk syncs would come first.
                    self._announce([self.members.own], new[: limits.DIRECT_MEMBERS_MAX])
            case _:
                pass

    def tick(self, now: float) -> None:
        """Do all that is due at `now`: probes, gossip, push/pulls, bulk syncs, reaping."""
        if (late := now - self._prober.wake_at()) > _LATE_SECONDS:
            self._prober.cancel_probe()
            self.members.postpone(late)
        suspect = self._prober.tick(now)
        if suspect is not None:
            self._receive_membership(now, suspect)
        for dead in self.members.overdue(now):
            self._receive_membership(now, dead)
        if now >= self._reconnector.wake_at():
            present = {member.address for member in self.members.others()}
            self._send_state(self._reconnector.due(now, present), join=True)
        if now >= self._push_pull_at:
            # Less often in a large cluster, where each exchange is also longer.
            rounds = math.ceil(max(0.0, math.log2(len(self.members) / 32))) + 1
            self._push_pull_at = now + limits.PUSH_PULL_SECONDS * rounds
            chosen = pick(self._entropy, self.members.others(), 1)
            self._send_state([member.address for member in chosen], join=False)
        if now >= self._reap_at:
            self._reap_at = now + limits.REAP_SECONDS
            self.members.reap(now)
            self.networkdb.reap(now)
        if self._broadcasts and now >= self._gossip_at:
            self._gossip_at = now + limits.GOSSIP_SECONDS
            self._gossip()
        self.networkdb.tick(now)

    def leave(self) -> None:
        """Tell members that this node leaves, so that they do not treat it as failed."""
        own = self.members.own
        self.members.leaving = True
        members = pick(self._entropy, self.members.others(), limits.DIRECT_MEMBERS_MAX)
        # Apart: from one packet a Docker Engine takes `Dead` first, and then ignores the event.
        event = User(self.networkdb.leave_event())
        for message in (event, Dead(own.incarnation, own.name, own.name)):
            for member in members:
                self._outputs.send(member.address, message)

    # Members

    def _receive_membership(
        self, now: float, message: Alive | Suspect | Dead, *, fetch_state: bool = False
    ) -> bool:
        """Apply a message about a node, and pass it on. Returns True if the node is newly live.

        With `fetch_state`, a failed node that is back is asked for its attachments.
        """
        own = self.members.own
        if message.node == own.name and isinstance(message, Dead):
            self._notice_declared_dead(now, message.incarnation)
        before = self.members.get(message.node)
        was_live = before is not None and before.is_live
        broadcast = self.members.receive(now, message)
        if broadcast is None:
            return False
        self._broadcasts.add(f"member {broadcast.node}", write(broadcast))
        member = self.members.get(message.node)
        if member is None or member.is_live == was_live:
            return False
        if not member.is_live:
            self.networkdb.drop_node(member.name)
            if member.state == State.DEAD:
                self._reconnector.add(now, member.address, limits.LOST_PAUSE_GROWTH)
            return False
        if member.address == own.address:
            # An earlier name of this node. Its entries need not wait for the probes to fail.
            return self._receive_membership(now, Dead(member.incarnation, member.name, member.name))
        self.networkdb.add_node(now, member.name)
        if self._reconnector.forget(member.address) and fetch_state and self.networkdb.networks:
            self._send_state([member.address], join=False)
        return True

    def _notice_declared_dead(self, now: float, incarnation: int) -> None:
        """Members that took this node for dead have dropped its entries."""
        if self._declared_dead < incarnation <= self.members.own.incarnation:
            self._declared_dead = incarnation
            self.networkdb.resync(now)

    def _merge(self, now: float, message: PushPull) -> list[ClusterMember]:
        """Handle the full state of another node. Returns the nodes that are newly live."""
        new = []
        for state in message.nodes:
            if state.node == self.members.own.name and state.state >= State.DEAD:
                self._notice_declared_dead(now, state.incarnation)
            if self._receive_membership(now, self.members.message_for(state)):
                member = self.members.get(state.node)
                new += [member] if member is not None else []
        self.networkdb.merge_remote_state(now, message.user)
        return new

    def _announce(self, new: list[ClusterMember], to: list[ClusterMember]) -> None:
        """Tell members of new nodes now, instead of in the next rounds of gossip."""
        parts = [write(state.alive()) for state in new]
        sent = 0
        while parts:
            count, budget = 0, _PAYLOAD_MAX_BYTES
            while count < len(parts) and (budget := budget - len(parts[count]) - 2) >= 0:
                count += 1
            count = max(count, 1)
            data = compound(parts[:count])
            del parts[:count]
            for member in to[: limits.ANNOUNCEMENTS_MAX - sent]:
                self._outputs.put(Packet(member.address, data))
                sent += 1

    def _gossip(self) -> None:
        """Send waiting broadcasts to a few members; to dead ones, too, so that they can refute."""
        own = self.members.own
        everybody = [member for member in self.members if member is not own]
        transmits_max = limits.RETRANSMIT * math.ceil(math.log10(len(self.members) + 1))
        for member in pick(self._entropy, everybody, limits.GOSSIP_NODES):
            parts = self._broadcasts.take(_PAYLOAD_MAX_BYTES, transmits_max)
            if not parts:
                return
            self._outputs.put(Packet(member.address, compound(parts)))

    def _send_state(self, to: list[Address], *, join: bool) -> None:
        data = write(self._push_pull(join=join)) if to else b""
        for address in to:
            self._outputs.put(StreamMessage(address, data))

    def _push_pull(self, *, join: bool) -> PushPull:
        return PushPull(join, self.members.states(), self.networkdb.local_state())
