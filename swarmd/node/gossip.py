"""This manager's part in the gossip by which the nodes connect overlay networks.

The nodes that take part are called the gossip cluster. A worker enters it through the addresses of
the managers, once, when it joins the swarm. The port is fixed. If another program uses it, this
manager does without gossip and tries again later.
"""

from __future__ import annotations

import asyncio
import errno
import logging
from collections.abc import Callable, Iterable
from ipaddress import ip_address

from msgspec import Struct

from swarmd import api
from swarmd.base.aio import Tasks, first_of
from swarmd.base.entropy import Entropy
from swarmd.base.errors import SwarmError
from swarmd.cluster.store import Batch, Event, Store, View
from swarmd.dataplane.gossip import Address, GossipCluster, GossipServer, KeyRing, is_reachable
from swarmd.dataplane.gossip.cluster import new_name
from swarmd.manager.raft.membership.address import OwnAddress
from swarmd.manager.raft.node import RaftNode
from swarmd.transport.rpc.address import join, split

log = logging.getLogger(__name__)

# Seconds between two attempts to open a port that another program uses.
RETRY_SECONDS = 5.0
# Seconds between two checks whether another manager takes part, while this one does not.
RECHECK_SECONDS = 60.0
PORT_TAKEN = "port 7946 is used by another program"
OFF = "--gossip-listen none"
ONLY_HERE = "other hosts cannot reach this manager's address {}"
NO_MANAGER_GOSSIPS = (
    "No manager takes part in the gossip of overlay networks ({}): containers cannot reach those "
    "on other hosts."
)
OTHERS_GOSSIP = "This manager takes no part in the gossip of overlay networks: {}."


class GossipNode(Struct, frozen=True):
    """One node in the gossip. `networks`: the ids of the overlay networks it is attached to."""

    hostname: str
    ip: str
    state: str  # alive, suspect, dead, left
    networks: tuple[str, ...]


