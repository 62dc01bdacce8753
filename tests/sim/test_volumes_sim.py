"""No task starts with a bound volume on another node, whatever fails meanwhile."""

from __future__ import annotations

from typing import Any

import pytest

from swarmd.cluster.scheduler import volumerules
from swarmd.cluster.scheduler.bindings import Bindings
from tests.harness.services.servicechaos import VOLUMES, run
from tests.harness.services.serviceinvariants import Broken

BATCH = 20


@pytest.mark.parametrize("first", range(0, 60, BATCH))
def test_tasks_stay_with_their_volumes_and_come_to_rest(first: int) -> None:
    for seed in range(first, first + BATCH):
        try:
            run(seed, VOLUMES)
        except Exception as error:
            raise AssertionError(f"seed {seed}: {error}") from error


PLANTED: dict[str, tuple[Any, ...]] = {
    "the scheduler ignores bindings": (volumerules, "requirement", lambda *_: None),
    "stored bindings are forgotten": (Bindings, "_is_void", lambda *_: True),
}


@pytest.mark.parametrize("fault", PLANTED)
def test_a_planted_fault_is_found(fault: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(*PLANTED[fault])
    with pytest.raises(Broken, match=r"started on n\d, but \S+ is on n\d"):
        for seed in range(60):
            run(seed, VOLUMES)
