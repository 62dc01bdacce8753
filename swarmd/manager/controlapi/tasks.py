"""Calls for tasks: they can be shown and removed. The orchestrator creates them."""

from __future__ import annotations

from collections.abc import Iterable

from swarmd import api
from swarmd.cluster.model.freshness import is_up_to_date
from swarmd.cluster.store import View
from swarmd.manager.controlapi.filters import matching_tasks, unique
from swarmd.manager.controlapi.objects import ObjectCalls, require_fields


class TaskCalls(ObjectCalls):
    """Implements GetTask, ListTasks, RemoveTask."""

    async def get_task(self, request: api.GetTaskRequest, peer: object) -> api.GetTaskResponse:
        """Return one task, by id."""
        require_fields(request, "task_id")
        return api.GetTaskResponse(task=self.find(api.Task, request.task_id))

    async def list_tasks(
        self, request: api.ListTasksRequest, peer: object
    ) -> api.ListTasksResponse:
        """Return all tasks that match; uses an index if one of the filters has one."""
        view, filters = self.needs.store.view(), request.filters
        found = matching_tasks(filters, _candidates(view, filters))
        if filters.up_to_date:
            found = [task for task in found if _is_current(view, task)]
        return api.ListTasksResponse(tasks=found)

    async def remove_task(
        self, request: api.RemoveTaskRequest, peer: object
    ) -> api.RemoveTaskResponse:
        """Delete a task from the store, whatever its state."""
        require_fields(request, "task_id")
        await self._remove(api.Task, request.task_id)
        return api.RemoveTaskResponse()


def _candidates(view: View, filters: api.ListTasksRequest.Filters) -> Iterable[api.Task]:
    """Return the tasks that can pass the filters, found by an index if possible, sorted by id."""
    if filters.service_ids:
        index, keys = "service", unique(filters.service_ids)
    elif filters.node_ids:
        index, keys = "node", unique(filters.node_ids)
    else:
        return view.all(api.Task)
    found = [task for key in keys for task in view.by(api.Task, index, key)]
    return sorted(found, key=lambda task: task.id)


def _is_current(view: View, task: api.Task) -> bool:
    service = view.get(api.Service, task.service_id)
    node = view.get(api.Node, task.node_id)
    return service is not None and is_up_to_date(service, task, node)
