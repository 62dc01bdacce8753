"""Read, resolve and choose listen, advertise and data path addresses.

This module makes no system calls: callers pass the interfaces in. The error texts are Docker
Engine's, because the docker CLI adds a hint to some of them. Start at `resolve_init`.

See docs/reference/behaviour.md#errors-of-swarm-commands.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from ipaddress import IPv4Address, IPv6Address, ip_address

from msgspec import Struct

from swarmd.cluster.model.defaults import DEFAULT_POOL, SUBNET_BITS
from swarmd.engineapi.errors import HTTPError, bad_request
from swarmd.engineapi.interfaces import Address, Interface
from swarmd.gocompat.cidr import parse_cidr
from swarmd.gocompat.hostport import join_host_port, split_host_port
from swarmd.gocompat.strconv import quote

DEFAULT_HOST = "0.0.0.0"
DEFAULT_PORT = "2377"
DATA_PATH_PORT = 4789
# Longest prefix of a subnet. A /30 has too few addresses left besides the load balancer's own.
SUBNET_BITS_MAX = 29

BAD_LISTEN = "listen address must be an IP address or network interface (with optional port number)"
BAD_ADVERTISE = (
    "advertise address must be a non-zero IP address or network interface "
    "(with optional port number)"
)
BAD_DATA_PATH = (
    "data path address must be a non-zero IP address or network interface (without a port number)"
)
BAD_DEFAULT_ADVERTISE = (
    "default advertise address must be a non-zero IP address or network interface "
    "(without a port number)"
)
NO_ADDRESS = "could not find the system's IP address"
MUST_SAY_LISTEN = (
    "must specify a listening address because the address to advertise is not recognized as a "
    "system address, and a system's IP address to use could not be uniquely identified"
)


class HostNetwork(Struct, frozen=True):
    """The facts from which a node's addresses are chosen.

    `engine_subnets`: the subnets of the local engine's own networks. `default_advertise`: the
    address that other nodes use if a client gives none.
    """

    interfaces: Sequence[Interface]
    engine_subnets: Sequence[str] = ()
    default_advertise: str = ""


class ResolvedAddresses(Struct, frozen=True):
    """The addresses of a node.

    `listen` and `advertise` have the form "host:port". `local` is an address of this machine,
    without a port.
    """

    listen: str
    advertise: str
    local: str


def _parts(text: str) -> tuple[str, str] | None:
    """Return host and port, or None if one is missing."""
    try:
        return split_host_port(text)
    except ValueError:
        return None


def with_defaults(text: str, name: str) -> str:
    """Add the default host and port where the address has none.

    Raises `HTTPError` (400) with `name` for an empty address. Text that cannot be read is returned
    unchanged, as in Docker Engine.
    """
    if not text:
        raise bad_request(f"invalid {name} {quote(text)}: invalid empty address")
    if text.startswith("tcp://"):
        text = text[len("tcp://") :]
    if "/" in text:
        return text
    if text.startswith("[") and text.endswith("]"):
        return join_host_port(text[1:-1], DEFAULT_PORT)
    if ":" not in text:
        return f"{text}:{DEFAULT_PORT}"
    parts = _parts(text)
    if parts is None or (parts[1] and not parts[1].isdigit()):
        return text
    return join_host_port(parts[0] or DEFAULT_HOST, parts[1] or DEFAULT_PORT)


def resolve_listen(text: str, interfaces: Sequence[Interface]) -> tuple[str, str]:
    """Return the host (an IP) and port to listen on. `text` may name an interface.

    Raises `HTTPError` (400) for an address that cannot be used.
    """
    parts = _parts(text)
    if parts is None:
        raise bad_request(f"could not parse listen address {text}")
    address = _named_address(parts[0], interfaces)
    if address is None:
        raise bad_request(BAD_LISTEN)
    return str(address), parts[1]


def resolve_advertise(text: str, port: str, around: HostNetwork) -> tuple[str, str]:
    """Return the host (an IP) and port that other nodes use to reach this one.

    `text`: the requested address. If it has no port, `port` is used. If it is empty, the daemon's
    default is used, else the address of the only interface that has one.
    """
    if text:
        parts = _parts(text) or (text, port)
        return str(_require_address(parts[0], around.interfaces, BAD_ADVERTISE)), parts[1]
    if around.default_advertise:
        parts = _parts(around.default_advertise) or (around.default_advertise, port)
        return str(_require_address(parts[0], around.interfaces, BAD_DEFAULT_ADVERTISE)), parts[1]
    return str(system_address(around)), port


def resolve_data_path(text: str, interfaces: Sequence[Interface]) -> str:
    """Return the IP address for the traffic of overlay networks, or "" when not given."""
    return str(_require_address(text, interfaces, BAD_DATA_PATH)) if text else ""


def resolve_init(listen: str, advertise: str, around: HostNetwork) -> ResolvedAddresses:
    """Return all addresses of a node that creates a swarm.

    `listen` must have its default host and port already.
    """
    listen_host, listen_port = resolve_listen(listen, around.interfaces)
    host, port = resolve_advertise(advertise, listen_port, around)
    return ResolvedAddresses(
        listen=join_host_port(listen_host, listen_port),
        advertise=join_host_port(host, port),
        local=_local_address(listen_host, host, around),
    )


def _local_address(listen_host: str, advertise_host: str, around: HostNetwork) -> str:
    if not ip_address(listen_host).is_unspecified:
        return listen_host
    wanted = ip_address(advertise_host)
    if any(wanted in interface.addresses for interface in around.interfaces):
        return advertise_host
    try:
        return str(system_address(around))
    except HTTPError:
        raise bad_request(MUST_SAY_LISTEN) from None


def resolve_update(
    text: str, listen_text: str, known: ResolvedAddresses, around: HostNetwork
) -> ResolvedAddresses:
    """Return all addresses of a manager after a change of its advertised address.

    `known`: the addresses before the change. Without a port in `text`, the advertised port stays.
    Without `listen_text` the listen address stays too, except that a host or port equal to the
    advertised one changes with it. Raises `HTTPError` (400) for an address that cannot be used.
    """
    if not text:
        raise bad_request(f"invalid AdvertiseAddr {quote(text)}: invalid empty address")
    listen_host, listen_port = _parts(known.listen) or (DEFAULT_HOST, DEFAULT_PORT)
    old_host, old_port = _parts(known.advertise) or ("", listen_port)
    host, port = resolve_advertise(text, old_port, around)
    if not (port.isascii() and port.isdigit() and 0 < int(port) < 1 << 16):
        raise bad_request(BAD_ADVERTISE)
    if listen_text:
        wanted = with_defaults(listen_text, "ListenAddr")
        listen_host, listen_port = resolve_listen(wanted, around.interfaces)
    else:
        listen_host = host if listen_host == old_host else listen_host
        # Different ports mean that a port translation lies between them, which stays as it is.
        listen_port = port if listen_port == old_port else listen_port
    try:
        local = _local_address(listen_host, host, around)
    except HTTPError:
        local = known.local
    return ResolvedAddresses(
        listen=join_host_port(listen_host, listen_port),
        advertise=join_host_port(host, port),
        local=local,
    )


def check_pool(pool: Sequence[str] | None, subnet_bits: int) -> None:
    """Refuse address pools that cannot be cut into subnets of `subnet_bits` (0: the default).

    Raises `HTTPError` (500).
    """
    if pool is None:
        return
    bits = subnet_bits or SUBNET_BITS
    if bits > SUBNET_BITS_MAX:
        raise HTTPError(500, f"subnet size is out of range: {bits}")
    for text in pool:
        cidr = parse_cidr(text.strip())
        if cidr is None:
            base = text.strip()
            raise HTTPError(500, f"invalid base pool {base}: invalid CIDR address: {base}")
        if bits < cidr.network.prefixlen:
            raise HTTPError(
                500,
                f"invalid CIDR: {quote(text.strip())}. Subnet size is too small for pool: {bits}",
            )


def check_pool_hosts(pool: Sequence[str] | None, own: ResolvedAddresses, data_path: str) -> None:
    """Refuse pools that contain an address of this node.

    The default pool, 10.0.0.0/8, is accepted all the same: the allocator never chooses a subnet
    that contains a node's address. Raises `HTTPError` (400).
    """
    hosts = (own.local, split_host_port(own.advertise)[0], data_path)
    for text in pool or ():
        cidr = parse_cidr(text.strip())
        if cidr is None or str(cidr.network) == DEFAULT_POOL:
            continue
        for host in filter(None, hosts):
            if ip_address(host) in cidr.network:
                raise bad_request(
                    f"default address pool {cidr.network} contains {host}, an address of this "
                    "node; choose a pool that no host uses"
                )


def data_path_port(port: int) -> int:
    """Return the UDP port for VXLAN: `port`, or 4789 for 0. Refuses ports out of range.

    Raises `HTTPError` (500).
    """
    if port == 0:
        return DATA_PATH_PORT
    if not 1024 <= port <= 49151:
        raise HTTPError(500, f"Datapath port number is not in valid range (1024-49151) : {port}")
    return port


def _parse(text: str) -> Address | None:
    try:
        address = ip_address(text)
    except ValueError:
        return None
    if isinstance(address, IPv6Address):
        if address.scope_id is not None:
            return None
        return address.ipv4_mapped or address
    return address


def _named_address(text: str, interfaces: Sequence[Interface]) -> Address | None:
    for interface in interfaces:
        if interface.name == text:
            return _only_address(interface)
    return _parse(text)


def _require_address(text: str, interfaces: Sequence[Interface], error: str) -> Address:
    address = _named_address(text, interfaces)
    if address is None or address.is_unspecified:
        raise bad_request(error)
    return address


def _only_address(interface: Interface) -> Address:
    found: dict[int, Address] = {}
    for address in interface.addresses:
        if address.version == 6 and address.is_link_local:
            continue  # every interface with IPv6 has a link-local one; other hosts cannot dial it
        other = found.get(address.version)
        if other is not None:
            raise bad_request(
                f"interface {interface.name} has more than one IPv{address.version} address "
                f"({other} and {address})"
            )
        found[address.version] = address
    chosen = found.get(4) or found.get(6)
    if chosen is None:
        raise bad_request(f"interface {interface.name} has no usable IPv4 or IPv6 address")
    return chosen


def _is_global_unicast(address: Address) -> bool:
    if isinstance(address, IPv4Address) and str(address) == "255.255.255.255":
        return False
    return not (
        address.is_unspecified
        or address.is_loopback
        or address.is_multicast
        or address.is_link_local
    )


def system_address(around: HostNetwork) -> Address:
    """Return the address of the only interface that has one. Raises an `HTTPError` for several.

    Physical devices are tried first. If none has an address, as in containers and network
    namespaces, every interface that is up counts, except those in the engine's own subnets.
    """
    devices = [
        (interface.name, _global(interface))
        for interface in around.interfaces
        if interface.kind == "device" and interface.up
    ]
    if any(addresses for _, addresses in devices):
        return _single(devices)
    return _single(list(_outside_engine(around)))


def _global(interface: Interface) -> list[Address]:
    return [address for address in interface.addresses if _is_global_unicast(address)]


def _outside_engine(around: HostNetwork) -> Iterator[tuple[str, list[Address]]]:
    cidrs = [parse_cidr(text) for text in around.engine_subnets]
    networks = [cidr.network for cidr in cidrs if cidr is not None]
    for interface in around.interfaces:
        if not interface.up or interface.loopback:
            continue
        addresses = _global(interface)
        inside = any(
            address.version == network.version and address in network
            for address in addresses
            for network in networks
        )
        if not inside:
            yield interface.name, addresses


def _single(candidates: Sequence[tuple[str, list[Address]]]) -> Address:
    chosen: tuple[str, Address] | None = None
    for name, addresses in candidates:
        best: dict[int, Address] = {}
        for address in addresses:
            if address.version in best:
                raise _several((name, best[address.version]), (name, address))
            best[address.version] = address
        preferred = best.get(4) or best.get(6)
        if preferred is None:
            continue
        if chosen is not None:
            raise _several(chosen, (name, preferred))
        chosen = (name, preferred)
    if chosen is None:
        raise bad_request(NO_ADDRESS)
    return chosen[1]


def _several(first: tuple[str, Address], second: tuple[str, Address]) -> HTTPError:
    text = "could not choose an IP address to advertise since this system has multiple addresses on"
    if first[0] == second[0]:
        return bad_request(f"{text} interface {first[0]} ({first[1]} and {second[1]})")
    return bad_request(
        f"{text} different interfaces ({first[1]} on {first[0]} and {second[1]} on {second[0]})"
    )
