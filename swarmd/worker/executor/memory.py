"""Files for containers, kept in memory only: one directory per task on a tmpfs.

The engine mounts each file into the container, read-only. A tmpfs mount made by the engine could be
filled only after the start, when the program may already have looked for its files.
"""

from __future__ import annotations

import ctypes
import logging
import os
import shutil
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path

from swarmd.worker.engine.base import TaskFailed
from swarmd.worker.engine.ownership import path_below
from swarmd.worker.executor.payloads import File

log = logging.getLogger(__name__)

NO_MEMORY = "this node has no tmpfs for secrets and configs: put swarmd's --run-dir on one"
_READABLE_BY_ALL = 0o444
_MS_NOSUID_NODEV = 6
_MNT_DETACH = 2


class MemoryFiles:
    """Writes the files of tasks to memory: one directory per task, on a tmpfs.

    It uses the first of `directories` that is on a tmpfs. If none is, it mounts a tmpfs
    at `mount_point` for as long as there are files, which only root may do.
    """

    def __init__(self, directories: Sequence[Path], mount_point: Path | None = None) -> None:
        self._directories = (*directories, mount_point) if mount_point else tuple(directories)
        self._mount_point = mount_point

    def beside(self, name: str) -> Path:
        """Return a path beside the first directory, which the engine can therefore mount, too."""
        return self._directories[0].absolute().with_name(name)

    def write(self, task_id: str, files: Sequence[File]) -> list[tuple[str, str]]:
        """Replace the files of a task. Returns pairs of (path on this host, path in the container).

        Raises `TaskFailed` where there is no tmpfs or a file cannot get its owner, `OSError` when
        the tmpfs is full.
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

    def erase(self, task_id: str) -> None:
        """Empty the files of a task, also for containers that got them by `--volumes-from`.

        The empty files stay, because `docker cp` refuses a container whose mounts have no source.
        """
        for directory in self._own_dirs():
            for path in path_below(directory, task_id).glob("*"):
                try:
                    _erase(path)
                except OSError as error:
                    log.warning("%s cannot be emptied, and is deleted: %s", path, error.strerror)
                    with suppress(OSError):
                        path.unlink()

    def remove(self, task_id: str) -> None:
        """Erase and delete the files of a task; after the last task their directory, too."""
        self.erase(task_id)
        for directory in self._own_dirs():
            shutil.rmtree(path_below(directory, task_id), ignore_errors=True)
            with suppress(OSError):
                if directory == self._mount_point and not any(directory.iterdir()):
                    ctypes.CDLL(None).umount2(bytes(directory), _MNT_DETACH)
                directory.rmdir()

    def _own_dirs(self) -> Iterator[Path]:
        return (path for path in self._directories if _is_own(path) and _on_tmpfs(path))

    def _root(self) -> Path:
        for directory in self._directories:
            if _on_tmpfs(directory) or (directory == self._mount_point and _mount_tmpfs(directory)):
                directory.mkdir(mode=0o700, parents=True, exist_ok=True)
                if _is_own(directory):
                    directory.chmod(0o700)
                    return directory
        raise TaskFailed(NO_MEMORY)


def _is_own(directory: Path) -> bool:
    """False for a directory that another user made, who could read or replace our files."""
    try:
        return not directory.is_symlink() and directory.stat().st_uid == os.geteuid()
    except OSError:
        return False


def _mount_tmpfs(directory: Path) -> bool:
    directory.mkdir(mode=0o700, exist_ok=True)
    mount, flags = ctypes.CDLL(None).mount, ctypes.c_ulong(_MS_NOSUID_NODEV)
    return (
        _is_own(directory) and mount(b"swarmd", bytes(directory), b"tmpfs", flags, b"mode=700") == 0
    )


def _write(path: Path, file: File) -> None:
    fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW, 0o600)
    with os.fdopen(fd, "wb") as stream:
        stream.write(file.data)
        os.fchmod(fd, file.mode)  # before the owner changes, or it would need CAP_FOWNER
        try:
            os.fchown(fd, file.uid, file.gid)
        except PermissionError:
            # The mount is read-only, so the owner does not matter if the file is world-readable.
            if file.mode & _READABLE_BY_ALL != _READABLE_BY_ALL:
                raise TaskFailed(
                    f"{file.path} cannot be given to {file.uid}:{file.gid}: swarmd lacks the "
                    "capability CAP_CHOWN; start it by its systemd unit, or use mode 0444"
                ) from None


def _erase(path: Path) -> None:
    if path.lstat().st_size:
        os.chown(path, os.geteuid(), -1, follow_symlinks=False)
        path.chmod(0o600)
        os.truncate(path, 0)


def _on_tmpfs(directory: Path) -> bool:
    """True if the file system that contains `directory`, or would contain it, is a tmpfs."""
    path = Path(os.path.realpath(directory))
    best, kind = -1, ""
    for line in Path("/proc/self/mounts").read_text(errors="surrogateescape").splitlines():
        point, found = line.split(" ")[1:3]
        point = point.replace("\\040", " ")
        if len(point) >= best and f"{path}/".startswith(f"{point.rstrip('/')}/"):
            best, kind = len(point), found
    return kind == "tmpfs"
