"""Docker Compose, which `swarmctl stack` needs, and the files that tests give it."""

from __future__ import annotations

from pathlib import Path

from swarmctl.stack.compose import find_program
from tests.harness.lab.engines import gate

FIXTURES = Path(__file__).resolve().parents[2] / "fixtures"


def require_compose() -> None:
    """Skip the calling test without Docker Compose; with SWARMD_REQUIRE_ENGINE=1, fail."""
    gate(None if find_program() else "Docker Compose 2 or newer is not installed")
