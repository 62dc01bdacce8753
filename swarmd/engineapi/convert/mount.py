"""Convert the mounts of a container spec to and from the JSON of the REST API."""

from __future__ import annotations

import json
from typing import Any

from swarmd import api
from swarmd.engineapi.convert.codecs import Codec, enum
from swarmd.engineapi.convert.common import numbers
from swarmd.engineapi.convert.fields import Fields
from swarmd.engineapi.convert.parts import (
    DRIVER,
)
from swarmd.engineapi.convert.table import Field, Table


def _show_tmpfs_options(text: str) -> Any:
    """The field holds JSON: lists of one or two strings. Text that is not JSON is not shown."""
    try:
        return json.loads(text) or None
    except ValueError:
        return None


def _read_tmpfs_options(fields: Fields, name: str) -> str:
    """Absent options are stored as "null", as Docker Engine does."""
    return json.dumps(fields.get(name), separators=(",", ":"))


def _drop_empty_bind_options(fields: Fields, mount: api.Mount) -> None:
    if not mount.bind_options.ListFields() and not fields.child("BindOptions").text("Propagation"):
        mount.ClearField("bind_options")


_TYPE = enum(numbers(api.Mount.Type), "invalid MountType: {quoted}")
_PROPAGATION = enum(
    numbers(api.Mount.BindOptions.Propagation), "invalid MountPropagation: {quoted}"
)
_BIND = Table(
    api.Mount.BindOptions,
    Field("Propagation", "propagation", _PROPAGATION),
    Field("NonRecursive", "nonrecursive"),
    Field("CreateMountpoint", "createmountpoint"),
    Field("ReadOnlyNonRecursive", "readonlynonrecursive"),
    Field("ReadOnlyForceRecursive", "readonlyforcerecursive"),
)
_VOLUME = Table(
    api.Mount.VolumeOptions,
    Field("NoCopy", "nocopy"),
    Field("Labels", "labels"),
    Field("Subpath", "subpath"),
    Field("DriverConfig", "driver_config", DRIVER),
)
_TMPFS = Table(
    api.Mount.TmpfsOptions,
    Field("SizeBytes", "size_bytes"),
    Field("Mode", "mode"),
    Field("Options", "options", Codec(_show_tmpfs_options, _read_tmpfs_options)),
)
# `Consistency` is neither read nor shown, as in Docker Engine.
MOUNT = Table(
    api.Mount,
    Field("Type", "type", _TYPE),
    Field("Source", "source"),
    Field("Target", "target"),
    Field("ReadOnly", "readonly"),
    Field("BindOptions", "bind_options", _BIND),
    Field("VolumeOptions", "volume_options", _VOLUME),
    Field("TmpfsOptions", "tmpfs_options", _TMPFS),
    finish=_drop_empty_bind_options,
)
