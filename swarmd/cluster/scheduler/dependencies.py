"""Whether the services that a service depends on are ready for its tasks to be placed.

Only tasks that are not assigned yet wait, so a dependency that fails later stops nothing. The
result depends only on stored services and tasks, so a change of leader does not affect it.
"""

from __future__ import annotations

from collections.abc import Sequence

from swarmd import api
from swarmd.base.labels import NAMESPACE_LABEL, Dependency
from swarmd.cluster.model.extensions import dependencies
from swarmd.cluster.model.jobs import job_size
from swarmd.cluster.model.schedules import was_restored
from swarmd.cluster.model.states import WAITING_FOR, is_wanted
from swarmd.cluster.store import View

_State = api.TaskState
_GOALS = {"started": "to start", "healthy": "to be healthy", "completed": "to complete"}
_FAILED = (_State.FAILED, _State.REJECTED)
# Whether a dependency is met, by the id of its service, its condition, and whether it is optional.
_Results = dict[tuple[str, str, bool], bool]


class DependencyCheck:
    """Tells, for one plan of the scheduler, which services must wait for others."""

    def __init__(self, view: View) -> None:
        self._view = view
        self._reasons: dict[str, str] = {}
        self._results: _Results = {}
        self.names: set[str] = set()
        """The lower-case names of the services that wait, and of their dependencies."""

    def reason(self, service_id: str) -> str:
        """Return the `waiting_reason` of a service. It is "" if there is no such service."""
        service = self._view.get(api.Service, service_id)
        if service is not None and service_id not in self._reasons:
            self._reasons[service_id] = waiting_reason(self._view, service, self._results)
            if self._reasons[service_id]:
                self.names.add(service.spec.annotations.name.lower())
                self.names.update(other.service.lower() for other in dependencies(service.spec))
        return self._reasons.get(service_id, "")


def waiting_reason(view: View, service: api.Service, results: _Results | None = None) -> str:
    """Return a text like "waiting for db to be healthy", or "" if all dependencies are met.

    Services of the same stack are named as in its file. Calls with the same `view` can share
    `results`, so that a service's tasks are not read again for each mention of it.
    """
    results = {} if results is None else results
    stack = service.spec.annotations.labels.get(NAMESPACE_LABEL)
    for dependency in dependencies(service.spec):
        other = view.named(api.Service, dependency.service)
        key = (other.id if other else "", dependency.condition, dependency.optional)
        if key not in results:
            results[key] = _is_met(view, dependency, other) if other else dependency.optional
        if results[key]:
            continue
        name = dependency.service.removeprefix(f"{stack}_") if stack else dependency.service
        text = f"{WAITING_FOR}{name} {_GOALS[dependency.condition]}"
        return f"{text} (there is no such service)" if other is None else text
    return ""


def _is_met(view: View, dependency: Dependency, service: api.Service) -> bool:
    if service.spec.HasField("replicated") and not service.spec.replicated.replicas:
        return True  # as in Compose, nobody waits for a service that is scaled to 0
    run = service.job_status.job_iteration.index
    tasks = [t for t in view.by(api.Task, "service", service.id) if t.job_iteration.index == run]
    if not tasks and was_restored(service):
        return True
    if dependency.optional and any(task.status.state in _FAILED for task in tasks):
        return True
    if dependency.condition == "completed":
        return is_complete(service, tasks)
    # A task is STARTING from the start of its container until its health check has passed.
    least = _State.RUNNING if dependency.condition == "healthy" else _State.STARTING
    return any(
        (least <= task.status.state <= _State.RUNNING and is_wanted(task))
        or (least == _State.STARTING and task.status.state in (_State.COMPLETE, _State.FAILED))
        for task in tasks
    )


def is_complete(service: api.Service, tasks: Sequence[api.Task]) -> bool:
    """Whether enough of `tasks`, those of the service's current run, have completed."""
    complete = [task for task in tasks if task.status.state == _State.COMPLETE]
    if service.spec.HasField("replicated_job"):
        return len(complete) >= job_size(service.spec).total
    done = {task.slot or task.node_id for task in complete}
    due = (task for task in tasks if is_wanted(task) or task.status.state in _FAILED)
    return bool(done) and all((task.slot or task.node_id) in done for task in due)
