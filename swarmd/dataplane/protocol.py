"""What swarmd and the network service tell each other, as JSON over a unix socket.

    PUT    /node       NodeConfig
    PUT    /tasks/ID   TaskConfig -> TaskResult, once the kernel holds it
    DELETE /tasks/ID
    GET    /tasks      -> {ID: TaskConfig}, with the host ports that were chosen
    GET    /status     -> DataplaneStatus
    POST   /check      CheckRequest -> [Finding]
    GET    /metrics    -> Prometheus text
    POST   /leave      removes all that the service made, and ends it

Every call states what is wanted and may be repeated. An error is an `ErrorBody`, with status 400 if
the request can never succeed (the task is rejected with that text) or 503 if it may succeed later.
Decoding validates every value, so nothing that reaches a command is free text.
"""

from __future__ import annotations

import enum
import re
from functools import cached_property
from ipaddress import IPv4Address, IPv4Network, ip_address
from pathlib import Path
from typing import Annotated, Any, Literal, TypeVar

import msgspec
from msgspec import Meta, Struct

from swarmd import COMMIT, VERSION
from swarmd.base.errors import InvalidArgument

T = TypeVar("T")

# `DataplaneStatus.version`. swarmd replaces a service that has another.
SERVICE_VERSION = f"{VERSION}+{COMMIT}"
DEFAULT_VXLAN_PORT = 4789
DEFAULT_GOSSIP_PORT = 7946
DEFAULT_MANAGER_PORT = 2377
# Where a container with `dns_redirected` passes queries on to the servers of its resolv.conf.
RETURN_PORTS = (15353, 15354, 15355)
# Within `service_directory`. The service cannot unmount it: whoever started the service does.
ROUTER_MOUNT = Path("state/router.ns")
SAVED_NODE = Path("state/node.json")  # within `service_directory`; a restart resumes from it
_LOOPBACK = re.compile(r"127(\.(25[0-5]|2[0-4][0-9]|1[0-9][0-9]|[1-9]?[0-9])){3}")

Id = Annotated[str, Meta(pattern=r"\A[A-Za-z0-9][A-Za-z0-9_.-]{0,127}\Z")]
Mac = Annotated[str, Meta(pattern=r"\A[0-9a-f]{2}(:[0-9a-f]{2}){5}\Z")]
PortNumber = Annotated[int, Meta(ge=1, le=65535)]
Transport = Literal["tcp", "udp", "sctp"]
TRANSPORTS: tuple[Transport, ...] = ("tcp", "udp", "sctp")  # by their numbers in messages


def service_directory(run_dir: Path) -> Path:
    """Return the directory of the network service within swarmd's run directory."""
    return run_dir / "net"


def socket_path(run_dir: Path) -> Path:
    """Return the path of the control socket."""
    return service_directory(run_dir) / "control.sock"


def mac_of(address: IPv4Address) -> str:
    """Return the MAC of an overlay address, as in Docker Engine: 02:42 and its four bytes."""
    return "02:42:" + address.packed.hex(":")


class Subnet(Struct, frozen=True):
    """An IPv4 subnet of an overlay network. Each has a VXLAN id of its own."""

    cidr: IPv4Network
    gateway: IPv4Address
    vni: Annotated[int, Meta(ge=1, lt=1 << 24)]
    # The manager took it from the address pool. Only a subnet that a user chose is rejected for
    # overlapping one of the host's, since many clouds use the same 10.0.x.0 as the default pool.
    automatic: bool = False

    def __post_init__(self) -> None:
        if self.gateway not in self.cidr:
            raise ValueError(f"the gateway {self.gateway} is outside the subnet {self.cidr}")


class Network(Struct, frozen=True):
    """An overlay network, with the driver options that matter here."""

    id: Id
    name: str
    subnets: Annotated[tuple[Subnet, ...], Meta(min_length=1)]
    ingress: bool = False
    internal: bool = False
    encrypted: bool = False
    dsr: bool = False
    # The option com.docker.network.driver.mtu: the MTU between the hosts, not that of a container.
    underlay_mtu: int = 1500
    domains: tuple[str, ...] = ()  # in which standalone containers may have names; in lower case

    def subnet_of(self, address: IPv4Address) -> Subnet | None:
        """Return the subnet that holds `address`."""
        return next((subnet for subnet in self.subnets if address in subnet.cidr), None)


