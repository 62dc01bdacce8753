"""Requests to one engine: JSON in both directions, and streams of JSON objects."""

from __future__ import annotations

import codecs
import json
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing
from typing import Any
from urllib.parse import quote, urlencode

from swarmd.transport.http.client import Connection, UnixClient
from swarmd.transport.http.errors import HTTPError

# Maximum length of one JSON object in a stream, in characters. Events and lines of a pull are far
# shorter. A longer one ends the stream with an error.
_LINE_BYTES_MAX = 1 << 22


class JsonClient:
    """Sends requests to the API of one engine.

    An error response is raised as `HTTPError`; a request without a response raises `Unreachable`.
    """

    def __init__(self, client: UnixClient) -> None:
        self.client = client

    def target(self, path: str, /, **query: Any) -> str:
        """Return `path` with `query` as its query string. Parameters that are None are left out."""
        pairs = {key: _plain(value) for key, value in query.items() if value is not None}
        return f"{path}?{urlencode(pairs)}" if pairs else path

    async def get(self, path: str, **query: Any) -> Any:
        """Send a GET request; return the decoded JSON of the response."""
        return self.client.decode(*await self.client.call("GET", self.target(path, **query)))

    async def post(
        self, path: str, body: Any = None, headers: dict[str, str] | None = None, **query: Any
    ) -> Any:
        """Send a POST request with `body` as JSON; return the decoded JSON of the response."""
        data = b"" if body is None else json.dumps(body).encode()
        kind = "" if body is None else "application/json"
        head, response = await self.client.call(
            "POST", self.target(path, **query), data, kind, headers=headers
        )
        return self.client.decode(head, response)

    async def delete(self, path: str, **query: Any) -> Any:
        """Send a DELETE request; return the decoded JSON of the response."""
        return self.client.decode(*await self.client.call("DELETE", self.target(path, **query)))

    async def lines(
        self, method: str, target: str, headers: dict[str, str] | None = None
    ) -> AsyncGenerator[dict[str, Any], None]:
        """Send a request, and iterate over the JSON objects of the response as they arrive.

        Raises `Unreachable` if the engine does not respond or the connection breaks. The iteration
        ends when the engine ends the response.
        """
        async with aclosing(self.pieces(method, target, headers)) as pieces:
            async for line in _split(pieces):
                yield line

    async def pieces(
        self, method: str, target: str, headers: dict[str, str] | None = None
    ) -> AsyncGenerator[bytes, None]:
        """Send a request, and iterate over the bytes of the response as they arrive.

        Raises `Unreachable` if the engine does not respond or the connection breaks.
        """
        async with self.client.request(method, target, headers=headers) as response:
            if response.status >= 400:
                self.client.decode(*await self.client.read(response))
            async for piece in response.content.iter_any():
                yield piece

    async def response_lines(self, connection: Connection) -> AsyncGenerator[dict[str, Any], None]:
        """Iterate over the JSON objects of a response; its request was already sent on
        `connection`.

        Raises `HTTPError` for an error response, and `Unreachable` when the connection breaks.
        """
        async for line in _split(self._response(connection)):
            yield line

    async def _response(self, connection: Connection) -> AsyncGenerator[bytes, None]:
        try:
            head = await connection.head()
            if head.status >= 400:
                data = await connection.whole(head)
                self.client.decode(head, data)
            async for piece in connection.body():
                yield piece
        except (OSError, EOFError) as error:
            raise self.client.gone(str(error)) from error


async def _split(pieces: AsyncIterator[bytes]) -> AsyncIterator[dict[str, Any]]:
    """Yield the JSON objects in a body that arrives in pieces.

    They need no line ends between them.
    """
    decoder = json.JSONDecoder()
    text, utf8 = "", codecs.getincrementaldecoder("utf-8")("replace")
    async for piece in pieces:
        text += utf8.decode(piece)
        while text := text.lstrip():
            try:
                value, end = decoder.raw_decode(text)
            except ValueError:
                break
            except RecursionError:
                raise HTTPError(502, "an engine's stream is nested too deeply") from None
            text = text[end:]
            if isinstance(value, dict):
                yield value
        if len(text) > _LINE_BYTES_MAX:
            raise HTTPError(502, "an engine's stream is not JSON")


def segment(text: str) -> str:
    """Encode a name or id as one segment of a path."""
    return quote(text, safe="")


def _plain(value: Any) -> str:
    if isinstance(value, bool):
        return "1" if value else "0"
    if isinstance(value, dict | list):
        return json.dumps(value)
    return str(value)
