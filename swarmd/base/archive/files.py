"""A backup on disk: a bundle, encrypted by a passphrase in the age format or not at all.

The format is that of https://age-encryption.org/v1, so `age --decrypt` opens a backup too.
"""

from __future__ import annotations

import contextlib
import os
import tempfile
from collections.abc import Callable

import pyrage

from swarmd.base.archive.errors import ArchiveError

_AGE_PREFIX = b"age-encryption.org/"
# age refuses a file if it estimates that decryption would take too long. The estimate is based on a
# sample of a few milliseconds, so one pause on a busy machine can make it far too high.
_DECRYPT_ATTEMPTS = 5


def is_encrypted(data: bytes) -> bool:
    """Whether `data` begins as an age file does."""
    return data.startswith(_AGE_PREFIX)


def encrypt(data: bytes, passphrase: str) -> bytes:
    """Return `data` as an age file. Takes about a second, and up to 1 GiB of memory for scrypt."""
    return bytes(pyrage.passphrase.encrypt(data, passphrase))


def decrypt(data: bytes, passphrase: str, name: str) -> bytes:
    """Return the content of an age file. `name` is what errors call the passphrase.

    Raises ArchiveError if the passphrase is wrong, or if the file was changed or cut off.
    """
    for _ in range(_DECRYPT_ATTEMPTS):
        try:
            return bytes(pyrage.passphrase.decrypt(data, passphrase))
        except pyrage.DecryptError as error:
            reason = str(error).partition("\n")[0]
        if reason == "Decryption failed":
            raise ArchiveError(f"the {name} does not match this backup")
        if not reason.startswith("Excessive work"):
            raise ArchiveError(f"the backup is damaged: it is cut off or was changed ({reason})")
    raise ArchiveError(
        "the backup is damaged, or was encrypted on a much faster machine: "
        "try `age --decrypt`, whose output is a backup without encryption"
    )


def read(path: str) -> bytes:
    """Return the bytes of the file at `path`. Raises ArchiveError."""
    try:
        with open(path, "rb") as file:
            return file.read()
    except OSError as error:
        raise ArchiveError(f"cannot read {path}: {error.strerror or error}") from None


def write(path: str, data: bytes, verify: Callable[[bytes], None] | None = None) -> None:
    """Write a file that only this user can read. It appears at `path` only when it is complete.

    Until then it is named `.NAME.RANDOM.tmp`. `verify` gets the bytes as they are read back from
    the disk; if it raises, no file is left. Raises ArchiveError.
    """
    folder, name = os.path.dirname(path) or ".", os.path.basename(path)
    temporary = ""
    try:
        handle, temporary = tempfile.mkstemp(".tmp", f".{name[:60]}.", folder)  # mode 0600
        with os.fdopen(handle, "wb") as file:
            file.write(data)
            file.flush()
            os.fsync(handle)
            if verify is not None:
                os.posix_fadvise(handle, 0, 0, os.POSIX_FADV_DONTNEED)  # not from the cache
                verify(read(temporary))
        os.replace(temporary, path)
        folder_handle = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
        try:
            os.fsync(folder_handle)
        finally:
            os.close(folder_handle)
    except BaseException as error:
        with contextlib.suppress(OSError):
            os.unlink(temporary)
        if isinstance(error, OSError):
            raise ArchiveError(f"cannot write {path}: {error.strerror or error}") from None
        raise