class ManagerGossip:
    """Takes part in the gossip under this manager's address, with the gossip keys in the store."""

    def __init__(
        self, store: Store, raft: RaftNode, address: OwnAddress, entropy: Entropy, listen: str
    ) -> None:
        """`listen`: the IP address to listen on, "" for all addresses, "none" for no gossip."""
        self._store = store
        self._raft = raft
        self._address = address
        self._entropy = entropy
        self._listen = listen
        self._keys = KeyRing(entropy)
        self._changed = asyncio.Event()
        self.cluster: GossipCluster | None = None
        """The node in the gossip cluster, while there is one."""
        self.error = OFF if listen == "none" else ""
        """Why this manager takes no part; empty when it takes part or is about to."""
        self._others_respond = True
        """False once it is certain that no manager gossips."""

    async def run(self) -> None:
        """Take part in the gossip until cancelled."""
        unfollow = self._follow()
        try:
            async with Tasks() as tasks:
                tasks.spawn(self._probe_others(), "gossip-others")
                await self._keep_gossiping()
        finally:
            for end in unfollow:
                end()

    async def _keep_gossiping(self) -> None:
        if self._listen == "none":
            await asyncio.Event().wait()
        while True:
            self._changed.clear()
            own = self._own()
            if own is None or not self._keys:
                known = self._address.known
                self.error = ONLY_HERE.format(known) if known and own is None else ""
                await self._changed.wait()
            else:
                await self._gossip(own)

    async def _probe_others(self) -> None:
        """While this manager has no gossip, test whether other managers respond on the gossip port.

        Our own address is tested, too: the port may belong to a Docker Engine on this host.
        """
        while True:
            pause = RETRY_SECONDS
            if self.error and self._keys:
                own = self._own()
                addresses = [*self._others(), *([own] if own is not None else [])]
                self._others_respond = await is_reachable(addresses, self._keys)
                pause = RECHECK_SECONDS
            await asyncio.sleep(pause)

    # What is shown

    def warning(self) -> str:
        """Return a warning for the operator; empty if all is well or no overlay network is used."""
        if not self.error or not _uses_overlay(self._store.view()):
            return ""
        if not self._others_respond:
            return NO_MANAGER_GOSSIPS.format(self.error)
        return "" if self.error == OFF else OTHERS_GOSSIP.format(self.error)

    def nodes(self) -> list[GossipNode]:
        """Return the nodes in the gossip as this manager sees them, sorted by host name."""
        cluster = self.cluster
        if cluster is None:
            return []
        hosts = {
            node.status.addr: node.description.hostname for node in self._store.view().all(api.Node)
        }
        # After a restart a node has a new name, and its old one is remembered for a while.
        live = {member.address for member in cluster.members if member.is_live}
        found = [
            GossipNode(
                hosts.get(member.address.ip, ""),
                member.address.ip,
                member.state.name.lower(),
                tuple(sorted(cluster.networkdb.attachments.networks_of(member.name))),
            )
            for member in cluster.members
            if member.is_live or member.address not in live
        ]
        return sorted(found, key=lambda member: (member.hostname, member.ip))

    # Internal

    def _follow(self) -> list[Callable[[], None]]:
        self._load_keys()
        return [self._store.subscribe(self._on_events), self._raft.subscribe(self._changed.set)]

    def _on_events(self, batch: Batch) -> None:
        """Use new gossip keys from the time when the dispatcher sends them to the nodes."""
        if batch.restored or (api.Cluster in batch.kinds and any(map(_changes_keys, batch.events))):
            self._load_keys()

    def _load_keys(self) -> None:
        cluster = self._store.view().cluster()
        if cluster is not None and self._keys.replace(cluster.network_bootstrap_keys):
            self._changed.set()

    def _own(self) -> Address | None:
        """Return this manager's gossip address; None if other nodes cannot reach it."""
        return _reachable(self._address.known)

    def _others(self) -> list[Address]:
        found = [_reachable(m.addr) for m in self._raft.members() if m.raft_id != self._raft.id]
        return [address for address in found if address is not None]

    async def _gossip(self, own: Address) -> None:
        """Take part in the gossip as `own`, until this manager has another address."""
        now = asyncio.get_running_loop().time()
        cluster = GossipCluster(new_name(self._entropy), own, self._entropy, now)
        cluster.reconnect(now, contact_addresses(self._store.view().all(api.Node)))
        server = GossipServer(cluster, self._keys)
        try:
            async with Tasks() as tasks:
                ready = asyncio.Event()
                tasks.spawn(server.run(ready, self._listen), "gossip-port")
                await ready.wait()
                log.info("gossip: this manager is in the gossip cluster as %s", own.ip)
                self.cluster, self.error = cluster, ""
                while self._own() == own:
                    server.expect_managers(self._others())
                    self._changed.clear()
                    await self._changed.wait()
        except* OSError as group:
            self._report_port_error(first_of(group))
            await asyncio.sleep(RETRY_SECONDS)
        except* Exception:
            # Every worker can send anything to this port. An error here must not end the manager.
            log.exception("gossip failed: restarting it")
            await asyncio.sleep(RETRY_SECONDS)
        finally:
            self.cluster = None

    def _report_port_error(self, error: BaseException) -> None:
        taken = isinstance(error, OSError) and error.errno == errno.EADDRINUSE
        failure = PORT_TAKEN if taken else f"port 7946 cannot be opened: {error}"
        if failure != self.error:
            log.warning("gossip: %s; trying again", failure)
        self.error = failure


def _uses_overlay(view: View) -> bool:
    """True if a user has created an overlay network, or published a port on all hosts."""
    if any(
        net.driver_state.name == "overlay" and not net.spec.ingress for net in view.all(api.Network)
    ):
        return True
    ingress = api.PortConfig.PublishMode.INGRESS
    return any(
        port.publish_mode == ingress
        for service in view.all(api.Service)
        for port in service.spec.endpoint.ports
    )


def contact_addresses(nodes: Iterable[api.Node]) -> list[Address]:
    """Return the gossip addresses of those `nodes` that a manager contacts of its own accord.

    A Docker Engine node that found the manager's port closed would try again only after a minute.
    Nodes in state unknown count, because a new leader marks them all so.
    """
    up = (node for node in nodes if node.status.state != api.NodeStatus.State.DOWN)
    found = (_reachable(join(node.status.addr, 0)) for node in up)
    return [address for address in found if address is not None]


def _reachable(addr: str) -> Address | None:
    """Return a manager's gossip address; None if only its own host can reach that."""
    try:
        ip = ip_address(split(addr)[0])
    except (SwarmError, ValueError):
        return None
    return None if ip.is_loopback or ip.is_unspecified else Address(str(ip))


def _changes_keys(event: Event) -> bool:
    new, old = event.object, event.old
    if not isinstance(new, api.Cluster) or not isinstance(old, api.Cluster):
        return isinstance(new, api.Cluster)
    return bool(old.network_bootstrap_keys != new.network_bootstrap_keys)
