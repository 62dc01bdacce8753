"""Parse `--mount`: `type=volume,source=data,target=/data,volume-driver=local`."""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import Any

from swarmctl.paramtypes import size, strings
from swarmd.gocompat.strconv import parse_bool

Mount = dict[str, Any]
_RECURSIVE = {
    "enabled": "",
    "disabled": "NonRecursive",
    "writable": "ReadOnlyNonRecursive",
    "readonly": "ReadOnlyForceRecursive",
}
_ALONE = {
    "readonly": "readonly",
    "ro": "readonly",
    "volume-nocopy": "volume-nocopy",
    "bind-nonrecursive": "bind-nonrecursive",
}


def parse(text: str) -> Mount:
    """Return the mount that a text describes. Raises ValueError with docker's text."""
    mount: Mount = {"Type": "volume"}
    for field in strings(text):
        key, equals, value = field.partition("=")
        key = key.lower()
        if not equals and key not in _ALONE:
            raise ValueError(f"invalid field '{field}' must be a key=value pair")
        _set(mount, key, value if equals else "true", field)
    _check(mount)
    return {key: value for key, value in mount.items() if value not in ("", False)}


def _set(mount: Mount, key: str, value: str, field: str) -> None:
    if key == "type":
        mount["Type"] = value.lower()
    elif key in ("source", "src"):
        mount["Source"] = os.path.abspath(value) if value.startswith(".") else value
    elif key in ("target", "dst", "destination"):
        mount["Target"] = value
    elif key in ("readonly", "ro"):
        mount["ReadOnly"] = _switch(key, value)
    elif key == "consistency":
        mount["Consistency"] = value.lower()
    elif key in _OPTIONS:
        section, setter = _OPTIONS[key]
        setter(_section(mount, section), key, value)
    else:
        raise ValueError(f"unexpected key '{key}' in '{field}'")


def _section(mount: Mount, name: str) -> Mount:
    section: Mount = mount.setdefault(name, {})
    if name == "VolumeOptions":
        section.setdefault("DriverConfig", {})
    return section


def _switch(key: str, value: str) -> bool:
    try:
        return bool(parse_bool(value))
    except ValueError:
        raise ValueError(f"invalid value for {key}: {value}") from None


def _put(section: Mount, name: str, value: Any) -> None:
    if value:
        section[name] = value
    else:
        section.pop(name, None)


def _pair(section: Mount, value: str) -> None:
    name, _, setting = value.partition("=")
    if name:
        section[name] = setting


def _recursive(section: Mount, key: str, value: str) -> None:
    if value not in _RECURSIVE:
        raise ValueError(
            f'invalid value for {key}: {value} (must be "enabled", "disabled", "writable", or '
            '"readonly")'
        )
    if _RECURSIVE[value]:
        section[_RECURSIVE[value]] = True


def _bytes(section: Mount, key: str, value: str) -> None:
    try:
        _put(section, "SizeBytes", size(value))
    except ValueError:
        raise ValueError(f"invalid value for {key}: {value}") from None


def _mode(section: Mount, key: str, value: str) -> None:
    try:
        _put(section, "Mode", int(value, 8))
    except ValueError:
        raise ValueError(f"invalid value for {key}: {value}") from None


_Setter = Callable[[Mount, str, str], None]  # arguments: section of the mount, key, value
_OPTIONS: dict[str, tuple[str, _Setter]] = {
    "bind-propagation": (
        "BindOptions",
        lambda part, _, value: _put(part, "Propagation", value.lower()),
    ),
    "bind-nonrecursive": (
        "BindOptions",
        lambda part, key, value: _put(part, "NonRecursive", _switch(key, value)),
    ),
    "bind-recursive": ("BindOptions", _recursive),
    "volume-subpath": ("VolumeOptions", lambda part, _, value: _put(part, "Subpath", value)),
    "volume-nocopy": (
        "VolumeOptions",
        lambda part, key, value: _put(part, "NoCopy", _switch(key, value)),
    ),
    "volume-label": (
        "VolumeOptions",
        lambda part, _, value: _pair(part.setdefault("Labels", {}), value),
    ),
    "volume-driver": (
        "VolumeOptions",
        lambda part, _, value: _put(part["DriverConfig"], "Name", value),
    ),
    "volume-opt": (
        "VolumeOptions",
        lambda part, _, value: _pair(part["DriverConfig"].setdefault("Options", {}), value),
    ),
    "image-subpath": ("ImageOptions", lambda part, _, value: _put(part, "Subpath", value)),
    "tmpfs-size": ("TmpfsOptions", _bytes),
    "tmpfs-mode": ("TmpfsOptions", _mode),
}


def _check(mount: Mount) -> None:
    for field in ("Type", "Target"):
        if not mount.get(field):
            raise ValueError(f"{field.lower()} is required")
    for kind in ("volume", "image", "bind", "tmpfs"):
        if f"{kind.title()}Options" in mount and mount["Type"] != kind:
            raise ValueError(f"cannot mix '{kind}-*' options with mount type '{mount['Type']}'")
    bind = mount.get("BindOptions", {})
    needs = "requires '{}' to be specified in conjunction"
    for value in ("writable", "readonly"):
        if bind.get(_RECURSIVE[value]) and not mount.get("ReadOnly"):
            raise ValueError(f"option 'bind-recursive={value}' {needs.format('readonly')}")
    if bind.get("ReadOnlyForceRecursive") and bind.get("Propagation") != "rprivate":
        wanted = "bind-propagation=rprivate"
        raise ValueError(f"option 'bind-recursive=readonly' {needs.format(wanted)}")
