"""Refused connections, and that they do not disturb the others."""

from __future__ import annotations

import asyncio
import contextlib
import datetime
import errno
import gc
import logging
import re
import resource
import socket
import ssl
import warnings
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path

import grpc
import pytest
from msgspec.structs import replace

from swarmd import api
from swarmd.base.errors import ResourceExhausted, SwarmError, Unavailable, Unimplemented
from swarmd.transport.connections import tls
from swarmd.transport.connections.tlsconnection import TlsConnection
from swarmd.transport.rpc.client import dial
from swarmd.transport.rpc.limits import FILES_PER_CONNECTION, Limits, within_open_files
from swarmd.transport.rpc.server import Server
from swarmd.transport.rpc.tls import Credentials
from tests.harness.fakes import h2peer
from tests.harness.waiting import eventually
from tests.wire.rpc_kit import (
    HEARTBEAT,
    Cluster,
    Root,
    Seen,
    call,
    call_raw,
    calls_in_progress,
    connection_of,
    dialled,
    dummy_services,
    open_connections,
    raw_connection,
    serving,
)

# For clients that never finish. Good handshakes on a busy machine may take a while too.
SHORT = Limits(handshake_seconds=1.0)
TWO_ANONYMOUS = Limits(anonymous=replace(Limits().anonymous, connections_max=2))
PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"


@dataclass
class Served:
    """A running server with its root, a connected worker, and the calls that reached it."""

    server: Server
    root: Root
    seen: list[Seen]

    async def raw(
        self, context: ssl.SSLContext | None = None
    ) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        name = "swarm-manager" if context else None
        return await asyncio.open_connection(
            "127.0.0.1", self.server.port, ssl=context, server_hostname=name
        )

    def context(self, *protocols: str) -> ssl.SSLContext:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(cadata=self.root.pem.decode())
        if protocols:
            context.set_alpn_protocols(list(protocols))
        return context


@contextlib.asynccontextmanager
async def served(limits: Limits | None = None) -> AsyncIterator[Served]:
    root = Root()
    seen: list[Seen] = []
    async with serving(
        dummy_services(seen), root.issue("m1", "swarm-manager"), limits=limits
    ) as server:
        yield Served(server, root, seen)


async def ended(reader: asyncio.StreamReader) -> bytes:
    """Return all bytes until the server closes the connection."""
    async with asyncio.timeout(5):
        with contextlib.suppress(ConnectionError, ssl.SSLError):
            return await reader.read()
        return b""


async def plain_http(served: Served) -> None:
    reader, writer = await served.raw()
    writer.write(b"GET /info HTTP/1.1\r\nHost: x\r\n\r\n")
    await ended(reader)
    writer.close()


async def plain_http2(served: Served) -> None:
    reader, writer = await served.raw()
    writer.write(PREFACE)
    await ended(reader)
    writer.close()


async def noise(served: Served) -> None:
    reader, writer = await served.raw()
    writer.write(bytes(range(256)) * 40)
    await ended(reader)
    writer.close()


async def half_a_hello(served: Served) -> None:
    """Start a TLS record, then close the connection."""
    _, writer = await served.raw()
    writer.write(b"\x16\x03\x01\x02\x00\x01")
    await writer.drain()
    writer.close()
    await asyncio.sleep(0)


async def silent(served: Served) -> None:
    reader, writer = await served.raw()
    assert await ended(reader) == b""
    writer.close()


async def drip(served: Served) -> None:
    """Continue the handshake one byte at a time. The time limit applies anyway."""
    reader, writer = await served.raw()
    gone = asyncio.ensure_future(ended(reader))
    for byte in b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03" * 10:
        writer.write(bytes([byte]))
        await asyncio.wait({gone}, timeout=0.02)
        if gone.done():
            break
    assert gone.done()
    writer.close()


async def old_tls(served: Served) -> None:
    context = served.context("h2")
    context.set_ciphers("ALL:@SECLEVEL=0")
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", DeprecationWarning)
        context.minimum_version = ssl.TLSVersion.TLSv1
        context.maximum_version = ssl.TLSVersion.TLSv1_1
    with pytest.raises((ssl.SSLError, ConnectionError)):
        await served.raw(context)


