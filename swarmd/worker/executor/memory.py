"""Files for containers, kept in memory only: one directory per task on a tmpfs.

The engine mounts each file into the container, read-only. A tmpfs mount made by the engine could be
filled only after the start, when the program may already have looked for its files.
"""

from __future__ import annotations

import os
import shutil
import stat
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from swarmd.worker.executor.base import TaskFailed
from swarmd.worker.executor.ownership import path_below
from swarmd.worker.executor.payloads import File

NO_MEMORY = "this node has no tmpfs for secrets and configs"


class MemoryFiles:
    """Writes the files of tasks to memory: one directory per task, on a tmpfs.

    It uses the first of the directories `places` that is on a tmpfs.
    """

    def __init__(self, places: Sequence[Path]) -> None:
        self._places = tuple(places)

    def write(self, task_id: str, files: Sequence[File]) -> list[tuple[str, str]]:
        """Replace the files of a task. Returns pairs of (path on this host, path in the container).

        Raises `TaskFailed` where there is no tmpfs, `OSError` when it is full.
        """
        if not files:
            return []
        folder = path_below(self._root(), task_id)
        shutil.rmtree(folder, ignore_errors=True)
        folder.mkdir(mode=0o700)
        pairs = []
        for number, file in enumerate(files):
            path = folder / str(number)
            _write(path, file)
            pairs.append((str(path), file.path))
        return pairs

    def remove(self, task_id: str) -> None:
        """Remove a task's directory if it exists.

        After the last task, the parent of these directories is removed, too.
        """
        for place in self._places:
            shutil.rmtree(path_below(place, task_id), ignore_errors=True)
            with suppress(OSError):
                place.rmdir()

    def _root(self) -> Path:
        mounts = _mounts()
        for place in self._places:
            if _kind(place, mounts) == "tmpfs":
                place.mkdir(mode=0o700, parents=True, exist_ok=True)
                if place.is_symlink() or place.stat().st_uid != os.geteuid():
                    continue  # created by another user, who could read or replace our files
                place.chmod(0o700)
                return place
        raise TaskFailed(NO_MEMORY)


def _write(path: Path, file: File) -> None:
    fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW, 0o600)
    with os.fdopen(fd, "wb") as stream:
        stream.write(file.data)
        _give(fd, file)
        os.fchmod(fd, file.mode)


def _give(fd: int, file: File) -> None:
    """Make the container's user the owner of a file, if this process may do that.

    Only root may. Otherwise the file keeps our owner. That is enough if everyone may read it, and
    for a container's root user, who may read everything.
    """
    try:
        os.fchown(fd, file.uid, file.gid)
    except PermissionError:
        if file.uid != 0 and not file.mode & stat.S_IROTH:
            text = f"{file.path} cannot be given to user {file.uid}: swarmd runs without root"
            raise TaskFailed(text) from None


def _mounts() -> list[tuple[str, str]]:
    """Return (mount point, type) of every file system, in the order of mounting."""
    lines = Path("/proc/self/mounts").read_text(errors="surrogateescape").splitlines()
    found = [line.split(" ")[1:3] for line in lines]
    return [(point.replace("\\040", " "), kind) for point, kind in found]


def _kind(place: Path, mounts: Sequence[tuple[str, str]]) -> str:
    """Return the type of the file system that contains the path `place`, or would contain it."""
    path = Path(os.path.realpath(place))
    best, kind = -1, ""
    for point, found in mounts:
        if path.is_relative_to(point) and len(point) >= best:
            best, kind = len(point), found
    return kind
