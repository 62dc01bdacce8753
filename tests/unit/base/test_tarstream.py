"""Tar streams are passed on unchanged in meaning, or refused."""

from __future__ import annotations

import io
import random
import tarfile
from contextlib import suppress
from tarfile import DIRTYPE, LNKTYPE, REGTYPE, SYMTYPE

import pytest

from swarmd.base.tarstream import TarError, TarRewriter
from tests.harness.archives import archive_of, hostile_archives

LONG = "ä" * 120
MEMBERS = (
    (".", DIRTYPE, ""),
    (f"./{LONG}", REGTYPE, "x" * 700),
    ("./empty", REGTYPE, ""),
    ("./same", LNKTYPE, f"./{LONG}"),
    ("./link", SYMTYPE, "/etc/passwd"),
)
HOSTILE = hostile_archives("/etc")


def rewritten(data: bytes, rewriter: TarRewriter, step: int = 1 << 20) -> bytes:
    pieces = [rewriter.feed(data[start : start + step]) for start in range(0, len(data), step)]
    return b"".join(pieces) + rewriter.finish()


def checksum(data: bytes, written: TarRewriter | None = None) -> int:
    rewritten(data, rewriter := TarRewriter(".", ".", written))
    return rewriter.checksum


@pytest.mark.parametrize("format", [tarfile.GNU_FORMAT, tarfile.PAX_FORMAT])
@pytest.mark.parametrize("step", [1, 511, 512, 5000])
def test_members_get_the_new_directory(format: int, step: int) -> None:
    data = rewritten(archive_of(*MEMBERS, format=format), TarRewriter(".", "v"), step)
    with tarfile.open(fileobj=io.BytesIO(data)) as tar:
        assert [(m.name, m.type, m.linkname, m.uid, m.gid) for m in tar] == [
            ("v", DIRTYPE, "", 7, 8),
            (f"v/{LONG}", REGTYPE, "", 7, 8),
            ("v/empty", REGTYPE, "", 7, 8),
            ("v/same", LNKTYPE, f"v/{LONG}", 7, 8),
            ("v/link", SYMTYPE, "/etc/passwd", 7, 8),
        ]
        assert tar.extractfile(f"v/{LONG}").read() == b"x" * 700


@pytest.mark.parametrize("name", HOSTILE)
def test_hostile_archive_is_refused(name: str) -> None:
    with pytest.raises(TarError, match=r"outside of the volume|it is a device"):
        rewritten(HOSTILE[name], TarRewriter(".", "v"))


def test_archive_that_is_cut_anywhere_is_incomplete() -> None:
    whole = rewritten(archive_of(*MEMBERS), TarRewriter(".", "."))
    for length in range(0, len(whole), 128):
        with pytest.raises(TarError, match="incomplete"):
            rewritten(whole[:length], TarRewriter(".", "."))
    with pytest.raises(TarError, match="after its end"):
        rewritten(whole + whole, TarRewriter(".", "."))


def test_damaged_archive_raises_nothing_else() -> None:
    choices, whole = random.Random(1), archive_of(*MEMBERS)
    for _ in range(500):
        data = bytearray(whole)
        data[choices.randrange(6000)] = choices.choice(b"\0\xff 0129-=\n./")
        with suppress(TarError):
            rewritten(bytes(data), TarRewriter(".", "."))


def test_checksum_ignores_the_order_and_added_directories_but_nothing_else() -> None:
    file, link = ("d/a", REGTYPE, "text"), ("b", LNKTYPE, "d/a")
    rewritten(archive_of(file, link), written := TarRewriter(".", "."))
    swapped = [("b", REGTYPE, "text"), ("d", DIRTYPE, ""), ("d/a", LNKTYPE, "b")]
    assert checksum(archive_of(*swapped), written) == written.checksum
    for other in ([file], [("d/a", REGTYPE, "test"), link], [file, ("c", LNKTYPE, "d/a")]):
        assert checksum(archive_of(*other), written) != written.checksum
