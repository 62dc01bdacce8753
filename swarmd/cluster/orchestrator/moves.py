"""Replaces the marked tasks of a replicated service, for drains and rebalances alike.

The replacement is created beside the marked task, which keeps running until the replacement can
take over. With start-first the replacement must be healthy; otherwise it must be ready to start on
its node. So a task stays if it cannot be replaced. If its mark is removed, the replacement is
stopped, unless it runs and the marked one does not. `controllers/moves/mover.py` decides which
tasks are marked, and how many at a time. `overlap.py` decides which of the two tasks stops.
"""

from __future__ import annotations

from collections.abc import Sequence

from swarmd import api
from swarmd.cluster.model.moves import Cause, Mark, Origin, mark_of, origin_of, set_origin
from swarmd.cluster.model.states import has_ended, is_wanted, reported_at
from swarmd.cluster.orchestrator import attempts, updatestatus
from swarmd.cluster.orchestrator.changes import ServiceChanges
from swarmd.cluster.orchestrator.overlap import MoveOverlap
from swarmd.cluster.orchestrator.restart import should_restart
from swarmd.cluster.orchestrator.tasks import TasksBySlot, created_at, is_start_first

# Seconds to wait after a failed replacement. The wait doubles for each failed one that is still
# stored.
RETRY_SECONDS = 5.0
RETRY_SECONDS_MAX = 60.0

_State = api.TaskState


def advance(changes: ServiceChanges, slots: TasksBySlot) -> TasksBySlot:
    """Take the next step of each move. `slots` has the live tasks of each slot.

    Returns the slots with only one task per move, so that a move's two tasks do not trigger an
    update. An update that is already in progress gets both tasks, and replaces or stops them as
    needed.
    """
    if changes.service.update_status.state in updatestatus.UNDER_WAY:
        return slots
    return {
        slot: _step(changes, tasks) if len(tasks) > 1 or tasks[0].annotations.indices else tasks
        for slot, tasks in slots.items()
    }


def must_wait(service: api.Service, task: api.Task, tasks_there: Sequence[api.Task]) -> bool:
    """True for a replacement that may not start yet, because of the task that it replaces."""
    origin = origin_of(task)
    if origin is None or not any(t.id == origin.task_id and is_wanted(t) for t in tasks_there):
        return False
    return not is_start_first(service) or task.status.state < _State.ASSIGNED


def replacements(old: api.Task, mark: Mark, tasks_there: Sequence[api.Task]) -> list[api.Task]:
    """Return the tasks that were made for this mark of `old`: by age, and a wanted one last."""
    origin = Origin(old.id, mark)
    found = (task for task in tasks_there if origin_of(task) == origin)
    return sorted(found, key=lambda task: (is_wanted(task), created_at(task)))


def _step(changes: ServiceChanges, tasks: Sequence[api.Task]) -> Sequence[api.Task]:
    if len(tasks) == 1:
        _replace(changes, tasks[0])
        return tasks
    by_id = {task.id: task for task in tasks}
    for new in tasks:
        origin = origin_of(new)
        if origin is not None and (old := by_id.get(origin.task_id)) is not None:
            # An old task that has ended or must leave is stopped like any other such task.
            is_over = has_ended(old) or changes.must_leave(old)
            stopped = () if is_over else MoveOverlap(changes, old, new, origin.mark).resolve()
            return [task for task in tasks if task not in (stopped or [new])]
    return tasks


def _replace(changes: ServiceChanges, old: api.Task) -> None:
    """Create a replacement if `old` is marked, but not too soon after one that has failed."""
    mark = mark_of(old)
    if mark is None or mark.cause is Cause.TIMEOUT or not is_wanted(old) or has_ended(old):
        return
    if not changes.is_up_to_date(old):
        return
    there = changes.tasks_there(old)
    if failed := replacements(old, mark, there):
        if mark.cause is Cause.REBALANCE:
            return  # it has one attempt
        exited = failed[-1].status.state in (_State.COMPLETE, _State.FAILED)
        if exited and not should_restart(changes.service, failed[-1], there):
            return  # its command is not meant to be repeated
        pause = min(RETRY_SECONDS * 2 ** min(len(failed) - 1, 10), RETRY_SECONDS_MAX)
        at = reported_at(failed[-1]) + pause
        if changes.now < at <= changes.now + pause:  # it would be later if the clock was set back
            changes.wake(at)
            return
    if changes.has_capacity():
        new = changes.create(slot=old.slot, desired=_State.READY)
        set_origin(new, Origin(old.id, mark))
        if new.spec.restart.max_attempts:
            # A move does not count as a restart.
            new.annotations.indices.add(key=attempts.RECORD_KEY)
