"""Lets a task that mounts the engine's socket talk to swarmd instead, which knows the swarm."""

from __future__ import annotations

from collections.abc import Mapping

from swarmd import api
from swarmd.base.labels import DOCKER_SOCKETS, SOCKET_LABEL
from swarmd.cluster.access.principal import Role
from swarmd.cluster.model.tasksocket import wants_limited_socket
from swarmd.worker.engine.base import ApiSocket, TaskFailed
from swarmd.worker.engine.container import Json

SOCKET_LOST = "the Docker socket of this task was lost while swarmd was away"


def mount_api_socket(sockets: Mapping[Role, ApiSocket], task: api.Task, mounts: list[Json]) -> None:
    """Replace the engine's socket with swarmd's in `mounts`, the `HostConfig.Mounts` of a request.

    Raises `TaskFailed` if the task is limited to a viewer's rights, and would get more.
    """
    is_limited = wants_limited_socket(task)
    socket = _socket_for(sockets, task)
    if socket is None:
        if is_limited:
            raise TaskFailed("this node has no Docker socket with a viewer's rights")
        return
    for mount in mounts:
        if mount["Type"] != "bind":
            continue
        if socket.stands_for(mount["Source"]):
            mount["Source"] = socket.share()
            mount.get("BindOptions", {}).pop("CreateMountpoint", None)
        elif is_limited and socket.is_bypassed_by(mount["Source"]):
            raise TaskFailed(
                f"{mount['Source']} contains a Docker socket with all rights, but the service "
                f"has the label {SOCKET_LABEL}: mount {DOCKER_SOCKETS[0]} alone"
            )


def check_api_socket(sockets: Mapping[Role, ApiSocket], task: api.Task, container: Json) -> None:
    """Fail a task whose inspected container has a dead socket, so that managers replace it."""
    socket = _socket_for(sockets, task)
    if socket and max(task.status.state, task.desired_state) <= api.TaskState.RUNNING:
        sources = (mount.get("Source") or "" for mount in container.get("Mounts") or [])
        if any(map(socket.is_lost, sources)):
            raise TaskFailed(SOCKET_LOST)


def _socket_for(sockets: Mapping[Role, ApiSocket], task: api.Task) -> ApiSocket | None:
    return sockets.get(Role.VIEWER if wants_limited_socket(task) else Role.ADMIN)
