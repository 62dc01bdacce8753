"""Compares other nodes' gossip records with what the managers have allocated. No I/O.

Whoever has the gossip key can write any record, under any member's name. The managers decide which
hosts are in a network, and which services it has, with their names, virtual IPs and ports. Gossip
only adds the addresses of the tasks, and the names of plain containers.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from ipaddress import IPv4Address

from msgspec import Struct
from msgspec.structs import replace

from swarmd.cluster.model.networks import is_inside_name
from swarmd.dataplane.protocol import (
    AllocatedNetwork,
    AttachedNode,
    NamedService,
    Network,
    NodeConfig,
)
from swarmd.dataplane.records import EndpointRecord, NetworkRecords, PeerRecord

_SHORT_ID = re.compile(r"[0-9a-f]{12}")
_TASK_SUFFIX = re.compile(r"\.([0-9]+|[0-9a-z]{25})\.[0-9a-z]{25}")

_Claims = Mapping[AttachedNode, Sequence[PeerRecord]]


class Allocation(Struct, frozen=True):
    """All that the managers say about one network."""

    network: Network
    allocated: AllocatedNetwork
    services: tuple[NamedService, ...]
    former_services: tuple[NamedService, ...]


class Verdict(Struct, frozen=True):
    """The accepted records, and the names of rejected standalone containers and members."""

    records: NetworkRecords
    ignored_names: tuple[str, ...] = ()
    ignored_members: frozenset[str] = frozenset()


def allocations(node: NodeConfig) -> dict[str, Allocation]:
    """Return by id those of the node's networks that the managers have described."""
    networks = {own.network.id: own.network for own in node.attachments}
    return {
        allocated.id: Allocation(
            networks[allocated.id],
            allocated,
            tuple(named for named in node.services if named.network_id == allocated.id),
            tuple(named for named in node.former_services if named.network_id == allocated.id),
        )
        for allocated in node.networks or ()
        if allocated.id in networks
    }


def verify(
    records: NetworkRecords, allocation: Allocation, own_name: str, members: Mapping[str, str]
) -> Verdict:
    """Return the part of a network's records that fits its allocation.

    Records under the gossip name `own_name` are this node's. `members` has the address of each
    member of the gossip by its name.
    """
    claims = _node_records(records.peers, allocation.allocated, members)
    foreign = _foreign_members(records.peers, claims, members) - {own_name}
    of_nodes = [peer for peer in records.peers if peer.owner not in foreign]
    peers = tuple(_peers(of_nodes, allocation, own_name, claims))
    located = {(peer.owner, peer.ip) for peer in peers}
    versions: dict[str, list[NamedService]] = {}
    for service in (*allocation.services, *allocation.former_services):
        versions.setdefault(service.service_id, []).append(service)
    taken = {_canonical(name) for service in allocation.services for name in service.names}
    endpoints: list[EndpointRecord | None] = []
    ignored: set[str] = set()
    for record in records.endpoints:
        if record.owner == own_name:
            endpoints.append(record)
        elif (record.owner, record.ip) not in located:
            continue
        elif record.service_id:
            endpoints.append(_task(record, versions.get(record.service_id, ()), taken))
        elif allocation.allocated.attachable:
            names = (record.name, *record.task_aliases)
            free = [name for name in names if _is_free(name, taken, allocation.network.domains)]
            ignored.update(set(names).difference(free))
            if free:
                endpoints.append(
                    EndpointRecord(
                        name=free[0],
                        ip=record.ip,
                        task_aliases=tuple(free[1:]),
                        disabled=record.disabled,
                        owner=record.owner,
                        key=record.key,
                    )
                )
    accepted = NetworkRecords(peers, tuple(filter(None, endpoints)))
    return Verdict(accepted, tuple(sorted(ignored)), foreign)


