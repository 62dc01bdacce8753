"""`swarmd --cleanup` leaves a running daemon alone. tests/nightly has the cleanup itself."""

from __future__ import annotations

import socket
from pathlib import Path

import pytest

from swarmd.base.errors import SwarmError
from swarmd.daemon import cleanup
from swarmd.daemon.config import DaemonConfig
from tests.unit.daemon.test_options import resolved


def test_a_daemon_with_another_state_directory_prevents_the_cleanup(
    place: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(cleanup, "is_root", lambda: True)
    directories = (f"--state-dir={place}/unused", f"--run-dir={place}")
    config = resolved([*directories, "--engine=none", "--network-service=none"])
    assert isinstance(config, DaemonConfig)
    with socket.socket(socket.AF_UNIX) as daemon:
        daemon.bind(str(place / "swarmd.sock"))
        daemon.listen()
        with pytest.raises(SwarmError, match="stop it first"):
            cleanup.clean_up(config)
    cleanup.clean_up(config)  # the socket that a killed daemon leaves does not count