class NodeAttachment(Struct, frozen=True):
    """The node's own address in a network (its load balancer address), from `Node.attachments`."""

    network: Network
    address: IPv4Address

    def __post_init__(self) -> None:
        _require_inside(self.network, self.address)


class NetworkKey(Struct, frozen=True):
    """One of the cluster's network bootstrap keys."""

    lamport_time: int
    key: bytes

    def __repr__(self) -> str:
        return f"NetworkKey(lamport_time={self.lamport_time})"


class IngressPort(Struct, frozen=True, order=True, array_like=True):
    """A port of the routing mesh."""

    protocol: Transport
    target: int
    published: int
    host_address: str = ""  # the one address on which nodes open it; "" for all


class NamedService(Struct, frozen=True):
    """A service in one network as the managers know it, whether or not it has tasks."""

    network_id: str
    names: tuple[str, ...]  # its name and its aliases
    virtual_ip: IPv4Address | None = None  # None for dnsrr
    service_id: str = ""
    hostname: str = ""  # of its containers; may be a template
    ports: tuple[IngressPort, ...] = ()


class AttachedNode(Struct, frozen=True):
    """A node in one network as the managers know it."""

    address: IPv4Address  # its own in the network
    host: IPv4Address | None = None  # from which its session comes
    down: bool = False  # the managers have given up its tasks


class AllocatedNetwork(Struct, frozen=True):
    """Who may be in a network, according to the managers."""

    id: str
    attachable: bool = False
    nodes: tuple[AttachedNode, ...] = ()  # empty if they are too many to list


class NodeConfig(Struct, frozen=True):
    """This node as a member of the swarm."""

    node_id: Id
    advertise_address: IPv4Address  # for gossip
    data_path_address: IPv4Address  # for VXLAN; the advertise address unless the user set another
    listen_address: IPv4Address = IPv4Address(0)
    vxlan_port: PortNumber = DEFAULT_VXLAN_PORT
    gossip_port: PortNumber = DEFAULT_GOSSIP_PORT
    manager_port: PortNumber = DEFAULT_MANAGER_PORT  # where this node listens, if it is a manager
    gossip_keys: tuple[NetworkKey, ...] = ()  # subsystem networking:gossip, in any order
    ipsec_keys: tuple[NetworkKey, ...] = ()  # subsystem networking:ipsec, in any order
    managers: tuple[IPv4Address, ...] = ()  # through which gossip is joined
    # Further nodes to contact. A Docker Engine that found no manager's port waits for a minute.
    peers: tuple[IPv4Address, ...] = ()
    # The service keeps an attachment that is dropped here for as long as a task still uses it.
    attachments: tuple[NodeAttachment, ...] = ()
    # In the networks of `attachments`. Empty while the node's manager is a Docker Engine.
    services: tuple[NamedService, ...] = ()
    # As they were before an update or their removal, while tasks of that time may run.
    former_services: tuple[NamedService, ...] = ()
    # Gossip records of a network that is not listed are accepted unchecked. None means that the
    # managers have not responded yet. The service then keeps its previous values of this field and
    # of the two fields before it.
    networks: tuple[AllocatedNetwork, ...] | None = ()


class Attachment(Struct, frozen=True, dict=True):
    """A task's address in an overlay network, the ingress network included.

    Its properties are cached, because each pass reads them several times for every task.
    """

    network: Network
    address: IPv4Address
    aliases: tuple[str, ...] = ()  # further names of the service in this network
    virtual_ip: IPv4Address | None = None  # None for dnsrr and for containers without a service
    mac: Mac | None = None  # only if the user chose one
    # Names are looked up in the networks with the lowest rank first: 0 for those of the task's own
    # stack, 1 for those of no stack, 2 for those of another. So no other stack can hide a name.
    rank: int = 0

    def __post_init__(self) -> None:
        _require_inside(self.network, self.address)

    @cached_property
    def subnet(self) -> Subnet:
        """Return the subnet that holds the address."""
        subnet = self.network.subnet_of(self.address)
        assert subnet is not None
        return subnet

    @cached_property
    def address_text(self) -> str:
        """Return the address in dotted notation."""
        return str(self.address)

    @cached_property
    def effective_mac(self) -> str:
        """Return the MAC that the container has, and that its peer record names."""
        return self.mac or mac_of(self.address)


