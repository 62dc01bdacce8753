"""This node's tasks and the gossip records, sorted by network and checked against it. No I/O."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from ipaddress import IPv4Address

from msgspec import Struct

from swarmd.dataplane.protocol import (
    Attachment,
    Network,
    NodeAttachment,
    NodeConfig,
    Subnet,
    TaskConfig,
)
from swarmd.dataplane.records import EndpointRecord, NetworkRecords, PeerRecord

_VXLAN_OVERHEAD_BYTES = 50
_ESP_OVERHEAD_BYTES = 26


class LocalTask(Struct, frozen=True):
    """A task of this node in one network."""

    task: TaskConfig
    attachment: Attachment
    subnet: Subnet


class RemotePeer(Struct, frozen=True):
    """An address on another host."""

    record: PeerRecord
    subnet: Subnet


class Overlay(Struct, frozen=True):
    """One network as this node sees it. No address is both in `local` and in `remote`."""

    network: Network
    balancer: IPv4Address
    local: dict[IPv4Address, LocalTask]
    remote: dict[IPv4Address, RemotePeer]
    endpoints: tuple[EndpointRecord, ...]  # disabled ones too
    virtual_ips: tuple[IPv4Address, ...] = ()  # from the managers: also of services without tasks
    lost: tuple[IPv4Address, ...] = ()  # unused addresses whose node has been given up

    def backends(self) -> Iterable[EndpointRecord]:
        """Return the containers that may get new connections, and whose host is known."""
        newest = {record.ip: record for record in self.endpoints if not record.disabled}
        return (e for ip, e in newest.items() if ip in self.remote or ip in self.local)


def container_mtu(network: Network) -> int:
    """Return the MTU of a container's interface, as Docker Engine's overlay driver computes it."""
    mtu = network.underlay_mtu - _VXLAN_OVERHEAD_BYTES
    return (mtu - _ESP_OVERHEAD_BYTES) // 4 * 4 if network.encrypted else mtu


def active_attachments(node: NodeConfig, tasks: Iterable[TaskConfig]) -> list[NodeAttachment]:
    """Return the node's attachments that need devices: ingress, and those that a task uses."""
    used = {attachment.network.id for task in tasks for attachment in task.attachments}
    return [own for own in node.attachments if own.network.ingress or own.network.id in used]


def overlays(
    node: NodeConfig, tasks: Collection[TaskConfig], records: Mapping[str, NetworkRecords]
) -> list[Overlay]:
    """Return the active networks. Of two tasks or records with one address the later counts."""
    local: dict[str, dict[IPv4Address, LocalTask]] = {}
    for task in tasks:
        for attachment in task.attachments:
            endpoint = LocalTask(task, attachment, attachment.subnet)
            local.setdefault(attachment.network.id, {})[attachment.address] = endpoint
    return [
        _overlay(
            node, own, local.get(own.network.id, {}), records.get(own.network.id, NetworkRecords())
        )
        for own in active_attachments(node, tasks)
    ]


def _overlay(
    node: NodeConfig,
    own: NodeAttachment,
    local: dict[IPv4Address, LocalTask],
    records: NetworkRecords,
) -> Overlay:
    remote = {}
    for peer in records.peers:
        if peer.host.version != 4 or peer.host == node.data_path_address or peer.ip in local:
            continue
        subnet = own.network.subnet_of(peer.ip)
        if subnet is not None and peer.ip not in (own.address, subnet.gateway):
            remote[peer.ip] = RemotePeer(peer, subnet)
    named = (
        service.virtual_ip for service in node.services if service.network_id == own.network.id
    )
    virtual_ips = tuple(address for address in named if address and address not in remote)
    return Overlay(own.network, own.address, local, remote, records.endpoints, virtual_ips)
