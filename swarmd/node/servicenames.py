"""Follows what the managers know about the services and nodes in this node's overlay networks."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable
from ipaddress import IPv4Address

from msgspec import Struct

from swarmd import api
from swarmd.base.errors import SwarmError, Unimplemented
from swarmd.dataplane.protocol import (
    TRANSPORTS,
    AllocatedNetwork,
    AttachedNode,
    IngressPort,
    NamedService,
)
from swarmd.transport.rpc.peer import RpcClient
from swarmd.worker.agent.session import opened

log = logging.getLogger(__name__)

RETRY_SECONDS = 2.0
UNCHECKED = (
    "this node's manager is a Docker Engine, so any node of the swarm can give it false names and "
    "published ports by gossip. With only swarmd managers, it checks them"
)
HOSTS_UNCHECKED = (
    "the network {} has too many nodes for the managers to list, so any node of the swarm can pose "
    "as a task of its services"
)


class Allocations(Struct, frozen=True):
    """The allocations that a manager last sent. The fields are those of `NodeConfig`."""

    services: tuple[NamedService, ...] = ()
    former_services: tuple[NamedService, ...] = ()
    networks: tuple[AllocatedNetwork, ...] | None = None
    unsupported: bool = False
    """True if the manager is a Docker Engine, which sends no allocations."""

    def warnings(self, attached: Iterable[api.Network]) -> list[str]:
        """Return what is not protected in the node's networks, `attached`."""
        names = {network.id: network.spec.annotations.name for network in attached}
        if self.unsupported:
            return [UNCHECKED] if names else []
        unlisted = (network.id for network in self.networks or () if not network.nodes)
        return [HOSTS_UNCHECKED.format(names[id]) for id in unlisted if id in names]


async def follow_services(on_change: Callable[[Allocations], None], client: RpcClient) -> None:
    """Call `on_change` with all allocations after each change, until cancelled.

    A Docker Engine manager sends no allocations. In that case this function reports their absence
    and returns.
    """
    while True:
        stream = client.server_stream("ServiceNames/WatchNames", api.WatchNamesRequest())
        try:
            async with opened(stream):
                async for response in stream:
                    on_change(_allocations(response))
        except Unimplemented:
            on_change(Allocations(networks=(), unsupported=True))
            return
        except (SwarmError, ValueError) as error:
            log.debug("the stream of service names failed: %s", error)
        await asyncio.sleep(RETRY_SECONDS)


def _allocations(response: api.WatchNamesResponse) -> Allocations:
    return Allocations(
        tuple(map(_service, response.services)),
        tuple(map(_service, response.former_services)),
        tuple(map(_network, response.networks)),
    )


def _service(service: api.NamedService) -> NamedService:
    ports = tuple(
        IngressPort(TRANSPORTS[port.protocol], port.target, port.published, port.host_address)
        for port in service.ports
        if 0 <= port.protocol < len(TRANSPORTS)
    )
    names, virtual_ip = tuple(service.names), _ipv4(service.virtual_ip)
    return NamedService(
        service.network_id, names, virtual_ip, service.service_id, service.hostname, ports
    )


def _network(network: api.AllocatedNetwork) -> AllocatedNetwork:
    nodes = (
        AttachedNode(IPv4Address(node.address), _ipv4(node.host), node.down)
        for node in network.nodes
    )
    return AllocatedNetwork(network.id, network.attachable, tuple(nodes))


def _ipv4(text: str) -> IPv4Address | None:
    try:
        return IPv4Address(text)
    except ValueError:
        return None
