"""libnetwork's NetworkDB: networks, and their tables of entries with one owner each. No I/O.

An entry spreads in three ways. Its owner sends it straight to all members of the network; each
member gossips what was new to it; and bulk syncs repair what was lost. A node that joins no network
is a relay: it only passes on who is attached where.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Mapping

from google.protobuf.message import DecodeError
from google.protobuf.message import Message as ProtoMessage
from msgspec import Struct

from swarmd.api import networkdb as pb
from swarmd.base.entropy import Entropy, pick
from swarmd.base.parsing import check_field_count
from swarmd.dataplane.gossip import limits
from swarmd.dataplane.gossip.attachments import Attachments, AttachmentState, LamportClock
from swarmd.dataplane.gossip.broadcasts import BroadcastQueue
from swarmd.dataplane.gossip.bulksync import SyncSchedule
from swarmd.dataplane.gossip.errors import BadMessage
from swarmd.dataplane.gossip.memberlist import ClusterMember, Memberlist
from swarmd.dataplane.gossip.outputs import Outputs, StreamMessage
from swarmd.dataplane.gossip.tables import EntryKey, EntryValue, TableEntry, Tables
from swarmd.dataplane.gossip.wire import User, write, write_user_stream

_JOIN, _LEAVE = pb.NetworkEvent.JOIN, pb.NetworkEvent.LEAVE
_CREATE, _UPDATE, _DELETE = pb.TableEvent.CREATE, pb.TableEvent.UPDATE, pb.TableEvent.DELETE
# What a part of a compound message adds to its payload, at most.
_PART_OVERHEAD_BYTES = 8
# A restored clock starts this far ahead, since the state may have been saved before the last event.
_CLOCK_MARGIN = 1 << 20


class SavedTables(Struct, frozen=True):
    """What `NetworkDB.restore` needs. A tombstone's `reap_at` is in seconds after the saving."""

    clock: int
    table_clock: int
    attachments: list[tuple[str, str, int]]  # node, network, time
    entries: dict[str, list[tuple[EntryKey, TableEntry]]]  # by joined network


class _Joined(Struct):
    since: float
    broadcasts: BroadcastQueue
    is_synced: bool = False


