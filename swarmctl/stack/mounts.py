"""Convert `volumes`, `volumes_from`, `tmpfs` and `shm_size` of a service to mounts."""

from __future__ import annotations

from collections.abc import Collection

from swarmctl.commands.service.spec import omit_empty
from swarmctl.paramtypes import size
from swarmctl.stack.compose import Json
from swarmctl.stack.context import Context
from swarmd.base.labels import VOLUME_CONSTRAINTS_LABEL, VOLUME_GROUP_LABEL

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
    """Tell each service of the volumes that are mounted with its own, and of their constraints.

    A backup service may mount the volumes of two others, or be pinned to a node, but be created
    after them. Without the labels, the scheduler would by then have put the volumes elsewhere.
    """
    groups: dict[str, set[str]] = {}
    for spec in specs:
        group = {other for name in _single_volumes(spec) for other in groups.get(name, {name})}
        groups |= dict.fromkeys(group, group)
    for spec in specs:
        own = _single_volumes(spec)
        group = {other for name in own for other in groups[name]}
        if others := group - own:
            spec["Labels"][VOLUME_GROUP_LABEL] = ",".join(sorted(others))
        sharers = (other for other in specs if group & _single_volumes(other))
        if wanted := set().union(*map(_constraints, sharers)) - _constraints(spec):
            spec["Labels"][VOLUME_CONSTRAINTS_LABEL] = ",".join(sorted(wanted))


def _constraints(spec: Json) -> set[str]:
    return set((spec["TaskTemplate"].get("Placement") or {}).get("Constraints") or ())


def _single_volumes(spec: Json) -> set[str]:
    """Return the plain named volumes of a service that runs one task at a time."""
    [(mode, size)] = (spec.get("Mode") or {"Replicated": {}}).items()
    if mode.startswith("Global") or (size.get("Replicas") or size.get("MaxConcurrent") or 1) > 1:
        return set()
    return {
        mount["Source"]
        for mount in spec["TaskTemplate"]["ContainerSpec"].get("Mounts") or ()
        if mount["Type"] == "volume"
        and mount.get("Source")
        and "{{" not in mount["Source"]
        and not mount.get("VolumeOptions", {}).get("DriverConfig", {}).get("Options")
    }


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
            f"{source} is a path of this machine, but the task may run on another host, and "
            "nothing is copied there. Use a config or a named volume, or tie the service to the "
            "host that has the path with deploy.placement.constraints",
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
