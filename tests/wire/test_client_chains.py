"""A client's certificates are checked before OpenSSL reads them, in each version and cipher."""

from __future__ import annotations

import asyncio
import gc
import os
import ssl
import subprocess
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from pathlib import Path

import pytest

from swarmd.transport.connections import clientchain, throttle
from swarmd.transport.connections.clientchain import CERTIFICATES_MAX, PARTS_MAX, ChainCheck
from swarmd.transport.connections.tls import load_pair, new_context
from swarmd.transport.connections.tlsconnection import TlsConnection
from swarmd.transport.http.tls import secured
from tests.harness.skips import require_programs
from tests.wire.rpc_kit import Root, serving

WAYS = pytest.mark.parametrize(
    "way",
    [
        "-tls1_2",
        "-ciphersuites TLS_AES_128_GCM_SHA256",
        "-ciphersuites TLS_AES_256_GCM_SHA384",
        "-ciphersuites TLS_CHACHA20_POLY1305_SHA256",
        "-groups P-256 -max_send_frag 512 -record_padding 256",
    ],
)


class ServerConnection(TlsConnection):
    """A server that reports how its handshake ends: "open", or the error."""

    def __init__(self, context: ssl.SSLContext, outcomes: asyncio.Queue[str]) -> None:
        super().__init__()
        self.use(context, server_side=True)
        self._outcomes = outcomes

    def opened(self) -> None:
        self._outcomes.put_nowait("open")
        self.finish()

    def closed(self, error: Exception | None) -> None:
        if not self.handshake_done:
            self._outcomes.put_nowait(str(error))


def asking_context(root: Root) -> ssl.SSLContext:
    context, own = new_context(ssl.PROTOCOL_TLS_SERVER), root.issue("m1")
    load_pair(context, own.cert_pem, own.key_pem)
    context.load_verify_locations(cadata=root.pem.decode())
    context.verify_mode = ssl.CERT_REQUIRED
    return context


@asynccontextmanager
async def listener(root: Root) -> AsyncIterator[tuple[int, asyncio.Queue[str]]]:
    context, outcomes = asking_context(root), asyncio.Queue[str]()
    loop = asyncio.get_running_loop()
    async with await loop.create_server(
        lambda: ServerConnection(context, outcomes), "127.0.0.1", 0
    ) as server:
        yield server.sockets[0].getsockname()[1], outcomes


async def knock(place: Path, root: Root, way: str, *chains: bytes) -> list[str]:
    """Connect once for each of `chains`, which is sent behind a valid certificate."""
    own = root.issue("w1")
    (place / "own").write_bytes(own.key_pem + own.cert_pem)
    found = []
    async with listener(root) as (port, outcomes):
        for chain in chains:
            (place / "chain").write_bytes(chain)
            line = f"s_client -connect 127.0.0.1:{port} -cert own -cert_chain chain -ign_eof"
            await asyncio.to_thread(openssl, place, f"{line} {way}")
            found.append(await asyncio.wait_for(outcomes.get(), 10))
    return found


def openssl(place: Path, line: str) -> bytes:
    require_programs("openssl")
    command = ["openssl", *line.split()]
    return subprocess.run(command, cwd=place, input=b"", capture_output=True, timeout=30).stdout


def with_own_curve(place: Path) -> bytes:
    openssl(place, "ecparam -name prime256v1 -param_enc explicit -genkey -out curve")
    return openssl(place, "req -x509 -key curve -subj /CN=curve")


@WAYS
async def test_only_short_chains_with_named_curves_reach_openssl(tmp_path: Path, way: str) -> None:
    root = Root()
    one = root.issue("other").cert_pem
    large = root.issue("other", names=tuple(f"n{n}.{'x' * 50}" for n in range(200))).cert_pem
    longest, curve = (CERTIFICATES_MAX - 1) * one, with_own_curve(tmp_path)
    assert await knock(tmp_path, root, way, longest + one, large, curve, longest) == [
        "more than 5 certificates",
        "certificates of more than 10240 bytes",
        "a certificate that describes its own curve",
        "open",
    ]


@pytest.mark.parametrize("version", ["-tls1_2", "-tls1_3"])
async def test_a_client_with_a_large_certificate_can_come_again(
    tmp_path: Path, version: str
) -> None:
    """It would send a ticket, if it had one, that holds the certificate."""
    root = Root()
    own = root.issue("w1", names=tuple(f"n{n}.{'x' * 50}" for n in range(130)))
    (tmp_path / "own").write_bytes(own.key_pem + own.cert_pem)
    async with listener(root) as (port, outcomes):
        line = f"s_client -connect 127.0.0.1:{port} -cert own -ign_eof {version}"
        for _ in range(2):
            way = "in" if (tmp_path / "session").exists() else "out"
            await asyncio.to_thread(openssl, tmp_path, f"{line} -sess_{way} session")
            assert await asyncio.wait_for(outcomes.get(), 10) == "open"


