"""Small tar archives for tests, among them those that try to write outside of their directory."""

from __future__ import annotations

import io
import tarfile
from tarfile import BLKTYPE, CHRTYPE, DIRTYPE, LNKTYPE, REGTYPE, SYMTYPE

Member = tuple[str, bytes, str]  # the name, the type, and a file's text or a link's target


def archive_of(*members: Member, format: int = tarfile.PAX_FORMAT) -> bytes:
    """Return an archive of `members`, all owned by 7:8."""
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w", format=format) as tar:
        for name, kind, text in members:
            info, data = tarfile.TarInfo(name), text.encode() if kind == REGTYPE else b""
            info.type, info.size, info.uid, info.gid = kind, len(data), 7, 8
            info.devmajor = info.devminor = int(kind in (BLKTYPE, CHRTYPE))  # 0:0 is no device
            info.linkname = "" if kind == REGTYPE else text
            tar.addfile(info, io.BytesIO(data))
    return buffer.getvalue()


def hostile_archives(outside: str) -> dict[str, bytes]:
    """Return archives, by a description, that aim at `victim` in the directory `outside`."""
    up, link = "../" * 12 + outside.lstrip("/"), ("link", SYMTYPE, outside)
    cases: dict[str, list[Member]] = {
        "dots": [(f"{up}/victim", REGTYPE, "evil")],
        "dots in a long name": [(f"{'a' * 200}/../{up}/victim", REGTYPE, "evil")],
        "absolute path": [(f"{outside}/victim", REGTYPE, "evil")],
        "through a link": [link, ("./link//victim", REGTYPE, "evil")],
        "onto a link": [("link", SYMTYPE, f"{outside}/victim"), ("link", REGTYPE, "evil")],
        "directory onto a link": [link, ("link/", DIRTYPE, "")],
        "through a linked link": [link, ("b", LNKTYPE, "link"), ("b/victim", REGTYPE, "evil")],
        "hard link outside": [("b", LNKTYPE, f"{up}/victim")],
        "hard link through a link": [link, ("b", LNKTYPE, "link/victim")],
        "root as a link": [(".", SYMTYPE, outside), ("victim", REGTYPE, "evil")],
        "block device": [("sda", BLKTYPE, "")],
        "character device": [("mem", CHRTYPE, "")],
    }
    return {name: archive_of(*members) for name, members in cases.items()}
