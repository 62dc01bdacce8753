"""Volumes are imported into Podman, exported from it, and moved between it and a Docker Engine."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.harness.lab.engines import require_engine
from tests.harness.lab.overlay import PROGRAMS, Lab
from tests.interop.test_volumes import (
    test_volume_is_imported_moved_exported_and_removed,  # noqa: F401
)

pytestmark = [pytest.mark.engine, pytest.mark.timeout(400)]


@pytest.fixture
def lab() -> Iterator[Lab]:
    """Start a swarm whose worker has Podman."""
    require_engine(*PROGRAMS, "podman")
    with Lab() as made:
        made.node("m", manager=True)
        made.node("w", podman=True)
        yield made
