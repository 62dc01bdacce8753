"""The installed program: version, completion, signals."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

import swarmctl
import swarmd
from tests.harness.fakes.fakedaemon import FakeDaemon, serving

ROOT = Path(__file__).parent.parent.parent


def program(*words: str, **env: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-m", "swarmctl", *words],
        capture_output=True,
        text=True,
        cwd=ROOT,
        env={**os.environ, **env},
        timeout=60,
        check=False,
    )


@pytest.mark.parametrize("words", [["--version"], ["-v"], ["-D", "--version"]])
def test_version_flag(words: list[str]) -> None:
    ran = program(*words)
    assert ran.returncode == 0
    assert re.fullmatch(rf"swarmctl version {swarmctl.__version__}, build [\w-]+\n", ran.stdout)


def test_daemon_and_command_line_have_one_version() -> None:
    assert swarmctl.__version__ == swarmd.VERSION


@pytest.mark.parametrize(
    ("words", "env"),
    [
        (["-H", "unix:///missing", "service", "ls"], {}),
        (
            [],
            {
                "_SWARMCTL_COMPLETE": "bash_complete",
                "COMP_WORDS": "swarmctl service ls --",
                "COMP_CWORD": "3",
            },
        ),
    ],
    ids=["run", "completion"],
)
def test_a_command_imports_no_other_command(words: list[str], env: dict[str, str]) -> None:
    shown = program(*words, PYTHONVERBOSE="1", **env).stderr
    imported = set(re.findall(r"^import 'swarmctl\.([\w.]+)'", shown, re.MULTILINE))
    assert "commands.service.listing" in imported
    assert not imported & {"commands.service.manage", "commands.node", "commands.swarm", "stack"}
    assert not imported & {"ssh", "commands.service.schedule"}


# -- completion ------------------------------------------------------------------------


@pytest.mark.parametrize("shell", ["bash", "zsh", "fish"])
def test_completion_scripts(shell: str) -> None:
    ran = program("completion", shell)
    assert ran.returncode == 0 and ran.stderr == ""
    assert "_SWARMCTL_COMPLETE" in ran.stdout and "swarmctl" in ran.stdout


def complete(line: str, **env: str) -> list[str]:
    words = line.split(" ")
    ran = program(
        _SWARMCTL_COMPLETE="bash_complete", COMP_WORDS=line, COMP_CWORD=str(len(words) - 1), **env
    )
    assert ran.returncode == 0, ran.stderr
    return [entry.partition(",")[2] for entry in ran.stdout.split()]


@pytest.mark.parametrize(
    ("line", "some", "no"),
    [
        ("swarmctl ", ["init", "node", "network", "join-token"], ["list"]),
        ("swarmctl no", ["node"], ["network"]),
        ("swarmctl node ", ["ls", "ps", "promote"], ["list", "remove", "create"]),
        ("swarmctl swarm un", ["unlock", "unlock-key"], ["update"]),
        ("swarmctl node ls --f", ["--filter", "--format"], ["--quiet"]),
        ("swarmctl -H unix:///x node in", ["inspect"], ["ls"]),
        ("swarmctl join-token ", ["worker", "manager"], []),
        ("swarmctl node update --availability ", ["active", "pause", "drain"], []),
        ("swarmctl completion ", ["bash", "zsh", "fish"], []),
    ],
)
def test_completion(line: str, some: list[str], no: list[str]) -> None:
    found = complete(line, DOCKER_HOST="unix:///nonexistent")
    assert set(some) <= set(found)
    assert not set(no) & set(found)


def test_names_of_nodes_and_networks_complete(tmp_path: Path) -> None:
    daemon = FakeDaemon()
    daemon.on(
        "GET", "/nodes", [{"Description": {"Hostname": name}} for name in ("se2", "se1", "x")]
    )
    daemon.on("GET", "/networks", [{"Name": "net1"}])
    with serving(daemon, tmp_path / "d.sock") as url:
        assert complete("swarmctl node rm se", DOCKER_HOST=url) == ["se1", "se2", "self"]
        assert complete("swarmctl network rm ", DOCKER_HOST=url) == ["net1"]


def test_a_reader_that_goes_away_is_no_trace_back(tmp_path: Path) -> None:
    daemon = FakeDaemon()
    daemon.on("GET", "/networks", [{"Id": f"{n:020}", "Name": f"n{n}"} for n in range(20000)])
    with serving(daemon, tmp_path / "d.sock") as url:
        process = subprocess.Popen(
            [sys.executable, "-m", "swarmctl", "-H", url, "network", "ls"],
            cwd=ROOT,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            # Unbuffered, Python drops the rest of a partial write without an error.
            env={**os.environ, "PYTHONUNBUFFERED": ""},
        )
        assert process.stdout is not None and process.stderr is not None
        process.stdout.readline()
        process.stdout.close()
        error = process.stderr.read()
        process.stderr.close()
        assert process.wait(60) == 141
    assert error == b""
