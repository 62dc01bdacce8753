"""Valid and invalid answers of an engine."""

from __future__ import annotations

import asyncio
from unittest.mock import Mock

import pytest

from swarmd.transport.http.client import Connection, TcpClient
from swarmd.transport.http.errors import HTTPError, Unreachable
from swarmd.transport.http.jsonclient import JsonClient

CHUNKED = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"


def answered(data: bytes, method: str = "GET") -> Connection:
    """Return a connection on which `data` arrived after a request. More may follow."""
    reader = asyncio.StreamReader()
    reader.feed_data(data)
    connection = Connection(reader, Mock(is_closing=lambda: False), "engine")
    connection.send_head(method, "/", [])
    return connection


@pytest.mark.parametrize("size", [b"-5", b"+5", b"0x5", b"1_0", b"", b"f" * 21, b"1" * (1 << 18)])
async def test_a_chunk_size_is_hexadecimal_digits(size: bytes) -> None:
    """With a negative size we read until the engine stopped sending."""
    connection = answered(CHUNKED + size + b"\r\nhello\r\n")
    await connection.head()
    async with asyncio.timeout(20):
        with pytest.raises(ConnectionError):
            await anext(connection.body())


async def test_chunks_are_put_together() -> None:
    connection = answered(CHUNKED + b"5\r\nhello\r\n0A;x=y\r\n0123456789\r\n0\r\n\r\n")
    await connection.head()
    assert not connection.is_reusable
    assert [piece async for piece in connection.body()] == [b"hello0123456789"]
    assert connection.is_reusable


@pytest.mark.parametrize(
    ("header", "is_reusable"), [(b"A: b", True), (b"Connection: close", False)]
)
async def test_response_to_head_has_no_body(header: bytes, is_reusable: bool) -> None:
    connection = answered(b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n%b\r\n\r\n" % header, "HEAD")
    assert await connection.whole(await connection.head()) == b""
    assert connection.is_reusable == is_reusable


@pytest.mark.parametrize(
    "head",
    [f"{status} OK" for status in ("20²", "2" * 5000, "20", "099", "2000")]
    + [f"200 OK\r\nContent-Length: {length}" for length in ("5²", "-5", "2" * 5000)],
    ids=lambda head: head[:30],
)
async def test_status_and_length_are_plain_numbers(head: str) -> None:
    with pytest.raises(HTTPError, match="sent no HTTP response"):
        await answered(f"HTTP/1.1 {head}\r\n\r\n".encode("latin-1")).head()


@pytest.mark.parametrize("port", ["", "http", "²", "65536", "9" * 5000])
async def test_an_impossible_port_cannot_be_reached(port: str) -> None:
    with pytest.raises(Unreachable, match="invalid port"):
        await TcpClient(f"127.0.0.1:{port}", "engine", None).open()


async def test_the_body_of_a_rejection_has_an_end() -> None:
    """The response of a stream has no time limit, so its error text needs a size limit."""
    taken = 0

    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        nonlocal taken
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 500 no\r\n\r\n")
        try:
            while taken < 64 << 20:
                writer.write(bytes(1 << 18))
                await writer.drain()
                taken += 1 << 18
        except ConnectionError:
            pass
        writer.close()

    async with await asyncio.start_server(respond, "127.0.0.1", 0) as server:
        port = server.sockets[0].getsockname()[1]
        calls = JsonClient(TcpClient(f"127.0.0.1:{port}", "engine", None))
        with pytest.raises(HTTPError, match="too large"):
            await anext(calls.lines("GET", "/events"))
        assert taken < 32 << 20
