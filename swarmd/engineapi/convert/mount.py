"""Convert the mounts of a container spec to and from the JSON of the REST API."""

from __future__ import annotations

import json
from typing import Any

from swarmd import api
from swarmd.engineapi.convert.common import (
    Json,
    driver_json,
    numbers,
    put,
    put_map,
    words,
)
from swarmd.engineapi.convert.fields import Fields
from swarmd.engineapi.convert.secret import fill_driver
from swarmd.engineapi.errors import bad_request
from swarmd.gocompat.strconv import quote

_type_word = words(api.Mount.Type)
_propagation_word = words(api.Mount.BindOptions.Propagation)
_TYPES = numbers(api.Mount.Type)
_PROPAGATIONS = numbers(api.Mount.BindOptions.Propagation)


def mount_json(mount: api.Mount) -> Json:
    """Return one mount. Consistency is not shown, as in stock engines."""
    out: Json = {"Type": _type_word(mount.type)}
    put(out, "Source", mount.source)
    put(out, "Target", mount.target)
    put(out, "ReadOnly", mount.readonly)
    if mount.HasField("bind_options"):
        bind: Json = {"Propagation": _propagation_word(mount.bind_options.propagation)}
        put(bind, "NonRecursive", mount.bind_options.nonrecursive)
        put(bind, "CreateMountpoint", mount.bind_options.createmountpoint)
        put(bind, "ReadOnlyNonRecursive", mount.bind_options.readonlynonrecursive)
        put(bind, "ReadOnlyForceRecursive", mount.bind_options.readonlyforcerecursive)
        out["BindOptions"] = bind
    if mount.HasField("volume_options"):
        options = mount.volume_options
        volume: Json = {}
        put(volume, "NoCopy", options.nocopy)
        put_map(volume, "Labels", options.labels)
        put(volume, "Subpath", options.subpath)
        if options.HasField("driver_config"):
            volume["DriverConfig"] = driver_json(options.driver_config)
        out["VolumeOptions"] = volume
    if mount.HasField("tmpfs_options"):
        tmpfs: Json = {}
        put(tmpfs, "SizeBytes", mount.tmpfs_options.size_bytes)
        put(tmpfs, "Mode", mount.tmpfs_options.mode)
        put(tmpfs, "Options", _tmpfs_options(mount.tmpfs_options.options))
        out["TmpfsOptions"] = tmpfs
    return out


def _tmpfs_options(text: str) -> Any:
    # The field holds JSON: lists of one or two strings. Anything else, from other clients, is not
    # shown.
    try:
        return json.loads(text) if text else None
    except ValueError:
        return None


def fill_mount(fields: Fields, mount: api.Mount) -> None:
    """Copy one mount of a request into `mount`. Raises `HTTPError` (400) for an unknown type."""
    mount.target = fields.text("Target")
    mount.source = fields.text("Source")
    mount.readonly = fields.flag("ReadOnly")
    kind = fields.text("Type")
    if kind:
        if kind.lower() not in _TYPES:
            raise bad_request(f"invalid MountType: {quote(kind)}")
        mount.type = _TYPES[kind.lower()]
    bind = fields.maybe_child("BindOptions")
    if bind is not None:
        _fill_bind(bind, mount)
    volume = fields.maybe_child("VolumeOptions")
    if volume is not None:
        mount.volume_options.nocopy = volume.flag("NoCopy")
        mount.volume_options.labels.update(volume.mapping("Labels"))
        mount.volume_options.subpath = volume.text("Subpath")
        driver = volume.maybe_child("DriverConfig")
        if driver is not None:
            fill_driver(driver, mount.volume_options.driver_config)
        mount.volume_options.SetInParent()
    tmpfs = fields.maybe_child("TmpfsOptions")
    if tmpfs is not None:
        mount.tmpfs_options.size_bytes = tmpfs.number("SizeBytes")
        mount.tmpfs_options.mode = tmpfs.number("Mode", "uint32")
        # Always written, "null" when absent, as stock does.
        mount.tmpfs_options.options = json.dumps(tmpfs.get("Options"), separators=(",", ":"))
        mount.tmpfs_options.SetInParent()


def _fill_bind(bind: Fields, mount: api.Mount) -> None:
    propagation = bind.text("Propagation")
    if propagation:
        if propagation.lower() not in _PROPAGATIONS:
            raise bad_request(f"invalid MountPropagation: {quote(propagation)}")
        mount.bind_options.SetInParent()
        mount.bind_options.propagation = _PROPAGATIONS[propagation.lower()]
    for name, field in _BIND_FLAGS:
        if bind.flag(name):
            setattr(mount.bind_options, field, True)


_BIND_FLAGS = (
    ("NonRecursive", "nonrecursive"),
    ("CreateMountpoint", "createmountpoint"),
    ("ReadOnlyNonRecursive", "readonlynonrecursive"),
    ("ReadOnlyForceRecursive", "readonlyforcerecursive"),
)
