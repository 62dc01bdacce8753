"""PEM blocks with headers, which Go writes into key files and OpenSSL cannot read.

`cryptography` and OpenSSL refuse headers such as `kek-version`, so they are read and written here.

See docs/reference/protocol.md#files-of-a-node.
"""

from __future__ import annotations

import base64
import binascii
from collections.abc import Mapping

from msgspec import Struct, field

from swarmd.cluster.ca.errors import InvalidPEM

_LINE_LENGTH = 64
_BEGIN, _END, _TAIL = b"-----BEGIN ", b"-----END ", b"-----"


class PemBlock(Struct, frozen=True):
    """One PEM block: its label, headers and binary content."""

    label: str
    der: bytes
    headers: Mapping[str, str] = field(default_factory=dict)


def encode(block: PemBlock) -> bytes:
    """Write one block as Go does: `Proc-Type` first, other headers sorted, 64 columns."""
    lines = [f"-----BEGIN {block.label}-----"]
    names = sorted(block.headers, key=lambda name: (name != "Proc-Type", name))
    lines += [f"{name}: {block.headers[name]}" for name in names]
    if names:
        lines.append("")
    text = base64.b64encode(block.der).decode()
    lines += [text[at : at + _LINE_LENGTH] for at in range(0, len(text), _LINE_LENGTH)]
    lines.append(f"-----END {block.label}-----")
    return ("\n".join(lines) + "\n").encode()


def decode(text: bytes) -> tuple[list[PemBlock], bytes]:
    """Return all blocks of `text` in order, and the text after the last one.

    Text before a block is skipped, and so is a block whose content is not base64.
    """
    blocks: list[PemBlock] = []
    label: bytes | None = None
    last_line = b""
    inside: list[bytes] = []
    at = end = 0
    # Read the lines once. Searching the end of each block separately would take quadratic time.
    for line in text.splitlines(keepends=True):
        at += len(line)
        line = line.strip()
        if line.startswith(_BEGIN) and line.endswith(_TAIL):
            label, inside = line[len(_BEGIN) : -len(_TAIL)], []
            last_line = _END + label + _TAIL
        elif label is not None and line == last_line:
            block = _block(label.decode("latin-1"), inside)
            if block is not None:
                blocks.append(block)
                end = at
            label = None
        elif label is not None:
            inside.append(line)
    return blocks, text[end:].strip()


def first(text: bytes) -> PemBlock:
    """The first block of `text`. Raises `InvalidPEM` when there is none."""
    blocks, _ = decode(text)
    if not blocks:
        raise InvalidPEM("invalid PEM-encoded private key")
    return blocks[0]


def normalize(text: bytes) -> bytes:
    """Rewrite all blocks without headers and with uniform white space.

    SwarmKit managers compare certificates in this form.
    """
    blocks, _ = decode(text)
    return b"".join(encode(PemBlock(block.label, block.der)) for block in blocks)


def _block(label: str, inside: list[bytes]) -> PemBlock | None:
    headers: dict[str, str] = {}
    start = 0
    while start < len(inside) and b":" in inside[start]:
        name, _, value = inside[start].decode("latin-1").partition(":")
        headers[name.strip()] = value.strip()
        start += 1
    try:
        der = base64.b64decode(b"".join(inside[start:]), validate=True)
    except (binascii.Error, ValueError):
        return None
    return PemBlock(label, der, headers)
