"""More seeds for the simulated faults in each phase of a volume's move."""

from __future__ import annotations

import pytest

from swarmd.cluster.model.transfers import TRANSITIONS, Phase
from tests.sim.test_volume_transfers import FAULTS, check_fault


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("phase", TRANSITIONS)
def test_move_survives_a_fault(fault: str, phase: Phase) -> None:
    for seed in range(2, 12):
        check_fault(fault, phase, seed)
