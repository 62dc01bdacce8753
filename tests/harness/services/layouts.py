"""Nodes, services and running tasks for a store in which a test places the tasks itself."""

from __future__ import annotations

from collections.abc import Iterable

from swarmd import api
from swarmd.cluster.orchestrator.tasks import task_template


def a_node(id: str, cpus: int = 64, **labels: str) -> api.Node:
    """Return a ready node whose host name is its id."""
    node = api.Node(id=id, status=api.NodeStatus(state=api.NodeStatus.State.READY))
    node.description.hostname = id
    node.description.engine.SetInParent()
    node.description.resources.nano_cpus = cpus * 10**9
    node.spec.annotations.labels.update(labels)
    return node


def a_service(name: str, replicas: int) -> api.Service:
    """Return a replicated service whose id is its name."""
    service = api.Service(id=name, spec_version=api.Version(index=1))
    service.spec.annotations.name = name
    service.spec.task.container.image = "app:1"
    service.spec.replicated.replicas = replicas
    return service


def tasks_on(service: api.Service, node_ids: Iterable[str]) -> list[api.Task]:
    """Return a running task of the service for each of the node ids, in the slots from 1 on."""
    tasks = []
    for slot, node_id in enumerate(node_ids, 1):
        task = task_template(service, None, 0.0)
        task.id, task.slot, task.node_id = f"{service.id}-{slot}", slot, node_id
        task.status.state = api.TaskState.RUNNING
        tasks.append(task)
    return tasks
