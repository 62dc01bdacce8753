"""Convert values that many objects have: times, durations, versions, annotations, enum words."""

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

    An unset time becomes 1970-01-01T00:00:00Z, as in stock engines.
    """
    return show_time(stamp.seconds, stamp.nanos)


def version_json(version: api.Version) -> Json:
    """Return ``{"Index": n}``, or an empty object for 0."""
    index = version.index
    return {"Index": index} if index else {}


def sorted_map(values: Mapping[str, str]) -> dict[str, str]:
    """Return the map with its keys in order, as Go prints maps."""
    return {key: values[key] for key in sorted(values)}


def put(target: Json, key: str, value: Any) -> None:
    """Set `key` in `target` unless `value` is empty, like Go's omitempty."""
    if value:
        target[key] = value


def put_map(target: Json, key: str, values: Mapping[str, str]) -> None:
    """Set `key` in `target` to a map of strings unless the map is empty."""
    if values:
        target[key] = sorted_map(values)


def start(obj: Any) -> Json:
    """Return the fields that begin every object's JSON: ID, Version, CreatedAt, UpdatedAt."""
    meta = obj.meta
    return {
        "ID": obj.id,
        "Version": version_json(meta.version),
        "CreatedAt": time_text(meta.created_at),
        "UpdatedAt": time_text(meta.updated_at),
    }


def annotations_json(annotations: api.Annotations) -> Json:
    """Return Name unless empty, and Labels, which are ``{}`` when there are none."""
    out: Json = {}
    name = annotations.name
    if name:
        out["Name"] = name
    labels = annotations.labels
    out["Labels"] = sorted_map(labels) if labels else {}
    return out


def driver_json(driver: api.Driver) -> Json:
    """Return Name and Options of a driver, each unless empty."""
    out: Json = {}
    put(out, "Name", driver.name)
    put_map(out, "Options", driver.options)
    return out


def words(enum: EnumTypeWrapper) -> Callable[[int], str]:
    """Return a function from an enum's number to its lower-case name (the number if unknown)."""
    table = {number: name.lower() for name, number in enum.items()}

    def word(number: int) -> str:
        return table.get(number) or str(number)

    return word


def numbers(enum: EnumTypeWrapper) -> dict[str, Any]:
    """Return an enum's numbers by lower-case name."""
    return {name.lower(): number for name, number in enum.items()}
