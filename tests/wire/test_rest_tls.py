"""The TCP listener accepts only connections with mutual TLS."""

from __future__ import annotations

import asyncio
import contextlib
import ssl
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from swarmd.base.aio import Tasks
from swarmd.base.clock import ManualClock
from swarmd.daemon.ui import client_dialer
from swarmd.engineapi import APIServer, EngineAPI, TcpListen
from swarmd.engineapi import server as engineapi_server
from swarmd.engineapi.listenertls import tls_context
from swarmd.transport.http import tls
from swarmd.ui.app import UIInfo
from swarmd.ui.server import UIAddress, serving
from tests.harness.ca.tlsfiles import trusting
from tests.wire.rest_kit import HOST, FakeBackend

STRANGER = ("127.0.0.9", 0)


def self_signed(folder: Path, name: str) -> tuple[str, str]:
    """Create a self-signed certificate. Returns the paths of certificate and key."""
    key = ec.generate_private_key(ec.SECP256R1())
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
    now = datetime.now(UTC)
    certificate = (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(subject)
        .public_key(key.public_key())
        .serial_number(1)
        .not_valid_before(now - timedelta(hours=1))
        .not_valid_after(now + timedelta(hours=1))
        .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        .add_extension(x509.SubjectAlternativeName([x509.DNSName("localhost")]), critical=False)
        .sign(key, hashes.SHA256())
    )
    cert_file, key_file = folder / f"{name}.pem", folder / f"{name}.key"
    cert_file.write_bytes(certificate.public_bytes(serialization.Encoding.PEM))
    key_file.write_bytes(
        key.private_bytes(
            serialization.Encoding.PEM,
            serialization.PrivateFormat.PKCS8,
            serialization.NoEncryption(),
        )
    )
    return str(cert_file), str(key_file)


async def ping(port: int, context: ssl.SSLContext | None) -> bytes:
    """Return the status line of GET /_ping, or nothing if the connection is refused."""
    async with asyncio.timeout(10):
        reader, writer = await asyncio.open_connection(
            "127.0.0.1", port, ssl=context, server_hostname="localhost" if context else None
        )
        try:
            writer.write(b"GET /_ping HTTP/1.1\r\nHost: x\r\n\r\n")
            return await reader.readline()
        finally:
            writer.close()


async def refused(port: int, context: ssl.SSLContext | None) -> bool:
    """Whether the server ends the connection of such a client."""
    try:
        return await ping(port, context) == b""
    except (ssl.SSLError, ConnectionResetError, BrokenPipeError):
        return True


@asynccontextmanager
async def listening(folder: Path) -> AsyncIterator[tuple[int, Callable[..., ssl.SSLContext]]]:
    """Run a server. Yields its port and a function that makes a client's context."""
    server_cert, server_key = self_signed(folder, "server")
    client_cert, _ = self_signed(folder, "client")
    api = EngineAPI(FakeBackend(), HOST, ManualClock())
    listen = TcpListen("127.0.0.1", 0, client_cert, server_cert, server_key)
    server = APIServer(api, tcp=[listen])
    ready = asyncio.Event()

    def client(name: str = "") -> ssl.SSLContext:
        context = trusting(Path(server_cert))
        if name:
            context.load_cert_chain(folder / f"{name}.pem", folder / f"{name}.key")
        return context

    async with Tasks() as tasks:
        tasks.spawn(server.run(ready), "server")
        async with asyncio.timeout(10):
            await ready.wait()
        yield server.ports[0], client


async def test_tcp_needs_a_certificate_of_the_right_root(tmp_path: Path) -> None:
    self_signed(tmp_path, "other")
    async with listening(tmp_path) as (port, client):
        assert await ping(port, client("client")) == b"HTTP/1.1 200 OK\r\n"
        for context in (client(), client("other"), None):
            assert await refused(port, context)


async def test_silent_connections_do_not_keep_clients_out(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(engineapi_server, "CLIENTS_MAX", 4)
    async with listening(tmp_path) as (port, client):
        crowd = [await asyncio.open_connection("127.0.0.1", port) for _ in range(8)]
        assert await ping(port, client("client")) == b"HTTP/1.1 200 OK\r\n"
        for reader, _ in crowd[:6]:
            with contextlib.suppress(ConnectionError):
                assert await asyncio.wait_for(reader.read(), 10) == b""
        for _, writer in crowd:
            writer.close()


@asynccontextmanager
async def page(folder: Path) -> AsyncIterator[tuple[int, Callable[..., ssl.SSLContext]]]:
    """Do the same as `listening` for the page."""
    async with listening(folder) as (_, client):
        files = (str(folder / name) for name in ("client.pem", "server.pem", "server.key"))
        context = tls_context(TcpListen("", 0, *files))
        place = UIAddress("127.0.0.1", 0, lambda: context)
        link = await client_dialer(EngineAPI(FakeBackend(), HOST, ManualClock()))
        async with serving(link, UIInfo("d", "1"), place) as shown:
            yield shown.port, client


@pytest.mark.parametrize("server", [listening, page])
async def test_many_honest_clients_at_once_are_served(tmp_path: Path, server: Any) -> None:
    async with server(tmp_path) as (port, client):
        responses = await asyncio.gather(*(ping(port, client("client")) for _ in range(30)))
    assert all(answer.startswith(b"HTTP/1.1") for answer in responses)


@pytest.mark.parametrize(
    ("request_text", "answer"),
    [
        (b"GET /_ping HTTP/1.1\r\nHost: x\r\n\r\n", b"OK"),
        (b"GET /_ping HTTP/1.0\r\n\r\n", b"OK"),
        (b"GET /events HTTP/1.1\r\nHost: x\r\n\r\n", b"\r\n\r\n"),
        (b"GET /_ping HTT", b""),
        (b"GET /nodes HTTP/1.1\r\nHost: x\r\n\r\nGET /_ping HTTP/1.0\r\n\r\n", b"OK"),
        (b"POST /swarm/unlock HTTP/1.0\r\nContent-Length: 700000\r\n\r\n" + b"x" * 700_000, b"}\n"),
    ],
    ids=["1.1", "1.0", "stream", "incomplete", "pipelined", "large"],
)
async def test_a_client_may_end_its_direction_after_the_request(
    tmp_path: Path, request_text: bytes, answer: bytes
) -> None:
    """It gets the answer, and then the connection ends, even that of a stream."""
    async with listening(tmp_path) as (port, client), asyncio.timeout(20):
        reader, writer = await tls.open_secured("localhost", port, client("client"), 1 << 16)
        writer.write(request_text)
        writer.write_eof()
        assert (await reader.read()).endswith(answer)
        writer.close()
