"""Decides when a task that ended is replaced, and when its replacement may start.

A replacement is created immediately, with desired state READY, so that its node can pull the image.
It is started after the delay of the restart policy. All this is derived from the stored tasks, so a
new leader continues where the former one stopped.

`tasks_there` are all tasks of the service in one slot or, if it is global, on one node: present and
former ones.
"""

from __future__ import annotations

from collections.abc import Sequence

from swarmd import api
from swarmd.base.timestamps import seconds
from swarmd.cluster.model.extensions import seconds_to_stop
from swarmd.cluster.model.moves import is_evicted, origin_of
from swarmd.cluster.model.schedules import default_restart_condition
from swarmd.cluster.model.states import has_ended, is_wanted, reported_at
from swarmd.cluster.orchestrator import attempts
from swarmd.cluster.orchestrator.changes import ServiceChanges
from swarmd.cluster.orchestrator.tasks import (
    created_at,
    is_down,
    is_global,
    is_job,
    is_on_lost_node,
    is_start_first,
)
from swarmd.cluster.scheduler.successors import uses_node
from swarmd.cluster.store import View

# Restart delay, in seconds, of services without a restart policy.
DELAY_SECONDS = 5.0
# A replacement waits for the old task to stop: for its grace period and this margin, but at least
# as long as under a SwarmKit manager. Then it starts anyway.
STOP_MARGIN_SECONDS = 50.0
STOP_WAIT_MIN_SECONDS = 60.0
# Seconds that a replacement's creation time may be in the future. Beyond that, it was written by a
# former leader whose clock was ahead. The replacement then starts immediately, because the time it
# has waited is unknown.
AHEAD_SECONDS = 1.0

_Condition = api.RestartPolicy.RestartCondition
_Update = api.UpdateStatus.UpdateState
_ROLLBACK_STATES = (_Update.ROLLBACK_STARTED, _Update.ROLLBACK_PAUSED, _Update.ROLLBACK_COMPLETED)


def should_restart(service: api.Service, task: api.Task, tasks_there: Sequence[api.Task]) -> bool:
    """True when the task's own restart policy allows a replacement.

    The policy comes from the spec that the task was made from: during a paused update, old tasks
    keep the old policy.
    """
    policy = task.spec.restart
    default = default_restart_condition(task.service_annotations)
    condition = policy.condition if task.spec.HasField("restart") else default
    completed = task.status.state == api.TaskState.COMPLETE
    if condition == _Condition.NONE:
        return False
    if completed and (condition == _Condition.ON_FAILURE or is_job(service)):
        return False
    return not policy.max_attempts or attempts.count(task, tasks_there) < policy.max_attempts


def filling(service: api.Service, tasks_there: Sequence[api.Task]) -> Sequence[api.Task]:
    """Return the tasks that occupy a slot or node; none if it needs a new one.

    If the last task ended and may not be restarted, it still occupies its slot or node. During a
    rollback it does not, so that the former spec is tried there.
    """
    wanted = [task for task in tasks_there if is_wanted(task)]
    if wanted or not tasks_there:
        return wanted
    if service.update_status.state == _Update.ROLLBACK_STARTED:
        return []
    newest = max(tasks_there, key=created_at)
    told_to_go = newest.desired_state > api.TaskState.SHUTDOWN
    return [] if told_to_go or should_restart(service, newest, tasks_there) else [newest]


def fill(
    changes: ServiceChanges, former: Sequence[api.Task], *, slot: int = 0, node_id: str = ""
) -> None:
    """Create a task for a free slot or node. This does not count as a restart.

    `former` are the earlier tasks there. Unless the service's order is start-first, the new task
    waits until they have stopped, because they may still use a volume.
    """
    nodes = (changes.view.get(api.Node, task.node_id) for task in former if uses_node(task))
    waits = not is_start_first(changes.service) and not all(map(is_down, nodes))
    new = changes.create(slot=slot, node_id=node_id, desired=api.TaskState.READY if waits else None)
    if former and new.spec.restart.max_attempts:
        # An empty record resets the restart count.
        new.annotations.indices.add(key=attempts.RECORD_KEY)


def start_at(
    service: api.Service, task: api.Task, tasks_there: Sequence[api.Task], view: View, now: float
) -> float:
    """Return when the waiting replacement `task` may start, in seconds since the epoch.

    Later changes of `tasks_there` may move this time.
    """
    others = [other for other in tasks_there if other.id != task.id]
    delay = _delay(service, task, others, view)
    if stopping := [other for other in others if still_stopping(other, view)]:
        grace = max(map(seconds_to_stop, stopping))
        delay = max(STOP_WAIT_MIN_SECONDS, grace + STOP_MARGIN_SECONDS, delay)
        if origin_of(task) is not None:  # it was made long before the old task was told to stop
            return max(seconds(other.meta.updated_at) for other in stopping) + delay
    elif created_at(task) > now + AHEAD_SECONDS:
        return now
    return created_at(task) + delay


def still_stopping(task: api.Task, view: View) -> bool:
    """True while a task that was told to stop has not stopped, but still can.

    It cannot if its node is down or deleted.
    """
    if is_wanted(task) or has_ended(task):
        return False
    if task.status.state < api.TaskState.ASSIGNED:
        # The scheduler ends tasks without a node. A task that never fitted its node is not ended at
        # all.
        return task.status.state == api.TaskState.PENDING and not task.node_id
    return not is_down(view.get(api.Node, task.node_id))


def _delay(service: api.Service, task: api.Task, others: Sequence[api.Task], view: View) -> float:
    """Return how many seconds the replacement `task` must wait after the task that it replaces.

    `others` are the former tasks of the slot or node. The restart policy sets the delay. It is 0 if
    the old task was on a drained node, if an update, a rollback or a move replaced it, or if
    `task` comes from `fill`.
    """
    last = max(others, key=created_at, default=task)
    if last.desired_state == api.TaskState.REMOVE or origin_of(task) or is_evicted(last):
        return 0.0
    if others and is_global(service) and not _ended_before(last, task):
        return 0.0  # on a node, only ended tasks are restarted
    node = view.get(api.Node, last.node_id)
    if node is not None and node.spec.availability == api.NodeSpec.Availability.DRAIN:
        return 0.0
    if last.spec_version != task.spec_version and (
        service.update_status.state in _ROLLBACK_STATES
        or _was_replaced_by_update(service, last, others, view)
    ):
        return 0.0
    policy = last.spec.restart
    return seconds(policy.delay) if policy.HasField("delay") else DELAY_SECONDS


def _ended_before(old: api.Task, new: api.Task) -> bool:
    return has_ended(old) and reported_at(old) <= created_at(new)


def _was_replaced_by_update(
    service: api.Service, task: api.Task, others: Sequence[api.Task], view: View
) -> bool:
    """Return True if an update replaced `task`, and False if its restart policy did.

    `others` are the former tasks of the slot or node.
    """
    if has_ended(task) and task.status.state != api.TaskState.SHUTDOWN:
        return not should_restart(service, task, others)
    return not is_on_lost_node(task, view)
