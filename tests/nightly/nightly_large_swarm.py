"""500 nodes with 20,000 tasks under failures, updates, drains and changes of leader.

In virtual time, but it takes minutes: `make nightly`. The file is named so that no plain run
collects it.
"""

from __future__ import annotations

import random
import time

import pytest

from tests.harness.services.servicechaos import LARGE, run

pytestmark = pytest.mark.timeout(3600)


def test_a_large_swarm_keeps_its_promises_and_comes_to_rest() -> None:
    seed = random.randrange(1 << 32)
    print(f"seed {seed}: {LARGE}")
    begun = time.process_time()
    entries = run(seed, LARGE)
    print(f"{entries} entries, {time.process_time() - begun:.0f} s of processor time")
