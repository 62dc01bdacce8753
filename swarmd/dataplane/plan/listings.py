"""Parse what `ip`, `bridge`, `tc` and `conntrack` list into the values of the plan. No I/O."""

from __future__ import annotations

import json
import re
import socket
import struct
from collections.abc import Iterator
from ipaddress import IPv4Interface
from typing import Any

from msgspec import Struct

from swarmd.dataplane.plan.objects import (
    Connection,
    Device,
    DeviceAddress,
    ForwardingEntry,
    Hairpin,
    KernelEntry,
    NamespaceState,
    Neighbour,
    RoutingRule,
    SecurityAssociation,
    SecurityPolicy,
    StaticRoute,
    TcpEnd,
    Translation,
)

# For `ip -4 -json -batch`. The host's routes and rules are not ours.
HOST_QUERIES = ("link show", "address show", "neighbour show nud permanent")
ROUTER_QUERIES = (*HOST_QUERIES, "route show table all proto static", "rule show")

_TABLE_NAMES = {"253": "default", "254": "main", "255": "local"}
_ENGINE_BRIDGE = re.compile(r"docker0|docker_gwbridge|br-[0-9a-f]{12}|(cni-)?podman[0-9]+")
_ESP = r"src (\S+) dst (\S+)\s+proto esp spi (0x[0-9a-f]+) reqid (\d+)"
_POLICY = re.compile(
    r"src \S+ dst (\S+) proto (?:udp|17) sport (\d+) dport (\d+)\s+dir out.*? priority (\d+).*"
    rf"(?:\s+tmpl {_ESP})?"
)
_HAIRPIN = re.compile(
    r"pref (\d+) bpf .*handle 0x(\w+) .*bytecode '(.*)'\s+action .*Ingress (Redirect|Mirror)"
)
_FLOW = re.compile(r"src=\S+ dst=(\S+) sport=\d+ dport=(\d+) .*?src=(\S+)")
_END = r"src=(\S+) dst=(\S+) sport=(\d+) dport=(\d+)"
_CONNECTION = re.compile(rf" (\w+) {_END} .*?{_END}(?:.* mark=(\d+))?")
# An IPv4 address, also mapped into IPv6, and a port. Each word is in the host's byte order.
_SOCKET_ADDRESS = r"(?:0{16}(?:FFFF0000|0000FFFF))?(\w{8}):(\w{4})"
_ESTABLISHED_SOCKET = re.compile(rf": {_SOCKET_ADDRESS} {_SOCKET_ADDRESS} 01 ")


class HostNetworking(Struct, frozen=True):
    """What others have made in the host's namespace."""

    addresses: tuple[tuple[str, IPv4Interface], ...] = ()  # each with its device's name
    engine_bridges: tuple[str, ...] = ()
    conntrack_max: int = 262_144  # entries in the table of each namespace


def parse_namespace(ip_output: str, bridge_output: str, prefix: str) -> NamespaceState:
    """Return the devices whose names begin with `prefix`, and their entries.

    `ip_output` is that of `HOST_QUERIES` or `ROUTER_QUERIES`, `bridge_output` that of `fdb show`.
    """
    links, addresses, neighbours, *routing = _documents(ip_output)
    devices = {
        link["ifname"]: Device(
            link["ifname"], link.get("ifalias", ""), link["mtu"], "UP" in link["flags"]
        )
        for link in links
        # Loaded tunnel modules put devices of other types into every namespace.
        if link["ifname"].startswith(prefix) and link.get("link_type") == "ether"
    }
    entries: set[KernelEntry] = {
        DeviceAddress(device, cidr) for device, cidr in _addresses(addresses) if device in devices
    }
    entries.update(
        Neighbour(row["dev"], row["dst"], row["lladdr"])
        for row in neighbours
        if row["dev"] in devices and "lladdr" in row
    )
    entries.update(
        ForwardingEntry(row["ifname"], row["mac"], row["dst"])
        for row in json.loads(bridge_output or "[]")
        if row["ifname"] in devices and "dst" in row
    )
    if routing:
        entries.update(_routing(*routing))
    return NamespaceState(devices, entries)


