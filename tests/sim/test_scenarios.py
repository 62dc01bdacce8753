"""The control loops do the same as a stock manager in every recorded scenario."""

from __future__ import annotations

import json
import re
from pathlib import Path
from typing import Any

import pytest

from tests.harness.services.scenarios import play
from tests.harness.services.traces import differences

SCENARIOS = Path(__file__).parents[1] / "fixtures" / "orchestration"
NAMES = sorted(path.stem for path in SCENARIOS.glob("*.json") if ".trace" not in path.name)
# The accepted differences with their reasons (docs/reference/control-loops.md).
OURS: dict[str, Any] = json.loads((SCENARIOS.parent / "orchestration-ours.json").read_text())


def without_times(line: str) -> str:
    return re.sub(r" \(\+[0-9.]+\)", "", line)


@pytest.mark.parametrize("name", NAMES)
def test_a_scenario_ends_as_on_a_stock_manager(name: str) -> None:
    scenario = json.loads((SCENARIOS / f"{name}.json").read_text())
    trace = json.loads((SCENARIOS / f"{name}.trace.json").read_text())
    found = differences(scenario, trace, play(scenario), slack=1.0)
    expected = OURS.get(name, {"differences": []})["differences"]
    assert [without_times(line) for line in found] == expected


def test_drained_nodes_are_no_zone_of_their_own() -> None:
    """Manager and observer have no label and are drained. A stock manager counts them as a zone."""
    spread = {"Preferences": [{"Spread": {"SpreadDescriptor": "node.labels.zone"}}]}
    wanted = {"Mode.Replicated.Replicas": 4, "TaskTemplate.Placement": spread}
    zones = {"a1": "a", "a2": "a", "b1": "b"}
    scenario = {
        "nodes": {name: {"labels": {"zone": zone}} for name, zone in zones.items()},
        "steps": [{"create": "web", "set": wanted}],
    }
    [step] = play(scenario)["steps"]
    assert sorted(zones[node] for node in step["running"]["web"].values()) == ["a", "a", "b", "b"]
