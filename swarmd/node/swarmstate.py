"""Whether a node is in a swarm: a table of states and events. `SwarmNode` carries it out.

See docs/design/node.md.
"""

from __future__ import annotations

from enum import Enum, auto


class LocalNodeState(Enum):
    """The state of this node, with the names that the API's /info uses."""

    INACTIVE = "inactive"
    PENDING = "pending"
    ACTIVE = "active"
    ERROR = "error"
    LOCKED = "locked"


class SwarmState(Enum):
    """The state of this node in detail. It also says what happens if the runtime fails."""

    INACTIVE = auto()  # the node is in no swarm
    LOCKED = auto()  # its key file needs the unlock key
    CREATING = auto()  # `init` creates a cluster
    RESTORING = auto()  # a backup becomes a cluster with one manager
    JOINING = auto()
    FORCING = auto()  # this manager starts without the others
    STARTING = auto()  # the node resumes from its files
    ACTIVE = auto()  # a worker is registered, or a manager serves
    RETRYING = auto()  # the runtime has failed, and is started again after a pause
    RETRYING_JOIN = auto()  # the same for a join, whose operator still waits for the result
    FAILED = auto()  # nothing is retried: a command is being undone, or the files are unusable


class SwarmEvent(Enum):
    """An operator's command, or what became of the runtime."""

    INIT = auto()
    RESTORE = auto()
    JOIN = auto()
    FORCE_NEW_CLUSTER = auto()
    START = auto()  # the daemon has started, was unlocked, or takes back a forced cluster
    KEY_LOCKED = auto()  # the daemon has started, and found an encrypted key file
    READY = auto()
    FAILURE = auto()
    JOIN_UNDECIDED = auto()  # a join has failed, but the managers may count on this node's vote
    FILES_DELETED = auto()  # the node has left, or a command was undone


_S, _E = SwarmState, SwarmEvent

_FROM_ANY_STATE = {
    _E.START: _S.STARTING,
    _E.FORCE_NEW_CLUSTER: _S.FORCING,
    _E.FILES_DELETED: _S.INACTIVE,
}
_UNDO_ON_FAILURE = {_E.READY: _S.ACTIVE, _E.FAILURE: _S.FAILED}
_RETRY_ON_FAILURE = {_E.READY: _S.ACTIVE, _E.FAILURE: _S.RETRYING}

TRANSITIONS: dict[SwarmState, dict[SwarmEvent, SwarmState]] = {
    _S.INACTIVE: {
        _E.INIT: _S.CREATING,
        _E.RESTORE: _S.RESTORING,
        _E.JOIN: _S.JOINING,
        _E.KEY_LOCKED: _S.LOCKED,
        _E.FAILURE: _S.FAILED,
    },
    _S.LOCKED: {},
    _S.CREATING: _UNDO_ON_FAILURE,
    _S.RESTORING: _UNDO_ON_FAILURE,
    _S.JOINING: {**_UNDO_ON_FAILURE, _E.JOIN_UNDECIDED: _S.RETRYING_JOIN},
    _S.RETRYING_JOIN: _UNDO_ON_FAILURE,
    _S.FORCING: _RETRY_ON_FAILURE,
    _S.STARTING: _RETRY_ON_FAILURE,
    _S.ACTIVE: _RETRY_ON_FAILURE,
    _S.RETRYING: _RETRY_ON_FAILURE,
    _S.FAILED: {},
}

# The states in which a join is not finished.
JOINS = frozenset({_S.JOINING, _S.RETRYING_JOIN})
# The states in which the manager removes all other members when it starts.
STARTS_ALONE = frozenset({_S.FORCING, _S.RESTORING})

LOCAL_STATES = {
    _S.INACTIVE: LocalNodeState.INACTIVE,
    _S.LOCKED: LocalNodeState.LOCKED,
    _S.CREATING: LocalNodeState.PENDING,
    _S.RESTORING: LocalNodeState.PENDING,
    _S.JOINING: LocalNodeState.PENDING,
    _S.FORCING: LocalNodeState.PENDING,
    _S.STARTING: LocalNodeState.PENDING,
    _S.ACTIVE: LocalNodeState.ACTIVE,
    _S.RETRYING: LocalNodeState.ERROR,
    _S.RETRYING_JOIN: LocalNodeState.ERROR,
    _S.FAILED: LocalNodeState.ERROR,
}


def step(state: SwarmState, event: SwarmEvent) -> SwarmState:
    """Return the state after `event`. An event that the tables do not name changes nothing."""
    return _FROM_ANY_STATE.get(event) or TRANSITIONS[state].get(event, state)
