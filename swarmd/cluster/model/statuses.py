"""Counts the running and desired tasks that `service ls` shows. Pure.

See docs/reference/behaviour.md#running-and-desired-tasks.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Set

from swarmd import api
from swarmd.cluster.model.jobs import job_size

ServiceStatus = api.ListServiceStatusesResponse.ServiceStatus


def live_node_ids(nodes: Iterable[api.Node]) -> set[str]:
    """Return the ids of those nodes that are not down."""
    return {node.id for node in nodes if node.status.state != api.NodeStatus.State.DOWN}


def service_status(
    id: str, service: api.Service | None, tasks: Iterable[api.Task], live_nodes: Set[str]
) -> ServiceStatus:
    """Count the tasks of a service.

    `service` is None if it was deleted. It then wants no tasks, but may still have some.
    Only tasks on `live_nodes` count as running: the last report of any other node is out of date.
    """
    status = ServiceStatus(service_id=id)
    spec = service.spec if service is not None else api.ServiceSpec()
    mode = spec.WhichOneof("mode")
    count_desired = service is not None and mode not in ("replicated", "replicated_job")
    status.desired_tasks = spec.replicated.replicas + job_size(spec).concurrent
    job = service is not None and service.HasField("job_status")
    state = api.TaskState
    if job and service is not None:
        tasks = [task for task in tasks if _same_iteration(service, task)]
    counts = Counter(
        (task.status.state, task.desired_state, not task.node_id or task.node_id in live_nodes)
        for task in tasks
    )
    for (present, desired, live), count in counts.items():
        status.completed_tasks += count * (job and present == state.COMPLETE)
        status.running_tasks += count * (live and present == state.RUNNING)
        if count_desired:
            unfinished = present != state.COMPLETE
            wanted = desired == state.RUNNING or (unfinished and desired == state.COMPLETE)
            status.desired_tasks += count * wanted
    return status


def _same_iteration(service: api.Service, task: api.Task) -> bool:
    wanted = service.job_status.job_iteration.index
    return task.HasField("job_iteration") and task.job_iteration.index == wanted
