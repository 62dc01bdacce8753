"""`swarmctl user`: the files that it writes, and what it leaves behind after an error."""

from __future__ import annotations

import csv
import shlex
from pathlib import Path
from typing import Any

import pytest

from swarmctl.userfiles import new_key_and_csr
from tests.cli.conftest import Run
from tests.harness.fakes.fakedaemon import FakeDaemon, Reply

USER: dict[str, Any] = {
    "ID": "u1",
    "Version": {"Index": 7},
    "CreatedAt": "2026-11-21T16:26:30Z",
    "Name": "ci",
    "Role": "deployer",
    "Stacks": ["blog", "shop"],
    "Grants": ["secret:db"],
    "State": "valid",
    "ExpiresAt": "2999-01-01T00:00:00Z",
}
ISSUED = {
    **USER,
    "Certificate": "CERT",
    "CACertificate": "CA",
    "Hosts": ["tcp://10.0.0.1:2376"],
    "Warnings": [],
}
CREATE = ("user", "create", "ci", "--role", "deployer", "--stack", "shop", "--out")


def contents(folder: Path) -> dict[str, str]:
    return {path.name: path.read_text() for path in folder.iterdir()}


def test_create_writes_private_files_and_sends_no_key(
    run: Run, daemon: FakeDaemon, tmp_path: Path
) -> None:
    daemon.on("POST", "/swarmd/users", ISSUED)
    out = tmp_path / "a b,c" / "ci"
    ran = run(*CREATE, str(out), "--ttl", "1d12h")
    assert (ran.exit, ran.err) == (0, "")
    written = contents(out)
    assert written.pop("key.pem").startswith("-----BEGIN PRIVATE KEY-----")
    assert written == {"ca.pem": "CA", "cert.pem": "CERT"}
    assert {path.stat().st_mode & 0o777 for path in out.iterdir()} == {0o600}
    assert out.stat().st_mode & 0o777 == 0o700
    (sent,) = daemon.bodies()
    assert sent["TTL"] == 36 * 3600 * 10**9 and "PRIVATE" not in str(sent)
    *command, fields = shlex.split(ran.out.strip().splitlines()[-1])
    assert command == ["docker", "context", "create", "ci", "--docker"]
    paths = [f"{name}={out}/{name}.pem" for name in ("ca", "cert", "key")]
    assert next(csv.reader([fields])) == ["host=tcp://10.0.0.1:2376", *paths]


@pytest.mark.parametrize("name", ["ca.pem", "cert.pem", "key.pem"])
def test_existing_file_stops_the_command_before_the_daemon_is_asked(
    run: Run, daemon: FakeDaemon, tmp_path: Path, name: str
) -> None:
    out = tmp_path / "out"
    out.mkdir()
    (out / name).write_text("old")
    assert "--force" in run(*CREATE, str(out)).err
    assert "cannot write" in run(*CREATE, str(out / name / "below")).err
    assert (contents(out), daemon.bodies()) == ({name: "old"}, [])


def test_error_of_the_daemon_changes_no_file(run: Run, daemon: FakeDaemon, tmp_path: Path) -> None:
    out = tmp_path / "out"
    daemon.on("POST", "/swarmd/users", Reply(409, {"message": "user ci exists"}))
    assert run(*CREATE, str(out)).exit == 1
    assert not out.exists()
    out.mkdir()
    (out / "key.pem").write_text("old")
    assert run(*CREATE, str(out), "--force").exit == 1
    assert contents(out) == {"key.pem": "old"}
    daemon.on("POST", "/swarmd/users/ci/renew", ISSUED)
    assert run("user", "renew", "ci", "--out", str(out), "--force").exit == 0
    assert contents(out)["key.pem"].startswith("-----BEGIN")


def test_own_request_is_sent_without_a_key_beside_it(
    run: Run, daemon: FakeDaemon, tmp_path: Path
) -> None:
    daemon.on("POST", "/swarmd/users", ISSUED)
    key, csr = new_key_and_csr()
    (tmp_path / "both.pem").write_text(key + csr)
    assert run(*CREATE, str(tmp_path / "out"), "--csr", str(tmp_path / "both.pem")).exit == 0
    assert daemon.bodies()[0]["CSR"] == csr
    assert contents(tmp_path / "out") == {"ca.pem": "CA", "cert.pem": "CERT"}


@pytest.mark.parametrize(
    ("flags", "rights"),
    [
        (["--stack-rm", "blog", "--stack-add", "x"], ("deployer", ["shop", "x"], ["secret:db"])),
        (["--grant-rm", "secret:db"], ("deployer", ["blog", "shop"], [])),
        (["--role", "viewer"], ("viewer", [], [])),
        (["--stack-rm", "typo"], None),
    ],
)
def test_update_sends_all_rights(
    run: Run, daemon: FakeDaemon, flags: list[str], rights: tuple[Any, ...] | None
) -> None:
    daemon.on("GET", "/swarmd/users/ci", USER)
    daemon.on("POST", "/swarmd/users/u1/update", USER)
    assert run("user", "update", "ci", *flags).exit == (0 if rights else 1)
    assert [tuple(body.values()) for body in daemon.bodies()] == ([rights] if rights else [])


def test_ls_shows_rights_and_quiet_shows_names(run: Run, daemon: FakeDaemon) -> None:
    daemon.on("GET", "/swarmd/users", [USER])
    assert run("user", "ls").out.split()[:10] == (
        ["NAME", "ROLE", "STACKS", "STATE", "EXPIRES", "ci", "deployer", "blog,", "shop", "valid"]
    )
    assert run("user", "ls", "-q").out == "ci\n"