def parse_host_networking(ip_output: str, prefix: str) -> HostNetworking:
    """Return the host's addresses and engine bridges from the output of `HOST_QUERIES`."""
    links, addresses, _ = _documents(ip_output)
    return HostNetworking(
        tuple(
            (device, IPv4Interface(cidr))
            for device, cidr in _addresses(addresses)
            if not device.startswith(prefix)
        ),
        tuple(link["ifname"] for link in links if _ENGINE_BRIDGE.fullmatch(link["ifname"])),
    )


def parse_ipsec(output: str, owner: int) -> set[KernelEntry]:
    """Return our states and policies from `xfrm state list nokeys` and `xfrm policy list`."""
    found: set[KernelEntry] = set()
    for source, destination, spi, reqid in re.findall(f"(?m)^{_ESP}", output):
        if int(reqid) == owner:
            found.add(SecurityAssociation(source, destination, int(spi, 16), owner))
    for cidr, sport, dport, priority, source, destination, spi, reqid in _POLICY.findall(output):
        if int(priority) in (owner, owner + 1):
            state = (
                SecurityAssociation(source, destination, int(spi, 16), int(reqid)) if spi else None
            )
            found.add(SecurityPolicy(cidr, int(sport), int(dport), int(priority), state))
    return found


def parse_hairpins(output: str, prefix: str) -> set[KernelEntry]:
    """Return the filters from `tc filter show` of the devices whose names are `prefix` + VNI."""
    return {
        Hairpin(f"{prefix}{int(vni, 16)}", int(vni, 16), int(priority), bytecode, action.lower())
        for priority, vni, bytecode, action in _HAIRPIN.findall(output)
    }


def parse_flows(output: str) -> set[Translation]:
    """Return where the flows that `conntrack -L` lists were sent to, and who replies."""
    return {
        Translation(destination, int(port), backend)
        for destination, port, backend in _FLOW.findall(output)
    }


def parse_connections(output: str) -> list[Connection]:
    """Return the connections that `conntrack -L -p tcp` lists."""

    def end(source: str, destination: str, sport: str, dport: str) -> TcpEnd:
        return TcpEnd(source, int(sport), destination, int(dport))

    return [
        Connection(end(*ends[:4]), end(*ends[4:]), state == "ESTABLISHED", int(mark or 0))
        for state, *ends, mark in _CONNECTION.findall(output)
    ]


def parse_sockets(text: str) -> list[TcpEnd]:
    """Return the established IPv4 connections in /proc/net/tcp or /proc/net/tcp6."""

    def dotted(word: str) -> str:
        return socket.inet_ntoa(struct.pack("=I", int(word, 16)))

    return [
        TcpEnd(dotted(address), int(port, 16), dotted(peer), int(peer_port, 16))
        for address, port, peer, peer_port in _ESTABLISHED_SOCKET.findall(text)
    ]


def _documents(output: str) -> list[Any]:
    return [json.loads(line) for line in output.splitlines() if line.strip()]


def _addresses(rows: list[Any]) -> Iterator[tuple[str, str]]:
    for row in rows:
        for address in row.get("addr_info", ()):
            if address.get("family") == "inet":
                yield row["ifname"], f"{address['local']}/{address['prefixlen']}"


def _routing(routes: list[Any], rules: list[Any]) -> Iterator[KernelEntry]:
    for row in routes:
        destination = row["dst"]
        if destination != "default" and "/" not in destination:
            destination += "/32"
        yield StaticRoute(row.get("dev", ""), destination, row.get("gateway", ""), _table(row))
    for row in rules:
        yield RoutingRule(row["priority"], _table(row), int(row.get("fwmark", "0"), 16))


def _table(row: Any) -> str:
    table = str(row.get("table", "main"))
    return _TABLE_NAMES.get(table, table)
