"""Encodes and decodes header blocks (HPACK). Only the peer's blocks use a dynamic table.

The static table and the Huffman code are those of the `hpack` library. The decoder is our own: the
library's takes 40 us for a typical request, most of it for copies and log calls (measured), and it
cannot continue after a list that is too long, which would end every stream of the connection.
Our own headers are sent as literals that the peer does not add to its table, so most answers are
constant bytes.
"""

from __future__ import annotations

from collections import deque
from functools import lru_cache
from itertools import chain

from hpack.exceptions import HPACKError
from hpack.huffman_table import decode_huffman
from hpack.table import HeaderTable

from swarmd.rpc.http2.wire import COMPRESSION_ERROR, ConnectionFault

Header = tuple[bytes, bytes]
Headers = tuple[Header, ...]
LIST_BYTES_MAX = 16_384
"""Maximum size of a decoded header list, counted as in RFC 9113 6.5.2.

A call with a longer one is refused.
"""
_OVERHEAD = 32
# With more headers than this, a list is too long even if they are empty. Further headers are
# decoded, but not stored.
_COUNT_MAX = LIST_BYTES_MAX // _OVERHEAD
_STATIC = HeaderTable.STATIC_TABLE
_STATIC_COUNT = len(_STATIC)
_DYNAMIC = 0x80 + _STATIC_COUNT + 1  # the byte that stands for the dynamic table's newest header
_STRING_BYTES_MAX = 1 << 16
# Maximum bytes of a block whose headers are remembered. A longer one is decoded each time.
_REMEMBERED_BYTES_MAX = 512


class HeaderReader:
    """Decodes the header blocks of one connection, in order.

    A manager that forwards calls sends the same block again and again. So the last one is
    remembered, unless it has changed the table and would mean something else the next time.
    """

    __slots__ = ("_block", "_changed", "_headers", "_room", "_size", "table")

    def __init__(self) -> None:
        self.table: deque[Header] = deque()
        """The dynamic table, the newest header first."""
        self._size = self._room = HeaderTable.DEFAULT_SIZE  # of the table, in bytes
        self._block: bytes | None = None
        self._headers: Headers = ()
        self._changed = False  # whether the current block has changed the table

    def read(self, block: bytes) -> Headers | None:
        """Decode a block into headers, or into None when they are too long.

        The table for later blocks is updated in any case. Raises `ConnectionFault` for a block that
        cannot be decoded.
        """
        if block == self._block:
            return self._headers
        self._block, self._changed = None, False
        short = len(block) <= _REMEMBERED_BYTES_MAX
        try:
            as_new = short and self._room == HeaderTable.DEFAULT_SIZE
            found = self._read_as_new(block) if as_new else self._read(block)
        except (HPACKError, IndexError) as error:
            raise ConnectionFault(COMPRESSION_ERROR, f"header block: {error}") from error
        if found is not None and short and not self._changed:
            self._block, self._headers = block, found
        return found

    def _read_as_new(self, block: bytes) -> Headers | None:
        """Decode a block while the table is empty and has its full size."""
        found, after = _first_block(block)
        self.table.extend(after.table)
        self._size, self._room, self._changed = after._size, after._room, after._changed
        return found

    def _read(self, block: bytes) -> Headers | None:
        found: list[Header] = []
        table = self.table
        at, end = 0, len(block)
        while at < end:
            first = block[at]
            if _DYNAMIC <= first < 0xFF:  # the most frequent case
                header, at = table[first - _DYNAMIC], at + 1
            elif first >= 0x80:
                index, at = (first & 0x7F, at + 1) if first < 0xFF else _integer(block, at, 0x7F)
                header = self._entry(index)
            elif 0x20 <= first < 0x40:
                if found:
                    raise IndexError("table size update behind a header")
                at = self._resize(block, at)
                continue
            else:
                header, at = self._literal(block, at, first)
            if len(found) <= _COUNT_MAX:
                found.append(header)
        weight = _OVERHEAD * len(found) + sum(map(len, chain.from_iterable(found)))
        return tuple(found) if weight <= LIST_BYTES_MAX else None

    def _entry(self, index: int) -> Header:
        if index > _STATIC_COUNT:
            return self.table[index - _STATIC_COUNT - 1]
        if not index:  # without this check it would find the last static entry
            raise IndexError("index 0")
        return _STATIC[index - 1]

    def _literal(self, block: bytes, at: int, first: int) -> tuple[Header, int]:
        indexed = first >= 0x40
        mask = 0x3F if indexed else 0x0F
        if first & mask:
            index, at = _integer(block, at, mask)
            name = self._entry(index)[0]
        else:
            name, at = _string(block, at + 1)
        value, at = _string(block, at)
        header = name, value
        if indexed:
            self.table.appendleft(header)
            self._take_room(_OVERHEAD + len(name) + len(value))
        return header, at

    def _resize(self, block: bytes, at: int) -> int:
        size, at = _integer(block, at, 0x1F)
        if size > HeaderTable.DEFAULT_SIZE:
            raise IndexError("table size over its limit")
        self._take_room(self._size - size)
        self._size = size
        return at

    def _take_room(self, size: int) -> None:
        """Take `size` bytes of the table, and drop its oldest headers until the others fit."""
        self._room -= size
        while self._room < 0:
            name, value = self.table.pop()
            self._room += _OVERHEAD + len(name) + len(value)
        self._changed = True


@lru_cache(maxsize=32)
def _first_block(block: bytes) -> tuple[Headers | None, HeaderReader]:
    """Return the headers in the first block of a connection, and a reader that has read it.

    That block spells out all headers, so it is the most expensive one. Many nodes send the same.
    """
    reader = HeaderReader()
    return reader._read(block), reader


def _integer(block: bytes, at: int, mask: int) -> tuple[int, int]:
    """Decode an integer whose first byte also holds other bits (RFC 7541 5.1)."""
    value = block[at] & mask
    at += 1
    if value < mask:
        return value, at
    for shift in range(0, 28, 7):
        byte = block[at]
        at += 1
        value += (byte & 0x7F) << shift
        if byte < 0x80:
            return value, at
    raise IndexError("integer too large")


def _string(block: bytes, at: int) -> tuple[bytes, int]:
    packed, size = block[at] >= 0x80, block[at] & 0x7F
    size, at = (size, at + 1) if size < 0x7F else _integer(block, at, 0x7F)
    stop = at + size
    if stop > len(block) or size > _STRING_BYTES_MAX:
        raise IndexError("string longer than its block")
    text = block[at:stop]
    return (decode_huffman(text) if packed else text), stop


def indexed(index: int) -> bytes:
    """Encode a header whose name and value are in the static table."""
    return bytes((0x80 | index,))


def named(index: int, value: bytes) -> bytes:
    """Encode a header whose name is in the static table.

    The peer does not add the header to its dynamic table.
    """
    first = bytes((index,)) if index < 0x0F else bytes((0x0F, index - 0x0F))
    return first + _sized(value)


def literal(name: bytes, value: bytes) -> bytes:
    """Encode a header as plain bytes; the peer does not add it to its table."""
    return b"\x00" + _sized(name) + _sized(value)


def status(code: int) -> bytes:
    """Encode `:status`; 200 takes a single byte."""
    return b"\x88" if code == 200 else b"\x08" + _sized(str(code).encode())


def _sized(text: bytes) -> bytes:
    size = len(text)
    if size < 0x7F:
        return bytes((size,)) + text
    size -= 0x7F
    head = bytearray(b"\x7f")
    while size >= 0x80:
        head.append(size & 0x7F | 0x80)
        size >>= 7
    head.append(size)
    return bytes(head) + text
