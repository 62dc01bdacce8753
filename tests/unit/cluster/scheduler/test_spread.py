"""Which labels placement preferences spread tasks over."""

from __future__ import annotations

import pytest

from swarmd import api
from swarmd.cluster.scheduler.spread import levels_of


@pytest.mark.parametrize(
    ("descriptor", "levels"),
    [
        ("node.labels.zone", ["node.labels.zone"]),
        ("Node.Labels.Zone", ["node.labels.Zone"]),
        ("ENGINE.labels.disk", ["engine.labels.disk"]),
        ("node.labels.", []),
        ("node.hostname", []),
        ("", []),
    ],
)
def test_preferences_are_read_as_in_stock_swarms(descriptor: str, levels: list[str]) -> None:
    placement = api.Placement()
    placement.preferences.add().spread.spread_descriptor = descriptor
    assert levels_of(placement) == levels
