"""HTTP responses as daemons and proxies may send them, whole or cut off."""

from __future__ import annotations

import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pytest

from swarmctl.client import Client, Response
from swarmctl.endpoint import DaemonAddress
from swarmctl.errors import ConnectError

Get = Callable[[str], Response]
READERS = pytest.mark.parametrize(
    "read", [Response.content, lambda response: b"".join(response.chunks())], ids=["all", "stream"]
)


@pytest.fixture
def get(tmp_path: Path) -> Iterator[Get]:
    """Return a function that calls a server, which sends the given text and hangs up."""
    client = Client(DaemonAddress(f"unix://{tmp_path}/s"), "1.41")
    with socket.create_server(f"{tmp_path}/s", family=socket.AF_UNIX) as server, closing(client):

        def respond(text: str) -> None:
            with server.accept()[0] as connection:
                connection.recv(65536)
                connection.sendall(text.encode())

        def call(text: str) -> Response:
            threading.Thread(target=respond, args=(text,), daemon=True).start()
            return client.get("/")

        yield call


@READERS
@pytest.mark.parametrize(
    "rest",
    [
        "Content-Length: 5\r\n\r\nhello",
        "content-length: 5\r\nConnection: close\r\n\r\nhello",
        "Transfer-Encoding: chunked\r\n\r\n2\r\nhe\r\n3;x=1\r\nllo\r\n0\r\nT: 1\r\n\r\n",
        "X: 1\r\n\r\nhello",
    ],
    ids=["length", "closed", "chunks", "endless"],
)
def test_bodies(get: Get, read: Callable[[Response], bytes], rest: str) -> None:
    assert read(get(f"HTTP/1.1 200 OK\r\n{rest}")) == b"hello"


@READERS
@pytest.mark.parametrize(
    "rest", ["Content-Length: 9\r\n\r\nhe", "Transfer-Encoding: chunked\r\n\r\n5\r\nhe"]
)
def test_a_body_that_is_cut_off_is_an_error(
    get: Get, read: Callable[[Response], bytes], rest: str
) -> None:
    response = get(f"HTTP/1.1 200 OK\r\n{rest}")
    with pytest.raises(ConnectError, match="unexpected EOF"):
        read(response)


def test_no_response_at_all(get: Get) -> None:
    with pytest.raises(ConnectError, match="error during connect: EOF"):
        get("")
