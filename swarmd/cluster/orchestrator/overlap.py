"""Decides which task stops when a slot has an old task and a new one.

That happens in a start-first update and in every move. `Overlap.resolve` is the decision for both.
It asks three questions, which an update and a move answer in their own ways.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from functools import cache, partial

from swarmd import api
from swarmd.cluster.model.moves import Mark, mark_of
from swarmd.cluster.model.states import (
    Obstacle,
    has_ended,
    is_running,
    is_unplaced,
    is_wanted,
    obstacle_of,
)
from swarmd.cluster.orchestrator.changes import ServiceChanges
from swarmd.cluster.orchestrator.restart import still_stopping
from swarmd.cluster.orchestrator.tasks import TasksBySlot, created_at, is_start_first
from swarmd.cluster.orchestrator.updatestatus import PAUSED
from swarmd.cluster.scheduler.csi import cluster_mounts
from swarmd.cluster.scheduler.successors import needs_capacity, uses_node

# Seconds between checks whether the leader has heard from the node of a task.
UNREPORTED_SECONDS = 1.0

_State = api.TaskState


class Overlap(ABC):
    """The task `new`, and the tasks `old` of the same slot that it is meant to replace."""

    def __init__(self, changes: ServiceChanges, old: Sequence[api.Task], new: api.Task) -> None:
        self.changes, self.old, self.new = changes, old, new

    def resolve(self) -> Sequence[api.Task]:
        """Stop the old tasks, or the new one, or none yet. Returns the tasks that it stops."""
        if self.can_take_over():
            stopped = self.old
        elif self.is_cancelled():
            stopped = [self.new]
        elif self.needs_capacity():
            stopped = self.old
        else:
            stopped = []
        self.changes.desire(stopped, _State.SHUTDOWN)
        return stopped

    @abstractmethod
    def can_take_over(self) -> bool:
        """True if the new task has come far enough to take the place of the old ones."""

    @abstractmethod
    def is_cancelled(self) -> bool:
        """True if the new task is no longer worth waiting for."""

    @abstractmethod
    def needs_capacity(self) -> bool:
        """True if the new task cannot get a node or an address until the old ones have stopped."""


class UpdateOverlap(Overlap):
    """An overlap in an update. After a rollback, `new` can be the older of the two tasks."""

    def __init__(
        self,
        changes: ServiceChanges,
        old: Sequence[api.Task],
        new: api.Task,
        address_is_due: Callable[[], bool],
    ) -> None:
        super().__init__(changes, old, new)
        self._address_is_due = address_is_due

    def can_take_over(self) -> bool:
        """A running task must pass its probation only if an older task still runs."""
        if not is_running(self.new):
            return False
        older = (task for task in self.old if created_at(task) < created_at(self.new))
        return not any(map(is_running, older)) or _has_passed_probation(self.changes, self.new)

    def is_cancelled(self) -> bool:
        """A paused update stops no task to make room, because its spec has failed elsewhere."""
        return self.changes.service.update_status.state in PAUSED and self.needs_capacity()

    def needs_capacity(self) -> bool:
        """The slot falls back to stop-first, unless another slot is about to free an address."""
        obstacle = obstacle_of(self.new, self.old)
        if obstacle is Obstacle.ADDRESS_OF_PREDECESSOR:
            return not self._address_is_due()
        return obstacle is Obstacle.ROOM_OF_PREDECESSOR


class MoveOverlap(Overlap):
    """An overlap in a move: `new` was created because `old` had the given `mark`."""

    def __init__(self, changes: ServiceChanges, old: api.Task, new: api.Task, mark: Mark) -> None:
        super().__init__(changes, [old], new)
        self._start_first = is_start_first(changes.service)
        self._has_failed = has_ended(new) or changes.must_leave(new)
        self._is_withdrawn = mark_of(old) != mark or not changes.is_up_to_date(old)

    def can_take_over(self) -> bool:
        """With start-first the new task must be healthy, and with stop-first ready to start."""
        old, state = self.old[0], self.new.status.state
        if self._has_failed or state < _State.ASSIGNED:
            return False
        if self._is_withdrawn:  # The new task stays only if it is the one that runs.
            return old.status.state < state == _State.RUNNING
        if self._start_first:
            return state == _State.RUNNING and _has_passed_probation(self.changes, self.new)
        return _are_connected(self.changes, old, self.new) and state >= _State.READY

    def is_cancelled(self) -> bool:
        """A move is cancelled when the new task fails, or the mark or the spec has changed."""
        return self._has_failed or self._is_withdrawn

    def needs_capacity(self) -> bool:
        """Only a stop-first move gives up the old task's address or cluster volume.

        The mover has checked that a node has room in every other respect.
        """
        obstacle = obstacle_of(self.new, self.old)
        if self._start_first or obstacle is None:
            return False
        lacks_address = obstacle in (Obstacle.ADDRESS, Obstacle.ADDRESS_OF_PREDECESSOR)
        return lacks_address or bool(cluster_mounts(self.new))


def resolve_updates(changes: ServiceChanges, slots: TasksBySlot) -> TasksBySlot:
    """Resolve the overlap of each slot that has several live tasks. Returns the tasks that remain.

    Of the up-to-date tasks of a slot, the oldest that runs counts as new, or else the newest.
    """
    address_is_due = cache(partial(_address_is_due, changes, slots))
    remaining = dict(slots)
    for slot, tasks in slots.items():
        if not 1 < len(tasks) <= changes.capacity:
            continue
        if candidates := sorted(filter(changes.is_up_to_date, tasks), key=created_at):
            new = next(filter(is_running, candidates), candidates[-1])
            old = [task for task in tasks if task is not new]
            stopped = UpdateOverlap(changes, old, new, address_is_due).resolve()
            remaining[slot] = [task for task in tasks if task not in stopped]
    return remaining


def may_need_stop_first(task: api.Task, tasks_there: Sequence[api.Task]) -> bool:
    """True for a task that is to run beside another one, but has no node for that yet.

    Such a task is not started, because it may have to wait for the end of the other one after all.
    """
    if task.status.state >= _State.ASSIGNED or not needs_capacity(task):
        return False
    return any(uses_node(other) and is_wanted(other) for other in tasks_there)


def _address_is_due(changes: ServiceChanges, slots: TasksBySlot) -> bool:
    """True if a task of the service is stopping, or runs beside a successor that is not stuck."""
    tasks = changes.view.by(api.Task, "service", changes.service.id)
    return any(still_stopping(task, changes.view) for task in tasks) or any(
        len(live) > 1 and not any(map(is_unplaced, live)) for live in slots.values()
    )


def _has_passed_probation(changes: ServiceChanges, task: api.Task) -> bool:
    """True if a running task is healthy or has lived long enough. If not, plan again later."""
    if not _are_connected(changes, task):
        return False
    end = changes.settings.probation_end(task, changes.now)
    if end > changes.now:
        changes.wake(end)
    return end <= changes.now


def _are_connected(changes: ServiceChanges, *tasks: api.Task) -> bool:
    """True if the nodes of `tasks` would have reported a failure. If not, plan again later."""
    nodes = (changes.view.get(api.Node, task.node_id) for task in tasks)
    if all(node is not None and node.status.state == api.NodeStatus.State.READY for node in nodes):
        return True
    changes.wake(changes.now + UNREPORTED_SECONDS)
    return False
