"""Writes `Service.update_status`: an update starts, waits, completes, pauses or is rolled back.

The messages are those of Docker Engine. swarmd only appends to them, after a semicolon.
"""

from __future__ import annotations

from collections.abc import Iterable

from swarmd import api
from swarmd.base.timestamps import timestamp
from swarmd.cluster.model.freshness import keep_placement, missing_dependencies
from swarmd.cluster.model.names import placed_name
from swarmd.cluster.model.networks import ingress_problem
from swarmd.cluster.model.ports import port_conflict
from swarmd.cluster.orchestrator.changes import ServiceChanges
from swarmd.cluster.orchestrator.tasks import created_at
from swarmd.cluster.store import View

# When an update has waited this long for a task, its message says so.
SLOW_TASK_SECONDS = 10.0
WAITING = "; waiting for "

_State = api.TaskState
_Update = api.UpdateStatus.UpdateState
PAUSED = (_Update.PAUSED, _Update.ROLLBACK_PAUSED)
UNDER_WAY = (_Update.UPDATING, _Update.ROLLBACK_STARTED)
COMPLETED = (_Update.COMPLETED, _Update.ROLLBACK_COMPLETED)


def start(changes: ServiceChanges) -> None:
    """Mark the service as updating. A rollback later keeps this start time."""
    _write(changes, _Update.UPDATING, "update in progress")
    changes.edit_service().update_status.started_at.CopyFrom(timestamp(changes.now))


def complete(changes: ServiceChanges) -> None:
    """Mark the service's update or rollback as complete."""
    if changes.service.update_status.state == _Update.ROLLBACK_STARTED:
        _write(changes, _Update.ROLLBACK_COMPLETED, "rollback completed")
    else:
        _write(changes, _Update.COMPLETED, "update completed")
    changes.edit_service().update_status.completed_at.CopyFrom(timestamp(changes.now))


def fail(changes: ServiceChanges, task_id: str) -> None:
    """Pause the update or roll it back, as configured. `task_id` is the last task that failed."""
    service = changes.service
    cause = f"due to failure or early termination of task {task_id}"
    wants_rollback = changes.settings.failure_action == api.UpdateConfig.FailureAction.ROLLBACK
    if service.update_status.state == _Update.ROLLBACK_STARTED:
        what = "rollback" if wants_rollback else "update"
        _write(changes, _Update.ROLLBACK_PAUSED, f"{what} paused {cause}")
    elif not wants_rollback or not service.HasField("previous_spec"):
        _write(changes, _Update.PAUSED, f"update paused {cause}")
    elif problem := _rollback_problem(service, changes.view):
        _write(changes, _Update.PAUSED, f"update paused {cause}; cannot roll back: {problem}")
    else:
        _restore_previous_spec(changes)
        _write(changes, _Update.ROLLBACK_STARTED, f"update rolled back {cause}")


def report_wait(changes: ServiceChanges, new_tasks: Iterable[api.Task], dependency: str) -> None:
    """Append to the message which service, or which of the `new_tasks`, the update waits for.

    `dependency` is a text like "waiting for db to be healthy", or "".
    """
    status = changes.service.update_status
    message = status.message.partition(WAITING)[0]
    starting = [task for task in new_tasks if task.status.state < _State.RUNNING]
    if dependency:
        message += f"; {dependency}"
    elif starting:
        task = min(starting, key=created_at)
        if (slow_at := created_at(task) + SLOW_TASK_SECONDS) > changes.now:
            changes.wake(slow_at)
        else:
            message += f"{WAITING}{_name(changes, task)}: {_why_not_running(changes, task)}"
            changes.wake(changes.now + SLOW_TASK_SECONDS)  # Not every step of a task causes a plan.
    if message != status.message:
        changes.edit_service().update_status.message = message


def _write(changes: ServiceChanges, state: api.UpdateStatus.UpdateState, message: str) -> None:
    status = changes.edit_service().update_status
    status.state, status.message = state, message


def _name(changes: ServiceChanges, task: api.Task) -> str:
    return placed_name(task, changes.view.get(api.Node, task.node_id))


def _why_not_running(changes: ServiceChanges, task: api.Task) -> str:
    if task.desired_state < _State.RUNNING:
        if old := changes.stopping_predecessor(task):
            return f"the old task {_name(changes, old)} has not stopped yet"
        if task.status.state == _State.READY:
            return "its restart delay is not over"
    if task.status.state == _State.STARTING:
        return "it is starting, or not healthy yet"
    return task.status.err or f"its state is {_State.Name(task.status.state).lower()}"


def _rollback_problem(service: api.Service, view: View) -> str:
    """Return why the previous spec cannot run any more, or "" if it can."""
    spec = service.previous_spec
    services = view.all(api.Service) if spec.endpoint != service.spec.endpoint else ()
    return (
        missing_dependencies(spec, view.get)
        or port_conflict(spec, (other for other in services if other.id != service.id))
        or ingress_problem(spec, view.all(api.Network))
    )


def _restore_previous_spec(changes: ServiceChanges) -> None:
    service = changes.edit_service()
    service.spec.CopyFrom(service.previous_spec)
    keep_placement(service.spec, changes.service.spec)
    if service.HasField("previous_spec_version"):
        service.spec_version.CopyFrom(service.previous_spec_version)
    else:
        service.ClearField("spec_version")
    service.ClearField("previous_spec")
    # There is no previous spec now. Its version tells the control API when the spec changed.
    service.previous_spec_version.CopyFrom(service.meta.version)
