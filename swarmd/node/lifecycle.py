"""The state machine that decides when a node runs a manager. `NodeRuntime` executes it.

The node's certificate decides its role, but its Raft member stops only when it is removed from the
Raft group. The new certificate and the removal can arrive in either order. See
docs/decisions/0036-after-a-removal.md.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import Enum, auto
from typing import NamedTuple

from swarmd.base.backoff import Backoff
from swarmd.base.entropy import Entropy

# How long a node whose member has stopped waits to learn its role, and then for a certificate.
ROLE_TIMEOUT_SECONDS = 16.0
JOIN_BACKOFF = Backoff(base_seconds=2.0, cap_seconds=30.0)


class RoleState(Enum):
    """A node's role, or its step in a change of role. Only `WORKER` has a worker certificate."""

    WORKER = auto()  # no manager runs, and there is no Raft log
    MANAGER = auto()  # the manager starts, joins or serves
    JOIN_BACKOFF = auto()  # the other managers could not be reached
    # The member was removed and still votes, since the others may need that to elect a leader. The
    # agent's session is from before the removal, so it may have missed the demotion.
    LEAVING = auto()
    LEAVING_RECONNECTED = auto()  # like LEAVING, but the session is newer than the removal
    REJOINING = auto()  # promoted again: the old member stops, then a new one joins
    AWAITING_ROLE = auto()  # the member has stopped; a demotion or a promotion is due
    AWAITING_CERTIFICATE = auto()  # no new role arrived, so a certificate was requested
    FAILED = auto()  # a starting node could not join: the runtime ends with that error


class RoleEvent(Enum):
    """What a node learns from its certificate, its Raft member, its session or a timer."""

    WORKER_CERTIFICATE = auto()
    MANAGER_CERTIFICATE = auto()
    MEMBER_REMOVED = auto()  # according to the member's log or its leader
    MEMBER_KEPT = auto()  # the member considers itself part of the Raft group
    MEMBER_STOPPED = auto()  # the member was removed, or the managers refuse to admit it
    JOIN_FAILED = auto()  # with an error that may be temporary
    DIALLED = auto()  # the agent connects for a new session
    PROMOTED = auto()  # a session reports manager as both the current and the desired role
    NODE_REMOVED = auto()  # a manager says that the node was removed from the swarm
    TIMEOUT = auto()  # the state's timeout has expired


class RoleAction(Enum):
    """An action that runs once, during a transition."""

    REOPEN_SESSION = auto()
    RENEW = auto()  # request a certificate


class Facts(NamedTuple):
    """The conditions at the time of an event. Some transitions depend on them."""

    registered: bool  # the agent has had a session, so the node can run tasks without its manager
    could_not_join: bool  # the manager's last run ended because it could not join
    demoted_early: bool  # a worker certificate was declined because it arrived before the removal


class Transition(NamedTuple):
    """The state after an event, and the actions that the transition runs."""

    state: RoleState
    actions: tuple[RoleAction, ...] = ()


class Choice(NamedTuple):
    """A row of the table with two transitions."""

    condition: Callable[[Facts], bool]
    then: Transition
    otherwise: Transition


_S, _E, _A = RoleState, RoleEvent, RoleAction


def _renew_if_demoted(state: RoleState, *actions: RoleAction) -> Choice:
    """Renew if a worker certificate was declined earlier, since the member is now removed."""
    renew = Transition(state, (*actions, _A.RENEW))
    return Choice(lambda facts: facts.demoted_early, renew, Transition(state, actions))


def _or_give_up(state: RoleState) -> Choice:
    """Stop retrying and report the error if the node could neither join nor register."""
    return Choice(
        lambda facts: facts.could_not_join and not facts.registered,
        Transition(_S.FAILED),
        Transition(state),
    )


_AWAIT_ROLE = _renew_if_demoted(_S.AWAITING_ROLE)
_START_MANAGER = Transition(_S.MANAGER)
# If a manager reports this node's removal or promotion, the cluster has a leader. So this member's
# vote is no longer needed.
_WHILE_LEAVING: dict[RoleEvent, Transition | Choice] = {
    _E.MEMBER_KEPT: Transition(_S.MANAGER),
    _E.MEMBER_STOPPED: _AWAIT_ROLE,
    _E.NODE_REMOVED: _AWAIT_ROLE,
}

TRANSITIONS: dict[RoleState, dict[RoleEvent, Transition | Choice]] = {
    _S.WORKER: {_E.MANAGER_CERTIFICATE: _START_MANAGER},
    _S.MANAGER: {
        _E.MEMBER_REMOVED: _renew_if_demoted(_S.LEAVING, _A.REOPEN_SESSION),
        _E.MEMBER_STOPPED: _AWAIT_ROLE,
        _E.JOIN_FAILED: _or_give_up(_S.JOIN_BACKOFF),
    },
    _S.JOIN_BACKOFF: {_E.TIMEOUT: _START_MANAGER},
    _S.LEAVING: {**_WHILE_LEAVING, _E.DIALLED: Transition(_S.LEAVING_RECONNECTED)},
    _S.LEAVING_RECONNECTED: {**_WHILE_LEAVING, _E.PROMOTED: Transition(_S.REJOINING)},
    _S.REJOINING: {_E.MEMBER_STOPPED: _START_MANAGER},
    _S.AWAITING_ROLE: {
        _E.PROMOTED: _START_MANAGER,
        _E.TIMEOUT: Transition(_S.AWAITING_CERTIFICATE, (_A.RENEW,)),
    },
    # The node still has a manager certificate, so it joins as a new member, as in SwarmKit.
    _S.AWAITING_CERTIFICATE: {_E.PROMOTED: _START_MANAGER, _E.TIMEOUT: _or_give_up(_S.MANAGER)},
    _S.FAILED: {},
}

# The states in which the Raft member runs.
VOTING = frozenset({_S.MANAGER, _S.LEAVING, _S.LEAVING_RECONNECTED})


def step(state: RoleState, event: RoleEvent, facts: Facts) -> Transition:
    """Return the transition for `event`. An event that is not in the table changes nothing."""
    if event is RoleEvent.WORKER_CERTIFICATE:
        return Transition(RoleState.WORKER)
    row = TRANSITIONS[state].get(event, Transition(state))
    if isinstance(row, Choice):
        return row.then if row.condition(facts) else row.otherwise
    return row


def timeout_seconds(state: RoleState, failures: int, entropy: Entropy) -> float | None:
    """Return the seconds until `state` gets a `TIMEOUT` event, or None if it has no timeout.

    `failures` counts the joins that have failed in a row.
    """
    if RoleEvent.TIMEOUT not in TRANSITIONS[state]:
        return None
    if state is RoleState.JOIN_BACKOFF:
        return JOIN_BACKOFF.delay(failures - 1, entropy)
    return ROLE_TIMEOUT_SECONDS
