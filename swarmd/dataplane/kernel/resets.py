"""Resets the TCP connections that the router has sent on to a task that is gone.

Conntrack repeats its first decision for as long as a connection lasts, so such a connection would
hang until TCP gives up. Without its entry, the next packet goes to another task or to the router,
and either responds with a reset.

A connection to a container's own address bypasses the router. If the container's host has failed,
so that nothing closes the connection, its packets are led to the router, which rejects them.
"""

from __future__ import annotations

import asyncio
import logging
import socket
from collections.abc import Iterable
from contextlib import suppress
from ipaddress import IPv4Address
from itertools import compress

from msgspec.structs import replace

from swarmd.dataplane.kernel.namespaces import KernelError, NetworkNamespace
from swarmd.dataplane.plan import listings
from swarmd.dataplane.plan.objects import Connection
from swarmd.dataplane.plan.rules import UNTRACKED_MARK
from swarmd.dataplane.plan.topology import Overlay

log = logging.getLogger(__name__)

# How long the router keeps the virtual IP of a connection that it has reset. The address may have
# gone with the service's last record, and a client whose ARP requests fail sends no packet.
LINGER_SECONDS = 60.0
# The gossip drops all records of a node whose network service is away for a few seconds, as during
# an upgrade. Its containers still run, so their connections are kept while its host responds.
RESTART_SECONDS = 30.0
RESPONSE_TIMEOUT_SECONDS = 0.5
# How long packets to the containers of a failed host are rejected. That includes the first
# keepalive probe of an idle connection, which Linux sends after two hours.
LOST_SECONDS = 3 * 3600.0
# The rejection begins this long after the records have disappeared. Gossip drops a host sooner than
# the managers replace its tasks, and a direct connection should survive a short partition.
PARTITION_SECONDS = 15.0


class ConnectionResets:
    """Each pass calls `find` before it plans, and `reset` once the new rules are in force."""

    def __init__(self, router: NetworkNamespace) -> None:
        self._router = router
        # For each container's address: its host ("" for this one), and when it last had a record.
        self._containers: dict[IPv4Address, tuple[str, float]] = {}
        self._due: list[Connection] = []
        self._lost_since: dict[IPv4Address, float] = {}
        self.destinations: dict[IPv4Address, float] = {}
        """The addresses that clients of reset connections may still send to, and until when."""

    async def find(self, overlays: Iterable[Overlay], gossip_port: int, now: float) -> None:
        """Note the connections to containers that have lost their record since the last call.

        A draining task keeps its record. Only a loss counts, never an absence: a process that has
        just started may not know all records yet.
        """
        present: dict[IPv4Address, tuple[str, float]] = {}
        for overlay in overlays:
            present |= dict.fromkeys(overlay.local, ("", now))
            present |= {ip: (str(peer.record.host), now) for ip, peer in overlay.remote.items()}
        lost = {ip: entry for ip, entry in self._containers.items() if ip not in present}
        silent = {host for host, seen_at in lost.values() if now < seen_at + RESTART_SECONDS}
        silent -= {"", *(host for host, _ in present.values())}
        responses = await asyncio.gather(*(_responds(host, gossip_port) for host in silent))
        restarting = set(compress(silent, responses))
        gone = {ip for ip, (host, _) in lost.items() if host not in restarting}
        self._containers = present | {ip: lost[ip] for ip in lost.keys() - gone}
        self.destinations = {ip: end for ip, end in self.destinations.items() if end > now}
        self._lost_since = {
            ip: since
            for ip, since in self._lost_since.items()
            if now < since + LOST_SECONDS and ip not in present
        } | {ip: now for ip in gone if lost[ip][0] in silent}
        if not gone:
            return
        try:
            listing = await self._router.run("conntrack", "-L", "-p", "tcp", "--dst-nat")
        except KernelError as error:
            log.warning("connections to tasks that are gone cannot be reset: %s", error)
            return
        for connection in listings.parse_connections(listing, set(map(str, gone))):
            self._due.append(connection)
            if connection.established:
                self.destinations[IPv4Address(connection.destination[0])] = now + LINGER_SECONDS

    def with_lost(self, overlay: Overlay, now: float) -> Overlay:
        """Return `overlay` with the addresses that `find` has seen disappear with their host."""
        lost = {ip for ip, since in self._lost_since.items() if now >= since + PARTITION_SECONDS}
        if overlay.network.ingress or not lost:
            return overlay
        used = {overlay.balancer, *overlay.virtual_ips}
        used |= {subnet.gateway for subnet in overlay.network.subnets}
        used |= {record.virtual_ip for record in overlay.endpoints if record.virtual_ip}
        unused = sorted(lost - used - self.destinations.keys())
        return replace(overlay, lost=tuple(filter(overlay.network.subnet_of, unused)))

    async def reset(self) -> None:
        """Forget the connections that `find` has noted, and make their clients send a packet."""
        due, self._due = self._due, []
        for backend in {connection.backend for connection in due}:
            selector = ("-p", "tcp", "--reply-src", backend, "--dst-nat")
            with suppress(KernelError):  # it fails if they have expired meanwhile
                await self._router.run("conntrack", "-D", *selector)
        if established := [connection for connection in due if connection.established]:
            await self._router.call(lambda: _prompt_clients(established))


async def _responds(host: str, port: int) -> bool:
    """Return whether the kernel of `host` accepts or refuses a TCP connection."""
    try:
        with socket.socket() as sock, suppress(ConnectionRefusedError):
            sock.setblocking(False)
            async with asyncio.timeout(RESPONSE_TIMEOUT_SECONDS):
                await asyncio.get_running_loop().sock_connect(sock, (host, port))
    except OSError:
        return False
    return True


def _prompt_clients(connections: Iterable[Connection]) -> None:
    """Send each client a SYN in the name of its server, to which it responds with an ACK.

    That is RFC 5961's challenge, and the ACK gets the reset. A client that waits for a response
    would otherwise send nothing. It works for virtual IPs; the host lets no such SYN out to a
    client of the mesh.
    """
    for connection in connections:
        with suppress(OSError), socket.socket() as sender:
            sender.setblocking(False)
            sender.setsockopt(socket.SOL_SOCKET, socket.SO_MARK, UNTRACKED_MARK)
            sender.bind(connection.destination)
            sender.connect_ex(connection.client)
