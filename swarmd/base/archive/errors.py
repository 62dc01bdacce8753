"""Errors for backup files that cannot be read. Texts are for operators and hold no secrets.

ArchiveError       also: a wrong passphrase, a file that cannot be read or written
├── NotAnArchive   another kind of file
├── NewerFormat    made by a later version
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


class NewerFormat(ArchiveError):
    """The file was written by a later version."""

    def __init__(self, found: object, known: int) -> None:
        super().__init__(
            f"the backup has format {found}, made by a later version; "
            f"this one reads formats up to {known}"
        )


class Damaged(ArchiveError):
    """The file was changed or cut off after it was written."""

    def __init__(self, what: str) -> None:
        super().__init__(f"the backup is damaged: {what}")