async def other_alpn(served: Served) -> None:
    """Make a valid TLS connection for another protocol, and use that protocol."""
    reader, writer = await served.raw(served.context("http/1.1"))
    writer.write(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n")
    await ended(reader)
    writer.close()


async def garbage_inside(served: Served) -> None:
    """Make a valid TLS connection, then send data that is not HTTP/2."""
    reader, writer = await served.raw(served.context("h2"))
    writer.write(b"\x00\xff" * 4000)
    await ended(reader)
    writer.close()


async def garbage_outside(served: Served) -> None:
    """Make a valid TLS connection, then send bytes that are not a TLS record."""
    reader, writer = await served.raw(served.context("h2"))
    raw = writer.get_extra_info("socket")
    raw = raw._sock if hasattr(raw, "_sock") else raw
    raw.send(b"\x00\xff" * 4000)
    await ended(reader)
    writer.close()


async def oversized(served: Served) -> None:
    async with dialled(served.server, served.root.issue("w2")) as client:
        update = api.UpdateTaskStatusRequest(session_id="x" * (9 << 20))
        with pytest.raises(ResourceExhausted):
            await client.unary("Dispatcher/UpdateTaskStatus", update, timeout=10)
        await client.unary("Dispatcher/Heartbeat", HEARTBEAT, timeout=5)


async def foreign(served: Served) -> None:
    outsider = Root().issue("m1", "swarm-manager", roots=served.root.pem)
    await refused(served, outsider)


async def expired(served: Served) -> None:
    past = datetime.timedelta(hours=-1)
    await refused(served, served.root.issue("m1", "swarm-manager", ends=past))


async def refused(served: Served, credentials: Credentials) -> None:
    # With TLS 1.3 the client finishes before its certificate is checked, so dial may succeed.
    with pytest.raises(Unavailable):
        async with dialled(served.server, credentials) as client:
            await client.unary("Dispatcher/Heartbeat", HEARTBEAT, timeout=5)


BAD = [
    plain_http, plain_http2, noise, half_a_hello, silent, drip, old_tls, other_alpn,
    garbage_inside, garbage_outside, oversized, foreign, expired,
]  # fmt: skip
REASON = {
    plain_http: "plain http",
    plain_http2: "tls",
    noise: "tls",
    half_a_hello: "hangup",
    silent: "timeout",
    drip: "timeout",
    old_tls: "tls",
    garbage_outside: "garbage",
    foreign: "certificate",
    expired: "certificate",
}


@pytest.mark.parametrize("bad", BAD, ids=lambda bad: bad.__name__)
async def test_bad_input_is_refused_once_and_others_go_on(
    bad: Callable[[Served], Awaitable[None]], caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO)
    limits = SHORT if bad in (silent, drip) else None
    async with served(limits) as at, dialled(at.server, at.root.issue("w1")) as good:
        stop = asyncio.Event()

        async def beat() -> None:
            while not stop.is_set():
                await good.unary("Dispatcher/Heartbeat", HEARTBEAT, timeout=5)
                await asyncio.sleep(0.01)

        async with asyncio.TaskGroup() as group:
            group.create_task(beat())
            await bad(at)
            stop.set()
        await good.unary("Dispatcher/Heartbeat", HEARTBEAT, timeout=5)
        assert {call.peer.node_id for call in at.seen} <= {"w1", "w2"}
        await eventually(lambda: len(at.server.clients) == 1)  # only the good connection remains
    lines = [record.getMessage() for record in caplog.records if record.name.endswith("listener")]
    if bad in REASON:  # the others are refused by gRPC
        (line,) = lines
        assert f": {REASON[bad]} (" in line and line.startswith(
            "refused connection from 127.0.0.1:"
        )
    assert not [record for record in caplog.records if record.levelno > logging.INFO]


async def test_a_client_without_alpn_is_served() -> None:
    """Engines of 20.10 connect without ALPN after their certificate was renewed."""
    async with served() as at:
        reader, writer = await at.raw(at.context())
        writer.write(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + b"\0\0\0\4\0\0\0\0\0")
        async with asyncio.timeout(5):
            head = await reader.readexactly(9)
        assert head[3] == 4, "the server's SETTINGS frame"
        writer.close()


async def test_many_silent_clients_do_not_delay_others() -> None:
    async with served(Limits(handshake_seconds=30)) as at:
        connections = [await at.raw() for _ in range(100)]
        async with asyncio.timeout(5), dialled(at.server, at.root.issue("w1")) as client:
            await client.unary("Dispatcher/Heartbeat", HEARTBEAT, timeout=5)
        for _, writer in connections:
            writer.close()


async def test_silent_connections_do_not_keep_a_node_out() -> None:
    async with served(Limits(handshake_seconds=30, handshakes_max=3)) as at:
        connections = [await at.raw() for _ in range(3)]
        await eventually(lambda: open_connections() == 3)
        async with dialled(at.server, at.root.issue("w1")) as client:
            await client.unary("Dispatcher/Heartbeat", HEARTBEAT, timeout=5)
            (oldest, _), *others = connections
            await ended(oldest)
            assert not any(reader.at_eof() for reader, _ in others)
        for _, writer in connections:
            writer.close()
        await eventually(lambda: open_connections() == 0)


async def test_silent_connections_do_not_interrupt_a_handshake() -> None:
    """However many of them come between the two halves of the handshake."""
    async with served(Limits(handshake_seconds=30, handshakes_max=2)) as at:
        incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        context = at.context("h2")
        context.set_ecdh_curve(tls.GROUP)  # another group needs one more round trip
        client = context.wrap_bio(incoming, outgoing, server_hostname="swarm-manager")
        reader, writer = await at.raw()
        with pytest.raises(ssl.SSLWantReadError):
            client.do_handshake()
        writer.write(outgoing.read())
        incoming.write(await reader.read(65536))
        connections = [await at.raw() for _ in range(10)]
        await ended(connections[0][0])
        client.do_handshake()
        writer.write(outgoing.read())
        await eventually(lambda: len(at.server.clients) == 1)
        for _, one in [(reader, writer), *connections]:
            one.close()


async def test_idle_anonymous_connections_do_not_keep_others_out() -> None:
    async with served(TWO_ANONYMOUS) as at, dialled(at.server, at.root.issue("w1")) as known:
        await known.unary("Dispatcher/Heartbeat", HEARTBEAT, timeout=5)
        connections = [await at.raw(at.context("h2")) for _ in range(2)]
        async with dialled(at.server, Credentials(at.root.pem)) as joiner:
            await call(joiner, "CA/GetRootCACertificate", timeout=5)
            await ended(connections[0][0])
            assert not connections[1][0].at_eof()
        await known.unary("Dispatcher/Heartbeat", HEARTBEAT, timeout=5)
        for _, writer in connections:
            writer.close()


async def test_the_kernel_probes_idle_clients() -> None:
    async with served(Limits()) as at:
        _, writer = await at.raw(at.context("h2"))
        [link] = at.server._listener._connections
        assert link._transport is not None
        sock = link._transport.get_extra_info("socket")
        assert sock.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
        assert sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)
        assert sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE) == 15
        writer.close()


