"""Clients of container engines.

`UnixClient` makes requests with aiohttp. `Dialer` opens raw connections, for `relay` and `hijack`:
they pass on requests of clients byte by byte, and aiohttp cannot end one direction of a stream.
"""

from __future__ import annotations

import abc
import asyncio
import io
import json
import re
import ssl
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from typing import Any

import aiohttp
import h11
from msgspec import Struct
from yarl import URL

from swarmd.transport.http.errors import HTTPError, Unreachable
from swarmd.transport.http.tls import open_secured

# Maximum size in bytes of a response head, and of a line in a chunked body. A longer one is an
# error.
HEAD_BYTES_MAX = 1 << 18
_PIECE_BYTES_MAX = 1 << 18
# Maximum size in bytes of a body that is read as a whole (lists, info). An engine with thousands of
# objects sends far less. A larger body is an error.
_BODY_BYTES_MAX = 1 << 26
# Maximum size in bytes of the body of an error response, which holds one message.
_ERROR_BODY_BYTES_MAX = 1 << 20
_PORT = re.compile(r"[0-9]{1,5}")
CONNECT_SECONDS = 5.0
REPLY_SECONDS = 60.0


class Head(Struct, frozen=True):
    """The status line and headers of an engine's response."""

    status: int
    reason: str
    headers: tuple[tuple[str, str], ...]
    raw: bytes = b""

    def header(self, name: str) -> str | None:
        """Return the value of the first header called `name`, or None."""
        name = name.lower()
        return next((value for key, value in self.headers if key.lower() == name), None)

    @property
    def chunked(self) -> bool:
        """Whether the body is sent in chunks."""
        return "chunked" in (self.header("Transfer-Encoding") or "").lower()

    @property
    def length(self) -> int | None:
        """The length of the body, or None if the headers do not say it."""
        text = self.header("Content-Length")
        return int(text) if text else None


def reason(error: OSError | TimeoutError) -> str:
    """Return why a connection failed, in the operating system's words."""
    return getattr(error, "strerror", None) or str(error) or "timeout"


def response_parser(method: str) -> h11.Connection:
    """Return a parser for the response to one request with `method`.

    Requests are passed on as they came, not through h11. So h11 is shown a minimal request, from
    which it learns whether the response has a body, and that it may switch protocols.
    """
    parser = h11.Connection(h11.CLIENT, max_incomplete_event_size=HEAD_BYTES_MAX)
    parser.send(h11.Request(method=method, target="/", headers=[("Host", ""), ("Upgrade", "tcp")]))
    return parser


def parse_head(parser: h11.Connection, raw: bytes, noun: str) -> Head:
    """Parse `raw`, the status line and the headers of a response with the empty line after them.

    Raises a 502 `HTTPError` if they are not valid. `noun` is what the error text calls the sender.
    """
    parser.receive_data(raw)
    try:
        event = parser.next_event()
    except (h11.RemoteProtocolError, ValueError):  # the latter for an absurd Content-Length
        event = h11.NEED_DATA
    if not isinstance(event, h11.Response | h11.InformationalResponse):
        raise HTTPError(502, f"{noun} sent no HTTP response")
    pairs = event.headers.raw_items()
    headers = tuple((name.decode("latin-1"), value.decode("latin-1")) for name, value in pairs)
    return Head(event.status_code, event.reason.decode("latin-1"), headers, raw)


async def _joined(pieces: AsyncIterator[bytes], head: Head, noun: str) -> bytes:
    most = _BODY_BYTES_MAX if head.status < 400 else _ERROR_BODY_BYTES_MAX
    data = bytearray()
    async for piece in pieces:
        data += piece
        if len(data) > most:
            raise HTTPError(502, f"{noun}: the response is too large")
    return bytes(data)