class NetworkDB:
    """This node's view of the networks. `GossipCluster` passes in messages, members and time."""

    def __init__(
        self,
        members: Memberlist,
        broadcasts: BroadcastQueue,
        outputs: Outputs,
        entropy: Entropy,
        now: float,
    ) -> None:
        self._members = members
        self._broadcasts = broadcasts
        self._outputs = outputs
        self._entropy = entropy
        self._name = members.own.name
        self._clock = LamportClock()
        self._table_clock = LamportClock()
        self._joined: dict[str, _Joined] = {}
        self._tables = Tables(self._name)
        self._syncs = SyncSchedule()
        self._gossip_at = now
        self._periodic_sync_at = now + limits.BULK_SYNC_SECONDS
        # Owners of restored entries that have not been seen since, and when they are given up.
        self._unconfirmed: set[str] = set()
        self._confirm_by = math.inf
        self._has_cluster_state = False
        self._dropped: set[str] = set()
        self.attachments = Attachments()
        self.attachments.add_node(self._name)
        self.bulk_syncs = 0
        """Number of bulk sync requests that this node has responded to."""

    # Reading

    @property
    def networks(self) -> list[str]:
        """The ids of the networks that this node has joined."""
        return list(self._joined)

    def entries(self, network: str) -> list[tuple[EntryKey, TableEntry]]:
        """Return the live entries of a network, own ones included, oldest first."""
        live = [item for item in self._tables.of(network).items() if item[1].reap_at is None]
        return sorted(live, key=lambda item: (item[1].time, item[0]))

    def take_changed(self) -> set[str]:
        """Return the networks whose `entries` have changed since the last call."""
        return self._tables.take_changed()

    def take_dropped(self) -> set[str]:
        """Return the nodes whose entries `drop_node` has deleted since the last call."""
        dropped, self._dropped = self._dropped, set()
        return dropped

    def peers(self, network: str) -> list[ClusterMember]:
        """Return the other live members that are attached to a network."""
        attached = self.attachments.is_attached
        return [member for member in self._members.others() if attached(member.name, network)]

    def is_synced(self, now: float, network: str, *, alone: bool) -> bool:
        """Return whether a joined network's entries have arrived, or more waiting is of no use.

        `alone`: this node knows of no other that it could ask.
        """
        joined = self._joined.get(network)
        if joined is None or joined.is_synced or now >= joined.since + limits.SYNC_WAIT_SECONDS:
            return True
        return (alone or self._has_cluster_state) and not self.peers(network)

    # Writing

    def publish(self, now: float, wanted: Mapping[str, Mapping[EntryKey, EntryValue]]) -> None:
        """Be attached to exactly the networks in `wanted`, and own exactly those entries."""
        for network in [network_id for network_id in self._joined if network_id not in wanted]:
            self._write(now, network, {})
            del self._joined[network]
            self._tables.drop_network(network)
            self._announce_attachment(now, network)
        for network, values in wanted.items():
            if network not in self._joined:
                self._joined[network] = _Joined(now, BroadcastQueue())
                self._announce_attachment(now, network)
                for peer in self.peers(network):
                    self._syncs.add(peer.name, [network], now)
            self._write(now, network, values)

    def _write(self, now: float, network: str, values: Mapping[EntryKey, EntryValue]) -> None:
        own = {
            key: entry.value
            for key, entry in self._tables.of(network).items()
            if entry.owner == self._name and entry.reap_at is None
        }
        changes = [(key, value, True) for key, value in own.items() if key not in values]
        changes += [(key, value, False) for key, value in values.items() if own.get(key) != value]
        self._write_changes(now, network, changes)

    def _write_changes(
        self, now: float, network: str, changes: list[tuple[EntryKey, EntryValue, bool]]
    ) -> None:
        """Store and send own entries, each given as (key, value, whether it is deleted)."""
        events = []
        for key, value, deleted in changes:
            reap_at = now + limits.TOMBSTONE_SECONDS if deleted else None
            entry = TableEntry(self._table_clock.next(), self._name, value, reap_at)
            if self._tables.put(network, key, entry):
                events.append(_table_event(now, network, key, entry))
                self._joined[network].broadcasts.add(f"{key.table} {key.key}", events[-1])
        if events:
            self._send_events(self._direct(self.peers(network)), network, events)

    def _announce_attachment(self, now: float, network: str) -> None:
        membership = AttachmentState(self._clock.next(), None if network in self._joined else now)
        self.attachments.record(self._name, network, membership, limited=False)
        message = User(self._network_event(self._name, network))
        self._broadcasts.add(f"network {self._name} {network}", write(message))
        for member in self._direct(self._members.others()):
            self._outputs.send(member.address, message)

    def _direct(self, members: list[ClusterMember]) -> list[ClusterMember]:
        return pick(self._entropy, members, limits.DIRECT_MEMBERS_MAX)

    def _send_events(self, to: list[ClusterMember], network: str, events: list[bytes]) -> None:
        """Send table events in packets.

        Each begins with this node's attachment, since a member drops the entries of an owner that
        it does not know to be attached, and packets may be lost or overtake each other.
        """
        head = self._network_event(self._name, network)
        for batch in _batches(events, limits.BROADCAST_MAX_BYTES - len(head)):
            message = User(_compound([head, *batch]))
            for member in to:
                self._outputs.send(member.address, message)

    def _network_event(self, node: str, network: str) -> bytes:
        membership = self.attachments.get(node, network)
        assert membership is not None
        kind = _JOIN if membership.left_at is None else _LEAVE
        event = pb.NetworkEvent(
            type=kind, l_time=membership.time, node_name=node, network_id=network
        )
        return encode_message(pb.NETWORK_EVENT, event)

    def leave_event(self) -> bytes:
        """Return the message that this node leaves the cluster."""
        event = pb.NodeEvent(
            type=pb.NodeEvent.LEAVE, l_time=self._clock.next(), node_name=self._name
        )
        return encode_message(pb.NODE_EVENT, event)

    # Members

    def add_node(self, now: float, name: str) -> None:
        """Note that a node has joined the cluster, or has come back."""
        self._unconfirmed.discard(name)
        for network in self._shared_with(name):  # its restored entries now have a known owner
            self._tables.mark_changed(network)
        self.attachments.add_node(name)
        self._sync_with(name, now + limits.SYNC_DELAY_SECONDS)

    def drop_node(self, name: str) -> None:
        """Delete the attachments and entries of a node that has left or failed."""
        if self._shared_with(name):
            self._dropped.add(name)
        self.attachments.drop_node(name)
        for network in self._joined:
            self._tables.drop_owner(network, name)

    def resync(self, now: float) -> None:
        """Send the entries to all members again, which have taken this node for dead."""
        for member in self._members.others():
            self._sync_with(member.name, now + limits.SYNC_DELAY_SECONDS)

    def _sync_with(self, name: str, due_at: float) -> None:
        if shared := self._shared_with(name):
            self._syncs.add(name, shared, due_at)

    def _shared_with(self, name: str) -> list[str]:
        return [
            network_id
            for network_id in self._joined
            if self.attachments.is_attached(name, network_id)
        ]

    # Time

    def wake_at(self) -> float:
        """Return when `tick` must be called next."""
        queued = any(joined.broadcasts for joined in self._joined.values())
        gossip_at = self._gossip_at if queued else math.inf
        return min(gossip_at, self._periodic_sync_at, self._syncs.wake_at(), self._confirm_by)

    def tick(self, now: float) -> None:
        """Gossip table events, and send the bulk syncs that are due."""
        if now >= self._confirm_by:
            for name in sorted(self._unconfirmed):
                self.drop_node(name)
            self._unconfirmed, self._confirm_by = set(), math.inf
        if now >= self._periodic_sync_at:
            self._periodic_sync_at = now + limits.BULK_SYNC_SECONDS
            for network in self._joined:
                for peer in pick(self._entropy, self.peers(network), 1):
                    self._syncs.add(peer.name, [network], now)
        for name, networks in self._syncs.take_due(now):
            member, shared = self._members.get(name), set(self._shared_with(name))
            if gone := [network_id for network_id in networks if network_id not in shared]:
                self._syncs.discard(now, name, gone)
            elif member is not None:
                self._send_bulk_sync(now, member, networks, is_request=True)
        if now >= self._gossip_at:
            self._gossip_at = now + limits.GOSSIP_SECONDS
            for network, joined in self._joined.items():
                if joined.broadcasts:
                    self._gossip(network, joined.broadcasts)

    def reap(self, now: float) -> None:
        """Delete tombstones and ended attachments that all members know of by now."""
        self.attachments.reap(now)
        self._tables.reap(now)

    def _gossip(self, network: str, queue: BroadcastQueue) -> None:
        peers = self.peers(network)
        if not peers:
            queue.clear()  # a member that comes later gets the entries by a bulk sync
        transmits_max = limits.RETRANSMIT * math.ceil(math.log10(len(peers) + 2))
        for peer in pick(self._entropy, peers, limits.GOSSIP_NODES):
            if events := queue.take(limits.BROADCAST_MAX_BYTES, transmits_max):
                self._outputs.send(peer.address, User(_compound(events)))

    # Receiving

    def receive(self, now: float, data: bytes) -> None:
        """Handle a user message of memberlist. Raises `BadMessage`."""
        try:
            outer = pb.GossipMessage.FromString(data)
            if outer.type == pb.BULK_SYNC:
                check_field_count(outer.data, limits.NETWORKS_PER_NODE_MAX + limits.FIELDS_MAX)
                self._receive_bulk_sync(now, pb.BulkSyncMessage.FromString(outer.data))
            else:
                self._receive_events(now, data, limits.PACKET_MESSAGES_MAX, gossip=True)
        except DecodeError:
            raise BadMessage("no message of NetworkDB") from None

    def _receive_events(self, now: float, data: bytes, events_max: int, *, gossip: bool) -> None:
        """Handle one event, or a compound message of them. With `gossip`, pass new ones on."""
        parts = [data]
        outer = pb.GossipMessage.FromString(data)
        if outer.type == pb.COMPOUND:
            check_field_count(outer.data, events_max)
            parts = [part.payload for part in pb.CompoundMessage.FromString(outer.data).messages]
        corrections: dict[str, dict[EntryKey, EntryValue]] = {}
        for part in parts:
            outer = pb.GossipMessage.FromString(part)
            if outer.type == pb.TABLE_EVENT:
                event = pb.TableEvent.FromString(outer.data)
                if self._receive_table_event(now, event, corrections) and gossip:
                    queue = self._joined[event.network_id].broadcasts
                    queue.add(f"{event.table_name} {event.key}", part)
            elif outer.type == pb.NETWORK_EVENT:
                change = pb.NetworkEvent.FromString(outer.data)
                node, network = change.node_name, change.network_id
                if change.type in (_JOIN, _LEAVE) and self._receive_attachment(
                    now, node, network, change.l_time, change.type == _LEAVE
                ):
                    self._broadcasts.add(f"network {node} {network}", write(User(part)))
            elif outer.type == pb.NODE_EVENT:
                self._receive_node_event(part, pb.NodeEvent.FromString(outer.data))
        for network, values in corrections.items():
            self._correct(now, network, values)

    def _receive_node_event(self, data: bytes, event: pb.NodeEvent) -> None:
        self._clock.witness(event.l_time)
        name, left = event.node_name, event.type == pb.NodeEvent.LEAVE
        if name != self._name and self.attachments.set_node_left(name, event.l_time, left):
            self._broadcasts.add(f"node {name}", write(User(data)))

    def _receive_attachment(
        self, now: float, node: str, network: str, time: int, leaving: bool
    ) -> bool:
        """Returns True if the event is new."""
        self._clock.witness(time)
        was_attached = self.attachments.is_attached(node, network)
        if node == self._name:
            self._correct_attachment(now, network, time, leaving)
            return False
        if not self.attachments.record(
            node, network, AttachmentState(time, now if leaving else None)
        ):
            return False
        if leaving:
            self._tables.drop_owner(network, node)
        elif not was_attached and network in self._joined:
            # The node that joins asks first. A request that crosses one of a Docker Engine (up to
            # 29.5) makes that engine wait for 30 s, so this one follows only if none has come.
            self._syncs.add(node, [network], now + limits.SYNC_DELAY_SECONDS)
        return True

    def _correct_attachment(self, now: float, network: str, time: int, leaving: bool) -> None:
        """Contradict a wrong event about this node, such as one from before its restart."""
        own = self.attachments.get(self._name, network)
        if leaving != (network in self._joined) or time > self._clock.time:
            return
        if own is None and self.attachments.is_full(self._name):
            return
        if (own is None or own.time <= time) and 0 < len(network) <= limits.NETWORK_ID_MAX_BYTES:
            self._announce_attachment(now, network)
            if leaving:
                self.resync(now)

    def _receive_table_event(
        self, now: float, event: pb.TableEvent, corrections: dict[str, dict[EntryKey, EntryValue]]
    ) -> bool:
        """Returns True if the event is new. A wrong one about this node goes into `corrections`."""
        self._table_clock.witness(event.l_time)
        network, owner = event.network_id, event.node_name
        if network not in self._joined or event.type not in (_CREATE, _UPDATE, _DELETE):
            return False
        key = EntryKey(event.table_name, event.key)
        known = self._tables.of(network).get(key)
        if known is not None and known.time >= event.l_time:
            return False
        if len(event.value) + len(key.table) + len(key.key) > limits.ENTRY_MAX_BYTES:
            return False
        value, deleted = EntryValue(event.value, event.type == _UPDATE), event.type == _DELETE
        is_own = known is not None and known.owner == self._name and known.reap_at is None
        if is_own or owner == self._name:
            if (is_own or not deleted) and event.l_time <= self._table_clock.time:
                corrections.setdefault(network, {})[key] = value
            return False
        if not self.attachments.is_attached(owner, network):
            return False
        seconds = event.residual_reap_time
        if not 0 < seconds < limits.TOMBSTONE_SECONDS:
            seconds = int(limits.TOMBSTONE_SECONDS)
        entry = TableEntry(event.l_time, owner, value, now + seconds if deleted else None)
        return self._tables.put(network, key, entry) and (known is not None or not deleted)

    def _correct(self, now: float, network: str, claimed: dict[EntryKey, EntryValue]) -> None:
        """Overrule entries that others hold in this node's name, or under its keys.

        They stem from before a restart, or from before this node last left the network.
        """
        if self._tables.is_full(self._name):
            return
        changes = []
        for key, value in list(claimed.items())[: limits.CORRECTIONS_MAX]:
            known = self._tables.of(network).get(key)
            if known is not None and known.owner == self._name and known.reap_at is None:
                changes.append((key, known.value, False))
            else:
                changes.append((key, value, True))
        self._write_changes(now, network, changes)

    # Bulk sync

    def _receive_bulk_sync(self, now: float, message: pb.BulkSyncMessage) -> None:
        self._table_clock.witness(message.l_time)
        if message.unsolicited and message.node_name != self._name:
            # A Docker Engine's request arrives before the event that it has joined. That event must
            # not cause a request of ours, which could cross the engine's for its next network.
            for network in message.networks:
                if network in self._joined:
                    self.attachments.record(message.node_name, network, AttachmentState(0))
        if self._joined:
            self._receive_events(now, message.payload, limits.BULK_EVENTS_MAX, gossip=False)
        sender = self._members.get(message.node_name)
        if sender is None or not sender.is_live or sender is self._members.own:
            return
        sender.bulk_syncs += 1
        networks = list(dict.fromkeys(message.networks))
        if networks:
            self._syncs.discard(now, sender.name, networks)
        for network in networks:
            if network in self._joined:
                self._joined[network].is_synced = True
        if message.unsolicited:
            # Even with nothing to tell: without a response a Docker Engine waits for 30 s.
            self.bulk_syncs += 1
            self._send_bulk_sync(now, sender, networks, is_request=False)

    def _send_bulk_sync(
        self, now: float, to: ClusterMember, networks: list[str], *, is_request: bool
    ) -> None:
        """Send all entries of `networks`. Only the last of several messages names the networks."""
        events = list(self._bulk_events(now, networks))
        batches = list(_batches(events, limits.BULK_MAX_BYTES)) or [[]]
        for batch in batches:
            is_last = batch is batches[-1]
            message = pb.BulkSyncMessage(
                l_time=self._table_clock.next(),
                unsolicited=is_request and is_last,
                node_name=self._name,
                networks=networks if is_last else (),
                payload=_compound(batch),
            )
            data = write_user_stream(encode_message(pb.BULK_SYNC, message))
            self._outputs.put(StreamMessage(to.address, data, expects_response=False))

    def _bulk_events(self, now: float, networks: list[str]) -> Iterator[bytes]:
        """Yield the entries of `networks`, each owner's after the event that it is attached."""
        for network in networks:
            if network not in self._joined:
                continue
            owners = {self._name}
            yield self._network_event(self._name, network)
            for key, entry in self._tables.of(network).items():
                if entry.owner in self._unconfirmed:
                    continue
                if entry.owner not in owners:
                    owners.add(entry.owner)
                    yield self._network_event(entry.owner, network)
                if entry.reap_at is None or entry.reap_at >= now + 1:
                    yield _table_event(now, network, key, entry)

    # Push/pull

    def local_state(self) -> bytes:
        """Return all attachments, as the user state of a push/pull."""
        state = pb.NetworkPushPull(l_time=self._clock.next(), node_name=self._name)
        for node, network, attachment in self.attachments:
            if node not in self._unconfirmed:
                leaving = attachment.left_at is not None
                state.networks.add(
                    network_id=network, l_time=attachment.time, node_name=node, leaving=leaving
                )
        return encode_message(pb.PUSH_PULL, state)

    def merge_remote_state(self, now: float, data: bytes) -> None:
        """Handle the user state of a push/pull; it is not gossiped on. Raises `BadMessage`."""
        self._has_cluster_state = True
        if self._unconfirmed:
            self._confirm_by = min(self._confirm_by, now + limits.CONFIRM_SECONDS)
        try:
            outer = pb.GossipMessage.FromString(data)
            if outer.type != pb.PUSH_PULL:
                return
            check_field_count(outer.data, limits.ATTACHMENTS_MAX + limits.FIELDS_MAX)
            state = pb.NetworkPushPull.FromString(outer.data)
        except DecodeError:
            raise BadMessage("no state of NetworkDB, or too many attachments") from None
        self._clock.witness(state.l_time)
        for entry in state.networks:
            self._receive_attachment(
                now, entry.node_name, entry.network_id, entry.l_time, entry.leaving
            )

    # Restart

    def save(self, now: float) -> SavedTables:
        """Return the state from which a restart under the same name goes on."""
        return SavedTables(
            self._clock.time,
            self._table_clock.time,
            [
                (node, network, attachment.time)
                for node, network, attachment in self.attachments
                if attachment.left_at is None and node != self._name and network in self._joined
            ],
            {
                network: [
                    (key, _shifted(entry, -now)) for key, entry in self._tables.of(network).items()
                ]
                for network in self._joined
            },
        )

    def restore(self, now: float, saved: SavedTables, age_seconds: float) -> None:
        """Go on from `saved`, before anything else is called.

        Foreign entries count at once, so that traffic goes on. They are not passed on until their
        owner is seen alive, and are dropped if it is not. From an old state they are not taken at
        all, since the tombstones that would remove them may be gone.
        """
        self._clock.witness(saved.clock + _CLOCK_MARGIN)
        self._table_clock.witness(saved.table_clock + _CLOCK_MARGIN)
        if 0 <= age_seconds <= limits.SAVED_STATE_SECONDS:
            for node, network, time in saved.attachments:
                self._unconfirmed.add(node)
                self.attachments.add_node(node)
                self.attachments.record(node, network, AttachmentState(time))
            self._confirm_by = now + limits.DEAD_SECONDS
        for network, entries in saved.entries.items():
            self._joined[network] = _Joined(now, BroadcastQueue())
            self._announce_attachment(now, network)
            for key, entry in entries:
                if self.attachments.is_attached(entry.owner, network):
                    self._tables.put(network, key, _shifted(entry, now))


