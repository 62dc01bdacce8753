"""Finds fields of a spec that an engine would drop without an error. Pure functions.

Every field takes effect, or its task fails and says why. An engine ignores names that it does not
know, and responds with a mere warning where the kernel lacks a limit.
"""

from __future__ import annotations

from collections.abc import Iterator

from swarmd import api
from swarmd.base.timestamps import nanoseconds
from swarmd.cluster.model.networks import is_predefined
from swarmd.worker.engine.container import HOST, Json, tmpfs_options

# The Docker Engine release that introduced each API version.
_ENGINES = {(1, 44): 25, (1, 45): 26, (1, 46): 27}
_LIMITS = {
    "Memory": "--limit-memory",
    "MemorySwap": "--memory-swap",
    "MemorySwappiness": "--memory-swappiness",
    "NanoCpus": "--limit-cpu",
    "PidsLimit": "--limit-pids",
}


def ineffective(task: api.Task, api_version: tuple[int, ...]) -> str:
    """Return why a field of `task` cannot take effect on an engine of `api_version`, or ""."""
    for name, since in _newer_fields(task.spec.container):
        if api_version < since:
            return f"{name} needs Docker Engine {_ENGINES[since]} or newer on this node"
    return next(_meaningless_fields(task), "")


def _newer_fields(spec: api.ContainerSpec) -> Iterator[tuple[str, tuple[int, int]]]:
    # Not listed: bind-create-src (see `with_legacy_binds`), and
    # bind-recursive=writable (older engines do nothing else).
    check = spec.healthcheck
    if nanoseconds(check.start_interval) and check.test[:1] != ["NONE"]:
        yield "the start interval of a health check", (1, 44)
    for mount in spec.mounts:
        if mount.bind_options.readonlyforcerecursive:
            yield f"the recursively read-only bind at {mount.target}", (1, 44)
        if mount.volume_options.subpath:
            yield f"the subpath of the volume at {mount.target}", (1, 45)
        if tmpfs_options(mount.tmpfs_options.options):
            yield f"an option of the tmpfs at {mount.target}", (1, 46)


def _meaningless_fields(task: api.Task) -> Iterator[str]:
    resources = task.spec.resources
    if resources.HasField("swap_bytes") and resources.limits.memory_bytes <= 0:
        yield "memory swap provided, but no memory-limit was set"
    if resources.limits.generic:
        yield "generic resources can be reserved, but not limited"
    for entry in task.spec.container.hosts:
        if len(entry.partition("#")[0].split()) == 1:
            yield f'the hosts entry "{entry}" is not of the form "ADDRESS NAME"'
    for mount in task.spec.container.mounts:
        text = mount.tmpfs_options.options
        if text not in ("", "null") and tmpfs_options(text) is None:
            yield f"the options of the tmpfs at {mount.target} cannot be read"
    networks = [
        attachment.network for attachment in task.networks if is_predefined(attachment.network)
    ]
    if any(network.spec.annotations.name == "host" for network in networks):
        for port in task.endpoint.ports:
            if port.publish_mode == HOST and port.published_port not in (0, port.target_port):
                yield (
                    f"port {port.target_port} cannot be published as {port.published_port} "
                    "in the network host, where a program uses the ports of the host itself"
                )


def discarded(wanted: Json, made: Json, warnings: list[str]) -> str:
    """Return which limits the engine has discarded and why, or "".

    `wanted` is the HostConfig of the request, `made` that of the container, and `warnings` are
    those of the response.
    """
    flags = [
        flag for name, flag in _LIMITS.items() if wanted.get(name) not in (None, made.get(name))
    ]
    return (
        f"{', '.join(flags)} cannot take effect on this node: {' '.join(warnings)}" if flags else ""
    )
