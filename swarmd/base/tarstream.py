"""Reads and checks a tar stream piece by piece, in bounded memory and without any I/O.

`tarfile` decodes and encodes the headers. Its own reader cannot be used: it blocks, keeps all
members, reads extended headers of any size, and treats a truncated stream as complete.
"""

from __future__ import annotations

import hashlib
import tarfile
import zlib
from collections.abc import Iterator
from tarfile import BLOCKSIZE, TarInfo

END = bytes(2 * BLOCKSIZE)
EXTENDED_HEADER_BYTES_MAX = 1 << 20
PATH_LENGTH_MAX = 4096
# The maximum number of directories and symbolic links to remember. Each takes about 70 bytes.
REMEMBERED_MAX = 4_000_000

_TEXT = ("utf-8", "surrogateescape")
_LONG_NAMES = {tarfile.GNUTYPE_LONGNAME: "path", tarfile.GNUTYPE_LONGLINK: "linkpath"}
_EXTENDED = (tarfile.XHDTYPE, tarfile.XGLTYPE, *_LONG_NAMES)
_FILES = (tarfile.REGTYPE, tarfile.AREGTYPE, tarfile.CONTTYPE)
_OTHERS = (tarfile.DIRTYPE, tarfile.SYMTYPE, tarfile.LNKTYPE, tarfile.FIFOTYPE)
_CAPABILITIES = "SCHILY.xattr.security.capability"  # the only attribute that engines archive


class TarError(ValueError):
    """An archive is damaged, incomplete or unsafe."""


class TarParser:
    """Splits a tar stream into members and their data."""

    def __init__(self) -> None:
        self.is_complete = False
        """True once the blocks that end an archive were read."""
        self.data_left = 0
        """How many bytes of the current file are still to come."""
        self._padding = 0
        self._buffer, self._wanted = bytearray(), BLOCKSIZE
        self._extended: TarInfo | None = None  # the header whose body is being read
        self._records: dict[str, str] = {}  # for the next member
        self._has_zero_block = False

    def feed(self, piece: bytes) -> Iterator[TarInfo | memoryview]:
        """Yield the members that begin in `piece`, and their data. Raises `TarError`."""
        rest = memoryview(piece)
        while rest and not self.is_complete:
            if self.data_left:
                data, rest = rest[: self.data_left], rest[self.data_left :]
                self.data_left -= len(data)
                yield data
            elif self._padding:
                count = min(self._padding, len(rest))
                self._padding, rest = self._padding - count, rest[count:]
            else:
                count = self._wanted - len(self._buffer)
                self._buffer += rest[:count]
                rest = rest[count:]
                if len(self._buffer) == self._wanted and (member := self._take_buffer()):
                    yield member
        if bytes(rest).strip(b"\0"):
            raise TarError("the archive has data after its end")

    def finish(self) -> None:
        """Raise `TarError` unless the whole archive was read."""
        if not self.is_complete:
            raise TarError("the archive is incomplete: it lacks the blocks that end it")

    def _take_buffer(self) -> TarInfo | None:
        data, self._buffer, self._wanted = bytes(self._buffer), bytearray(), BLOCKSIZE
        try:
            if self._extended is not None:
                self._read_extended(self._extended.type, data)
                self._extended = None
            elif data == END[:BLOCKSIZE]:
                self.is_complete, self._has_zero_block = self._has_zero_block, True
            else:
                return self._read_header(data)
        except (tarfile.HeaderError, ValueError, OverflowError) as error:
            raise TarError(
                f"the data is damaged, or is not an uncompressed tar archive ({error!s:.100})"
            ) from None
        return None

    def _read_header(self, block: bytes) -> TarInfo | None:
        member = TarInfo.frombuf(block, *_TEXT)
        if self._has_zero_block:
            raise ValueError("a header follows an empty block")
        if member.type in _EXTENDED:
            if not 0 < member.size <= EXTENDED_HEADER_BYTES_MAX:
                raise ValueError(f"an extended header has {member.size} bytes")
            self._extended, self._wanted = member, member.size
            return None
        records, self._records = self._records, {}
        member.name = records.get("path", member.name)
        member.linkname = records.get("linkpath", member.linkname)
        member.uid = int(records.get("uid", member.uid))
        member.gid = int(records.get("gid", member.gid))
        member.mtime = int(float(records.get("mtime", member.mtime)))
        member.size = int(records.get("size", member.size)) if member.type in _FILES else 0
        if member.size < 0 or not (0 <= member.uid < 1 << 32 and 0 <= member.gid < 1 << 32):
            raise ValueError("a size or an owner is out of range")
        if "sparse" in records:
            member.type = tarfile.GNUTYPE_SPARSE
        member.pax_headers = {key: records[key] for key in records if key == _CAPABILITIES}
        self.data_left, self._padding = member.size, -member.size % BLOCKSIZE
        return member

    def _read_extended(self, kind: bytes, body: bytes) -> None:
        self._padding = -len(body) % BLOCKSIZE
        if kind in _LONG_NAMES:
            self._records[_LONG_NAMES[kind]] = body.rstrip(b"\0").decode(*_TEXT)
        start = 0
        while kind == tarfile.XHDTYPE and start < len(body):  # records are "LENGTH KEY=VALUE\n"
            space = body.index(b" ", start)
            end = start + int(body[start:space])
            if not space < end <= len(body):
                raise ValueError("an extended header has a wrong length")
            key, _, value = body[space + 1 : end - 1].decode(*_TEXT).partition("=")
            if key in ("path", "linkpath", "uid", "gid", "mtime", "size", _CAPABILITIES):
                self._records[key] = value
            elif key.startswith("GNU.sparse."):
                self._records["sparse"] = ""
            start = end


