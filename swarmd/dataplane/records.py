"""The records that nodes gossip about an overlay network, as checked values. No I/O.

Every member of the swarm can write any record. Nothing else in this package sees their bytes, and
what is in these values is safe to put into a command or a DNS response. The formats are those of
libnetwork's `overlay_peer_table` and `endpoint_table`.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterable
from ipaddress import IPv4Address, IPv6Address, ip_address
from itertools import accumulate

from google.protobuf.message import DecodeError
from msgspec import Struct

from swarmd.api import networkdb
from swarmd.dataplane.protocol import (
    TRANSPORTS,
    Attachment,
    IngressPort,
    Network,
    NodeConfig,
    TaskConfig,
    TaskState,
    mac_of,
)

PEER_TABLE = "overlay_peer_table"
ENDPOINT_TABLE = "endpoint_table"
# For each of a record's two lists of aliases. Nodes drop a record of 60 KiB, with all its names.
ALIASES_MAX_BYTES = 16 << 10

_NO_ADDRESS = "<nil>"
_MAC = re.compile(r"[0-9a-f][02468ace](:[0-9a-f]{2}){5}")  # unicast
_NAME = re.compile(r"[!-~]{1,253}")
_ID = re.compile(r"[A-Za-z0-9_.-]{0,128}")


class PeerRecord(Struct, frozen=True):
    """The address `ip` is at `mac` (lower case), behind the VXLAN endpoint `host`.

    `owner` is the gossip name of the node that wrote the record, and `key` is the same as that of
    the container's `EndpointRecord`. A node's balancer address has no such counterpart.
    """

    ip: IPv4Address
    mac: str
    host: IPv4Address | IPv6Address
    is_swarmd: bool = False
    keeps_client_address: bool = False
    """The routing mesh may send to this address without hiding the client's."""
    owner: str = ""
    key: str = ""


class EndpointRecord(Struct, frozen=True):
    """One container in one network. The service's fields are empty for a plain container.

    Names are printable ASCII without spaces, so they may hold quotes; `service_id` has only
    letters, digits and `_.-`. A `disabled` task gets no new connections and has no names.
    """

    name: str
    ip: IPv4Address
    service_name: str = ""
    service_id: str = ""
    virtual_ip: IPv4Address | None = None
    ports: tuple[IngressPort, ...] = ()
    aliases: tuple[str, ...] = ()
    task_aliases: tuple[str, ...] = ()
    disabled: bool = False
    owner: str = ""
    key: str = ""


class NetworkRecords(Struct, frozen=True):
    """All records of one network, this node's included, oldest first.

    Two records may name one address for a while; the later one counts. Addresses are not yet
    compared with the network's subnets.
    """

    peers: tuple[PeerRecord, ...] = ()
    endpoints: tuple[EndpointRecord, ...] = ()


def own_records(
    node: NodeConfig, tasks: Iterable[TaskConfig], owner: str = ""
) -> dict[str, NetworkRecords]:
    """Return what this node publishes under the gossip name `owner`, by network id.

    A task has its peer record from the start, so that other nodes know its MAC before it sends.
    """
    peers: dict[str, list[PeerRecord]] = {}
    endpoints: dict[str, list[EndpointRecord]] = {}

    def add_peer(network: Network, holder: str, ip: IPv4Address, mac: str, keeps: bool) -> str:
        # With the owner in the key, no record of an earlier name of this node can hide a new one.
        host = node.data_path_address
        # Another MAC makes another record, since Docker Engines do not follow a changed one.
        text = f"{owner} {holder} {network.id} {ip} {host}" + ("" if mac == mac_of(ip) else mac)
        key = hashlib.sha256(text.encode()).hexdigest()
        peers.setdefault(network.id, []).append(PeerRecord(ip, mac, host, True, keeps, owner, key))
        return key

    for own in node.attachments:
        add_peer(own.network, node.node_id, own.address, mac_of(own.address), True)
    for task in tasks:
        for attachment in task.attachments:
            key = add_peer(
                attachment.network,
                task.id,
                attachment.address,
                attachment.effective_mac,
                task.client_address,
            )
            if task.state is not TaskState.PREPARED:
                record = _own_endpoint(task, attachment, owner, key)
                endpoints.setdefault(attachment.network.id, []).append(record)
    return {
        network: NetworkRecords(tuple(found), tuple(endpoints.get(network, ())))
        for network, found in peers.items()
    }


def _own_endpoint(task: TaskConfig, attachment: Attachment, owner: str, key: str) -> EndpointRecord:
    ports = task.ports if attachment.network.ingress else ()
    aliases, task_aliases = attachment.aliases, task.task_aliases
    if not task.service_id:  # `docker run --network-alias` names the container
        aliases, task_aliases = (), (*aliases, *task_aliases)
    return EndpointRecord(
        name=task.container_name,
        ip=attachment.address,
        service_name=task.service_name,
        service_id=task.service_id,
        virtual_ip=attachment.virtual_ip,
        ports=tuple(
            IngressPort(port.protocol, port.target, port.published, port.host_address or "")
            for port in ports
            if port.mode == "ingress" and port.published
        ),
        aliases=_names(aliases),
        task_aliases=_names(task_aliases),
        disabled=task.state is TaskState.DRAINING,
        owner=owner,
        key=key,
    )


