"""Fixtures for all tests, and how Hypothesis draws.

Hypothesis draws always the same for the gate, and anew each time for `make nightly`. No example has
a deadline: on a busy machine any of them may take a while once.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
from hypothesis import settings

from tests.harness.lab.daemons import daemon_place
from tests.harness.lab.engines import Lan, require_engine

settings.register_profile("gate", deadline=None, derandomize=True)
settings.register_profile("nightly", deadline=None, print_blob=True)
settings.load_profile("gate")


@pytest.fixture
def lan() -> Iterator[Lan]:
    """Return a network for hosts with stock engines."""
    require_engine()
    with Lan() as made:
        yield made


@pytest.fixture
def place() -> Iterator[Path]:
    """Return a directory for the daemons of a test."""
    with daemon_place() as made:
        yield made
