"""Tests whether the host's firewall lets containers out, and names the rule that does not.

The router begins a TCP connection, as a container would. A table of ours has the kernel trace that
packet through all chains of the host, and drops it at the last hook, so nothing leaves the host.
"""

from __future__ import annotations

import asyncio
import re
import socket
from collections.abc import Iterable
from contextlib import suppress
from ipaddress import IPv4Interface
from typing import NamedTuple

from swarmd.base.programs import find_program
from swarmd.dataplane.check import probes
from swarmd.dataplane.kernel.firewall import firewalld_advice
from swarmd.dataplane.kernel.namespaces import KernelError, NetworkNamespace
from swarmd.dataplane.plan.changes import table_script
from swarmd.dataplane.plan.layout import Layout
from swarmd.dataplane.plan.listings import HostNetworking
from swarmd.dataplane.plan.objects import NftChain, NftTable
from swarmd.dataplane.protocol import Finding

TIMEOUT_SECONDS = 10.0
RESEND_SECONDS = 0.25
# Stands for any server outside. It is reserved for documentation (RFC 5737).
_OUTSIDE_ADDRESS = "203.0.113.1"
_OUTSIDE_PORT = 443
# A line of `nft monitor trace`: the packet's id, the family and table, the chain, what happened.
_TRACE = re.compile(r"trace id (\w+) (\w+ \S+) (\S+) (.*)")
_RULE_MAX_CHARACTERS = 200


class Drop(NamedTuple):
    """Where a packet was dropped. `rule` is empty if the chain's policy did it."""

    table: str  # with its family
    chain: str
    rule: str


class EgressCheck:
    """The test of the way out."""

    def __init__(self, host: NetworkNamespace, router: NetworkNamespace) -> None:
        self._host = host
        self._router = router
        self._running = asyncio.Lock()

    async def run(self, layout: Layout, host: HostNetworking) -> list[Finding]:
        """Return what was found. The engine's bridges do not count as a way out of the `host`."""
        destination = _destination(
            address for device, address in host.addresses if device not in host.engine_bridges
        )
        if destination is None:
            return [
                Finding("warning", "this host has no route to other hosts, so containers have none")
            ]
        try:
            async with self._running:
                lines = await self._trace(layout, destination)
        except (OSError, KernelError) as error:
            return [
                Finding(
                    "warning", f"the containers' outbound connectivity could not be tested: {error}"
                )
            ]
        return [describe_trace(layout, lines)]

    async def _trace(self, layout: Layout, destination: str) -> list[str]:
        with await self._router.open_socket(socket.SOCK_STREAM) as reservation:
            reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, True)
            reservation.bind((str(layout.router_address), 0))
            source = reservation.getsockname()
            table = _tracing_table(layout, source[1], destination)
            await self._host.run("nft", "-f", "-", stdin=table_script(None, table))
            try:
                return await self._monitor(layout, source, destination)
            finally:
                await self._host.run("nft", f"delete table {table.name}")

    async def _monitor(
        self, layout: Layout, source: tuple[str, int], destination: str
    ) -> list[str]:
        """Send again and again, since the monitor does not say when it has begun to listen."""
        monitor = await asyncio.create_subprocess_exec(
            *(find_program("nft") or "nft", "monitor", "trace"),
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.DEVNULL,
            env={"LC_ALL": "C"},
        )
        assert monitor.stdout is not None
        lines: list[str] = []
        try:
            for _ in range(int(TIMEOUT_SECONDS / RESEND_SECONDS)):
                with await self._router.open_socket(socket.SOCK_STREAM) as sender:
                    sender.setblocking(False)
                    sender.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, True)
                    sender.bind(source)
                    sender.connect_ex((destination, _OUTSIDE_PORT))
                with suppress(TimeoutError):
                    async with asyncio.timeout(RESEND_SECONDS):
                        while line := await monitor.stdout.readline():
                            lines.append(line.decode(errors="replace"))
                if find_drop(layout, lines):
                    break
        finally:
            with suppress(ProcessLookupError):
                monitor.kill()
            await monitor.wait()
        return lines


def _destination(addresses: Iterable[IPv4Interface]) -> str | None:
    """Return an address to which the host would forward; without a default route a neighbour's."""
    own = [address for address in addresses if not address.is_loopback]
    ips = {address.ip for address in own}
    neighbours = (next((ip for ip in a.network.hosts() if ip not in ips), None) for a in own)
    candidates = (_OUTSIDE_ADDRESS, *(str(ip) for ip in neighbours if ip))
    return next((ip for ip in candidates if probes.route_mtu(ip, _OUTSIDE_PORT)), None)


def _table_name(layout: Layout) -> str:
    return f"ip {layout.table}-check"


def _tracing_table(layout: Layout, port: int, destination: str) -> NftTable:
    match = f"ip saddr {layout.router_address} tcp sport {port}"
    start = f"{match} ip daddr {destination} meta nftrace set 1"
    chains = {
        "start": NftChain((start,), "type filter hook prerouting priority -1000"),
        # Before masquerading, which has the priority 99.
        "end": NftChain((f"{match} drop",), "type filter hook postrouting priority 98"),
    }
    return NftTable(_table_name(layout), chains)


def find_drop(layout: Layout, lines: Iterable[str]) -> Drop | None:
    """Return where the output of `nft monitor trace` shows the test packet dropped."""
    ours = set()  # others may trace packets, too
    for found in filter(None, map(_TRACE.match, lines)):
        packet, table, chain, event = found.groups()
        if table == _table_name(layout):
            ours.add(packet)
        if packet not in ours:
            continue
        if event.startswith("policy drop"):
            return Drop(table, chain, "")
        if event.rstrip().endswith("(verdict drop)"):
            rule = event.rpartition("(verdict")[0].removeprefix("rule").strip()
            return Drop(
                table, chain, re.sub(r"counter packets \d+ bytes \d+ ?", "", rule) or "drop"
            )
    return None


def describe_trace(layout: Layout, lines: list[str]) -> Finding:
    """Return for the user what the output of `nft monitor trace` says about the way out."""
    drop, uplink = find_drop(layout, lines), layout.uplink
    if drop and drop.table == _table_name(layout):
        return Finding("ok", "this host's firewall lets containers in overlay networks out")
    subject = "containers in overlay networks have no outbound connectivity"
    if drop is None:
        if not any(_table_name(layout) in line for line in lines):
            return Finding(
                "warning",
                "the containers' outbound connectivity could not be tested: no trace was received",
            )
        return Finding(
            "fault",
            f"{subject}: their packets are lost in this host, and no rule of nftables drops them; "
            f"see whether `iptables-legacy -S FORWARD` or a routing rule stops those from {uplink}",
        )
    cause = f"the rule `{drop.rule[:_RULE_MAX_CHARACTERS]}`" if drop.rule else "the policy"
    advice = f"accept packets from the interface {uplink}, and their replies, before it"
    if drop.table == "inet firewalld":
        advice = firewalld_advice(uplink)
    return Finding(
        "fault",
        f"{subject}: {cause} of the chain {drop.chain} in the table {drop.table} drops their "
        f"packets: {advice}",
    )
