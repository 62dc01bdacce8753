"""What the kernel holds or should hold, as values that can be compared. No I/O.

The strings in them are formatted from parsed addresses and numbers, never from a user's or a peer's
text. `add` and `delete` return lines for `ip -batch`, or for the program that a class names.
"""

from __future__ import annotations

from msgspec import Struct, field

# Stands for the router's namespace in a device's definition.
ROUTER_NAMESPACE = "@router"


class Device(Struct, frozen=True):
    """A network device. One whose `definition` differs from the wanted one is created again."""

    name: str
    # The arguments of `ip link add NAME`, which runs in the host's namespace: a VXLAN device keeps
    # its socket there. Kept in the device's alias. "peer" for the router's end of a veth pair.
    definition: str
    mtu: int
    up: bool = True
    peer: str = ""  # for the host's end of a veth pair: the name of the router's end


VETH_PEER = "peer"


class DeviceAddress(Struct, frozen=True):
    """An address with its prefix length."""

    device: str
    cidr: str

    def add(self) -> str:
        return f"address replace {self.cidr} dev {self.device}"

    def delete(self) -> str:
        return f"address delete {self.cidr} dev {self.device}"


class Neighbour(Struct, frozen=True):
    """A permanent ARP entry. A VXLAN device answers ARP requests from these."""

    device: str
    address: str
    mac: str

    def add(self) -> str:
        return f"neighbour replace {self.address} dev {self.device} lladdr {self.mac} nud permanent"

    def delete(self) -> str:
        return f"neighbour delete {self.address} dev {self.device}"


class ForwardingEntry(Struct, frozen=True):
    """Tells a VXLAN device to which host it sends the frames for a MAC. For `bridge`."""

    device: str
    mac: str
    host: str

    def add(self) -> str:
        return f"fdb replace {self.mac} dev {self.device} dst {self.host} self permanent"

    def delete(self) -> str:
        return f"fdb delete {self.mac} dev {self.device} self"


class Hairpin(Struct, frozen=True):
    """A filter for `tc`: the device receives the outgoing frames that match a BPF program."""

    device: str
    vni: int  # the filter's handle, because a listing does not name the device
    priority: int
    bytecode: str
    action: str  # "redirect", or "mirror" to send the frames as well

    def add(self) -> str:
        return (
            f"qdisc replace dev {self.device} clsact\nfilter replace {self._selector()} "
            f'protocol all handle {self.vni} bpf bytecode "{self.bytecode}" '
            f"action mirred ingress {self.action} dev {self.device}"
        )

    def delete(self) -> str:
        return f"filter delete {self._selector()}"

    def _selector(self) -> str:
        return f"dev {self.device} egress pref {self.priority}"


class StaticRoute(Struct, frozen=True):
    """A route; `destination` is "default" or has a prefix length."""

    device: str
    destination: str
    via: str = ""
    table: str = "main"

    def add(self) -> str:
        via = f" via {self.via} onlink" if self.via else ""
        where = f"{self.destination} table {self.table}"
        return f"route replace {where} dev {self.device}{via} proto static"

    def delete(self) -> str:
        return f"route delete {self.destination} table {self.table}"


class RoutingRule(Struct, frozen=True):
    """Selects a routing table for packets with a mark, or with mark 0 for all packets."""

    priority: int
    table: str
    mark: int = 0

    def add(self) -> str:
        return f"rule add {self._selector()}"

    def delete(self) -> str:
        return f"rule delete {self._selector()}"

    def _selector(self) -> str:
        mark = f" fwmark {self.mark}" if self.mark else ""
        return f"priority {self.priority}{mark} table {self.table}"


class SecurityAssociation(Struct, frozen=True):
    """An ESP state for one direction between two hosts."""

    source: str
    destination: str
    spi: int
    reqid: int

    def add(self, key: bytes = b"") -> str:
        # The cipher's salt is the SPI, and its check value has 64 bits.
        cipher = f"aead rfc4106(gcm(aes)) 0x{key.hex()}{self.spi:08x} 64"
        return f"xfrm state add {self._id()} reqid {self.reqid} mode transport {cipher}"

    def delete(self) -> str:
        return f"xfrm state delete {self._id()}"

    def _id(self) -> str:
        return f"src {self.source} dst {self.destination} proto esp spi {self.spi:#x}"


class SecurityPolicy(Struct, frozen=True):
    """Encrypts outgoing UDP packets between two ports with `state`, or without one blocks them."""

    destination: str  # with a prefix length
    source_port: int
    destination_port: int
    priority: int
    state: SecurityAssociation | None = None

    def add(self) -> str:
        action = "action block"
        if state := self.state:
            action = (
                f"tmpl src {state.source} dst {state.destination} proto esp spi {state.spi:#x} "
                f"reqid {state.reqid} mode transport"
            )
        return f"xfrm policy update {self._selector()} priority {self.priority} {action}"

    def delete(self) -> str:
        return f"xfrm policy delete {self._selector()}"

    def _selector(self) -> str:
        ports = f"sport {self.source_port} dport {self.destination_port}"
        return f"src 0.0.0.0/0 dst {self.destination} proto udp {ports} dir out"


KernelEntry = (
    DeviceAddress
    | Neighbour
    | ForwardingEntry
    | Hairpin
    | StaticRoute
    | RoutingRule
    | SecurityAssociation
    | SecurityPolicy
)


class NftSet(Struct, frozen=True):
    """A named set or map of nftables."""

    type: str  # "KEY" for a set, "KEY : VALUE" for a map
    elements: dict[str, str]  # in a set the values are empty
    options: str = ""  # such as "flags dynamic;" for a set that rules fill


class NftChain(Struct, frozen=True):
    """A chain of nftables; with a `hook` it is a base chain."""

    rules: tuple[str, ...]
    hook: str = ""  # such as "type filter hook input priority 0; policy drop"


class NftTable(Struct, frozen=True):
    """A table of nftables. One without chains should not exist."""

    name: str  # with its family: "ip swarmd"
    chains: dict[str, NftChain] = {}
    sets: dict[str, NftSet] = {}


class NamespaceState(Struct):
    """Our part of one network namespace."""

    devices: dict[str, Device] = {}
    entries: set[KernelEntry] = set()
    tables: dict[str, NftTable] = {}  # by name
    sysctls: dict[str, str] = {}  # by path below /proc/sys/net


class Translation(Struct, frozen=True):
    """UDP flows to `destination` (and `port`, unless it is 0) may be sent on to `backend`."""

    destination: str
    port: int
    backend: str


class TcpEnd(Struct, frozen=True):
    """A TCP connection as one of its ends sees it."""

    address: str
    port: int
    peer_address: str
    peer_port: int


class Connection(Struct, frozen=True):
    """A TCP connection to a virtual IP or a published port, which the router has translated."""

    client: TcpEnd
    server: TcpEnd
    established: bool
    mark: int  # `entry_mark` of the swarmd node at which it has entered the mesh, or 0


class KernelState(Struct):
    """All that a node wants of the kernel."""

    host: NamespaceState = field(default_factory=NamespaceState)
    router: NamespaceState = field(default_factory=NamespaceState)
    lower_devices: list[str] = []  # those of the host that carry containers: see `parents`
    keys: dict[SecurityAssociation, bytes] = {}
    # UDP has no end of a connection, so flows that match none of these must be deleted.
    translations: set[Translation] = set()
    # Where in the router the host sends each address ("0.0.0.0" for all) and UDP port.
    udp_ports: dict[tuple[str, int], tuple[str, int]] = {}
