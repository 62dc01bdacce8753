"""Trust between client and server: changed certificates and roots, root rotation, names, ALPN."""

from __future__ import annotations

import asyncio
import contextlib
import datetime
import logging
import os
import ssl
from collections.abc import AsyncIterator, Callable
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes

from swarmd.base.clock import ManualClock
from swarmd.base.errors import PermissionDenied, SwarmError, Unavailable
from swarmd.transport.rpc.client import dial
from swarmd.transport.rpc.server import Server
from swarmd.transport.rpc.tls import Credentials, promoted
from tests.harness.waiting import eventually
from tests.wire.rpc_kit import (
    HEARTBEAT,
    Cluster,
    Root,
    Seen,
    call,
    dialled,
    dummy_services,
    serving,
    tls_proxy,
)
from tests.wire.test_listener_goaway import Backend


async def beat(client: Any) -> None:
    await client.unary("Dispatcher/Heartbeat", HEARTBEAT, timeout=5)


def trusting(credentials: Credentials, *roots: Root) -> Credentials:
    pem = b"".join(root.pem for root in roots)
    return Credentials(pem, credentials.cert_pem, credentials.key_pem)


def serial_of(der: bytes | None) -> int:
    assert der is not None
    return x509.load_der_x509_certificate(der).serial_number


async def served_serial(server: Server) -> int:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.set_alpn_protocols(["h2"])
    _, writer = await asyncio.open_connection("127.0.0.1", server.port, ssl=context)
    serial = serial_of(writer.get_extra_info("ssl_object").getpeercert(binary_form=True))
    writer.close()
    return serial


async def test_new_certificate_and_roots_are_used_at_once() -> None:
    old, new = Root(), Root()
    first, second = old.issue("m1", "swarm-manager"), new.issue("m1", "swarm-manager")
    current = [first]
    async with serving(dummy_services([]), lambda: current[0]) as server:
        kept = await dial(f"127.0.0.1:{server.port}", old.issue("w1"))
        async with contextlib.AsyncExitStack() as stack:
            stack.push_async_callback(kept.close)
            await beat(kept)
            assert await served_serial(server) == serial_of_pem(first)
            current[0] = trusting(first, old, new)
            async with dialled(server, trusting(new.issue("w2"), old)) as early:
                await beat(early)
            await beat(kept)
            current[0] = second
            assert await served_serial(server) == serial_of_pem(second)
            async with dialled(server, new.issue("w3")) as late:
                await beat(late)
            with pytest.raises(Unavailable):
                await beat(kept)
            with pytest.raises(Unavailable):
                async with dialled(server, trusting(old.issue("w4"), new)) as too_late:
                    await beat(too_late)


def serial_of_pem(credentials: Credentials) -> int:
    return x509.load_pem_x509_certificates(credentials.cert_pem)[0].serial_number


async def test_unusable_new_credentials_keep_the_old(caplog: pytest.LogCaptureFixture) -> None:
    root = Root()
    good = root.issue("m1", "swarm-manager")
    current = [good]
    async with serving(dummy_services([]), lambda: current[0]) as server:
        other = root.issue("m1", "swarm-manager")
        current[0] = Credentials(root.pem, good.cert_pem, other.key_pem)
        caplog.set_level(logging.ERROR)
        for _ in range(3):
            async with dialled(server, root.issue("w1")) as client:
                await beat(client)
    assert len([line for line in caplog.records if "cannot be used" in line.message]) == 1
    assert "PRIVATE" not in caplog.text


async def test_client_follows_a_rotation_it_does_not_know_of() -> None:
    """The manager shows [leaf by the new root, new root signed by the old].

    The client trusts the old.
    """
    old, new = Root(), Root()
    manager = new.issue("m1", "swarm-manager", chain=old.cross(new), roots=old.pem + new.pem)
    seen: list[Seen] = []
    async with (
        serving(dummy_services(seen), manager) as server,
        dialled(server, old.issue("w1")) as client,
    ):
        await beat(client)
    assert seen[0].peer.node_id == "w1"


async def test_openssl_alone_would_refuse_that_chain() -> None:
    """This is why `promoted` exists. If this test fails one day, `promoted` can be removed."""
    old, new = Root(), Root()
    manager = new.issue("m1", "swarm-manager", chain=old.cross(new), roots=old.pem + new.pem)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(cadata=old.pem.decode())
    async with serving(dummy_services([]), manager) as server:
        with pytest.raises(ssl.SSLCertVerificationError) as refused:
            await asyncio.open_connection(
                "127.0.0.1", server.port, ssl=context, server_hostname="swarm-manager"
            )
    assert refused.value.verify_code == 19


async def test_server_accepts_renewed_clients_during_a_rotation() -> None:
    """The manager got its certificate in the rotation but does not know the new root yet."""
    old, new = Root(), Root()
    cross = old.cross(new)
    manager = new.issue("m1", "swarm-manager", chain=cross, roots=old.pem)
    renewed = new.issue("m2", "swarm-manager", chain=cross, roots=old.pem)
    seen: list[Seen] = []
    async with serving(dummy_services(seen), manager) as server:
        async with dialled(server, renewed) as client:
            await call(client, "Health/Check", timeout=5)
        async with dialled(server, old.issue("w1")) as client:
            await beat(client)
    assert [item.peer.node_id for item in seen] == ["m2", "w1"]


