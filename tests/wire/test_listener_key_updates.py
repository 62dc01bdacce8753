"""TLS: peers that request new keys again and again."""

from __future__ import annotations

import asyncio
import logging
import socket
import threading
from pathlib import Path

import pytest

from swarmd.base.clock import SystemClock
from swarmd.transport.connections import tlsconnection as tlsconnection
from swarmd.transport.rpc.tunnel import open_tls_connection
from tests.harness.fakes.h2peer import HELLO
from tests.harness.fakes.keyupdates import KeyUpdater, needs_library
from tests.harness.waiting import eventually
from tests.wire.rpc_kit import Root, dummy_services, serving


@needs_library
async def test_unread_responses_are_not_kept_without_end(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """A manager requests new keys and never reads a response."""
    caplog.set_level(logging.INFO)
    monkeypatch.setattr(tlsconnection, "UNREAD_BYTES_MAX", 20_000)
    monkeypatch.setattr(tlsconnection, "LINGER_SECONDS", 0.1)
    made = tlsconnection.TlsConnection.connection_made

    def with_a_small_buffer(
        self: tlsconnection.TlsConnection, transport: asyncio.BaseTransport
    ) -> None:
        sock = transport.get_extra_info("socket")
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4096)
        made(self, transport)

    monkeypatch.setattr(tlsconnection.TlsConnection, "connection_made", with_a_small_buffer)
    stop = threading.Event()
    root = Root()
    other = root.issue("m2", role="swarm-manager")
    (tmp_path / "m2.pem").write_bytes(other.cert_pem + other.key_pem)
    async with serving(dummy_services([]), root.issue(role="swarm-manager")) as server:
        client = await asyncio.to_thread(KeyUpdater, server.port, HELLO, tmp_path / "m2.pem")
        asking = asyncio.ensure_future(asyncio.to_thread(client.ask, stop))
        try:
            await eventually(lambda: "bytes of responses are left unread" in caplog.text)
            assert not len(server.clients)
        finally:
            stop.set()
            await asking
            client.close()


async def test_a_connection_reads_nothing_before_it_has_a_handler() -> None:
    root = Root()
    async with serving(dummy_services([]), root.issue(role="swarm-manager")) as server:
        addr = f"127.0.0.1:{server.port}"
        opened = await open_tls_connection(addr, root.issue("w1"), "swarm-manager", SystemClock())
        assert opened._transport is not None and not opened._transport.is_reading()
        opened.abort()
