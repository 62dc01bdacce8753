"""Attacks of a client without a certificate on a manager's port. Each is bounded, on loopback."""

from __future__ import annotations

import asyncio
import contextlib
import ipaddress
import ssl
from collections.abc import Callable

from swarmd.transport.connections.descriptors import raise_limit
from swarmd.transport.rpc.limits import Limits
from swarmd.transport.rpc.tls import probing_context
from tests.harness.fakes import h2peer

ROOT_CALL = "CA/GetRootCACertificate"
LARGE_BYTES = 127 << 10
CONNECT_SECONDS_MAX = 60.0
_PING = h2peer.frame("PING", 0, bytes(8))
_INITIAL_WINDOW_SIZE = 4  # the number of an HTTP/2 setting


def client_hello() -> bytes:
    """Return the first message of a TLS handshake, with the key that the server wants."""
    sent = ssl.MemoryBIO()
    with contextlib.suppress(ssl.SSLWantReadError):
        probing_context().wrap_bio(ssl.MemoryBIO(), sent).do_handshake()
    return sent.read()


def _calls(count: int, one: Callable[[int], bytes], hello: bytes = h2peer.HELLO) -> bytes:
    return hello + b"".join(one(2 * number + 1) for number in range(count))


def _root_call(stream: int) -> bytes:
    return h2peer.call(stream, ROOT_CALL)


def _blocked_responses() -> bytes:
    """A window of 0 keeps the responses in gRPC. So few would fit into the socket's buffer."""
    hello = h2peer.HELLO + h2peer.settings((_INITIAL_WINDOW_SIZE, 0))
    return _calls(Limits().anonymous.streams_max, _root_call, hello)


def _unfinished(stream: int) -> bytes:
    data = b"\0" + LARGE_BYTES.to_bytes(4) + bytes(15_000)
    return h2peer.headers(stream, ROOT_CALL) + 3 * h2peer.frame("DATA", stream, data)


def _reset(stream: int) -> bytes:
    return h2peer.call(stream, ROOT_CALL) + h2peer.number("RST_STREAM", stream, 8)


def _not_text(stream: int) -> bytes:
    if stream % 4 == 1:
        return h2peer.call(stream, "\xff/\xff")
    return h2peer.call(stream, "NodeCA/IssueNodeCertificate", b"\xff", ("x", "\xff"))


ATTACKS: dict[str, tuple[int, bool, Callable[[], bytes]]] = {
    # Connections at a time; whether they complete a TLS handshake; what each sends.
    "silent": (2500, False, bytes),
    "half handshakes": (2500, False, client_hello),
    "unfinished requests": (300, True, lambda: _calls(4, _unfinished)),
    "unread responses": (300, True, lambda: _calls(800, _root_call)),
    "unread responses within the frame limit": (300, True, _blocked_responses),
    "rapid reset": (300, True, lambda: _calls(800, _reset)),
    "resets within the frame limit": (300, True, lambda: _calls(20, _reset)),
    "pings": (300, True, lambda: h2peer.HELLO + _PING * 10_000),
    "pings within the frame limit": (300, True, lambda: h2peer.HELLO + _PING * 60),
    "no text": (300, True, lambda: _calls(4, _not_text)),
}


async def flood(attack: str, ip: str, port: int, seconds: float) -> int:
    """Attack, reading nothing. Returns how many connections have sent their data.

    `seconds` count from the first that has, since a busy machine can take long to connect.
    """
    assert ipaddress.ip_address(ip).is_loopback
    raise_limit()
    count, with_tls, make = ATTACKS[attack]
    data, context, sent = make(), probing_context() if with_tls else None, 0

    async def again_and_again() -> None:
        nonlocal sent
        loop = asyncio.get_running_loop()
        while True:
            with contextlib.suppress(OSError):
                transport, _ = await loop.create_connection(asyncio.Protocol, ip, port, ssl=context)
                try:
                    if not transport.is_closing():
                        transport.pause_reading()
                        transport.write(data)
                        sent += 1
                        if sent == 1:
                            end.reschedule(loop.time() + seconds)
                    await asyncio.sleep(2)
                finally:
                    transport.abort()
            await asyncio.sleep(0.1)

    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(CONNECT_SECONDS_MAX) as end, asyncio.TaskGroup() as group:
            for _ in range(count):
                group.create_task(again_and_again())
    return sent


async def flood_with_calls(ip: str, port: int, seconds: float) -> int:
    """Keep as many valid calls open as the port allows. Returns how many were answered.

    A follower forwards them to the leader, where they arrive beside Raft's messages. `seconds`
    count from the first response, since a busy machine can take long for the handshakes.
    """
    assert ipaddress.ip_address(ip).is_loopback
    limits, answered = Limits().anonymous, 0

    async def one_connection() -> None:
        nonlocal answered
        while True:
            with contextlib.suppress(OSError, EOFError):
                reader, writer = await asyncio.open_connection(ip, port, ssl=context)
                try:
                    writer.write(_calls(limits.streams_max, _root_call))
                    writer.write(h2peer.number("WINDOW_UPDATE", 0, 1 << 30))
                    stream = 2 * limits.streams_max + 1
                    while True:
                        head = await reader.readexactly(9)
                        await reader.readexactly(int.from_bytes(head[:3]))
                        if h2peer.KINDS[head[3]] == "HEADERS" and head[4] & 1:  # a call has ended
                            writer.write(h2peer.call(stream, ROOT_CALL))
                            answered, stream = answered + 1, stream + 2
                            if answered == 1:
                                end.reschedule(asyncio.get_running_loop().time() + seconds)
                finally:
                    writer.transport.abort()
            await asyncio.sleep(0.1)

    context = probing_context()
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(CONNECT_SECONDS_MAX) as end, asyncio.TaskGroup() as group:
            for _ in range(limits.connections_max):
                group.create_task(one_connection())
    return answered