class Port(Struct, frozen=True):
    """A published port. In host mode, `published` 0 asks the service to choose a free one."""

    protocol: Transport
    target: PortNumber
    published: Annotated[int, Meta(ge=0, le=65535)]
    mode: Literal["ingress", "host"] = "ingress"
    name: str = ""
    # As in `docker run -p ADDRESS:...`. "0.0.0.0" and "::" stand for all addresses of one family,
    # and None for all of both.
    host_address: str | None = None
    # The first and last number to choose from, as in `docker run -p 8000-8010:80`; None for any.
    published_range: tuple[PortNumber, PortNumber] | None = None

    def __post_init__(self) -> None:
        if self.host_address is not None:
            ip_address(self.host_address)


class TaskState(enum.Enum):
    """How far a task takes part in its networks."""

    PREPARED = "prepared"  # reachable at its addresses and its host ports; no names yet
    SERVING = "serving"  # has its names, and gets connections of its service
    DRAINING = "draining"  # open connections go on; no names and no new connections


class TaskConfig(Struct, frozen=True):
    """A task with at least one overlay network, or a container attached by `docker run`."""

    id: Id
    state: TaskState
    container_name: str
    attachments: Annotated[tuple[Attachment, ...], Meta(min_length=1)]
    service_id: str = ""
    service_name: str = ""
    task_aliases: tuple[str, ...] = ()  # further names of this container, such as its short id
    ports: tuple[Port, ...] = ()
    dns_servers: tuple[str, ...] = ()  # addresses from `--dns`; empty for the engine's
    engine_dns_servers: tuple[str, ...] = ()  # the engine's option `dns`; empty for the host's
    # The container was not told to ask the resolver. Rules in its namespace lead its queries there,
    # and the resolver sends those for other names back to it, at `RETURN_PORTS`.
    dns_redirected: bool = False
    other_egress: bool = False  # it is also in a network of the engine that is not internal
    # Whether the task sees the client's address through the mesh. Must be False for a container
    # whose default route may lead elsewhere than to us, such as one that also has a bridge network.
    client_address: bool = True
    # Whether such a container sees the address of TCP and UDP clients nevertheless. Rules in its
    # namespace then send the replies back through the router.
    routes_replies: bool = False
    links: tuple[tuple[str, str], ...] = ()  # (alias, name) from `--link`, in lower case

    @property
    def own_dns_servers(self) -> dict[str, int]:
        """Return the `dns_servers` that run in the container itself, each with its return port."""
        servers = zip(self.dns_servers, RETURN_PORTS, strict=False)
        # 127.0.0.11 is the engine's resolver, which would ask ours again.
        return {ip: port for ip, port in servers if _LOOPBACK.fullmatch(ip) and ip != "127.0.0.11"}

    @property
    def connected(self) -> tuple[Attachment, ...]:
        """Return the attachments for which the container has an interface.

        The router answers for a task's ingress address, so the container gets an interface in the
        ingress network only if it has no other overlay network.
        """
        return tuple(a for a in self.attachments if not a.network.ingress) or self.attachments

    @property
    def has_egress(self) -> bool:
        """False if the container is in internal networks only. A published port changes nothing."""
        return any(not attachment.network.internal for attachment in self.connected)


class ContainerInterface(Struct, frozen=True):
    """What the engine needs to connect a container: a local macvlan network and an address."""

    network_id: str
    parent: str  # the macvlan network's parent device; see `plan/parents.py`
    macvlan_mode: Literal["vepa", "private"]
    subnet: IPv4Network
    gateway: IPv4Address  # also the container's resolver
    mtu: int  # inherited from the parent
    address: IPv4Address
    mac: str


