"""Derives from the stored tasks how far a former leader has come with an update.

The progress of an update is not stored, because a Docker Engine manager would not store it either.
"""

from __future__ import annotations

from typing import NamedTuple

from swarmd import api
from swarmd.base.timestamps import seconds
from swarmd.cluster.model.states import has_ended, reported_at
from swarmd.cluster.orchestrator.changes import ServiceChanges
from swarmd.cluster.orchestrator.tasks import Slot, TasksBySlot, created_at, is_global
from swarmd.cluster.orchestrator.updatestatus import UNDER_WAY

_State = api.TaskState


class Replacement(NamedTuple):
    """The first task of a slot that has the new spec."""

    task_id: str
    started_at: float | None
    """In seconds since the epoch, for a task that has ended. The store does not keep this time, so
    it is estimated as the moment when the task's predecessor stopped."""


def is_taking_over(changes: ServiceChanges) -> bool:
    """True in the first plan for a service whose update was started by a former leader."""
    return changes.context.memo is None and changes.service.update_status.state in UNDER_WAY


def find_replacements(changes: ServiceChanges) -> dict[Slot, Replacement]:
    """Return the slots that have got a task with the current spec since the update began.

    The first task of a slot was created by scaling, and not by the update. It counts only if it has
    failed, because then its predecessor may have been deleted from the history.
    """
    service = changes.service
    update_began = seconds(service.update_status.started_at)
    found: dict[Slot, Replacement] = {}
    newest: dict[Slot, api.Task] = {}
    for task in sorted(changes.view.by(api.Task, "service", service.id), key=created_at):
        slot: Slot = task.node_id if is_global(service) else task.slot
        previous, newest[slot] = newest.get(slot), task
        if created_at(task) < update_began or task.spec_version != service.spec_version:
            continue
        if previous is None:
            if task.status.state == _State.FAILED:
                found[slot] = Replacement(task.id, None)
        elif previous.desired_state != _State.REMOVE and previous.spec_version != task.spec_version:
            started_at = max(created_at(task), reported_at(previous)) if has_ended(task) else None
            found.setdefault(slot, Replacement(task.id, started_at))
    return found


def estimate_placed(changes: ServiceChanges, slots: TasksBySlot) -> int:
    """Return how many slots had a task on a node when the update began.

    Every slot counts, unless its last task with a former spec is known to have had no node.
    """
    count = 0
    for tasks in slots.values():
        history = changes.tasks_there(tasks[0])
        former = (task for task in history if not changes.is_of_present_spec(task))
        last = max(former, key=created_at, default=None)
        count += last is None or (bool(last.node_id) and last.status.state >= _State.ASSIGNED)
    return count
