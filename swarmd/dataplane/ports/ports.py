"""Holds each published port with a bound socket.

The firewall takes IPv4 packets before any socket sees them. The socket tells us that the port is
free, so that we take no other program's traffic, and tells later programs that it is not. The IPv6
sockets are those on which `proxy` listens.
"""

from __future__ import annotations

import errno
import socket
from collections.abc import Collection
from ipaddress import IPv6Address

from msgspec.structs import replace

from swarmd.dataplane.plan.balancing import HostPort
from swarmd.dataplane.protocol import NodeConfig

_KINDS = {
    "tcp": (socket.SOCK_STREAM, socket.IPPROTO_TCP),
    "udp": (socket.SOCK_DGRAM, socket.IPPROTO_UDP),
    "sctp": (socket.SOCK_STREAM, socket.IPPROTO_SCTP),
}
_UNSUPPORTED = (errno.EPROTONOSUPPORT, errno.ESOCKTNOSUPPORT, errno.EAFNOSUPPORT)


class PortHolder:
    """The sockets of the published ports, in the namespace of the calling thread."""

    def __init__(self) -> None:
        # By the ports' IPv4 and IPv6 parts. None where the kernel lacks the protocol or the family.
        self._sockets: dict[HostPort, socket.socket | None] = {}
        self._reserved: set[tuple[str, int]] = set()

    def reserve_for(self, node: NodeConfig) -> None:
        """Never hold the swarm's own ports, not even while their owner restarts."""
        self._reserved = {
            ("tcp", node.manager_port),
            ("tcp", node.gossip_port),
            ("udp", node.gossip_port),
            ("udp", node.vxlan_port),
        }

    def acquire(self, port: HostPort) -> int:
        """Hold `port`, or with number 0 a free one, and return its number. Raises `OSError`."""
        for part in _parts(port):
            port = HostPort(port.protocol, self._bind(replace(part, number=port.number)))
        return port.number

    def socket_of(self, part: HostPort) -> socket.socket | None:
        """Return the socket that holds the IPv4 or IPv6 part of a port, if there is one."""
        return self._sockets.get(part)

    def hold_only(self, ports: Collection[HostPort]) -> dict[HostPort, OSError]:
        """Release all other ports. Returns the parts of `ports` that cannot be held, and why."""
        parts = dict.fromkeys(part for port in ports for part in _parts(port))
        for part in self._sockets.keys() - parts.keys():
            self._release(part)
        failed = {}
        for part in parts:
            try:
                self._bind(part)
            except OSError as error:
                failed[part] = error
        return failed

    def _release(self, part: HostPort) -> None:
        if holder := self._sockets.pop(part, None):
            holder.close()

    def _bind(self, part: HostPort) -> int:
        if (part.protocol, part.number) in self._reserved:
            self._release(part)
            raise OSError(errno.EPERM, "the swarm itself needs it; publish another port")
        if part in self._sockets:
            return part.number
        is_ipv6 = isinstance(part.address, IPv6Address)
        if is_ipv6 and part.protocol == "sctp":
            raise OSError(errno.EPROTONOSUPPORT, "SCTP is published on IPv4 addresses only")
        family = socket.AF_INET6 if is_ipv6 else socket.AF_INET
        try:
            holder = socket.socket(family, *_KINDS[part.protocol])
        except OSError as error:
            if error.errno not in _UNSUPPORTED or not part.number:
                raise
            self._sockets[part] = (
                None  # without SCTP or IPv6 in the kernel, no program has the port
            )
            return part.number
        try:
            if is_ipv6:
                holder.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, True)
            # Closed connections of an earlier user must not be in the way; but a socket that keeps
            # the option, and does not listen, would let others have the port too.
            reuse = part.protocol == "tcp" and part.number != 0
            holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, reuse)
            holder.bind((str(part.address), part.number))
            holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, False)
        except OSError:
            holder.close()
            raise
        number: int = holder.getsockname()[1]
        self._sockets[replace(part, number=number)] = holder
        return number


def _parts(port: HostPort) -> list[HostPort]:
    parts = [part for part in (port.ipv4, port.ipv6) if part]
    return parts[:1] if port.protocol == "sctp" else parts


def describe_failure(port: HostPort, error: OSError) -> str:
    """Return for the user why a port cannot be published."""
    if error.errno == errno.EADDRINUSE:
        return (
            f"port {port} is already in use by another program on this host: "
            "stop that program, or publish another port"
        )
    if error.errno == errno.EADDRNOTAVAIL:
        return (
            f"port {port} cannot be published, because this host does not have that address: "
            "name one that it has, or add a constraint for the node with the address"
        )
    return f"port {port} cannot be published on this host: {error.strerror}"
