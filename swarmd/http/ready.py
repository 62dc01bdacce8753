"""Answers whose body is complete, sent faster than by aiohttp: small ones in a single write."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Mapping, Sequence
from email.utils import formatdate
from http import HTTPStatus

from aiohttp import HttpVersion11
from aiohttp.abc import AbstractStreamWriter

from swarmd.http import web

# Bytes of a body that are sent at a time. Then the answer waits for a slow client.
_PORTION_BYTES = 1 << 16
# Maximum seconds for a client to take a portion. A slower one is disconnected.
WRITE_SECONDS = 30.0


class Heads:
    """Builds the status line and headers of answers.

    All answers have the same `headers`, so their text is made only once.
    """

    def __init__(self, headers: Mapping[str, str]) -> None:
        self.headers = headers
        self._lines = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
        self._by_status: dict[int, bytes] = {}
        self._second = -1
        self._date = b""

    def head(self, status: int, length: int, now: float) -> bytes:
        """Return the status line and headers of an answer with a body of `length` bytes.

        `now` is in monotonic seconds.
        """
        if int(now) != self._second:
            self._second, self._date = int(now), formatdate(usegmt=True).encode()
        begin = self._by_status.get(status)
        if begin is None:
            text = f"HTTP/1.1 {status} {HTTPStatus(status).phrase}\r\n{self._lines}"
            begin = self._by_status[status] = text.encode("latin-1") + b"Content-Length: "
        if status == HTTPStatus.NO_CONTENT:  # has no body, and must not have a length
            return b"%bDate: %b\r\n\r\n" % (begin.removesuffix(b"Content-Length: "), self._date)
        return b"%b%d\r\nDate: %b\r\n\r\n" % (begin, length, self._date)


class Ready(web.StreamResponse):
    """An answer whose body is complete.

    aiohttp's own `Response` builds the head for every answer, which takes a tenth of the time of a
    GET request. It is still used for unusual requests (HEAD, HTTP/1.0, no keep-alive).
    """

    def __init__(self, heads: Heads, body: Sequence[bytes], status: int) -> None:
        """`heads` builds the headers.

        `body` is in pieces, which several answers may share to save memory.
        """
        super().__init__(status=status)
        self._heads = heads
        self._pieces = body
        self._usual: web.Response | None = None

    @property
    def keep_alive(self) -> bool | None:
        """Whether the connection stays open after this answer."""
        return True if self._usual is None else self._usual.keep_alive

    async def prepare(self, request: web.BaseRequest) -> AbstractStreamWriter | None:
        """Write the whole answer (called by aiohttp)."""
        transport = request.transport
        if (
            transport is None
            or transport.is_closing()
            or request.version != HttpVersion11
            or not request.keep_alive
            or request.method == "HEAD"
        ):
            headers, body = self._heads.headers, b"".join(self._pieces)
            self._usual = web.Response(body=body or None, status=self.status, headers=headers)
            return await self._usual.prepare(request)
        length = sum(map(len, self._pieces))
        head = self._heads.head(self.status, length, asyncio.get_running_loop().time())
        if length <= _PORTION_BYTES:
            transport.write(b"".join((head, *self._pieces)))
            return None
        transport.write(head)
        try:
            for portion in _portions(self._pieces):
                transport.write(portion)
                async with asyncio.timeout(WRITE_SECONDS):
                    await request.writer.drain()
        except TimeoutError:
            transport.abort()
        return None

    async def write_eof(self, data: bytes = b"") -> None:
        """Finish the answer, if aiohttp's own response is used (called by aiohttp)."""
        if self._usual is not None:
            await self._usual.write_eof(data)


def _portions(pieces: Sequence[bytes]) -> Iterator[bytes]:
    """Split a body into portions of at least `_PORTION_BYTES`, the last one excepted."""
    waiting: list[bytes] = []
    size = 0
    for piece in pieces:
        for part in (piece,) if len(piece) <= _PORTION_BYTES else _parts(piece):
            waiting.append(part)
            size += len(part)
            if size >= _PORTION_BYTES:
                yield b"".join(waiting)
                waiting, size = [], 0
    yield b"".join(waiting)


def _parts(piece: bytes) -> Iterator[bytes]:
    return (piece[start : start + _PORTION_BYTES] for start in range(0, len(piece), _PORTION_BYTES))
