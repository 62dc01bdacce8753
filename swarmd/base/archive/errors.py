"""Errors for backup files that cannot be read. Texts are for operators and hold no secrets.

ArchiveError       also: a wrong passphrase, a file that cannot be read or written
├── NotAnArchive   another kind of file
├── OlderFormat    encrypted as early builds of 0.1.0 did
├── NewerFormat    made by a later release
└── Damaged        changed or cut off after it was made
"""

from __future__ import annotations


class ArchiveError(Exception):
    """A backup file cannot be read or written."""

    def __init__(self, message: str) -> None:
        super().__init__(message)
        self.message = message


class NotAnArchive(ArchiveError):
    """The file is not a backup."""

    def __init__(self) -> None:
        super().__init__("this is not a backup made by swarmctl")


class OlderFormat(ArchiveError):
    """The file has the encryption that was used before age."""

    def __init__(self) -> None:
        super().__init__(
            "the backup is in an older format, which early builds of swarmd 0.1.0 wrote and this "
            "release cannot decrypt. Make a new backup; or restore this one with the build that "
            "made it, such as commit 3263665f, and then upgrade"
        )


class NewerFormat(ArchiveError):
    """The file was written by a later release."""

    def __init__(self, found: object, known: int) -> None:
        super().__init__(
            f"the backup has format {found}, made by a later release; "
            f"this one reads formats up to {known}"
        )


class Damaged(ArchiveError):
    """The file was changed or cut off after it was written."""

    def __init__(self, what: str) -> None:
        super().__init__(f"the backup is damaged: {what}")
