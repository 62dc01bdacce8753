"""Drawn sequences can be replayed and shortened. These tests start no host."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.chaos.events import EVENTS
from tests.chaos.sequences import CHECK, draw, shorten, validate


def test_a_seed_fixes_a_sequence_that_can_be_replayed() -> None:
    steps = draw(1, 1000, list(EVENTS))
    assert steps == draw(1, 1000, list(EVENTS)) != draw(2, 1000, list(EVENTS))
    assert {step.partition(":")[0] for step in steps} == {CHECK, *EVENTS}
    for step in steps:
        validate(step)


@pytest.mark.parametrize("step", ["flood", "reboot", "reboot:h4", "outage:10:db", "release:h1"])
def test_a_mistyped_step_is_refused(step: str) -> None:
    with pytest.raises(ValueError, match=step):
        validate(step)


@given(st.sets(st.sampled_from("abcdefghijk"), min_size=1))
def test_shortening_keeps_exactly_the_steps_that_cause_a_failure(causes: set[str]) -> None:
    assert shorten(list("abcdefghijk"), causes.issubset) == sorted(causes)