class Connection:
    """One connection to an engine, for one request at a time."""

    def __init__(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, noun: str
    ) -> None:
        self.reader = reader
        self.writer = writer
        self.noun = noun
        self._parser = h11.Connection(h11.CLIENT)  # each request gets a new one

    def send_head(self, method: str, target: str, headers: Sequence[tuple[str, str]]) -> None:
        """Write the request line and `headers`, which must tell how long the body is."""
        self._parser = response_parser(method)
        lines = [f"{method} {target} HTTP/1.1", *(f"{key}: {value}" for key, value in headers)]
        self.writer.write(("\r\n".join(lines) + "\r\n\r\n").encode("latin-1"))

    async def head(self) -> Head:
        """Read the status line and headers of the response.

        Interim responses (status 100) are skipped. Raises `HTTPError` (502) if the connection ends
        before them. Whatever follows them stays in `reader`, as a raw stream needs it.
        """
        while True:
            try:
                raw = await self.reader.readuntil(b"\r\n\r\n")
            except (asyncio.IncompleteReadError, asyncio.LimitOverrunError):
                text = f"{self.noun} closed the connection without a response"
                raise HTTPError(502, text) from None
            head = parse_head(self._parser, raw, self.noun)
            if head.status >= 200 or head.status == 101:
                return head

    async def body(self) -> AsyncIterator[bytes]:
        """Iterate over the response body as it arrives. Chunks that arrive together are joined.

        Raises ConnectionError if the body is incomplete or malformed.
        """
        while True:
            chunks = []
            try:
                while isinstance(event := self._parser.next_event(), h11.Data):
                    chunks.append(event.data)
            except h11.RemoteProtocolError as error:
                raise ConnectionError("engine response cut short") from error
            if chunks:
                yield b"".join(chunks)
            if event is not h11.NEED_DATA:
                return
            self._parser.receive_data(await self.reader.read(_PIECE_BYTES_MAX))

    async def whole(self, head: Head) -> bytes:
        """Return the whole response body. Raises a 502 `HTTPError` if it is too large."""
        return await _joined(self.body(), head, self.noun)

    @property
    def is_reusable(self) -> bool:
        """True if the response was read to its end, and another request may follow."""
        is_open = not self.reader.at_eof() and not self.writer.is_closing()
        return is_open and self._parser.their_state is h11.DONE

    def abort(self) -> None:
        """Close the connection immediately, even while a task is reading from it."""
        self.writer.transport.abort()

    async def close(self) -> None:
        """Close the connection."""
        self.writer.close()
        try:
            await self.writer.wait_closed()
        except OSError:
            pass


