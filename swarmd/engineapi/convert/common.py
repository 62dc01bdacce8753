"""Convert values that many objects have: times, versions, maps, enum words."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from google.protobuf.internal.enum_type_wrapper import EnumTypeWrapper
from google.protobuf.timestamp_pb2 import Timestamp

from swarmd import api
from swarmd.gocompat.times import show_time

Json = dict[str, Any]


def time_text(stamp: Timestamp) -> str:
    """Return RFC 3339 with up to nine digits, without trailing zeros.

    An unset time becomes 1970-01-01T00:00:00Z, as in Docker Engine.
    """
    return show_time(stamp.seconds, stamp.nanos)


def version_json(version: api.Version) -> Json:
    """Return ``{"Index": n}``, or an empty object for 0."""
    index = version.index
    return {"Index": index} if index else {}


def sorted_map(values: Mapping[str, str]) -> dict[str, str]:
    """Return the map with its keys in order, as Go prints maps."""
    return {key: values[key] for key in sorted(values)} if values else {}


def put(target: Json, key: str, value: Any) -> None:
    """Set `key` in `target` unless `value` is empty, like Go's omitempty."""
    if value:
        target[key] = value


def words(enum: EnumTypeWrapper) -> Callable[[int], str]:
    """Return a function from an enum's number to its lower-case name (the number if unknown)."""
    table = {number: name.lower() for name, number in enum.items()}

    def word(number: int) -> str:
        return table.get(number) or str(number)

    return word


def numbers(enum: EnumTypeWrapper, prefix: str = "") -> dict[str, Any]:
    """Return an enum's numbers by word: `ON_FAILURE` is `on-failure`. `prefix` is cut off."""
    return {name.removeprefix(prefix).lower().replace("_", "-"): n for name, n in enum.items()}
