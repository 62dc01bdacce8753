"""This node in the gossip cluster: publishes its records, and collects those of the others."""

from __future__ import annotations

import asyncio
import errno
import logging
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path

import msgspec

from swarmd import api
from swarmd.base.aio import Tasks, first_of, until
from swarmd.base.clock import SystemClock
from swarmd.base.entropy import SystemEntropy
from swarmd.dataplane import trust
from swarmd.dataplane.gossip import Address, GossipCluster, GossipServer, KeyRing
from swarmd.dataplane.gossip.cluster import SavedCluster, new_name
from swarmd.dataplane.gossip.keys import SUBSYSTEM
from swarmd.dataplane.gossip.memberlist import ClusterMember
from swarmd.dataplane.gossip.tables import EntryKey, EntryValue
from swarmd.dataplane.protocol import MemberStatus, Network, NodeConfig, TaskConfig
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

log = logging.getLogger(__name__)

RETRY_SECONDS = 1.0
# The state is saved this long after a change, and at the longer interval without one.
SAVE_DELAY_SECONDS = 0.5
SAVE_INTERVAL_SECONDS = 30.0
_SYNC_POLL_SECONDS = 0.005

_Entries = dict[str, dict[EntryKey, EntryValue]]  # by network id
_Parsed = dict[tuple[EntryKey, int], PeerRecord | EndpointRecord | None]  # by key and time


