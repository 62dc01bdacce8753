"""The metrics page: which clients may read it, and how many connections it accepts."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

import pytest

from swarmd.base.metrics import exposition
from swarmd.daemon.metrics import READERS_MAX, MetricsServer
from swarmd.transport.http.client import TcpClient


@pytest.fixture
async def page() -> AsyncIterator[MetricsServer]:
    page = MetricsServer(lambda: asyncio.to_thread(exposition))
    await page.listen("127.0.0.1:0")
    yield page
    await page.aclose()


async def status(page: MetricsServer, host: str = "127.0.0.1", **headers: str) -> int:
    client = TcpClient(f"127.0.0.1:{page.port}", "page", None, host=host)
    head, body = await client.call("GET", "/metrics", headers=headers)
    assert (b"process_open_fds" in body) == (head.status == 200)
    return head.status


async def test_web_pages_cannot_read_the_metrics(page: MetricsServer) -> None:
    assert await status(page) == await status(page, "localhost:9324") == 200
    assert await status(page, "evil.example.com") == 403  # the name resolves to 127.0.0.1 by now
    assert await status(page, Origin="http://evil.example.com") == 403
    assert await status(page, **{"Sec-Fetch-Site": "cross-site"}) == 403  # as for an image


async def test_on_a_network_address_prometheus_may_use_any_name(page: MetricsServer) -> None:
    await page.listen("0.0.0.0:0")
    assert await status(page, "manager1.example.com:9324") == 200
    assert await status(page, Origin="http://evil.example.com") == 403


async def test_silent_connections_neither_pile_up_nor_lock_readers_out(page: MetricsServer) -> None:
    silent = []
    for _ in range(READERS_MAX + 5):
        silent.append(await asyncio.open_connection("127.0.0.1", page.port))
        assert await status(page) == 200
    async with asyncio.timeout(10):
        for reader, _ in silent[:5]:
            assert await reader.read() == b""
    for _, writer in silent:
        writer.close()
