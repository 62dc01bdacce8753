"""Reads the mounts in a request to create a container."""

from __future__ import annotations

from collections.abc import Mapping
from posixpath import normpath
from typing import Any


def mount_targets(host_config: Mapping[str, Any]) -> set[str]:
    """Return the paths in the container at which a HostConfig mounts something."""
    # A bind is "TARGET", "SOURCE:TARGET" or "SOURCE:TARGET:OPTIONS".
    binds = (bind.split(":")[:2][-1] for bind in host_config.get("Binds") or ())
    mounts = (mount.get("Target") or "" for mount in host_config.get("Mounts") or ())
    targets = (*binds, *mounts, *(host_config.get("Tmpfs") or ()))
    return {normpath("/" + target.lstrip("/")) for target in targets}
