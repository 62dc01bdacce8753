"""A connection handles one request at a time, however its bytes are split into reads."""

from __future__ import annotations

import asyncio
import gzip
from collections.abc import AsyncIterator

import pytest
from aiohttp import web

from swarmd.transport.http.framing import HEAD_BYTES_MAX
from swarmd.transport.http.server import RawServer
from tests.harness.waiting import eventually

READ_BYTES = 256_000  # the most that the event loop reads at once
CHUNKED = b"POST / HTTP/1.1\r\nHost: d\r\nTransfer-Encoding: chunked\r\n\r\n"
UPGRADE = b"Connection: Upgrade\r\nUpgrade: %s\r\n"
MANY_HEADERS = b"X: %s\r\n" % (b"x" * 1000) * 40


class Client(asyncio.Transport):
    """Stands in for the socket of a server, whose handler records the bodies that it reads."""

    def __init__(self) -> None:
        super().__init__()
        self.bodies: list[bytes] = []
        self.sent_at_request: list[int] = []
        self.sent, self.received = 0, b""
        self._is_closed, self._reading = False, asyncio.Event()
        self._reading.set()
        self.server = RawServer(self._handle)
        self._protocol = self.server()
        self._protocol.connection_made(self)

    async def _handle(self, request: web.BaseRequest) -> web.StreamResponse:
        self.sent_at_request.append(self.sent)
        if request.path != "/unread":
            self.bodies.append(b"".join([piece async for piece in request.content.iter_any()]))
        response = web.StreamResponse()
        await response.prepare(request)
        return response

    async def send(self, data: bytes, read_bytes: int = READ_BYTES) -> None:
        for at in range(0, len(data), read_bytes):
            while not self._reading.is_set():
                await self._reading.wait()
            if not self._is_closed:
                self.sent += read_bytes
                self._protocol.data_received(data[at : at + read_bytes])
                await asyncio.sleep(0)

    def write(self, data: bytes | bytearray | memoryview) -> None:
        self.received += data

    def pause_reading(self) -> None:
        self._reading.clear()

    def resume_reading(self) -> None:
        self._reading.set()

    def is_closing(self) -> bool:
        return self._is_closed

    def close(self) -> None:
        self._is_closed = True
        self._reading.set()
        asyncio.get_running_loop().call_soon(self._protocol.connection_lost, None)

    def abort(self) -> None:
        self.close()


@pytest.fixture
async def client() -> AsyncIterator[Client]:
    made = Client()
    yield made
    made.close()
    await made.server.shut_down()


def post(body: bytes, headers: bytes = b"", path: bytes = b"/") -> bytes:
    head = b"POST %s HTTP/1.1\r\nHost: d\r\nContent-Length: %d\r\n" % (path, len(body))
    return head + headers + b"\r\n" + body


@pytest.mark.parametrize("read_bytes", [1, 2, 3, 7, 64, READ_BYTES])
async def test_pipelined_requests_keep_their_bodies(client: Client, read_bytes: int) -> None:
    chunks = b"5;a=b\r\n0\r\n\r\n\r\n0A\r\n0123456789\r\n00\r\nTrailer-Field: 1\r\n\r\n"
    await client.send((post(b"\r\n\r\n") + b"\r\n" + CHUNKED + chunks + post(b"")) * 2, read_bytes)
    await eventually(lambda: len(client.bodies) == 6)
    assert client.bodies == [b"\r\n\r\n", b"0\r\n\r\n0123456789", b""] * 2


async def test_pipelined_requests_wait_in_the_socket(client: Client) -> None:
    request = post(bytes(20_000))
    await client.send(request * 100)
    await eventually(lambda: len(client.bodies) == 100)
    ahead = [sent - count * len(request) for count, sent in enumerate(client.sent_at_request, 1)]
    assert max(ahead) <= HEAD_BYTES_MAX + READ_BYTES


@pytest.mark.parametrize("read_bytes", [1000, READ_BYTES])
@pytest.mark.parametrize(
    "data",
    [
        pytest.param(post(b"", MANY_HEADERS), id="headers"),
        pytest.param(CHUNKED + b"1\r\nx\r\n0\r\n" + MANY_HEADERS, id="trailers"),
        pytest.param(CHUNKED + b"1;" + b"x" * 40_000, id="chunk extension"),
        pytest.param(CHUNKED + b"-1\r\n", id="no chunk size"),
        pytest.param(CHUNKED + b"1\r\nxxx", id="no end of a chunk"),
    ],
)
async def test_oversized_or_malformed_request_is_not_served(
    client: Client, data: bytes, read_bytes: int
) -> None:
    await client.send(data, read_bytes)
    await eventually(client.is_closing)
    await client.server.shut_down()  # waits for a handler that is about to start
    assert client.bodies == []


async def test_sizes_of_chunks_do_not_count_as_headers(client: Client) -> None:
    await client.send(CHUNKED + b"1\r\nx\r\n" * 20_000 + b"0\r\n\r\n")
    await eventually(lambda: client.bodies == [b"x" * 20_000])


@pytest.mark.parametrize("protocol", [b"tcp", b"websocket"])
@pytest.mark.parametrize("size", [0, 200_000, 600_000])
async def test_upload_follows_a_refused_upgrade(client: Client, protocol: bytes, size: int) -> None:
    await client.send(post(bytes(size), UPGRADE % protocol) + post(bytes(700_000)))
    await eventually(lambda: list(map(len, client.bodies)) == [size, 700_000])


@pytest.mark.parametrize("size", [10, 200_000, 600_000])
async def test_request_follows_an_unread_body(client: Client, size: int) -> None:
    await client.send(post(bytes(size), path=b"/unread") + post(b"next"))
    await eventually(lambda: client.bodies == [b"next"])


async def test_request_arrives_with_the_end_of_an_unread_chunked_body(client: Client) -> None:
    await client.send(CHUNKED.replace(b" / ", b" /unread "))
    await eventually(lambda: client.received.endswith(b"\r\n0\r\n\r\n"))
    await client.send(b"0\r\n\r\n" + post(b"next"))
    await eventually(lambda: client.bodies == [b"next"])


async def test_upgrade_that_is_refused_before_its_body_ends_the_connection(client: Client) -> None:
    await client.send(post(bytes(600_000), UPGRADE % b"websocket", b"/unread"))
    await eventually(client.is_closing)
    assert client.received.startswith(b"HTTP/1.1 200")


async def test_compressed_body_is_not_expanded(client: Client) -> None:
    body = gzip.compress(bytes(100_000))
    await client.send(post(body, b"Content-Encoding: gzip\r\n"))
    await eventually(lambda: client.bodies)
    assert client.bodies == [body]


@pytest.mark.parametrize(
    "data", [b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", b"\x16\x03\x01", b"GET / HTTP/1.0\n\n"]
)
async def test_other_protocols_get_an_error_at_once(client: Client, data: bytes) -> None:
    await client.send(data)
    await eventually(lambda: b" 400 " in client.received)
