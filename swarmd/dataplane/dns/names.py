"""The names that a container sees, and the DNS responses for them. No I/O.

Each network has: a service and its aliases (the virtual IP, or all tasks without one); `tasks.`
before each of these; containers and their aliases; all of them with `.NETWORK` behind; and reverse
names. Follows libnetwork's resolver.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import lru_cache
from ipaddress import IPv4Address, IPv4Network, ip_address

import dns.exception
import dns.flags
import dns.message
import dns.name
import dns.opcode
import dns.rdata
import dns.rrset
from dns.rcode import Rcode
from dns.rdataclass import RdataClass
from dns.rdatatype import RdataType
from dns.rdtypes.ANY.PTR import PTR
from msgspec import Struct

from swarmd.base.entropy import Entropy
from swarmd.cluster.model.networks import with_swarm_names
from swarmd.dataplane.dns.resolvconf import SEARCH_DOMAIN, ResolvConf
from swarmd.dataplane.protocol import RETURN_PORTS, NamedService, TaskConfig
from swarmd.dataplane.records import NetworkRecords

TTL_SECONDS = 600
UPSTREAMS_MAX = 3
QUERY_MAX_BYTES = 2048
HEADER_BYTES = 12
_PLAIN_UDP_BYTES, _EDNS_MAX_BYTES, _TCP_MAX_BYTES = 512, 4096, 65535
# An A record up to its address: a pointer to the question's name, type, class, TTL and length.
_A_RECORD_HEAD = b"\xc0\x0c\0\1\0\1" + TTL_SECONDS.to_bytes(4, "big") + b"\0\4"
_A_RECORD_BYTES = len(_A_RECORD_HEAD) + 4
_REVERSE_SUFFIX = ".in-addr.arpa"
# Other types of a name with dots are forwarded: an alias may be a real domain, with TXT records.
_LOCAL_TYPES = (RdataType.A, RdataType.AAAA, RdataType.MX, RdataType.ANY)

# The service gives up its rights after the start, and may then be unable to import anything.
dns.rdata.load_all_types()


class Zone:
    """The names of one network, from the gossip's `records` and the managers' `services`."""

    def __init__(self, records: NetworkRecords, services: tuple[NamedService, ...] = ()) -> None:
        self.records = records
        self.services = services
        self.addresses: dict[str, set[IPv4Address]] = {}
        """By name, in lower case and without a final dot. Empty for a name without tasks."""
        self.containers: dict[IPv4Address, str] = {}
        for endpoint in records.endpoints:
            if endpoint.disabled:
                continue
            self.containers[endpoint.ip] = endpoint.name
            for name in (endpoint.name, *endpoint.task_aliases):
                self._add(name, endpoint.ip)
            for name in (endpoint.service_name, *endpoint.aliases) if endpoint.service_id else ():
                self._add(name, endpoint.virtual_ip or endpoint.ip)
                self._add(f"tasks.{name}", endpoint.ip)
        # An alias that several services share leads only to those with tasks, if there are any.
        served = set(self.addresses)
        for service in services:
            for name in map(_canonical, service.names):
                self.addresses.setdefault(f"tasks.{name}", set())
                addresses = self.addresses.setdefault(name, set())
                if service.virtual_ip and name not in served:
                    addresses.add(service.virtual_ip)

    def _add(self, name: str, address: IPv4Address) -> None:
        self.addresses.setdefault(_canonical(name), set()).add(address)


def _canonical(name: str) -> str:
    return name.lower().removesuffix(".")


class Upstream(Struct, frozen=True):
    """A DNS server to forward to. `in_overlay`: it is in one of the container's networks."""

    address: str
    in_overlay: bool = False
    port: int = 53


class NameScope(Struct, frozen=True, cache_hash=True):
    """What one container may look up. Containers that see the same have equal scopes."""

    networks: tuple[tuple[str, str], ...]  # (id, name), in the order of look-up
    subnets: tuple[IPv4Network, ...]
    upstreams: tuple[Upstream, ...] | None  # None: the host's resolvers
    links: tuple[tuple[str, str], ...] = ()  # (alias, name)


