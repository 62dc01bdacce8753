"""Read protobuf messages of Go peers, whose strings may contain invalid UTF-8.

SwarmKit does not check the encoding of a `string`. Python's decoder refuses the whole message for
one wrong byte in a label or an error text. Then a node with such a label could not register, and a
member that cannot read a log entry would differ from the SwarmKit members, which apply it. Here
those bytes become U+FFFD, which is also what Docker Engine's REST API shows for them.
"""

from __future__ import annotations

import math
from typing import Any, TypeVar

from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import DecodeError, Message

from swarmd.base import varint

M = TypeVar("M", bound=Message)

NESTED_MAX = 100
"""Maximum depth of nested messages, as in the protobuf library."""
FIELDS_MAX = 10_000
"""Maximum fields examined in a message from an unknown peer: about 10 ms of work.

A field that needs repair counts twice. Every `_NUMBER_BYTES` bytes of numbers count as one more
field.
"""
_NUMBER_BYTES = 6

_VARINT, _FIXED64, _DELIMITED, _FIXED32 = 0, 1, 2, 5


def parse(kind: type[M], raw: bytes) -> M:
    """Decode a message like `kind.FromString`, but replace invalid bytes in strings.

    Raises `DecodeError`. Only a message with invalid bytes takes extra time. That time has no
    limit, so this is for managers' messages and our own disk.
    """
    try:
        return kind.FromString(raw)
    except DecodeError:
        return kind.FromString(repair_utf8(kind, raw))


def repair_utf8(kind: type[Message], raw: bytes, fields_max: int | None = None) -> bytes:
    """Return the encoded message `raw` with valid strings.

    It is returned unchanged if it is broken in another way, or has more than `fields_max` fields.
    """
    try:
        return _Utf8Repairer(fields_max).message(kind.DESCRIPTOR, raw, 0)
    except ValueError:
        return raw


def check_field_count(raw: bytes, fields_max: int) -> None:
    """Check that an encoded message has at most `fields_max` fields. Raises `DecodeError`.

    The items of a list are fields, too. The library takes up to half a second for the millions that
    a peer can send, and all threads wait for it. The fields of inner messages are not counted.
    """
    at = 0
    try:
        for _ in range(fields_max):
            if at == len(raw):
                return
            tag, at = varint.decode(raw, at)
            _, at = _extent(raw, at, tag & 7)
    except ValueError as error:
        raise DecodeError(str(error)) from error
    if at < len(raw):
        raise DecodeError(f"more than {fields_max} fields")


class _Utf8Repairer:
    """Copies the encoded form of one message and makes every string valid UTF-8."""

    def __init__(self, fields_max: int | None) -> None:
        self._fields_left = fields_max if fields_max is not None else math.inf

    def message(self, kind: Any, raw: bytes, depth: int) -> bytes:
        """Return the encoded message `raw` with valid strings. Raises `ValueError`.

        `kind` is its descriptor. Messages nested deeper than `NESTED_MAX` are returned unchanged.
        """
        if raw.isascii() or depth > NESTED_MAX:
            return raw
        out: list[bytes] = []
        at = copied = 0
        while at < len(raw):
            if self._fields_left <= 0:
                raise ValueError("too many fields")
            start = at
            tag, at = varint.decode(raw, at)
            begin, end = _extent(raw, at, tag & 7)
            numbers_end = end if tag & 7 == _VARINT else begin
            self._fields_left -= 1 + (numbers_end - start) // _NUMBER_BYTES
            field = kind.fields_by_number.get(tag >> 3)
            if field is not None and tag & 7 == _DELIMITED:
                before = raw[begin:end]
                after = self._repaired(field, before, depth)
                if after != before:
                    out += (raw[copied:at], varint.encode(len(after)), after)
                    copied = end
                    self._fields_left -= 1
            at = end
        out.append(raw[copied:])
        return b"".join(out)

    def _repaired(self, field: FieldDescriptor, body: bytes, depth: int) -> bytes:
        if field.type == FieldDescriptor.TYPE_STRING:
            return body if body.isascii() else body.decode("utf-8", "replace").encode()
        if field.type == FieldDescriptor.TYPE_MESSAGE:
            return self.message(field.message_type, body, depth + 1)
        return body


def _extent(raw: bytes, at: int, shape: int) -> tuple[int, int]:
    """Return the offsets where the value at `at` begins and ends. `shape` is its wire type.

    The length in front of a string or message is not part of the value. Raises `ValueError`.
    """
    begin = at
    if shape == _VARINT:
        _, end = varint.decode(raw, at)
    elif shape == _DELIMITED:
        size, begin = varint.decode(raw, at)
        end = begin + size
    elif shape in (_FIXED64, _FIXED32):
        end = at + (8 if shape == _FIXED64 else 4)
    else:
        raise ValueError("unknown wire type")
    if end > len(raw):
        raise ValueError("field is cut off")
    return begin, end
