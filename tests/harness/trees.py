"""Random trees with all that a volume can hold, and what the system's tools say of them."""

from __future__ import annotations

import os
import random
import stat
import struct
import subprocess
from pathlib import Path

TOOLS = ("getfacl", "getfattr", "rsync", "setfacl")
HOLE_BYTES = 8 << 20

_NAMES = ("a", "ä b", "-rf", "new\nline", "\udcff\udcfe", "*?[x]\\", ".wh.x", ".~tmp~", "n" * 250)
_ATTRIBUTES = ("user.id", "user.a=b%c", "user.rsync.%stat", "user.ä")
_IDS = (0, 7, 999, 65534, 3_000_000)
_SECONDS = (-86400, 0, 981_158_400, 1 << 33)
_CAPABILITIES = struct.pack("<5I", 0x02000001, 1 << 10, 0, 0, 0)  # cap_net_bind_service=ep
_EACH = "find . {} -print0 | sort -z | xargs -0r"
_DESCRIBE = f"""
{_EACH.format("")} stat --format='%N %F %a %u:%g %y'
{_EACH.format("! -type d")} stat --format='%N has %h names and %s bytes'
{_EACH.format("! -type l")} getfacl --numeric
{_EACH.format("")} getfattr --no-dereference --dump --match=- --encoding=hex
{_EACH.format("-type f")} cksum
"""


def describe(root: Path) -> list[str]:
    """Return what `stat`, `getfacl`, `getfattr` and `cksum` print for each entry of a directory."""
    command = ["env", "LC_ALL=C", "bash", "-eo", "pipefail", "-c", _DESCRIBE]
    return subprocess.check_output(command, cwd=root).decode("latin-1").splitlines()


def used_bytes(root: Path) -> int:
    """Return how much of its disk a directory takes."""
    return int(subprocess.check_output(["du", "-sB1", root]).split()[0])


def grow(root: Path, choices: random.Random, count: int) -> None:
    """Add `count` random entries to a directory, and give it random properties of its own."""
    for _ in range(count):
        parent = choices.choice([path for path in _entries(root) if _is(stat.S_IFDIR, path)])
        path = parent / f"{choices.choice(_NAMES)}{choices.randrange(10_000)}"
        if not os.path.lexists(path) and len(bytes(path)) < 2000:
            _create(root, path, choices)
    _decorate(root, choices)


def change(root: Path, choices: random.Random, count: int) -> None:
    """Make `count` random changes. Some of them keep a file's size and its time."""
    for _ in range(count):
        path = choices.choice(_entries(root)[1:])
        old, kind = (
            path.lstat(),
            choices.choice(("write", "punch", "unlink", "replace", "touch", "")),
        )
        if kind == "replace" and len(_entries(path)) < 5:
            subprocess.run(["rm", "-r", path], check=True)
            _create(root, path, choices)
        elif kind == "touch":
            os.utime(path, ns=(0, old.st_mtime_ns + 1), follow_symlinks=False)
        elif not kind or not stat.S_ISREG(old.st_mode):
            _decorate(path, choices)
        elif kind == "unlink":  # The same contents, but no longer the same file.
            subprocess.run(["cp", "-a", path, root / "twin"], check=True)
            (root / "twin").rename(path)
        else:
            attributes = {name: os.getxattr(path, name) for name in os.listxattr(path)}
            with path.open("r+b") as file:
                size = min(old.st_size, 20_000)
                file.write(bytes(size) if kind == "punch" else choices.randbytes(size))
            for name, value in attributes.items():  # Writing has removed the capabilities.
                os.setxattr(path, name, value)
            os.utime(path, ns=(0, old.st_mtime_ns))
    grow(root, choices, count // 10)


def _is(kind: int, path: Path) -> bool:
    return stat.S_IFMT(path.lstat().st_mode) == kind


def _entries(root: Path) -> list[Path]:
    children = sorted(root.iterdir()) if _is(stat.S_IFDIR, root) else []
    return [root, *(path for child in children for path in _entries(child))]


def _create(root: Path, path: Path, choices: random.Random) -> None:
    # tar has no hard links between pipes, and an export says so.
    others = [other for other in _entries(root) if other.is_symlink() or other.is_file()]
    match choices.choice(("directory", "file", "file", "sparse", "link", "hard link", "pipe")):
        case "directory":
            path.mkdir()
        case "sparse":
            with path.open("wb") as file:
                for _ in range(choices.randrange(8)):
                    file.seek(choices.randrange(HOLE_BYTES))
                    file.write(b"data")
                file.truncate(HOLE_BYTES)
        case "link":
            path.symlink_to(choices.choice(("/etc/passwd", "../..", "x/" * 200, *_NAMES)))
        case "hard link" if others:
            os.link(choices.choice(others), path, follow_symlinks=False)
        case "pipe":
            os.mkfifo(path)
        case _:
            path.write_bytes(choices.randbytes(choices.choice((0, 1, 512, 300_000))))
    _decorate(path, choices)


def _decorate(path: Path, choices: random.Random) -> None:
    is_directory, is_file = _is(stat.S_IFDIR, path), _is(stat.S_IFREG, path)
    os.chown(path, choices.choice(_IDS), choices.choice(_IDS), follow_symlinks=False)
    if not path.is_symlink():
        for name in os.listxattr(path):
            os.removexattr(path, name)
        path.chmod(choices.randrange(0o10000))
        entries = [f"u:{choices.choice(_IDS)}:rw", "g:5:r", *["d:u:9:rwx"] * is_directory]
        if chosen := [entry for entry in entries if choices.random() < 0.3]:
            subprocess.run(["setfacl", "-m", ",".join(chosen), path], check=True)
    for name in choices.sample(_ATTRIBUTES, choices.randrange(3)) * (is_file or is_directory):
        os.setxattr(path, name, choices.randbytes(choices.choice((0, 2, 900))))
    if is_file and choices.random() < 0.3:
        os.setxattr(path, "security.capability", _CAPABILITIES)
    time = choices.choice(_SECONDS) * 10**9 + choices.randrange(10**9)
    os.utime(path, ns=(0, time), follow_symlinks=False)
