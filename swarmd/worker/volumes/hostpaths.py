"""Finds out what the engine's host has at the sources of bind mounts.

swarmd looks itself where it can. But its systemd unit hides /home and /tmp, its user may not enter
every directory, and it may run in a container. For such paths it starts a helper container.
"""

from __future__ import annotations

import asyncio
import logging
import os
import re
import shlex
import stat
import threading
from collections.abc import Collection, Mapping
from concurrent.futures import Future
from contextlib import suppress
from pathlib import Path, PurePath
from typing import NamedTuple

from swarmd.base.errors import SwarmError
from swarmd.cluster.model.copies import PathKind
from swarmd.cluster.model.volumes import is_shared_file_system
from swarmd.transport.http.errors import HTTPError
from swarmd.worker.engine.client import EngineConnector
from swarmd.worker.engine.helper import HOST_ROOT, HelperContainer

log = logging.getLogger(__name__)

HELPER_NAME = "swarmd-path-helper"
LOOK_SECONDS = 5.0
PATHS_PER_HELPER = 64  # Its script is one argument, which Linux limits to 128 KiB.

# Prints the kind and the resolved path of each argument.
_SCRIPT = """
for path; do
  if [ ! -e "$path" ]; then kind=missing; elif [ ! -d "$path" ]; then kind=file
  elif [ "$(find "$path/." -maxdepth 0 -empty)" ]; then kind=empty; else kind=directory; fi
  printf '%s %s\\n' $kind "$(realpath -m -- "$path" | head -1)"
done 2>&-
"""


class Mount(NamedTuple):
    """A line of /proc/PID/mountinfo. `is_private`: systemd has put it over the host's directory."""

    point: str
    kind: str
    is_private: bool = False


def parse_mounts(text: str) -> list[Mount]:
    """Read the format of proc_pid_mountinfo(5). A later mount hides an earlier one."""
    mounts = []
    for root, escaped, kind in re.findall(r"^\S+ \S+ \S+ (\S+) (\S+) .*? - (\S+)", text, re.M):
        point = re.sub(r"\\([0-7]{3})", lambda found: chr(int(found[1], 8)), escaped)
        is_private = "/systemd-private-" in root or "/systemd/inaccessible/" in root
        mounts.append(Mount(point, kind, is_private or (point, kind) == ("/dev", "tmpfs")))
    return mounts


def mount_of(path: str, mounts: list[Mount]) -> Mount:
    """Return the mount that holds a path, or would hold it."""
    parents = {path, *map(str, PurePath(path).parents)}
    above = (mount for mount in reversed(mounts) if mount.point in parents)
    return max(above, key=lambda mount: len(mount.point), default=Mount("/", ""))


def is_shared(path: str, mounts: list[Mount]) -> bool:
    """True for a path on shared storage. A host that boots from NFS has that root to itself."""
    mount = mount_of(path, mounts)
    return mount.point != "/" and is_shared_file_system(mount.kind)


def look(path: str, mounts: list[Mount]) -> PathKind:
    """Return what this process sees at a path; UNKNOWN if that may not be what the host has."""
    if is_shared(path, mounts):  # Without its server, any access would hang.
        return PathKind.SHARED
    real = os.path.realpath(path)
    if is_shared(real, mounts):
        return PathKind.SHARED
    if mount_of(real, mounts).is_private or mount_of(real, mounts).kind == "autofs":
        return PathKind.UNKNOWN
    try:
        if not stat.S_ISDIR(Path(real).stat().st_mode):
            return PathKind.FILE
    except (FileNotFoundError, NotADirectoryError):
        return PathKind.MISSING
    except OSError:
        return PathKind.UNKNOWN
    with suppress(OSError), os.scandir(real) as entries:
        return PathKind.DIRECTORY if any(entries) else PathKind.EMPTY
    return PathKind.DIRECTORY


class _Sight(NamedTuple):
    kind: PathKind = PathKind.UNKNOWN
    mount_point: str = "/"


def _sight_of(path: str, mounts: list[Mount]) -> _Sight:
    real = path if is_shared(path, mounts) else os.path.realpath(path)
    return _Sight(look(path, mounts), mount_of(real, mounts).point)


