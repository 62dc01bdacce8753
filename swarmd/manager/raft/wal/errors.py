"""Errors of the files of the Raft log."""

from __future__ import annotations

from swarmd.base.errors import Code, SwarmError


class DiskFailed(SwarmError):
    """The log could not be made durable. Never retried: lost pages cannot be written again.

    After a failed fsync the kernel may have dropped the dirty pages and marked them clean, so
    a second fsync that succeeds proves nothing. Only reading the files again does.
    """

    code = Code.DATA_LOSS

    def __init__(self, action: str, path: str, cause: OSError) -> None:
        super().__init__(
            f"raft log: {action} {path}: {cause.strerror or cause}; "
            "nothing more is acknowledged until the daemon is started again"
        )
        self.path = path
        self.errno = cause.errno


class DiskDamaged(SwarmError):
    """A file of the log or a snapshot does not hold what was written to it."""

    code = Code.DATA_LOSS

    def __init__(self, path: str, offset: int | None, what: str) -> None:
        where = path if offset is None else f"{path} at offset {offset}"
        super().__init__(f"raft state is damaged: {where}: {what}")
        self.path = path
        self.offset = offset
        self.what = what
