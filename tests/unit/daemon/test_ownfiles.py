"""The daemon's pidfile and the id of its installation."""

from __future__ import annotations

import os
import stat
from pathlib import Path

import pytest

from swarmd.daemon.idfiles import daemon_id, pidfile


def test_a_pidfile_follows_no_symlinks_and_is_writable_by_its_owner_only(tmp_path: Path) -> None:
    victim, path = tmp_path / "shadow", tmp_path / "swarmd.pid"
    victim.write_text("precious")
    path.symlink_to(victim)
    before = os.umask(0)
    try:
        with pidfile(path):
            assert path.read_text() == f"{os.getpid()}\n"
            assert stat.S_IMODE(path.lstat().st_mode) == 0o644
    finally:
        os.umask(before)
    assert victim.read_text() == "precious"
    assert not path.exists()


def test_the_id_stays(tmp_path: Path) -> None:
    made = daemon_id(tmp_path)
    assert len(made) == 25
    assert daemon_id(tmp_path) == made


@pytest.mark.parametrize("content", [b"\xff\xfe\x00", b"", b"a b\x1b[2J"])
def test_a_damaged_id_is_replaced(
    tmp_path: Path, content: bytes, caplog: pytest.LogCaptureFixture
) -> None:
    (tmp_path / "daemon-id").write_bytes(content)
    made = daemon_id(tmp_path)
    assert len(made) == 25 and daemon_id(tmp_path) == made
    assert "is damaged" in caplog.text