class LocalResponse(Struct, frozen=True):
    """A response, which is valid for the same query for as long as no record changes."""

    head: bytes  # the whole message, or its part before the A records
    rcode: Rcode
    records: tuple[bytes, ...] = ()
    count: int = 0  # how many of `records` fit
    tail: bytes = b""

    def encode(self, query: bytes, entropy: Entropy) -> bytes:
        """Return the message for `query`. Clients take the first address, so the order varies."""
        # A rotation is as fair to each address as a shuffle, and much cheaper.
        first = int(entropy.uniform(0, len(self.records)))
        records = (self.records[first:] + self.records[:first])[: self.count]
        return b"".join((query[:2], self.head[2:], *records, self.tail))


class Forward(Struct, frozen=True):
    """The query is for the scope's upstream servers. `failure` is the response if none responds."""

    failure: bytes


def scope_of(task: TaskConfig) -> NameScope:
    """Return a task's scope. With only internal networks, no query of it leaves them."""
    # Within one rank in Docker's order.
    ranked = sorted(task.attachments, key=lambda a: (a.rank, a.network.internal, a.network.name))
    networks = [attachment.network for attachment in ranked if not attachment.network.ingress]
    subnets = tuple(subnet.cidr for network in networks for subnet in network.subnets)
    named = tuple((network.id, network.name) for network in networks)
    return NameScope(named, subnets, _upstreams(task, subnets), task.links)


def _upstreams(task: TaskConfig, subnets: Sequence[IPv4Network]) -> tuple[Upstream, ...] | None:
    if task.dns_redirected:
        return tuple(Upstream(str(task.connected[0].address), True, port) for port in RETURN_PORTS)
    has_egress = task.other_egress or task.has_egress
    upstreams = []
    for text in task.dns_servers or task.engine_dns_servers:
        if port := task.own_dns_servers.get(text):
            upstreams.append(Upstream(str(task.connected[0].address), True, port))
        with suppress(ValueError):
            address = ip_address(text)
            address = getattr(address, "ipv4_mapped", None) or address
            in_overlay = any(address in subnet for subnet in subnets)
            # These mean the container itself, or one of its interfaces: here it would be the host.
            is_own = address.is_loopback or address.is_unspecified or "%" in text
            if not is_own and (in_overlay or has_egress):
                upstreams.append(Upstream(str(address), in_overlay))
    return None if has_egress and not upstreams else tuple(upstreams[:UPSTREAMS_MAX])


def host_resolvers(resolv_conf: str) -> tuple[Upstream, ...]:
    """Return the servers in the text of resolv.conf(5); without any, the local one, like libc."""
    servers = ResolvConf.parse(resolv_conf).servers[:UPSTREAMS_MAX]
    return tuple(map(Upstream, servers or ["127.0.0.1"]))


def _find(
    name: str, scope: NameScope, zones: Mapping[str, Zone]
) -> tuple[str, set[IPv4Address]] | None:
    """Return a name without its network's, and its addresses in the first network that has it."""
    for id, network in scope.networks:
        for candidate in (name, name.removesuffix(f".{network.lower()}")):
            if candidate in zones[id].addresses:
                return candidate, zones[id].addresses[candidate]
    return None


