"""Connects the REST API with this node's networks: converts between the values of both."""

from __future__ import annotations

from collections.abc import Sequence
from ipaddress import IPv4Interface

from swarmd import api
from swarmd.base.errors import Unavailable
from swarmd.engineapi.convert.common import Json
from swarmd.engineapi.localnetworks import IngressEndpoint, OverlayFacts, PublishedPort
from swarmd.node.network import NodeNetwork
from swarmd.worker.network.protocol import ServiceStatus


class NodeLocalNetworks:
    """Implements `engineapi.LocalNetworks` over a `NodeNetwork`."""

    def __init__(self, network: NodeNetwork) -> None:
        self._network = network
        self.attacher = network.tasks.attachments

    def attachments(self) -> Sequence[api.NetworkAttachment]:
        """Return the overlay networks that this node is in, with its own address in each."""
        return self._network.node.attachments if self._network.uses_service else ()

    def facts(self, key: str) -> OverlayFacts | None:
        """Return the facts of the task or attached container `key`; None without an overlay."""
        config = self._network.endpoints.wanted.get(key)
        if config is None:
            return None
        ports = [
            PublishedPort(port.protocol, port.target, port.published, address)
            for port in self._network.endpoints.host_ports(key)
            for address in ([port.host_address] if port.host_address else ["0.0.0.0", "::"])
        ]
        ingress = None
        for one in config.attachments:
            if one.network.ingress and (subnet := one.network.subnet_of(one.address)):
                address = IPv4Interface((one.address, subnet.cidr.prefixlen))
                ingress = IngressEndpoint(
                    one.network.name, one.network.id, address, one.effective_mac
                )
        return OverlayFacts(ports, config.dns_servers, ingress)

    async def report_subnets(self) -> None:
        """Return when the managers know which subnets this host and its engine use now."""
        await self._network.report_subnets()

    async def gossip(self, network_id: str, *, verbose: bool) -> Json:
        """Return the fields `Peers` and, if `verbose`, `Services` of a network's inspection."""
        try:
            found = (await self._network.client.status()).networks[network_id]
        except (Unavailable, KeyError):
            return {}
        out: Json = {"Peers": [{"Name": one.name, "IP": one.address} for one in found.peers]}
        if verbose:
            services = enumerate(sorted(found.services.items()))
            out["Services"] = {name: _service(one, index) for index, (name, one) in services}
        return out


def _service(service: ServiceStatus, index: int) -> Json:
    return {
        "VIP": service.virtual_ip,  # not "<nil>" as before Engine 29, which docker 29 refuses
        "Ports": [f"Target: {one.target}, Publish: {one.published}" for one in service.ports],
        "LocalLBIndex": index,
        "Tasks": [
            {
                "Name": one.name,
                "EndpointID": one.endpoint_id,
                "EndpointIP": one.address,
                "Info": {"Host IP": one.host_address},
            }
            for one in service.tasks
        ],
    }