def encode_peer(record: PeerRecord, network: Network) -> bytes:
    """Return the value of a record in `PEER_TABLE`. Its address must be in the network."""
    subnet = network.subnet_of(record.ip)
    assert subnet is not None
    return networkdb.PeerRecord(
        endpoint_ip=f"{record.ip}/{subnet.cidr.prefixlen}",
        endpoint_mac=record.mac,
        tunnel_endpoint_ip=str(record.host),
        is_swarmd=record.is_swarmd,
        keeps_client_address=record.keeps_client_address,
    ).SerializeToString()


def encode_endpoint(record: EndpointRecord) -> bytes:
    """Return the value of a record in `ENDPOINT_TABLE`."""
    return networkdb.EndpointRecord(
        name=record.name,
        service_name=record.service_name,
        service_id=record.service_id,
        virtual_ip=str(record.virtual_ip or _NO_ADDRESS),
        endpoint_ip=str(record.ip),
        ingress_ports=[_encode_port(port) for port in record.ports if not port.host_address],
        bound_ports=[_encode_port(port) for port in record.ports if port.host_address],
        aliases=record.aliases,
        task_aliases=record.task_aliases,
        service_disabled=record.disabled,
    ).SerializeToString()


def _encode_port(port: IngressPort) -> networkdb.EndpointRecord.Port:
    return networkdb.EndpointRecord.Port(
        protocol=TRANSPORTS.index(port.protocol),
        target_port=port.target,
        published_port=port.published,
        host_address=port.host_address,
    )


def parse_record(
    table: str, key: str, owner: str, value: bytes
) -> PeerRecord | EndpointRecord | None:
    """Decode and check a table entry. Returns None if it is invalid, or of another table."""
    try:
        if table == PEER_TABLE:
            return _peer(networkdb.PeerRecord.FromString(value), key, owner)
        if table == ENDPOINT_TABLE:
            return _endpoint(networkdb.EndpointRecord.FromString(value), key, owner)
    except (DecodeError, ValueError):
        pass
    return None


def _peer(raw: networkdb.PeerRecord, key: str, owner: str) -> PeerRecord:
    mac = raw.endpoint_mac.lower()
    if not _MAC.fullmatch(mac) or mac == "00:00:00:00:00:00":
        raise ValueError("no MAC address of an interface")
    host = ip_address(raw.tunnel_endpoint_ip)
    # The zone of an IPv6 address is free text.
    if host.is_multicast or host.is_unspecified or "%" in raw.tunnel_endpoint_ip:
        raise ValueError("no address of a host")
    ip = _unicast(raw.endpoint_ip.partition("/")[0])
    return PeerRecord(ip, mac, host, raw.is_swarmd, raw.keeps_client_address, owner, key)


def _endpoint(raw: networkdb.EndpointRecord, key: str, owner: str) -> EndpointRecord:
    if not _NAME.fullmatch(raw.name) or not _ID.fullmatch(raw.service_id):
        raise ValueError("invalid name")
    if raw.service_id and not _NAME.fullmatch(raw.service_name):
        raise ValueError("invalid name of a service")
    return EndpointRecord(
        name=raw.name,
        ip=_unicast(raw.endpoint_ip),
        service_name=raw.service_name if raw.service_id else "",
        service_id=raw.service_id,
        virtual_ip=None if raw.virtual_ip in ("", _NO_ADDRESS) else _unicast(raw.virtual_ip),
        ports=tuple(
            IngressPort(
                TRANSPORTS[port.protocol],
                port.target_port,
                port.published_port,
                port.host_address and _host_address(port.host_address),
            )
            for port in (*raw.ingress_ports, *raw.bound_ports)
            if 0 <= port.protocol < len(TRANSPORTS)
            and 0 < port.target_port < 65536
            and 0 < port.published_port < 65536
        ),
        aliases=_names(raw.aliases),
        task_aliases=_names(raw.task_aliases),
        disabled=raw.service_disabled,
        owner=owner,
        key=key,
    )


def _names(names: Iterable[str]) -> tuple[str, ...]:
    """Drop invalid and excess aliases, which managers accept but which would break the record."""
    valid = [name for name in names if _NAME.fullmatch(name)]
    sizes = accumulate(len(name) + 3 for name in valid)  # with the field's tag and length
    return tuple(name for name, size in zip(valid, sizes, strict=True) if size <= ALIASES_MAX_BYTES)


def _host_address(text: str) -> str:
    if "%" in text:
        raise ValueError("the zone of an IPv6 address is free text")
    return str(ip_address(text))


def _unicast(text: str) -> IPv4Address:
    ip = IPv4Address(text)
    if ip.is_multicast or ip.is_unspecified or ip.is_loopback or int(ip) == 0xFFFFFFFF:
        raise ValueError("no address of a container")
    return ip
