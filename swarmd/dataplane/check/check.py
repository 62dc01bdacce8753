"""`swarmctl network check`: tests from this node what usually breaks, and says it in words."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from ipaddress import IPv4Address
from typing import TypeVar

import dns.message

from swarmd.base.aio import Tasks
from swarmd.base.errors import InvalidArgument
from swarmd.dataplane.check import probes
from swarmd.dataplane.dns import names
from swarmd.dataplane.dns.resolver import Resolver
from swarmd.dataplane.gossip import Address, GossipCluster, diagnosis
from swarmd.dataplane.gossip.diagnosis import ProbeResult
from swarmd.dataplane.kernel.namespaces import KernelError, NetworkNamespace
from swarmd.dataplane.member import GossipMember
from swarmd.dataplane.plan import topology
from swarmd.dataplane.plan.topology import Overlay
from swarmd.dataplane.protocol import (
    CheckRequest,
    ExpectedService,
    Finding,
    NodeConfig,
    TaskConfig,
    TaskState,
)
from swarmd.dataplane.records import NetworkRecords

T = TypeVar("T")
R = TypeVar("R")

CONCURRENT_PROBES_MAX = 200
JOIN_FAULT_SECONDS = 5.0  # how long a fault must last to be reported after a join
JOIN_TUNNEL_SECONDS = 3.0  # the wait for a tunnel if no other node is known to have one
JOIN_TIMEOUT_SECONDS = 30.0  # the first result after this time is final
_RETRY_SECONDS = 0.2
_ASKED_BACK_MAX = 3  # members that are asked to reach this node
_TARGETS_PER_HOST_MAX = 3
_SMALL_PACKET_BYTES = 100
_MTU_STEP_BYTES = 10
_MTU_OPTION = "com.docker.network.driver.mtu"
_LISTED_MAX = 5
_STOCK_INGRESS_BALANCER = "ingress-endpoint"


class NetworkCheck:
    """One run of the tests, on the state of the service when it was made."""

    def __init__(
        self,
        request: CheckRequest,
        node: NodeConfig,
        tasks: Sequence[TaskConfig],
        member: GossipMember,
        resolver: Resolver,
        router: NetworkNamespace,
    ) -> None:
        self._request = request
        self._node = node
        self._tasks = tasks
        self._member = member
        self._resolver = resolver
        self._router = router
        self._records = member.records()
        self._overlays = topology.overlays(node, tasks, self._records)
        self._slots = asyncio.Semaphore(CONCURRENT_PROBES_MAX)

    async def run(self) -> list[Finding]:
        """Return the findings; it takes some seconds if there are faults.

        Raises `InvalidArgument` if the request names a network that is not known here.
        """
        overlays, found = self._chosen()
        tunnels = [self._tunnels(overlay, _balancers(overlay)) for overlay in overlays]
        parts = await self._probe_all(
            lambda test: test,
            [self._gossip(), self._upstreams(), *tunnels],
            limited=False,
        )
        found += [finding for part in parts for finding in part]
        for overlay in overlays:
            found += self._tables(overlay)
        return sorted(found, key=lambda finding: finding.network)

    async def ports(self) -> tuple[list[Finding], bool]:
        """Test gossip with `request.peer`, in both directions, and the ingress network's tunnel.

        Returns the faults, and whether a tunnel could be tested. One node that responds through the
        tunnel is enough: the others' firewalls are not this node's fault.
        """
        tunnels = [
            self._tunnels(overlay, {host: addresses})
            for overlay in self._overlays
            if overlay.network.ingress
            for host, addresses in sorted(_balancers(overlay).items())[:_ASKED_BACK_MAX]
        ]
        gossip, *tested = await self._probe_all(
            lambda test: test, [self._gossip(), *tunnels], limited=False
        )
        faults = [finding for finding in gossip if finding.level == "fault"]
        if self._member.error:
            faults.append(Finding("fault", self._member.error))
        # Without gossip the other end does not know this node, whether or not its port is open.
        if not faults and tested and all(findings[0].level == "fault" for findings in tested):
            faults = tested[0]
        return faults, bool(tested)

    def expects_tunnel(self) -> bool:
        """Return whether another member is in the ingress network. Its records may come later."""
        cluster = self._member.cluster
        ingress = (overlay.network.id for overlay in self._overlays if overlay.network.ingress)
        return cluster is not None and any(map(cluster.networkdb.peers, ingress))

    def _chosen(self) -> tuple[list[Overlay], list[Finding]]:
        wanted = self._request.network
        if not wanted:
            return self._overlays, []
        for overlay in self._overlays:
            if wanted == overlay.network.name or overlay.network.id.startswith(wanted):
                return [overlay], []
        if not self._request.network_name:
            raise InvalidArgument(f"network {wanted} not found: no task on this node uses it")
        text = (
            "no task on this node uses the network, so only the ingress network was tested: "
            "run the check on a node that has one"
        )
        ingress = [overlay for overlay in self._overlays if overlay.network.ingress]
        return ingress, [Finding("warning", text, self._request.network_name)]

    async def _probe_all(
        self, probe: Callable[[T], Awaitable[R]], items: Iterable[T], *, limited: bool = True
    ) -> list[R]:
        async def run(item: T) -> R:
            if not limited:
                return await probe(item)
            async with self._slots:
                return await probe(item)

        async with Tasks() as tasks:
            return [await task for task in [tasks.spawn(run(item), "probe") for item in items]]

    def _host(self, address: object) -> str:
        name = self._request.hostnames.get(str(address))
        return f"{name} ({address})" if name else str(address)

    # Gossip

    async def _gossip(self) -> list[Finding]:
        cluster, keys = self._member.cluster, self._member.keys
        if cluster is None or not keys or self._member.error:
            return []  # among the service's problems
        members = {member.address for member in cluster.members.others()}
        absent = self._absent(cluster)
        addresses = sorted(members | absent)
        if peer := self._request.peer:
            addresses = [Address(peer, self._node.gossip_port)]
            absent = set(addresses) - members
        if not addresses:
            return [Finding("ok", "this is the only node in the gossip, so no port was tested")]

        async def probe(address: Address) -> list[ProbeResult]:
            both = [diagnosis.probe_tcp(address, keys), diagnosis.probe_udp(address, keys)]
            return await self._probe_all(lambda check: check, both, limited=False)

        results = dict(zip(addresses, await self._probe_all(probe, addresses), strict=True))
        found = [
            Finding("fault", text)
            for address, (tcp, udp) in results.items()
            for text in self._describe_ports(address, tcp, udp, address in absent)
        ]
        found += await self._inbound(cluster, results)
        text = f"port {self._node.gossip_port} is open for TCP and UDP to {_nodes(len(addresses))}"
        return found or [Finding("ok", text)]

    def _absent(self, cluster: GossipCluster) -> set[Address]:
        """Return the nodes that should be members and are not."""
        members = {member.address.ip for member in cluster.members if member.is_live}
        expected = set(self._request.expected_members)
        if not expected and len(members) == 1:
            expected = set(map(str, self._node.managers))
        elif len(members - self._request.hostnames.keys()) >= len(expected - members):
            return set()  # a manager may see a node under another address than it advertises
        return {Address(ip, self._node.gossip_port) for ip in expected - members}

    def _describe_ports(
        self, address: Address, tcp: ProbeResult, udp: ProbeResult, is_absent: bool
    ) -> Iterable[str]:
        host, port = self._host(address.ip), address.port
        if tcp is ProbeResult.FOREIGN:
            yield (
                f"port {port} of {host} belongs to another program or another swarm: stop that, "
                "then restart swarmd or the Docker Engine there"
            )
            return
        closed = [
            name for name, result in (("TCP", tcp), ("UDP", udp)) if result is not ProbeResult.OK
        ]
        if closed:
            ports = " and ".join(f"{port}/{name.lower()}" for name in closed)
            advice = f"allow {ports} between all nodes, in both directions"
            if tcp is ProbeResult.REFUSED and len(closed) == 2:
                advice = f"see in that node's log whether its gossip runs, and {advice}"
            yield f"{host} does not respond on port {ports}, which gossip needs: {advice}"
        elif is_absent:
            yield (
                f"{host} responds on port {port} but is not a member of the gossip: if that lasts "
                "a minute, see whether it can reach the address that this node advertises"
            )

    async def _inbound(
        self, cluster: GossipCluster, results: dict[Address, list[ProbeResult]]
    ) -> list[Finding]:
        """Ask a few members that this node reaches to reach it. One success is enough."""
        keys, own = self._member.keys, cluster.members.own
        asked = [
            member
            for member in cluster.members.others()
            if results.get(member.address) == [ProbeResult.OK, ProbeResult.OK]
        ][:_ASKED_BACK_MAX]
        tests = [diagnosis.probe_tcp_back(cluster, member, keys) for member in asked]
        tests += [diagnosis.probe_udp(member.address, keys, own) for member in asked]
        back = await self._probe_all(lambda test: test, tests)
        return [
            Finding(
                "fault",
                f"other nodes cannot reach this one at {own.address.ip} on port {port}: "
                f"allow {port} in this host's firewall, or advertise an address that they reach",
            )
            for name, part in (("tcp", back[: len(asked)]), ("udp", back[len(asked) :]))
            if part and ProbeResult.OK not in part and (port := f"{own.address.port}/{name}")
        ]

    # Tunnels

    async def _tunnels(
        self, overlay: Overlay, balancers: dict[str, list[IPv4Address]]
    ) -> list[Finding]:
        name = overlay.network.name
        if not balancers:
            return []
        try:
            await probes.allow_ping(self._router)
            texts = await self._probe_all(
                lambda target: self._tunnel(overlay, *target), balancers.items()
            )
        except (OSError, KernelError) as error:
            return [Finding("fault", f"no test packet could be sent: {error}", name)]
        size, port = topology.container_mtu(overlay.network), self._node.vxlan_port
        text = f"packets of {size} bytes pass port {port}/udp to {_nodes(len(balancers))} and back"
        return [Finding("fault", text, name) for text in texts if text] or [
            Finding("ok", text, name)
        ]

    async def _tunnel(self, overlay: Overlay, host: str, addresses: list[IPv4Address]) -> str:
        """Return what is wrong with the tunnel to `host`, or ""."""
        network, port = overlay.network, self._node.vxlan_port
        size, targets = topology.container_mtu(network), addresses[:_TARGETS_PER_HOST_MAX]
        sizes = (_SMALL_PACKET_BYTES, size)
        passed = await probes.largest_echo(self._router, overlay.balancer, targets, sizes)
        if not passed:
            needs = f"{port}/udp" + (" and ESP (IP protocol 50)" if network.encrypted else "")
            return (
                f"no packet comes back from {self._host(host)} through VXLAN on port {port}/udp: "
                f"allow {needs} between all nodes, in both directions, and let each node send "
                "from its data path address"
            )
        mtu = probes.route_mtu(host, port) or network.underlay_mtu
        symptom = "packets are fragmented or lost"
        if passed < size:
            steps = range(size, _SMALL_PACKET_BYTES - 1, -_MTU_STEP_BYTES)[:150]
            passed = await probes.largest_echo(self._router, overlay.balancer, targets, steps)
            mtu = min(mtu, (passed or _SMALL_PACKET_BYTES) + network.underlay_mtu - size)
            symptom = "large packets are lost, and connections hang"
        if mtu >= network.underlay_mtu:
            return ""
        return (
            f"the MTU on the way to {self._host(host)} is too small, about {mtu} bytes where the "
            f"network needs {network.underlay_mtu}, so {symptom}: create the network again with "
            f"`--opt {_MTU_OPTION}={mtu}`, or raise the MTU between the hosts"
        )

    # Records and names

    def _tables(self, overlay: Overlay) -> list[Finding]:
        network = overlay.network
        records = self._records.get(network.id, NetworkRecords())
        services = [
            service for service in self._request.services if service.network_id == network.id
        ]
        texts = self._missing_records(network.id, records, services)
        summary = f"this node has the records of {_nodes(len({p.host for p in records.peers}))}"
        if not network.ingress:
            zone = names.Zone(records)
            services += [
                ExpectedService(network.id, local_task.task.service_name, {str(address): ""})
                for address, local_task in overlay.local.items()
                if local_task.task.service_id and local_task.task.state is TaskState.SERVING
            ]
            by_name = {service.name: service for service in reversed(services)}
            texts += [
                _describe_name(service)
                for name, service in sorted(by_name.items())
                if name.lower() not in zone.addresses
            ]
            summary += ", and the names of its services resolve" if services else ""
        found = [Finding("fault", text, network.name) for text in texts]
        return found or [Finding("ok", summary, network.name)]

    def _missing_records(
        self, network_id: str, records: NetworkRecords, services: list[ExpectedService]
    ) -> list[str]:
        known = {str(peer.ip) for peer in records.peers} & {
            str(endpoint.ip) for endpoint in records.endpoints
        }
        missing: dict[str, set[str]] = {}
        for service in services:
            for address, host in service.tasks.items():
                if address not in known:
                    missing.setdefault(host, set()).add(service.name)
        owners = {peer.owner for peer in records.peers}
        for peer in self._member.members(network_id):
            if peer.name not in owners:
                missing.setdefault(peer.address, set())
        return [
            f"no records have come from {self._host(host)}"
            + (f" for its tasks of {_listed(services)}" if services else "")
            + ", so its containers cannot be reached from here: fix the faults of port "
            f"{self._node.gossip_port} first; if there are none, see that node's log"
            for host, services in sorted(missing.items())
        ]

    async def _upstreams(self) -> list[Finding]:
        """Only warnings: a site without names of the outside world may want it so."""
        users: dict[tuple[names.Upstream, ...], str] = {}
        for task in self._tasks:
            upstreams = names.scope_of(task).upstreams
            if upstreams is None:
                users[self._resolver.host_resolvers()] = "this host's /etc/resolv.conf"
            elif upstreams and not task.dns_redirected:
                own = f"--dns of {task.service_name or task.container_name}"
                users.setdefault(upstreams, own if task.dns_servers else "the engine's option dns")
        query = dns.message.make_query(".", "NS").to_wire()
        responses = await self._probe_all(
            lambda scope: self._resolver.ask_upstreams(scope, query), users
        )
        return [
            Finding(
                "warning",
                f"no DNS server in {source} responds ({_listed(dns.address for dns in servers)}), "
                "so containers may resolve only the swarm's own names: name one that does",
            )
            for (servers, source), response in zip(users.items(), responses, strict=True)
            if response is None
        ]


async def check_ports(new_check: Callable[[], NetworkCheck]) -> list[Finding]:
    """Repeat `NetworkCheck.ports` after a join, and return the faults that persist.

    The nodes need a moment to learn of each other, and longer on a slow host. There may be no
    tunnel to test, because the other nodes may have no container engine.
    """
    now = asyncio.get_running_loop().time
    began = unchanged_since = now()
    previous: list[Finding] = []
    while True:
        check, checked_at = new_check(), now()
        faults, tested_tunnel = await check.ports()
        if faults != previous:
            previous, unchanged_since = faults, checked_at
        lasted = checked_at - unchanged_since
        if faults:
            is_final = lasted >= JOIN_FAULT_SECONDS
        else:
            has_no_tunnel = lasted >= JOIN_TUNNEL_SECONDS and not check.expects_tunnel()
            is_final = tested_tunnel or has_no_tunnel
        if is_final or checked_at - began >= JOIN_TIMEOUT_SECONDS:
            return faults
        await asyncio.sleep(_RETRY_SECONDS)


def _balancers(overlay: Overlay) -> dict[str, list[IPv4Address]]:
    """Return by host the addresses that belong to no container. Those respond to ping."""
    containers = {
        endpoint.key for endpoint in overlay.endpoints if endpoint.name != _STOCK_INGRESS_BALANCER
    }
    balancers: dict[str, list[IPv4Address]] = {}
    for address, peer in overlay.remote.items():
        if peer.record.key not in containers:
            balancers.setdefault(str(peer.record.host), []).append(address)
    return balancers


def _describe_name(service: ExpectedService) -> str:
    if service.tasks:
        return f"the name {service.name} does not resolve here: its tasks have no records"
    return (
        f"the name {service.name} does not resolve, since the service has no running task: "
        f"see `swarmctl service ps --no-trunc {service.name}`"
    )


def _nodes(count: int) -> str:
    return "1 node" if count == 1 else f"{count} nodes"


def _listed(names: Iterable[str]) -> str:
    listed = sorted(names)
    more = f" and {len(listed) - _LISTED_MAX} more" if len(listed) > _LISTED_MAX else ""
    return ", ".join(listed[:_LISTED_MAX]) + more
