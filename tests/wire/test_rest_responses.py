"""Complete responses, as different clients receive them."""

from __future__ import annotations

import asyncio
import socket
from pathlib import Path

import pytest
from aiohttp import web

from swarmd import api
from swarmd.transport.http import server as http_server
from swarmd.transport.http.hijack import HALF_CLOSED_SECONDS, Handler
from swarmd.transport.http.server import RawServer
from tests.wire.rest_kit import FakeBackend, Rest, serving


async def said(rest: Rest, asked: bytes) -> bytes:
    """Send `asked` and nothing else. Returns all data until the connection ends."""
    reader, writer = await asyncio.open_unix_connection(rest.path)
    writer.write(asked)
    try:
        async with asyncio.timeout(20):
            return await reader.read()
    finally:
        writer.close()
        await writer.wait_closed()


def get(path: str, *headers: str, version: str = "1.1", method: str = "GET") -> bytes:
    lines = [f"{method} {path} HTTP/{version}", "Host: docker", *headers, "", ""]
    return "\r\n".join(lines).encode()


async def test_requests_in_one_packet_are_handled_in_order(tmp_path: Path) -> None:
    async with serving(tmp_path) as rest:
        closing = get("/v1.41/unknown", "Connection: close")
        whole = await said(rest, get("/nodes/a/b/c/d") + get("/v9.9/nodes") + closing)
    heads = whole.split(b"HTTP/1.1 ")[1:]
    assert [head[:3] for head in heads] == [b"404", b"400", b"404"]
    assert b"Connection: close" not in heads[0]
    assert b"Connection: close" in heads[2]
    for head in heads:
        assert head.count(b"Content-Length: ") == head.count(b"Date: ") == 1
        assert b"Content-Type: application/json" in head
        block, _, body = head.partition(b"\r\n\r\n")
        length = next(line for line in block.split(b"\r\n") if line.startswith(b"Content-Length"))
        assert int(length.split(b": ")[1]) == len(body) > 0


async def test_a_head_request_gets_no_body(tmp_path: Path) -> None:
    async with serving(tmp_path) as rest:
        whole = await said(rest, get("/nodes", "Connection: close", method="HEAD"))
    assert whole.startswith(b"HTTP/1.1 404 ")
    assert whole.endswith(b"\r\n\r\n")


@pytest.mark.parametrize("headers", [(), ("Connection: keep-alive",)])
async def test_an_old_client_gets_responses_of_its_version(
    tmp_path: Path, headers: tuple[str, ...]
) -> None:
    async with serving(tmp_path) as rest:
        asked = get("/nodes/a/b/c/d", *headers, version="1.0")
        if headers:
            asked += get("/nodes/a/b/c/d", version="1.0")
        whole = await said(rest, asked)
    assert whole.count(b"HTTP/1.0 404 ") == 1 + len(headers)


async def test_a_long_response_comes_whole(tmp_path: Path) -> None:
    backend = FakeBackend()
    nodes = [api.Node(id=f"{number:025d}") for number in range(3000)]
    backend.client.responses["Control/ListNodes"] = api.ListNodesResponse(nodes=nodes)
    async with serving(tmp_path, backend) as rest:
        found = await rest.get("/v1.41/nodes")
    assert [node["ID"] for node in found] == [node.id for node in nodes]


async def test_a_client_that_reads_nothing_is_disconnected(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(http_server, "WRITE_TIMEOUT_SECONDS", 0.2)
    piece, path = b"x" * 100_000, str(tmp_path / "s")
    disconnected = asyncio.Event()

    async def respond(request: web.BaseRequest) -> web.StreamResponse:
        if request.path == "/silent":
            assert isinstance(request.protocol, Handler)
            request.protocol.lost_callbacks.append(disconnected.set)
        return web.Response(body=piece * 50)

    server = RawServer(respond)
    listener = await asyncio.get_running_loop().create_unix_server(server, path)
    try:
        reader, writer = await asyncio.open_unix_connection(path)
        writer.write(get("/"))
        assert (await reader.readuntil(b"\r\n\r\n")).startswith(b"HTTP/1.1 200")
        assert await reader.readexactly(5_000_000) == piece * 50

        silent = socket.socket(socket.AF_UNIX)
        silent.connect(path)
        silent.send(get("/silent"))
        async with asyncio.timeout(20):
            await disconnected.wait()
        silent.close()
        writer.close()
    finally:
        listener.close()
        await server.shut_down()


@pytest.mark.virtual_time
async def test_a_client_that_leaves_within_a_refused_body_does_not_delay_a_stop(
    tmp_path: Path,
) -> None:
    async def refuse(request: web.BaseRequest) -> web.StreamResponse:
        return web.Response(status=403)

    loop, server, path = asyncio.get_running_loop(), RawServer(refuse), str(tmp_path / "s")
    listener = await loop.create_unix_server(server, path)
    reader, writer = await asyncio.open_unix_connection(path)
    writer.write(b"POST / HTTP/1.1\r\nHost: d\r\nContent-Length: 9\r\n\r\n")
    assert b"403" in await reader.readuntil(b"\r\n\r\n")
    await asyncio.sleep(HALF_CLOSED_SECONDS)
    loop.call_later(0.1, writer.close)
    listener.close()
    begun = loop.time()
    await server.shut_down()
    assert loop.time() - begun <= http_server.SHUTDOWN_SECONDS
