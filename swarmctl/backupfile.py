"""A backup on disk: a bundle, encrypted by a passphrase in the age format or not at all.

The format is that of https://age-encryption.org/v1, so `age --decrypt` opens a backup too.
"""

from __future__ import annotations

import contextlib
import os
import tempfile

import pyrage

from swarmctl.errors import CliError
from swarmd.base import archive

_AGE_PREFIX = b"age-encryption.org/"
# age refuses a file that would take this machine too long. It estimates that from a sample of a few
# milliseconds, which one pause on a busy machine spoils.
_DECRYPT_ATTEMPTS = 5


def is_encrypted(data: bytes) -> bool:
    """Whether `data` begins as an age file does."""
    return data.startswith(_AGE_PREFIX)


def encrypt(data: bytes, passphrase: str) -> bytes:
    """Return `data` as an age file. Takes about a second, and up to 1 GiB of memory for scrypt."""
    return bytes(pyrage.passphrase.encrypt(data, passphrase))


def decrypt(data: bytes, passphrase: str, name: str) -> bytes:
    """Return the content of an age file. `name` is what errors call the passphrase.

    Raises CliError if the passphrase is wrong, or if the file was changed or cut off.
    """
    for _ in range(_DECRYPT_ATTEMPTS):
        try:
            return bytes(pyrage.passphrase.decrypt(data, passphrase))
        except pyrage.DecryptError as error:
            reason = str(error).partition("\n")[0]
        if reason == "Decryption failed":
            raise CliError(f"the {name} does not fit this backup")
        if not reason.startswith("Excessive work"):
            raise CliError(f"the backup is damaged: it is cut off or was changed ({reason})")
    raise CliError(
        "the backup is damaged, or was encrypted on a much faster machine: "
        "try `age --decrypt`, whose output is a backup without encryption"
    )


def unpack(data: bytes) -> archive.Bundle:
    """Return the content of a backup without encryption. Raises CliError unless it is whole."""
    try:
        return archive.unpack(data)
    except archive.ArchiveError as error:
        raise CliError(error.message) from None


def read(path: str) -> bytes:
    """Return the bytes of the file at `path`. Raises CliError."""
    try:
        with open(path, "rb") as file:
            return file.read()
    except OSError as error:
        raise CliError(f"cannot read {path}: {error.strerror or error}") from None


def write(path: str, data: bytes) -> None:
    """Write a file that only this user can read. It appears at `path` only when it is complete.

    Raises CliError.
    """
    folder = os.path.dirname(path) or "."
    temporary = ""
    try:
        handle, temporary = tempfile.mkstemp(prefix=".swarmctl-", dir=folder)  # mode 0600
        with os.fdopen(handle, "wb") as file:
            file.write(data)
            file.flush()
            os.fsync(handle)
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
            raise CliError(f"cannot write {path}: {error.strerror or error}") from None
        raise
