"""Which labels placement preferences spread tasks over."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any, cast

import pytest

from swarmd import api
from swarmd.cluster.scheduler.spread import Spread, levels_of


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


def test_thousands_of_preferences_do_not_end_the_plan() -> None:
    placement, info = api.Placement(), cast(Any, SimpleNamespace(node=api.Node()))
    for number in range(3000):
        placement.preferences.add().spread.spread_descriptor = f"node.labels.a{number}"
    assert Spread([info], levels_of(placement), cast(Any, id), lambda _: 0).pick() is info