def respond(
    data: bytes, scope: NameScope, zones: Mapping[str, Zone], *, tcp: bool
) -> LocalResponse | Forward | None:
    """Decide on an encoded query. `zones` has each network of the scope. None: do not respond."""
    if not HEADER_BYTES <= len(data) <= QUERY_MAX_BYTES or data[2] & 0x80:
        return None
    try:
        query = dns.message.from_wire(data)
        response = dns.message.make_response(query, True, _EDNS_MAX_BYTES, pad=0)
    except (dns.exception.DNSException, ValueError):
        return _header_only(data, Rcode.FORMERR)
    if query.opcode() != dns.opcode.QUERY:
        return _header_only(data, Rcode.NOTIMP)
    if len(query.question) != 1:
        return _header_only(data, Rcode.FORMERR)
    question = query.question[0]
    name = b".".join(question.name.labels[:-1]).decode("latin-1").lower()
    if question.rdclass == RdataClass.IN:
        if (address := _reversed(name)) and any(address in subnet for subnet in scope.subnets):
            return _respond_reverse(response, address, scope, zones)
        # The engine's reverse names end with the engine network's name, and programs pass them on.
        plain_name = with_swarm_names(name).removesuffix(f".{SEARCH_DOMAIN}")
        if found := _find(dict(scope.links).get(plain_name, plain_name), scope, zones):
            own_name, addresses = found
            if question.rdtype in _LOCAL_TYPES or "." not in own_name.removeprefix("tasks."):
                udp_bytes = min(max(query.payload, _PLAIN_UDP_BYTES), _EDNS_MAX_BYTES)
                return _respond_addresses(response, addresses, _TCP_MAX_BYTES if tcp else udp_bytes)
    if scope.upstreams == () or name.endswith(f".{SEARCH_DOMAIN}"):
        return _finish(response, Rcode.NXDOMAIN)
    return Forward(_finish(response, Rcode.SERVFAIL).head)


def _respond_addresses(
    response: dns.message.Message, found: set[IPv4Address], max_bytes: int
) -> LocalResponse:
    question = response.question[0]
    if not found:
        return _finish(response, Rcode.NXDOMAIN)
    if question.rdtype not in (RdataType.A, RdataType.ANY):
        return _finish(response, Rcode.NOERROR)
    # As many as fit, not none: some clients never retry over TCP.
    count = min(len(found), (max_bytes - len(response.to_wire())) // _A_RECORD_BYTES)
    if count < len(found):
        response.flags |= dns.flags.TC
    # The records are put in by hand: the library would encode the whole message for each new order.
    data = response.to_wire()
    question_end = HEADER_BYTES + len(question.name.to_digestable()) + 4
    head = data[:6] + count.to_bytes(2, "big") + data[8:question_end]
    records = tuple(map(_a_record, found))
    return LocalResponse(head, Rcode.NOERROR, records, count, data[question_end:])


@lru_cache(maxsize=1 << 16)  # so that cached responses share their records
def _a_record(address: IPv4Address) -> bytes:
    return _A_RECORD_HEAD + address.packed


def _respond_reverse(
    response: dns.message.Message, address: IPv4Address, scope: NameScope, zones: Mapping[str, Zone]
) -> LocalResponse:
    question = response.question[0]
    for id, network in scope.networks:
        if container := zones[id].containers.get(address):
            try:
                target = dns.name.Name([*f"{container}.{network}".encode().split(b"."), b""])
            except dns.exception.DNSException:
                break  # too long for DNS
            if question.rdtype == RdataType.PTR:
                record = PTR(RdataClass.IN, RdataType.PTR, target)
                response.answer.append(dns.rrset.from_rdata(question.name, TTL_SECONDS, record))
            return _finish(response, Rcode.NOERROR)
    return _finish(response, Rcode.NXDOMAIN)


def _reversed(name: str) -> IPv4Address | None:
    if name.endswith(_REVERSE_SUFFIX):
        with suppress(ValueError):
            return IPv4Address(".".join(reversed(name.removesuffix(_REVERSE_SUFFIX).split("."))))
    return None


def _finish(response: dns.message.Message, rcode: Rcode) -> LocalResponse:
    response.set_rcode(rcode)
    return LocalResponse(response.to_wire(max_size=_TCP_MAX_BYTES), rcode)


def _header_only(query: bytes, rcode: Rcode) -> LocalResponse:
    """Return an error with the query's id, opcode and RD flag, and no sections."""
    return LocalResponse(query[:2] + bytes((0x80 | query[2] & 0x79, rcode)) + bytes(8), rcode)
