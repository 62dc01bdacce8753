"""The changes that one plan makes to a service and its tasks.

The changes are independent: if one fails because its object was changed meanwhile, the others are
still made. Only a task and its replacement are changed together.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import cached_property

from swarmd import api
from swarmd.cluster.model.freshness import is_up_to_date
from swarmd.cluster.model.moves import is_evicted
from swarmd.cluster.model.states import is_wanted
from swarmd.cluster.orchestrator.settings import UpdateSettings
from swarmd.cluster.orchestrator.tasks import (
    is_down,
    is_global,
    is_lost,
    is_start_first,
    task_template,
)
from swarmd.cluster.planning import (
    CHANGES_PER_PLAN_MAX,
    Change,
    Create,
    Delete,
    PlanContext,
    Together,
    Update,
)
from swarmd.cluster.scheduler.successors import uses_node
from swarmd.cluster.store import View, edit, slot_key

SHUTDOWN = api.TaskState.SHUTDOWN


class _LostNodes(dict[str, bool]):
    """Tells for a node id whether the node is lost: deleted, down or drained.

    Each node is looked up only once.
    """

    def __init__(self, view: View) -> None:
        super().__init__({"": False})
        self._view = view

    def __missing__(self, node_id: str) -> bool:
        self[node_id] = lost = is_lost(self._view.get(api.Node, node_id))
        return lost


class ServiceChanges:
    """Collects the changes that one plan makes to a service and its tasks.

    A plan has a maximum of changes. If more are needed, the service is planned again immediately.
    """

    def __init__(self, service: api.Service, view: View, context: PlanContext) -> None:
        self.service = service
        self.view = view
        self.context = context
        self.now = context.now
        self.wake_at: float | None = None
        self._changes: list[Change] = []
        self._service: api.Service | None = None
        self._version = service.spec_version.index if service.HasField("spec_version") else None
        self.lost = _LostNodes(view)

    @property
    def all(self) -> tuple[Change, ...]:
        """All changes: that of the service first, then those of its tasks as they were made."""
        first = (Update(self._service),) if self._service is not None else ()
        return (*first, *self._changes)

    @property
    def capacity(self) -> int:
        """How many more changes can be added now: one plan has a maximum."""
        return CHANGES_PER_PLAN_MAX - 1 - len(self._changes)

    def has_capacity(self) -> bool:
        """True if this plan can have one more change.

        If not, the service is planned again immediately after it.
        """
        if self.capacity > 0:
            return True
        self.wake(self.now)
        return False

    @cached_property
    def settings(self) -> UpdateSettings:
        """The service's settings for updates or, during a rollback, for rollbacks."""
        return UpdateSettings.of(self.service)

    def is_up_to_date(self, task: api.Task) -> bool:
        """True if a task has the spec that its service wants, and so needs no update."""
        if self.is_of_present_spec(task):
            return True
        node = self.view.get(api.Node, task.node_id) if task.node_id else None
        return is_up_to_date(self.service, task, node)

    def is_of_present_spec(self, task: api.Task) -> bool:
        """True when the task was made from the current version of the spec.

        A task of an older version may still be up to date, if the contents are equal.
        """
        return task.HasField("spec_version") and task.spec_version.index == self._version

    def must_leave(self, task: api.Task) -> bool:
        """True if a task cannot stay on its node until a replacement is there.

        On a drained node, a running replica of a start-first service can: it is marked and moved.
        """
        node = self.view.get(api.Node, task.node_id)
        if is_evicted(task):
            return (
                node is None
                or node.spec.availability != api.NodeSpec.Availability.ACTIVE
                or is_down(node)
            )
        if not self.lost[task.node_id]:
            return False
        moves = self.service.spec.HasField("replicated") and is_start_first(self.service)
        return not moves or task.status.state != api.TaskState.RUNNING or is_down(node)

    def tasks_there(self, task: api.Task) -> Sequence[api.Task]:
        """Return all tasks in the same slot as `task`; for a global service, those on its node."""
        if is_global(self.service):
            on_node = self.view.by(api.Task, "node", task.node_id)
            return [other for other in on_node if other.service_id == task.service_id]
        return self.view.by(api.Task, "slot", slot_key(task.service_id, task.slot))

    def stopping_predecessor(self, task: api.Task) -> api.Task | None:
        """Return a task of the same slot that is still stopping on a node that is not lost."""
        for other in self.tasks_there(task):
            if uses_node(other) and not is_wanted(other) and not self.lost[other.node_id]:
                return other
        return None

    def wake(self, at: float) -> None:
        """Plan the service again at `at` (seconds since the epoch) or earlier."""
        self.wake_at = at if self.wake_at is None else min(self.wake_at, at)

    def edit_service(self) -> api.Service:
        """Return a copy of the service for the caller to edit.

        It is stored with the plan's other changes. Each call returns the same copy.
        """
        if self._service is None:
            self._service = edit(self.service)
        return self._service

    def create(
        self,
        *,
        slot: int = 0,
        node_id: str = "",
        desired: api.TaskState | None = None,
        instead_of: Iterable[api.Task] = (),
    ) -> api.Task:
        """Add a new task made from the service's current spec, and stop the tasks `instead_of`.

        `slot` is for replicated services, `node_id` for global ones. `desired` is the first desired
        state; without it, the task is to run (a job's task: to complete).
        """
        task = edit(self._template)
        task.id, task.slot, task.node_id = self.context.new_id(), slot, node_id
        if desired is not None:
            task.desired_state = desired
        stops = [_desired(old, SHUTDOWN) for old in instead_of if old.desired_state < SHUTDOWN]
        self._changes.append(Together((Create(task), *stops)) if stops else Create(task))
        return task

    @cached_property
    def _template(self) -> api.Task:
        return task_template(self.service, self.view.cluster(), self.now)

    def desire(self, tasks: Iterable[api.Task], state: api.TaskState) -> None:
        """Raise the desired state of `tasks` to `state`, or of as many as one plan may change.

        It is never lowered.
        """
        for task in tasks:
            if task.desired_state < state:
                if not self.has_capacity():
                    return
                self._changes.append(_desired(task, state))

    def delete(self, tasks: Iterable[api.Task]) -> None:
        """Delete `tasks`, or as many of them as one plan may change."""
        for task in tasks:
            if not self.has_capacity():
                return
            self._changes.append(Delete(api.Task, task.id, task.meta.version.index))


def _desired(task: api.Task, state: api.TaskState) -> Update:
    changed = edit(task)
    changed.desired_state = state
    return Update(changed)
