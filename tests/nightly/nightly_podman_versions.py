"""Behaviour that depends on the engine's version, with Podman in place of Docker Engine."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.harness.lab.overlay import Lab
from tests.interop.test_engine_versions import *  # noqa: F403
from tests.interop.test_engine_versions import swarm


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with swarm(podman=True) as made:
        yield made
