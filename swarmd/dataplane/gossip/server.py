"""Runs a `GossipCluster` on UDP and TCP, with the swarm's keys."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from ipaddress import ip_address
from typing import Any

from swarmd.base import metrics
from swarmd.base.aio import Tasks
from swarmd.base.ratelimit import LogThrottle, TokenBucket
from swarmd.dataplane.gossip import limits, streams
from swarmd.dataplane.gossip.cluster import GossipCluster
from swarmd.dataplane.gossip.errors import BadMessage, Undecryptable
from swarmd.dataplane.gossip.keys import KeyRing
from swarmd.dataplane.gossip.outputs import Packet, StreamMessage
from swarmd.dataplane.gossip.wire import Address, Message, read_packet, read_stream

log = logging.getLogger(__name__)
# Anybody can cause these warnings.
drop_log = logging.getLogger(f"{__name__}.dropped")
drop_log.addFilter(LogThrottle())

_dropped = metrics.counter("gossip_refused_total", "Gossip messages that were dropped", "reason")


class GossipServer:
    """The sockets and the timer of one `cluster`. Call `run` once, until cancelled.

    `keys` may be replaced at any time. `on_activity` is called whenever the cluster's state may
    have changed. Whoever changes it from outside calls `flush` afterwards.
    """

    def __init__(
        self, cluster: GossipCluster, keys: KeyRing, on_activity: Callable[[], None] = lambda: None
    ) -> None:
        self.cluster = cluster
        self._keys = keys
        self._on_activity = on_activity
        self._tasks: Tasks | None = None  # while the port is open
        self._transport: asyncio.DatagramTransport | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._streams = streams.Streams(self._on_stream)
        self._decoding = asyncio.Lock()
        self._connections = asyncio.Semaphore(limits.OUTGOING_STREAMS_MAX)
        self._outgoing_bytes = 0
        self._packet_rate = TokenBucket(limits.PACKETS_BURST, limits.PACKETS_PER_SECOND)
        self._stream_rate = TokenBucket(limits.STREAMS_BURST, limits.STREAMS_PER_SECOND)

    async def run(self, ready: asyncio.Event, host: str, *, leave: bool = True) -> None:
        """Listen on `host` ("" for every interface), set `ready`, and take part in the cluster.

        With `leave`, the members are told at the end. Raises `OSError` when the port is in use.
        """
        loop = asyncio.get_running_loop()
        address = self.cluster.members.own.address
        if not host or ip_address(host).is_unspecified:
            host = "::" if ":" in address.ip else "0.0.0.0"
        server = await loop.create_server(self._streams.make, host, address.port)
        try:
            self._transport, _ = await loop.create_datagram_endpoint(
                partial(_Packets, self), (host, address.port)
            )
            async with Tasks() as self._tasks:
                self.flush()
                ready.set()
                try:
                    await asyncio.Event().wait()
                finally:
                    if leave:
                        self.leave()
                    self._tasks = None
        finally:
            self._tasks = None
            if self._timer is not None:
                self._timer.cancel()
            if self._transport is not None:
                self._transport.close()
            server.close()

    def expect_managers(self, addresses: Iterable[Address]) -> None:
        """Set the addresses of the managers, through which the cluster is joined."""
        self.cluster.expect_managers(_now(), addresses)
        self.flush()

    def leave(self) -> None:
        """Tell the members that this node leaves. They drop its entries at once."""
        self.cluster.leave()
        for output in self.cluster.take():
            if isinstance(output, Packet):
                self._send_packet(output)

    # Sending

    def flush(self) -> None:
        """Send the cluster's messages, and set the timer for its next `tick`."""
        outputs = self.cluster.take()
        if self._tasks is not None:
            for output in outputs:
                if isinstance(output, Packet):
                    self._send_packet(output)
                elif self._outgoing_bytes < limits.UNFINISHED_MAX_BYTES:
                    self._outgoing_bytes += _cost(output)
                    self._tasks.spawn(self._send_stream(output), "gossip-send")
            if self._timer is not None:
                self._timer.cancel()
            self._timer = asyncio.get_running_loop().call_at(self.cluster.wake_at(), self._tick)
        self._on_activity()

    def _tick(self) -> None:
        self.cluster.tick(_now())
        self.flush()

    def _send_packet(self, packet: Packet) -> None:
        if self._transport is not None and self._keys:
            # A member may have an IPv6 address while this node has IPv4 only.
            with suppress(ValueError):
                self._transport.sendto(self._keys.seal(packet.data), packet.to)

    async def _send_stream(self, message: StreamMessage) -> None:
        try:
            async with asyncio.timeout(2 * limits.STREAM_SECONDS), self._connections:
                response = await streams.exchange(
                    message.to,
                    streams.sealed(self._keys, message.data),
                    expects_response=message.expects_response,
                )
                if response:
                    decoded = await self._decode(response)
                    self.cluster.receive_response(_now(), decoded)
        except (OSError, TimeoutError, EOFError) as error:
            log.debug("no gossip with %s: %r", message.to.ip, error)
        except BadMessage as error:
            _drop(error, message.to.ip)
        finally:
            self._outgoing_bytes -= _cost(message)
        self.flush()

    # Receiving

    def on_packet(self, data: bytes, sender: Address) -> None:
        """Decrypt and handle a UDP packet.

        Only what has the swarm's key counts against the sender's rate, so that nobody can silence
        a member by forging its address.
        """
        if self._tasks is None:
            return
        try:
            plain = self._keys.open(data)
            cost = 1 + len(plain) // limits.PACKET_MAX_BYTES
            if not self._packet_rate.take(_now(), sender.ip, cost):
                _dropped.labels("rate").inc()
                return
            messages = read_packet(plain)
            self._packet_rate.take(_now(), sender.ip, len(messages) // 10)
            for message in messages:
                self.cluster.receive_packet(_now(), message, sender)
        except Undecryptable as error:
            _drop(error, sender.ip)
            return
        except BadMessage as error:
            _drop(error, sender.ip)
        self.flush()

    def _on_stream(self, stream: streams.Incoming, data: bytearray) -> None:
        if self._tasks is not None:
            self._tasks.spawn(self._serve(stream, data), "gossip-stream")

    async def _serve(self, stream: streams.Incoming, data: bytearray) -> None:
        response = None
        try:
            # The sender waits, within the time limit of its connection.
            while data:
                if self._stream_rate.take(_now(), stream.ip, _tokens(data)):
                    break
                await asyncio.sleep(self._stream_rate.wait_seconds(_now(), stream.ip))
            message = await self._decode(data)
            response = self.cluster.receive_stream(_now(), message)
        except BadMessage as error:
            if data:  # else the connection was dropped while the message waited
                _drop(error, stream.ip)
        self.flush()
        stream.finish(streams.sealed(self._keys, response) if response else b"")

    async def _decode(self, data: bytes | bytearray) -> Message:
        """Decode in a thread, one message at a time: a few bytes may decompress to megabytes."""
        async with self._decoding:
            plain = streams.opened(self._keys, bytes(data))
            if len(plain) <= limits.INLINE_DECODE_MAX_BYTES:
                return read_stream(plain)
            return await asyncio.to_thread(read_stream, plain)


def _now() -> float:
    return asyncio.get_running_loop().time()


def _tokens(data: bytearray) -> int:
    return 1 + len(data) // limits.STREAM_TOKEN_BYTES


def _cost(message: StreamMessage) -> int:
    """Return the memory that a waiting message takes, with its asyncio task."""
    return len(message.data) + 8192


def _drop(error: BadMessage, sender: str) -> None:
    _dropped.labels("undecryptable" if isinstance(error, Undecryptable) else "malformed").inc()
    drop_log.warning("gossip from %s was dropped: %s", sender, error)


class _Packets(asyncio.DatagramProtocol):
    def __init__(self, server: GossipServer) -> None:
        self._server = server

    def datagram_received(self, data: bytes, addr: tuple[Any, ...]) -> None:
        self._server.on_packet(data, Address(str(addr[0]), int(addr[1])))

    def error_received(self, exc: Exception) -> None:
        log.debug("a gossip packet was not delivered: %s", exc)
