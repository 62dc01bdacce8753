"""This node's part in overlay networks: keeps the network service running and informed.

If a manager runs no network service, the daemon relays the gossip itself. Only one of the two can
listen on port 7946.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path
from typing import TYPE_CHECKING

from swarmd import api
from swarmd.base.aio import Tasks, race, until
from swarmd.base.entropy import Entropy
from swarmd.base.errors import SwarmError, Unavailable
from swarmd.cluster.model.networks import ipv6_problem, is_overlay
from swarmd.cluster.model.nodes import NO_OVERLAY_LABEL, SUBNETS_LABEL, swarmd_version
from swarmd.cluster.store import Store, View
from swarmd.dataplane import protocol, requirements
from swarmd.dataplane.protocol import CheckRequest, DataplaneStatus, Finding, NetworkKey, NodeConfig
from swarmd.node.gossip import GossipNode, ManagerGossip, contact_addresses
from swarmd.node.servicenames import Allocations, follow_services
from swarmd.node.statedir import NodeSettings
from swarmd.transport.http.errors import HTTPError
from swarmd.transport.rpc.address import split
from swarmd.worker.agent import Agent
from swarmd.worker.engine.client import EngineConnector
from swarmd.worker.networks.endpoints import Endpoints
from swarmd.worker.networks.engineoptions import EngineOptionsReader
from swarmd.worker.networks.netcheck import check_request, nodes_without_overlay
from swarmd.worker.networks.netservice import OTHER_VERSION, ServiceProcess
from swarmd.worker.networks.overlay import node_attachment
from swarmd.worker.networks.subnets import LocalSubnets
from swarmd.worker.networks.tasknetworks import TaskNetworks

if TYPE_CHECKING:
    from swarmd.manager.manager import Manager

log = logging.getLogger(__name__)

# Every reason has this prefix, which `swarmctl init` and `join` look for in the warnings.
SUBJECT = "overlay networks and published ports"
TURNED_OFF = f"{SUBJECT} are turned off by swarmd's option "
NEEDS_IPV4 = f"{SUBJECT} need an IPv4 address to advertise"
NO_ENGINE = "this node has no container engine: run the check on a node that runs tasks"
# A service that is unreachable for less than this counts as restarting. Meanwhile the node still
# reports the overlay driver.
GRACE_SECONDS = 30.0
RETRY_SECONDS = 1.0
STATUS_INTERVAL_SECONDS = 5.0
CONFIGURED_TIMEOUT_SECONDS = 20.0
NO_IPTABLES = (
    "the engine's option iptables=false does not apply to swarmd, whose published ports bypass "
    "this host's INPUT rules: filter them in the FORWARD chain, or publish them on one address"
)


class NodeNetwork:
    """Supervises and configures the network service for the lifetime of the daemon.

    Call `run` while the node is in a swarm, and `leave` after it has left.
    """

    def __init__(
        self,
        process: ServiceProcess,
        engine: EngineConnector,
        state_dir: Path,
        obstacle: Callable[[], str],
        listen: str = "auto",
        *,
        on_leave: Callable[[], None] = lambda: None,
    ) -> None:
        """`listen` is the option `--gossip-listen`.

        `obstacle` says why no service may be used, or "". `on_leave` is called by `leave`.
        """
        self._process = process
        self._obstacle = obstacle
        self._listen = listen
        self._on_leave = on_leave
        self.client = process.client
        self.endpoints = Endpoints(self.client, self.why_unusable)
        self.tasks = TaskNetworks(engine, self.endpoints, state_dir)
        self._subnets = LocalSubnets(engine)
        self._engine = EngineOptionsReader(engine)
        self._store: Store | None = None  # of this node's manager
        self.relay: ManagerGossip | None = None
        """This manager's part in the gossip, while the service does not have the port."""
        self._reset()

    def _reset(self) -> None:
        self.node = api.Node()
        self._agent: Agent | None = None
        self.status: DataplaneStatus | None = None
        """The network service's last status, or None while it is unavailable."""
        self._keys: Sequence[api.EncryptionKey] = ()
        self._managers: tuple[IPv4Address, ...] = ()
        self._allocations = Allocations()
        self._settings: Callable[[], NodeSettings] = NodeSettings
        self._has_engine: bool | None = None  # None until the node has described itself
        self._failure = ""
        self._grace_until = 0.0
        self._sent: NodeConfig | None = None
        self._changed = asyncio.Event()
        self._decided = asyncio.Event()  # whether the service is used may have changed

    def why_unusable(self) -> str:
        """Return why this node cannot run tasks with overlay networks, and what to do; or ""."""
        if obstacle := self._obstacle():
            return obstacle
        host = _host(self._settings().advertise_addr or self._settings().local_addr)
        if ":" in host:
            return NEEDS_IPV4
        return self._failure if asyncio.get_running_loop().time() >= self._grace_until else ""

    @property
    def uses_service(self) -> bool:
        """True if the service runs or is about to."""
        return bool(self._has_engine) and not self.why_unusable()

    @property
    def is_expected(self) -> bool:
        """True if the service should run: the node has an engine, and no option rules it out."""
        return bool(self._has_engine) and not self._obstacle()

    def warnings(self) -> list[str]:
        """Return what an operator should know, such as a program to install."""
        why = self.why_unusable() if self._has_engine else ""
        found = ["" if why.startswith(TURNED_OFF) else why]
        networks = [attachment.network for attachment in self.node.attachments]
        found += self._subnets.warnings(networks)
        found += map(ipv6_problem, networks if self.uses_service else ())
        found += [*self.tasks.warnings(), self._engine.options.problem]
        has_ports = any(config.ports for config in self.endpoints.wanted.values())
        found.append(NO_IPTABLES if has_ports and not self._engine.options.iptables else "")
        found += self._allocations.warnings(networks if self.uses_service else ())
        if self.relay is not None:
            found.append(self.relay.warning())
        if self.status is not None:
            found += self.status.problems + self.status.warnings
            if self.status.version != protocol.SERVICE_VERSION:
                found.append(OTHER_VERSION.format(self.status.version, protocol.SERVICE_VERSION))
        return list(filter(None, found))

    async def members(self, view: View) -> list[GossipNode]:
        """Return the nodes in the gossip, with host names from `view`. Raises `Unavailable`."""
        if self.relay is not None and self.relay.error:
            raise Unavailable(f"this manager does not gossip: {self.relay.error}")
        if not self.uses_service:
            return self.relay.nodes() if self.relay is not None else []
        status = await self.client.status()
        hosts = {node.status.addr: node.description.hostname for node in view.all(api.Node)}
        networks = sorted(status.networks.items())
        found = [
            GossipNode(
                hosts.get(member.address, ""),
                member.address,
                "alive",
                tuple(id for id, network in networks if member in network.peers),
            )
            for member in status.members
        ]
        return sorted(found, key=lambda member: (member.hostname, member.ip))

    async def check(self, view: View | None, reference: str) -> list[Finding]:
        """Test one network, or with "" all, from this node. `view` is the store of a manager.

        Raises `NotFound`, `InvalidArgument`, `Unavailable`.
        """
        request = CheckRequest(reference) if view is None else check_request(view, reference)
        if not self.uses_service:
            why = self.why_unusable() if self._has_engine else NO_ENGINE
            return [Finding("fault", why)]
        others = {} if view is None else nodes_without_overlay(view)
        found = [
            Finding("warning" if why.startswith(TURNED_OFF) else "fault", f"node {name}: {why}")
            for name, why in sorted(others.items())
        ]
        return found + await self.client.check(request)

    async def check_ports(self) -> list[Finding]:
        """Return the faults of the ports between this node, which has just joined, and a manager.

        A node without overlay networks has none. Raises `Unavailable`.
        """
        with suppress(TimeoutError):
            async with asyncio.timeout(CONFIGURED_TIMEOUT_SECONDS):
                await self._until(self._is_configured)
        if not self.uses_service or self._sent is None or not self._sent.managers:
            return []
        managers, joined = self._sent.managers, _ipv4(self._settings().remote_addr)
        peer = joined if joined in managers else managers[0]
        return await self.client.check(CheckRequest(peer=str(peer)))

    def _is_configured(self) -> bool:
        """True once the service knows this node, or it is clear that no service is used."""
        return self._sent is not None or (self._has_engine is not None and not self.uses_service)

    async def used_subnets(self) -> frozenset[IPv4Network]:
        """Return the subnets that overlay networks should avoid on this node."""
        if self._obstacle():
            return frozenset()
        await self._subnets.refresh()
        return self._subnets.reported

    async def report_subnets(self) -> None:
        """Return when the managers know the subnets that this node uses now, or after a timeout."""
        if self._agent is not None and self.uses_service:
            await self._agent.publish_description()

    async def describe(self, description: api.NodeDescription) -> None:
        """Add the driver `overlay` and the used subnets to a node's description, or why not.

        Schedulers, SwarmKit ones too, place a task only on nodes with the drivers of its networks.
        """
        engine = description.engine
        present = bool(engine.engine_version or engine.plugins)
        if not self._has_engine:  # an engine that restarts does not end the service
            self._has_engine = present
            self._changed.set()
        if present and (why := self.why_unusable()):
            engine.labels[NO_OVERLAY_LABEL] = why
        elif present:
            engine.plugins.add(type="Network", name="overlay")
            engine.plugins.sort(key=lambda plugin: (plugin.type, plugin.name))
            if subnets := await self.used_subnets():
                engine.labels[SUBNETS_LABEL] = ",".join(map(str, sorted(subnets)))

    def on_node(self, node: api.Node) -> None:
        """Take this node's addresses in the networks, and the VXLAN port, from its object."""
        self.node = node
        self._changed.set()

    def on_keys(self, keys: Sequence[api.EncryptionKey]) -> None:
        """Take the cluster's keys for gossip and IPsec."""
        self._keys = tuple(keys)
        self._changed.set()

    def on_managers(self, addresses: Iterable[str]) -> None:
        """Take the managers' addresses, "host:port", through which the gossip is joined."""
        found = {_ipv4(address) for address in addresses}
        self._managers = tuple(
            sorted(address for address in found if address and not address.is_loopback)
        )
        self._changed.set()

    def _on_services(self, allocations: Allocations) -> None:
        self._allocations = allocations
        self._changed.set()

    async def run(self, settings: Callable[[], NodeSettings], agent: Agent) -> None:
        """Supervise the service until cancelled. Cancelling does not stop the service."""
        agent.run_in_sessions(partial(follow_services, self._on_services))
        self._settings, self._sent, self._agent = settings, None, agent
        self._failure = "; ".join(requirements.missing_requirements())
        if not self._failure or self._process.has_run:
            self._start_grace_period()
        if self._obstacle().startswith(TURNED_OFF):  # since the last run
            await self._end_service()
        async with Tasks() as tasks:
            tasks.spawn(self.tasks.attachments.run(agent.call), "attachments")
            tasks.spawn(self.tasks.watch_parents(self._parents), "parent-devices")
            await self._keep_supervising(agent)

    def _parents(self) -> frozenset[str] | None:
        return None if self.status is None else self.status.parents

    async def _keep_supervising(self, agent: Agent) -> None:
        described = self.why_unusable()
        while True:
            self._changed.clear()
            usable = self._has_engine and self.why_unusable() in ("", self._failure)
            if usable:
                await self._supervise()
            if (why := self.why_unusable()) != described:
                described = why
                agent.redescribe()
            self._decided.set()
            if usable and self.status is not None:
                with suppress(TimeoutError):
                    async with asyncio.timeout(STATUS_INTERVAL_SECONDS):
                        await race(self._process.ended(), self._changed)
                self._start_grace_period()
            else:
                await until(self._changed, RETRY_SECONDS if usable else STATUS_INTERVAL_SECONDS)

    async def _supervise(self) -> None:
        before = self.status
        await self._engine.refresh()
        try:
            status = await self._process.find_or_start()
            if self.node.id and status.node_id not in ("", self.node.id):
                await self._process.leave()  # left over from another swarm
                status = await self._process.find_or_start()
            restarted = not before or (before.pid, before.instance) != (status.pid, status.instance)
            self.status = status
            config = self._config()
            if config is not None and (restarted or config != self._sent):
                self._sent = None
                await self.client.put_node(config)
                self._sent = config
            await self.endpoints.sync(restarted=restarted)
            self._failure = ""
        except SwarmError as error:
            failure = error.message
            if not failure.startswith(SUBJECT):
                failure = f"{SUBJECT} do not work: {failure}"
            if failure != self._failure:
                log.warning("%s", failure)
            self.status, self._failure = None, failure

    def _start_grace_period(self) -> None:
        self._grace_until = asyncio.get_running_loop().time() + GRACE_SECONDS

    def _config(self) -> NodeConfig | None:
        """Return the service's configuration, or None until a manager has sent all its parts."""
        settings, node = self._settings(), self.node
        known = (settings.advertise_addr, settings.local_addr, node.status.addr)
        advertise = next(filter(None, map(_ipv4, known)), None)
        if not node.id or not self._keys or advertise is None:
            return None
        attachments, mtu = [], self._engine.options.overlay_mtu
        for attachment in node.attachments:
            with suppress(ValueError):  # its tasks are rejected with the reason
                attachments += (
                    [node_attachment(attachment, mtu)] if is_overlay(attachment.network) else []
                )
        return NodeConfig(
            node_id=node.id,
            advertise_address=advertise,
            data_path_address=_ipv4(settings.data_path_addr) or advertise,
            listen_address=_ipv4(self._listen_host()) or IPv4Address(0),
            vxlan_port=node.VXLANUDPPort or protocol.DEFAULT_VXLAN_PORT,
            manager_port=_port(settings.listen_addr) or protocol.DEFAULT_MANAGER_PORT,
            gossip_keys=self._keys_of("networking:gossip"),
            ipsec_keys=self._keys_of("networking:ipsec"),
            managers=tuple(address for address in self._managers if address != advertise),
            peers=self._docker_engine_nodes(),
            attachments=tuple(attachments),
            services=self._allocations.services,
            former_services=self._allocations.former_services,
            networks=self._allocations.networks,
        )

    def _docker_engine_nodes(self) -> tuple[IPv4Address, ...]:
        """On a manager, list the Docker Engine nodes. They may have joined before gossip began."""
        nodes = self._store.view().all(api.Node) if self._store is not None else ()
        contacts = contact_addresses(node for node in nodes if not swarmd_version(node))
        return tuple(sorted({ip for contact in contacts if (ip := _ipv4(contact.ip))}))

    def _keys_of(self, subsystem: str) -> tuple[NetworkKey, ...]:
        keys = (key for key in self._keys if key.subsystem == subsystem)
        return tuple(NetworkKey(key.lamport_time, key.key) for key in keys)

    def _listen_host(self) -> str:
        return _host(self._settings().listen_addr) if self._listen == "auto" else self._listen

    async def run_relay(self, manager: Manager, entropy: Entropy) -> None:
        """Relay the gossip for this node's manager whenever no service runs, until cancelled."""
        self._store = manager.store
        try:
            await self._relay_when_needed(manager, entropy)
        finally:
            self._store = None

    async def _relay_when_needed(self, manager: Manager, entropy: Entropy) -> None:
        while True:
            await self._until(lambda: self._has_engine is not None and not self.uses_service)
            listen = self._listen_host()
            self.relay = ManagerGossip(
                manager.store, manager.raft, manager.address, entropy, listen
            )
            try:
                async with Tasks() as tasks:
                    tasks.spawn(self.relay.run(), "gossip")
                    await self._until(lambda: self.uses_service)
            finally:
                self.relay = None

    async def _until(self, condition: Callable[[], bool]) -> None:
        while not condition():
            self._decided.clear()
            await self._decided.wait()

    async def leave(self) -> None:
        """Ask the service to remove everything it created for a swarm. Errors are only logged."""
        if self.node.id and self._has_engine:
            try:
                await self.tasks.leave()
            except (SwarmError, HTTPError) as error:
                log.warning("networks of the swarm may be left on the engine: %s", error)
        await self._end_service()
        self.endpoints.forget()
        self._on_leave()
        self._reset()

    async def _end_service(self) -> None:
        try:
            if self.status is not None or self._sent is not None:
                await self._process.find_or_start()
            elif not self._process.has_run or not (await self.client.status()).node_id:
                return
            await self._process.leave()
        except Unavailable as error:
            level = logging.ERROR if self._sent is not None else logging.DEBUG
            log.log(level, "devices and rules of the swarm may be left behind: %s", error)


def _host(address: str) -> str:
    try:
        return split(address)[0]
    except SwarmError:
        return address


def _port(address: str) -> int:
    try:
        return split(address)[1]
    except SwarmError:
        return 0


def _ipv4(address: str) -> IPv4Address | None:
    """Return the address in "host" or "host:port"; None unless it is one host's IPv4 address."""
    try:
        found = IPv4Address(_host(address))
    except ValueError:
        return None
    return None if found.is_unspecified else found
