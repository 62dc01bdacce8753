"""How single values are converted between protobuf and the JSON of the REST API."""

from __future__ import annotations

import base64
import binascii
import struct
from collections.abc import Callable, Mapping
from typing import Any

from google.protobuf.descriptor import FieldDescriptor
from msgspec import Struct

from swarmd.base.timestamps import duration, nanoseconds
from swarmd.engineapi.convert.common import sorted_map, time_text, version_json
from swarmd.engineapi.convert.fields import Fields
from swarmd.engineapi.errors import bad_request
from swarmd.gocompat.strconv import quote


class Codec(Struct, frozen=True):
    """The conversion of one field's value. Either function may return None for "absent"."""

    show: Callable[[Any], Any]
    """From the value in the message to that in the JSON."""
    read: Callable[[Fields, str], Any] = lambda fields, name: None
    """From a JSON object and the field's name to the value for the message's constructor."""


def enum(
    numbers: Mapping[str, int],
    error: str = "",
    *,
    default: int | None = 0,
    exact: bool = False,
    unknown: Callable[[int], str | None] = str,
) -> Codec:
    """Return the codec of an enum whose values have the lower-case words in `numbers`.

    An absent word means `default`; with None it is required. A wrong word is refused with `error`,
    in which `{text}` or `{quoted}` stands for it, or without `error` means `default`, too. `exact`
    makes the case matter. `unknown` shows a number that has no word.
    """
    words = {number: word for word, number in numbers.items()}

    def read(fields: Fields, name: str) -> int | None:
        text = fields.text(name)
        number = numbers.get(text if exact else text.lower(), None if text else default)
        if number is None and error:
            raise bad_request(error.format(text=text, quoted=quote(text)))
        return default if number is None else number

    return Codec(lambda number: words.get(number) or unknown(number), read)


def for_type(field: Any) -> Codec:
    """Return the usual codec for the type of a field. `field` is its descriptor."""
    if field.enum_type is not None:
        return enum({value.name.lower(): value.number for value in field.enum_type.values})
    if field.message_type is not None:
        is_map = field.message_type.GetOptions().map_entry
        return Codec(sorted_map, Fields.mapping) if is_map else _MESSAGES[field.message_type.name]
    return Codec(list, Fields.strings) if field.is_repeated else _SCALARS[field.type]


def short_float(value: float) -> float | int:
    """Return a 32-bit float with as few digits as needed. Whole numbers have no decimal point."""
    if value == int(value):
        return int(value)
    tries = (float(f"{value:.{digits}g}") for digits in range(1, 9))
    return next((short for short in tries if _FLOAT.pack(short) == _FLOAT.pack(value)), value)


def read_base64(text: str) -> bytes:
    """Decode base64. Raises a 400 `HTTPError` that names the same position as Go does."""
    data = text.encode("utf-8", "surrogatepass").replace(b"\n", b"").replace(b"\r", b"")
    try:
        # Python accepts extra padding after complete groups of four characters.
        if len(data) % 4:
            raise binascii.Error("length")
        return base64.b64decode(data, validate=True)
    except binascii.Error:
        alphabet = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/"
        position = next((at for at, byte in enumerate(data) if byte not in alphabet), len(data))
        # Go reads groups of four characters. If the last one is incomplete, Go names its beginning.
        if position == len(data):
            position -= position % 4
        raise bad_request(f"illegal base64 data at input byte {position}") from None


def _integer(kind: str) -> Codec:
    return Codec(int, lambda fields, name: fields.number(name, kind))


def _wrapper(read_value: Callable[[Fields, str], Any]) -> Codec:
    """A message such as `BoolValue`, which tells an absent value from false or 0."""

    def read(fields: Fields, name: str) -> dict[str, Any] | None:
        return None if (value := read_value(fields, name)) is None else {"value": value}

    return Codec(lambda wrapper: wrapper.value, read)


def _read_duration(fields: Fields, name: str) -> Any:
    return None if (nanos := fields.maybe_number(name)) is None else duration(nanos)


_FLOAT = struct.Struct("f")
_SCALARS = {
    FieldDescriptor.TYPE_STRING: Codec(str, Fields.text),
    FieldDescriptor.TYPE_BOOL: Codec(bool, Fields.flag),
    FieldDescriptor.TYPE_INT32: _integer("int32"),
    FieldDescriptor.TYPE_INT64: _integer("int64"),
    FieldDescriptor.TYPE_UINT32: _integer("uint32"),
    FieldDescriptor.TYPE_UINT64: _integer("uint64"),
    FieldDescriptor.TYPE_FLOAT: Codec(short_float, Fields.real),
    FieldDescriptor.TYPE_BYTES: Codec(
        lambda data: base64.b64encode(data).decode(),
        lambda fields, name: read_base64(fields.text(name)),
    ),
}
_MESSAGES = {
    "BoolValue": _wrapper(Fields.maybe_flag),
    "Int64Value": _wrapper(Fields.maybe_number),
    "Duration": Codec(nanoseconds, _read_duration),
    "Timestamp": Codec(time_text),
    "Version": Codec(version_json),
}
# A duration that is not a Go pointer: 0 is omitted from the JSON, and an absent one is stored as 0.
PLAIN_DURATION = Codec(
    lambda value: nanoseconds(value) or None, lambda fields, name: duration(fields.number(name))
)
# Bytes that are a plain string in the JSON, not base64.
PEM = Codec(
    lambda data: data.decode("utf-8", "replace"), lambda fields, name: fields.text(name).encode()
)
