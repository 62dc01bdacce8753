"""A real daemon writes backups by itself, reports their failure, and one of them is restored."""

from __future__ import annotations

import signal
import stat
import sys
import urllib.request
from pathlib import Path

import pytest

from tests.harness.lab.daemons import Daemon, free_port, own_loopback_ip
from tests.harness.lab.lan import wait_until

pytestmark = pytest.mark.timeout(300)


def test_backups_are_made_reported_and_restored(place: Path) -> None:
    ip = own_loopback_ip()
    address = f"{ip}:{free_port(ip)}"
    config, phrase, folder = place / "swarmd.toml", place / "phrase", place / "backups"
    phrase.write_text("correct horse\n")
    without_key = f'metrics-addr = "{address}"\nbackup-schedule = "@yearly"\nbackup-keep = 2\n'
    without_key += f'backup-dir = "{folder}"\n'
    config.write_text(without_key)

    def metric(name: str) -> float:
        with urllib.request.urlopen(f"http://{address}/metrics", timeout=30) as page:
            return float(page.read().decode().partition(f"\nswarmd_backup_{name} ")[2].split()[0])

    def warnings() -> str:
        return " ".join(daemon.get("/info")["Warnings"] or ())

    def ctl(*words: str) -> str:
        command = [sys.executable, "-m", "swarmctl", "-H", f"unix://{daemon.socket}", *words]
        return daemon.run(command).stdout

    with Daemon(place / "m", args=["--config", str(config)]) as daemon:
        assert "Backups" not in daemon.swarm() and metric("scheduled") == 0
        daemon.init()
        daemon.post("/secrets/create", {"Name": "word", "Data": "aHVzaA=="})
        wait_until("the failure shows", lambda: "set backup-passphrase-file" in warnings())
        assert (metric("scheduled"), metric("failed")) == (1, 1)
        assert not folder.exists()

        swarm = daemon.swarm()
        series = f"swarm-{swarm['Cluster']['ID'][:12]}-{swarm['NodeID'][:12]}"
        oldest, older = f"{series}-20200101T030000Z.age", f"{series}-20200102T030000Z.age"
        foreign = {"notes.txt", f"swarm-another-{swarm['NodeID'][:12]}-20100101T030000Z.age"}
        folder.mkdir()
        for name in (oldest, older, *foreign):
            (folder / name).touch()
        config.write_text(f'{without_key}backup-passphrase-file = "{phrase}"\n')
        daemon.process.send_signal(signal.SIGHUP)
        file = Path(wait_until("a backup", lambda: daemon.swarm()["Backups"]["LastFile"], 120))
        assert {path.name for path in folder.iterdir()} == {older, file.name, *foreign}
        assert stat.S_IMODE(file.stat().st_mode) == 0o600
        assert file.read_bytes().startswith(b"age-encryption.org/v1\n-> scrypt ")
        assert "backup" not in warnings()
        assert (metric("failed"), metric("size_bytes")) == (0, file.stat().st_size)
        entries = daemon.get("/swarmd/audit")["Entries"]
        made = [entry for entry in entries if entry["Action"] == "backup-create"]
        assert [entry["Result"] for entry in made] == ["failed", "ok"]
        assert str(file) in made[1]["Detail"]

        daemon.restart()
        assert daemon.swarm()["Backups"]["Next"].endswith("-01-01T00:00:00Z")
        config.write_text(without_key)
        daemon.restart()  # like a reload, it tries changed settings at once
        wait_until("it fails again", lambda: "the last good one is from 20" in warnings())
        succeeded = metric("last_success_timestamp_seconds")
        daemon.restart()
        assert "failed, and the last good one is from 20" in warnings()
        assert (metric("failed"), metric("last_success_timestamp_seconds")) == (1, succeeded)
        assert "correct horse" not in daemon.log

        daemon.post("/swarm/leave?force=1")
        assert "backup" not in warnings()
        here = ("--listen-addr", daemon.addr, "--advertise-addr", daemon.addr)
        ctl("backup", "restore", *here, "--passphrase-file", str(phrase), str(file))
        assert daemon.get("/secrets/word")["Spec"]["Name"] == "word"
        assert f"Z {file}\n   Next: " in ctl("info")
