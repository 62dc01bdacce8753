"""Decoder for the LZW format in which Docker Engines compress gossip (Go's `compress/lzw`).

The lowest bits come first, literals have 8 bits, codes 9 to 12. There is no encoder, because other
nodes also accept uncompressed messages.
"""

from __future__ import annotations

from swarmd.dataplane.gossip.errors import BadMessage

_CLEAR, _END = 256, 257
_WIDTH_FIRST, _WIDTH_MAX = 9, 12
_LITERALS = [bytes((number,)) for number in range(256)] + [b"", b""]


def decompress(data: bytes, bytes_max: int) -> bytes:
    """Decompress `data`. Raises `BadMessage` when it is damaged or the result too long."""
    out: list[bytes] = []
    size = held = bits = position = 0
    table, before, width = _LITERALS.copy(), b"", _WIDTH_FIRST
    while True:
        while bits < width:
            if position == len(data):
                raise BadMessage("compressed data ends early")
            held |= data[position] << bits
            position += 1
            bits += 8
        code = held & ((1 << width) - 1)
        held >>= width
        bits -= width
        if code == _END:
            return b"".join(out)
        if code == _CLEAR:
            table, before, width = _LITERALS.copy(), b"", _WIDTH_FIRST
            continue
        if code < len(table):
            text = table[code]
        elif code == len(table) and before:
            text = before + before[:1]
        else:
            raise BadMessage("compressed data has an unknown code")
        if before:
            table.append(before + text[:1])
        size += len(text)
        if size > bytes_max:
            raise BadMessage(f"more than {bytes_max} bytes after decompression")
        out.append(text)
        before = text
        if len(table) == 1 << width:
            if width == _WIDTH_MAX:  # the table stays full until it is cleared
                before = b""
            else:
                width += 1
