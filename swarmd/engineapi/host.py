"""Read the facts about this machine for /info and /version, once at the start."""

from __future__ import annotations

import os

from swarmd.engineapi.backend import HostFacts


def read_host_facts(
    server_version: str,
    *,
    id: str = "",
    hostname: str = "",
    root_dir: str = "",
    git_commit: str = "",
) -> HostFacts:
    """Return the facts about this machine. `id` and `root_dir` are the daemon's.

    Without `hostname`, /info has the name that the host has at that moment.
    """
    system = os.uname()
    release = _os_release()
    return HostFacts(
        server_version=server_version,
        id=id,
        hostname=hostname,
        git_commit=git_commit,
        architecture=system.machine,
        kernel_version=system.release,
        operating_system=release.get("PRETTY_NAME", system.sysname),
        os_version=release.get("VERSION_ID", ""),
        cpus=os.cpu_count() or 1,
        memory_bytes=os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES"),
        root_dir=root_dir,
    )


def _os_release() -> dict[str, str]:
    out: dict[str, str] = {}
    for path in ("/etc/os-release", "/usr/lib/os-release"):
        try:
            with open(path, encoding="utf-8", errors="replace") as file:
                for line in file:
                    key, equals, value = line.strip().partition("=")
                    if equals:
                        out[key] = value.strip("\"'")
            return out
        except OSError:
            continue
    return out
