"""Limits for clients of the REST API: connections, and JSON that is expensive to read."""

from __future__ import annotations

import asyncio
import contextlib
from pathlib import Path

import pytest

from swarmd.engineapi import server
from tests.wire.rest_kit import serving


async def ended(reader: asyncio.StreamReader) -> None:
    """Wait until the server closes the connection."""
    async with asyncio.timeout(10):
        with contextlib.suppress(ConnectionError):
            await reader.read()


async def test_idle_clients_lock_nobody_out(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(server, "CLIENTS_MAX", 3)
    async with serving(tmp_path) as rest:
        listener, follower = await asyncio.open_unix_connection(rest.path)
        follower.write(b"GET /events HTTP/1.1\r\nHost: x\r\n\r\n")
        assert (await listener.readline()).startswith(b"HTTP/1.1 200")
        idle = [await asyncio.open_unix_connection(rest.path) for _ in range(5)]
        for reader, _ in idle[:3]:
            await ended(reader)
        assert (await rest.call("GET", "/_ping")).status == 200
        assert not listener.at_eof(), "a request under way is spared"
        for _, writer in [(listener, follower), *idle]:
            writer.close()


@pytest.mark.parametrize("depth", [900, 5_000, 1_000_000])
@pytest.mark.parametrize("version", ["v1.41", "v1.44"])
async def test_deeply_nested_json_is_the_clients_fault(
    tmp_path: Path, depth: int, version: str, caplog: pytest.LogCaptureFixture
) -> None:
    nested = "[" * depth + "]" * depth
    async with serving(tmp_path) as rest:
        body = f'{{"Name": "x", "Labels": {nested}}}'.encode()
        reply = await rest.call("POST", f"/{version}/configs/create", body)
        assert reply.status == 400
    assert not [record for record in caplog.records if record.exc_info]
