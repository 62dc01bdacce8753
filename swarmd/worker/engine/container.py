"""Builds the engine request that creates a task's container. Pure functions.

Names, labels and all fields are those of a Docker Engine worker, so that tools for swarm containers
find these, too.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from posixpath import normpath
from typing import Any

from swarmd import api
from swarmd.base import images
from swarmd.base.timestamps import nanoseconds
from swarmd.cluster.model.names import task_name
from swarmd.cluster.model.networks import ipv6_problem, is_ingress, is_supported
from swarmd.cluster.model.ports import host_addresses, task_ports_problem
from swarmd.gocompat.durations import SECOND

Json = dict[str, Any]
LABEL = "com.docker.swarm"
TASK_LABEL, NODE_LABEL = f"{LABEL}.task.id", f"{LABEL}.node.id"
HOST = api.PortConfig.PublishMode.HOST
_ISOLATIONS = {
    api.ContainerSpec.Isolation.ISOLATION_PROCESS: "process",
    api.ContainerSpec.Isolation.ISOLATION_HYPERV: "hyperv",
}


_TMPFS_MODE = 0o1777


def create_request(task: api.Task, spec: api.ContainerSpec, files: Iterable[Json]) -> Json:
    """Return the body of POST /containers/create for a task.

    `spec` is the task's spec with expanded templates. `files` are the mounts of its secrets and
    configs.
    """
    ports = [port for port in task.endpoint.ports if port.publish_mode == HOST]
    body: Json = {
        "Image": str(images.pullable(spec.image) or spec.image),
        "Labels": labels(task, spec),
        "Env": [*spec.env, *resource_env(task.assigned_generic_resources)],
        "Hostname": spec.hostname,
        "User": spec.user,
        "WorkingDir": spec.dir,
        "Tty": spec.tty,
        "OpenStdin": spec.open_stdin,
        "StopSignal": spec.stop_signal,
        "ExposedPorts": {_port(port): {} for port in ports},
        "HostConfig": host_config(task, spec, ports, files),
    }
    if spec.command:
        body["Entrypoint"] = list(spec.command)
    if spec.args:
        body["Cmd"] = list(spec.args)
    if spec.HasField("stop_grace_period"):
        body["StopTimeout"] = -(-nanoseconds(spec.stop_grace_period) // SECOND)  # rounded up
    if spec.HasField("healthcheck"):
        body["Healthcheck"] = _health(spec.healthcheck)
    return body


def labels(task: api.Task, spec: api.ContainerSpec) -> dict[str, str]:
    """Return the container's labels: those of the spec, the task and the system.

    Later ones override earlier ones.
    """
    own = {
        "task": "",
        "task.id": task.id,
        "task.name": task_name(task),
        "node.id": task.node_id,
        "service.id": task.service_id,
        "service.name": task.service_annotations.name,
    }
    return {
        **spec.labels,
        **task.annotations.labels,
        **{f"{LABEL}.{name}": value for name, value in own.items()},
    }


def resource_env(resources: Iterable[api.GenericResource]) -> list[str]:
    """Return the task's generic resources as variables DOCKER_RESOURCE_<KIND>=<values>."""
    found: dict[str, list[str]] = {}
    for resource in resources:
        named = resource.WhichOneof("resource") == "named_resource_spec"
        resource_spec = resource.named_resource_spec if named else resource.discrete_resource_spec
        found.setdefault(resource_spec.kind, []).append(str(resource_spec.value))
    return [f"DOCKER_RESOURCE_{kind}".upper() + "=" + ",".join(found[kind]) for kind in found]


def host_config(
    task: api.Task,
    spec: api.ContainerSpec,
    ports: Iterable[api.PortConfig],
    files: Iterable[Json],
) -> Json:
    """Return the HostConfig part of the request: resources, mounts, ports, privileges.

    The keys are those of `HostConfig` in the Docker Engine API's `POST /containers/create`.
    """
    config: Json = {
        **_resources(task, spec),
        "GroupAdd": list(spec.groups),
        "Mounts": _mounts(spec, files),
        "ReadonlyRootfs": spec.read_only,
        "PortBindings": _port_bindings(task, ports),
        "Sysctls": dict(spec.sysctls),
        "CapAdd": list(spec.capability_add),
        "CapDrop": list(spec.capability_drop),
        "OomScoreAdj": spec.oom_score_adj,
        "SecurityOpt": security(spec.privileges),
        "ExtraHosts": _hosts(spec.hosts),
    }
    if spec.isolation in _ISOLATIONS:
        config["Isolation"] = _ISOLATIONS[spec.isolation]
    if spec.HasField("init"):
        config["Init"] = spec.init.value
    if spec.HasField("dns_config"):
        config["Dns"] = list(spec.dns_config.nameservers)
        config["DnsSearch"] = list(spec.dns_config.search)
        config["DnsOptions"] = list(spec.dns_config.options)
    if task.HasField("log_driver"):
        driver = task.log_driver
        config["LogConfig"] = {"Type": driver.name, "Config": dict(driver.options)}
    return config


