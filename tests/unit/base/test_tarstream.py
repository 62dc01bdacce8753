"""The end of a tar stream is found, and a stream without one is refused."""

from __future__ import annotations

import random
import subprocess
from contextlib import suppress
from pathlib import Path
from tarfile import DIRTYPE, REGTYPE, SYMTYPE, TarInfo

import pytest

from swarmd.base.tarstream import TarError, TarParser
from tests.harness.archives import archive_of

LONG = "ä" * 120


def parse(data: bytes, step: int = 1 << 20) -> None:
    parser = TarParser()
    for start in range(0, len(data), step):
        parser.feed(data[start : start + step])
    parser.finish()


@pytest.mark.parametrize("format", ["gnu", "posix"])
def test_only_a_whole_archive_is_complete(format: str, tmp_path: Path) -> None:
    (tmp_path / LONG).write_bytes(bytes(3000))
    (tmp_path / "same").hardlink_to(tmp_path / LONG)
    with (tmp_path / "sparse").open("wb") as file:
        for number in range(30):  # The map does not fit into one block.
            file.seek(number << 16)
            file.write(b"x")
    whole = subprocess.check_output(["tar", "-cSb1", f"--format={format}", "-C", tmp_path, "."])
    for step in (1, 511, 512, 5000):
        parse(whole + bytes(700), step)
    for length in range(0, len(whole), 256):
        with pytest.raises(TarError, match="incomplete"):
            parse(whole[:length])
    with pytest.raises(TarError, match="after its end"):
        parse(whole + whole)


def test_damaged_archive_raises_nothing_else() -> None:
    whole = archive_of((".", DIRTYPE, ""), (LONG, REGTYPE, "x" * 700), ("link", SYMTYPE, LONG))
    choices = random.Random(1)
    for _ in range(500):
        data = bytearray(whole)
        data[choices.randrange(6000)] = choices.choice(b"\0\xff 0129-=\n./")
        with suppress(TarError):
            parse(bytes(data))


def test_output_of_a_tar_that_has_found_nothing_is_refused() -> None:
    with pytest.raises(TarError, match="only zeros"):
        parse(bytes(10240))


@pytest.mark.parametrize(
    ("dropped", "kept"),
    [
        ("SCHILY.xattr.system.posix_acl_access", "SCHILY.acl.access"),
        ("LIBARCHIVE.xattr.user.id", "SCHILY.xattr.user.id"),
    ],
)
def test_attribute_that_tar_would_drop_is_refused(dropped: str, kept: str) -> None:
    member = TarInfo("file")
    member.pax_headers = {dropped: "x", kept: "x"}
    parse(member.tobuf() + bytes(1024))
    member.pax_headers = {dropped: "x"}
    with pytest.raises(TarError, match="would be lost"):
        parse(member.tobuf() + bytes(1024))
