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
from swarmd.dataplane.entries import NetworkReader, OwnEntries
from swarmd.dataplane.gossip import Address, GossipCluster, GossipServer, KeyRing
from swarmd.dataplane.gossip.cluster import SavedCluster, new_name
from swarmd.dataplane.gossip.keys import SUBSYSTEM
from swarmd.dataplane.gossip.memberlist import ClusterMember
from swarmd.dataplane.protocol import MemberStatus, NodeConfig, TaskConfig
from swarmd.dataplane.records import (
    NetworkRecords,
)

log = logging.getLogger(__name__)

RETRY_SECONDS = 1.0
# The state is saved this long after a change, and at the longer interval without one.
SAVE_DELAY_SECONDS = 0.5
SAVE_INTERVAL_SECONDS = 30.0
_SYNC_POLL_SECONDS = 0.005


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
        self._own = OwnEntries()
        self._readers: dict[str, NetworkReader] = {}  # by the id of each joined network
        self._allocations: dict[str, trust.Allocation] = {}
        self._dropped: set[str] = set()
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
        server = self._configure(node)
        cluster = server.cluster
        cluster.networkdb.publish(_now(), self._own.encode(node, tasks, cluster.members.own.name))
        self._readers = {
            id: self._readers.get(id) or NetworkReader(cluster, id)
            for id in cluster.networkdb.networks
        }
        self._allocations = trust.allocations(node)
        self._collect_changes()
        contacts = (*node.managers, *node.peers)
        server.expect_managers(Address(str(ip), node.gossip_port) for ip in contacts)

    def records(self) -> Mapping[str, NetworkRecords]:
        """Return the records that fit the managers' allocations, by network id.

        An unchanged network keeps its object.
        """
        return {id: self._verdict(id).records for id in self._readers}

    def ignored_names(self) -> list[str]:
        """Return the names of other nodes' plain containers that `records` has left out."""
        return sorted({name for id in self._readers for name in self._verdict(id).ignored_names})

    def take_dropped(self) -> set[tuple[str, str]]:
        """Return whose records are missing although they were not withdrawn: (network id, name).

        Those are the members that have failed or left since the last call, and those that the
        managers do not list in a network.
        """
        dropped, self._dropped = self._dropped, set()
        return {
            (id, name)
            for id in self._readers
            for name in dropped | self._verdict(id).ignored_members
        }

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
        if network_id in self._readers:
            ignored = self._verdict(network_id).ignored_members
            others = [member for member in others if member.name not in ignored]
        found: list[ClusterMember] = [cluster.members.own, *others]
        return tuple(MemberStatus(member.name, member.address.ip) for member in found)

    def leave(self) -> None:
        """Leave the cluster for good: the others drop this node's records at once."""
        server, self._server, self._has_left = self._server, None, True
        if server is not None:
            server.leave()
        self._readers = {}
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

    # The server

    def _configure(self, node: NodeConfig) -> GossipServer:
        """Return the server for the node's keys and addresses. `run` reopens the port if needed."""
        before = self._server, self._listen, bool(self.keys)
        if node.gossip_keys:
            self.keys.replace(
                api.EncryptionKey(subsystem=SUBSYSTEM, key=key.key, lamport_time=key.lamport_time)
                for key in node.gossip_keys
            )
        self._listen = str(node.listen_address)
        server, address = self._server, Address(str(node.advertise_address), node.gossip_port)
        if server is None or server.cluster.members.own.address != address:
            server = self._replace_server(address)
        if (server, self._listen, bool(self.keys)) != before:
            self._reconfigured.set()
        return server

    def _replace_server(self, address: Address) -> GossipServer:
        if self._server is not None:
            # The new server begins without the others' records, which nobody has withdrawn.
            self._dropped.update(member.name for member in self._server.cluster.members)
            self._server.leave()
        cluster = self._restore(address) or GossipCluster(
            new_name(self._entropy), address, self._entropy, _now()
        )
        self._server, self._readers = GossipServer(cluster, self.keys, self._on_activity), {}
        self._save()
        return self._server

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

    def _verdict(self, network_id: str) -> trust.Verdict:
        return self._readers[network_id].verdict(self._allocations.get(network_id))

    def _collect_changes(self) -> bool:
        if self.cluster is None:
            return False
        self._dropped |= self.cluster.networkdb.take_dropped()
        changed = self.cluster.networkdb.take_changed()
        for network_id in changed & self._readers.keys():
            self._readers[network_id].note_change()
        if changed:
            self._unsaved.set()
        return bool(changed)

    def _on_activity(self) -> None:
        if self._collect_changes():
            self._on_change()

    # Saved state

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


def _now() -> float:
    return asyncio.get_running_loop().time()