async def test_a_call_under_way_is_spared_for_idle_connections() -> None:
    async with served(TWO_ANONYMOUS) as at:
        reader, writer = await at.raw(at.context("h2"))
        writer.write(h2peer.HELLO + h2peer.headers(1, "CA/GetRootCACertificate"))
        await eventually(lambda: calls_in_progress(at.server))
        idle = [await at.raw(at.context("h2")) for _ in range(4)]
        for one, _ in idle[:3]:
            await ended(one)
        assert not reader.at_eof()
        for _, one in [(reader, writer), *idle]:
            one.close()


async def test_one_node_does_not_take_all_connections() -> None:
    async with served(Limits(worker=replace(Limits().worker, per_client_max=2))) as at:
        w1 = at.root.issue("w1")
        async with dialled(at.server, at.root.issue("w2")) as other:
            await other.unary("Dispatcher/Heartbeat", HEARTBEAT, timeout=5)
            async with dialled(at.server, w1), dialled(at.server, w1), dialled(at.server, w1) as c:
                await c.unary("Dispatcher/Heartbeat", HEARTBEAT, timeout=5)
                await eventually(lambda: len(at.server.clients) == 3)
                await other.unary("Dispatcher/Heartbeat", HEARTBEAT, timeout=5)
        await eventually(lambda: not at.server.clients)


