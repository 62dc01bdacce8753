"""Holds each published port with a bound socket.

The firewall takes the packets before any socket sees them. The socket tells us that the port is
free, so that we take no other program's traffic, and tells later programs that it is not.
"""

from __future__ import annotations

import errno
import socket
from collections.abc import Collection

from swarmd.worker.network.balancing import HostPort
from swarmd.worker.network.protocol import NodeConfig

_KINDS = {
    "tcp": (socket.SOCK_STREAM, socket.IPPROTO_TCP),
    "udp": (socket.SOCK_DGRAM, socket.IPPROTO_UDP),
    "sctp": (socket.SOCK_STREAM, socket.IPPROTO_SCTP),
}


class PortHolder:
    """The sockets of the published ports, in the namespace of the calling thread."""

    def __init__(self) -> None:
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

    def acquire(self, port: HostPort) -> HostPort:
        """Hold `port`, or with number 0 a free one, and return it. Raises `OSError`."""
        if (port.protocol, port.number) in self._reserved:
            if holder := self._sockets.pop(port, None):
                holder.close()
            raise OSError(errno.EPERM, "the swarm itself needs it; publish another port")
        if port in self._sockets:
            return port
        try:
            holder = socket.socket(socket.AF_INET, *_KINDS[port.protocol])
        except OSError as error:
            if error.errno not in (errno.EPROTONOSUPPORT, errno.ESOCKTNOSUPPORT) or not port.number:
                raise
            self._sockets[port] = None  # without SCTP in the kernel, no program has the port
            return port
        try:
            # Closed connections of an earlier user must not be in the way; but a socket that keeps
            # the option, and does not listen, would let others have the port too.
            reuse = port.protocol == "tcp" and port.number != 0
            holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, reuse)
            holder.bind((str(port.address or ""), port.number))
            holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, False)
        except OSError:
            holder.close()
            raise
        port = HostPort(port.protocol, holder.getsockname()[1], port.address)
        self._sockets[port] = holder
        return port

    def hold_only(self, ports: Collection[HostPort]) -> dict[HostPort, OSError]:
        """Release all other ports. Returns those of `ports` that cannot be held, with the cause."""
        for port in [port for port in self._sockets if port not in ports]:
            if holder := self._sockets.pop(port):
                holder.close()
        failed = {}
        for port in ports:
            try:
                self.acquire(port)
            except OSError as error:
                failed[port] = error
        return failed


def describe_failure(port: HostPort, error: OSError) -> str:
    """Return for the user why a port cannot be published."""
    if error.errno == errno.EADDRINUSE:
        return (
            f"port {port} is already in use by another program on this host: "
            "stop that program, or publish another port"
        )
    return f"port {port} cannot be published on this host: {error.strerror}"