def _mounts(spec: api.ContainerSpec, files: Iterable[Json]) -> list[Json]:
    """Return all mounts. As in Docker Engine, a file hides earlier files and mounts at its path."""
    by_path = {normpath(file["Target"]): file for file in files}
    visible = (mount for mount in spec.mounts if normpath(mount.target) not in by_path)
    return [*map(mount_request, visible), *by_path.values()]


def _resources(task: api.Task, spec: api.ContainerSpec) -> Json:
    found: Json = {}
    resources = task.spec.resources
    limits = resources.limits
    if limits.memory_bytes > 0:
        found["Memory"] = limits.memory_bytes
        if resources.HasField("swap_bytes"):  # the engine counts memory and swap together
            swap = resources.swap_bytes.value
            found["MemorySwap"] = limits.memory_bytes + swap if swap >= 0 else -1
    if resources.HasField("memory_swappiness") and resources.memory_swappiness.value >= 0:
        found["MemorySwappiness"] = resources.memory_swappiness.value
    if limits.nano_cpus > 0:
        found["NanoCpus"] = limits.nano_cpus
    if spec.pidsLimit > 0:
        found["PidsLimit"] = spec.pidsLimit
    if spec.ulimits:
        found["Ulimits"] = [
            {"Name": limit.name, "Soft": limit.soft, "Hard": limit.hard} for limit in spec.ulimits
        ]
    return found


def _port_bindings(task: api.Task, ports: Iterable[api.PortConfig]) -> Json:
    bindings: Json = {}
    for port in ports:
        binding = {"HostPort": str(port.published_port or "")}
        addresses = host_addresses(port, task.spec, task.endpoint.spec)
        bound = [binding | {"HostIp": address} for address in addresses]
        bindings.setdefault(_port(port), []).extend(bound or [binding])
    return bindings


def _port(port: api.PortConfig) -> str:
    return f"{port.target_port}/{api.PortConfig.Protocol.Name(port.protocol).lower()}"


def _hosts(entries: Iterable[str]) -> list[str]:
    """Convert hosts-file lines ("address name alias...") to "name:address" for each name."""
    lines = [entry.partition("#")[0].split() for entry in entries]
    return [f"{name}:{words[0]}" for words in lines for name in words[1:]]


def _health(check: api.HealthConfig) -> Json:
    return {
        "Test": list(check.test),
        "Interval": nanoseconds(check.interval),
        "Timeout": nanoseconds(check.timeout),
        "StartPeriod": nanoseconds(check.start_period),
        "StartInterval": nanoseconds(check.start_interval),
        "Retries": check.retries,
    }


def mount_request(mount: api.Mount) -> Json:
    """Convert a mount of the task's spec to an item of the Engine API's `HostConfig.Mounts`."""
    out: Json = {
        "Type": api.Mount.Type.Name(mount.type).lower(),
        "Source": mount.source,
        "Target": mount.target,
        "ReadOnly": mount.readonly,
    }
    if mount.consistency:
        out["Consistency"] = api.Mount.Consistency.Name(mount.consistency).lower()
    if mount.HasField("bind_options"):
        options = mount.bind_options
        propagation = api.Mount.BindOptions.Propagation.Name(options.propagation).lower()
        out["BindOptions"] = {"Propagation": propagation} | _flags(
            NonRecursive=options.nonrecursive,
            CreateMountpoint=options.createmountpoint,
            ReadOnlyNonRecursive=options.readonlynonrecursive,
            ReadOnlyForceRecursive=options.readonlyforcerecursive,
        )
    if mount.HasField("volume_options"):
        out["VolumeOptions"] = _volume(mount.volume_options)
    if mount.HasField("tmpfs_options"):
        tmpfs = mount.tmpfs_options
        # Podman takes 0 literally, and Docker as this default.
        mode = tmpfs.mode or _TMPFS_MODE
        out["TmpfsOptions"] = {"SizeBytes": tmpfs.size_bytes, "Mode": mode}
        if tmpfs_text := tmpfs_options(tmpfs.options):
            out["TmpfsOptions"]["Options"] = tmpfs_text
    return out