class TarRewriter:
    """Passes on an archive of one directory, with new headers that cannot lead outside of it.

    `source` is the directory's name in the input, and `target` in the output; "." stands for the
    archive's root. A symbolic link may point anywhere, but no later member may be written through
    it. Devices are refused. Owners become numeric, and times whole seconds.

    `checksum` is equal for two archives of the same files in any order. `written` is the rewriter
    of an archive from which this one's directory was made: directories that only the extraction
    has added do not count.
    """

    def __init__(self, source: str, target: str, written: TarRewriter | None = None) -> None:
        self.checksum = 0
        self.root: TarInfo | None = None
        """The member for the directory itself, if the archive has one."""
        self._source = [] if source == "." else [source]
        self._target = target
        self._written = written
        self._parser = TarParser()
        self._file: TarInfo | None = None
        self._crc = 0
        self._links: set[int] = set()  # hashes of paths, to save memory
        self._directories: set[int] = set()

    def feed(self, piece: bytes) -> bytes:
        """Return the output for the next piece of the input. Raises `TarError`."""
        output: list[bytes | memoryview] = []
        for item in self._parser.feed(piece):
            if isinstance(item, TarInfo):
                output.append(self._header(item))
            else:
                self._crc = zlib.crc32(item, self._crc)
                output.append(item)
            if (file := self._file) is not None and not self._parser.data_left:
                output.append(bytes(-file.size % BLOCKSIZE))
                # The name is left out, because any one of several hard links may carry the data.
                self._count(file.mode, file.uid, file.gid, file.mtime, file.size, self._crc)
                self._file, self._crc = None, 0
        return b"".join(output)

    def finish(self) -> bytes:
        """Return the end of the output. Raises `TarError` if the input was incomplete."""
        self._parser.finish()
        return END

    def _header(self, member: TarInfo) -> bytes:
        if member.type not in (*_FILES, *_OTHERS):
            kind = "a device" if member.ischr() or member.isblk() else "sparse, or of unknown type"
            raise TarError(f"{member.name[:200]!r} cannot be copied: it is {kind}")
        path = self._path(member.name)
        if hash(path) in self._links or not (path or member.isdir()):
            raise _outside(member.name)
        member.name, member.uname, member.gname = f"{self._target}/{path}", "", ""
        member.mode, member.mtime = member.mode & 0o7777, min(max(member.mtime, 0), 1 << 33)
        owner = member.uid, member.gid
        if not path:
            self.root = member
        if member.isdir():
            is_new = hash(path) not in self._directories
            if self._written is None:
                self._directories.add(hash(path))
            if is_new and hash(path) in (self._written or self)._directories:
                self._count(path, member.mode, *owner)
        else:
            self._count(path)
        if member.type in _FILES:
            member.type, self._file = tarfile.REGTYPE, member
        elif member.issym():
            self._links.add(hash(path))
            self._count(member.linkname, *owner)
        elif member.islnk():
            original = self._path(member.linkname)
            member.linkname = f"{self._target}/{original}"
            if hash(original) in self._links:
                self._links.add(hash(path))
        if len(self._links) + len(self._directories) > REMEMBERED_MAX:
            raise TarError(f"the archive has over {REMEMBERED_MAX} directories and links")
        return member.tobuf(tarfile.PAX_FORMAT, *_TEXT)

    def _path(self, name: str) -> str:
        """Return a member's path below the directory; "" for the directory itself."""
        parts = [part for part in name.split("/") if part not in ("", ".")]
        is_valid = len(name) <= PATH_LENGTH_MAX and "\0" not in name and ".." not in parts
        if not is_valid or name.startswith("/") or parts[: len(self._source)] != self._source:
            raise _outside(name)
        path = ""
        for part in parts[len(self._source) :]:
            if hash(path) in self._links:
                raise _outside(name)
            path = f"{path}/{part}" if path else part
        return path

    def _count(self, *facts: object) -> None:
        digest = hashlib.blake2b(repr(facts).encode(), digest_size=16).digest()
        self.checksum += int.from_bytes(digest)


def _outside(name: str) -> TarError:
    return TarError(f"the path {name[:200]!r} in the archive may lead outside of the volume")
