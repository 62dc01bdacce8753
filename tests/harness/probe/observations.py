"""The questions that the probe asks about each container.

An observation is a function that returns a short text. The text contains no address or id, so
that it can be compared between two swarms.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TypeAlias

import dns.flags
import dns.rcode
import dns.rdatatype
import dns.reversename

from tests.harness.lab.lan import network_of
from tests.harness.lab.quorum import rest
from tests.harness.probe import sockets
from tests.harness.probe.shapes import OVERLAYS
from tests.harness.probe.site import (
    BRIDGE_SERVICE_PORT,
    ECHO_PORT,
    HOST_ALIAS,
    HOST_SERVICE_PORT,
    METADATA_ADDRESS,
    Container,
    Site,
    ipv6_address,
    published_port,
    second_address,
)

Questions: TypeAlias = Iterator[tuple[str, Callable[[], str]]]
NEEDS_IPVS = " (IPVS)"
"""The end of the name of an observation for which Docker Engine needs the kernel's IPVS."""
NO_RESPONSE = "no"


def observe(question: Callable[[], str]) -> str:
    """Return the result of an observation. All ways of getting no response count as the same."""
    try:
        return question()
    except OSError:
        return NO_RESPONSE


class Observer:
    """Observes one container."""

    def __init__(self, site: Site, container: Container) -> None:
        self.site = site
        self.container = container
        self.pid = container.pid
        self.host = site.lan.host(container.shape.host)
        self.gateway: str = container.default_route.get("gateway", "")
        self.networks = {site.network_of(address) for address in container.addresses}

    def questions(self) -> Questions:
        """Yield the name and the function of each observation that applies to the container."""
        yield from self._interfaces()
        yield from self._way_out()
        yield from self._peers()
        yield from self._names()
        if "{port}" in self.container.shape.options:
            suffix = NEEDS_IPVS if self.container.shape.uses_mesh else ""
            yield from ((name + suffix, question) for name, question in self._published_port())

    def _interfaces(self) -> Questions:
        addresses, route = self.container.addresses, self.container.default_route
        networks = {name: self.site.network_of(address) for address, name in addresses.items()}
        mtus = {link["ifname"]: link["mtu"] for link in self.container.links}
        overlays = [name for name, network in networks.items() if network in OVERLAYS]
        yield "interfaces: networks", lambda: ", ".join(sorted(networks.values()))
        yield "interfaces: eth0", lambda: networks.get("eth0", "none")
        yield "interfaces: MTU of overlays", lambda: _join({str(mtus[name]) for name in overlays})
        yield "interfaces: default route", lambda: networks.get(route.get("dev", ""), "none")
        yield (
            "interfaces: MTU of the default route",
            lambda: str(mtus.get(route.get("dev"), "none")),
        )
        yield "interfaces: forwarding", partial(self._sysctl, "ipv4/ip_forward")
        yield "interfaces: IPv6 disabled on lo", partial(self._sysctl, "ipv6/conf/lo/disable_ipv6")
        yield "inspect: networks", lambda: _join(set(self._inspect()["Networks"]))
        yield "inspect: ports", self._listed_ports

    def _way_out(self) -> Questions:
        outside, other = self.site.outside, self.site.lan.host("manual")
        yield "outside: TCP", partial(self._reach, outside.ip, HOST_SERVICE_PORT)
        yield (
            "outside: UDP of 4000 bytes",
            partial(self._reach, outside.ip, HOST_SERVICE_PORT, 4000),
        )
        yield "outside: IPv6", partial(self._reach, ipv6_address(outside), HOST_SERVICE_PORT)
        yield "outside: ping", partial(self._ping, outside.ip)
        yield "outside: hops", partial(self._hops, outside.ip, HOST_SERVICE_PORT)
        yield "outside: responder to TTL 2", partial(self._responder, outside.ip, 2)
        yield "outside: metadata service with TTL 2", partial(self._reach, METADATA_ADDRESS)
        yield "host: its address", partial(self._reach, self.host.ip, HOST_SERVICE_PORT)
        yield "host: hops", partial(self._hops, self.host.ip, HOST_SERVICE_PORT)
        yield "host: another node", partial(self._reach, other.ip, HOST_SERVICE_PORT)
        yield (
            "host: host-gateway",
            lambda: self._reach(self._hosts()[HOST_ALIAS], HOST_SERVICE_PORT),
        )
        yield (
            "host: service bound to docker0",
            lambda: self._reach(self._docker0(), BRIDGE_SERVICE_PORT),
        )
        if self.container.shape.host == "main":
            yield "host: 172.18.0.1", partial(self._reach, "172.18.0.1", HOST_SERVICE_PORT)
        yield "host: ping of the default gateway", partial(self._ping, self.gateway)
        yield (
            "host: TCP at the default gateway",
            partial(self._reach, self.gateway, HOST_SERVICE_PORT),
        )
        yield (
            "host: UDP at the default gateway",
            partial(self._reach, self.gateway, HOST_SERVICE_PORT, 1),
        )
        yield "host: reaches the container", self._reached_by_host

    def _peers(self) -> Questions:
        peers = {
            "task on this node": ("near", "front"),
            "task on another node": ("far", "front"),
            "task in back": ("far", "back"),
            "task in inner": ("far", "inner"),
            "container on another node": ("box", "front"),
            "other subnet of split": ("second-subnet", "split"),
            "container in local": ("connected-from-local", "local"),
        }
        for title, (name, network) in peers.items():
            if name != self.container.shape.name:
                yield f"peer: {title}", partial(self._reach, self._address(name, network))
        if "front" in self.networks and self.container.shape.name != "far":
            far = self._address("far", "front")
            yield "peer: UDP of 4000 bytes", partial(self._reach, far, ECHO_PORT, 4000)
            yield "peer: hops", partial(self._hops, far, ECHO_PORT)
            yield "peer: ping of the network's gateway", partial(self._ping, "10.20.1.1")
            yield "peer: broadcast", partial(self._broadcast, "10.20.1.255")
            yield "peer: multicast", partial(self._broadcast, "224.0.0.1")
            virtual = self.site.get("/services/near")["Endpoint"]["VirtualIPs"][0]["Addr"][:-3]
            yield "peer: virtual IP" + NEEDS_IPVS, partial(self._reach, virtual)
            yield "peer: ping of a virtual IP", partial(self._ping, virtual)

    def _names(self) -> Questions:
        for keyword in ("nameserver", "search", "options"):
            yield f"resolv.conf: {keyword}", partial(self._resolver_setting, keyword)
        hostname = self.container.inspected["Config"]["Hostname"]
        yield "name: own host name in /etc/hosts", partial(self._hosts_entry, hostname)
        near = self.site.containers["near"].inspected
        names = {
            "own host name": hostname,
            "own name": self.container.shape.name,
            "service": "near",
            "service in upper case": "NEAR",
            "service.network": "near.front",
            "alias of a service": "nearby",
            "alias.network": "nearby.front",
            "tasks.service": "tasks.near",
            "tasks.alias": "tasks.nearby",
            "tasks.service.network": "tasks.near.front",
            "task": near["Name"][1:],
            "task.network": near["Name"][1:] + ".front",
            "short id of a task's container": near["Id"][:12],
            "host name of a task": "near-host",
            "dnsrr service in three networks": "far",
            "dnsrr service.back": "far.back",
            "short id of a remote container": self.site.containers["far"].inspected["Id"][:12],
            "remote container": "box",
            "alias of a remote container": "box-alias",
            "host name of a remote container": "box-host",
            "container connected later": "connected-running",
            "alias given at connect": "connected-running-alias",
            "alias given at a second connect": "connected-again-alias",
            "disconnected container": "disconnected-alias",
            "container in local": "connected-from-local.local",
            "service in a bridge network": "bridge-and-front.perhost",
            "service in lan on another node": "macvlan-far",
            "service with a search domain": "near.host.test",
            "outside": "www.example.test",
            "outside without a dot": "intranet",
            "outside, unknown": "missing.test",
            "outside, 100 records": "large.test",
        }
        for title, name in names.items():
            yield f"name: {title}", partial(self._lookup, name)
        for kind in ("AAAA", "MX", "SRV", "TXT"):
            yield f"name: {kind} of a service", partial(self._lookup, "near", kind)
        for kind in ("AAAA", "MX", "SRV", "TXT"):
            yield f"name: {kind} outside", partial(self._lookup, "www.example.test", kind)
        yield "name: service over TCP", partial(self._lookup, "near", tcp=True)
        yield "name: 100 records over TCP", partial(self._lookup, "large.test", tcp=True)
        yield "name: TTL and flags of a service", self._record_details
        reverse = {
            "a task": self._address("near", "front"),
            "a remote task": self._address("far", "front"),
            "a remote container": self._address("box", "front"),
            "an unused address": "10.20.1.250",
            "an outside address": "192.0.2.1",
        }
        for title, address in reverse.items():
            name = dns.reversename.from_address(address).to_text()
            yield f"name: PTR of {title}", partial(self._lookup, name, "PTR")

    def _published_port(self) -> Questions:
        outside, host = self.site.outside.holder, self.host
        clients = {
            "outside": (outside, host.ip),
            "outside at the second address": (outside, second_address(host)),
            "outside over IPv6": (outside, ipv6_address(host)),
            "the host at its address": (host.holder, host.ip),
            "the host at its IPv6 address": (host.holder, ipv6_address(host)),
            "the host at 127.0.0.1": (host.holder, "127.0.0.1"),
            "the host at ::1": (host.holder, "::1"),
            "itself": (self.pid, host.ip),
            "a task on another node": (self.site.containers["far"].pid, host.ip),
        }
        if host.name == "main":
            near, plain = self.site.containers["near"], self.site.containers["no-network"]
            clients |= {
                "a task": (near.pid, host.ip),
                "a task at its gateway": (near.pid, near.default_route["gateway"]),
                "a task at docker0": (near.pid, self._docker0()),
                "an internal task": (self.site.containers["internal"].pid, host.ip),
                "a bridge container": (plain.pid, host.ip),
                "a bridge container at docker0": (plain.pid, self._docker0()),
            }
        if self.container.shape.uses_mesh:
            other = self.site.lan.host("bound")
            clients["outside at another node"] = (outside, other.ip)
            clients["outside at another node over IPv6"] = (outside, ipv6_address(other))
        for title, (pid, address) in clients.items():
            yield f"port: TCP from {title}", partial(self._connect, pid, address, udp=False)
            yield f"port: UDP from {title}", partial(self._connect, pid, address, udp=True)
        for title in ("outside", "outside over IPv6"):
            yield f"port: address seen of a client {title}", partial(self._client, *clients[title])
        yield (
            "port: address seen of a UDP client",
            partial(self._client, outside, host.ip, udp=True),
        )

    def _describe(self, address: str) -> str:
        return self.site.describe(address, self.container)

    def _address(self, shape: str, network: str) -> str:
        container = self.site.containers.get(shape)
        return self.site.address_in(container, network) if container else ""

    def _docker0(self) -> str:
        return "192.168.77.1" if self.host.name == "other" else "172.17.0.1"

    def _sysctl(self, name: str) -> str:
        with network_of(self.pid):
            return Path("/proc/sys/net", name).read_text().strip()

    def _file(self, name: str) -> list[list[str]]:
        lines = Path(f"/proc/{self.pid}/root/etc/{name}").read_text().splitlines()
        return [line.split() for line in lines if line.strip() and not line.startswith("#")]

    def _hosts(self) -> dict[str, str]:
        lines = reversed(self._file("hosts"))
        return {name: address for address, *names in lines for name in names if "." in address}

    def _hosts_entry(self, name: str) -> str:
        address = self._hosts().get(name)
        return self._describe(address) if address else "none"

    def _inspect(self) -> dict[str, dict[str, list[dict[str, str]] | None]]:
        node, path = self.site.nodes[self.host.name], self.container.inspected["Id"]
        return dict(rest(node, "GET", f"/containers/{path}/json")["NetworkSettings"])

    def _listed_ports(self) -> str:
        ports = self._inspect()["Ports"] or {}
        addresses = {binding["HostIp"] for bindings in ports.values() for binding in bindings or ()}
        return _join({ip if ip in ("0.0.0.0", "::") else self._describe(ip) for ip in addresses})

    def _reach(self, address: str, port: int = ECHO_PORT, udp_bytes: int = 0) -> str:
        if not address:
            return NO_RESPONSE
        echo = sockets.echo(self.pid, address, port, udp=udp_bytes > 0, size=udp_bytes)
        if echo.server == self.host.name:
            return "yes"
        source = self._describe(echo.client_address)
        return f"yes, as {source}"

    def _hops(self, address: str, port: int) -> str:
        return str(64 - sockets.echo(self.pid, address, port, udp=True).ttl)

    def _ping(self, address: str) -> str:
        return "yes" if address and sockets.ping(self.pid, address) == address else NO_RESPONSE

    def _responder(self, address: str, ttl: int) -> str:
        return "the target" if sockets.ping(self.pid, address, ttl) == address else "a router"

    def _broadcast(self, address: str) -> str:
        source = self.site.address_in(self.container, "front")
        names = sockets.broadcast(self.pid, source, address, ECHO_PORT) - {
            self.container.shape.name
        }
        hosts = {self.site.containers[name].shape.host for name in names}
        return _join({"this node" if host == self.host.name else "other nodes" for host in hosts})

    def _reached_by_host(self) -> str:
        for address in self.container.addresses:
            with suppress(OSError):
                echo = sockets.echo(self.host.holder, address, ECHO_PORT)
                if echo.server == self.container.shape.name:
                    return "yes"
        return NO_RESPONSE

    def _connect(self, pid: int, address: str, *, udp: bool) -> str:
        echo = sockets.echo(pid, address, published_port(self.container.shape), udp=udp)
        return "yes" if echo.server == self.container.shape.name else f"reaches {echo.server}"

    def _client(self, pid: int, address: str, *, udp: bool = False) -> str:
        echo = sockets.echo(pid, address, published_port(self.container.shape), udp=udp)
        return "the client's" if self._describe(echo.client_address) == "outside" else "another"

    def _setting(self, keyword: str) -> list[str]:
        return [
            word for key, *words in self._file("resolv.conf") if key == keyword for word in words
        ]

    def _resolver_setting(self, keyword: str) -> str:
        words = self._setting(keyword)
        return _join({self._describe(word) if keyword == "nameserver" else word for word in words})

    def _lookup(self, name: str, kind: str = "A", *, tcp: bool = False) -> str:
        response = sockets.query(self.pid, self._setting("nameserver")[0], name, kind, tcp=tcp)
        records = [record.to_text() for rrset in response.answer for record in rrset]
        if response.rcode() != dns.rcode.NOERROR:
            return dns.rcode.to_text(response.rcode())
        if response.flags & dns.flags.TC:
            return "truncated"
        if len(records) > 10:
            return f"{len(records)} records"
        return _join({self._describe_record(kind, record) for record in records})

    def _describe_record(self, kind: str, record: str) -> str:
        if kind in ("A", "AAAA"):
            return self._describe(str(ipaddress.ip_address(record)))
        if kind == "TXT":
            server, client = record.replace('"', "").split()
            return f"the {server} server, asked by {self._describe(client)}"
        if record.endswith("outside."):
            return "outside record"
        for container in self.site.containers.values():
            if not container.shape.steps:
                record = record.replace(container.inspected["Name"][1:], "TASK")
            record = record.replace(container.inspected["Id"][:12], "ID")
        return record

    def _record_details(self) -> str:
        response = sockets.query(self.pid, self._setting("nameserver")[0], "near", "A")
        return _join(
            {f"{rrset.ttl} s, {dns.flags.to_text(response.flags)}" for rrset in response.answer}
        )


def _join(words: set[str]) -> str:
    return ", ".join(sorted(words)) or "none"