class Dialer(abc.ABC):
    """Opens raw connections to one HTTP server."""

    def __init__(self, address: str, noun: str, host: str = "docker") -> None:
        """`noun` is what error messages call the server, `host` the Host header of requests."""
        self.address = address
        self.host = host
        self.noun = noun

    @abc.abstractmethod
    async def connect(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """Connect to the server. Raises `OSError`."""

    async def open(self) -> Connection:
        """Connect to the engine within `CONNECT_SECONDS`.

        Raises `Unreachable` if the engine does not respond.
        """
        try:
            async with asyncio.timeout(CONNECT_SECONDS):
                reader, writer = await self.connect()
        except (OSError, TimeoutError) as error:
            raise self.gone(reason(error)) from error
        return Connection(reader, writer, self.noun)

    def gone(self, why: str) -> Unreachable:
        """Return the error to raise when the engine does not respond, with the reason `why`."""
        return Unreachable(f"{self.noun} cannot be reached at {self.address}: {why}")


class UnixClient(Dialer):
    """The client of the container engine at the unix socket `address`."""

    async def connect(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """Connect to the engine. Raises `OSError`."""
        return await asyncio.open_unix_connection(self.address, limit=HEAD_BYTES_MAX)

    def _connector(self) -> tuple[aiohttp.BaseConnector, str]:
        """Return aiohttp's way to the engine, and the URL before each path."""
        return aiohttp.UnixConnector(self.address, force_close=True), "http://docker"

    @asynccontextmanager
    async def request(
        self,
        method: str,
        target: str,
        body: bytes | AsyncIterator[bytes] = b"",
        headers: Mapping[str, str] | None = None,
    ) -> AsyncIterator[aiohttp.ClientResponse]:
        """Send a request on a new connection, and yield the response before its body is read.

        `target` is the encoded path and query. Only connecting has a time limit. Raises
        `Unreachable`, also if the body breaks off, and a 502 `HTTPError` if the reply is no HTTP.
        """
        connector, base = self._connector()
        try:
            async with (
                aiohttp.ClientSession(
                    connector=connector,
                    headers={"Host": self.host, "User-Agent": "swarmd"},
                    skip_auto_headers=("Accept-Encoding", "Content-Type"),
                    timeout=aiohttp.ClientTimeout(connect=CONNECT_SECONDS),
                    auto_decompress=False,
                ) as session,
                session.request(
                    method,
                    URL(base + target, encoded=True),
                    data=(io.BytesIO(body) if isinstance(body, bytes) else body) if body else None,
                    headers=headers,
                    allow_redirects=False,
                ) as response,
            ):
                yield response
        except aiohttp.ClientResponseError:
            raise HTTPError(502, f"{self.noun} sent no HTTP response") from None
        except aiohttp.ServerDisconnectedError:
            raise HTTPError(502, f"{self.noun} closed the connection without a response") from None
        except aiohttp.ClientConnectorError as error:
            raise self.gone(reason(error.os_error)) from error
        except aiohttp.ClientError as error:
            raise self.gone(str(error)) from error

    async def read(self, response: aiohttp.ClientResponse) -> tuple[Head, bytes]:
        """Return head and body of `response`. Raises a 502 `HTTPError` if the body is too large."""
        head = Head(response.status, response.reason or "", tuple(response.headers.items()))
        return head, await _joined(response.content.iter_any(), head, self.noun)

    async def call(
        self,
        method: str,
        target: str,
        body: bytes = b"",
        content_type: str = "",
        *,
        headers: Mapping[str, str] | None = None,
        reply_seconds: float = REPLY_SECONDS,
    ) -> tuple[Head, bytes]:
        """Send a request, and return head and body of the response.

        Raises `Unreachable` if the engine does not respond within `reply_seconds`.
        """
        fields = {**(headers or {}), **({"Content-Type": content_type} if content_type else {})}
        try:
            async with (
                asyncio.timeout(reply_seconds),
                self.request(method, target, body, fields) as response,
            ):
                return await self.read(response)
        except TimeoutError as error:
            raise self.gone("no response in time") from error

    async def get_json(self, target: str) -> Any:
        """Send GET and return the decoded response. Raises `HTTPError` for an error status."""
        head, data = await self.call("GET", target)
        return self.decode(head, data)

    def decode(self, head: Head, data: bytes) -> Any:
        """Return the JSON of a successful response. Raises `HTTPError` for an error status."""
        try:
            value = json.loads(data) if data.strip() else None
        except (ValueError, RecursionError):
            value = None
            if head.status < 400:
                raise HTTPError(502, f"{self.noun} sent no JSON") from None
        if head.status >= 400:
            message = value.get("message") if isinstance(value, dict) else None
            text = message if isinstance(message, str) else data.decode("utf-8", "replace").strip()
            raise HTTPError(head.status, text)
        return value


class TcpClient(UnixClient):
    """Connects to an engine at "host:port", with TLS if a context is given."""

    def __init__(
        self, address: str, noun: str, context: ssl.SSLContext | None, *, host: str = "docker"
    ) -> None:
        """`noun` is what error messages call the engine, `host` the Host header of requests.

        Connections use TLS if `context` is given.
        """
        super().__init__(address, noun, host)
        host, _, port = address.rpartition(":")
        self._host = host.strip("[]")
        self._port = int(port) if _PORT.fullmatch(port) else -1
        self._context = context

    async def connect(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """Connect to the engine, with a TLS handshake if there is a context. Raises `OSError`."""
        if not 0 <= self._port <= 65535:
            raise OSError("invalid port")
        return await open_secured(self._host, self._port, self._context, HEAD_BYTES_MAX)

    def _connector(self) -> tuple[aiohttp.BaseConnector, str]:
        if not 0 <= self._port <= 65535:
            raise self.gone("invalid port")
        connector = aiohttp.TCPConnector(ssl=self._context or True, force_close=True)
        return connector, f"{'https' if self._context else 'http'}://{self.address}"
