"""Ends the TCP connections whose other end is gone. `plan/absences.py` decides which those are.

Conntrack repeats its first decision for as long as a connection lasts. Without its entry, the next
packet goes to another task or to the router, and either responds with a reset.

An end that only waits sends no packet, so it is probed: it gets a SYN in the name of the other end,
to which it responds with an ACK (RFC 5961). Like a keepalive probe, that ACK does no harm to a
connection that the other end still has, and gets a reset otherwise.
"""

from __future__ import annotations

import asyncio
import logging
import socket
from collections.abc import Container, Iterable, Sequence
from contextlib import suppress
from functools import partial
from ipaddress import IPv4Address
from itertools import islice

from msgspec.structs import replace

from swarmd.dataplane.kernel.firewall import RootHelper
from swarmd.dataplane.kernel.namespaces import KernelError, NetworkNamespace
from swarmd.dataplane.plan import listings
from swarmd.dataplane.plan.absences import Outcome
from swarmd.dataplane.plan.balancing import entry_mark
from swarmd.dataplane.plan.layout import UPLINKS
from swarmd.dataplane.plan.objects import Connection, TcpEnd
from swarmd.dataplane.plan.rules import UNTRACKED_MARK
from swarmd.dataplane.plan.topology import Overlay

log = logging.getLogger(__name__)

# How long the router keeps the virtual IP of a connection that it has reset. The address may have
# gone with the service's last record, and a client whose ARP requests fail sends no packet.
LINGER_SECONDS = 60.0
# Probes are repeated, because after an outage the way back may open later than the way there.
PROBE_COUNT = 5
PROBE_INTERVAL_SECONDS = 4.0
_PROBES_PER_CALL = 500  # passes need the router's thread too

_Groups = dict[tuple[str, ...], list[Connection]]  # by the options of `conntrack -D`


