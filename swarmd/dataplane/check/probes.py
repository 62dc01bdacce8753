"""Sends test packets through the tunnels of an overlay network."""

from __future__ import annotations

import asyncio
import os
import socket
import struct
from collections.abc import Collection
from contextlib import suppress
from ipaddress import IPv4Address

from swarmd.dataplane.kernel.namespaces import NetworkNamespace

ATTEMPTS = 3
ATTEMPT_SECONDS = 0.7
_IP_HEADER_BYTES = 20
_ICMP_HEADER = struct.Struct("!BBHHH")
_ECHO_REQUEST = 8
_IP_MTU_DISCOVER, _IP_MTU = 10, 14
_PMTUDISC_PROBE = 3  # do not fragment, and ignore what is known of the path


async def allow_ping(router: NetworkNamespace) -> None:
    """Let this process open ping sockets in the router, which needs no CAP_NET_RAW."""
    await router.set_sysctls({"ipv4/ping_group_range": f"{os.getegid()}\t{os.getegid()}"})


async def largest_echo(
    router: NetworkNamespace,
    source: IPv4Address,
    targets: Collection[IPv4Address],
    sizes: Collection[int],
) -> int:
    """Ping `targets` with IP packets of `sizes` bytes; return the largest that came back, or 0."""
    loop, largest = asyncio.get_running_loop(), 0
    kind = socket.SOCK_DGRAM | socket.SOCK_NONBLOCK
    with await router.call(
        lambda: socket.socket(socket.AF_INET, kind, socket.IPPROTO_ICMP)
    ) as sock:
        sock.setsockopt(socket.SOL_IP, _IP_MTU_DISCOVER, _PMTUDISC_PROBE)
        sock.bind((str(source), 0))
        for _ in range(ATTEMPTS):
            for size in (size for size in sizes if size > largest):
                # The kernel fills in the id and the checksum.
                request = _ICMP_HEADER.pack(_ECHO_REQUEST, 0, 0, 0, size)
                for target in targets:
                    with suppress(OSError):
                        sock.sendto(request.ljust(size - _IP_HEADER_BYTES), (str(target), 0))
            with suppress(TimeoutError):
                async with asyncio.timeout(ATTEMPT_SECONDS):
                    while largest < max(sizes):
                        reply = await loop.sock_recv(sock, 65535)
                        largest = max(largest, len(reply) + _IP_HEADER_BYTES)
                    break
    return largest


def route_mtu(host: str, port: int) -> int | None:
    """Return the MTU of this host's route to `host`; None if there is none. Sends nothing."""
    with suppress(OSError), socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        sock.connect((host, port))
        return sock.getsockopt(socket.SOL_IP, _IP_MTU)
    return None
