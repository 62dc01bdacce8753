"""Scheduled backups: their settings, when they are due or late, and which files are removed."""

from __future__ import annotations

from datetime import datetime
from pathlib import Path

import click
import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmd.base.archive import files
from swarmd.base.cron import parse_cron
from swarmd.daemon import options
from swarmd.daemon.backups import policy
from swarmd.daemon.backups.policy import Status
from swarmd.daemon.backups.writer import Job, write
from swarmd.daemon.config import BackupOptions

NIGHTLY = parse_cron("0 3 * * *")
SERIES = policy.series_name("c" * 25, "n" * 25)
SCHEDULE = ("--backup-schedule", "@daily")


def at(text: str) -> float:
    """Return the time of "DAY HH:MM" in March 2026."""
    return datetime.fromisoformat(f"2026-03-{text}Z").timestamp()


def settings(*words: str) -> BackupOptions | None:
    params = options.command.make_context("swarmd", ["--state-dir", "/state", *words]).params
    return options.resolve(params).backup


def test_defaults_and_values_of_a_file(tmp_path: Path) -> None:
    assert settings() is None
    assert settings(*SCHEDULE) == BackupOptions(parse_cron("@daily"), Path("/state/backups"), 7)
    file = tmp_path / "swarmd.toml"
    file.write_text(
        'backup-schedule = "0 3 * * *"\nbackup-timezone = "Asia/Tokyo"\nbackup-keep = 2\n'
        f'backup-dir = "/b"\nbackup-passphrase-file = "{file}"\n'
    )
    wanted = BackupOptions(parse_cron("0 3 * * *", "Asia/Tokyo"), Path("/b"), 2, file)
    assert settings("--config", str(file)) == wanted


@pytest.mark.parametrize(
    ("words", "text"),
    [
        (("--backup-schedule", "nightly"), r'--backup-schedule: .*such as "0 3 \* \* \*"'),
        (("--backup-schedule", "0 0 30 2 *"), r'--backup-schedule: .*such as "0 3 \* \* \*"'),
        ((*SCHEDULE, "--backup-timezone", "tokio"), '--backup-timezone: .*such as "Asia/Tokyo"'),
        ((*SCHEDULE, "--backup-keep", "0"), "at least 1, such as 7"),
        ((*SCHEDULE, "--backup-keep", "-1"), "at least 1, such as 7"),
        ((*SCHEDULE, "--backup-keep", "7d"), "at least 1, such as 7"),
        ((*SCHEDULE, "--backup-dir", "/state/x/../swarm/b"), "deleted when the node leaves"),
        ((*SCHEDULE, "--backup-passphrase-file", "/no/file"), "No such file.*openssl rand"),
        ((*SCHEDULE, "--backup-passphrase-file", "/dev/null"), "is empty.*openssl rand"),
        (("--backup-dir", "/b"), "--backup-dir needs a schedule, such as"),
        (("--backup-keep", "3"), "--backup-keep needs a schedule, such as"),
    ],
)
def test_bad_settings_show_a_right_one(words: tuple[str, ...], text: str) -> None:
    with pytest.raises(click.UsageError, match=text):
        settings(*words)


@pytest.mark.parametrize(
    ("succeeded", "attempted", "now", "due", "overdue"),
    [
        ("01 03:00", "01 03:00", "01 12:00", "02 03:00", False),
        ("01 03:00", "01 03:00", "02 03:14", "02 03:00", False),
        ("01 03:00", "01 03:00", "09 12:00", "02 03:00", True),  # the daemon was off
        ("01 03:00", "02 03:00", "02 03:01", "02 03:10", False),  # failed, and tried again
        ("01 03:00", "03 02:55", "03 02:56", "03 03:00", True),
        ("20 03:00", "20 03:00", "02 12:00", "02 12:00", False),  # the clock was set back
        ("", "", "01 00:10", "01 00:10", False),
        ("", "", "01 00:16", "01 00:16", True),
    ],
)
def test_due_and_overdue(succeeded: str, attempted: str, now: str, due: str, overdue: bool) -> None:
    status = Status(succeeded=at(succeeded), attempted=at(attempted)) if succeeded else Status()
    assert policy.due_time(NIGHTLY, status, at(now)) == at(due)
    assert policy.is_overdue(NIGHTLY, status, at("01 00:00"), at(now)) is overdue


def test_a_late_backup_is_named_with_its_reason() -> None:
    status = Status(succeeded=at("01 03:00"), attempted=at("01 03:00"))
    assert policy.warning(status, overdue=False, locked=True) == ""
    assert policy.warning(status, overdue=True, locked=True) == (
        "a scheduled backup is overdue, and the last good one is from 2026-03-01T03:00:00Z: "
        "this manager is locked"
    )


@given(st.sets(st.integers(0, 4 * 10**9), min_size=1), st.integers(1, 5), st.data())
def test_only_the_oldest_own_files_go(times: set[int], keep: int, data: st.DataObject) -> None:
    own = [policy.file_name(SERIES, time) for time in sorted(times)]
    written = data.draw(st.sampled_from(own))  # any, because the clock may have been wrong
    other_swarm, other_node = policy.series_name("x", "n" * 25), policy.series_name("c" * 25, "x")
    foreign = [policy.file_name(other_swarm, 0), policy.file_name(other_node, 0), "swarm.bak"]
    foreign += [f"{own[0]}.keep", f"copy-{own[0]}", f"{own[0]}\n", f".{foreign[0]}.abc.tmp"]
    leftover = f".{own[0]}.k3_x9a1b.tmp"
    removed = policy.surplus([*own, *foreign, leftover], SERIES, written, keep)
    left = [name for name in own if name not in removed]
    assert set(removed) <= {*own, leftover} and leftover in removed
    assert written in left and len(left) == min(keep, len(own))
    assert all(gone < name for gone in set(own) - set(left) for name in left if name != written)


def test_a_backup_that_cannot_be_restored_displaces_none(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # scrypt takes seconds; tests/interop/test_backup_schedule.py uses it.
    monkeypatch.setattr(files, "encrypt", lambda data, passphrase: data)
    monkeypatch.setattr(files, "decrypt", lambda data, passphrase, name: data)
    good = tmp_path / policy.file_name(SERIES, 1)
    good.write_text("the last good one")
    result = write(Job(b"noise", "phrase", str(tmp_path), SERIES, policy.file_name(SERIES, 2), 1))
    assert (result.size, result.error) == (0, "this is not a backup made by swarmctl")
    assert list(tmp_path.iterdir()) == [good]