@pytest.mark.parametrize("listener", ["manager port", "http"])
async def test_handshakes_take_turns_with_other_work(
    monkeypatch: pytest.MonkeyPatch, listener: str
) -> None:
    """With the smallest bucket, each iteration of the loop has one step of a handshake."""
    loop, root, in_a_row = asyncio.get_running_loop(), Root(), [0]
    step = TlsConnection._step

    def counted(connection: TlsConnection, received: bytes) -> None:
        if not in_a_row[-1]:
            loop.call_soon(in_a_row.append, 0)
        in_a_row[-1] += 1
        step(connection, received)

    monkeypatch.setattr(TlsConnection, "_step", counted)
    monkeypatch.setattr(throttle, "BURST_MILLISECONDS", 1)
    client, own = ssl.create_default_context(cadata=root.pem.decode()), root.issue("w1")
    load_pair(client, own.cert_pem, own.key_pem)
    async with AsyncExitStack() as stack:
        if listener == "http":
            factory = secured(asyncio.Protocol, asking_context(root))
            server = await loop.create_server(factory, "127.0.0.1", 0)
            stack.callback(server.close)
            port = server.sockets[0].getsockname()[1]
        else:
            port = (await stack.enter_async_context(serving([], root.issue("m1")))).port
        connect = partial(asyncio.open_connection, "127.0.0.1", port, server_hostname="m1")
        for _, writer in await asyncio.gather(*(connect(ssl=client) for _ in range(12))):
            writer.transport.abort()
    assert sum(in_a_row) >= 24 and max(in_a_row) <= 2


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
async def test_data_may_follow_a_handshake_without_certificates_in_the_same_piece(
    version: ssl.TLSVersion,
) -> None:
    root, incoming, outgoing = Root(), ssl.MemoryBIO(), ssl.MemoryBIO()
    server, context = asking_context(root), ssl.create_default_context(cadata=root.pem.decode())
    server.verify_mode, context.maximum_version = ssl.CERT_OPTIONAL, version
    client = context.wrap_bio(incoming, outgoing, server_hostname="m1")
    outcomes = asyncio.Queue[str]()
    connection = ServerConnection(server, outcomes)
    connection._write = incoming.write
    for _ in range(3):
        with suppress(ssl.SSLWantReadError):
            client.write(bytes(500))
        if not connection.handshake_done:
            connection.data_received(outgoing.read())
    assert outcomes.get_nowait() == "open"


def record(kind: int, body: bytes) -> bytes:
    return bytes([kind, 3, 3]) + len(body).to_bytes(2) + body


@pytest.mark.parametrize(
    ("sent", "why"),
    [
        (b"\x80\x2e\x01\x03\x03", "SSL 2"),
        (record(23, bytes(40)), "data before the end"),
        (record(22, b"\1\0\x20\0" + bytes(0x2000)), "first message"),
        (record(22, b"\x19\0\0\0"), "compressed"),
        (record(22, bytes(4 * PARTS_MAX)), "records and messages"),
        (record(20, b"\1") * (PARTS_MAX + 1), "records and messages"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_what_cannot_be_followed_is_refused(sent: bytes, why: str) -> None:
    check = ChainCheck(asking_context(Root()))
    with pytest.raises(ssl.SSLError, match=why):
        for byte in sent:
            check.read(bytes([byte]))


@pytest.mark.parametrize("encrypted", [True, False])
def test_no_certificate_passes_in_small_records_or_without_encryption(encrypted: bool) -> None:
    """Three records are less than the smallest certificate that is slow to read."""
    check = ChainCheck(asking_context(Root()))
    check._key = clientchain._RecordKey("AES_128", bytes(32))
    with pytest.raises(ssl.SSLError, match="cannot be decrypted" if encrypted else "without enc"):
        for _ in range(3):
            check.read(record(23 if encrypted else 22, bytes(40)))


async def test_no_secret_stays_in_the_key_log() -> None:
    root = Root()
    own = root.issue("w1")
    client = ssl.create_default_context(cadata=root.pem.decode())
    load_pair(client, own.cert_pem, own.key_pem)
    gc.collect()
    before = key_logs()
    async with listener(root) as (port, outcomes):
        _, writer = await asyncio.open_connection(
            "127.0.0.1", port, ssl=client, server_hostname="m1"
        )
        assert await outcomes.get() == "open"
        assert [os.stat(path).st_size for path in key_logs() - before] == [0, 0]
        writer.transport.abort()


def test_the_key_log_ends_with_its_context() -> None:
    gc.collect()
    before, context = key_logs(), asking_context(Root())
    ChainCheck(context)
    assert key_logs() - before
    del context
    assert key_logs() <= before


def key_logs() -> set[str]:
    paths = [f"/proc/self/fd/{name}" for name in os.listdir("/proc/self/fd")]
    return {path for path in paths if "swarmd-handshake" in os.path.realpath(path)}
