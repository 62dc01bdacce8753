"""The gossip port over real sockets on loopback: peers find each other, attackers are limited."""

from __future__ import annotations

import asyncio
import logging
import socket
import threading
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager

import pytest

from swarmd import api
from swarmd.base.aio import Tasks
from swarmd.base.entropy import SystemEntropy
from swarmd.dataplane.gossip import Address, GossipCluster, GossipServer, KeyRing, limits, server
from swarmd.dataplane.gossip.cluster import new_name
from swarmd.dataplane.gossip.streams import sealed
from swarmd.dataplane.gossip.wire import Ping
from tests.harness.lab.daemons import free_port, own_loopback_ip
from tests.harness.waiting import eventually


def gossip_keys(*times: int) -> list[api.EncryptionKey]:
    """Return gossip keys as managers keep them. A key's bytes are derived from its time."""
    return [
        api.EncryptionKey(subsystem="networking:gossip", key=bytes([time]) * 16, lamport_time=time)
        for time in times
    ]


def key_ring(*times: int) -> KeyRing:
    keyring = KeyRing(SystemEntropy())
    keyring.replace(gossip_keys(*times))
    return keyring


@asynccontextmanager
async def peers(*rings: KeyRing) -> AsyncIterator[Sequence[GossipServer]]:
    """Run peers that know the address of the first one."""
    made = []
    async with Tasks() as tasks:
        first = None
        for keyring in rings:
            ip = own_loopback_ip()
            address = Address(ip, free_port(ip))
            first = first or address
            now, entropy = asyncio.get_running_loop().time(), SystemEntropy()
            cluster = GossipCluster(new_name(entropy), address, entropy, now)
            cluster.reconnect(now, [first])
            made.append(GossipServer(cluster, keyring))
            ready = asyncio.Event()
            tasks.spawn(made[-1].run(ready, address.ip), "peer")
            await ready.wait()
        yield made


async def until_known(seen: Sequence[GossipServer], count: int) -> None:
    await eventually(lambda: all(len(peer.cluster.members) == count for peer in seen))


async def test_peers_find_each_other_and_announce_their_leave() -> None:
    async with peers(key_ring(1, 2, 3), key_ring(1, 2, 3)) as (one, two):
        await until_known([one, two], 2)
        async with peers(key_ring(2, 3, 4)) as (three,):
            three.expect_managers([one.cluster.members.own.address])
            await until_known([one, two, three], 3)
        await until_known([one, two], 2)
        states = {one.state for one in one.cluster.members}
        assert states == {0, 3}, "it left, it did not fail"


async def test_another_swarm_stays_outside(caplog: pytest.LogCaptureFixture) -> None:
    async with peers(key_ring(1, 2, 3), key_ring(7, 8, 9)) as (one, two):
        await eventually(lambda: "no key of this swarm decrypts it" in caplog.text)
        assert len(one.cluster.members) == len(two.cluster.members) == 1


async def test_a_flood_of_garbage_is_bounded(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    async with peers(key_ring(1, 2, 3), key_ring(1, 2, 3)) as (one, two):
        target = one.cluster.members.own.address
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
            for number in range(20_000):
                sock.sendto(b"\x01" + number.to_bytes(4, "big") * 300, target)
                if number % 100 == 0:
                    await asyncio.sleep(0)
        await until_known([one, two], 2)
    lines = [r for r in caplog.records if r.name.startswith("swarmd.dataplane.gossip")]
    assert len([r for r in lines if "was dropped" in r.getMessage()]) <= 1


async def test_long_promises_and_idle_connections_are_closed() -> None:
    async with peers(key_ring(1, 2, 3)) as (one,):
        target = one.cluster.members.own.address
        reader, writer = await asyncio.open_connection(*target)
        writer.write(b"\x0a" + (limits.STREAM_MAX_BYTES + 1).to_bytes(4, "big"))
        assert await reader.read() == b""
        writer.close()
        many = [await asyncio.open_connection(*target) for _ in range(limits.STREAMS_MAX)]
        first_reader, _ = many[0]
        async with asyncio.timeout(10):
            assert await first_reader.read() == b"", "the oldest makes room"
        for _, writer in many:
            writer.close()


async def test_a_message_of_a_dropped_connection_is_not_decoded(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    decoded: list[bytes] = []
    released = threading.Event()

    def read(text: bytes) -> Ping:
        decoded.append(text[:1])
        released.wait(10)
        return Ping(1, "")

    monkeypatch.setattr(server, "read_stream", read)
    keys = key_ring(1, 2, 3)
    async with peers(keys) as (one,):

        async def send(text: bytes) -> bytes:
            """Send a message that is decoded in the thread; b"" if the connection is dropped."""
            reader, writer = await asyncio.open_connection(*one.cluster.members.own.address)
            writer.write(sealed(keys, text + bytes(limits.INLINE_DECODE_MAX_BYTES)))
            try:
                return await reader.read()
            except ConnectionResetError:
                return b""
            finally:
                writer.close()

        first = asyncio.ensure_future(send(b"1"))
        await eventually(lambda: decoded == [b"1"])
        with monkeypatch.context() as patched:
            patched.setattr(limits, "STREAM_SECONDS", 0.1)
            assert await send(b"2") == b""
        released.set()
        assert await send(b"3") != b""
        assert await first != b""
    assert decoded == [b"1", b"3"]
