"""Convert `volumes`, `volumes_from`, `tmpfs` and `shm_size` of a service to mounts."""

from __future__ import annotations

import posixpath
from collections.abc import Collection
from itertools import permutations, product

from swarmctl.commands.service.spec import omit_empty
from swarmctl.paramtypes import size
from swarmctl.stack.compose import Json
from swarmctl.stack.context import Context
from swarmd.base.labels import (
    HOST_FACILITY,
    VOLUME_BINDING_LABEL,
    VOLUME_CONSTRAINTS_LABEL,
    VOLUME_GROUP_LABEL,
    VOLUME_PATHS_LABEL,
)

_RECURSIVE = {
    "disabled": "NonRecursive",
    "writable": "ReadOnlyNonRecursive",
    "readonly": "ReadOnlyForceRecursive",
}
_TMPFS_DEFAULTS = ("", "rw", "noexec", "nosuid", "nodev")


def mounts(context: Context, key: str) -> list[Json]:
    """Return the API's Mount objects for the service `key`."""
    service, path = context.entry("services", key), f"services.{key}"
    found = [_mount(context, f"{path}.volumes", entry) for entry in service.get("volumes") or ()]
    found += [_tmpfs(context, f"{path}.tmpfs", text) for text in service.get("tmpfs") or ()]
    more = []
    for text in service.get("volumes_from") or ():
        more += _inherited(context, f"{path}.volumes_from", text)
    if shm := int(service.get("shm_size") or 0):
        more.append({"Type": "tmpfs", "Target": "/dev/shm", "TmpfsOptions": {"SizeBytes": shm}})
    for mount in more:
        if all(mount["Target"] != other["Target"] for other in found):
            found.append(mount)
    return found


def label_volume_groups(specs: Collection[Json]) -> None:
    """Tell each service what the services that it shares data with mount, and their constraints.

    A backup service may mount the volumes of two others, or be pinned to a node, but be created
    after them. Without the labels, the scheduler would by then have put the volumes elsewhere.
    """
    sources = {spec["Name"]: _sources(spec) for spec in specs}
    groups = {name: {name} for name in sources}
    shared: dict[str, set[str]] = {name: set() for name in sources}
    for name, other in permutations(filter(sources.get, sources), 2):
        if common := _shared(sources[name], sources[other]):
            shared[name] |= common
            group = groups[name] | groups[other]
            groups |= dict.fromkeys(group, group)
    for spec in specs:
        name, labels = spec["Name"], spec["Labels"]
        announced = {source for other in groups[name] for source in sources[other]}
        announced -= sources[name].keys()
        # A single task stays with its volumes anyway, so they need not be named.
        announced |= {s for s in shared[name] if s.startswith("/") or not _is_single(spec)}
        paths = {source for source in announced if source.startswith("/")}
        sharers = (other for other in specs if other["Name"] in groups[name])
        values = {
            VOLUME_GROUP_LABEL: announced - paths,
            VOLUME_PATHS_LABEL: paths,
            VOLUME_CONSTRAINTS_LABEL: set().union(*map(_constraints, sharers)) - _constraints(spec),
        }
        labels.update({label: ",".join(sorted(items)) for label, items in values.items() if items})


def _shared(own: dict[str, bool], other: dict[str, bool]) -> set[str]:
    """Return those of the `own` sources that overlap one of the `other`, if either is written."""
    return {
        source
        for source, theirs in product(own, other)
        if (own[source] or other[theirs])
        and (f"{source}/".startswith(f"{theirs}/") or theirs.startswith(f"{source}/"))
    }


def _constraints(spec: Json) -> set[str]:
    return set((spec["TaskTemplate"].get("Placement") or {}).get("Constraints") or ())


def _is_single(spec: Json) -> bool:
    [size] = (spec.get("Mode") or {"Replicated": {}}).values()
    return bool((size.get("Replicas") or size.get("MaxConcurrent") or 1) == 1)


def _sources(spec: Json) -> dict[str, bool]:
    """Return the plain volumes and host paths that may bind a service, and if it writes to each."""
    [mode], found = spec.get("Mode") or ["Replicated"], dict[str, bool]()
    if mode.startswith("Global") or spec["Labels"].get(VOLUME_BINDING_LABEL) == "off":
        return {}
    for mount in spec["TaskTemplate"]["ContainerSpec"].get("Mounts") or ():
        source = posixpath.normpath(mount.get("Source") or "/")
        driver = mount.get("VolumeOptions", {}).get("DriverConfig", {})
        is_plain = "{{" not in source and "," not in source and not driver.get("Options")
        if mount["Type"] in ("volume", "bind") and is_plain and not HOST_FACILITY.fullmatch(source):
            found[source] = found.get(source) or not mount.get("ReadOnly")
    return found


