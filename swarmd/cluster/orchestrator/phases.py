"""The phases that one slot passes in an update: a table of phases and events.

`rollout.py` applies the table. For a global service, each node counts as a slot.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import Enum, auto
from typing import NamedTuple

from swarmd import api
from swarmd.cluster.model.states import has_ended, is_running, is_unplaced, is_wanted


class Phase(Enum):
    """The progress of one slot's update. Slots between QUEUED and DONE are called active."""

    QUEUED = auto()  # The slot waits for its turn.
    STARTING = auto()  # Its new task exists, but does not run yet.
    OVERLAPPING = auto()  # The new task runs beside the old one, until that one is stopped.
    DELAYING = auto()  # The slot waits for the update delay.
    DONE = auto()


class SlotEvent(Enum):
    """What the update has done in a slot, or has found there."""

    TASK_CHOSEN = auto()  # A new task was created, or the slot has one to wait for.
    UP_TO_DATE = auto()  # When its turn came, the slot needed no new task.
    NODE_UNAVAILABLE = auto()  # The node of a global task was lost or paused.
    TASK_LOST = auto()  # The new task is not in the store, or was told to stop before it ran.
    NO_ROOM = auto()  # The new task finds no node or no address, and nothing runs in the slot.
    RUNS_BESIDE_OLD = auto()
    TOOK_OVER = auto()  # The new task runs, and all other tasks of the slot were told to stop.
    TASK_ENDED = auto()  # Whether this is a failure of the update is decided separately.
    DELAY_OVER = auto()


_P, _E = Phase, SlotEvent

TRANSITIONS: dict[Phase, dict[SlotEvent, Phase]] = {
    _P.QUEUED: {
        _E.TASK_CHOSEN: _P.STARTING,
        _E.UP_TO_DATE: _P.DELAYING,
        _E.NODE_UNAVAILABLE: _P.DONE,
    },
    _P.STARTING: {
        _E.RUNS_BESIDE_OLD: _P.OVERLAPPING,
        _E.TOOK_OVER: _P.DELAYING,
        _E.TASK_ENDED: _P.DELAYING,
        _E.TASK_LOST: _P.QUEUED,
        _E.NO_ROOM: _P.DONE,
        _E.NODE_UNAVAILABLE: _P.DONE,
    },
    _P.OVERLAPPING: {
        _E.TOOK_OVER: _P.DELAYING,
        _E.TASK_ENDED: _P.DELAYING,
        _E.TASK_LOST: _P.QUEUED,
    },
    _P.DELAYING: {_E.DELAY_OVER: _P.DONE},
}


class SlotUpdate(NamedTuple):
    """The phase of one slot, and what the slot waits for in that phase."""

    phase: Phase = Phase.QUEUED
    task_id: str = ""  # The new task, in the phases STARTING and OVERLAPPING.
    delay_end: float = 0.0  # In seconds since the epoch, in the phase DELAYING.


def next_phase(phase: Phase, event: SlotEvent) -> Phase:
    """Return the phase after `event`. An event that the table does not name changes nothing."""
    return TRANSITIONS[phase].get(event, phase)


def event_of(new: api.Task | None, tasks: Sequence[api.Task]) -> SlotEvent | None:
    """Return the event for the state of a slot's new task, or None if it is still starting.

    `new` is None if the task is not in the store: its creation is refused if the old task has
    changed meanwhile. `tasks` are the slot's live tasks. There are none if its node is unavailable.
    """
    if new is None:
        return SlotEvent.TASK_LOST
    if has_ended(new):
        return SlotEvent.TASK_ENDED
    if new.status.state == api.TaskState.RUNNING:
        overlaps = is_wanted(new) and len(tasks) > 1
        return SlotEvent.RUNS_BESIDE_OLD if overlaps else SlotEvent.TOOK_OVER
    if not is_wanted(new):
        return SlotEvent.TASK_LOST
    if not tasks:
        return SlotEvent.NODE_UNAVAILABLE
    if is_unplaced(new) and not any(map(is_running, tasks)):
        return SlotEvent.NO_ROOM
    return None
