"""Run command lines in this process with a fake daemon."""

from __future__ import annotations

import io
import json
import re
import sys
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from swarmctl.__main__ import main
from tests.harness.fakes.fakedaemon import FakeDaemon, serving

FIXTURES = Path(__file__).parent.parent / "fixtures"


@dataclass(frozen=True)
class Ran:
    """Exit status and output of a command line."""

    exit: int
    out: str
    err: str


Run = Callable[..., Ran]


@pytest.fixture
def daemon() -> FakeDaemon:
    """Return a daemon without any replies."""
    return FakeDaemon()


@pytest.fixture
def run(
    daemon: FakeDaemon,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capfd: pytest.CaptureFixture[str],
) -> Iterator[Run]:
    """Return a function that runs `swarmctl` with the given words against the fake daemon."""
    monkeypatch.setenv("COLUMNS", "80")
    for name in ("SWARMD_HOST", "DOCKER_TLS_VERIFY", "DOCKER_TLS", "DOCKER_CERT_PATH"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.delenv("DOCKER_API_VERSION", raising=False)

    def call(*words: str, stdin: str = "") -> Ran:
        monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(stdin.encode())))
        capfd.readouterr()
        status = main(list(words))
        out, err = capfd.readouterr()
        return Ran(status, out, err)

    with serving(daemon, tmp_path / "d.sock") as url:
        monkeypatch.setenv("DOCKER_HOST", url)
        yield call


def recorded(name: str) -> Any:
    """Return a recording by its path below the fixtures."""
    return json.loads((FIXTURES / name).read_text())


def check_error(printed: str, docker: str) -> None:
    """Check that standard error is as recorded from docker.

    Usage errors are worded by click. Of them only the reason why a value is invalid must be equal.
    """
    if "Usage:  docker" not in docker:
        assert printed == ours(docker)
        return
    reason = docker.partition("\n\nUsage:")[0].partition('" flag: ')[2]
    assert "Error: " in printed and printed.endswith(f"{reason}\n")


def ours(text: str) -> str:
    """Replace docker's program name with ours. The daemon's texts stay unchanged."""
    lines = []
    for line in text.splitlines(keepends=True):
        if "Error response from daemon" not in line:
            line = re.sub(r"docker swarm (join|join-token|unlock)\b", r"swarmctl \1", line)
        lines.append(line)
    return "".join(lines)