def with_legacy_binds(host_config: Json, *, podman: bool = False) -> Json:
    """Return a HostConfig with those binds in `Binds` that the engine mistreats in `Mounts`.

    Engines before API 1.42 ignore `CreateMountpoint`, but create the sources of `Binds`. Podman
    takes any `BindOptions` for `NonRecursive`, and leaves out the mounts below the source.
    """
    mounts, binds = [], []
    for mount in host_config["Mounts"]:
        options, paths = mount.get("BindOptions", {}), mount["Source"] + mount["Target"]
        if podman:
            mistreated = bool(options) and "NonRecursive" not in options
        else:
            mistreated = options.keys() == {"Propagation", "CreateMountpoint"}
        if mistreated and ":" not in paths and mount["Source"].startswith("/"):
            mode = "ro" if mount["ReadOnly"] else "rw"
            # Without an explicit propagation mode, an engine chooses rslave for a source that
            # contains its own files.
            mode += "" if options["Propagation"] == "rprivate" else f",{options['Propagation']}"
            binds.append(f"{mount['Source']}:{mount['Target']}:{mode}")
        else:
            mounts.append(mount)
    return host_config | {"Mounts": mounts, "Binds": binds}


def volume_requests(spec: api.ContainerSpec) -> list[Json]:
    """Return the bodies of POST /volumes/create for named volumes with a driver or labels.

    Podman ignores both in a container's mounts, and would write to the local disk instead of, say,
    an NFS server. For a volume that exists, the request changes nothing.
    """
    found = []
    for mount in spec.mounts:
        driver, labels = mount.volume_options.driver_config, mount.volume_options.labels
        described = driver.name or driver.options or labels
        if mount.type == api.Mount.Type.VOLUME and mount.source and described:
            body = {"Driver": driver.name, "DriverOpts": dict(driver.options)}
            found.append({"Name": mount.source, "Labels": dict(labels), **body})
    return found


def _flags(**flags: bool) -> Json:
    """Leave out the `flags` that are False, because older engines do not know all names."""
    return {name: True for name, value in flags.items() if value}


def _volume(options: api.Mount.VolumeOptions) -> Json:
    out: Json = {"NoCopy": options.nocopy, "Labels": dict(options.labels)}
    if options.subpath:
        out["Subpath"] = options.subpath
    if options.HasField("driver_config"):
        driver = options.driver_config
        out["DriverConfig"] = {"Name": driver.name, "Options": dict(driver.options)}
    return out


def tmpfs_options(text: str) -> Any:
    """Parse tmpfs options: a JSON list of lists of one or two strings.

    None if there are none, or the text is not JSON.
    """
    try:
        return json.loads(text) if text else None
    except (ValueError, RecursionError):
        return None


def security(privileges: api.Privileges) -> list[str]:
    """Convert privileges to the engine's security options."""
    out = []
    source = privileges.credential_spec.WhichOneof("source")
    if source is not None:
        out.append(f"credentialspec={source}://{getattr(privileges.credential_spec, source)}")
    selinux = privileges.selinux_context
    if selinux.disable:
        out.append("label=disable")
    for name in ("user", "role", "level", "type"):
        if value := getattr(selinux, name):
            out.append(f"label={name}:{value}")
    modes = api.Privileges.SeccompOpts.SeccompMode
    if privileges.seccomp.mode == modes.UNCONFINED:
        out.append("seccomp=unconfined")
    elif privileges.seccomp.mode == modes.CUSTOM:
        out.append(f"seccomp={privileges.seccomp.profile.decode('utf-8', 'replace')}")
    if privileges.apparmor.mode == api.Privileges.AppArmorOpts.AppArmorMode.DISABLED:
        out.append("apparmor=unconfined")
    if privileges.no_new_privileges:
        out.append("no-new-privileges=true")
    return out


def unsupported(task: api.Task) -> str:
    """Return why an engine outside a swarm cannot run `task`; "" if it can."""
    if task.spec.WhichOneof("runtime") != "container":
        return "this node runs containers only"
    if problem := task_ports_problem(task):
        return problem
    for attachment in task.networks:
        network = attachment.network
        if not is_supported(network):
            name = network.spec.annotations.name
            return f"this node cannot connect containers to the swarm's network {name}"
        if not is_ingress(network) and (problem := ipv6_problem(network)):
            return problem
    if task.volumes or any(
        mount.type == api.Mount.Type.CLUSTER for mount in task.spec.container.mounts
    ):
        return "this node cannot use cluster volumes"
    return ""


def task_of(attributes: Mapping[str, Any]) -> str:
    """Return the task id in a container's labels or an event's attributes; "" if there is none."""
    return str(attributes.get(TASK_LABEL) or "")