def encode_message(kind: pb.MessageType, message: ProtoMessage) -> bytes:
    """Return `message` inside a `GossipMessage`, as a user message of memberlist carries it."""
    return pb.GossipMessage(type=kind, data=message.SerializeToString()).SerializeToString()


def _compound(parts: Iterable[bytes]) -> bytes:
    message = pb.CompoundMessage()
    for part in parts:
        message.messages.add(payload=part)
    return encode_message(pb.COMPOUND, message)


def _table_event(now: float, network: str, key: EntryKey, entry: TableEntry) -> bytes:
    event = pb.TableEvent(
        type=_UPDATE if entry.value.is_update else _CREATE,
        l_time=entry.time,
        node_name=entry.owner,
        network_id=network,
        table_name=key.table,
        key=key.key,
        value=entry.value.data,  # also in a deletion: Engine 20.10 reads from it what to remove
    )
    if entry.reap_at is not None:
        event.type, event.residual_reap_time = _DELETE, int(entry.reap_at - now)
    return encode_message(pb.TABLE_EVENT, event)


def _batches(events: list[bytes], max_bytes: int) -> Iterator[list[bytes]]:
    """Split events for compound messages of `max_bytes`. A longer event is a batch of its own."""
    batch: list[bytes] = []
    size = 0
    for event in events:
        if batch and size + len(event) + _PART_OVERHEAD_BYTES > max_bytes:
            yield batch
            batch, size = [], 0
        batch.append(event)
        size += len(event) + _PART_OVERHEAD_BYTES
    if batch:
        yield batch


def _shifted(entry: TableEntry, seconds: float) -> TableEntry:
    if entry.reap_at is None:
        return entry
    return TableEntry(entry.time, entry.owner, entry.value, entry.reap_at + seconds)