def file_mode(value: int | str) -> int:
    """Return a mode of the model: a number, or octal digits."""
    return value if isinstance(value, int) else int(value, 8)


def _mount(context: Context, path: str, entry: Json) -> Json:
    kind, source = entry["type"], entry.get("source", "")
    mount = {"Type": kind, "Source": source, "Target": entry["target"]}
    mount["ReadOnly"] = entry.get("read_only")
    if kind == "bind":
        mount["BindOptions"] = _bind_options(context, path, entry)
    elif kind == "tmpfs":
        tmpfs = entry.get("tmpfs") or {}
        mount["TmpfsOptions"] = omit_empty(
            {"SizeBytes": int(tmpfs.get("size", 0)), "Mode": file_mode(tmpfs.get("mode", 0))}
        )
    elif kind == "image":
        context.report.refuse(path, "services cannot mount images")
    elif kind in ("volume", "cluster") and source and not source.startswith("group:"):
        mount["Source"] = context.object_name("volumes", source)
        if kind == "volume":
            return omit_empty(mount) | {"VolumeOptions": _volume_options(context, path, entry)}
    elif kind == "volume":
        mount["VolumeOptions"] = _volume_options(context, path, entry)
    return omit_empty(mount)


def _bind_options(context: Context, path: str, entry: Json) -> Json:
    bind, source = entry.get("bind"), entry["source"]
    relative = context.project.relative_binds
    if source in relative:
        context.report.warn(
            path,
            f"{source} is a path of this machine, and nothing is copied to other hosts. The task "
            "needs a host that has the path; a config or a named volume would work on any",
        )
    if bind is None:
        return {}
    # An empty directory on another host must not stand in for files that are here.
    create = bind.get("create_host_path", True) and not relative.get(source)
    options = {"Propagation": bind.get("propagation"), "CreateMountpoint": create}
    flag = _RECURSIVE.get(bind.get("recursive"))
    if flag == "NonRecursive" or (flag and context.supports(f"{path}.bind.recursive", 44)):
        options[flag] = True
    return omit_empty(options)


def _volume_options(context: Context, path: str, entry: Json) -> Json:
    own, source = entry.get("volume") or {}, entry.get("source", "")
    declared = context.entry("volumes", source)
    options = {"NoCopy": own.get("nocopy"), "Labels": own.get("labels")}
    if own.get("subpath"):
        options["Subpath"] = own["subpath"]
        if context.api_version < (1, 45):  # mounting the whole volume would expose the wrong data
            context.report.refuse(f"{path}.volume.subpath", "it needs API version 1.45")
    if source and not declared.get("external"):
        options["Labels"] = context.labels(declared.get("labels", {}) | own.get("labels", {}))
        driver = {"Name": declared.get("driver"), "Options": declared.get("driver_opts")}
        options["DriverConfig"] = omit_empty(driver)
    return omit_empty(options)


def _tmpfs(context: Context, path: str, text: str) -> Json:
    target, _, words = text.partition(":")
    mount: Json = {"Type": "tmpfs", "Target": target}
    options: Json = {}
    for word in words.split(","):
        name, _, value = word.partition("=")
        if name == "size" and not value.endswith("%"):
            options["SizeBytes"] = size(value)
        elif name == "mode":
            options["Mode"] = file_mode(value)
        elif name == "ro":
            mount["ReadOnly"] = True
        elif name == "exec":
            if context.supports(f"{path} (exec)", 46):
                options["Options"] = [["exec"]]
        elif name not in _TMPFS_DEFAULTS:
            context.report.warn(path, f"{word} is ignored: mounts of services have no such option")
    return omit_empty(mount | {"TmpfsOptions": options})


def _inherited(context: Context, path: str, text: str) -> list[Json]:
    other, _, access = text.partition(":")
    if other == "container":
        context.report.refuse(path, "a task cannot use a container's volumes: name the volumes")
        return []
    context.report.warn(
        path, f"only named volumes and binds of {other} are shared, and only on the same node"
    )
    shared = [mount for mount in mounts(context, other) if mount.get("Source")]
    return [mount | ({"ReadOnly": True} if access == "ro" else {}) for mount in shared]
