"""Encrypts, writes and verifies one backup, and removes old ones, in a process of its own."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import os
import sys
from pathlib import Path
from subprocess import PIPE

import msgspec
from msgspec import Struct

from swarmd.base.archive import ArchiveError, files
from swarmd.base.clock import SystemClock
from swarmd.base.confidential import Confidential
from swarmd.base.errors import SwarmError
from swarmd.daemon.backups.policy import surplus
from swarmd.node import backup
from swarmd.node.statedir import make_durably

TIMEOUT_SECONDS = 600
_HINTS = {
    errno.EROFS: "under systemd, allow it with `systemctl edit swarmd` and ReadWritePaths=-{0}",
    errno.EACCES: "make {0} a directory that belongs to the daemon's user",
}


class Job(Confidential, frozen=True):
    """One backup to write. `bundle` is not encrypted yet."""

    bundle: bytes
    passphrase: str
    directory: str
    series: str
    name: str
    keep: int


class Result(Struct, frozen=True):
    """`size` is that of the verified file, 0 if there is none. There may be an `error` with it."""

    size: int = 0
    error: str = ""


async def write_in_child(job: Job) -> Result:
    """Run `write` in a child process. Raises `OSError` if none can be started."""
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-P", "-m", __name__, stdin=PIPE, stdout=PIPE
    )
    try:
        async with asyncio.timeout(TIMEOUT_SECONDS):
            output, _ = await process.communicate(msgspec.msgpack.encode(job))
    except TimeoutError:
        return Result(error=f"{job.directory} was not written within {TIMEOUT_SECONDS} seconds")
    finally:
        if process.returncode is None:
            process.kill()
            # A process that is blocked on an unreachable file server does not exit even when
            # killed.
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(process.wait(), 1)
    if process.returncode != 0:
        return Result(
            error=f"its process ended with status {process.returncode}; "
            "encryption needs up to 1 GiB of free memory"
        )
    return msgspec.msgpack.decode(output, type=Result)


def write(job: Job) -> Result:
    """Write the backup. Old ones are removed only after it was read back and found usable."""
    directory = Path(job.directory)

    def verify(written: bytes) -> None:
        backup.read(files.decrypt(written, job.passphrase, "passphrase"), SystemClock())

    if _is_private_tmp(directory):
        return Result(
            error=f"systemd deletes {directory} when the daemon stops: "
            "set another backup-dir, such as /var/backups/swarmd"
        )
    try:
        make_durably(directory, 0o700)
        encrypted = files.encrypt(job.bundle, job.passphrase)
        files.write(str(directory / job.name), encrypted, verify)
    except OSError as error:
        return Result(error=f"cannot create {directory}: {error.strerror}{_hint(error, directory)}")
    except (ArchiveError, SwarmError) as error:
        return Result(error=error.message + _hint(error.__context__, directory))
    try:
        names = [
            entry.name for entry in os.scandir(directory) if entry.is_file(follow_symlinks=False)
        ]
        for name in surplus(names, job.series, job.name, job.keep):
            (directory / name).unlink(missing_ok=True)
    except OSError as error:
        text = f"old backups cannot be removed: {error.filename}: {error.strerror}"
        return Result(len(encrypted), text)
    return Result(len(encrypted))


def _is_private_tmp(directory: Path) -> bool:
    """Whether `directory` is below a mount of the unit's PrivateTmp=."""
    try:
        lines = Path("/proc/self/mountinfo").read_text(errors="replace").splitlines()
    except OSError:
        return False
    sources = {place: source for source, place in (line.split()[3:5] for line in lines)}
    nearest = next((str(p) for p in (directory, *directory.parents) if str(p) in sources), "")
    return "/systemd-private-" in sources.get(nearest, "")


def _hint(cause: BaseException | None, directory: Path) -> str:
    hint = _HINTS.get(cause.errno or 0) if isinstance(cause, OSError) else None
    return f" ({hint.format(directory)})" if hint else ""


def main() -> None:
    """Read a `Job` from standard input and write its `Result`, both as MessagePack."""
    # If memory runs out, the kernel should end this process, not the daemon or a task.
    with contextlib.suppress(OSError):
        Path("/proc/self/oom_score_adj").write_text("1000")
    job = msgspec.msgpack.decode(sys.stdin.buffer.read(), type=Job)
    sys.stdout.buffer.write(msgspec.msgpack.encode(write(job)))


if __name__ == "__main__":
    main()
