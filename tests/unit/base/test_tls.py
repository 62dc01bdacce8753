"""Key exchange: a group that every client supports, and no expensive ones."""

from __future__ import annotations

import ssl

import pytest

from swarmd.transport.connections.tls import new_context
from swarmd.transport.rpc.tls import server_context
from tests.wire.rpc_kit import Root


def shake(server: ssl.SSLContext, client: ssl.SSLContext) -> str | None:
    """Do a handshake in memory. Returns the protocol's version."""
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    here = client.wrap_bio(to_client, to_server)
    there = server.wrap_bio(to_server, to_client, server_side=True)
    open_ends = [here, there]
    for _ in range(10):
        for end in list(open_ends):
            try:
                end.do_handshake()
                open_ends.remove(end)
            except ssl.SSLWantReadError:
                pass
    assert not open_ends
    return here.version()


def client(group: str | None, version: ssl.TLSVersion) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.minimum_version = context.maximum_version = version
    if group is not None:
        context.set_ecdh_curve(group)
    return context


VERSIONS = pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])


@VERSIONS
@pytest.mark.parametrize("group", [None, "prime256v1"])
def test_clients_that_know_p256_are_served(group: str | None, version: ssl.TLSVersion) -> None:
    """OpenSSL begins with X25519 by default, as Go does. The server then asks for P-256."""
    root = Root()
    server = server_context(root.issue("m1", "swarm-manager"), 1_790_000_000.0)
    assert shake(server, client(group, version))
    assert shake(server, new_context_client())


@VERSIONS
def test_nobody_can_ask_for_an_expensive_key_exchange(version: ssl.TLSVersion) -> None:
    root = Root()
    server = server_context(root.issue("m1", "swarm-manager"), 1_790_000_000.0)
    with pytest.raises(ssl.SSLError):
        shake(server, client("ffdhe8192", version))


def new_context_client() -> ssl.SSLContext:
    context = new_context(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context
