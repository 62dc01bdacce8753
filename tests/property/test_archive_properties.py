"""The backup format: reading returns what was written, and detects every changed or lost byte."""

from __future__ import annotations

import hashlib
import io
import json
import tarfile
import tracemalloc

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmd.base import archive
from swarmd.base.archive import (
    ArchiveError,
    Damaged,
    NewerFormat,
)

FILES = {"raft/snapshot": b"s" * 700, "certificates/swarm-node.crt": b"", "x": b"y"}
PLAIN = archive.pack({"ClusterID": "c1"}, FILES)
names = st.text("abcdefghij/.-", min_size=1, max_size=60).filter(
    lambda name: not name.endswith("/") and "manifest" not in name
)


@given(st.dictionaries(names, st.binary(max_size=3000), max_size=5))
def test_files_come_out_as_they_went_in(files: dict[str, bytes]) -> None:
    bundle = archive.unpack(archive.pack({"Created": "now"}, files))
    assert bundle.files == files
    assert bundle.manifest["Created"] == "now"
    assert {n: f["Bytes"] for n, f in bundle.manifest["Files"].items()} == {
        name: len(data) for name, data in files.items()
    }


@given(st.data())
def test_a_flipped_bit_of_a_bundle_is_seen(data: st.DataObject) -> None:
    at = data.draw(st.integers(0, len(PLAIN) * 8 - 1))
    broken = bytearray(PLAIN)
    broken[at // 8] ^= 1 << at % 8
    with pytest.raises(ArchiveError):
        archive.unpack(bytes(broken))


@given(st.integers(0, len(PLAIN) - 1))
def test_a_file_cut_off_anywhere_is_seen(size: int) -> None:
    with pytest.raises(ArchiveError):
        archive.unpack(PLAIN[:size])


@given(st.binary(max_size=600))
def test_junk_is_refused(junk: bytes) -> None:
    with pytest.raises(ArchiveError):
        archive.unpack(junk)


def test_a_bundle_of_a_later_release_is_named_so() -> None:
    text = json.dumps({"Format": 7, "Files": {}}).encode()
    total = f"{hashlib.sha256(text).hexdigest()}  manifest.json\n".encode()
    out = io.BytesIO()
    with tarfile.open(fileobj=out, mode="w:") as tar:
        for name, data in (("manifest.json", text), ("manifest.json.sha256", total)):
            info = tarfile.TarInfo(name)
            info.size = len(data)
            tar.addfile(info, io.BytesIO(data))
    with pytest.raises(NewerFormat, match="format 7"):
        archive.unpack(out.getvalue())


def test_any_tar_program_reads_a_bundle() -> None:
    with tarfile.open(fileobj=io.BytesIO(PLAIN)) as tar:
        assert tar.getnames() == ["manifest.json", "manifest.json.sha256", *FILES]
        assert all(member.mode == 0o600 for member in tar)


def test_a_small_bundle_cannot_claim_large_files() -> None:
    """A header for sparse files can claim zeros that are not in the file."""
    out = io.BytesIO()
    with tarfile.open(fileobj=out, mode="w:", format=tarfile.PAX_FORMAT) as tar:
        info = tarfile.TarInfo("manifest.json")
        size = 64 << 20
        info.pax_headers = {
            "GNU.sparse.major": "0",
            "GNU.sparse.minor": "1",
            "GNU.sparse.map": f"{size},0",
            "GNU.sparse.size": str(size),
        }
        tar.addfile(info)
    assert len(out.getvalue()) < 20_000
    tracemalloc.start()
    try:
        with pytest.raises(ArchiveError):
            archive.unpack(out.getvalue())
        assert tracemalloc.get_traced_memory()[1] < 1 << 20
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize("size", [-512, 1 << 40])
def test_a_size_outside_the_file_is_damage(size: int) -> None:
    info = tarfile.TarInfo("manifest.json")
    info.size = size
    with pytest.raises(Damaged, match="cut off or was changed"):
        archive.unpack(info.tobuf(tarfile.GNU_FORMAT) + bytes(1024))
