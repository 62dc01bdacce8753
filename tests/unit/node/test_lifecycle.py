"""The table that says when a node runs a manager."""

from __future__ import annotations

import pytest

from swarmd.node.lifecycle import TRANSITIONS, VOTING, RoleEvent, RoleState, step

LEFT = "MEMBER_REMOVED DIALLED"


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
        found = step(found, RoleEvent[event]).state
    assert found is RoleState[state]


@pytest.mark.parametrize(
    "state", [one for one in RoleState if one not in {*VOTING, RoleState.WORKER}]
)
def test_a_manager_without_a_member_starts_one_even_if_nobody_tells_it_anything(
    state: RoleState,
) -> None:
    for event in (RoleEvent.MEMBER_STOPPED, RoleEvent.TIMEOUT, RoleEvent.TIMEOUT):
        state = step(state, event).state
    assert state is RoleState.MANAGER


def test_only_a_certificate_makes_or_ends_a_worker() -> None:
    for state in RoleState:
        assert step(state, RoleEvent.WORKER_CERTIFICATE).state is RoleState.WORKER
        assert RoleState.WORKER not in [found.state for found in TRANSITIONS[state].values()]
    assert list(TRANSITIONS[RoleState.WORKER]) == [RoleEvent.MANAGER_CERTIFICATE]
