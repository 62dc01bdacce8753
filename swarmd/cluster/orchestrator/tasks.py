"""Create tasks, and answer questions about existing ones."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, TypeAlias

from swarmd import api
from swarmd.base.timestamps import seconds, timestamp
from swarmd.cluster.model.jobs import has_job_mode
from swarmd.cluster.store import View

Slot: TypeAlias = int | str  # the number of a slot or, for a global service, the id of a node
TasksBySlot: TypeAlias = dict[Any, Sequence[api.Task]]  # The keys are all of one kind of `Slot`.

CREATED = "created"

_State = api.TaskState


def is_job(service: api.Service) -> bool:
    """True for services whose tasks run to completion."""
    return has_job_mode(service.spec)


def is_global(service: api.Service) -> bool:
    """True for services with one task on each fitting node."""
    return service.spec.WhichOneof("mode") in ("global", "global_job")


def is_start_first(service: api.Service) -> bool:
    """True if a task of the service may run beside the one that replaces it."""
    return service.spec.update.order == api.UpdateConfig.UpdateOrder.START_FIRST


def running_state(service: api.Service) -> api.TaskState:
    """The desired state of a task that should run: COMPLETE for jobs, otherwise RUNNING."""
    return _State.COMPLETE if is_job(service) else _State.RUNNING


def task_template(service: api.Service, cluster: api.Cluster | None, now: float) -> api.Task:
    """Return the task that new tasks of the service's current spec are copied from.

    Id, slot and node are missing. `cluster` has the default log driver.
    """
    task = api.Task(
        spec=service.spec.task,
        service_id=service.id,
        service_annotations=service.spec.annotations,
        desired_state=running_state(service),
        status=api.TaskStatus(state=_State.NEW, timestamp=timestamp(now), message=CREATED),
    )
    if service.HasField("spec_version"):
        task.spec_version.CopyFrom(service.spec_version)
    if service.spec.HasField("endpoint"):
        task.endpoint.spec.CopyFrom(service.spec.endpoint)
    if service.spec.task.HasField("log_driver"):
        task.log_driver.CopyFrom(service.spec.task.log_driver)
    elif cluster is not None and cluster.spec.task_defaults.HasField("log_driver"):
        task.log_driver.CopyFrom(cluster.spec.task_defaults.log_driver)
    if service.HasField("job_status"):
        task.job_iteration.CopyFrom(service.job_status.job_iteration)
    return task


def created_at(task: api.Task) -> float:
    """Return when the task was created, by the leader's clock, in seconds since the epoch."""
    return seconds(task.meta.created_at)


def is_down(node: api.Node | None) -> bool:
    """True for a node that cannot report on its tasks: deleted or down."""
    return node is None or node.status.state == api.NodeStatus.State.DOWN


def is_lost(node: api.Node | None) -> bool:
    """True for a node that cannot keep tasks: deleted, down or drained.

    An unknown or disconnected node may return, and keeps its tasks.
    """
    return (
        node is None
        or node.status.state == api.NodeStatus.State.DOWN
        or node.spec.availability == api.NodeSpec.Availability.DRAIN
    )


def is_on_lost_node(task: api.Task, view: View) -> bool:
    """True when the task's node is deleted, down or drained."""
    return bool(task.node_id) and is_lost(view.get(api.Node, task.node_id))
