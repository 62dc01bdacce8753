"""Describes this host: the NodeDescription, which managers store and use for scheduling."""

from __future__ import annotations

import os
import platform
import socket
from typing import Protocol

from swarmd import COMMIT, VERSION, api
from swarmd.base.labels import LIMITED_SOCKET_LABEL, PORT_ADDRESSES_LABEL
from swarmd.cluster.model.nodes import VERSION_LABEL

NANO = 1_000_000_000


class LocalEngine(Protocol):
    """A container engine on this host, which can describe itself."""

    async def describe(self) -> api.NodeDescription | None:
        """Return the engine's version, labels and plugins, and its generic resources.

        None while the engine does not respond.
        """
        ...


def cpus() -> int:
    """Return the number of processors this process may use, counted as the engine does."""
    return len(os.sched_getaffinity(0))


def memory_bytes() -> int:
    """Return the size of the physical memory."""
    return os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")


def host_description(hostname: str = "") -> api.NodeDescription:
    """Return name, platform and resources of this host; `hostname` overrides the kernel's."""
    return api.NodeDescription(
        hostname=hostname or socket.gethostname(),
        platform=api.Platform(architecture=platform.machine(), os=platform.system().lower()),
        resources=api.Resources(nano_cpus=cpus() * NANO, memory_bytes=memory_bytes()),
    )


def engine_description(found: api.EngineDescription) -> api.EngineDescription:
    """Return a copy with sorted plugins, because engines list them in varying order."""
    copy = api.EngineDescription(engine_version=found.engine_version, labels=found.labels)
    plugins = sorted(found.plugins, key=lambda plugin: (plugin.type, plugin.name))
    copy.plugins.extend(plugins)
    return copy


async def describe(
    tls_info: api.NodeTLSInfo | None, engine: LocalEngine | None = None, hostname: str = ""
) -> api.NodeDescription:
    """Return the description with which this node registers at a manager.

    `hostname` overrides the kernel's. What `engine` and `tls_info` would tell is left out if they
    are None. The engine's label `swarmd.version` is there even without an engine.
    """
    description = host_description(hostname)
    found = await engine.describe() if engine is not None else None
    if found is not None:
        description.engine.CopyFrom(engine_description(found.engine))
        description.resources.generic.extend(found.resources.generic)
    build = "" if COMMIT == "dev" else f"+{COMMIT}"  # tells two builds of one version apart
    description.engine.labels[VERSION_LABEL] = VERSION + build
    description.engine.labels[LIMITED_SOCKET_LABEL] = "true"
    description.engine.labels[PORT_ADDRESSES_LABEL] = "true"
    if tls_info is not None:
        description.tls_info.CopyFrom(tls_info)
    return description