class TaskResult(Struct, frozen=True):
    """The response to `PUT /tasks/ID`."""

    interfaces: tuple[
        ContainerInterface, ...
    ]  # one for each of `TaskConfig.connected`, in that order
    host_ports: tuple[Port, ...] = ()  # the host-mode ports, each with its published number
    node_address: IPv4Address | None = None  # the router's, in the network of the first interface


class MemberStatus(Struct, frozen=True):
    """A member of the gossip cluster."""

    name: str
    address: str


class BackendStatus(Struct, frozen=True):
    """A task of a service, as `network inspect --verbose` lists it."""

    name: str
    endpoint_id: str
    address: str
    host_address: str


class ServiceStatus(Struct, frozen=True):
    """A service in one network, as `network inspect --verbose` lists it."""

    virtual_ip: str = ""
    ports: tuple[Port, ...] = ()
    tasks: tuple[BackendStatus, ...] = ()


class NetworkStatus(Struct, frozen=True):
    """A network that this node takes part in."""

    peers: tuple[MemberStatus, ...] = ()
    services: dict[str, ServiceStatus] = {}  # by name


class DataplaneStatus(Struct, frozen=True):
    """The response to `GET /status`."""

    version: str
    pid: int
    # Drawn anew when the service starts without saved state: swarmd must then send all again.
    instance: str = ""
    node_id: str = ""  # empty until the first `PUT /node`
    problems: tuple[str, ...] = ()  # sentences for the user: what is missing or fails, what to do
    members: tuple[MemberStatus, ...] = ()
    networks: dict[str, NetworkStatus] = {}  # by id
    # The devices that can carry a running container. None from version 0.2.0, which does not tell.
    parents: frozenset[str] | None = None
    warnings: tuple[str, ...] = ()  # sentences for the user about what is ignored on purpose


class ExpectedService(Struct, frozen=True):
    """A service that should have a running task in a network."""

    network_id: str
    name: str
    tasks: dict[str, str]  # of those that run: the host's address by the task's address


class CheckRequest(Struct, frozen=True):
    """What `POST /check` is to test. Only a manager can give more than `network`."""

    network: str = ""  # a name or the start of an id; empty for all networks
    network_name: str = ""  # if it is known that the network exists
    hostnames: dict[str, str] = {}  # of the nodes that are ready, by address
    expected_members: tuple[str, ...] = ()  # the addresses of those that should gossip
    services: tuple[ExpectedService, ...] = ()
    # The address of a node. If set, only the ports are tested, as after a join: gossip with that
    # node, and the tunnel of the ingress network.
    peer: str = ""


class Finding(Struct, frozen=True):
    """One result of `swarmctl network check`, in words."""

    level: Literal["ok", "warning", "fault"]
    text: str
    network: str = ""  # the network's name; empty if it concerns the node


class ErrorBody(Struct, frozen=True):
    """The body of a response with status 400 or 503."""

    message: str


def encode(value: object) -> bytes:
    """Return `value` as JSON, with addresses as strings."""
    return msgspec.json.encode(value, enc_hook=_encode_address)


def decode(data: bytes, kind: type[T]) -> T:
    """Parse and validate JSON. Raises `InvalidArgument`, naming the field that is wrong."""
    try:
        return msgspec.json.decode(data, type=kind, dec_hook=_decode_address)
    except msgspec.DecodeError as error:
        raise InvalidArgument(f"invalid network configuration: {error}") from error


def _require_inside(network: Network, address: IPv4Address) -> None:
    if network.subnet_of(address) is None:
        raise ValueError(f"{address} is in no subnet of the network {network.name}")


def _encode_address(value: object) -> str:
    if isinstance(value, IPv4Address | IPv4Network):
        return str(value)
    raise TypeError(f"cannot encode {type(value).__name__}")


def _decode_address(kind: type, value: Any) -> Any:
    if kind in (IPv4Address, IPv4Network) and isinstance(value, str):
        return kind(value)
    raise TypeError(f"expected {kind.__name__} as a string")
