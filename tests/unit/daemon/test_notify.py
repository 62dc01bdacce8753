"""A stop of the daemon is told apart from a shutdown of its host."""

from __future__ import annotations

from pathlib import Path

import pytest

from swarmd.daemon.notify import is_host_stopping


@pytest.mark.parametrize(
    ("script", "stopping"),
    [("echo stopping; exit 1", True), ("echo degraded; exit 1", False), ("", False)],
)
async def test_only_systemds_word_means_that_the_host_stops(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, script: str, stopping: bool
) -> None:
    if script:
        (tmp_path / "systemctl").write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / "systemctl").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setenv("NOTIFY_SOCKET", "@none")
    assert await is_host_stopping() is stopping
