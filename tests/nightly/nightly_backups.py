"""Scheduled backups over several of their times, with autolock and a killed writer."""

from __future__ import annotations

import os
import signal
import sys
from pathlib import Path

import pytest

from tests.harness.lab.daemons import Daemon
from tests.harness.lab.lan import wait_until

pytestmark = pytest.mark.timeout(400)


def test_the_newest_are_kept_and_the_unlock_key_opens_them(place: Path) -> None:
    args = ("--backup-schedule", "*/5 * * * * *", "--backup-keep", "2")
    written: set[str] = set()

    def has_written(count: int) -> bool:
        written.add(daemon.swarm()["Backups"]["LastFile"])
        return len(written - {""}) >= count

    def warnings() -> str:
        return " ".join(daemon.get("/info")["Warnings"] or ())

    def writer() -> list[str]:
        return Path(f"/proc/{daemon.pid}/task/{daemon.pid}/children").read_text().split()

    with Daemon(place / "m", args=args) as daemon:
        daemon.init(EncryptionConfig={"AutoLockManagers": True})
        key = daemon.get("/swarm/unlockkey")["UnlockKey"]
        wait_until("three backups", lambda: has_written(3), 200)
        os.kill(int(wait_until("the next one is being written", writer)[0]), signal.SIGKILL)
        wait_until("its end shows", lambda: "ended with status -9" in warnings())

        daemon.restart()
        assert daemon.state() == "locked" and "ended with status -9" in warnings()
        kept = sorted((daemon.state_dir / "backups").glob("swarm-*"))
        assert [str(path) for path in kept] == sorted(written)[-2:]
        verify = ("backup", "verify", "--unlock-key-file", "-", str(kept[0]))
        assert (
            "is intact" in daemon.run([sys.executable, "-m", "swarmctl", *verify], stdin=key).stdout
        )
        daemon.post("/swarm/unlock", {"UnlockKey": key})
        wait_until("backups go on", lambda: has_written(4), 100)
        assert "backup" not in warnings()
