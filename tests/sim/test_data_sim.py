"""No task starts with old or missing data, even if the replicated state goes back in time."""

from __future__ import annotations

from typing import Any
from unittest.mock import AsyncMock

import pytest

from swarmd.worker.volumes import copyrecords
from tests.harness.services.datachaos import run
from tests.harness.services.serviceinvariants import Broken

STORIES = {
    "a finished move is resumed": "snapshot-in-move:10 disk-snapshot:0",
    "a cluster is forced without the new node": "move:1 forced-cluster:1",
    "the manager's disk goes back": "move:1 disk-snapshot:0",
    "a restore loses the new node": "move:1 restore:1",
    "a Docker Engine leads": "docker-leads:0",
    "it leads while a renamed service waits": "power-off:0 redeploy:1 docker-leads:0",
    "the old copy is gone": "move:1 remove-old:0 disk-snapshot:0",
    "the choice of an empty copy is forgotten": "choose:1 forced-cluster:1",
}
PLANTED: dict[str, tuple[Any, ...]] = {
    "a Docker Engine leads": (copyrecords, "refusal", lambda *_, **__: ""),
    "a restore loses the new node": (copyrecords.CopyRecords, "_store", AsyncMock()),
}


@pytest.mark.parametrize("story", STORIES)
def test_database_comes_back_with_its_newest_data(story: str) -> None:
    run(1, STORIES[story].split())


@pytest.mark.parametrize("seed", range(10))
def test_drawn_events_keep_the_promise(seed: int) -> None:
    run(seed)


@pytest.mark.parametrize("story", PLANTED)
def test_a_planted_fault_is_found(story: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(*PLANTED[story])
    with pytest.raises(Broken, match=f"a task starts on .*; seed 1, events {STORIES[story]}"):
        run(1, STORIES[story].split())