class GossipMember:
    """The network service's part in the gossip. `run` it as a task, and `update` it at any time.

    It keeps its name, clocks and tables in `state_file` and does not say that it leaves, so that
    other nodes keep its records through a restart of a few seconds. `on_change` is called when
    another node's records have changed.
    """

    def __init__(self, state_file: Path, on_change: Callable[[], None]) -> None:
        self._state_file = state_file
        self._on_change = on_change
        self._entropy = SystemEntropy()
        self._server: GossipServer | None = None
        self._listen = ""
        self._has_left = False
        self._reconfigured = asyncio.Event()
        self._unsaved = asyncio.Event()
        self._own: dict[str, tuple[TaskConfig, _Entries]] = {}  # by task id
        self._own_for: tuple[object, ...] = ()  # what else those entries depend on
        self._stale: set[str] = set()  # networks whose `_verdicts` are out of date
        self._parsed: dict[str, _Parsed] = {}
        self._allocations: dict[str, trust.Allocation] = {}
        self._allocated_for: tuple[object, ...] = ()
        self._verdicts: dict[str, trust.Verdict] = {}
        self.keys = KeyRing(self._entropy)
        self.error = ""
        """Why the port is not open, and what to do; empty if it is."""

    @property
    def cluster(self) -> GossipCluster | None:
        """The protocol's state, to read; None before the first `update`."""
        return None if self._server is None else self._server.cluster

    def update(self, node: NodeConfig, tasks: Iterable[TaskConfig]) -> None:
        """Publish the records of this node and its tasks, and withdraw all others."""
        if self._has_left:
            return
        had_keys = bool(self.keys)
        if node.gossip_keys:
            self.keys.replace(
                api.EncryptionKey(subsystem=SUBSYSTEM, key=key.key, lamport_time=key.lamport_time)
                for key in node.gossip_keys
            )
        address = Address(str(node.advertise_address), node.gossip_port)
        server, listen = self._server, str(node.listen_address)
        if server is None or server.cluster.members.own.address != address:
            if server is not None:
                server.leave()
            server = self._server = self._new_server(address)
            self._save()
            self._reconfigured.set()
        if listen != self._listen or not had_keys:
            self._listen = listen
            self._reconfigured.set()
        cluster = server.cluster
        cluster.networkdb.publish(_now(), self._entries(node, tasks, cluster.members.own.name))
        self._collect_changes()
        self._follow_allocations(node)
        contacts = (*node.managers, *node.peers)
        server.expect_managers(Address(str(ip), node.gossip_port) for ip in contacts)

    def records(self) -> Mapping[str, NetworkRecords]:
        """Return the records that fit the managers' allocations, by network id.

        An unchanged network keeps its object.
        """
        cluster = self.cluster
        if cluster is not None and self._stale:
            joined = cluster.networkdb.networks
            self._parsed = {id: self._parsed.get(id, {}) for id in joined}
            self._verdicts = {
                id: self._verify(cluster, id)
                if id in self._stale or id not in self._verdicts
                else self._verdicts[id]
                for id in joined
            }
            self._stale.clear()
        return {id: verdict.records for id, verdict in self._verdicts.items()}

    def ignored_names(self) -> list[str]:
        """Return the names of other nodes' plain containers that `records` has left out."""
        return sorted({name for found in self._verdicts.values() for name in found.ignored_names})

    async def wait_synced(self, network_ids: Iterable[str]) -> None:
        """Wait until the other nodes' records have arrived: at most 2 s from joining a network."""
        for network in list(network_ids):
            while (cluster := self.cluster) is not None and not self.error:
                if cluster.is_synced(_now(), network):
                    break
                await asyncio.sleep(_SYNC_POLL_SECONDS)

    def members(self, network_id: str = "") -> tuple[MemberStatus, ...]:
        """Return the live members of the cluster, or of one network, this node included.

        A network's list leaves out the members that `records` has ignored.
        """
        cluster = self.cluster
        if cluster is None:
            return ()
        others = cluster.networkdb.peers(network_id) if network_id else cluster.members.others()
        if (verdict := self._verdicts.get(network_id)) is not None:
            others = [member for member in others if member.name not in verdict.ignored_members]
        found: list[ClusterMember] = [cluster.members.own, *others]
        return tuple(MemberStatus(member.name, member.address.ip) for member in found)

    def leave(self) -> None:
        """Leave the cluster for good: the others drop this node's records at once."""
        server, self._server, self._has_left = self._server, None, True
        if server is not None:
            server.leave()
        self._verdicts = {}
        self._state_file.unlink(missing_ok=True)
        self._reconfigured.set()

    async def run(self) -> None:
        """Keep the port open and the state saved, until cancelled."""
        try:
            async with Tasks() as tasks:
                tasks.spawn(self._keep_saved(), "gossip-save")
                while True:
                    self._reconfigured.clear()
                    if self._server is None or not self.keys:
                        await self._reconfigured.wait()
                    else:
                        await self._serve(self._server)
        finally:
            self._save()

    async def _serve(self, server: GossipServer) -> None:
        """Run `server` until the configuration changes, or it fails."""
        try:
            async with Tasks() as tasks:
                ready = asyncio.Event()
                tasks.spawn(server.run(ready, self._listen, leave=False), "gossip")
                await ready.wait()
                self.error = ""
                await self._reconfigured.wait()
        except* OSError as group:
            self._report(server.cluster.members.own.address.port, first_of(group))
            await asyncio.sleep(RETRY_SECONDS)
        except* Exception:
            # Every node can send anything to this port. That must not end the service.
            log.exception("gossip failed: restarting it")
            await asyncio.sleep(RETRY_SECONDS)

    def _report(self, port: int, cause: BaseException) -> None:
        error = f"port {port} cannot be opened for gossip: {cause}"
        if isinstance(cause, OSError) and cause.errno == errno.EADDRINUSE:
            error = (
                f"port {port} is used by another program, so containers cannot reach those on "
                "other hosts; stop that program (a Docker Engine in swarm mode also uses the port)"
            )
        if error != self.error:
            log.warning("%s", error)
        self.error = error

    # Records

    def _entries(self, node: NodeConfig, tasks: Iterable[TaskConfig], name: str) -> _Entries:
        """Return all own entries. Only those of changed tasks are encoded again."""
        if self._own_for != (name, node.data_path_address):
            self._own, self._own_for = {}, (name, node.data_path_address)
        entries = _encode(
            own_records(node, (), name), [attachment.network for attachment in node.attachments]
        )
        bare = msgspec.structs.replace(node, attachments=())
        known, self._own = self._own, {}
        for task in tasks:
            cached = known.get(task.id)
            if cached is None or cached[0] != task:
                networks = [attachment.network for attachment in task.attachments]
                cached = task, _encode(own_records(bare, [task], name), networks)
            self._own[task.id] = cached
            for network, values in cached[1].items():
                entries.setdefault(network, {}).update(values)
        return entries

    def _follow_allocations(self, node: NodeConfig) -> None:
        told = node.attachments, node.networks, node.services, node.former_services
        if told != self._allocated_for:
            old, new = self._allocations, trust.allocations(node)
            self._stale |= {id for id in old.keys() | new.keys() if old.get(id) != new.get(id)}
            self._allocations, self._allocated_for = new, told

    def _verify(self, cluster: GossipCluster, network: str) -> trust.Verdict:
        records = self._read(cluster, network)
        if network not in self._allocations:
            return trust.Verdict(records)
        members = {member.name: member.address.ip for member in cluster.members}
        return trust.verify(records, self._allocations[network], cluster.members.own.name, members)

    def _read(self, cluster: GossipCluster, network: str) -> NetworkRecords:
        known, parsed = self._parsed[network], _Parsed()
        for key, entry in cluster.networkdb.entries(network):
            version = key, entry.time
            parsed[version] = (
                known[version]
                if version in known
                else parse_record(key.table, key.key, entry.owner, entry.value.data)
            )
        self._parsed[network] = parsed
        return NetworkRecords(
            tuple(record for record in parsed.values() if isinstance(record, PeerRecord)),
            tuple(record for record in parsed.values() if isinstance(record, EndpointRecord)),
        )

    def _collect_changes(self) -> bool:
        changed = set[str]() if self.cluster is None else self.cluster.networkdb.take_changed()
        if changed:
            self._stale |= changed
            self._unsaved.set()
        return bool(changed)

    def _on_activity(self) -> None:
        if self._collect_changes():
            self._on_change()

    # Saved state

    def _new_server(self, address: Address) -> GossipServer:
        cluster = self._restore(address) or GossipCluster(
            new_name(self._entropy), address, self._entropy, _now()
        )
        self._parsed, self._verdicts = {}, {}
        return GossipServer(cluster, self.keys, self._on_activity)

    def _restore(self, address: Address) -> GossipCluster | None:
        try:
            saved = msgspec.msgpack.decode(self._state_file.read_bytes(), type=SavedCluster)
            age_seconds = SystemClock().now() - self._state_file.stat().st_mtime
        except FileNotFoundError:
            return None
        except (OSError, msgspec.DecodeError) as error:
            log.warning("gossip starts under a new name, its saved state is unreadable: %s", error)
            return None
        if saved.address != address:
            return None
        return GossipCluster.restored(saved, age_seconds, self._entropy, _now())

    async def _keep_saved(self) -> None:
        while True:
            await until(self._unsaved, SAVE_INTERVAL_SECONDS)
            await asyncio.sleep(SAVE_DELAY_SECONDS)
            self._unsaved.clear()
            self._save()

    def _save(self) -> None:
        if self.cluster is None:
            return
        draft = self._state_file.with_suffix(".new")
        try:
            draft.write_bytes(msgspec.msgpack.encode(self.cluster.save(_now())))
            draft.replace(self._state_file)
        except OSError as error:
            log.warning("cannot save the state of gossip: %s", error)


def _encode(records: Mapping[str, NetworkRecords], networks: Iterable[Network]) -> _Entries:
    entries: _Entries = {}
    for network in networks:
        values = entries.setdefault(network.id, {})
        for peer in records[network.id].peers:
            values[EntryKey(PEER_TABLE, peer.key)] = EntryValue(encode_peer(peer, network))
        for endpoint in records[network.id].endpoints:
            # Engine 20.10 takes every update for "disabled", and every creation for "enabled".
            value = EntryValue(encode_endpoint(endpoint), is_update=endpoint.disabled)
            values[EntryKey(ENDPOINT_TABLE, endpoint.key)] = value
    return entries


def _now() -> float:
    return asyncio.get_running_loop().time()
