"""Finds where each HTTP/1.1 request of a connection ends (RFC 9112, sections 2.1 and 7.1). No I/O.

aiohttp parses and validates the requests. But it cannot be told to stop after one of them, and it
limits only single headers: a connection could hold 32 requests with 1 MB of headers each.
"""

from __future__ import annotations

import re
from enum import Enum, auto

# Maximum bytes of a request's first line, headers and trailers together, as in nginx.
HEAD_BYTES_MAX = 1 << 15
_CHUNK_SIZE = re.compile(rb"[0-9a-fA-F]+")
_HTTP2_PREFACE = b"PRI "  # contains an empty line, and aiohttp refuses it only when it is complete


class FramingError(Exception):
    """A request exceeds `HEAD_BYTES_MAX`, or its end cannot be found."""


class _Line(Enum):
    FIRST = auto()
    HEADER = auto()  # or a trailer
    CHUNK_SIZE = auto()


class RequestFraming:
    """Follows one request: first its head and then, after `expect_body`, its body."""

    def __init__(self) -> None:
        self._data_left = 0  # bytes of the body that come before the next line
        self._expected: _Line | None = _Line.FIRST
        self._line = b""  # the part of the expected line that has arrived
        self._head_bytes = 0

    @property
    def is_complete(self) -> bool:
        """Whether the head has ended or, after `expect_body`, the body."""
        return self._expected is None and not self._data_left

    def expect_body(self, length: int | None) -> None:
        """Continue after the head with a body of `length` bytes; None means that it is chunked."""
        self._data_left = length or 0
        self._expected = _Line.CHUNK_SIZE if length is None else None

    def consume(self, data: bytes) -> int:
        """Return how many bytes of `data` continue the head or body. Raises `FramingError`."""
        at = 0
        while at < len(data) and not self.is_complete:
            if self._data_left:
                end = min(at + self._data_left, len(data))
                self._data_left -= end - at
            else:
                end = data.find(b"\n", at) + 1 or len(data)
                self._line += data[at:end]
                if self._head_bytes + len(self._line) > HEAD_BYTES_MAX:
                    raise FramingError("the headers are too large")
                if self._line.endswith(b"\n"):
                    self._end_line()
            at = end
        return at

    def _end_line(self) -> None:
        line, self._line = self._line, b""
        if self._expected is _Line.CHUNK_SIZE:
            if (digits := _CHUNK_SIZE.match(line)) is None:
                raise FramingError("a chunk has no size")
            if size := int(digits[0], 16):
                self._data_left = size + len(b"\r\n")
            else:
                self._expected = _Line.HEADER
            return
        self._head_bytes += len(line)
        if self._expected is _Line.HEADER:
            if line.isspace():
                self._expected = None
        elif not line.isspace() and not line.startswith(_HTTP2_PREFACE):
            self._expected = _Line.HEADER
