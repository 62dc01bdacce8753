"""This node's gossip port: runs a `Core` on UDP and TCP, with the swarm's keys."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from ipaddress import ip_address
from typing import Any

from swarmd.base import metrics
from swarmd.base.aio import Lane, Tasks
from swarmd.base.entropy import Entropy
from swarmd.base.ratelimit import LogThrottle
from swarmd.gossip import limits, streams
from swarmd.gossip.core import Core
from swarmd.gossip.errors import BadMessage, Undecryptable
from swarmd.gossip.keys import KeyRing
from swarmd.gossip.outputs import GossipCall, Output, Packet
from swarmd.gossip.portions import portion_packets_max, portions
from swarmd.gossip.shares import PacketTimes, Turns
from swarmd.gossip.wire import Address, Message, PushPull, read_packet, read_stream

log = logging.getLogger(__name__)
# Strangers can cause these warnings, so they are limited to one line a minute.
complaints = logging.getLogger(f"{__name__}.refused")
complaints.addFilter(LogThrottle())

_refused = metrics.counter("gossip_refused_total", "Gossip messages that were dropped", "reason")
NAME_BYTES = 6


class GossipPort:
    """Makes this node a member of the gossip ring, with a new name at each start.

    Call `run` once, until cancelled.
    """

    def __init__(self, address: Address, keys: KeyRing, entropy: Entropy) -> None:
        """`address` is where other nodes reach this one. `keys` may be replaced at any time."""
        self._address = address
        self._keys = keys
        self._entropy = entropy
        self._tasks: Tasks | None = None
        self._transport: asyncio.DatagramTransport | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._lane = Lane("gossip")
        self._streams = streams.Streams(self._on_stream)
        self._turns = Turns()
        self._waiting: list[streams.Incoming] = []  # their push/pulls are handled, not answered
        self._calls = 0
        self._times = PacketTimes()
        self.core: Core | None = None
        """The state machine while the port is open, else None."""

    async def run(self, ready: asyncio.Event, host: str, nodes: Iterable[Address] = ()) -> None:
        """Listen on `host` ("" for every interface) and take part in the ring.

        `nodes` are addresses of members known before a restart. Raises `OSError` when the port is
        in use.
        """
        loop = asyncio.get_running_loop()
        if not host or ip_address(host).is_unspecified:
            host = "::" if ":" in self._address.ip else "0.0.0.0"
        server = await loop.create_server(self._streams.make, host, self._address.port)
        try:
            self._transport, _ = await loop.create_datagram_endpoint(
                partial(_Packets, self), (host, self._address.port)
            )
            async with Tasks() as self._tasks:
                name = self._entropy.token(NAME_BYTES).hex()
                self.core = Core(name, self._address, self._entropy, loop.time())
                self.core.look_for(loop.time(), nodes)
                self._flush(self.core)
                ready.set()
                await asyncio.Event().wait()
        finally:
            self._leave()
            server.close()
            self._lane.close()

    def expect_managers(self, addresses: Iterable[Address]) -> None:
        """Set the addresses of the managers, to keep in contact with them."""
        if self.core is not None:
            self.core.expect_managers(self._now(), addresses)
            self._flush(self.core)

    def _leave(self) -> None:
        core, self.core, self._tasks = self.core, None, None
        if self._timer is not None:
            self._timer.cancel()
        if self._transport is None:
            return
        if core is not None:
            core.leave()
            for output in core.take():
                if isinstance(output, Packet):
                    self._send(output)
        self._transport.close()

    def _now(self) -> float:
        return asyncio.get_running_loop().time()

    # Out

    def _flush(self, core: Core) -> None:
        """Send the messages that `core` wants to send, and set the timer for its next `tick`."""
        for output in core.take():
            self._put(output)
        if self._timer is not None:
            self._timer.cancel()
        loop = asyncio.get_running_loop()
        self._timer = loop.call_at(core.wake_at(), self._tick)

    def _put(self, output: Output) -> None:
        if isinstance(output, Packet):
            self._send(output)
        elif self._tasks is not None and self._calls < limits.calls_max:
            self._calls += 1
            self._tasks.spawn(self._call(output), "gossip-call")

    def _send(self, packet: Packet) -> None:
        if self._transport is not None and self._keys:
            # A member may have an IPv6 address while this node has IPv4 only.
            with suppress(ValueError):
                self._transport.sendto(self._keys.seal(packet.text), packet.to)

    def _tick(self) -> None:
        if self.core is not None:
            self.core.tick(self._now())
            self._flush(self.core)

    async def _call(self, wanted: GossipCall) -> None:
        ip = wanted.to.ip
        try:
            sealed = streams.sealed(self._keys, wanted.text)
            answer = await streams.call(wanted.to, sealed, answered=wanted.answered)
            if answer:
                async with self._turns.take(ip):
                    await self._handle(await self._read(answer), Core.answer)
        except (OSError, TimeoutError, EOFError) as error:
            log.debug("no gossip with %s: %r", ip, error)
        except BadMessage as error:
            self.refuse(error, ip)
        finally:
            self._calls -= 1

    # In

    def on_packet(self, data: bytes, sender: Address) -> None:
        """Decrypt and handle a UDP packet, unless its sender has used too much processor time."""
        core = self.core
        if core is None or not self._times.admits(sender.ip, self._now(), core.members):
            return
        began = time.thread_time()
        try:
            for message in read_packet(self._keys.open(data)):
                core.hear(self._now(), message, sender)
        except BadMessage as error:
            self.refuse(error, sender.ip)
        self._flush(core)
        self._times.spend(sender.ip, time.thread_time() - began)

    def _on_stream(self, stream: streams.Incoming, data: bytearray) -> None:
        if self._tasks is not None:
            self._tasks.spawn(self._serve(stream, data), "gossip-stream")

    async def _serve(self, stream: streams.Incoming, data: bytearray) -> None:
        answer = b""
        async with self._turns.take(stream.ip):
            try:
                parts = await self._read(data)
                if self.core is not None and isinstance(parts[0], PushPull):
                    await self._handle(parts, Core.receive)
                    self._waiting.append(stream)
                elif self.core is not None:
                    answer = self.core.request(self._now(), parts[0]) or b""
                    self._flush(self.core)
            except BadMessage as error:
                if data:  # else the connection was dropped while the message waited
                    self.refuse(error, stream.ip)
        if stream in self._waiting:
            await self._reply()
        else:
            stream.finish(streams.sealed(self._keys, answer) if answer else b"")

    async def _reply(self) -> None:
        """Answer all nodes that have sent their full state and wait for ours.

        When many nodes join, they are announced together.
        """
        async with self._turns.take(""):
            waiting, self._waiting = self._waiting, []
            if waiting and (core := self.core) is not None:
                text = core.reply()
                for number, output in enumerate(core.take(), 1):
                    self._put(output)
                    if number % portion_packets_max == 0:
                        await asyncio.sleep(0)
                self._flush(core)
                for stream in waiting:
                    stream.finish(streams.sealed(self._keys, text))

    async def _handle(
        self, parts: list[Message], handle: Callable[[Core, float, Any], None]
    ) -> None:
        """Pass the parts of a message to `handle`. Other tasks run between two parts."""
        for part in parts:
            if self.core is not None:
                handle(self.core, self._now(), part)
                self._flush(self.core)
            await asyncio.sleep(0)

    async def _read(self, data: bytes | bytearray) -> list[Message]:
        def read() -> list[Message]:
            return portions(read_stream(streams.opened(self._keys, bytes(data))))

        return read() if len(data) <= limits.thread_bytes_max else await self._lane.run(read)

    def refuse(self, error: BadMessage, sender: str) -> None:
        """Count and log a message that was dropped."""
        reason = "undecryptable" if isinstance(error, Undecryptable) else "malformed"
        _refused.labels(reason).inc()
        complaints.warning("gossip from %s was dropped: %s", sender, error)


class _Packets(asyncio.DatagramProtocol):
    """The UDP socket: passes received packets to the gossip port."""

    def __init__(self, port: GossipPort) -> None:
        self._port = port

    def datagram_received(self, data: bytes, addr: tuple[Any, ...]) -> None:
        self._port.on_packet(data, Address(str(addr[0]), int(addr[1])))

    def error_received(self, exc: Exception) -> None:
        log.debug("a gossip packet was not delivered: %s", exc)
