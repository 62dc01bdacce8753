"""Tests whether gossip passes between this node and another, in each direction. Changes nothing."""

from __future__ import annotations

import asyncio
import enum
import socket
from contextlib import suppress

from swarmd.api import networkdb as pb
from swarmd.dataplane.gossip import streams
from swarmd.dataplane.gossip.cluster import GossipCluster
from swarmd.dataplane.gossip.errors import BadMessage
from swarmd.dataplane.gossip.keys import KeyRing
from swarmd.dataplane.gossip.memberlist import ClusterMember
from swarmd.dataplane.gossip.networkdb import encode_message
from swarmd.dataplane.gossip.wire import (
    Ack,
    Address,
    IndirectPing,
    Ping,
    read_packet,
    read_stream,
    write,
    write_user_stream,
)

TIMEOUT_SECONDS = 3.0
_RESEND_SECONDS = 0.5
_POLL_SECONDS = 0.01
_DGRAM = socket.SOCK_DGRAM | socket.SOCK_NONBLOCK


class ProbeResult(enum.Enum):
    """What came of a test."""

    OK = enum.auto()
    NO_RESPONSE = enum.auto()
    REFUSED = enum.auto()  # nothing listens, or a firewall rejects
    FOREIGN = enum.auto()  # something listens that lacks the swarm's keys


async def probe_tcp(to: Address, keys: KeyRing) -> ProbeResult:
    """Ping the node at `to` over TCP."""
    try:
        async with asyncio.timeout(TIMEOUT_SECONDS):
            ping = streams.sealed(keys, write(Ping(1, "")))
            response = await streams.exchange(to, ping, expects_response=True)
        is_ack = isinstance(read_stream(streams.opened(keys, response)), Ack)
    except (BadMessage, EOFError, ConnectionResetError):
        return ProbeResult.FOREIGN
    except ConnectionRefusedError:
        return ProbeResult.REFUSED
    except OSError:
        return ProbeResult.NO_RESPONSE
    return ProbeResult.OK if is_ack else ProbeResult.FOREIGN


async def probe_udp(to: Address, keys: KeyRing, back: ClusterMember | None = None) -> ProbeResult:
    """Ping the node at `to` over UDP. With `back`, have it ping that member instead."""
    loop = asyncio.get_running_loop()
    ping = Ping(1, "") if back is None else IndirectPing(1, back.name, back.address, nack=False)
    try:
        # Not connected, since a host with several addresses may respond from another.
        with socket.socket(socket.AF_INET6 if ":" in to.ip else socket.AF_INET, _DGRAM) as sock:
            for _ in range(round(TIMEOUT_SECONDS / _RESEND_SECONDS)):
                sock.sendto(keys.seal(write(ping)), to)
                with suppress(TimeoutError, BadMessage):
                    async with asyncio.timeout(_RESEND_SECONDS):
                        if Ack(1) in read_packet(keys.open(await loop.sock_recv(sock, 65535))):
                            return ProbeResult.OK
    except OSError:
        pass
    return ProbeResult.NO_RESPONSE


async def probe_tcp_back(cluster: GossipCluster, to: ClusterMember, keys: KeyRing) -> ProbeResult:
    """Have a member connect to this node: it responds to a bulk sync on a new connection."""
    request = pb.BulkSyncMessage(
        unsolicited=True,
        node_name=cluster.members.own.name,
        payload=encode_message(pb.COMPOUND, pb.CompoundMessage()),
    )
    data = streams.sealed(keys, write_user_stream(encode_message(pb.BULK_SYNC, request)))
    before = to.bulk_syncs
    with suppress(OSError):
        async with asyncio.timeout(TIMEOUT_SECONDS):
            await streams.exchange(to.address, data, expects_response=False)
            while True:
                if to.bulk_syncs != before:
                    return ProbeResult.OK
                await asyncio.sleep(_POLL_SECONDS)
    return ProbeResult.NO_RESPONSE
