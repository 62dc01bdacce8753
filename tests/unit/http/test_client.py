"""Valid and invalid answers of an engine."""

from __future__ import annotations

import asyncio
from typing import Any, cast

import pytest

from swarmd.http.client import Connection, TcpClient, parse_head
from swarmd.http.errors import HTTPError, Unreachable
from swarmd.http.jsonclient import JsonClient


def answered(data: bytes) -> Connection:
    """Return a connection on which `data` arrived. More may follow."""
    reader = asyncio.StreamReader()
    reader.feed_data(data)
    return Connection(reader, cast(Any, None), "engine")


@pytest.mark.parametrize("size", [b"-5", b"+5", b"0x5", b"1_0", b"", b"f" * 17, b"1" * (1 << 18)])
async def test_a_chunk_size_is_hexadecimal_digits(size: bytes) -> None:
    """With a negative size we read until the engine stopped sending."""
    connection = answered(size + b"\r\nhello\r\n")
    head = parse_head(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")
    async with asyncio.timeout(20):
        with pytest.raises(ConnectionError):
            await anext(connection.body(head))


async def test_chunks_are_put_together() -> None:
    connection = answered(b"5\r\nhello\r\n0A;x=y\r\n0123456789\r\n0\r\n\r\n")
    head = parse_head(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")
    assert [piece async for piece in connection.body(head)] == [b"hello", b"0123456789"]


def test_only_plain_digits_are_numbers() -> None:
    with pytest.raises(HTTPError, match="sent no HTTP response"):
        parse_head("HTTP/1.1 20² OK\r\n\r\n".encode("latin-1"))
    head = parse_head("HTTP/1.1 200 OK\r\nContent-Length: 5²\r\n\r\n".encode("latin-1"))
    assert head.length is None


@pytest.mark.parametrize("status", ["2" * 5000, "20", "099", "2000"])
def test_a_status_has_three_digits(status: str) -> None:
    with pytest.raises(HTTPError, match="sent no HTTP response"):
        parse_head(f"HTTP/1.1 {status} OK\r\n\r\n".encode())


def test_a_length_has_a_limit() -> None:
    assert parse_head(b"HTTP/1.1 200 OK\r\nContent-Length: " + b"2" * 5000).length is None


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
