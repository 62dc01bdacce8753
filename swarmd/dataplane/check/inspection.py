"""A network's records in the form of `network inspect --verbose`. No I/O."""

from __future__ import annotations

from swarmd.dataplane.protocol import (
    BackendStatus,
    MemberStatus,
    NetworkStatus,
    Port,
    ServiceStatus,
)
from swarmd.dataplane.records import EndpointRecord, NetworkRecords


def network_status(members: tuple[MemberStatus, ...], records: NetworkRecords) -> NetworkStatus:
    """Group the endpoints by service. Containers without one have the name "", as in Docker."""
    hosts = {peer.ip: str(peer.host) for peer in records.peers}
    groups: dict[str, list[EndpointRecord]] = {}
    for record in records.endpoints:
        groups.setdefault(record.service_name, []).append(record)
    services = {
        name: ServiceStatus(
            virtual_ip=str(group[-1].virtual_ip or ""),
            ports=tuple(Port(p.protocol, p.target, p.published) for p in group[-1].ports),
            tasks=tuple(
                BackendStatus(e.name, e.key, str(e.ip), hosts.get(e.ip, "")) for e in group
            ),
        )
        for name, group in groups.items()
    }
    return NetworkStatus(members, services)
