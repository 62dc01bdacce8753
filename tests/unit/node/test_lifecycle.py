"""The table that says when a node runs a manager."""

from __future__ import annotations

from itertools import product

import pytest

from swarmd.node.lifecycle import VOTING, Facts, RoleAction, RoleEvent, RoleState, step

LEFT = "MEMBER_REMOVED DIALLED"
REGISTERED = Facts(registered=True, could_not_join=True, demoted_early=False)
ALL_FACTS = [Facts(*values) for values in product((False, True), repeat=len(Facts._fields))]


@pytest.mark.parametrize(
    ("events", "state"),
    [
        ("MEMBER_REMOVED WORKER_CERTIFICATE", "WORKER"),
        ("WORKER_CERTIFICATE PROMOTED", "WORKER"),
        ("WORKER_CERTIFICATE MANAGER_CERTIFICATE", "MANAGER"),
        ("DIALLED MEMBER_REMOVED PROMOTED", "LEAVING"),  # a late message of the old session
        (f"{LEFT} MEMBER_KEPT MEMBER_REMOVED PROMOTED", "LEAVING"),
        (f"{LEFT} PROMOTED MEMBER_STOPPED", "MANAGER"),
        (f"{LEFT} NODE_REMOVED MEMBER_STOPPED", "AWAITING_ROLE"),
        ("NODE_REMOVED", "MANAGER"),  # one manager's word does not stop a member
        ("MEMBER_STOPPED MANAGER_CERTIFICATE", "AWAITING_ROLE"),
        ("MEMBER_STOPPED TIMEOUT TIMEOUT", "MANAGER"),
        ("JOIN_FAILED PROMOTED", "JOIN_BACKOFF"),
        ("JOIN_FAILED TIMEOUT", "MANAGER"),
    ],
)
def test_where_a_manager_stands_after_events(events: str, state: str) -> None:
    found = RoleState.MANAGER
    for event in events.split():
        found = step(found, RoleEvent[event], REGISTERED).state
    assert found is RoleState[state]


@pytest.mark.parametrize(
    "state", [one for one in RoleState if one not in {*VOTING, RoleState.WORKER, RoleState.FAILED}]
)
def test_a_manager_without_a_member_starts_one_even_if_nobody_tells_it_anything(
    state: RoleState,
) -> None:
    for event in (RoleEvent.MEMBER_STOPPED, RoleEvent.TIMEOUT, RoleEvent.TIMEOUT):
        state = step(state, event, REGISTERED).state
    assert state is RoleState.MANAGER


def test_only_a_certificate_makes_or_ends_a_worker() -> None:
    for state, event, facts in product(RoleState, RoleEvent, ALL_FACTS):
        stays = state is RoleState.WORKER and event is not RoleEvent.MANAGER_CERTIFICATE
        is_worker = step(state, event, facts).state is RoleState.WORKER
        assert is_worker == (stays or event is RoleEvent.WORKER_CERTIFICATE)


def test_only_a_node_that_could_neither_join_nor_register_gives_up() -> None:
    giving_up = {
        (state.name, event.name, facts.could_not_join, facts.registered)
        for state, event, facts in product(
            set(RoleState) - {RoleState.FAILED}, RoleEvent, ALL_FACTS
        )
        if step(state, event, facts).state is RoleState.FAILED
    }
    assert giving_up == {
        ("MANAGER", "JOIN_FAILED", True, False),
        ("AWAITING_CERTIFICATE", "TIMEOUT", True, False),
    }


@pytest.mark.parametrize("event", [RoleEvent.MEMBER_REMOVED, RoleEvent.MEMBER_STOPPED])
def test_a_removal_brings_back_a_certificate_that_came_too_early(event: RoleEvent) -> None:
    for facts in ALL_FACTS:
        actions = step(RoleState.MANAGER, event, facts).actions
        assert (RoleAction.RENEW in actions) == facts.demoted_early