class ConnectionResets:
    """Each pass calls `find` before it plans, and `reset` once the new rules are in force.

    `run` it as a task.
    """

    def __init__(self, router: NetworkNamespace, helper: RootHelper) -> None:
        self._helper = helper
        self._router = router
        self._overlays: Sequence[Overlay] = ()
        self._due: _Groups = {}
        self._lingering: dict[IPv4Address, float] = {}  # until when
        self._probes_left: dict[str, int] = {}  # by doubtful address
        self._has_probes = asyncio.Event()

    async def find(self, outcome: Outcome, overlays: Sequence[Overlay], now: float) -> None:
        """Note the connections that `outcome` concerns, and end those whose client is gone."""
        self._overlays = overlays
        self._probes_left |= dict.fromkeys(map(str, outcome.doubtful), PROBE_COUNT)
        self._lingering = {ip: end for ip, end in self._lingering.items() if end > now}
        gone = set(map(str, outcome.gone))
        marks = self._entry_marks(outcome.gone)
        abandoned: _Groups = {}
        for connection in await self._connections() if gone else ():
            if selector := _path_selector(connection, gone, marks):
                self._due.setdefault(selector, []).append(connection)
            elif selector := _client_selector(connection, gone):
                abandoned.setdefault(selector, []).append(connection)
            if connection.established and connection.server.address in gone:
                self._lingering[IPv4Address(connection.client.peer_address)] = now + LINGER_SECONDS
        # Only this router knows these, so it also probes servers on other nodes. That cannot wait
        # for the new rules, because a network's devices go with its last local task.
        await self._probe(connection.server for connection in await self._forget(abandoned))

    def added_to(self, overlay: Overlay) -> Overlay:
        """Return `overlay` with the virtual IPs that clients of reset connections may send to."""
        unused = (ip for ip in self._lingering if ip not in overlay.remote)
        return replace(overlay, virtual_ips=(*unused, *overlay.virtual_ips))

    async def reset(self) -> None:
        """Forget the connections that `find` has noted, and probe their ends on this node."""
        due, self._due = self._due, {}
        await self._probe_local(
            end for c in await self._forget(due) for end in (c.client, c.server)
        )
        if self._probes_left:
            self._has_probes.set()

    async def run(self) -> None:
        """Probe the connections with doubtful addresses, until cancelled."""
        while True:
            await self._has_probes.wait()
            doubtful = self._probes_left
            self._probes_left = {ip: left - 1 for ip, left in doubtful.items() if left > 1}
            if not self._probes_left:
                self._has_probes.clear()
            sockets = await asyncio.to_thread(self._sockets)
            ends = [end for end in sockets if end.peer_address in doubtful]
            marks = self._entry_marks(map(IPv4Address, doubtful))
            for connection in await self._connections():
                is_doubtful = connection.mark in marks or not doubtful.keys().isdisjoint(
                    (connection.client.address, connection.server.address)
                )
                if connection.established and is_doubtful:
                    ends += [connection.client, connection.server]
            await self._probe_local(ends)
            await asyncio.sleep(PROBE_INTERVAL_SECONDS)

    def _sockets(self) -> list[TcpEnd]:
        """Packets between a container and another host bypass the router, and so its conntrack."""
        try:
            return listings.parse_sockets(self._helper.socket_tables())
        except OSError as error:
            log.warning("cannot list connections (%s): restart the network service", error)
            return []

    def _entry_marks(self, addresses: Iterable[IPv4Address]) -> set[int]:
        ingress = [overlay.network for overlay in self._overlays if overlay.network.ingress]
        return {entry_mark(ip) for ip in addresses for network in ingress if network.subnet_of(ip)}

    async def _connections(self) -> list[Connection]:
        try:
            listing = await self._router.run("conntrack", "-L", "-p", "tcp", "--dst-nat")
        except KernelError as error:
            log.warning("connections to tasks that are gone cannot be reset: %s", error)
            return []
        return listings.parse_connections(listing)

    async def _probe_local(self, ends: Iterable[TcpEnd]) -> None:
        local = {own.attachment.address_text for o in self._overlays for own in o.local.values()}
        await self._probe(end for end in ends if end.address in local)

    async def _probe(self, ends: Iterable[TcpEnd]) -> None:
        remaining = iter(ends)
        while batch := list(islice(remaining, _PROBES_PER_CALL)):
            await self._router.call(partial(_send_syns, batch))

    async def _forget(self, groups: _Groups) -> list[Connection]:
        """Delete connections from conntrack, and return those that were established."""
        for selector in groups:
            with suppress(KernelError):  # it fails if they have expired meanwhile
                await self._router.run("conntrack", "-D", "-p", "tcp", "--dst-nat", *selector)
        return [c for connections in groups.values() for c in connections if c.established]


def _path_selector(
    connection: Connection, gone: Container[str], marks: Container[int]
) -> tuple[str, ...]:
    """Select a connection whose server is gone, or its entry node, which has one of `marks`."""
    if connection.server.address in gone:
        return "--reply-src", connection.server.address
    return ("--mark", str(connection.mark)) if connection.mark in marks else ()


def _client_selector(connection: Connection, gone: Container[str]) -> tuple[str, ...]:
    """Select a connection whose client is gone. One outside may have a container's address."""
    client = connection.client
    if client.address not in gone or connection.mark or IPv4Address(client.peer_address) in UPLINKS:
        return ()
    return "--orig-src", client.address, "--orig-dst", client.peer_address


def _send_syns(ends: Iterable[TcpEnd]) -> None:
    for end in ends:
        with suppress(OSError), socket.socket() as sender:
            sender.setblocking(False)
            sender.setsockopt(socket.SOL_SOCKET, socket.SO_MARK, UNTRACKED_MARK)
            sender.setsockopt(socket.SOL_IP, socket.IP_TRANSPARENT, True)
            sender.bind((end.peer_address, end.peer_port))
            sender.connect_ex((end.address, end.port))
