"""Finds the end of a tar stream, in bounded memory and without any I/O.

GNU tar and `tarfile` both accept an archive that is cut between two files, and ignore whatever
follows its end. This module is no defence against hostile archives.
"""

from __future__ import annotations

import tarfile
from tarfile import BLOCKSIZE, TarInfo

END = bytes(2 * BLOCKSIZE)
# A failed export ends with this and the reason, in the place of `END`.
FAILURE = b"\0the export has failed: "
EXTENDED_HEADER_BYTES_MAX = 4 << 20
# Where the header of an old GNU sparse file, and each block of its map, say that a block follows.
_HEADER_CONTINUES, _MAP_CONTINUES = 482, 504
# Records that GNU tar drops silently, each with the one from which it restores the same facts.
_COUNTERPARTS = {
    b"SCHILY.xattr.system.posix_acl_": b"SCHILY.acl.",
    b"LIBARCHIVE.xattr.": b"SCHILY.xattr.",
}


class TarError(ValueError):
    """An archive is damaged, incomplete or empty, or would lose attributes."""


class TarParser:
    """Follows a tar stream from header to header."""

    def __init__(self) -> None:
        self.is_complete = False
        """True once the blocks that end an archive were read."""
        self.data_left = 0
        """How many bytes of the current file, with its padding, are still to come."""
        self._buffer, self._wanted, self._read = bytearray(), BLOCKSIZE, self._read_header
        self._has_members = False
        self._size: int | None = None  # of the next data, if an earlier block has stated it

    def feed(self, piece: bytes) -> None:
        """Take the next piece of the stream. Raises `TarError`."""
        rest = memoryview(piece)
        while rest and not self.is_complete:
            count = min(len(rest), self.data_left or self._wanted - len(self._buffer))
            if self.data_left:
                self.data_left -= count
            else:
                self._buffer += rest[:count]
            rest = rest[count:]
            if len(self._buffer) == self._wanted:
                self._take_buffer()
        if bytes(rest).strip(b"\0"):
            raise TarError("the archive has data after its end")

    def finish(self) -> None:
        """Raise `TarError` unless the whole archive was read."""
        if not self.is_complete:
            raise TarError("the archive is incomplete: it lacks the blocks that end it")
        if not self._has_members:  # The archive of an empty directory has that directory.
            raise TarError("the archive has only zeros: check the command that has made it")

    def _take_buffer(self) -> None:
        block, read = bytes(self._buffer), self._read
        self._buffer, self._wanted, self._read = bytearray(), BLOCKSIZE, self._read_header
        try:
            read(block)
        except TarError:
            raise
        except (tarfile.HeaderError, ValueError) as error:
            raise TarError(
                f"the data is damaged, or is not an uncompressed tar archive ({error!s:.100})"
            ) from None

    def _read_header(self, block: bytes) -> None:
        if block == END[:BLOCKSIZE]:
            self._read = self._read_end
            return
        member = TarInfo.frombuf(block, "utf-8", "surrogateescape")
        self._has_members = True
        if member.type == tarfile.XHDTYPE:
            if not 0 < member.size <= EXTENDED_HEADER_BYTES_MAX:
                raise ValueError(f"an extended header has {member.size} bytes")
            self._wanted, self._read = member.size, self._read_extended
        elif member.type == tarfile.GNUTYPE_SPARSE and block[_HEADER_CONTINUES]:
            self._size, self._read = member.size, self._read_map
        else:
            self._skip_data(0 if member.isdir() or member.islnk() else member.size)

    def _read_extended(self, block: bytes) -> None:
        start, keys, self.data_left = 0, [], -len(block) % BLOCKSIZE
        while start < len(block):  # Records are "LENGTH KEY=VALUE\n".
            space = block.index(b" ", start)
            start += int(block[start:space])
            if not space < start <= len(block):
                raise ValueError("an extended header has a wrong length")
            key, _, value = block[space + 1 : start].partition(b"=")
            if key == b"size":
                self._size = int(value)
            keys.append(key)
        for dropped, kept in _COUNTERPARTS.items():
            if any(k.startswith(dropped) for k in keys) and not any(
                k.startswith(kept) for k in keys
            ):
                raise TarError(
                    "the archive has ACLs or attributes in a form that would be lost. Extract it "
                    "with the program that has made it, and pack it with `tar --acls --xattrs`"
                )

    def _read_map(self, block: bytes) -> None:
        if block[_MAP_CONTINUES]:
            self._read = self._read_map
        else:
            self._skip_data(0)

    def _read_end(self, block: bytes) -> None:
        if any(block):
            raise ValueError("a header follows an empty block")
        self.is_complete = True

    def _skip_data(self, default: int) -> None:
        size, self._size = default if self._size is None else self._size, None
        if size < 0:
            raise ValueError("a size is negative")
        self.data_left = size + -size % BLOCKSIZE
