"""TLS: peers that request new keys again and again, or send their data in tiny pieces."""

from __future__ import annotations

import asyncio
import logging
import socket
import ssl
import threading
from pathlib import Path

import pytest

from swarmd.base import tlslink as link
from swarmd.base.clock import SystemClock
from swarmd.rpc.crowd import StrangerWork, connection_work
from swarmd.rpc.dialled import open_link
from swarmd.rpc.front import RECORDS_AT_ONCE, Visitor, _whole_records
from swarmd.rpc.http2 import wire
from tests.harness.keyupdates import Stubborn, needs_library
from tests.harness.waiting import eventually
from tests.wire.rpc_kit import Root, dummy_services, serving

HELLO = wire.PREFACE + wire.frame(wire.SETTINGS, 0, 0)


@needs_library
async def test_answers_nobody_reads_are_not_kept_without_end(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """A manager requests new keys and never reads an answer."""
    caplog.set_level(logging.INFO)
    monkeypatch.setattr(link, "UNREAD_BYTES_MAX", 20_000)
    monkeypatch.setattr(link, "LINGER_SECONDS", 0.1)
    made = link.TlsLink.connection_made

    def with_a_small_buffer(self: link.TlsLink, transport: asyncio.BaseTransport) -> None:
        sock = transport.get_extra_info("socket")
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4096)
        made(self, transport)

    monkeypatch.setattr(link.TlsLink, "connection_made", with_a_small_buffer)
    stop = threading.Event()
    root = Root()
    other = root.issue("m2", role="swarm-manager")
    (tmp_path / "m2.pem").write_bytes(other.cert_pem + other.key_pem)
    async with serving(dummy_services([]), root.issue(role="swarm-manager")) as server:
        client = await asyncio.to_thread(Stubborn, server.port, HELLO, tmp_path / "m2.pem")
        asking = asyncio.ensure_future(asyncio.to_thread(client.ask, stop))
        try:
            await eventually(lambda: "bytes of answers are left unread" in caplog.text)
            assert not len(server.registry)
        finally:
            stop.set()
            await asking
            client.close()


@needs_library
@pytest.mark.parametrize("role", ["", "swarm-worker"])
async def test_the_first_key_update_of_a_worker_or_stranger_ends_the_connection(
    role: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO)
    root, certificate = Root(), None
    if role:
        worker, certificate = root.issue("w1", role=role), tmp_path / "w1.pem"
        certificate.write_bytes(worker.cert_pem + worker.key_pem)
    wordless = []
    monkeypatch.setattr(
        Visitor, "wordless", lambda self, real=Visitor.wordless: wordless.append(real(self))
    )
    stop = threading.Event()
    async with serving(dummy_services([]), root.issue(role="swarm-manager")) as server:
        client = await asyncio.to_thread(Stubborn, server.port, HELLO, certificate)
        await asyncio.to_thread(client.ask, stop)
        client.close()
        await eventually(lambda: not len(server.registry))
    assert "a TLS message without data" in caplog.text
    assert len(wordless) == 1, "no more records are read after those that held it"


@needs_library
@pytest.mark.parametrize("with_handshake", [False, True])
async def test_a_key_update_between_data_is_noticed(
    with_handshake: bool, caplog: pytest.LogCaptureFixture
) -> None:
    """All records arrive together, alone or with the end of the handshake."""
    caplog.set_level(logging.INFO)
    async with serving(dummy_services([]), Root().issue(role="swarm-manager")) as server:
        client = await asyncio.to_thread(Stubborn, server.port, HELLO, corked=with_handshake)
        await eventually(lambda: with_handshake or len(server.registry) == 1)
        client.ask_between(wire.frame(wire.PING, 0, 0, bytes(8)))
        await eventually(lambda: "a TLS message without data" in caplog.text)
        assert not len(server.registry)
        client.close()


def record(size: int) -> bytes:
    return b"\x17\x03\x03" + size.to_bytes(2) + bytes(size)


@pytest.mark.parametrize(
    ("data", "end", "count"),
    [
        (record(5) * 2, 20, 2),
        (record(5) * (RECORDS_AT_ONCE + 1), 10 * RECORDS_AT_ONCE, RECORDS_AT_ONCE),
        (record(5) + record(5)[:3], 10, 1),
        (record(5)[:-1], 0, 0),
        (record(9995) * 2, 10_000, 1),
        (record(5) + b"GET /", 15, 2),
        (record(0xFFFF), link.RECORD_BYTES_MAX, 1),
    ],
    ids=["two", "many", "half a head", "not whole", "large", "no record", "too large"],
)
def test_a_few_whole_records_are_read_at_once(data: bytes, end: int, count: int) -> None:
    assert _whole_records(b"xx" + data, 2, RECORDS_AT_ONCE) == (2 + end, count)


async def test_records_that_come_with_the_end_of_the_handshake_are_counted(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """One piece from the network holds the end of the handshake and data in tiny records."""
    counted = []
    monkeypatch.setattr(StrangerWork, "spend", lambda _, now, amount=1: not counted.append(amount))
    async with serving(dummy_services([]), Root().issue(role="swarm-manager")) as server:
        reader, writer = await asyncio.open_connection("127.0.0.1", server.port)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        received, sent = ssl.MemoryBIO(), ssl.MemoryBIO()
        tls = context.wrap_bio(received, sent)
        while True:
            try:
                tls.do_handshake()
                break
            except ssl.SSLWantReadError:
                writer.write(sent.read())
                received.write(await reader.read(1 << 16))
        before = len(counted)
        for byte in wire.PREFACE:
            tls.write(bytes([byte]))
        writer.write(sent.read())
        await eventually(lambda: sum(counted[before:]) > len(wire.PREFACE))
        writer.close()


async def test_a_handshake_in_tiny_pieces_is_counted() -> None:
    async with serving(dummy_services([]), Root().issue(role="swarm-manager")) as server:
        _, writer = await asyncio.open_connection("127.0.0.1", server.port)
        assert server._front is not None
        links = server._front._links
        await eventually(lambda: len(links) == 1)
        (link,) = links
        link.work = StrangerWork(lambda: False)
        for _ in range(connection_work):
            link.data_received(b"\x16")
        assert not link.dropped
        link.data_received(b"\x16")
        assert link.dropped == "too many TLS records without a certificate"
        writer.close()


async def test_a_connection_reads_nothing_before_it_has_a_partner() -> None:
    root = Root()
    async with serving(dummy_services([]), root.issue(role="swarm-manager")) as server:
        addr = f"127.0.0.1:{server.port}"
        opened = await open_link(addr, root.issue("w1"), "swarm-manager", SystemClock())
        assert opened._transport is not None and not opened._transport.is_reading()
        opened.abort()