def _connections_in_memory() -> list[object]:
    """Return the server's ends of connections."""
    return [
        item
        for item in gc.get_objects()
        if isinstance(item, TlsConnection) and hasattr(item, "group")
    ]


@pytest.mark.parametrize("secure", [True, False])
async def test_a_connection_closed_for_a_fault_leaves_no_garbage(secure: bool) -> None:
    """This also applies to a connection that does not use TLS."""
    async with served() as at:
        gc.collect()  # what other tests have left
        gc.disable()
        try:
            reader, writer = await at.raw(at.context("h2") if secure else None)
            writer.write(PREFACE + b"\xff" * 300)
            await ended(reader)
            writer.close()
            await eventually(lambda: open_connections() == 0)
            await eventually(lambda: not _connections_in_memory())
        finally:
            gc.enable()


async def test_a_connection_that_ended_leaves_no_garbage() -> None:
    """The garbage collector rarely checks old objects, so leftovers would fill the memory."""
    async with served() as at:
        gc.collect()  # what other tests have left
        gc.disable()
        try:
            async with dialled(at.server, at.root.issue("w1")) as client:
                await client.unary("Dispatcher/Heartbeat", HEARTBEAT, timeout=5)
                await eventually(lambda: len(at.server.clients) == 1)
            await eventually(lambda: open_connections() == 0)
            await eventually(lambda: not _connections_in_memory())
        finally:
            gc.enable()