def _foreign_members(
    peers: Sequence[PeerRecord], claims: _Claims, members: Mapping[str, str]
) -> frozenset[str]:
    """Return the names of the members that own some of `peers`, but are no nodes of the network.

    A member is a node if it has the address that the managers know. A node that advertises another
    address is recognized by its record in `claims`. After a restart, the owners of saved records
    are checked when they are members again.
    """
    if not claims:
        return frozenset()
    hosts = {str(node.host) for node in claims}
    owners = {peer.owner for peer in peers} & members.keys()
    for node, claimed in claims.items():
        if all(members.get(peer.owner) != str(node.host) for peer in claimed):
            owners -= {peer.owner for peer in claimed}
    return frozenset(name for name in owners if members[name] not in hosts)


def _peers(
    peers: Sequence[PeerRecord], allocation: Allocation, own_name: str, claims: _Claims
) -> Iterator[PeerRecord]:
    """Yield the records that lead to a node of the network, and claim no other's address."""
    hosts_by_address = {
        node.address: {peer.host for peer in claimed} | ({node.host} if node.host else set())
        for node, claimed in claims.items()
    }
    hosts = {host for found in hosts_by_address.values() for host in found}
    virtual_ips = {service.virtual_ip for service in allocation.services}
    for peer in peers:
        if peer.owner == own_name or (
            allocation.network.subnet_of(peer.ip) is not None
            and peer.ip not in virtual_ips
            and (not hosts_by_address or peer.host in hosts_by_address.get(peer.ip, hosts))
        ):
            yield peer


def _node_records(
    peers: Sequence[PeerRecord], allocated: AllocatedNetwork, members: Mapping[str, str]
) -> _Claims:
    """Return the records for each node's own address in the network, with its VXLAN endpoint.

    The managers know only where a node's session comes from. With a separate data path address, or
    behind NAT, the endpoint is that of the record for the node's own address. If there are several,
    those that agree with the managers count.
    """
    claims: dict[IPv4Address, list[PeerRecord]] = {node.address: [] for node in allocated.nodes}
    for peer in peers:
        if peer.ip in claims:
            claims[peer.ip].append(peer)
    best = {}
    for node in allocated.nodes:
        claimed, seen_at = claims[node.address], str(node.host)
        best[node] = (
            [peer for peer in claimed if peer.host == node.host]
            or [peer for peer in claimed if members.get(peer.owner) == seen_at]
            or claimed
        )
    return best


def _task(
    record: EndpointRecord, versions: Sequence[NamedService], taken: Collection[str]
) -> EndpointRecord | None:
    """Return a task's record with only the names and ports of its service; None if it has none."""
    versions = [
        service
        for service in versions
        if service.virtual_ip == record.virtual_ip and record.service_name in service.names[:1]
    ]
    suffix = record.name.removeprefix(record.service_name)
    if not versions or suffix == record.name or not _TASK_SUFFIX.fullmatch(suffix):
        return None
    names = {name for service in versions for name in service.names}
    ports = {port for service in versions for port in service.ports} if record.ports else ()
    return replace(
        record,
        ports=tuple(port for port in record.ports if port in ports),
        aliases=tuple(name for name in record.aliases if name in names),
        task_aliases=tuple(
            name
            for name in record.task_aliases
            if name in names
            or _SHORT_ID.fullmatch(name)
            or any(_is_hostname(name, service.hostname, taken) for service in versions)
        ),
    )


def _is_hostname(name: str, template: str, taken: Collection[str]) -> bool:
    """Whether `name` can be the host name of a task whose spec has `template`.

    A node expands the template, also with its own host name. So a domain counts only if the spec
    spells it out.
    """
    if "}}" not in template:
        return name == template
    start, end = template.partition("{{")[0], template.rpartition("}}")[2]
    return name.startswith(start) and name.endswith(end) and ("." in end or _is_free(name, taken))


def _is_free(name: str, taken: Collection[str], domains: Collection[str] = ()) -> bool:
    """Whether `name` shadows neither an external name nor a service's name in `taken`."""
    name = _canonical(name)
    is_taken = name in taken or name.removeprefix("tasks.") in taken
    return not is_taken and is_inside_name(name, domains)


def _canonical(name: str) -> str:
    return name.lower().removesuffix(".")
