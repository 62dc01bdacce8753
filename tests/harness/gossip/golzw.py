"""An encoder for the LZW form of Go's `compress/lzw` (lowest bit first, 8 bits), for tests."""

from __future__ import annotations


def compress(text: bytes) -> bytes:
    """Compress the text as Go's writer does."""
    codes: dict[bytes, int] = {bytes((number,)): number for number in range(256)}
    held = bits = 0
    written = bytearray()
    width, latest = 9, 257

    def emit(code: int) -> None:
        nonlocal held, bits
        held |= code << bits
        bits += width
        while bits >= 8:
            written.append(held & 255)
            held >>= 8
            bits -= 8

    emit(256)
    found = b""
    for byte in text:
        longer = found + bytes((byte,))
        if longer in codes:
            found = longer
            continue
        emit(codes[found])
        latest += 1
        if latest == 1 << width:
            width += 1
        if latest == 4095:  # the last code is never used: the table starts again
            width = 12
            emit(256)
            codes = {bytes((number,)): number for number in range(256)}
            width, latest = 9, 257
        else:
            codes[longer] = latest
        found = bytes((byte,))
    if found:
        emit(codes[found])
        latest += 1
        if latest == 1 << width and width < 12:
            width += 1
    emit(257)
    if bits:
        written.append(held & 255)
    return bytes(written)
