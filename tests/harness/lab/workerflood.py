"""Attacks of a worker on a manager's memory. Each is bounded in time and size, on loopback."""

from __future__ import annotations

import asyncio
import contextlib
import gzip
import ipaddress
from collections.abc import Callable
from pathlib import Path

from swarmd import api
from swarmd.transport.rpc.limits import Limits
from swarmd.transport.rpc.tls import Credentials, client_context
from tests.harness.fakes import h2peer

HEARTBEAT, LOGS = "Dispatcher/Heartbeat", "LogBroker/PublishLogs"
ENDLESS = "LogBroker/ListenSubscriptions"
LARGE_BYTES, FRAME_BYTES = 500_000, 16_000
# A request of any type, with one large field that no type has.
LARGE = b"\xfa\x7f" + api.ConfigSpec(data=bytes(LARGE_BYTES)).SerializeToString()[1:]
GZIP_BOMB = gzip.compress(bytes(50 << 20))
GZIP = ("grpc-encoding", "gzip")


def credentials_in(swarm_dir: Path) -> Credentials:
    """Return the certificate and key of the node whose state is in `swarm_dir`."""
    names = ("swarm-root-ca.crt", "swarm-node.crt", "swarm-node.key")
    roots, certificate, key = ((swarm_dir / "certificates" / name).read_bytes() for name in names)
    lines = [line for line in key.splitlines(keepends=True) if line.strip() and b":" not in line]
    return Credentials(roots, certificate, b"".join(lines))


def _data(stream: int, data: bytes, size: int = FRAME_BYTES) -> bytes:
    pieces = (data[at : at + size] for at in range(0, len(data), size))
    return b"".join(h2peer.frame("DATA", stream, piece) for piece in pieces)


def _in_two_steps(
    method: str, data: bytes, size: int = FRAME_BYTES
) -> Callable[[int], list[bytes]]:
    """The rest follows when the manager has seen the length, and has opened its window."""
    return lambda stream: [
        h2peer.headers(stream, method) + _data(stream, data[:100]),
        _data(stream, data[100:], size),
    ]


# By name: the bytes for one stream, in steps. Each step is sent for all streams of a connection.
ATTACKS: dict[str, Callable[[int], list[bytes]]] = {
    "many streams": lambda stream: [h2peer.call(stream, ENDLESS)],
    "headers": lambda stream: [h2peer.call(stream, ENDLESS, b"", *[("a", "bc")] * 45)],
    "cancelled calls": lambda stream: [
        h2peer.call(stream, HEARTBEAT) + h2peer.number("RST_STREAM", stream, 8)
    ],
    "compressed messages": lambda stream: [
        h2peer.headers(stream, LOGS, GZIP) + _data(stream, h2peer.message(GZIP_BOMB, 1))
    ],
    "messages that nobody reads": lambda stream: [
        h2peer.headers(stream, ENDLESS) + _data(stream, h2peer.message(b"") * 3000)
    ],
    "tiny frames": _in_two_steps(LOGS, h2peer.message(LARGE)[:2000], 1),
    "finished messages": _in_two_steps(ENDLESS, h2peer.message(LARGE)),
    "unfinished messages": _in_two_steps(HEARTBEAT, h2peer.message(LARGE)[:-1]),
}
# Connections, and streams on each: far too many, and few enough to get past the first step.
SHAPES = ((Limits().worker.per_client_max, Limits().worker.streams_max), (1, 240))


async def flood(attack: str, ip: str, port: int, worker: Credentials, seconds: float) -> int:
    """Attack in each of `SHAPES` for `seconds`, reconnecting at once, and reading nothing.

    Returns how many connections were made. `seconds` count from the first of them.
    """
    assert ipaddress.ip_address(ip).is_loopback
    context, made = client_context(worker), 0

    async def again_and_again(steps: list[tuple[bytes, ...]], connected: asyncio.Event) -> None:
        nonlocal made
        while True:
            with contextlib.suppress(OSError):
                _, writer = await asyncio.open_connection(
                    ip, port, ssl=context, server_hostname="swarm-manager"
                )
                try:
                    made += 1
                    connected.set()
                    writer.write(h2peer.HELLO)
                    for step in steps:
                        for data in step:
                            writer.write(data)
                            await asyncio.sleep(0)  # so that a lost connection is noticed
                            await writer.drain()
                        await asyncio.sleep(seconds / 4)
                    await writer.wait_closed()
                finally:
                    writer.transport.abort()
            await asyncio.sleep(0.02)

    for connections, streams in SHAPES[::-1]:
        each = [ATTACKS[attack](2 * number + 1) for number in range(streams)]
        steps, connected = list(zip(*each, strict=True)), asyncio.Event()
        async with asyncio.TaskGroup() as group:
            tasks = [
                group.create_task(again_and_again(steps, connected)) for _ in range(connections)
            ]
            await asyncio.wait_for(connected.wait(), 60)
            await asyncio.sleep(seconds)
            for task in tasks:
                task.cancel()
    return made