@pytest.mark.parametrize("rotates_again", [False, True])
async def test_client_that_missed_the_end_of_a_rotation_connects(rotates_again: bool) -> None:
    old, new, third = Root(), Root(), Root()
    manager = new.issue("m1", "swarm-manager")
    if rotates_again:
        roots = new.pem + third.pem
        manager = third.issue("m1", "swarm-manager", chain=new.cross(third), roots=roots)
    worker = new.issue("w1", chain=old.cross(new), roots=old.pem)
    async with serving(dummy_services([]), manager) as server, dialled(server, worker) as client:
        await beat(client)


async def test_own_intermediate_counts_only_if_a_trusted_root_signed_it() -> None:
    old, new = Root(), Root()
    worker = new.issue("w1", chain=Root().cross(new), roots=old.pem)
    async with serving(dummy_services([]), new.issue("m1", "swarm-manager")) as server:
        with pytest.raises(Unavailable, match="handshake failed"):
            await dial(f"127.0.0.1:{server.port}", worker)


async def test_own_intermediate_does_not_keep_the_old_root_trusted() -> None:
    old, new = Root(), Root()
    worker = new.issue("w1", chain=old.cross(new), roots=new.pem)
    manager = old.issue("m1", "swarm-manager", roots=old.pem + new.pem)
    async with serving(dummy_services([]), manager) as server:
        with pytest.raises(Unavailable, match="handshake failed"):
            await dial(f"127.0.0.1:{server.port}", worker)


def _not_a_ca(old: Root, new: Root) -> bytes:
    return old.cross(new, ca=False)


def _without_key_usage(old: Root, new: Root) -> bytes:
    return old.cross(new, usage=False)


def _expired(old: Root, new: Root) -> bytes:
    return old.cross(new, days=-1)


def _by_another_root(old: Root, new: Root) -> bytes:
    return Root().cross(new)


def _self_signed(old: Root, new: Root) -> bytes:
    return new.pem


def _limited(old: Root, new: Root) -> bytes:
    only = x509.NameConstraints([x509.DNSName("example.org")], None)
    return old.cross(new, extra=only)


def _signed_in_an_unknown_way(old: Root, new: Root) -> bytes:
    der = ssl.PEM_cert_to_DER_cert(new.pem.decode())
    known, unknown = (bytes.fromhex(f"06082a8648ce3d0403{last}") for last in ("02", "7f"))
    assert der.count(known) == 2
    return new.pem + ssl.DER_cert_to_PEM_cert(der.replace(known, unknown)).encode()


@pytest.mark.parametrize(
    "forge",
    [
        _not_a_ca,
        _without_key_usage,
        _expired,
        _by_another_root,
        _self_signed,
        _limited,
    ],
    ids=lambda forge: forge.__name__,
)
async def test_intermediates_no_root_vouches_for_are_refused_before_a_byte_is_said(
    forge: Callable[[Root, Root], bytes],
) -> None:
    old, new = Root(), Root()
    manager = new.issue("m1", "swarm-manager", chain=forge(old, new), roots=old.pem + new.pem)
    seen: list[Seen] = []
    refused = r"(?i)authentication handshake failed: .*certificate[ _]verify"
    async with serving(dummy_services(seen), manager) as server:
        with pytest.raises(Unavailable, match=refused):
            async with dialled(server, old.issue("w1")) as client:
                await beat(client)
        await eventually(lambda: not len(server.clients))
    assert not seen


async def test_an_anonymous_client_with_certificates_nobody_can_read_is_refused_as_any_other() -> (
    None
):
    """For these certificates the library raised another exception, which ended the calling task."""
    old, new = Root(), Root()
    shown = new.issue("m1", "swarm-manager", chain=_signed_in_an_unknown_way(old, new))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.set_ciphers("DEFAULT:@SECLEVEL=0")
    context.set_alpn_protocols(["h2"])
    fd = os.memfd_create("pair")
    os.write(fd, shown.key_pem + shown.cert_pem)
    context.load_cert_chain(f"/proc/self/fd/{fd}")
    os.close(fd)
    server = await asyncio.start_server(lambda *_: None, "127.0.0.1", 0, ssl=context)
    async with server:
        port = server.sockets[0].getsockname()[1]
        with pytest.raises(Unavailable, match="CERTIFICATE_VERIFY_FAILED"):
            await dial(f"127.0.0.1:{port}", old.issue("w1"))


async def test_a_good_intermediate_does_not_help_a_bad_leaf() -> None:
    old, new, other_root = Root(), Root(), Root()
    manager = other_root.issue("m1", "swarm-manager", chain=old.cross(new), roots=old.pem)
    async with serving(dummy_services([]), manager) as server:
        with pytest.raises(Unavailable):
            await dial(f"127.0.0.1:{server.port}", old.issue("w1"))


