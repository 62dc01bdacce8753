"""The content format of backups: files with a manifest, packed into a tar file.

Imports nothing of the daemon, because the command line reads backups without one
(docs/decisions/0009).
"""

from swarmd.base.archive.bundle import FORMAT, Bundle, pack, unpack
from swarmd.base.archive.errors import ArchiveError, Damaged, NewerFormat, NotAnArchive

__all__ = [
    "FORMAT",
    "ArchiveError",
    "Bundle",
    "Damaged",
    "NewerFormat",
    "NotAnArchive",
    "pack",
    "unpack",
]