async def test_a_client_with_hundreds_of_certificates_is_hung_up_on(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """OpenSSL would search all of them for an issuer."""
    caplog.set_level(logging.INFO)
    async with served() as at:
        chain = b"".join(at.root.issue(f"n{n}").cert_pem for n in range(3))
        async with dialled(at.server, at.root.issue("w1", chain=chain)) as client:
            await client.unary("Dispatcher/Heartbeat", HEARTBEAT, timeout=5)
        async with dialled(at.server, at.root.issue("w1", chain=40 * chain)) as client:
            with pytest.raises(Unavailable):
                await client.unary("Dispatcher/Heartbeat", HEARTBEAT, timeout=5)
        await eventually(lambda: "tls (a handshake of more than" in caplog.text)
        assert not [record for record in caplog.records if record.levelno > logging.INFO]


@pytest.mark.parametrize(("role", "largest"), [("swarm-worker", 512 << 10), ("", 128 << 10)])
async def test_the_largest_message_depends_on_the_role(role: str, largest: int) -> None:
    async with served() as at:
        who = at.root.issue("w1") if role else Credentials(at.root.pem)
        async with dialled(at.server, who) as client:
            for size, refused in ((largest - 10, False), (largest + 1, True)):
                request = api.IssueNodeCertificateRequest(token="x" * size)
                with pytest.raises(ResourceExhausted) if refused else contextlib.nullcontext():
                    await call(client, "NodeCA/IssueNodeCertificate", request, timeout=10)


def test_limits_follow_the_open_files_granted() -> None:
    """With any limit, enough files remain for other uses, and managers can connect."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    try:
        for files in (256, 1024, min(hard, 20_000)):
            resource.setrlimit(resource.RLIMIT_NOFILE, (files, hard))
            found = within_open_files(Limits())
            roles = found.anonymous, found.worker, found.manager
            relayed = FILES_PER_CONNECTION * sum(role.connections_max for role in roles)
            assert 2 * found.handshakes_max + relayed <= files * 27 // 32
            assert found.manager.connections_max >= files // 128
            assert all(role.per_client_max >= 2 for role in roles)
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


async def test_rejections_are_not_logged_without_end(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    async with served() as at:
        for _ in range(20):
            await plain_http(at)
    lines = [record for record in caplog.records if record.name.endswith("listener")]
    assert len(lines) == 1, "the same host for the same reason"


async def test_unknown_methods_get_the_stock_response() -> None:
    root = Root()
    services = [item for item in dummy_services([]) if type(item).__name__ != "NodeCA"]
    async with (
        serving(services, root.issue("m1", "swarm-manager")) as server,
        dialled(server, root.issue("w1")) as client,
    ):
        with pytest.raises(Unimplemented, match=r"^unknown service docker\.swarmkit\.v1\.NodeCA$"):
            await call(client, "NodeCA/IssueNodeCertificate", timeout=5)
        with pytest.raises(grpc.aio.AioRpcError) as error:
            await call_raw(client, "/docker.swarmkit.v1.CA/Nonsense", b"")
        assert error.value.details() == (
            "unknown method Nonsense for service docker.swarmkit.v1.CA"
        )


async def test_unreadable_request_is_the_clients_fault_only() -> None:
    async with served() as at, dialled(at.server, at.root.issue("w1")) as client:
        with pytest.raises(grpc.aio.AioRpcError) as error:
            await call_raw(client, "/docker.swarmkit.v1.Dispatcher/Heartbeat", b"\xff\xff\xff")
        assert error.value.code() is grpc.StatusCode.INTERNAL
        assert not at.seen
        await client.unary("Dispatcher/Heartbeat", HEARTBEAT, timeout=5)


async def test_unusable_credentials_fail_at_start() -> None:
    root = Root()
    with pytest.raises(ValueError, match="roots and a certificate"):
        async with serving(dummy_services([]), Credentials(root.pem)):
            pass


async def test_port_taken_fails_at_start() -> None:
    async with served() as at:
        with pytest.raises(OSError, match="Address already in use") as refused:
            async with serving(
                dummy_services([]),
                at.root.issue("m2", "swarm-manager"),
                listen=f"127.0.0.1:{at.server.port}",
            ):
                pass
        assert refused.value.errno == errno.EADDRINUSE
        async with dialled(at.server, at.root.issue("w1")) as client:
            with contextlib.suppress(SwarmError):
                await client.unary("Dispatcher/Heartbeat", HEARTBEAT, timeout=5)
        assert at.seen


async def test_ports_come_and_go_while_it_serves() -> None:
    async with served() as at:
        server, first = at.server, f"127.0.0.1:{at.server.port}"
        for_worker = at.root.issue("w1")
        assert not await server.listen_also(first), "open already"
        second = f"127.0.0.2:{at.server.port}"
        assert await server.listen_also(second)
        assert server.addresses == [first, second]
        client = await dial(second, for_worker)
        try:
            await client.unary("Dispatcher/Heartbeat", HEARTBEAT, timeout=5)
            with pytest.raises(OSError, match="Cannot assign requested address"):
                await server.listen_also(f"192.0.2.1:{at.server.port}")
            await server.stop_listening(second)
            assert server.addresses == [first]
            with pytest.raises(Unavailable):
                await dial(second, for_worker)
            await client.unary("Dispatcher/Heartbeat", HEARTBEAT, timeout=5)
        finally:
            await client.close()
        await server.stop_listening(second)  # is closed already
        async with dialled(server, for_worker) as client:
            await client.unary("Dispatcher/Heartbeat", HEARTBEAT, timeout=5)
    with pytest.raises(Unavailable):
        await server.listen_also(second)


async def test_a_wildcard_covers_every_address_of_both_families() -> None:
    root = Root()
    credentials = root.issue("m1", "swarm-manager")
    async with serving(dummy_services([]), credentials, listen="0.0.0.0:0") as server:
        assert not await server.listen_also(f"127.0.0.7:{server.port}")
        assert not await server.listen_also(f"[::1]:{server.port}")


async def test_a_manager_that_acknowledges_nothing_is_given_up() -> None:
    async with served() as at, dialled(at.server, at.root.issue("w1")) as client:
        sock = connection_of(client)._transport.get_extra_info("socket")
        assert sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT) == 20_000


@pytest.mark.parametrize(
    ("node_id", "wanted"), [("w1", ["s\ufffd"]), ("removed", []), ("", [])], ids=str
)
async def test_invalid_text_is_mended_only_for_nodes_of_the_swarm(
    node_id: str, wanted: list[str]
) -> None:
    root, seen = Root(), list[Seen]()
    own, node = root.issue("m1", "swarm-manager"), root.issue(node_id) if node_id else None
    async with (
        serving(dummy_services(seen), own, cluster=Cluster({"removed"})) as server,
        dialled(server, node or Credentials(root.pem)) as client,
    ):
        request = api.GetRootCACertificateResponse(certificate=b"s\xfc")  # the same field number
        with contextlib.nullcontext() if wanted else pytest.raises(SwarmError, match="unmarshal"):
            await client.unary("NodeCA/NodeCertificateStatus", request, timeout=5)
    assert [one.request.node_id for one in seen] == wanted


@pytest.mark.parametrize(
    ("limits", "data"),
    [
        (Limits(preface_seconds=0.2), b""),
        (Limits(anonymous=replace(Limits().anonymous, age_seconds=0.2)), h2peer.HELLO),
        (
            Limits(anonymous=replace(Limits().anonymous, age_seconds=0.2)),
            h2peer.HELLO + h2peer.headers(1, "CA/GetRootCACertificate"),
        ),
        (Limits(), h2peer.HELLO + h2peer.frame("PRIORITY", 1, bytes(5)) * 20_000),
    ],
    ids=["no preface", "idle", "unfinished call", "too many bytes"],
)
async def test_an_anonymous_connection_does_not_last(limits: Limits, data: bytes) -> None:
    async with served(limits) as at:
        reader, writer = await raw_connection(at.server.port, Credentials(at.root.pem))
        writer.write(data)
        await ended(reader)
        writer.close()


async def test_a_flood_of_cancelled_calls_ends_an_anonymous_connection(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """They would keep gRPC's threads from sending Raft's heartbeats."""
    caplog.set_level(logging.INFO)
    resets = b"".join(
        h2peer.headers(stream, "CA/GetRootCACertificate") + h2peer.number("RST_STREAM", stream, 8)
        for stream in range(1, 100, 2)
    )
    async with served() as at:
        reader, writer = await raw_connection(at.server.port, Credentials(at.root.pem))
        writer.write(h2peer.HELLO + resets)
        await ended(reader)
        writer.close()
        await eventually(lambda: "too many frames without a certificate" in caplog.text)


async def test_an_anonymous_client_can_poll_on_one_connection() -> None:
    async with served() as at, dialled(at.server, Credentials(at.root.pem)) as client:
        for _ in range(100):
            await call(client, "CA/GetRootCACertificate")
        assert len({seen.peer.remote_addr for seen in at.seen[-100:]}) == 1


@pytest.mark.parametrize("role", ["", "swarm-worker"])
async def test_a_message_that_is_too_large_is_refused_by_its_length(role: str) -> None:
    """Otherwise the server would hold all of it in memory first."""
    async with served() as at:
        who = at.root.issue("w1") if role else Credentials(at.root.pem)
        reader, writer = await raw_connection(at.server.port, who)
        writer.write(h2peer.HELLO + h2peer.headers(1, "CA/GetRootCACertificate"))
        writer.write(h2peer.frame("DATA", 1, b"\0" + (1 << 30).to_bytes(4) + bytes(100)))
        await asyncio.wait_for(reader.readuntil(b"grpc-status"), 5)
        writer.close()


async def test_no_header_changes_the_identity_of_a_client() -> None:
    """The names by which gRPC knows its peers are no secret to users of the host."""
    async with served() as at, dialled(at.server, at.root.issue("m2", "swarm-manager")) as manager:
        await call(manager, "Health/Check", timeout=5)
        table = await asyncio.to_thread(Path("/proc/net/unix").read_text)
        names = set(re.findall(r"@(swarmd-\w+)", table))
        assert names
        _, writer = await raw_connection(at.server.port, Credentials(at.root.pem))
        writer.write(h2peer.HELLO)
        keys = ("peer", "peerstring", "PeerString", "grpc-peer", "x-forwarded-for", "host")
        forged = [(key, f"unix-abstract:{name}") for name in sorted(names)[:3] for key in keys]
        for number, field in enumerate([*forged, ("x", "\xff"), ("x", "y")]):
            writer.write(h2peer.call(2 * number + 1, "CA/GetRootCACertificate", b"", field))
            await call(manager, "Health/Check", timeout=5)
        await eventually(lambda: any(one.method.startswith("CA/") for one in at.seen))
        assert {one.peer.node_id for one in at.seen if one.method.startswith("CA/")} == {""}
        writer.close()
