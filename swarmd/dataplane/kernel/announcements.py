"""Tells whether the kernel has announced a change in a network namespace (netlink(7)).

The content of an announcement is not used. The caller reads the new state with `ip`.
"""

from __future__ import annotations

import errno
import socket
import struct
from contextlib import suppress

from swarmd.dataplane.kernel.namespaces import KernelError, NetworkNamespace

# Masks of multicast groups, from linux/rtnetlink.h and linux/xfrm.h.
_LINK, _NEIGHBOUR, _TC, _IPV4_ADDRESS, _IPV4_ROUTE, _IPV4_RULE = 0x1, 0x4, 0x8, 0x10, 0x40, 0x80
_ROUTE_GROUPS = _LINK | _NEIGHBOUR | _TC | _IPV4_ADDRESS | _IPV4_ROUTE | _IPV4_RULE
_XFRM_GROUPS = 0x4 | 0x8  # states and policies
_NETLINK_XFRM = 6
_AF_BRIDGE = 7
_NEIGHBOUR_TYPES = (28, 29, 30)  # RTM_NEWNEIGH, RTM_DELNEIGH, RTM_GETNEIGH
# A message's type, the port of the program that has caused it, and its address family.
_HEAD = struct.Struct("=4xH6xIB")


class Announcements:
    """Devices, addresses, neighbours, filters, routes, routing rules and IPsec of one namespace."""

    def __init__(self, namespace: NetworkNamespace) -> None:
        self._namespace = namespace
        self._sockets: list[socket.socket] = []

    async def take(self) -> bool:
        """Return whether anything may have changed since the last call. Raises `KernelError`."""
        if not self._sockets:
            try:
                await self._namespace.call(self._subscribe)
            except OSError as error:
                raise KernelError(f"cannot follow the kernel's changes: {error}") from error
            return True
        return any([_drain(sock) for sock in self._sockets])  # noqa: C419 (drains all)

    def _subscribe(self) -> None:
        self._sockets.append(_subscription(socket.NETLINK_ROUTE, _ROUTE_GROUPS))
        with suppress(OSError):  # a kernel without XFRM holds no states
            self._sockets.append(_subscription(_NETLINK_XFRM, _XFRM_GROUPS))


def _subscription(protocol: int, groups: int) -> socket.socket:
    sock = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_NONBLOCK, protocol)
    try:
        sock.bind((0, groups))
    except OSError:
        sock.close()
        raise
    return sock


def _drain(sock: socket.socket) -> bool:
    has_changed = False
    while True:
        try:
            kind, sender, family = _HEAD.unpack(sock.recv(_HEAD.size).ljust(_HEAD.size))
        except BlockingIOError:
            return has_changed
        except OSError as error:
            if error.errno != errno.ENOBUFS:
                raise KernelError(f"cannot follow the kernel's changes: {error}") from error
            has_changed = True  # messages were lost
            continue
        # ARP renews its cache all the time, and never touches our permanent entries.
        is_arp = sock.proto == socket.NETLINK_ROUTE and kind in _NEIGHBOUR_TYPES and not sender
        has_changed |= not is_arp or family == _AF_BRIDGE
