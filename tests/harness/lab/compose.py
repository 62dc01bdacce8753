"""Docker Compose, which `swarmctl stack` needs, and the files that tests give it."""

from __future__ import annotations

import re
import subprocess
from pathlib import Path

from swarmctl.stack.compose import find_program
from tests.harness.lab.engines import gate

FIXTURES = Path(__file__).resolve().parents[2] / "fixtures"


def require_compose() -> None:
    """Skip the calling test without Docker Compose; with SWARMD_REQUIRE_ENGINE=1, fail."""
    gate(None if find_program() else "Docker Compose 2 or newer is not installed")


def is_compose_older(version: tuple[int, int]) -> bool:
    """Return whether Compose is older than (major, minor). conda-forge's build names no version."""
    command = [str(find_program()), "version", "--short"]
    text = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    found = re.match(r"v?(\d+)\.(\d+)", text)
    return found is not None and (int(found[1]), int(found[2])) < version
