"""Plans for the kills in `make nightly`: a quorum stays alive, and every kind of change occurs."""

from __future__ import annotations

import random

import pytest

from tests.harness.faults.killplan import Change, Plan, Roles

ABC = frozenset("abc")


def killed_during(roles: Roles, kind: str) -> set[str]:
    """Return the managers that may be killed during changes of a kind, one word per plan."""
    return {"".join(sorted(plan.killed)) for plan in roles.plans() if plan.change.kind == kind}


def test_of_three_managers_only_the_demoted_one_may_die() -> None:
    plans = [plan for plan in Roles(ABC).plans() if plan.change.kind == "demote"]
    assert plans == [Plan(Change("demote", name), frozenset(name)) for name in "abc"]


def test_two_may_die_where_five_are_managers_after_the_change() -> None:
    roles = Roles(ABC | {"d"}, outside=frozenset("e"))
    assert killed_during(roles, "join") == {"a", "b", "c", "d", "e", "ae", "be", "ce", "de"}
    assert killed_during(roles, "demote") == set("abcd")


def test_the_managers_that_are_away_count_as_dead() -> None:
    roles = Roles(ABC, workers=frozenset("d"), away=frozenset("c"))
    assert killed_during(roles, "promote") == set()
    assert killed_during(Roles(ABC, workers=frozenset("d")), "promote") == set("abcd")


def test_a_stock_newcomer_is_not_counted_on() -> None:
    roles = Roles(ABC, outside=frozenset("d"), stock=frozenset("d"))
    assert killed_during(roles, "join") == {"d"}


@pytest.mark.parametrize("seed", range(3))
def test_a_seed_draws_the_same_plans(seed: int) -> None:
    roles = Roles(ABC, frozenset("d"), frozenset("e"))
    first, second = (
        [roles.draw("a", rng) for _ in range(60)]
        for rng in (random.Random(seed), random.Random(seed))
    )
    assert first == second
    assert {plan.change.kind for plan in first if plan} == {"join", "promote", "demote", "move"}
