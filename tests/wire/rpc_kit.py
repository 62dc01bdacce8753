"""Helpers for tests of the manager port: certificates, dummy services, a running server."""

from __future__ import annotations

import asyncio
import contextlib
import datetime
import os
import ssl
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import aclosing
from dataclasses import dataclass, field
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from swarmd import api
from swarmd.base import metrics
from swarmd.transport.rpc import methods
from swarmd.transport.rpc.client import dial
from swarmd.transport.rpc.limits import Limits
from swarmd.transport.rpc.peer import Leadership, Peer, RpcClient
from swarmd.transport.rpc.server import Server
from swarmd.transport.rpc.streams import as_generator
from swarmd.transport.rpc.tls import Credentials, client_context

ORGANIZATION = "clusterid0000000000000000"
PEM = serialization.Encoding.PEM
_DAY = datetime.timedelta(days=1)


def _now() -> datetime.datetime:
    return datetime.datetime.now(datetime.UTC).replace(microsecond=0)


def _usage(*, sign: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not sign,
        content_commitment=False,
        key_encipherment=not sign,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=sign,
        crl_sign=sign,
        encipher_only=False,
        decipher_only=False,
    )


class Root:
    """A root certificate like that of stock managers: CN=swarm-ca, self-signed, no AKI."""

    def __init__(self, path_length: int | None = None) -> None:
        self.key = ec.generate_private_key(ec.SECP256R1())
        self.certificate = self.sign_root(self, path_length=path_length)

    @property
    def pem(self) -> bytes:
        return self.certificate.public_bytes(PEM)

    def sign_root(
        self,
        other: Root,
        *,
        days: int = 365,
        ca: bool = True,
        path_length: int | None = None,
        usage: bool = True,
        extra: x509.ExtensionType | None = None,
        digest: hashes.SHA224 | hashes.SHA256 | None = None,
    ) -> x509.Certificate:
        """Sign the key of `other` with this root, as a cross-signed certificate in a rotation."""
        name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "swarm-ca")])
        public = other.key.public_key()
        builder = (
            x509.CertificateBuilder()
            .subject_name(name)
            .issuer_name(name)
            .public_key(public)
            .serial_number(x509.random_serial_number())
            .not_valid_before(_now() - 30 * _DAY)
            .not_valid_after(_now() + days * _DAY)
            .add_extension(x509.BasicConstraints(ca=ca, path_length=path_length), critical=True)
            .add_extension(x509.SubjectKeyIdentifier.from_public_key(public), critical=False)
        )
        if usage:
            builder = builder.add_extension(_usage(sign=True), critical=True)
        if extra is not None:
            builder = builder.add_extension(extra, critical=True)
        return builder.sign(self.key, digest or hashes.SHA256())

    def cross(self, other: Root, **how: Any) -> bytes:
        """Return `sign_root` as PEM."""
        return self.sign_root(other, **how).public_bytes(PEM)

    def issue(
        self,
        node_id: str = "node00000000000000000000a",
        role: str = "swarm-worker",
        *,
        organization: str | None = ORGANIZATION,
        names: tuple[str, ...] | None = None,
        ends: datetime.timedelta = 90 * _DAY,
        chain: bytes = b"",
        roots: bytes | None = None,
    ) -> Credentials:
        """Return a node certificate in the stock form, with its key and trusted roots."""
        key = ec.generate_private_key(ec.SECP256R1())
        attributes = [
            x509.NameAttribute(NameOID.ORGANIZATIONAL_UNIT_NAME, role),
            x509.NameAttribute(NameOID.COMMON_NAME, node_id),
        ]
        if organization is not None:
            attributes.insert(0, x509.NameAttribute(NameOID.ORGANIZATION_NAME, organization))
        if names is None:
            names = (role, node_id, *(("swarm-ca",) if role == "swarm-manager" else ()))
        certificate = (
            x509.CertificateBuilder()
            .subject_name(x509.Name(attributes))
            .issuer_name(self.certificate.subject)
            .public_key(key.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(_now() - 2 * _DAY)
            .not_valid_after(_now() + ends)
            .add_extension(_usage(sign=False), critical=True)
            .add_extension(
                x509.ExtendedKeyUsage(
                    [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
                ),
                critical=False,
            )
            .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
            .add_extension(
                x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False
            )
            .add_extension(
                x509.AuthorityKeyIdentifier.from_issuer_public_key(self.key.public_key()),
                critical=False,
            )
            .add_extension(
                x509.SubjectAlternativeName([x509.DNSName(name) for name in names]),
                critical=False,
            )
            .sign(self.key, hashes.SHA256())
        )
        pem = key.private_bytes(
            PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        )
        own = certificate.public_bytes(PEM) + chain
        return Credentials(self.pem if roots is None else roots, own, pem)


@dataclass
class Cluster:
    """The authorizer of a test cluster."""

    removed: set[str] = field(default_factory=set)
    stored: dict[str, str] = field(default_factory=dict)
    """Roles in the store by node id. For other nodes the certificate's role counts."""
    organization: str = ORGANIZATION

    def is_blacklisted(self, node_id: str) -> bool:
        return node_id in self.removed

    def role_of(self, node_id: str, method: methods.Method) -> str | None:
        return self.stored.get(node_id)


@dataclass
class Seen:
    """One call that reached a handler."""

    method: str
    peer: Peer
    request: Any


def dummy_services(
    seen: list[Seen], overrides: dict[str, Callable[..., Any]] | None = None
) -> list[object]:
    """Return an object for each service that answers every method and records the call.

    `overrides` maps "Service/Method" to another handler.
    """
    made = []
    for service in sorted(methods.services()):
        body: dict[str, Any] = {"SERVICE": service}
        for method in methods.table().values():
            if method.service == service:
                body[methods.python_name(method.name)] = staticmethod(
                    (overrides or {}).get(method.short) or _handler(method, seen)
                )
        made.append(type(service.rpartition(".")[2], (), body)())
    return made


def _handler(method: methods.Method, seen: list[Seen]) -> Callable[..., Any]:
    async def unary(request: Any, peer: Peer) -> Any:
        seen.append(Seen(method.short, peer, request))
        return method.response()

    async def stream(request: Any, peer: Peer) -> AsyncIterator[Any]:
        seen.append(Seen(method.short, peer, request))
        yield method.response()

    async def collect(requests: AsyncIterator[Any], peer: Peer) -> Any:
        seen.append(Seen(method.short, peer, [item async for item in requests]))
        return method.response()

    if method.client_streaming:
        return collect
    return stream if method.server_streaming else unary


async def call(client: RpcClient, short: str, request: Any = None, **options: Any) -> Any:
    """Call a method with `request` or an empty one. Returns the first response of a stream."""
    method = methods.find(short)
    request = method.request() if request is None else request
    if method.client_streaming:

        async def one() -> AsyncIterator[Any]:
            yield request

        return await client.client_stream(short, one(), **options)
    if not method.server_streaming:
        return await client.unary(short, request, **options)
    async with aclosing(as_generator(client.server_stream(short, request, **options))) as responses:
        return await anext(responses)


@contextlib.asynccontextmanager
async def serving(
    services: list[object],
    credentials: Credentials | Callable[[], Credentials],
    *,
    cluster: Cluster | None = None,
    leadership: Leadership | None = None,
    limits: Limits | None = None,
    listen: str = "127.0.0.1:0",
    manager_addrs: Sequence[str] = (),
) -> AsyncIterator[Server]:
    """Run a server on a free loopback port while the block runs."""
    source = credentials if callable(credentials) else lambda: credentials
    server = Server(
        services,
        source,
        cluster or Cluster(),
        leadership,
        limits=limits,
        manager_addrs=lambda: manager_addrs,
    )
    ready = asyncio.Event()
    running = asyncio.create_task(server.run(ready, [listen]))
    waiting = asyncio.create_task(ready.wait())
    try:
        await asyncio.wait({running, waiting}, return_when=asyncio.FIRST_COMPLETED)
        if running.done():
            running.result()
        yield server
    finally:
        waiting.cancel()
        running.cancel()
        await asyncio.wait({running, waiting})


@contextlib.asynccontextmanager
async def dialled(server: Server, credentials: Credentials, **how: Any) -> AsyncIterator[Any]:
    """Yield a caller that is connected to `server` while the block runs."""
    client = await dial(f"127.0.0.1:{server.port}", credentials, **how)
    try:
        yield client
    finally:
        await client.close()


async def raw_connection(
    port: int, credentials: Credentials
) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Open a TLS connection to a loopback port, for frames that the test writes by hand."""
    context = client_context(credentials)
    return await asyncio.open_connection(
        "127.0.0.1", port, ssl=context, server_hostname="swarm-manager"
    )


def calls_in_progress(server: Server) -> int:
    """Return how many calls have reached the server's handlers and not ended."""
    return sum(client.calls for client in server.clients)


def open_connections() -> float | None:
    """Return how many connections the newest server has, in any stage, as its metrics say."""
    return metrics.registry.get_sample_value("swarmd_rpc_connections")


async def call_raw(client: Any, path: str, body: bytes) -> bytes:
    """Make a unary call that our client would not make. Raises `grpc.aio.AioRpcError`."""
    connection = await client._get_connection()
    return await connection._channel.unary_unary(path)(body, timeout=5)


def connection_of(client: Any) -> Any:
    """Return the TLS connection of a client, for faults that no call can cause."""
    return client._connection.tunnel.connection


HEARTBEAT = api.HeartbeatRequest(session_id="s")


@contextlib.asynccontextmanager
async def tls_proxy(
    credentials: Credentials, inner: list[int], *, alpn: bool
) -> AsyncIterator[int]:
    """Run a small TLS server that forwards to the loopback port `inner[0]`.

    It does not use our TLS code. The port is read for each connection.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    if alpn:
        context.set_alpn_protocols(["h2"])
    fd = os.memfd_create("pair")
    os.write(fd, credentials.key_pem + credentials.cert_pem)
    context.load_cert_chain(f"/proc/self/fd/{fd}")
    os.close(fd)
    writers: list[asyncio.StreamWriter] = []

    async def pump(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(OSError):
            while data := await reader.read(65536):
                writer.write(data)
                await writer.drain()
        writer.close()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        selected = writer.get_extra_info("ssl_object").selected_alpn_protocol()
        assert selected == ("h2" if alpn else None)
        try:
            back_reader, back_writer = await asyncio.open_connection("127.0.0.1", inner[0])
        except OSError:  # the server behind has ended
            writer.close()
            return
        writers.extend((writer, back_writer))
        await asyncio.gather(pump(reader, back_writer), pump(back_reader, writer))

    server = await asyncio.start_server(serve, "127.0.0.1", 0, ssl=context)
    try:
        yield server.sockets[0].getsockname()[1]
    finally:
        server.close()
        for writer in writers:
            writer.close()
        for writer in writers:
            with contextlib.suppress(OSError):
                await writer.wait_closed()
