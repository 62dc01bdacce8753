"""Converts between the gossip's table entries and records, without repeating work. No I/O."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from msgspec.structs import replace

from swarmd.dataplane import trust
from swarmd.dataplane.gossip import GossipCluster
from swarmd.dataplane.gossip.tables import EntryKey, EntryValue
from swarmd.dataplane.protocol import Network, NodeConfig, TaskConfig
from swarmd.dataplane.records import (
    ENDPOINT_TABLE,
    PEER_TABLE,
    EndpointRecord,
    NetworkRecords,
    PeerRecord,
    encode_endpoint,
    encode_peer,
    own_records,
    parse_record,
)

Entries = dict[str, dict[EntryKey, EntryValue]]  # by network id


class OwnEntries:
    """Encodes this node's records. Only those of changed tasks are encoded again."""

    def __init__(self) -> None:
        self._by_task: dict[str, tuple[object, Entries]] = {}  # each with all that it depends on

    def encode(self, node: NodeConfig, tasks: Iterable[TaskConfig], name: str) -> Entries:
        """Return the entries that this node publishes under the gossip name `name`."""
        entries = _encode(own_records(node, (), name), [own.network for own in node.attachments])
        bare = replace(node, attachments=())
        known, self._by_task = self._by_task, {}
        for task in tasks:
            inputs = task, name, node.data_path_address
            encoded_for, encoded = known.get(task.id, (None, {}))
            if encoded_for != inputs:
                networks = [attachment.network for attachment in task.attachments]
                encoded = _encode(own_records(bare, [task], name), networks)
            self._by_task[task.id] = inputs, encoded
            for network_id, values in encoded.items():
                entries.setdefault(network_id, {}).update(values)
        return entries


class NetworkReader:
    """Parses and verifies the entries of one network."""

    def __init__(self, cluster: GossipCluster, network_id: str) -> None:
        self._cluster = cluster
        self._network_id = network_id
        # By an entry's key and time.
        self._parsed: dict[tuple[EntryKey, int], PeerRecord | EndpointRecord | None] = {}
        self._verified: tuple[trust.Allocation | None, trust.Verdict] | None = None

    def note_change(self) -> None:
        """Note that the network's entries have changed."""
        self._verified = None

    def verdict(self, allocation: trust.Allocation | None) -> trust.Verdict:
        """Return the records that fit `allocation`; without one, all. No change, same object."""
        if self._verified is None or self._verified[0] != allocation:
            self._verified = allocation, self._verify(allocation)
        return self._verified[1]

    def _verify(self, allocation: trust.Allocation | None) -> trust.Verdict:
        records, members = self._read(), self._cluster.members
        if allocation is None:
            return trust.Verdict(records)
        addresses = {member.name: member.address.ip for member in members}
        return trust.verify(records, allocation, members.own.name, addresses)

    def _read(self) -> NetworkRecords:
        known, self._parsed = self._parsed, {}
        for key, entry in self._cluster.networkdb.entries(self._network_id):
            version = key, entry.time
            self._parsed[version] = (
                known[version]
                if version in known
                else parse_record(key.table, key.key, entry.owner, entry.value.data)
            )
        records = self._parsed.values()
        return NetworkRecords(
            tuple(record for record in records if isinstance(record, PeerRecord)),
            tuple(record for record in records if isinstance(record, EndpointRecord)),
        )


def _encode(records: Mapping[str, NetworkRecords], networks: Iterable[Network]) -> Entries:
    entries: Entries = {}
    for network in networks:
        values = entries.setdefault(network.id, {})
        for peer in records[network.id].peers:
            values[EntryKey(PEER_TABLE, peer.key)] = EntryValue(encode_peer(peer, network))
        for endpoint in records[network.id].endpoints:
            # Engine 20.10 takes every update for "disabled", and every creation for "enabled".
            value = EntryValue(encode_endpoint(endpoint), is_update=endpoint.disabled)
            values[EntryKey(ENDPOINT_TABLE, endpoint.key)] = value
    return entries