async def test_rotation_still_checks_the_name() -> None:
    old, new = Root(), Root()
    worker = new.issue("w9", "swarm-worker", chain=old.cross(new), roots=old.pem + new.pem)
    async with serving(dummy_services([]), worker) as server:
        with pytest.raises(Unavailable, match=r"(?i)hostname mismatch"):
            await dial(f"127.0.0.1:{server.port}", old.issue("w1"))


def test_promotion_refuses_roots_that_may_not_delegate_and_weak_signatures() -> None:
    old, new = Root(), Root()
    now = datetime.datetime.now(datetime.UTC).timestamp()
    good = old.sign_root(new)
    assert promoted([good], old.pem, now)
    assert not promoted([good], old.pem, now + 400 * 86400)
    assert not promoted([old.sign_root(new, digest=hashes.SHA224())], old.pem, now)
    assert not promoted([good], new.pem, now)
    bounded = Root(path_length=0)
    assert not promoted([bounded.sign_root(new)], bounded.pem, now)


@pytest.mark.parametrize(
    ("role", "name", "fine"),
    [
        ("swarm-manager", "swarm-manager", True),
        ("swarm-manager", "swarm-ca", True),
        ("swarm-manager", "m1", True),
        ("swarm-manager", "m2", False),
        ("swarm-manager", "swarm-worker", False),
        ("swarm-worker", "swarm-manager", False),
        ("swarm-worker", "swarm-ca", False),
    ],
)
async def test_server_name_is_checked(role: str, name: str, fine: bool) -> None:
    root = Root()
    async with serving(dummy_services([]), root.issue("m1", role)) as server:
        if fine:
            async with dialled(server, root.issue("w1"), server_name=name) as client:
                await beat(client)
        else:
            with pytest.raises(Unavailable, match=r"(?i)hostname mismatch"):
                await dial(f"127.0.0.1:{server.port}", root.issue("w1"), server_name=name)


async def test_common_name_is_no_server_name() -> None:
    root = Root()
    fake = root.issue("swarm-manager", "swarm-worker", names=("swarm-worker",))
    async with serving(dummy_services([]), fake) as server:
        with pytest.raises(Unavailable):
            await dial(f"127.0.0.1:{server.port}", root.issue("w1"))


async def test_foreign_and_expired_servers_are_refused() -> None:
    root, foreign = Root(), Root()
    late = root.issue("m1", "swarm-manager", ends=datetime.timedelta(hours=-1))
    for manager in (foreign.issue("m1", "swarm-manager"), late):
        async with serving(dummy_services([]), manager) as server:
            with pytest.raises(Unavailable):
                await dial(f"127.0.0.1:{server.port}", root.issue("w1"))


async def test_certificate_that_expires_on_an_open_connection_is_worth_nothing() -> None:
    root = Root()
    clock = ManualClock(datetime.datetime.now(datetime.UTC).timestamp())
    seen: list[Seen] = []
    credentials = root.issue("m1", "swarm-manager")
    server = Server(dummy_services(seen), lambda: credentials, Cluster(), None, clock=clock)
    async with running(server), dialled(server, root.issue("w1")) as client:
        await beat(client)
        clock.advance(100 * 86400)
        with pytest.raises(PermissionDenied, match="no verified chains for remote certificate"):
            await beat(client)
        await call(client, "NodeCA/IssueNodeCertificate", timeout=5)
    assert [item.peer.node_id for item in seen] == ["w1", ""]


@contextlib.asynccontextmanager
async def running(server: Server) -> AsyncIterator[None]:
    ready = asyncio.Event()
    task = asyncio.create_task(server.run(ready, ["127.0.0.1:0"]))
    await ready.wait()
    try:
        yield
    finally:
        task.cancel()
        await asyncio.wait({task})


async def test_client_copes_with_managers_that_select_no_alpn() -> None:
    """Managers of 20.10 to 27.x do so after a renewal."""
    root = Root()
    backend = Backend()
    await backend.server.start()
    manager = root.issue("m1", "swarm-manager")
    async with tls_proxy(manager, [backend.port], alpn=False) as port:
        for credentials in (root.issue("w1"), Credentials(root.pem), Credentials(None)):
            client = await dial(f"127.0.0.1:{port}", credentials)
            await client.unary("Dispatcher/Heartbeat", HEARTBEAT, timeout=5)
            await client.close()
    await backend.server.stop(0)
    assert backend.beats == 3


@pytest.mark.parametrize("addr", ["127.0.0.1", "127.0.0.1:x", "::1:2377", "127.0.0.1:70000", ""])
async def test_addresses_that_are_none(addr: str) -> None:
    with pytest.raises(SwarmError):
        await dial(addr, Credentials(None))


async def test_a_manager_whose_certificate_expired_is_refused_with_the_times() -> None:
    root = Root()
    old = root.issue("m1", "swarm-manager", ends=-datetime.timedelta(hours=1))
    words = (
        r"authentication handshake failed: x509: certificate has expired or is not yet valid: "
        r"current time \S+Z is after \S+Z"
    )
    async with serving(dummy_services([]), old) as server:
        with pytest.raises(Unavailable, match=words):
            async with dialled(server, root.issue()) as client:
                await beat(client)