class HostPaths:
    """What the host has at some paths, as of the last `survey` of each.

    `mount_points` has, by path, where its file system was mounted. While that mount is absent, as
    after a reboot without a data disk, the path is `unmounted` and counts as missing.
    """

    def __init__(self, engine: EngineConnector, mount_points: Mapping[str, str]) -> None:
        self.mount_points = dict(mount_points)
        self.unmounted: set[str] = set()
        self.kinds: dict[str, PathKind] = {}
        self._calls = engine.calls
        self._helper = HelperContainer(engine, HELPER_NAME)
        self._engine_root = ""
        self._lock = asyncio.Lock()
        self._looking: Future[dict[str, _Sight]] | None = None

    async def survey(self, paths: Collection[str], urgent: Collection[str]) -> None:
        """Update `kinds`. A helper container is started only for new and for `urgent` paths."""
        if not paths:
            return
        async with self._lock:
            try:
                seen = await self._look(list(paths))
                hidden = [path for path in seen if seen[path].kind is PathKind.UNKNOWN]
                self._note({path: seen[path] for path in seen.keys() - set(hidden)})
                due = [path for path in hidden if path in urgent or path not in self.kinds]
                for first in range(0, len(due), PATHS_PER_HELPER):
                    self._note(await self._ask_helper(due[first : first + PATHS_PER_HELPER]))
            except (SwarmError, HTTPError, OSError, ValueError, LookupError) as error:
                log.warning("the sources of bind mounts cannot be examined: %r", error)
                self.kinds = dict.fromkeys(paths, PathKind.UNKNOWN) | self.kinds

    def keep_only(self, paths: Collection[str]) -> None:
        """Forget all other paths."""
        self.kinds = {path: kind for path, kind in self.kinds.items() if path in paths}
        self.mount_points = {p: point for p, point in self.mount_points.items() if p in paths}
        self.unmounted.intersection_update(paths)

    def _note(self, seen: Mapping[str, _Sight]) -> None:
        for path, (kind, point) in seen.items():
            is_bare = kind in (PathKind.MISSING, PathKind.EMPTY)
            if is_bare and len(point) < len(self.mount_points.get(path, "/")):
                self.unmounted.add(path)
                self.kinds[path] = PathKind.MISSING
            else:
                self.unmounted.discard(path)
                self.kinds[path], self.mount_points[path] = kind, point

    async def _look(self, paths: list[str]) -> dict[str, _Sight]:
        """Look in a thread that may hang on a dead disk without delaying the daemon's exit."""
        self._engine_root = self._engine_root or (await self._calls().get("/info"))["DockerRootDir"]
        if self._looking is not None and not self._looking.done():
            raise TimeoutError("a file system does not respond")
        result = self._looking = Future[dict[str, _Sight]]()
        result.set_running_or_notify_cancel()

        def run() -> None:
            seen = dict.fromkeys(paths, _Sight())
            with suppress(OSError, ValueError):
                mounts = parse_mounts(os.fsdecode(Path("/proc/self/mountinfo").read_bytes()))
                if look(self._engine_root, mounts) is not PathKind.MISSING:  # not in a container
                    seen = {path: _sight_of(path, mounts) for path in paths}
            result.set_result(seen)

        threading.Thread(target=run, name="host-paths", daemon=True).start()
        return await asyncio.wait_for(asyncio.wrap_future(result), LOOK_SECONDS)

    async def _ask_helper(self, paths: list[str]) -> dict[str, _Sight]:
        command = shlex.join(["chroot", HOST_ROOT, "/bin/sh", "-c", _SCRIPT, "sh", *paths])
        output = await self._helper.read_host(f"{command}; echo; cat /proc/self/mountinfo")
        lines, _, table = output.replace("\r\n", "\n").partition("\n\n")
        below = (mount for mount in parse_mounts(table) if mount.point.startswith(f"{HOST_ROOT}/"))
        mounts, found = [m._replace(point=m.point.removeprefix(HOST_ROOT)) for m in below], {}
        for path, line in zip(paths, lines.split("\n"), strict=True):
            kind, _, real = line.partition(" ")
            seen = PathKind.SHARED if is_shared(real, mounts) else PathKind(kind)
            found[path] = _Sight(seen, mount_of(real, mounts).point)
        return found
