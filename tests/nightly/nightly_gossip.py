"""The gossip cluster under loss, partitions and churn, with other draws than in every test run."""

from __future__ import annotations

import pytest

from tests.sim.test_gossip_sim import agree_after_faults
from tests.sim.test_gossip_tables_sim import converge_after_faults

SEEDS = range(1000, 1500)


@pytest.mark.parametrize("seed", SEEDS)
def test_all_agree_soon_after_the_faults(seed: int) -> None:
    agree_after_faults(seed)


@pytest.mark.parametrize("seed", SEEDS)
def test_tables_converge_after_faults(seed: int) -> None:
    converge_after_faults(seed)
