"""The types of an engine's responses, by Engine API 1.40. Pure.

Responses are checked when they arrive. Lists over all engines then need no checks, and clients in
Go, which refuse a whole list for one wrong field, can read them.
"""

from __future__ import annotations

import re
from typing import Any

# A shape is a type, a list with one shape, or an object of shapes by key. ANY stands for all keys.
ANY = "*"
_TIME = re.compile(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(\.\d{1,9})?(Z|[+-]\d\d:\d\d)", re.ASCII)


class Time(str):
    """In a `shape`, stands for a time in RFC 3339."""


class Port(int):
    """In a `shape`, stands for a number from 0 to 65535."""


def fitted(value: Any, shape: Any) -> Any:
    """Return a copy of `value` without the keys that `shape` (the expected types) does not have.

    Fields may be null, as for Go. Raises `TypeError` for a value of another type.
    """
    if isinstance(shape, list) and isinstance(value, list):
        return [_item(item, shape[0]) for item in value]
    if isinstance(shape, dict) and isinstance(value, dict):
        if ANY in shape:
            return {fitted(key, str): _item(item, shape[ANY]) for key, item in value.items()}
        return {
            key: None if item is None else fitted(item, shape[key])
            for key, item in value.items()
            if key in shape
        }
    if shape in (str, Time) and isinstance(value, str):
        if shape is str or _TIME.fullmatch(value):
            # JSON can hold half a surrogate pair, UTF-8 cannot.
            return value if value.isascii() else value.encode("utf-8", "replace").decode()
    elif shape in (int, Port) and type(value) is int:
        low, high = (0, 1 << 16) if shape is Port else (-(1 << 63), 1 << 63)
        if low <= value < high:
            return value
    elif shape is bool and isinstance(value, bool):
        return value
    name = shape.__name__ if isinstance(shape, type) else type(shape).__name__
    raise TypeError(f"a value of type {type(value).__name__} where {name} is expected")


def _item(value: Any, shape: Any) -> Any:
    """Fit one item of a list or map. Null becomes an empty value, as when Go decodes it."""
    if value is None:
        return shape() if isinstance(shape, type) else type(shape)()
    return fitted(value, shape)


def objects(response: Any, shape: dict[str, Any], *needed: str) -> list[dict[str, Any]]:
    """Check that `response` is a list of objects of this `shape` with the fields `needed`; return
    it.

    Null counts as an empty list. Raises `TypeError`.
    """
    found: list[dict[str, Any]] = [] if response is None else fitted(response, [shape])
    if any(item.get(key) is None for item in found for key in needed):
        raise TypeError(f"an object without {' or '.join(needed)}")
    return found


def _texts(*keys: str) -> dict[str, Any]:
    return dict.fromkeys(keys, str)


_MAP = {ANY: str}
_ENDPOINT = {
    **_texts("NetworkID", "EndpointID", "Gateway", "IPAddress", "IPv6Gateway"),
    **_texts("GlobalIPv6Address", "MacAddress"),
    "IPAMConfig": {**_texts("IPv4Address", "IPv6Address"), "LinkLocalIPs": [str]},
    "Links": [str],
    "Aliases": [str],
    "IPPrefixLen": int,
    "GlobalIPv6PrefixLen": int,
    "DriverOpts": _MAP,
}
_MOUNT = {
    **_texts("Type", "Name", "Source", "Destination", "Driver", "Mode", "Propagation"),
    "RW": bool,
}
CONTAINER = {
    **_texts("Id", "Image", "ImageID", "Command", "State", "Status"),
    "Names": [str],
    "Created": int,
    "Ports": [{**_texts("IP", "Type"), "PrivatePort": Port, "PublicPort": Port}],
    "SizeRw": int,
    "SizeRootFs": int,
    "Labels": _MAP,
    "HostConfig": _texts("NetworkMode"),
    "NetworkSettings": {"Networks": {ANY: _ENDPOINT}},
    "Mounts": [_MOUNT],
}
IMAGE = {
    **_texts("Id", "ParentId"),
    **dict.fromkeys(("Created", "Size", "VirtualSize", "SharedSize", "Containers"), int),
    "RepoTags": [str],
    "RepoDigests": [str],
    "Labels": _MAP,
}
_SERVICE = {
    "VIP": str,
    "Ports": [str],
    "LocalLBIndex": int,
    "Tasks": [{**_texts("Name", "EndpointID", "EndpointIP"), "Info": _MAP}],
}
_SUBNET = {**_texts("Subnet", "IPRange", "Gateway"), "AuxiliaryAddresses": _MAP}
NETWORK = {
    **_texts("Name", "Id", "Scope", "Driver"),
    **dict.fromkeys(("EnableIPv6", "Internal", "Attachable", "Ingress", "ConfigOnly"), bool),
    "Created": Time,
    "IPAM": {"Driver": str, "Options": _MAP, "Config": [_SUBNET]},
    "ConfigFrom": _texts("Network"),
    "Containers": {
        ANY: _texts("Name", "EndpointID", "MacAddress", "IPv4Address", "IPv6Address"),
    },
    "Options": _MAP,
    "Labels": _MAP,
    "Peers": [_texts("Name", "IP")],
    "Services": {ANY: _SERVICE},
}
VOLUME = {
    **_texts("Name", "Driver", "Mountpoint", "Scope", "CreatedAt"),
    "Labels": _MAP,
    "Options": _MAP,
    "UsageData": {"RefCount": int, "Size": int},
}
EVENT = {
    **_texts("status", "id", "from", "Type", "Action", "scope"),
    "Actor": {"ID": str, "Attributes": _MAP},
    "time": int,
    "timeNano": int,
}
INFO = {
    **_texts("ID", "Name", "Driver", "KernelVersion", "OperatingSystem", "OSType", "SystemTime"),
    "NCPU": int,
    "MemTotal": int,
    "Labels": [str],
}
# The fields that are read here. A container that is created again elsewhere gets the others
# unchanged.
INSPECTION = {
    "Created": str,
    "Config": {"Image": str, "Env": [str], "Labels": _MAP},
    "HostConfig": {"Memory": int, "CpuShares": int, "NetworkMode": str},
    "State": {**_texts("StartedAt", "FinishedAt"), "ExitCode": int, "Health": {"Status": str}},
    "NetworkSettings": {"Networks": {ANY: {}}, "Ports": {ANY: [{"HostIp": str}]}},
    "Mounts": [_MOUNT],
}
