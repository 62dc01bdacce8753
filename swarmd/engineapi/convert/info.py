"""/info of a host without an engine: the fields that clients read, with all counts zero."""

from __future__ import annotations

import logging
import socket
from datetime import UTC, datetime

from swarmd.engineapi.backend import HostFacts
from swarmd.engineapi.convert.common import Json


def base_info(host: HostFacts, now: float) -> Json:
    """Return /info of a host without an engine, without the Swarm section.

    It has fields that only newer clients know, because old ones ignore them.
    """
    instant = datetime.fromtimestamp(now, UTC).isoformat(timespec="microseconds")
    out: Json = {
        "ID": host.id,
        "Containers": 0,
        "ContainersRunning": 0,
        "ContainersPaused": 0,
        "ContainersStopped": 0,
        "Images": 0,
        "Driver": "",
        "DriverStatus": None,
        "Plugins": {"Volume": None, "Network": None, "Authorization": None, "Log": None},
        "SystemTime": instant.replace("+00:00", "Z"),
        "LoggingDriver": "",
        "CgroupDriver": "",
        "NEventsListener": 0,
        "KernelVersion": host.kernel_version,
        "OperatingSystem": host.operating_system,
        "OSVersion": host.os_version,
        "OSType": host.os_type,
        "Architecture": host.architecture,
        "IndexServerAddress": "",
        "RegistryConfig": None,
        "NCPU": host.cpus,
        "MemTotal": host.memory_bytes,
        "GenericResources": None,
        "DockerRootDir": host.root_dir,
        "HttpProxy": "",
        "HttpsProxy": "",
        "NoProxy": "",
        "Name": host.hostname or socket.gethostname(),
        "Labels": [],
        "ExperimentalBuild": False,
        "ServerVersion": host.server_version,
        "Runtimes": None,
        "DefaultRuntime": "",
        "LiveRestoreEnabled": False,
        "Isolation": "",
        "InitBinary": "",
        "ContainerdCommit": {"ID": "", "Expected": ""},
        "RuncCommit": {"ID": "", "Expected": ""},
        "InitCommit": {"ID": "", "Expected": ""},
        "SecurityOptions": None,
        "Debug": logging.getLogger().isEnabledFor(logging.DEBUG),
        "NFd": 0,
        "NGoroutines": 0,
        "Warnings": None,
    }
    # The client warns about each of these that is false. They describe an engine, not a manager.
    for name in _ENGINE_ABILITIES:
        out[name] = True
    return out


_ENGINE_ABILITIES = (
    "MemoryLimit",
    "SwapLimit",
    "KernelMemory",
    "KernelMemoryTCP",
    "CpuCfsPeriod",
    "CpuCfsQuota",
    "CPUShares",
    "CPUSet",
    "PidsLimit",
    "IPv4Forwarding",
    "BridgeNfIptables",
    "BridgeNfIp6tables",
    "OomKillDisable",
)
