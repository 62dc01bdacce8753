"""Names that are fixed or derived, not stored: of roles, tasks, nodes and runtimes."""

from __future__ import annotations

from swarmd import api

DEFAULT_CLUSTER = "default"
# Roles as node certificates name them. Managers' certificates are issued for `MANAGER_ROLE` and
# `CA_ROLE` too, which clients verify (docs/reference/protocol.md#tls).
MANAGER_ROLE = "swarm-manager"
WORKER_ROLE = "swarm-worker"
CA_ROLE = "swarm-ca"
# The subsystem whose unlock key encrypts the managers' files.
MANAGER_KEYS = "swarm-manager"


def task_name(task: api.Task) -> str:
    """Return the name of a task: its own, else `<service>.<slot or node id>.<task id>`."""
    return task.annotations.name or f"{slot_name(task)}.{task.id}"


def slot_name(task: api.Task) -> str:
    """Return the name that `service ps` shows: `web.1`, or with a node id for a global service."""
    return f"{task.service_annotations.name}.{task.slot or task.node_id}"


def placed_name(task: api.Task, node: api.Node | None) -> str:
    """Return what messages call a task: `web.2 on h3`, or `agent on h3` for a global service.

    `node` is the task's node; None if it has none yet, or if that was removed.
    """
    name = slot_name(task) if task.slot else task.service_annotations.name
    return name if node is None else f"{name} on {node_name(node)}"


def node_name(node: api.Node) -> str:
    """Return what messages call a node: its host name, or its id until it has reported one."""
    return node.description.hostname or node.id


def runtime(spec: api.TaskSpec) -> str:
    """Return what a task runs: `container`, `attachment`, or the name of a generic runtime.

    "" if the spec does not say it.
    """
    chosen = spec.WhichOneof("runtime")
    if chosen is None:
        return ""
    return spec.generic.kind.lower() if chosen == "generic" else chosen
