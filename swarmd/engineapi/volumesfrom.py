"""Keeps `--volumes-from TASK` from passing on the task's resolv.conf.

That file names a resolver which a container outside the task's networks cannot reach.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from posixpath import normpath

from swarmd.base.mounts import mount_targets
from swarmd.engineapi.convert.common import Json

_MODES = {"", "ro", "rw", "z", "Z"}


def without_own_mounts(
    host: Json, sources: Mapping[str, Json], is_own: Callable[[Json], bool]
) -> Json:
    """Return a HostConfig with `Mounts` in place of `VolumesFrom`, if that has a mount of swarmd.

    `sources` has the inspection for each entry of `VolumesFrom`, such as "db.1.ID:ro". As on Docker
    Engine, a later entry wins over an earlier one, and the request's own mounts over all.
    """
    modes = {entry: set(entry.partition(":")[2].split(",")) for entry in sources}
    mounts = [(entry, mount) for entry in sources for mount in sources[entry].get("Mounts") or ()]
    is_understood = all(mode <= _MODES for mode in modes.values())
    if not (is_understood and any(is_own(mount) for _, mount in mounts)):
        return host
    taken = mount_targets(host)
    inherited = {
        mount["Destination"]: _request(mount, sources[entry], read_only="ro" in modes[entry])
        for entry, mount in mounts
        if mount["Destination"] not in taken and not is_own(mount)
    }
    return host | {
        "VolumesFrom": None,
        "Mounts": [*(host.get("Mounts") or ()), *inherited.values()],
    }


def _request(mount: Json, source: Json, *, read_only: bool) -> Json:
    """Only the source's own request has options such as a volume's subpath."""
    specs = {normpath(spec["Target"]): spec for spec in source["HostConfig"].get("Mounts") or ()}
    request: Json = specs.get(mount["Destination"], {}) | {
        "Type": mount["Type"],
        "Source": mount.get("Name") or mount.get("Source") or "",
        "Target": mount["Destination"],
        "ReadOnly": read_only or not mount["RW"],
    }
    if mount["Type"] == "volume":
        request["VolumeOptions"] = (request.get("VolumeOptions") or {}) | {"NoCopy": True}
    return request
