"""Connects the REST API with this node's networks: converts between the values of both."""

from __future__ import annotations

from collections.abc import Sequence
from ipaddress import IPv4Interface

from swarmd import api
from swarmd.base.errors import Unavailable
from swarmd.dataplane.protocol import ServiceStatus
from swarmd.engineapi.convert.common import Json
from swarmd.engineapi.localnetworks import IngressEndpoint, OverlayFacts, PublishedPort
from swarmd.node.network import NodeNetwork


class NodeLocalNetworks:
    """Implements `engineapi.LocalNetworks` over a `NodeNetwork`."""

    def __init__(self, network: NodeNetwork) -> None:
        self._network = network
        self.attacher = network.tasks.attachments

    def attachments(self) -> Sequence[api.NetworkAttachment]:
        """Return the overlay networks that this node is in, with its own address in each."""
        return self._network.node.attachments if self._network.uses_service else ()

    def requested(self, container_id: str) -> Json:
        """Return the fields of a standalone container's HostConfig that swarmd has replaced."""
        record = self.attacher.records.of(container_id)
        dns = {"Dns": list(record.dns_servers) or None} if record.gateway else {}
        return {**dns, "PortBindings": record.port_bindings} if record.port_bindings else dns

    def is_own_mount(self, mount: Json) -> bool:
        """True for the mount by which swarmd gives a task its resolv.conf."""
        return self._network.tasks.dns.files.owns(mount.get("Source") or "")

    def facts(self, container_id: str, task_id: str) -> OverlayFacts | None:
        """Return the facts of a container, or of its task; None without an overlay network."""
        key = task_id or self.attacher.records.of(container_id).key
        config = self._network.endpoints.wanted.get(key)
        if config is None:
            return None
        ports = [
            PublishedPort(port.protocol, port.target, port.published, address)
            for port in self._network.endpoints.host_ports(key)
            for address in ([port.host_address] if port.host_address else ["0.0.0.0", "::"])
        ]
        ingress = None
        for attachment in config.attachments:
            if attachment.network.ingress and (
                subnet := attachment.network.subnet_of(attachment.address)
            ):
                address = IPv4Interface((attachment.address, subnet.cidr.prefixlen))
                ingress = IngressEndpoint(
                    attachment.network.name,
                    attachment.network.id,
                    address,
                    attachment.effective_mac,
                )
        exposed = self._network.endpoints.exposed.get(key, ())
        return OverlayFacts(ports, config.dns_servers, ingress, exposed)

    async def report_subnets(self) -> None:
        """Return when the managers know which subnets this host and its engine use now."""
        await self._network.report_subnets()

    async def gossip(self, network_id: str, *, verbose: bool) -> Json:
        """Return the fields `Peers` and, if `verbose`, `Services` of a network's inspection."""
        try:
            found = (await self._network.client.status()).networks[network_id]
        except (Unavailable, KeyError):
            return {}
        out: Json = {"Peers": [{"Name": peer.name, "IP": peer.address} for peer in found.peers]}
        if verbose:
            services = enumerate(sorted(found.services.items()))
            out["Services"] = {
                name: _service(service, index) for index, (name, service) in services
            }
        return out


def _service(service: ServiceStatus, index: int) -> Json:
    return {
        "VIP": service.virtual_ip,  # not "<nil>" as before Engine 29, which docker 29 refuses
        "Ports": [f"Target: {port.target}, Publish: {port.published}" for port in service.ports],
        "LocalLBIndex": index,
        "Tasks": [
            {
                "Name": task.name,
                "EndpointID": task.endpoint_id,
                "EndpointIP": task.address,
                "Info": {"Host IP": task.host_address},
            }
            for task in service.tasks
        ],
    }
